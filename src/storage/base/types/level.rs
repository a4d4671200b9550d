//! Protocol levels, which let nodes of two releases form one cluster.
//!
//! A protocol level is a version of everything that one node writes and another reads: frames and requests, log entries,
//! stored records, snapshots and backups. A release supports its own level and that of the previous one, so the nodes of a cluster
//! can be upgraded one at a time. The *cluster's* level is part of the replicated state. It rises when all members support a
//! higher one (`actors::raft::members::level`) and never falls. Until then, nothing newer is sent, logged or stored.
//!
//! `since.rs` lists the features of the newest level. Data of all earlier levels stays readable (`storage::migrate`).

/// A protocol level. Equal to the protocol version that nodes exchange in their handshake.
pub type Level = u16;

/// The oldest level at which a node talks to peers and accepts writes: that of release 0.8. A leader raises an older store to it.
pub const OLDEST_LIVE_LEVEL: Level = 13;

/// The level that this release adds.
pub const NEWEST_LEVEL: Level = 14;
