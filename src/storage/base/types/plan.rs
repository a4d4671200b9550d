//! Plans: the one form into which every operation that writes keys is converted.
//!
//! [`Operation`] is the stored and wire format, and has a variant for each way in which a release has encoded a write. A
//! plan borrows from it, and is never serialized. `storage::kv` evaluates plans, and everything else that needs to know
//! a write's keys uses their footprint.

use bytes::Bytes;

use super::{
    Compare, Condition, Increment, Key, KeyRange, Keys, Lifetime, Modification, Operation, PutRule,
    RangeCompare, Revision, Txn, TxnOp, TxnPart,
};

/// The guards and steps of a write.
#[non_exhaustive]
pub struct Plan<'a> {
    pub(crate) root: Step<'a>,
    pub(crate) reply: Reply,
}

/// The form of a plan's outcome.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reply {
    /// The result of its only step.
    Single,
    /// The result of each step, including what it read.
    Results,
    /// Only the path taken. The node that responds reads the rest from history.
    Path,
}

/// A step of a plan. A condition that fails refuses the whole write; guards that fail select the failure branch. A
/// deferred read is left to the node that responds.
pub(crate) enum Step<'a> {
    Put(Put<'a>),
    Delete { key: &'a Key, condition: Condition },
    DeleteRange { range: &'a KeyRange, limit: Option<u64>, with_previous: bool },
    Read(Read<'a>),
    DeferredRead { range: &'a KeyRange, revision: Option<Revision> },
    Branch { guards: Vec<Guard<'a>>, success: Vec<Step<'a>>, failure: Vec<Step<'a>> },
}

pub(crate) enum Guard<'a> {
    Key(&'a Compare),
    Range(&'a RangeCompare),
}

/// A put. Its *source* is the record that it replaces, or the original of a copy.
pub(crate) struct Put<'a> {
    pub key: &'a Key,
    pub value: NewValue<'a>,
    pub expiry: NewExpiry,
    /// The lifetime that the request names.
    pub lifetime: Lifetime,
    /// A condition on the source.
    pub condition: Condition,
    pub with_previous: bool,
}

#[derive(Clone, Copy)]
pub(crate) enum NewValue<'a> {
    Given(&'a Bytes),
    Kept,
    Sum(&'a Increment),
    Copied { from: &'a Key, overwrites: bool, is_rename: bool },
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NewExpiry {
    /// The named lifetime.
    Given,
    /// The named lifetime, which must not replace a lease.
    Renewed,
    /// That of the source, which must exist.
    Kept,
    /// That of the source. Without a source, the key gets this TTL, if any.
    KeptOr { ttl_ms: Option<u64> },
}

pub(crate) struct Read<'a> {
    pub keys: Keys<'a>,
    pub limit: usize,
    pub reverse: bool,
    pub keys_only: bool,
}

impl Operation {
    /// Returns the plan of an operation that names keys.
    pub fn plan(&self) -> Option<Plan<'_>> {
        let delete = |range, limit| Step::DeleteRange { range, limit, with_previous: false };
        let root = match self {
            Operation::Put { key, value, condition, lifetime } => {
                Put::plain(key, value, *lifetime).when(*condition)
            }
            Operation::PutKeepingExpiry { key, value, condition } => {
                Put::keeping_expiry(key, value).when(*condition)
            }
            Operation::Modify { key, condition, modification } => {
                Put::modifying(key, modification).when(*condition)
            }
            Operation::Delete { key, condition } => Step::Delete { key, condition: *condition },
            Operation::DeleteRange { range } => delete(range, None),
            Operation::DeleteRangeUpTo { range, limit } => delete(range, Some(*limit)),
            Operation::Txn(txn) => flat_txn(txn, |_| None),
            Operation::TxnKeepingExpiry { txn, puts } => {
                flat_txn(txn, |index| puts.contains(&index).then_some(&PutRule::KeepExpiry))
            }
            Operation::ExtendedTxn(it) => flat_txn(&it.txn, |index| it.rules.get(&index)),
            Operation::Nested(part) => return Some(part.plan()),
            Operation::Judged(authorized) => return authorized.operation.plan(),
            Operation::Expire
            | Operation::ExpireWithGrace { .. }
            | Operation::Tick
            | Operation::RewindLeaseClock { .. }
            | Operation::LeaseGrant { .. }
            | Operation::LeaseGrantAs { .. }
            | Operation::LeaseKeepAlive { .. }
            | Operation::LeaseKeepAliveBatch { .. }
            | Operation::LeaseRevoke { .. }
            | Operation::Retain(_)
            | Operation::BoundHistory(_)
            | Operation::Compact { .. }
            | Operation::Raise { .. }
            | Operation::ClockAhead { .. }
            | Operation::ClockBound { .. }
            | Operation::DecideRecovery { .. }
            | Operation::RecordFork { .. }
            | Operation::SetQuota { .. }
            | Operation::SetMemberQuota { .. }
            | Operation::RecordTokenUse { .. }
            | Operation::ClockStep { .. }
            | Operation::Replica(_)
            | Operation::Access(_)
            | Operation::EtcdUrl { .. }
            | Operation::SetAlarm { .. }
            | Operation::RetireName { .. }
            | Operation::SetMemberAttribute { .. } => return None,
        };
        let is_txn = matches!(root, Step::Branch { .. });
        Some(Plan { root, reply: if is_txn { Reply::Results } else { Reply::Single } })
    }
}

impl TxnPart {
    pub fn plan(&self) -> Plan<'_> {
        Plan { root: self.step(), reply: Reply::Path }
    }

    fn step(&self) -> Step<'_> {
        match *self {
            TxnPart::Put { ref key, ref value, lifetime, with_previous } => {
                let value = value.as_ref().map_or(NewValue::Kept, NewValue::Given);
                let put =
                    Put::new(key, value, lifetime.map_or(NewExpiry::Kept, |_| NewExpiry::Given));
                Step::Put(Put { lifetime: lifetime.unwrap_or_default(), with_previous, ..put })
            }
            TxnPart::Delete { ref range, with_previous } => {
                Step::DeleteRange { range, limit: None, with_previous }
            }
            TxnPart::Read { ref range, revision } => Step::DeferredRead { range, revision },
            TxnPart::Txn(ref txn) => Step::Branch {
                guards: txn.compare.iter().map(Guard::Range).collect(),
                success: txn.success.iter().map(TxnPart::step).collect(),
                failure: txn.failure.iter().map(TxnPart::step).collect(),
            },
        }
    }
}

impl<'a> Put<'a> {
    pub(crate) fn source_key(&self) -> &'a Key {
        if let NewValue::Copied { from, .. } = self.value { from } else { self.key }
    }

    /// Returns whether the put is refused without a source.
    pub(crate) fn needs_source(&self) -> bool {
        matches!(self.value, NewValue::Kept) || self.expiry == NewExpiry::Kept
    }

    /// Returns whether the result or a refusal tells the client something about the source.
    pub(crate) fn reveals_source(&self) -> bool {
        let is_sum = matches!(self.value, NewValue::Sum(_));
        is_sum || self.needs_source() || self.with_previous || self.condition != Condition::None
    }

    /// Returns whether the put does not depend on its source.
    pub(crate) fn is_blind(&self) -> bool {
        self.expiry == NewExpiry::Given && !self.reveals_source()
    }

    fn new(key: &'a Key, value: NewValue<'a>, expiry: NewExpiry) -> Self {
        let (lifetime, condition) = (Lifetime::Unbounded, Condition::None);
        Put { key, value, expiry, lifetime, condition, with_previous: false }
    }

    fn when(self, condition: Condition) -> Step<'a> {
        Step::Put(Put { condition, ..self })
    }

    fn plain(key: &'a Key, value: &'a Bytes, lifetime: Lifetime) -> Self {
        Put { lifetime, ..Put::new(key, NewValue::Given(value), NewExpiry::Given) }
    }

    fn keeping_expiry(key: &'a Key, value: &'a Bytes) -> Self {
        Put::new(key, NewValue::Given(value), NewExpiry::KeptOr { ttl_ms: None })
    }

    fn adding(key: &'a Key, increment: &'a Increment) -> Self {
        Put::new(key, NewValue::Sum(increment), NewExpiry::KeptOr { ttl_ms: increment.ttl_ms })
    }

    fn modifying(key: &'a Key, modification: &'a Modification) -> Self {
        match *modification {
            Modification::Add(ref increment) => Put::adding(key, increment),
            Modification::Touch { ttl_ms } => Put {
                lifetime: Lifetime::Ttl { ms: ttl_ms },
                ..Put::new(key, NewValue::Kept, NewExpiry::Renewed)
            },
            Modification::Copy { ref to, overwrites, is_rename } => {
                Put::new(to, NewValue::Copied { from: key, overwrites, is_rename }, NewExpiry::Kept)
            }
        }
    }
}

/// Converts a flat transaction. `rule_at` takes an index in [`Txn::operations`].
fn flat_txn<'a>(txn: &'a Txn, rule_at: impl Fn(usize) -> Option<&'a PutRule>) -> Step<'a> {
    let step = |(operation, index): (&'a TxnOp, usize)| match operation {
        &TxnOp::Put { ref key, ref value, lifetime } => Step::Put(match rule_at(index) {
            None => Put::plain(key, value, lifetime),
            Some(PutRule::Add(increment)) => Put { lifetime, ..Put::adding(key, increment) },
            Some(_) => Put { lifetime, ..Put::keeping_expiry(key, value) },
        }),
        TxnOp::Get { key } => {
            Step::Read(Read { keys: Keys::One(key), limit: 1, reverse: false, keys_only: false })
        }
        &TxnOp::Range { ref range, limit, reverse, keys_only } => {
            Step::Read(Read { keys: Keys::Range(range), limit, reverse, keys_only })
        }
        TxnOp::Delete { range } => Step::DeleteRange { range, limit: None, with_previous: false },
    };
    Step::Branch {
        guards: txn.compare().iter().map(Guard::Key).collect(),
        success: txn.branch(true).iter().zip(0..).map(step).collect(),
        failure: txn.branch(false).iter().zip(txn.branch(true).len()..).map(step).collect(),
    }
}
