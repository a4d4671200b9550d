//! How commands become entries of the log.
//!
//! * [`propose`]: the task that proposes;
//! * `queue`: the commands that wait for it;
//! * [`batch`]: the commands of an entry, and who waits for their outcomes;
//! * [`pace`]: for how many commands the next entry waits.

pub mod batch;
pub mod pace;
pub mod propose;
mod queue;
