//! Group commit: batching of commands into log entries.
//!
//! * [`propose`] and `proposer`: the proposer's interface and its task;
//! * `progress`: the time that entries take to commit and to be applied;
//! * `queue`: the commands waiting for the proposer;
//! * [`batch`]: the commands of one entry and their reply channels;
//! * [`window`]: the adaptive batching window.

pub(crate) mod batch;
mod progress;
pub(crate) mod propose;
mod proposer;
mod queue;
mod reply;
mod timeline;
pub(crate) mod window;
