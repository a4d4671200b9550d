//! The writes of one key, as the product of guards, effects and key states.

use bytes::Bytes;

use super::Model;
use crate::types::*;

/// The state of a key, as seen by one user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyState {
    Missing,
    Permanent,
    /// The key has a TTL that has not run out.
    Live,
    Overdue,
    Leased,
    LeasedByAnother,
}

impl KeyState {
    pub const ALL: [KeyState; 6] = [
        KeyState::Missing,
        KeyState::Permanent,
        KeyState::Live,
        KeyState::Overdue,
        KeyState::Leased,
        KeyState::LeasedByAnother,
    ];

    pub fn of(key: &Key, user: &str, model: &Model) -> KeyState {
        match model.get(key).map(|record| record.end) {
            None => KeyState::Missing,
            Some(Expiry::Never) => KeyState::Permanent,
            Some(Expiry::At { ms }) if ms > model.clock_ms => KeyState::Live,
            Some(Expiry::At { .. }) => KeyState::Overdue,
            Some(Expiry::WithLease(id)) if model.is_owner(user, id) => KeyState::Leased,
            Some(Expiry::WithLease(_)) => KeyState::LeasedByAnother,
        }
    }
}

/// A key, and the arguments of the guards and effects on it.
#[derive(Clone, Debug)]
pub struct Target {
    pub key: Key,
    /// The second key of a copy.
    pub other: Key,
    pub range: KeyRange,
    /// The record that guards compare with.
    pub expected: Record,
    pub value: Bytes,
    pub increment: Increment,
    pub ttl_ms: u64,
    pub lease: LeaseId,
    pub limit: u64,
    /// The revision of a historical read.
    pub revision: Revision,
}

impl Target {
    /// Returns each effect outside a transaction under each condition.
    pub fn single_writes(&self) -> Vec<Operation> {
        let Target { key, other, value, range, .. } = self;
        let mut writes = Vec::new();
        let at_revision = Condition::ModRevision(self.expected.mod_revision);
        for condition in [Condition::None, Condition::Absent, Condition::Present, at_revision] {
            let modify = |key: &Key, modification| Operation::Modify {
                key: key.clone(),
                condition,
                modification: Box::new(modification),
            };
            for lifetime in self.lifetimes() {
                writes.push(Operation::Put {
                    key: key.clone(),
                    value: value.clone(),
                    condition,
                    lifetime,
                });
            }
            writes.extend([
                Operation::PutKeepingExpiry { key: key.clone(), value: value.clone(), condition },
                Operation::Delete { key: key.clone(), condition },
                modify(key, Modification::Add(self.increment)),
                modify(key, Modification::Touch { ttl_ms: self.ttl_ms }),
            ]);
            for (from, to, is_rename) in
                [(key, other, false), (key, other, true), (other, key, false)]
            {
                for overwrites in [false, true] {
                    writes.push(modify(
                        from,
                        Modification::Copy { to: to.clone(), overwrites, is_rename },
                    ));
                }
            }
        }
        writes.push(Operation::DeleteRange { range: range.clone() });
        writes.push(Operation::DeleteRangeUpTo { range: range.clone(), limit: self.limit });
        writes
    }

    /// Returns the guards of a flat transaction.
    pub fn compares(&self, is: Relation) -> Vec<Compare> {
        let operands = [
            Operand::Exists(true),
            Operand::Value(self.expected.value.clone()),
            Operand::Version(self.expected.version),
            Operand::CreateRevision(self.expected.create_revision),
            Operand::ModRevision(self.expected.mod_revision),
        ];
        operands.map(|to| Compare { key: self.key.clone(), is, to }).into()
    }

    /// Returns the effects of a flat transaction.
    pub fn operations(&self) -> Vec<ExtendedOp> {
        let (key, value, limit) = (|| self.key.clone(), || self.value.clone(), self.limit as usize);
        let read = |reverse, keys_only| TxnOp::Range {
            range: self.range.clone(),
            limit,
            reverse,
            keys_only,
        };
        let mut basic = vec![TxnOp::Get { key: key() }, read(false, true), read(true, false)];
        basic.extend(self.lifetimes().map(|lifetime| TxnOp::Put {
            key: key(),
            value: value(),
            lifetime,
        }));
        basic.extend(self.ranges().map(|range| TxnOp::Delete { range }));
        let extended = [
            ExtendedOp::PutKeepingExpiry { key: key(), value: value() },
            ExtendedOp::Add { key: key(), increment: self.increment },
        ];
        basic.into_iter().map(ExtendedOp::Basic).chain(extended).collect()
    }

    /// Returns the guards of a nested transaction.
    #[cfg(test)]
    pub(crate) fn range_compares(&self, is: Relation) -> Vec<RangeCompare> {
        let operands = [
            RangeOperand::Lease(self.expected.lease().map_or(0, |id| id.number() as i64)),
            RangeOperand::Value(self.expected.value.clone()),
            RangeOperand::Version(self.expected.version as i64),
            RangeOperand::CreateRevision(self.expected.create_revision as i64),
            RangeOperand::ModRevision(self.expected.mod_revision as i64),
        ];
        let compares = |to: &RangeOperand| {
            self.ranges().map(|range| RangeCompare { range, is, to: to.clone() })
        };
        operands.iter().flat_map(compares).collect()
    }

    /// Returns the effects of a nested transaction.
    pub fn parts(&self) -> Vec<TxnPart> {
        let read = |revision| TxnPart::Read { range: self.range.clone(), revision };
        let mut parts = vec![read(None), read(Some(self.revision))];
        for with_previous in [false, true] {
            parts.extend(self.ranges().map(|range| TxnPart::Delete { range, with_previous }));
        }
        for lifetime in self.lifetimes().map(Some).into_iter().chain([None]) {
            for (value, with_previous) in
                [(Some(&self.value), false), (Some(&self.value), true), (None, false)]
            {
                parts.push(TxnPart::Put {
                    key: self.key.clone(),
                    value: value.cloned(),
                    lifetime,
                    with_previous,
                });
            }
        }
        parts
    }

    pub fn lifetimes(&self) -> [Lifetime; 3] {
        [Lifetime::Unbounded, Lifetime::Ttl { ms: self.ttl_ms }, Lifetime::Lease(self.lease)]
    }

    fn ranges(&self) -> [KeyRange; 2] {
        [KeyRange::only(&self.key), self.range.clone()]
    }
}
