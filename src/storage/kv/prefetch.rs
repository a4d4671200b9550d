//! Early loading of the records that a commit will touch. Its keys are known in advance, so it need not wait for the
//! disk, or for memory, once per key.

use std::sync::Arc;

use super::batch::Batch;
use super::{Entry, KV, Kv, KvSnapshot, Payload};
use crate::storage::WarmUp;
use crate::storage::disk::Device;
use crate::storage::error::StorageError;
use crate::storage::store::txn::PREFETCH_KEYS;
use crate::types::Plan;

impl Kv {
    /// Returns the number of cache misses that have waited for the disk since the file was opened.
    pub fn slow_misses(&self) -> u64 {
        self.store.slow_misses()
    }

    /// Returns whether a checkpoint is due so that history can leave the cache.
    pub fn has_much_cached_history(&self) -> bool {
        self.store.has_much_cached_history()
    }

    /// Estimates the bytes of the store that applying an entry may have to read from the disk.
    pub fn uncached_bytes(&self) -> u64 {
        self.store.uncached_bytes()
    }

    /// Starts the disk reads that applying `entries` will need. Changes nothing.
    pub fn read_ahead(&mut self, entries: &[Entry]) {
        self.store.begin().read_ahead(KV, &keys_of(&plans_of(entries)));
    }
}

impl KvSnapshot {
    /// Returns the device that holds the store.
    pub fn device(&self) -> Option<&Arc<Device>> {
        self.snapshot.device()
    }

    /// Returns whether a read can make the thread wait for a real disk.
    pub fn may_block(&self) -> bool {
        self.device().is_some_and(|device| device.host().is_real())
    }

    /// Begins to load the records into the page cache, if they fit.
    pub fn warm_up(&self) -> Option<WarmUp> {
        self.snapshot.warm_up()
    }
}

impl Batch<'_> {
    /// Starts the disk reads for all keys that `plans` name.
    pub(super) fn read_ahead(&self, plans: &[Option<Plan<'_>>]) {
        self.txn.read_ahead(KV, &keys_of(plans));
    }

    /// Starts the disk reads for keys that a command has found in an index, or received from another replica.
    pub(super) fn read_ahead_keys<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.txn.read_ahead(KV, &keys.collect::<Vec<_>>());
    }

    /// Prefetches the data for the first key of each of a few plans into the CPU cache.
    pub(super) fn prefetch(&self, plans: &[Option<Plan<'_>>]) -> Result<(), StorageError> {
        self.prefetch_keys(plans.iter().flatten().filter_map(|plan| {
            let mut first = None;
            plan.visit_footprint(|used| first = first.or(Some(used.keys)));
            Some(first?.start())
        }))
    }

    /// Prefetches the data for writes to the first few of `keys` into the CPU cache.
    pub(super) fn prefetch_keys<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<(), StorageError> {
        let (mut first, mut count) = ([&[][..]; PREFETCH_KEYS], 0);
        for key in keys.take(PREFETCH_KEYS) {
            first[count] = key;
            count += 1;
        }
        self.txn.prefetch(KV, &first[..count])
    }
}

/// Returns the plan of each entry that has one.
pub(super) fn plans_of(entries: &[Entry]) -> Vec<Option<Plan<'_>>> {
    let plans = entries.iter().map(|entry| match &entry.payload {
        Payload::Command(command) | Payload::Judged { command, .. } => command.operation.plan(),
        Payload::Blank | Payload::Opening(_) | Payload::Membership { .. } => None,
    });
    plans.collect()
}

/// Returns the keys that `plans` may look up: those of both branches, and the start of each range.
fn keys_of<'a>(plans: &[Option<Plan<'a>>]) -> Vec<&'a [u8]> {
    let mut keys = Vec::with_capacity(plans.len());
    for plan in plans.iter().flatten() {
        plan.visit_footprint(|used| keys.push(used.keys.start()));
    }
    keys.dedup();
    keys
}
