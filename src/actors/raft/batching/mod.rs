//! Group commit: batching of commands into log entries.
//!
//! * [`propose`]: the proposer task;
//! * `queue`: the commands waiting for the proposer;
//! * [`batch`]: the commands of one entry and their reply channels;
//! * [`window`]: the adaptive batching window.

pub mod batch;
pub mod propose;
mod queue;
mod reply;
pub mod window;

// Module names of release 0.2.
#[doc(hidden)]
pub use self::window as pace;
