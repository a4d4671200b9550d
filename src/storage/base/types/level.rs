//! Protocol levels, which let nodes of different releases form one cluster.
//!
//! A protocol level is a version of everything that one node writes and another reads: frames and requests, log entries,
//! stored records, snapshots and backups. A release supports its own level and all earlier ones, so the nodes of a cluster
//! can be upgraded one at a time. The *cluster's* level is part of the replicated state. It rises when all members support a
//! higher one (`actors::raft::members::level`) and never falls. Until then, nothing newer is sent, logged or stored.
//!
//! `since.rs` lists the features of each level. Release 0.1 had level 6.

/// A protocol level. Equal to the protocol version that nodes exchange in their handshake.
pub type Level = u16;

/// The level of a cluster that was never raised, and the oldest that this release supports.
pub const FIRST_LEVEL: Level = 6;

/// The level that this release adds.
pub const NEWEST_LEVEL: Level = 14;
