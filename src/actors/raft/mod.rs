//! The integration of openraft, exposed through messages. No code outside this folder refers to openraft.
//!
//! Suggested reading order:
//!
//! * [`types`]: openraft's type configuration; `format`: the bytes of those types; `voters`: the quorum rule;
//! * [`log_store`]: openraft's log storage, on top of the log actor;
//! * [`state_machine`]: openraft's state machine, on top of the storage actor;
//! * `replay`: the replay of the log at startup;
//! * `purge`: the policy for purging old log entries; `log_needs`: the entries that members still need;
//! * `context`: the state that the handlers and tasks share; `parts`: some of its fields;
//! * [`mod@write`], `batching` and `tracker`: the write path;
//! * [`mod@read`] and `freshness`: the read path;
//! * `check_in` and `full_disks`: what followers and the leader tell each other periodically;
//! * `services`: the entry points of reads and writes;
//! * `applied_log`: applied entries that the backup reads from other members;
//! * `pinned`: pinned states for reads and backups;
//! * [`rpc`], `serve` and `follower`: the RPCs between peers, and their handlers;
//! * [`history`]: the check that two members have not forked;
//! * `replication`: the links that carry those RPCs;
//! * `relay`: requests about one node that another member passes on;
//! * `report` and `survey`: each member's report on itself, and the quorum check;
//! * `outlook`: whether a member could open new connections, and start again;
//! * `monitor`: metrics and checkpoint scheduling;
//! * `timing`: the log clock, expiry and history retention;
//! * `leadership`: leadership transfer and failover;
//! * [`members`]: bootstrap and membership changes;
//! * [`observer`]: the simulator's hook;
//! * `actor`: the actor that owns all of this, and the node's life cycle.
//!
//! openraft runs on a runtime supplied by the outermost layer. In a real node that is the `consensus` thread.

pub(crate) mod actor;
mod applied_log;
pub(super) mod archive;
pub(crate) mod batching;
pub(crate) mod blocking;
mod check_in;
mod conditions;
#[cfg(test)]
mod conformance;
pub mod context;
mod follower;
mod format;
pub(crate) mod freshness;
mod full_disks;
pub mod history;
mod link_test;

pub(crate) mod leadership;
mod log_needs;
pub mod log_store;
pub mod members;
pub(crate) mod monitor;
pub mod observer;
pub(super) mod outlook;
pub(super) mod parts;
mod pinned;
#[cfg(feature = "planted-bugs")]
mod planted;
mod previous_release;
mod purge;
pub mod read;
mod read_ahead;
pub(super) mod relay;
pub(super) mod replay;
pub(crate) mod replication;
pub(super) mod report;
pub mod rpc;
pub(crate) mod serve;
pub(crate) mod services;
pub(crate) mod start_review;
mod state;
pub mod state_machine;
pub(super) mod survey;
pub(crate) mod timing;
mod tracker;
pub mod types;
pub(super) mod voters;
pub mod write;
