//! The results of commands.

use serde::{Deserialize, Serialize};

use super::{
    AccessRefusal, Lease, LeaseId, LeaseLimit, Modified, ModifyRefusal, NotOwner, PartRefusal,
    QuotaExceeded, QuotaRefusal, Renewal, Revision, TxnPath, TxnResult,
};
use crate::eventual::Stamp;
use crate::eventual::step::StepResult;

/// The result of applying a [`Command`](super::Command), identical on every node.
///
/// A command that wrote nothing itself may still have expired the overdue keys that it depends on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The value was stored.
    Put { revision: Revision, create_revision: Revision, version: u64 },
    /// `count` keys were deleted. `revision` is that of the delete, or the store's current revision if no key matched,
    /// since an empty delete creates no revision.
    Deleted { count: u64, revision: Revision },
    /// Nothing was written: the condition did not hold. `current` is the key's `mod_revision`.
    ConditionFailed { current: Option<Revision>, revision: Revision },
    /// Nothing was written: the client's `sequence` is lower than one that was already applied, and its outcome is no
    /// longer kept.
    Superseded { last_sequence: u64 },
    /// One branch of the transaction was executed. `revision` is that of its writes, or the store's current revision if
    /// there were none.
    Txn { succeeded: bool, revision: Revision, results: Vec<TxnResult> },
    /// There is no result: the entry has no command (a new leader's blank entry, a membership change), its command
    /// returns nothing, or it was skipped because it had already been applied.
    None,
    /// The numbers of keys and leases that expired. The keys of an expired lease are deleted with it.
    Expired { keys: u64, leases: u64, revision: Revision },
    /// The lease was granted or renewed.
    Lease(Lease),
    /// Nothing was written: the lease does not exist, or no longer exists.
    NoLease(LeaseId),
    /// Nothing was written: a limit on leases would have been exceeded.
    LeaseLimit(LeaseLimit),
    /// Nothing was written: the idempotency key was reused. A different write was already applied with this sequence
    /// number.
    KeyReused,
    /// The outcome of a write in an eventually consistent store, with its version metadata.
    Stamped { stamp: Stamp, outcome: Box<Outcome> },
    /// The result of a replication step ([`Operation::Replica`](super::Operation::Replica)).
    Stepped(StepResult),
    /// Nothing was written: the authorization is outdated, because the auth epoch has changed since the write was
    /// authorized.
    Outdated,
    /// Nothing was written: the lease belongs to another user.
    NotOwner(NotOwner),
    /// The change to users, roles or tokens was refused.
    AccessRefused(AccessRefusal),
    /// A nested transaction was executed.
    Nested(TxnPath),
    /// Nothing was written: an operation of a nested transaction cannot be executed.
    PartRefused(PartRefusal),
    /// The history was compacted. `revision` is the store's current revision.
    Compacted { revision: Revision },
    /// Nothing was compacted: there is no history before the requested revision.
    AlreadyCompacted,
    /// Nothing was compacted: the requested revision is in the future.
    RevisionToCome,
    /// The result for each lease of a batch of keep-alives, in the order of the request.
    Renewals(Vec<Renewal>),
    /// Like `Deleted`, but the delete reached its limit and left keys in its range.
    PartlyDeleted { count: u64, revision: Revision },
    /// An add or a touch was applied.
    Modified(Box<Modified>),
    /// Nothing was written: a modification is impossible. In a transaction, `index` is that of the first add that failed.
    NotModified { cause: ModifyRefusal, index: usize, revision: Revision },
    /// Nothing was written: a prefix would have grown beyond its quota.
    QuotaExceeded(Box<QuotaExceeded>),
    /// The change of a quota was refused.
    QuotaRefused(QuotaRefusal),
}

impl Outcome {
    /// Returns the outcome without version metadata, in the form that all stores share.
    #[inline]
    pub fn unstamped(self) -> Outcome {
        match self {
            Outcome::Stamped { outcome, .. } => *outcome,
            outcome => outcome,
        }
    }
}
