//! The features that the newest protocol level has introduced: `level >= since::PROTECTIONS`.
//!
//! A feature that is logged or stored is compared with the cluster's level. A request that concerns only two nodes may
//! instead be compared with the protocol version of their connection, which has the same numbers. Every peer has all features of
//! [`OLDEST_LIVE_LEVEL`](super::OLDEST_LIVE_LEVEL), so they need no entry.

use super::Level;

/// `Request::Protections`. This depends only on the version of the connection.
pub const PROTECTIONS: Level = 14;

/// A signed token that names the token with which it was created.
pub const DELEGATED_TOKENS: Level = 14;

/// All members have run with protected mode, so a start no longer asks whether it would lock their clients out.
pub const PROTECTED_MODE: Level = 14;

/// A leader's first entry has a [`LeadershipId`](super::LeadershipId), the store records the terms, and members compare their histories.
pub const LEADERSHIP_IDS: Level = 14;

/// `Request::Intent`. This depends only on the version of the connection.
pub const FOUNDING_INTENT: Level = 14;

/// `Operation::RecordFork`.
pub const RECORDED_FORKS: Level = 14;

/// `Operation::SetQuota` and `Operation::SetMemberQuota`.
pub const QUOTAS: Level = 14;

/// `AccessChange::AddLabeledToken` and `Operation::RecordTokenUse`.
pub const TOKEN_DETAILS: Level = 14;

/// `Response::WrittenSlowly`.
pub const WRITE_PHASES: Level = 14;
