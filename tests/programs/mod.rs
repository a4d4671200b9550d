//! The command lines of `conure-db` and `conuresh`, through the real binaries.
//!
//! ```text
//! conuresh    single commands, and commands from a pipe
//! demo        the demo and the interactive prompt
//! first_run   a node's first start
//! offline     the commands that work on files
//! ```

mod conuresh;
mod demo;
mod first_run;
mod help;
mod offline;
