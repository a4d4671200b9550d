//! Group commit: batching of commands into log entries.
//!
//! * [`propose`]: the proposer task;
//! * `queue`: the commands waiting for the proposer;
//! * [`batch`]: the commands of one entry and their reply channels;
//! * [`window`]: the adaptive batching window.

#[doc(hidden)]
pub use crate::compat::names::actors_raft_batching::*;

pub mod batch;
pub mod propose;
mod queue;
mod reply;
pub mod window;
