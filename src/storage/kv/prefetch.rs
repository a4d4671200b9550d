//! Early loading of the records that a commit will touch. Its keys are known in advance, so it need not wait for the
//! disk, or for memory, once per key.

use super::batch::Batch;
use super::{Entry, KV, Kv, Payload};
use crate::storage::error::StorageError;
use crate::storage::store::txn::PREFETCH_KEYS;
use crate::types::{ExtendedTxn, Key, Operation, TxnOp, TxnPart};

impl Kv {
    /// Starts the disk reads that applying `entries` will need. Changes nothing.
    #[doc(hidden)]
    pub fn read_ahead(&mut self, entries: &[Entry]) {
        self.store.begin().read_ahead(KV, &keys_of(entries));
    }
}

impl Batch<'_> {
    /// Starts the disk reads for all keys that `entries` name.
    pub(super) fn read_ahead(&self, entries: &[Entry]) {
        self.txn.read_ahead(KV, &keys_of(entries));
    }

    /// Starts the disk reads for keys that a command has found in an index, or received from another replica.
    pub(super) fn read_ahead_keys<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.txn.read_ahead(KV, &keys.collect::<Vec<_>>());
    }

    /// Prefetches the data for the first few of `entries` into the CPU cache.
    pub(super) fn prefetch(&self, entries: &[Entry]) -> Result<(), StorageError> {
        self.prefetch_keys(operations(entries).filter_map(|operation| match operation {
            Operation::Put { key, .. }
            | Operation::PutKeepingExpiry { key, .. }
            | Operation::Modify { key, .. }
            | Operation::Delete { key, .. } => Some(key),
            _ => None,
        }))
    }

    /// Prefetches the data for writes to the first few of `keys` into the CPU cache.
    pub(super) fn prefetch_keys<'k>(
        &self,
        keys: impl Iterator<Item = &'k Key>,
    ) -> Result<(), StorageError> {
        let (mut first, mut count) = ([&[][..]; PREFETCH_KEYS], 0);
        for key in keys.take(PREFETCH_KEYS) {
            first[count] = key.as_bytes();
            count += 1;
        }
        self.txn.prefetch(KV, &first[..count])
    }
}

fn keys_of(entries: &[Entry]) -> Vec<&[u8]> {
    let mut keys = Vec::with_capacity(entries.len());
    operations(entries).for_each(|operation| collect_keys(operation, &mut keys));
    keys.dedup();
    keys
}

fn operations(entries: &[Entry]) -> impl Iterator<Item = &Operation> {
    entries.iter().filter_map(|entry| match &entry.payload {
        Payload::Command(command) | Payload::Judged { command, .. } => Some(&command.operation),
        Payload::Blank | Payload::Membership { .. } => None,
    })
}

/// Appends the keys that applying `operation` may look up: those of both branches, and the start of each range.
fn collect_keys<'a>(operation: &'a Operation, keys: &mut Vec<&'a [u8]>) {
    match operation {
        Operation::Put { key, .. }
        | Operation::PutKeepingExpiry { key, .. }
        | Operation::Modify { key, .. }
        | Operation::Delete { key, .. } => keys.push(key.as_bytes()),
        Operation::DeleteRange { range } | Operation::DeleteRangeUpTo { range, .. } => {
            keys.push(&range.start)
        }
        Operation::Txn(txn)
        | Operation::TxnKeepingExpiry { txn, .. }
        | Operation::ExtendedTxn(ExtendedTxn { txn, .. }) => {
            keys.extend(txn.compare().iter().map(|compare| compare.key.as_bytes()));
            keys.extend(txn.branch(true).iter().chain(txn.branch(false)).map(|op| match op {
                TxnOp::Put { key, .. } | TxnOp::Get { key } => key.as_bytes(),
                TxnOp::Range { range, .. } | TxnOp::Delete { range } => &range.start[..],
            }));
        }
        Operation::Nested(part) => collect_nested_keys(part, keys),
        _ => {}
    }
}

fn collect_nested_keys<'a>(part: &'a TxnPart, keys: &mut Vec<&'a [u8]>) {
    match part {
        TxnPart::Put { key, .. } => keys.push(key.as_bytes()),
        TxnPart::Delete { range, .. } => keys.push(&range.start),
        TxnPart::Read { .. } => {}
        TxnPart::Txn(txn) => {
            keys.extend(txn.compare.iter().map(|compare| &compare.range.start[..]));
            txn.success.iter().chain(&txn.failure).for_each(|part| collect_nested_keys(part, keys));
        }
    }
}
