//! openraft behind messages. Nothing outside this folder names openraft.
//!
//! Read in this order:
//! * [`types`]: how openraft's type parameters are filled;
//! * [`log_store`], [`state_machine`]: its storage, over the log and the storage actor; `purge`: how much of the log may go;
//! * [`context`]: what the handlers share;
//! * [`mod@write`] and [`batching`], [`mod@read`] and [`freshness`]: the life of a PUT and of a GET; [`services`]: where they enter;
//!   `pinned`: who asks for states;
//! * [`rpc`], [`serve`]: what nodes ask each other, and who answers; [`replication`]: over which links;
//! * [`watch`]: metrics, and when to take a checkpoint; [`timing`]: what ends by the time that passes;
//! * `leadership`: who leads next; [`members`]: who takes part;
//! * [`actor`]: the actor that owns it all, and this node's life cycle.
//!
//! openraft runs on the runtime that the outermost layer gives: in a real node the thread of consensus.

pub mod actor;
pub mod batching;
#[cfg(test)]
mod conformance;
pub mod context;
pub mod freshness;
mod leadership;
pub mod log_store;
pub mod members;
mod pinned;
mod purge;
pub mod read;
pub mod replication;
pub mod rpc;
pub mod serve;
pub mod services;
mod state;
pub mod state_machine;
pub mod timing;
pub mod types;
pub mod watch;
pub mod write;
