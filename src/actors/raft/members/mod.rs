//! Raft membership.
//!
//! * `admin`: membership changes, for the membership actor;
//! * `level`: protocol level upgrades;
//! * [`bootstrap`]: bootstrap of a single-node cluster;
//! * `first_start`: the state of a node without a cluster;
//! * [`directory`]: whether the files of a node allow it to start;
//! * `etcd`: publication of a member's etcd client URL;
//! * `callers`: authorization of peer requests;
//! * `not_ready`: reasons outside Raft for which a node does not serve;
//! * `removal`: nodes that must stop participating;
//! * [`recover`]: recovery from one survivor after a permanent loss of quorum;
//! * `invitation`: when a node may discard its data to join;
//! * `probe`: the query of a node that may belong to any cluster;
//! * `client_writes`: whether a new cluster has been written to;
//! * `lineage`: the clusters from which this one was recovered.

pub(crate) mod admin;
pub(crate) mod assigned_id;
pub mod bootstrap;
pub(crate) mod callers;
pub(crate) mod client_writes;
pub mod directory;
pub(crate) mod first_start;
mod invitation;
pub(crate) mod level;
pub(crate) mod lineage;
pub(crate) mod not_ready;
pub(crate) mod probe;
pub(crate) mod published;
pub mod recover;
pub(crate) mod removal;
pub(crate) mod root_password;
