//! The records in the order of their last modification, which etcd's file has and no tree of the store.
//!
//! They are sorted once, through a temporary file with about 20 bytes and the key of each record. A disk without room for that is no
//! reason to refuse a snapshot, so the records can also be sorted in memory, at the cost of a scan for each part that fits ([`ByChange`]).
//!
//! Looking the values up in that order costs a disk request for each, unless the kernel caches the whole store. In a larger store, the
//! small values therefore pass through the sort too, if the disk has ample room.

use std::sync::Arc;

use bytes::{Buf, Bytes};

use crate::storage::bolt::KeyValue;
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::external_sort::{ExternalSorter, MAX_PAIR_BYTES, SortSpace, SortedEntries};
use crate::storage::kv::KvSnapshot;
use crate::storage::kv::by_change::{ByChange, MeasuredRecord};
use crate::storage::kv::change::ChangeId;

/// The disk space that the temporary file leaves to the node, in addition to that for a checkpoint of its whole cache.
const MIN_FREE_BYTES: u64 = 128 << 20;

/// The length of an entry of the sort beyond the client's key and value.
const ENTRY_OVERHEAD_BYTES: u64 = 48;

/// A record, with its stored form if that has passed through the sort.
pub(super) struct OrderedRecord {
    pub measured: MeasuredRecord,
    pub inline: Option<Bytes>,
}

/// A source of the records in order.
pub(super) enum ChangeOrder {
    OnDisk(SortedEntries),
    InRounds(ByChange),
}

impl ChangeOrder {
    pub(crate) fn in_rounds(state: &KvSnapshot) -> ChangeOrder {
        ChangeOrder::InRounds(state.by_change(KeyValue::len_bytes))
    }

    /// Sorts the records on `disk`. `progress` receives the number of records that were read, and their total.
    pub(crate) fn on_disk(
        state: &KvSnapshot,
        disk: Arc<dyn Disk>,
        progress: &dyn Fn(u64, u64),
    ) -> Result<ChangeOrder, StorageError> {
        let min_free_bytes = MIN_FREE_BYTES + state.cache_bytes() as u64;
        let space = SortSpace { disk, memory_bytes: state.sort_bytes(), min_free_bytes };
        if should_sort_values(state, &space) {
            match sort(state, space.clone(), true, progress) {
                Err(error) if error.is_disk_full() => {}
                sorted => return sorted.map(ChangeOrder::OnDisk),
            }
        }
        sort(state, space, false, progress).map(ChangeOrder::OnDisk)
    }

    pub(crate) fn next(&mut self) -> Result<Option<OrderedRecord>, StorageError> {
        match self {
            ChangeOrder::InRounds(records) => {
                let measured = records.next().transpose()?;
                Ok(measured.map(|measured| OrderedRecord { measured, inline: None }))
            }
            ChangeOrder::OnDisk(entries) => {
                let Some((sort_key, value)) = entries.next()? else { return Ok(None) };
                let (mut change, key) = sort_key.split_at(ChangeId::ENCODED_BYTES);
                let change = ChangeId { revision: change.get_u64(), ordinal: change.get_u32() };
                let mut value = Bytes::from(value);
                let measured = MeasuredRecord::new(change, key, value.get_u32_le() as usize)?;
                Ok(Some(OrderedRecord {
                    measured,
                    inline: Some(value).filter(|it| !it.is_empty()),
                }))
            }
        }
    }

    /// Starts again from the first record of `state`.
    pub(crate) fn rewind(&mut self, state: &KvSnapshot) -> Result<(), StorageError> {
        match self {
            ChangeOrder::InRounds(_) => *self = ChangeOrder::in_rounds(state),
            ChangeOrder::OnDisk(entries) => entries.rewind()?,
        }
        Ok(())
    }
}

/// Returns whether the store exceeds the kernel's cache, and a sort of all its data would take at most half of the free space.
fn should_sort_values(state: &KvSnapshot, space: &SortSpace) -> bool {
    let (Ok(Some(size)), Ok(free_bytes)) = (state.data_size(), space.disk.free_bytes()) else {
        return false;
    };
    let bytes = size.stored_bytes + state.records_and_tombstones() * ENTRY_OVERHEAD_BYTES;
    bytes > state.device().map_or(0, |device| device.host().cache_bytes())
        && space.peak_bytes(bytes) <= free_bytes.saturating_sub(space.min_free_bytes) / 2
}

/// Sorts entries whose key is the change and the record's key, and whose value is the measured size and perhaps the stored record.
fn sort(
    state: &KvSnapshot,
    space: SortSpace,
    with_values: bool,
    progress: &dyn Fn(u64, u64),
) -> Result<SortedEntries, StorageError> {
    let (mut sorter, mut count) = (ExternalSorter::new(space)?, 0);
    let total = state.records_and_tombstones();
    state.measure_records(KeyValue::len_bytes, |change, key, len_bytes, inline| {
        count += 1;
        progress(count, total);
        let (key, len) = ([&change.encode(), key].concat(), (len_bytes as u32).to_le_bytes());
        let fits =
            |stored: &&[u8]| with_values && key.len() + len.len() + stored.len() <= MAX_PAIR_BYTES;
        sorter.push(&key, &[&len, inline.filter(fits).unwrap_or_default()].concat())
    })?;
    sorter.into_sorted()
}
