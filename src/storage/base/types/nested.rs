//! Nested transactions, as etcd clients send them.
//!
//! All comparisons, including those of inner transactions, are evaluated against the state before the transaction. They
//! select one branch of each transaction, and thereby a *path*: the puts, deletes and reads to execute. If any of these
//! fails, nothing changes. The writes of the path form one revision, in the order of its parts.
//!
//! No path may put a key twice. One that puts and also deletes a key needs protocol level 13. In no
//! other way does a revision change a key more than once.

mod writes;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Key, KeyRange, Lifetime, Record, Relation, Revision};

/// One operation of a transaction, like etcd's `RequestOp`: a put, a delete, a read or an inner transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnPart {
    Put {
        key: Key,
        /// `None` keeps the current value, in which case the key must exist.
        value: Option<Bytes>,
        /// `None` keeps the current lifetime, in which case the key must exist.
        lifetime: Option<Lifetime>,
        /// Whether the response includes the previous record.
        with_previous: bool,
    },
    Delete {
        range: KeyRange,
        with_previous: bool,
    },
    /// A range read. It is not executed during apply: the responding node reads the state that the preceding parts
    /// produced, or an earlier revision.
    Read {
        range: KeyRange,
        revision: Option<Revision>,
    },
    Txn(NestedTxn),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NestedTxn {
    pub compare: Vec<RangeCompare>,
    pub success: Vec<TxnPart>,
    pub failure: Vec<TxnPart>,
}

/// A comparison that must hold for every key in a range. If the range has no keys, it is evaluated for an absent key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeCompare {
    pub range: KeyRange,
    /// The comparison operator.
    pub is: Relation,
    /// The field to compare, and the value to compare it with.
    pub to: RangeOperand,
}

/// The record field to compare, and the operand. For an absent key, numeric fields are 0 and every value comparison
/// fails.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RangeOperand {
    Version(i64),
    CreateRevision(i64),
    ModRevision(i64),
    Value(Bytes),
    Lease(i64),
}

/// The path that a transaction took.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnPath {
    /// The store's revision before the transaction.
    pub before: Revision,
    /// The result of each transaction's comparisons, in the order in which the path reaches them.
    pub succeeded: Vec<bool>,
    /// The number of keys that each put, delete and read of the path changed. The changes of the revision are in the
    /// same order.
    pub changed: Vec<u64>,
}

/// The reason why a part of the path cannot be executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartRefusal {
    /// A put keeps the value or lifetime of a key that does not exist.
    NoKey,
    /// A read requests a revision that was trimmed from the history.
    Trimmed,
    /// A read requests a future revision.
    Future,
    /// The response would have to be read from the history, which cannot hold this many changes.
    TooLarge,
}

impl TxnPath {
    /// Returns the revision of the writes, or the store's revision if nothing was written.
    pub fn revision(&self) -> Revision {
        self.before + u64::from(self.changed.iter().any(|changed| *changed > 0))
    }
}

impl NestedTxn {
    /// Returns the branch to execute for this result of the comparisons.
    pub fn branch(&self, succeeded: bool) -> &[TxnPart] {
        if succeeded { &self.success } else { &self.failure }
    }

    fn parts(&self) -> impl Iterator<Item = &TxnPart> {
        self.success.iter().chain(&self.failure)
    }
}

impl TxnPart {
    /// Returns whether any put, delete or read in any branch satisfies `predicate`.
    pub fn has(&self, predicate: fn(&TxnPart) -> bool) -> bool {
        match self {
            TxnPart::Txn(txn) => txn.parts().any(|part| part.has(predicate)),
            part => predicate(part),
        }
    }

    /// Returns whether any branch has a put, and so needs disk space.
    pub fn adds(&self) -> bool {
        self.plan().has_put()
    }

    pub fn writes(&self) -> bool {
        self.has(|part| !matches!(part, TxnPart::Read { .. }))
    }

    /// Returns whether building the response may require reading from the store.
    pub fn is_read(&self) -> bool {
        self.has(|part| match part {
            TxnPart::Put { with_previous, .. } | TxnPart::Delete { with_previous, .. } => {
                *with_previous
            }
            TxnPart::Read { .. } | TxnPart::Txn(_) => true,
        })
    }

    /// Returns the total size of the client's keys and values in this part.
    pub fn payload_bytes(&self) -> usize {
        self.plan().payload_bytes()
    }
}

impl RangeCompare {
    /// Evaluates the comparison for one key's `record`.
    #[inline]
    pub fn holds(&self, record: Option<&Record>) -> bool {
        let number = |field: fn(&Record) -> u64, operand: &i64| {
            self.is.holds(&(record.map_or(0, field) as i64), operand)
        };
        match &self.to {
            RangeOperand::Version(operand) => number(|record| record.version, operand),
            RangeOperand::CreateRevision(operand) => {
                number(|record| record.create_revision, operand)
            }
            RangeOperand::ModRevision(operand) => number(|record| record.mod_revision, operand),
            RangeOperand::Lease(operand) => {
                number(|record| record.lease().map_or(0, |id| id.number()), operand)
            }
            RangeOperand::Value(operand) => {
                record.is_some_and(|record| self.is.holds(&record.value[..], &operand[..]))
            }
        }
    }

    /// Returns whether the comparison needs values rather than only metadata.
    pub fn reads_values(&self) -> bool {
        matches!(self.to, RangeOperand::Value(_))
    }
}
