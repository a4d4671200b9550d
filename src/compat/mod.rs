//! Code that exists only because of released interfaces. docs/DEVELOPING.md has the rules.

pub(crate) mod fallbacks;
mod methods;
pub(crate) mod names;
