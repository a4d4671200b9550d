//! The records in the order of their last modification, which etcd's file has and no tree of the store.
//!
//! They are sorted once, through a temporary file with about 20 bytes and the key of each record. A disk without room for that is no
//! reason to refuse a snapshot, so the records can also be sorted in memory, at the cost of a scan for each part that fits ([`ByChange`]).

use std::sync::Arc;

use bytes::Buf;

use crate::storage::bolt::KeyValue;
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::external_sort::{ExternalSorter, SortSpace, SortedEntries};
use crate::storage::kv::KvSnapshot;
use crate::storage::kv::by_change::{ByChange, MeasuredRecord};
use crate::storage::kv::change::ChangeId;

/// The disk space that the temporary file leaves to the node, in addition to that for a checkpoint of its whole cache.
const MIN_FREE_BYTES: u64 = 128 << 20;

/// A source of the records in order.
pub(super) enum ChangeOrder {
    OnDisk(SortedEntries),
    InRounds(ByChange),
}

impl ChangeOrder {
    pub fn in_rounds(state: &KvSnapshot) -> ChangeOrder {
        ChangeOrder::InRounds(state.by_change(KeyValue::len_bytes))
    }

    /// Sorts the records on `disk`. `progress` receives the number of records that were read, and their total.
    pub fn on_disk(
        state: &KvSnapshot,
        disk: Arc<dyn Disk>,
        progress: &dyn Fn(u64, u64),
    ) -> Result<ChangeOrder, StorageError> {
        let min_free_bytes = MIN_FREE_BYTES + state.cache_bytes() as u64;
        let space = SortSpace { disk, memory_bytes: state.sort_bytes(), min_free_bytes };
        let (mut sorter, mut count) = (ExternalSorter::new(space)?, 0);
        let total = state.records_and_tombstones();
        state.measure_records(KeyValue::len_bytes, |change, key, len_bytes| {
            count += 1;
            progress(count, total);
            sorter.push(&[&change.encode(), key].concat(), &(len_bytes as u32).to_le_bytes())
        })?;
        sorter.into_sorted().map(ChangeOrder::OnDisk)
    }

    pub fn next(&mut self) -> Result<Option<MeasuredRecord>, StorageError> {
        match self {
            ChangeOrder::InRounds(records) => records.next().transpose(),
            ChangeOrder::OnDisk(entries) => {
                let Some((sort_key, len)) = entries.next()? else { return Ok(None) };
                let (mut change, key) = sort_key.split_at(ChangeId::ENCODED_BYTES);
                let change = ChangeId { revision: change.get_u64(), ordinal: change.get_u32() };
                MeasuredRecord::new(change, key, (&len[..]).get_u32_le() as usize).map(Some)
            }
        }
    }

    /// Starts again from the first record of `state`.
    pub fn rewind(&mut self, state: &KvSnapshot) -> Result<(), StorageError> {
        match self {
            ChangeOrder::InRounds(_) => *self = ChangeOrder::in_rounds(state),
            ChangeOrder::OnDisk(entries) => entries.rewind()?,
        }
        Ok(())
    }
}
