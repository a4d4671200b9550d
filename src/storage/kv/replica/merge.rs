//! Last-writer-wins merge of received versions. The greater version of each key is kept, regardless of the sender and
//! the order of arrival.

use crate::eventual::step::{Conflict, Content, Coverage, ReplicatedRecord, StepResult};
use crate::eventual::{Agreement, GcHorizon, Origin, SyncState, agree};
use crate::storage::error::StorageError;
use crate::storage::kv::batch::Batch;
use crate::storage::kv::change::ChangeKind;
use crate::storage::store::txn::PREFETCH_KEYS;
use crate::types::Expiry;

use super::VersionMeta;

/// The maximum number of conflicts that a step reports individually.
const MAX_REPORTED_CONFLICTS: usize = 8;

impl VersionMeta {
    pub(super) fn from_replicated(record: &ReplicatedRecord) -> VersionMeta {
        let ReplicatedRecord { stamp, end_ms, .. } = record;
        VersionMeta { stamp: *stamp, is_deleted: record.is_deleted(), end_ms: *end_ms }
    }
}

impl Batch<'_> {
    pub(super) fn merge_records(
        &mut self,
        remote: &SyncState,
        records: &[ReplicatedRecord],
        coverage: &Coverage,
        new_origin: Origin,
    ) -> Result<StepResult, StorageError> {
        let mut result = StepResult::default();
        if !self.reconcile_gc_horizons(remote, new_origin)? {
            return Ok(result);
        }
        if let Coverage::Stream { origin, after, .. } = coverage
            && *after > self.replica_mut().standing.vector.of(*origin)
        {
            return Ok(result);
        }
        result.is_done = true;
        self.read_ahead_keys(records.iter().map(|record| record.key.as_bytes()));
        for window in records.chunks(PREFETCH_KEYS) {
            self.prefetch_keys(window.iter().map(|record| record.key.as_bytes()))?;
            for record in window {
                self.merge(record, &mut result)?;
            }
        }
        let vector = &mut self.replica_mut().standing.vector;
        match coverage {
            Coverage::Same => {}
            Coverage::Stream { origin, through, .. } => vector.advance(*origin, *through),
            Coverage::Walk(scanned) => *vector = std::mem::take(vector).join(scanned),
        }
        Ok(result)
    }

    /// Returns whether data from a member in sync state `remote` may be merged, which requires equal GC horizons. If
    /// they differ, advances the local horizon or starts a full resync as needed.
    fn reconcile_gc_horizons(
        &mut self,
        remote: &SyncState,
        new_origin: Origin,
    ) -> Result<bool, StorageError> {
        let replica = self.replica_mut();
        if replica.before.is_some() {
            return Ok(false);
        }
        match agree(&replica.standing, remote) {
            Agreement::Same => Ok(true),
            Agreement::Forget(joined) => {
                let matches_remote = joined == remote.settled;
                replica.standing.settled = joined;
                Ok(matches_remote)
            }
            Agreement::Wait => Ok(false),
            Agreement::Return => {
                // Setting `before` starts the full resync.
                replica.before = Some(std::mem::take(&mut replica.standing.vector));
                self.begin_origin(new_origin)?;
                Ok(false)
            }
        }
    }

    fn merge(
        &mut self,
        record: &ReplicatedRecord,
        result: &mut StepResult,
    ) -> Result<(), StorageError> {
        let key = record.key.as_bytes();
        let (raw, new) = (self.raw_version_meta(key)?, VersionMeta::from_replicated(record));
        if self.is_purged(&new) {
            result.known += 1;
            return Ok(());
        }
        let local = raw.filter(|meta| !self.is_purged(meta));
        let Some(local) = local else {
            result.taken += 1;
            return self.replace(record, raw.as_ref());
        };
        let is_same_version = local.stamp.name == new.stamp.name;
        let (winner, loser) = match new.stamp.beats(&local.stamp) {
            true => (&new.stamp, &local.stamp),
            false => (&local.stamp, &new.stamp),
        };
        if winner.conflicts_with(loser) {
            result.conflicts += 1;
            if result.examples.len() < MAX_REPORTED_CONFLICTS {
                let (won, lost) = (winner.name, loser.name);
                result.examples.push(Conflict { key: record.key.clone(), won, lost });
            }
        }
        if !new.stamp.beats(&local.stamp) {
            *(if is_same_version { &mut result.known } else { &mut result.lost }) += 1;
            return Ok(());
        }
        if is_same_version {
            // The version was reissued, so only its stamp changes.
            result.known += 1;
            return self.replace_stamp(key, &local, new.stamp);
        }
        result.taken += 1;
        self.replace(record, raw.as_ref())
    }

    /// Stores a received version in place of `previous`, unconditionally.
    pub(super) fn replace(
        &mut self,
        record: &ReplicatedRecord,
        previous: Option<&VersionMeta>,
    ) -> Result<(), StorageError> {
        let ReplicatedRecord { key, end_ms, content, stamp } = record;
        let (bytes, meta) = (key.as_bytes(), VersionMeta::from_replicated(record));
        let is_expired = end_ms.is_some_and(|end_ms| end_ms <= self.metadata.clock_ms);
        match content {
            Content::Value(value) if !is_expired => {
                let expiry = end_ms.map_or(Expiry::Never, |ms| Expiry::At { ms });
                self.put_record(key, value, expiry, Some(stamp))?;
                return self.index_stamped_record(bytes, previous, &meta);
            }
            Content::Deleted => self.remove_record(bytes, ChangeKind::Delete)?,
            Content::Value(_) | Content::Left | Content::Ended => {
                self.remove_record(bytes, ChangeKind::Expire)?;
            }
        }
        self.set_tombstone_stamp(bytes, previous, Some(&meta))
    }

    /// Advances the GC horizon to include `horizon`. Does nothing and returns false during a full resync, or if this
    /// node's version vector does not cover `horizon`.
    pub(super) fn advance_gc_horizon(&mut self, horizon: &GcHorizon) -> bool {
        let replica = self.replica_mut();
        let sync_state = &mut replica.standing;
        let can_advance = replica.before.is_none() && sync_state.vector.covers_all(&horizon.vector);
        if can_advance {
            sync_state.settled = sync_state.settled.join(horizon);
        }
        can_advance
    }
}
