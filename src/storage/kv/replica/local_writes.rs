//! Reads the writes of the current origin, for streaming to the members.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::read::checked_key;
use super::write::local_write_key;
use super::{EXPIRY_PREFIX, REPLICA, Replica, STAMPS, VersionMeta};
use crate::eventual::step::{Content, ReplicatedRecord};
use crate::storage::engine::EntryRef;
use crate::storage::error::StorageError;
use crate::storage::kv::layout::BadBytes;
use crate::storage::kv::view::KvSnapshot;
use crate::storage::kv::{KV, bad_value};
use crate::storage::store::cursor::Bounds;
use crate::types::{Key, Revision};

impl KvSnapshot {
    /// Returns the current version of a key with its value, unless it is within the GC horizon.
    fn replicated_record(
        &self,
        replica: &Replica,
        key: Key,
    ) -> Result<Option<ReplicatedRecord>, StorageError> {
        let stored = self.snapshot.get_stored(KV, key.as_bytes())?;
        let stored = stored.map(|stored| self.decode_record(key.as_bytes(), stored)).transpose()?;
        let with_record =
            stored.and_then(|stored| Some((VersionMeta::from_record(&stored)?, stored.0)));
        let (meta, content) = match with_record {
            Some((meta, stored)) => (meta, Content::Value(stored.record.value)),
            None => {
                let Some(meta) = self.version_meta_in(STAMPS, key.as_bytes())? else {
                    return Ok(None);
                };
                (meta, meta.tombstone_content())
            }
        };
        let VersionMeta { stamp, end_ms, .. } = meta;
        let is_retained = !meta.is_purged(&replica.standing.settled);
        Ok(is_retained.then_some(ReplicatedRecord { key, stamp, end_ms, content }))
    }

    /// Returns the keys written under the current origin after revision `after`, and the revision up to which the
    /// result is complete.
    ///
    /// Each key comes with its current version, even if another node has overwritten the local write since. Sending the
    /// older, local version could resurrect a deleted key.
    pub fn own_writes(
        &self,
        replica: &Replica,
        after: Revision,
        max_bytes: usize,
    ) -> Result<(Vec<ReplicatedRecord>, Revision), StorageError> {
        let (mut keys, mut bytes) = (foldhash::HashSet::default(), 0);
        let (mut records, mut through) = (Vec::new(), after);
        let start = Bound::Included(Bytes::copy_from_slice(&local_write_key(after + 1, 0)));
        let end = Bound::Excluded(Bytes::from_static(&[EXPIRY_PREFIX]));
        // Returns false when the batch is full.
        let mut add = |entry: EntryRef<'_>| -> Result<bool, StorageError> {
            let revision = entry.key.get(1..9).and_then(|bytes| bytes.try_into().ok());
            let revision = revision.ok_or_else(|| {
                bad_value(BadBytes("an entry in the index of local writes has an invalid key"))
            })?;
            let revision = Revision::from_be_bytes(revision);
            // Never split a revision between batches.
            if bytes > max_bytes && revision > through {
                return Ok(false);
            }
            through = revision;
            let key = checked_key(entry.value()?.into_bytes())?;
            if keys.insert(key.clone())
                && let Some(record) = self.replicated_record(replica, key)?
            {
                bytes += record.payload_bytes();
                records.push(record);
            }
            Ok(true)
        };
        let mut entries = self.snapshot.range(REPLICA, Bounds { start, end });
        let stopped = entries.visit(|entry| match add(entry) {
            Ok(true) => ControlFlow::Continue(()),
            stopped => ControlFlow::Break(stopped),
        })?;
        if stopped.transpose()?.is_none() {
            through = through.max(replica.standing.vector.of(replica.origin));
        }
        Ok((records, through))
    }
}
