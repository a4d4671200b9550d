//! Transactions: a list of comparisons, a success branch that runs if all are true, and a failure branch.
//!
//! As in etcd, operations run in order and each sees the effects of the previous ones. All writes share one revision. A
//! key that a branch puts must not be overwritten or deleted by another operation of that branch. A revision therefore
//! changes each key at most once, which the change index, watches and key histories rely on. Deletes may overlap: the
//! second finds nothing to delete.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

use super::{Key, KeyRange, Lifetime, Record, Revision, shared};

/// The maximum number of records that one range operation of a transaction reads.
pub const MAX_TXN_RANGE_ITEMS: usize = 1_000;

/// A validated transaction. Clones share the same data.
///
/// Execute it with `Client::txn`.
///
/// # Examples
///
/// ```
/// use conure_client::types::{Compare, Key, Lifetime, Operand, Relation, Txn, TxnOp};
///
/// // Create the key if it does not exist, and read it otherwise.
/// let key = Key::new("owner")?;
/// let is_absent = Compare { key: key.clone(), is: Relation::Equal, to: Operand::Exists(false) };
/// let put = TxnOp::Put { key: key.clone(), value: "ada".into(), lifetime: Lifetime::Unbounded };
/// let txn = Txn::new(vec![is_absent], vec![put.clone()], vec![TxnOp::Get { key }])?;
/// assert_eq!(txn.operations().count(), 2);
///
/// // A branch must not put the same key twice.
/// assert!(Txn::new(Vec::new(), vec![put.clone(), put], Vec::new()).is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Parts")]
pub struct Txn(Arc<Parts>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Parts {
    compare: Vec<Compare>,
    success: Vec<TxnOp>,
    failure: Vec<TxnOp>,
}

/// The error for an invalid transaction.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TxnError {
    /// A branch puts a key that another of its operations puts or deletes.
    #[error(
        "{branch}[{put_at}] and {branch}[{at}] both write key {key}: a key that a branch puts or adds to must not \
         be written by another of its operations"
    )]
    WrittenTwice {
        /// The name of the branch: `success` or `failure`.
        branch: &'static str,
        /// The index of the later of the two conflicting operations.
        at: usize,
        /// The index of the earlier one.
        put_at: usize,
        /// The key that both operations write.
        key: Key,
    },
}

impl Txn {
    /// Creates a transaction that runs `success` if all comparisons are true, and `failure` otherwise.
    ///
    /// # Errors
    ///
    /// `WrittenTwice` if a branch puts a key that another operation of the same branch puts or deletes.
    pub fn new(
        compare: Vec<Compare>,
        success: Vec<TxnOp>,
        failure: Vec<TxnOp>,
    ) -> Result<Txn, TxnError> {
        check_branch("success", &success)?;
        check_branch("failure", &failure)?;
        Ok(Txn(Arc::new(Parts { compare, success, failure })))
    }

    /// Returns the comparisons.
    #[inline]
    pub fn compare(&self) -> &[Compare] {
        &self.0.compare
    }

    /// Returns the success branch if `succeeded` is true, and the failure branch otherwise.
    #[inline]
    pub fn branch(&self, succeeded: bool) -> &[TxnOp] {
        if succeeded { &self.0.success } else { &self.0.failure }
    }

    /// Returns the operations of both branches.
    pub fn operations(&self) -> impl Iterator<Item = &TxnOp> {
        self.0.success.iter().chain(&self.0.failure)
    }

    /// Returns the total length in bytes of the transaction's keys and values.
    pub fn payload_bytes(&self) -> usize {
        let comparison_bytes = self.0.compare.iter().map(|compare| {
            let value = if let Operand::Value(value) = &compare.to { value.len() } else { 0 };
            compare.key.as_bytes().len() + value
        });
        let operation_bytes = self.operations().map(|operation| match operation {
            TxnOp::Put { key, value, .. } => key.as_bytes().len() + value.len(),
            TxnOp::Get { key } => key.as_bytes().len(),
            TxnOp::Range { range, .. } | TxnOp::Delete { range } => range.payload_bytes(),
        });
        comparison_bytes.chain(operation_bytes).sum()
    }
}

impl TryFrom<Parts> for Txn {
    type Error = TxnError;

    fn try_from(parts: Parts) -> Result<Txn, TxnError> {
        Txn::new(parts.compare, parts.success, parts.failure)
    }
}

impl Serialize for Txn {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Parts::serialize(&self.0, serializer)
    }
}

fn check_branch(branch: &'static str, operations: &[TxnOp]) -> Result<(), TxnError> {
    let conflict = |index: usize, &(key, put_index): &(&Key, usize)| {
        let (index, put_index) = (index.max(put_index), index.min(put_index));
        Err(TxnError::WrittenTwice { branch, at: index, put_at: put_index, key: key.clone() })
    };
    let mut puts = Vec::with_capacity(operations.len());
    puts.extend(operations.iter().enumerate().filter_map(|(index, operation)| match operation {
        TxnOp::Put { key, .. } => Some((key, index)),
        _ => None,
    }));
    puts.sort_unstable();
    let repeated = puts.windows(2).filter(|pair| pair[0].0 == pair[1].0);
    if let Some([first, (_, index)]) = repeated.min_by_key(|pair| pair[1].1) {
        return conflict(*index, first);
    }
    for (index, operation) in operations.iter().enumerate() {
        let TxnOp::Delete { range } = operation else { continue };
        let first = puts.get(puts.partition_point(|(key, _)| key.as_bytes() < &range.start[..]));
        if let Some(put) = first.filter(|(key, _)| range.contains(key.as_bytes())) {
            return conflict(index, put);
        }
    }
    Ok(())
}

/// A comparison against a key's record as it is before the transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// The key whose record is compared.
    pub key: Key,
    /// The comparison operator.
    pub is: Relation,
    /// The field to compare, and the value to compare it with.
    pub to: Operand,
}

/// A comparison operator. The record's field is on the left and the operand is on the right.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    /// The field equals the operand (`=`).
    #[default]
    Equal,
    /// The field differs from the operand (`!=`).
    NotEqual,
    /// The field is less than the operand (`<`).
    Less,
    /// The field is less than or equal to the operand (`<=`).
    LessOrEqual,
    /// The field is greater than the operand (`>`).
    Greater,
    /// The field is greater than or equal to the operand (`>=`).
    GreaterOrEqual,
}

/// The field to compare, and the value to compare it with.
///
/// For an absent key, the numeric fields are 0 and every `Value` comparison is false.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operand {
    /// The value, compared in byte order.
    Value(Bytes),
    /// The number of writes since the key was created.
    Version(u64),
    /// The revision that created the key.
    CreateRevision(Revision),
    /// The revision of the key's last write.
    ModRevision(Revision),
    /// Whether the key exists.
    Exists(bool),
}

impl Relation {
    /// All relations, with their symbols in the HTTP API.
    pub const NAMES: [(&'static str, Relation); 6] = [
        ("=", Relation::Equal),
        ("!=", Relation::NotEqual),
        ("<", Relation::Less),
        ("<=", Relation::LessOrEqual),
        (">", Relation::Greater),
        (">=", Relation::GreaterOrEqual),
    ];

    /// Returns the symbol of this relation in the HTTP API, such as `<=`.
    pub fn name(self) -> &'static str {
        Relation::NAMES[self as usize].0
    }

    /// Evaluates the relation between `left` and `right`.
    pub fn holds<T: Ord + ?Sized>(self, left: &T, right: &T) -> bool {
        match self {
            Relation::Equal => left == right,
            Relation::NotEqual => left != right,
            Relation::Less => left < right,
            Relation::LessOrEqual => left <= right,
            Relation::Greater => left > right,
            Relation::GreaterOrEqual => left >= right,
        }
    }
}

impl Compare {
    /// Evaluates the comparison against the key's `record`, which is `None` if the key is absent.
    pub fn holds(&self, record: Option<&Record>) -> bool {
        let number = |field: fn(&Record) -> u64, operand: &u64| {
            self.is.holds(&record.map_or(0, field), operand)
        };
        match &self.to {
            Operand::Value(operand) => {
                record.is_some_and(|record| self.is.holds(&record.value[..], &operand[..]))
            }
            Operand::Version(operand) => number(|record| record.version, operand),
            Operand::CreateRevision(operand) => number(|record| record.create_revision, operand),
            Operand::ModRevision(operand) => number(|record| record.mod_revision, operand),
            Operand::Exists(operand) => self.is.holds(&record.is_some(), operand),
        }
    }

    /// Returns whether the comparison needs the record's value and not only its metadata.
    #[inline]
    pub fn reads_value(&self) -> bool {
        matches!(self.to, Operand::Value(_))
    }
}

/// An operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnOp {
    /// Stores a value under a key.
    Put {
        /// The key to write.
        key: Key,
        /// The value to store.
        #[serde(deserialize_with = "shared::deserialize")]
        value: Bytes,
        /// The TTL or lease of the key, if any.
        lifetime: Lifetime,
    },
    /// Reads one key.
    Get {
        /// The key to read.
        key: Key,
    },
    /// Reads up to `limit` records, capped at [`MAX_TXN_RANGE_ITEMS`].
    Range {
        /// The keys to read.
        range: KeyRange,
        /// The maximum number of records.
        limit: usize,
        /// Whether to read in descending key order.
        reverse: bool,
        /// Whether to omit the values.
        keys_only: bool,
    },
    /// Deletes all keys in a range. Use [`KeyRange::only`] for a single key.
    Delete {
        /// The keys to delete.
        range: KeyRange,
    },
}

impl TxnOp {
    /// Returns whether the operation needs additional storage space.
    #[inline]
    pub fn needs_space(&self) -> bool {
        matches!(self, TxnOp::Put { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Key {
        Key::new(Bytes::copy_from_slice(text.as_bytes())).expect("the key is valid")
    }

    fn put(text: &str) -> TxnOp {
        TxnOp::Put { key: key(text), value: Bytes::new(), lifetime: Lifetime::Unbounded }
    }

    fn delete(prefix: &'static str) -> TxnOp {
        TxnOp::Delete { range: KeyRange::prefix(prefix) }
    }

    #[test]
    fn branch_must_not_write_a_put_key_twice() {
        let new = |success: Vec<TxnOp>| Txn::new(Vec::new(), success, vec![put("a")]);
        assert!(new(vec![put("a"), TxnOp::Get { key: key("a") }, put("b")]).is_ok());
        assert!(new(vec![delete("a"), delete("a"), put("b")]).is_ok());
        for (operations, index, put_index) in [
            (vec![put("b"), put("a"), put("a")], 2, 1),
            (vec![put("a"), put("b"), put("b"), put("a")], 2, 1),
            (vec![put("ab"), delete("a")], 1, 0),
            (vec![delete("a"), put("ab")], 1, 0),
            (vec![put("0"), put("ab"), delete("z"), delete("")], 3, 0),
        ] {
            match new(operations) {
                Err(TxnError::WrittenTwice {
                    branch,
                    at: actual_index,
                    put_at: actual_put_index,
                    ..
                }) => {
                    assert_eq!(
                        (branch, actual_index, actual_put_index),
                        ("success", index, put_index)
                    );
                }
                Ok(txn) => panic!("{txn:?}"),
            }
        }
    }

    #[test]
    fn deserialization_validates_the_transaction() {
        let good =
            Txn::new(Vec::new(), vec![put("a")], Vec::new()).expect("the transaction is valid");
        let bytes = serde_json::to_vec(&good).unwrap();
        assert_eq!(serde_json::from_slice::<Txn>(&bytes).unwrap(), good);
        let bad =
            Parts { compare: Vec::new(), success: vec![put("a"), put("a")], failure: Vec::new() };
        let bytes = serde_json::to_vec(&bad).unwrap();
        assert!(serde_json::from_slice::<Txn>(&bytes).is_err());
    }

    #[test]
    fn absent_key_compares_as_zero_with_no_value() {
        let holds = |relation, operand: Operand| {
            Compare { key: key("k"), is: relation, to: operand }.holds(None)
        };
        assert!(holds(Relation::Equal, Operand::ModRevision(0)));
        assert!(holds(Relation::Less, Operand::Version(1)));
        assert!(holds(Relation::Equal, Operand::Exists(false)));
        assert!(holds(Relation::NotEqual, Operand::Exists(true)));
        for (_, relation) in Relation::NAMES {
            assert!(!holds(relation, Operand::Value(Bytes::new())), "{relation:?}");
        }
    }

    #[test]
    fn relation_symbols_match_their_behavior() {
        for (name, relation) in Relation::NAMES {
            assert_eq!(relation.name(), name);
            let [less, equal, greater] =
                [(1, 2), (2, 2), (3, 2)].map(|(left, right)| relation.holds(&left, &right));
            assert_eq!(less, name == "<" || name == "<=" || name == "!=");
            assert_eq!(equal, name.contains('=') && name != "!=");
            assert_eq!(greater, name == ">" || name == ">=" || name == "!=");
        }
    }
}
