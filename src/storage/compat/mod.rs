//! Code that exists only for earlier releases. docs/DEVELOPING.md has the rules.

mod methods;
pub(crate) mod names;
