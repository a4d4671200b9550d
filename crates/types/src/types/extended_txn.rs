//! Transactions with operations that [`TxnOp`] lacks. Programs match that enum exhaustively, so it cannot gain variants.
//!
//! Each additional operation is represented as a put with a [`PutRule`]. Validation, quotas and prefetching thus treat it
//! like any other put.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Compare, Increment, Key, Lifetime, Txn, TxnError, TxnOp};

/// A validated transaction that may contain adds. Execute it with `Client::extended_txn`.
///
/// # Examples
///
/// ```
/// use conure_client::types::{ExtendedOp, ExtendedTxn, Increment, Key, Lifetime, TxnOp};
///
/// let take = ExtendedOp::Add { key: Key::new("stock/42")?, increment: Increment::by(-2).at_least(0) };
/// let record = TxnOp::Put { key: Key::new("order/7")?, value: "2 x 42".into(), lifetime: Lifetime::Unbounded };
/// let order = ExtendedTxn::new(Vec::new(), vec![take, record.into()], Vec::new())?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExtendedTxn {
    #[doc(hidden)]
    pub txn: Txn,
    /// By index in [`Txn::operations`].
    #[doc(hidden)]
    pub rules: BTreeMap<usize, PutRule>,
}

/// An operation of an [`ExtendedTxn`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExtendedOp {
    /// A put, get, range read or delete.
    Basic(TxnOp),
    /// Stores a value. The key keeps its expiry time or lease.
    PutKeepingExpiry {
        /// The key to write.
        key: Key,
        /// The value to store.
        value: Bytes,
    },
    /// Adds to a counter. If that fails, the transaction writes nothing.
    Add {
        /// The key of the counter.
        key: Key,
        /// The amount and its bounds.
        increment: Increment,
    },
}

/// The way in which a put depends on the record that it replaces.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PutRule {
    KeepExpiry,
    Add(Increment),
}

impl ExtendedTxn {
    /// Creates a transaction that runs `success` if all comparisons are true, and `failure` otherwise.
    ///
    /// # Errors
    ///
    /// The same as for [`Txn::new`], for which an add counts as a put.
    pub fn new(
        compare: Vec<Compare>,
        success: Vec<ExtendedOp>,
        failure: Vec<ExtendedOp>,
    ) -> Result<ExtendedTxn, TxnError> {
        let mut rules = BTreeMap::new();
        let mut to_basic = |(index, operation)| {
            let (key, value, rule) = match operation {
                ExtendedOp::Basic(operation) => return operation,
                ExtendedOp::PutKeepingExpiry { key, value } => (key, value, PutRule::KeepExpiry),
                ExtendedOp::Add { key, increment } => (key, Bytes::new(), PutRule::Add(increment)),
            };
            rules.insert(index, rule);
            TxnOp::Put { key, value, lifetime: Lifetime::Unbounded }
        };
        let failure = (success.len()..).zip(failure).map(&mut to_basic).collect();
        let success = (0..).zip(success).map(to_basic).collect();
        Ok(ExtendedTxn { txn: Txn::new(compare, success, failure)?, rules })
    }

    /// Makes the puts at these indexes keep the expiry of their keys.
    #[doc(hidden)]
    pub fn keeping_expiry(txn: Txn, puts: impl IntoIterator<Item = usize>) -> ExtendedTxn {
        ExtendedTxn {
            txn,
            rules: puts.into_iter().map(|index| (index, PutRule::KeepExpiry)).collect(),
        }
    }

    /// Returns the adds of both branches, each with its index.
    #[doc(hidden)]
    pub fn adds(&self) -> impl Iterator<Item = (usize, &Key, &Increment)> {
        self.txn.operations().enumerate().filter_map(|(index, operation)| {
            match (operation, self.rules.get(&index)?) {
                (TxnOp::Put { key, .. }, PutRule::Add(increment)) => Some((index, key, increment)),
                _ => None,
            }
        })
    }

    /// Returns the name of an operation's branch, and its index there.
    #[doc(hidden)]
    pub fn locate(&self, index: usize) -> (&'static str, usize) {
        index
            .checked_sub(self.txn.branch(true).len())
            .map_or(("success", index), |index| ("failure", index))
    }
}

impl From<TxnOp> for ExtendedOp {
    fn from(operation: TxnOp) -> ExtendedOp {
        ExtendedOp::Basic(operation)
    }
}
