//! Leases: a TTL that many keys share and that is renewed for all of them at once.
//!
//! The holder of a lease keeps it alive. When it expires, its keys are deleted atomically, in one revision. The
//! `leases` module of `storage::kv` describes the life cycle.

use serde::{Deserialize, Serialize};

use super::{LeaseId, Outcome};

/// The shortest interval at which an idle leader advances the lease clock. A leader change extends a lease by at most
/// about this much.
pub const LEASE_TICK_MS: u64 = 500;

/// The maximum number of leases. That many take about 110 MB of the store's file, and no separate memory.
pub(crate) const MAX_LEASES: u64 = 1_000_000;

/// The maximum number of keys of one lease. One log entry deletes them all, so this bounds the work of an entry to about
/// a second.
pub const MAX_LEASE_KEYS: u64 = 250_000;

/// The minimum TTL of a lease. A shorter lease could expire during a single election.
pub const MIN_LEASE_TTL_MS: u64 = 1_000;

/// A stored lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub id: LeaseId,
    /// The TTL that a keep-alive restores.
    pub ttl_ms: u64,
    /// The earliest expiry time by the log clock, in milliseconds since the Unix epoch. Inside the state machine it is
    /// a time of the lease clock instead.
    pub expires_at_ms: u64,
    /// The number of attached keys.
    pub keys: u64,
}

/// The result of renewing one lease of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Renewal {
    /// The lease has its full TTL again.
    Renewed { ttl_ms: u64 },
    /// The lease has expired, was revoked or never existed.
    NotFound,
    /// The user may not use the lease.
    Denied,
}

impl Renewal {
    /// Converts the outcome of a single keep-alive.
    pub fn from_outcome(outcome: &Outcome) -> Option<Renewal> {
        match outcome {
            Outcome::Lease(lease) => Some(Renewal::Renewed { ttl_ms: lease.ttl_ms }),
            Outcome::NoLease(_) => Some(Renewal::NotFound),
            Outcome::NotOwner(_) => Some(Renewal::Denied),
            _ => None,
        }
    }
}

/// A limit that a command would have exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum LeaseLimit {
    /// `MAX_LEASES`.
    #[display("the maximum number of leases is reached; revoke some, or wait for them to expire")]
    Leases,
    /// [`MAX_LEASE_KEYS`], of this lease.
    #[display("lease {_0} would exceed the limit of {MAX_LEASE_KEYS} keys; grant another lease")]
    Keys(LeaseId),
    /// The share of `MAX_LEASES` that one user may hold.
    #[display(
        "this user holds most of the cluster's leases, and the rest is kept for others; revoke some, or wait for them to expire"
    )]
    Share,
}
