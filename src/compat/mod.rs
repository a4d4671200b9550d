//! Code that exists only for earlier releases. docs/DEVELOPING.md has the rules.

pub(crate) mod fallbacks;
mod methods;
pub(crate) mod names;
