//! Applying log entries: which entries share a commit, and what must happen before a commit becomes visible.
//!
//! Watchers read changes from committed states, so every change must be in the history of at least one of them. Entries
//! normally share one commit. If an entry trims changes that an earlier entry of the same commit made, the commit is
//! rolled back and split before that entry. The resulting state is the same, however the entries are grouped.

use std::sync::Arc;

use super::authorship::AuthorshipCache;
use super::batch::{Batch, CommandProgress};
use super::change::ChangeBuffer;
use super::layout::KvMetadata;
use super::prefetch::plans_of;
use super::values::SavedBytes;
use super::{Entry, Kv, replica};
use crate::storage::error::StorageError;
use crate::storage::store::txn::PREFETCH_KEYS;
use crate::types::{Access, Outcome};

/// A callback that receives new access rules before readers can see a state that has them.
pub(super) type AccessListener = Box<dyn Fn(&Arc<Access>) + Send + Sync>;

/// The size of touched, copied and read values after which a commit ends. Their entries are small, so the size of a batch does
/// not limit its memory.
const MAX_COPIED_BYTES: usize = 16 << 20;

/// The number of scanned keys after which a commit ends: a few milliseconds of work. A read on a follower that has a backlog
/// would otherwise also wait for the expensive entries after its read index.
pub(super) const MAX_SCANNED_KEYS: usize = 50_000;

enum CommitAttempt {
    Committed(Vec<Outcome>),
    /// The first entries were committed, and have reached [`MAX_COPIED_BYTES`] or [`MAX_SCANNED_KEYS`].
    Full(Vec<Outcome>),
    /// Nothing was applied. Only this many entries may share the commit.
    Split(usize),
}

impl Kv {
    /// Applies `entries` and returns an outcome for each. They must be in log order, and the commands of one log entry
    /// must all be passed in the same call.
    ///
    /// # Errors
    /// Fails if the store cannot be read or written. A log entry is applied completely or not at all.
    pub fn apply(&mut self, entries: Vec<Entry>) -> Result<Vec<Outcome>, StorageError> {
        let mut outcomes = self.apply_some(&entries)?;
        while outcomes.len() < entries.len() {
            outcomes.extend(self.apply_some(&entries[outcomes.len()..])?);
        }
        Ok(outcomes)
    }

    /// Works like [`Kv::apply`], but stops after a log entry if a checkpoint may be due or readers have waited long enough.
    /// Only the applied entries get outcomes.
    pub fn apply_some(&mut self, entries: &[Entry]) -> Result<Vec<Outcome>, StorageError> {
        let (mut outcomes, mut end) = (Vec::new(), entries.len());
        loop {
            let start = outcomes.len();
            match self.try_commit(&entries[start..end])? {
                CommitAttempt::Committed(all) if all.len() == entries.len() => return Ok(all),
                CommitAttempt::Committed(more) => {
                    outcomes.extend(more);
                    if end == entries.len() {
                        return Ok(outcomes);
                    }
                    end = entries.len();
                }
                CommitAttempt::Full(more) => {
                    outcomes.extend(more);
                    return Ok(outcomes);
                }
                CommitAttempt::Split(count) => end = start + count,
            }
        }
    }

    /// Calls `listener` with new access rules before readers can see any write that follows them in the log.
    pub fn on_access_change(&mut self, listener: impl Fn(&Arc<Access>) + Send + Sync + 'static) {
        self.access_listener = Box::new(listener);
    }

    fn try_commit(&mut self, entries: &[Entry]) -> Result<CommitAttempt, StorageError> {
        self.quotas.begin_commit(&self.store)?;
        let txn = self.store.begin();
        let metadata = KvMetadata::decode(txn.metadata());
        let mut batch = Batch {
            txn,
            committed: &self.reader,
            encoder: &mut self.encoder,
            saved: SavedBytes::default(),
            metadata,
            policy: self.policy.clone(),
            revision_before_entry: metadata.revision,
            last_revision: self.last_revision,
            trimmed_through: 0,
            tombstones_added: self.tombstones.added,
            copied_bytes: 0,
            scanned_keys: 0.into(),
            command: CommandProgress::default(),
            change: ChangeBuffer::default(),
            replica: self.replica.clone(),
            is_replica_changed: false,
            access: self.access.clone(),
            caller: None,
            etcd: self.etcd.clone(),
            quotas: &mut self.quotas,
            authors: AuthorshipCache::default(),
        };
        let plans = plans_of(entries);
        batch.read_ahead(&plans);
        let (mut outcomes, mut entry_start) = (Vec::with_capacity(entries.len()), 0);
        'entries: for (window, plans) in
            entries.chunks(PREFETCH_KEYS).zip(plans.chunks(PREFETCH_KEYS))
        {
            // Applying is bound by memory latency, and the keys are known in advance.
            batch.prefetch(plans)?;
            for (entry, plan) in window.iter().zip(plans) {
                let is_full = batch.copied_bytes >= MAX_COPIED_BYTES
                    || batch.scanned_keys.get() >= MAX_SCANNED_KEYS;
                if is_full && batch.metadata.applied != Some(entry.id) {
                    break 'entries;
                }
                if metadata.applied.is_some_and(|last| entry.id.index <= last.index)
                    || batch.metadata.revision >= self.last_revision
                {
                    outcomes.push(Outcome::None);
                    continue;
                }
                if batch.metadata.applied.replace(entry.id) != Some(entry.id) {
                    (entry_start, batch.revision_before_entry) =
                        (outcomes.len(), batch.metadata.revision);
                }
                outcomes.push(batch.apply_entry(entry, plan.as_ref())?);
                if batch.trimmed_through > metadata.revision && entry_start > 0 {
                    return Ok(CommitAttempt::Split(entry_start));
                }
            }
        }
        batch.metadata.assert_follows(&metadata);
        batch.metadata.put(&mut batch.txn);
        batch.saved.add_to_store(&mut batch.txn)?;
        if let Some(replica) = batch.replica.as_ref().filter(|_| batch.is_replica_changed) {
            self.replica.iter().for_each(|before| replica.assert_follows(before));
            replica::store(&mut batch.txn, replica)?;
        }
        if batch.trimmed_through > 0 {
            self.reader
                .watch_backlog()
                .queue_before_trim(batch.trimmed_through, || self.reader.snapshot());
        }
        if !Arc::ptr_eq(&batch.access, &self.access) {
            (self.access_listener)(&batch.access);
        }
        let Batch {
            txn, policy, tombstones_added: tombstones, replica, access, etcd, quotas, ..
        } = batch;
        txn.commit()?;
        quotas.end_commit();
        self.policy = policy;
        self.tombstones.added = tombstones;
        self.replica = replica;
        self.access = access;
        self.etcd = etcd;
        Ok(if outcomes.len() < entries.len() {
            CommitAttempt::Full(outcomes)
        } else {
            CommitAttempt::Committed(outcomes)
        })
    }
}
