//! Full resync: adopts a member's data key by key, and keeps the versions that only this node has.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::{STAMPS, VersionMeta};
use crate::eventual::step::{Content, ReplicatedRecord};
use crate::eventual::{ResyncAction, SyncState, Vector, resync_action};
use crate::storage::engine::EntryRef;
use crate::storage::error::StorageError;
use crate::storage::kv::batch::Batch;
use crate::storage::kv::change::ChangeKind;
use crate::storage::kv::{KV, bad_value};
use crate::storage::store::cursor::Bounds;
use crate::types::Key;

/// Returns the bounds of the key range `(after, to]`.
pub(super) fn key_bounds(after: &Option<Key>, to: &Option<Key>) -> Bounds {
    let bytes = |key: &Key| Bytes::copy_from_slice(key.as_bytes());
    Bounds {
        start: after.as_ref().map_or(Bound::Unbounded, |key| Bound::Excluded(bytes(key))),
        end: to.as_ref().map_or(Bound::Unbounded, |key| Bound::Included(bytes(key))),
    }
}

/// The action for one key, with the local version and the member's.
struct Decision<'a> {
    action: ResyncAction,
    local: Option<VersionMeta>,
    remote: Option<&'a ReplicatedRecord>,
}

impl Batch<'_> {
    /// Applies one chunk of a full resync. Does nothing and returns false if a required value was omitted, or if the
    /// resync is no longer in progress.
    pub(super) fn apply_resync_chunk(
        &mut self,
        remote_vector: &Vector,
        (after, to): (&Option<Key>, &Option<Key>),
        records: &[ReplicatedRecord],
        end: Option<&SyncState>,
    ) -> Result<bool, StorageError> {
        let Some(vector_before_resync) = self.replica_mut().before.clone() else {
            return Ok(false);
        };
        let mut keys: BTreeMap<Bytes, (Option<VersionMeta>, Option<&ReplicatedRecord>)> =
            BTreeMap::new();
        for tree in [KV, STAMPS] {
            let visit = |entry: EntryRef<'_>| {
                match VersionMeta::from_entry(tree, entry.head()).map_err(bad_value) {
                    Ok(None) => {}
                    Ok(meta) => drop(keys.insert(Bytes::copy_from_slice(entry.key), (meta, None))),
                    Err(error) => return ControlFlow::Break(Err(error)),
                }
                ControlFlow::<Result<(), StorageError>>::Continue(())
            };
            self.txn.range(tree, key_bounds(after, to))?.visit(visit)?.transpose()?;
        }
        for record in records {
            keys.entry(Bytes::copy_from_slice(record.key.as_bytes())).or_default().1 = Some(record);
        }
        let decisions: Vec<(Bytes, Decision<'_>)> = keys
            .into_iter()
            .map(|(key, both)| {
                let (local, remote) = both;
                let local_stamp = local.filter(|meta| !self.is_purged(meta)).map(|meta| meta.stamp);
                let remote_stamp = remote.map(|record| (&record.stamp, record.is_deleted()));
                let action = resync_action(
                    local_stamp.as_ref(),
                    remote_stamp,
                    remote_vector,
                    &vector_before_resync,
                );
                (key, Decision { action, local, remote })
            })
            .collect();
        if decisions.iter().any(|(_, decision)| decision.is_value_missing()) {
            return Ok(false);
        }
        for (key, decision) in &decisions {
            self.apply_decision(key, decision)?;
        }
        if let Some(SyncState { vector, settled }) = end {
            let replica = self.replica_mut();
            let sync_state = &mut replica.standing;
            sync_state.vector = std::mem::take(&mut sync_state.vector).join(vector);
            sync_state.settled = settled.clone();
            replica.before = None;
        }
        Ok(true)
    }

    fn apply_decision(&mut self, key: &[u8], decision: &Decision<'_>) -> Result<(), StorageError> {
        match (decision.action, decision.local, decision.remote) {
            (ResyncAction::DeleteAnew { .. }, _, Some(remote)) => {
                self.write_tombstone_over(key, &remote.stamp)
            }
            (ResyncAction::TellAnew { time }, Some(local), _) => {
                self.reissue_version(key, &local, time)
            }
            (_, Some(local), Some(remote)) if decision.is_same_version() => {
                self.replace_stamp(key, &local, remote.stamp)
            }
            (_, local, Some(remote)) => self.replace(remote, local.as_ref()),
            (_, local, None) => {
                self.remove_record(key, ChangeKind::Delete)?;
                self.set_tombstone_stamp(key, local.as_ref(), None)
            }
        }
    }

    /// Abandons a full resync and joins the previous version vector into the current one. Returns whether a resync was
    /// in progress.
    pub(super) fn abandon_resync(&mut self) -> bool {
        let replica = self.replica_mut();
        let Some(vector_before_resync) = replica.before.take() else { return false };
        let vector = &mut replica.standing.vector;
        *vector = std::mem::take(vector).join(&vector_before_resync);
        true
    }
}

impl Decision<'_> {
    /// Returns whether both nodes have the same version, so that the record is kept.
    fn is_same_version(&self) -> bool {
        let (Some(local), Some(remote)) = (self.local, self.remote) else { return false };
        local.stamp.name == remote.stamp.name
    }

    fn is_value_missing(&self) -> bool {
        let is_omitted = self.remote.is_some_and(|remote| remote.content == Content::Left);
        is_omitted && self.action == ResyncAction::Take && !self.is_same_version()
    }
}
