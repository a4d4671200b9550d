//! The table of features and the protocol levels that introduced them: `level >= since::TAKEOVER`.
//!
//! A feature that is logged or stored is compared with the cluster's level. A request that concerns only two nodes may
//! instead be compared with the protocol version of their connection, which has the same numbers.
//!
//! The levels of releases are frozen. A new feature belongs in the last section.

use super::Level;

// ---- Release 0.2

/// The clock query, and the recorded offset of the log clock.
pub const CLOCK_OFFSET: Level = 7;
/// The operations and the state of etcd's API, and users and roles.
pub const ETCD_API: Level = 7;
/// A higher limit on the number of leases, and generated ids that are positive as an `i64`.
pub const MORE_LEASES: Level = 7;
/// An unwritten store is at revision 1.
pub const STARTS_AT_REVISION_1: Level = 7;
/// A session stores a checksum of its write.
pub const SESSION_CHECKSUMS: Level = 7;
/// The requests with which a voter takes over from a failed leader.
pub const TAKEOVER: Level = 7;
/// `Request::AskTerm`.
pub const TERM_QUERY: Level = 7;

// ---- Release 0.3

/// Recent history is kept beyond the default limits, and a log entry never trims its own changes.
pub const RECENT_HISTORY: Level = 8;
/// Leases are timed by the lease clock, can be renewed in batches, and can be used by every user who
/// may write their keys.
pub const LEASE_CLOCK: Level = 8;
/// Signed tokens. A new token never evicts a stored one.
pub const SIGNED_TOKENS: Level = 8;
/// A KVS node logs and stores the IDs of its store.
pub const STORE_IDS: Level = 8;
/// A follower sends its term with a request for the read index.
pub const TERM_REPORT: Level = 8;
/// Log entries may contain proposal ids.
pub const PROPOSAL_IDS: Level = 8;
/// A receiver accepts the chunks of a snapshot in any order. An older one abandons the transfer at any chunk other than
/// the next or the previous one, so it is sent one chunk at a time.
pub const SNAPSHOT_WINDOW: Level = 8;

// ---- Release 0.4

/// `Request::CheckIn`. Before it, a follower sends an ordinary request for the read index.
pub const CHECK_IN: Level = 9;
/// `Operation::ExpireWithGrace` and `Operation::RewindLeaseClock`.
pub const OUTAGE_GRACE: Level = 9;
/// The response to a heartbeat contains a promise.
pub const VOTE_PROMISES: Level = 9;
/// `Request::Relayed`.
pub const RELAY: Level = 9;
/// Every leader completes the reservations of members.
pub const RESERVATIONS: Level = 9;

// ---- Release 0.5

/// `Operation::DeleteRangeUpTo`.
pub const BATCHED_DELETES: Level = 10;
/// A rewind of the lease clock leaves no lease more than its TTL.
pub const CAPPED_REWIND: Level = 10;
/// The steps of the wall clock are recorded.
pub const CLOCK_STEPS: Level = 10;
/// A write can keep a key's expiry.
pub const KEEP_EXPIRY: Level = 10;
/// `Operation::SetMemberAttribute`.
pub const MEMBER_ATTRIBUTES: Level = 10;
/// Add, touch, copy and rename, and adds in transactions.
pub const MODIFY: Level = 10;
/// Nodes with an HTTP address accept the requests of joining nodes on the peer port too.
pub const PEER_JOIN: Level = 10;
/// `Request::Report`.
pub const REPORTS: Level = 10;
/// `Operation::RetireName`.
pub const RETIRED_NAMES: Level = 10;

// ---- Release 0.6

/// The retry of a user is recognized although its first attempt was applied before authentication was enabled.
pub const ANONYMOUS_RETRIES: Level = 11;
/// `Request::ReadApplied`.
pub const APPLIED_LOG: Level = 11;
/// `Request::AskApplied`.
pub const APPLIED_QUERY: Level = 11;
/// `Request::ClientWrite` and `Request::Withdraw`.
pub const CLIENT_CONNECTIONS: Level = 11;
/// A put needs no access to a lease that its key already has.
pub const KEPT_LEASE: Level = 11;
/// A cluster can have a user and a role for each of its machines, with their names. Tokens can be extended.
pub const LARGE_ACCESS: Level = 11;
/// A higher limit on the keys of a lease.
pub const LARGE_LEASES: Level = 11;
/// `Request::Lineage`.
pub const LINEAGE: Level = 11;
/// Opaque idempotency keys are kept apart from the sessions of clients.
pub const OPAQUE_KEYS: Level = 11;
/// `Request::Outlook`.
pub const OUTLOOK: Level = 11;
/// A write first expires the overdue keys that it names.
pub const OVERDUE_KEYS: Level = 11;
/// `Request::ReadDelayed`.
pub const READ_BACKPRESSURE: Level = 11;
/// `NodeRequest::Top`.
pub const TOP: Level = 11;

// ---- Release 0.7

/// `Operation::ClockBound`.
pub const CLOCK_BOUND: Level = 12;

/// `Step::SetState`.
pub const NODE_STATE: Level = 12;

/// `AppendEntriesResponse::ConflictWithHint`.
pub const CONFLICT_HINTS: Level = 12;

/// Stored values may be compressed.
pub const COMPRESSION: Level = 12;

// ---- Release 0.8

/// A node sends receipts while a large request arrives. This depends only on the version of the connection.
pub const RECEIPTS: Level = 13;

/// A leader remembers a `Request::Withdraw` that overtakes its write.
pub const EARLY_WITHDRAWALS: Level = 13;

/// `Request::Padding`. This depends only on the version of the connection.
pub const PADDING: Level = 13;

/// `Operation::DecideRecovery`.
pub const RECOVERY_DECISION: Level = 13;

/// A store records which of its plain values a compaction has found incompressible.
pub const EXAMINED_VALUES: Level = 13;

/// `Request::SnapshotOffer`, and the other messages of a snapshot transfer that can be resumed.
pub const RESUMABLE_SNAPSHOTS: Level = 13;

/// `Response::CheckInWithLog`.
pub const LOG_NEEDS: Level = 13;

/// `Request::Drain`.
pub const DRAIN: Level = 13;

/// A nested transaction that puts a key and deletes it.
pub const PUT_AND_DELETE: Level = 13;

/// `NodeState::Merging`.
pub const MERGING: Level = 13;

/// The time mark of a store's first write says that no change precedes it.
pub const FIRST_WRITE_MARK: Level = 13;

// ---- Release 0.9

/// `Request::Protections`. This depends only on the version of the connection.
pub const PROTECTIONS: Level = 14;

/// A signed token that names the token with which it was created.
pub const DELEGATED_TOKENS: Level = 14;

/// All members have run with protected mode, so a start no longer asks whether it would lock their clients out.
pub const PROTECTED_MODE: Level = 14;
