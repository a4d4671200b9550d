//! Read access to the state machine.
//!
//! A [`KvSnapshot`] is one pinned, immutable state. It is not a Raft snapshot, although one can be exported from it.

use std::ops::ControlFlow;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;

use super::authorship::UserNames;
use super::change::{self, ChangeEntry, ChangeId};
use super::historical_read::RecordLocation;
use super::layout::{self, BadBytes, KvMetadata, StoredRecord};
use super::values::ValueSize;
use super::watch_backlog::WatchBacklog;
use super::{AppliedState, CHANGES, KV, MEMBERSHIP, SYSTEM, bad_value};
use crate::storage::engine::{EntryRef, Range, Reader, Scrub, Snapshot};
use crate::storage::error::StorageError;
use crate::storage::store::cursor::Bounds;
use crate::storage::verify::scrub::ScrubReport;
use crate::storage::{Metadata, TreeId};
use crate::types::{Key, KeyRange, LogId, Record, Revision};

/// A lock-free source of the newest state, usable from any thread and cheap to clone. After a Raft snapshot is
/// installed, it reads the new store.
#[derive(Clone)]
pub struct KvReader {
    current: Arc<ArcSwap<Current>>,
    watch_backlog: Arc<WatchBacklog>,
}

/// The current store and its generation, which counts wipes. Installing a Raft snapshot continues the same history and
/// keeps the generation.
struct Current {
    reader: Reader,
    generation: u64,
    is_placeholder: bool,
}

impl KvReader {
    pub(super) fn new(reader: Reader, is_placeholder: bool) -> KvReader {
        let current = Current { reader, generation: 0, is_placeholder };
        KvReader {
            current: Arc::new(ArcSwap::from_pointee(current)),
            watch_backlog: Arc::default(),
        }
    }

    pub(super) fn replace(&self, reader: Reader, is_new_generation: bool) {
        if is_new_generation {
            self.watch_backlog.clear();
        }
        let generation = self.current.load().generation + u64::from(is_new_generation);
        self.current.store(Arc::new(Current { reader, generation, is_placeholder: false }));
    }

    /// Returns the earlier states that stay pinned for this node's watchers.
    pub fn watch_backlog(&self) -> &WatchBacklog {
        &self.watch_backlog
    }

    /// Pins the newest committed state.
    #[inline]
    pub fn snapshot(&self) -> KvSnapshot {
        KvSnapshot::new(self.current.load().reader.snapshot())
    }

    /// Returns the error message of the last corruption that any read has detected since the store was opened.
    pub fn damage(&self) -> Option<String> {
        self.current.load().reader.damage()
    }

    /// Returns whether a compression dictionary cannot be read, and with it every value that was compressed with it.
    pub fn has_corrupt_dictionary(&self) -> bool {
        self.current.load().reader.snapshot().dictionaries().has_corruption()
    }

    /// Returns whether this is the empty placeholder for a corrupt store. Reads from it are meaningless.
    pub fn is_placeholder(&self) -> bool {
        self.current.load().is_placeholder
    }

    /// Pins the newest committed state, and returns it with the store's generation. Revisions of different generations
    /// are unrelated.
    #[inline]
    pub fn snapshot_with_generation(&self) -> (u64, KvSnapshot) {
        let current = self.current.load();
        (current.generation, KvSnapshot::new(current.reader.snapshot()))
    }
}

/// An immutable state of the store, pinned while it is held.
#[derive(Clone)]
pub struct KvSnapshot {
    pub(super) snapshot: Snapshot,
    pub(super) metadata: KvMetadata,
    /// The log time at which lease deadlines are evaluated (see [`KvSnapshot::observed_at`]); 0 means the time of the
    /// last command.
    pub(super) observed_at_ms: u64,
}

impl KvSnapshot {
    pub(in crate::storage) fn new(snapshot: Snapshot) -> KvSnapshot {
        let metadata = KvMetadata::decode(snapshot.metadata());
        KvSnapshot { snapshot, metadata, observed_at_ms: 0 }
    }

    /// Returns the same state for a large scan: its reads leave the page cache unchanged.
    pub fn uncached(&self) -> KvSnapshot {
        KvSnapshot { snapshot: self.snapshot.uncached(), ..*self }
    }

    /// Checks that the metadata in the root is valid.
    pub(in crate::storage) fn check(&self) -> Result<(), StorageError> {
        self.metadata.check().map_err(bad_value)
    }

    /// Returns the revision of the last write in this state.
    #[inline]
    pub fn revision(&self) -> Revision {
        self.metadata.revision
    }

    /// Returns whether the store has never been written to.
    ///
    /// Revision 1 alone does not prove this, because without the rule `starts_at_revision_1` the first write has that revision. Such a
    /// write leaves a record, so the store must also be empty.
    pub fn is_unwritten(&self) -> bool {
        self.revision() <= 1 && self.records_and_tombstones() == 0
    }

    /// Returns the id of the last log entry in this state.
    #[inline]
    pub fn applied(&self) -> Option<LogId> {
        self.metadata.applied
    }

    /// Returns the log id and the bytes of the last membership entry in this state.
    pub fn membership(&self) -> Result<Option<(LogId, Bytes)>, StorageError> {
        let stored = self.snapshot.get(SYSTEM, MEMBERSHIP)?;
        stored.map(|bytes| layout::decode_log_id(&bytes).map_err(bad_value)).transpose()
    }

    /// Returns the last applied log id and the last membership.
    pub fn applied_state(&self) -> Result<AppliedState, StorageError> {
        Ok(AppliedState { last: self.applied(), membership: self.membership()? })
    }

    /// Returns the number of keys, including deleted keys that still have a tombstone.
    pub fn records_and_tombstones(&self) -> u64 {
        self.snapshot.len(KV)
    }

    /// Returns the record of `key`.
    #[inline]
    pub fn get(&self, key: &Key) -> Result<Option<Record>, StorageError> {
        UserNames::default().live_record(self, self.get_stored(key.as_bytes())?)
    }

    /// Runs one step of a scrub. This state must be that of a checkpoint, so that all of it is on disk.
    pub fn scrub(&self, scrub: &mut Scrub, max_bytes: u64) -> ScrubReport {
        scrub.step(&self.snapshot, max_bytes)
    }

    /// Returns the records of a range, in ascending or descending key order. With `keys_only`, no values are read, and
    /// every record has an empty value.
    pub fn records(&self, range: &KeyRange, reverse: bool, keys_only: bool) -> Records {
        let now = ChangeId::after_revision(self.metadata.revision);
        Records::new(self, range, now, reverse, keys_only)
    }

    /// Returns the record or tombstone of `key`.
    pub(super) fn get_stored(&self, key: &[u8]) -> Result<Option<StoredRecord>, StorageError> {
        let stored = self.snapshot.get_stored(KV, key)?;
        stored.map(|stored| Ok(self.decode_record(key, stored)?.0)).transpose()
    }

    /// Returns a change, with the record that it replaced.
    pub(super) fn change(&self, id: ChangeId) -> Result<Option<ChangeEntry<Bytes>>, StorageError> {
        let Some(stored) = self.snapshot.get_stored(CHANGES, &id.encode())? else {
            return Ok(None);
        };
        let (mut change, value) = change::parse_change(stored).map_err(bad_value)?;
        if let Some(replaced) = &mut change.replaced {
            replaced.record.value = self.decode_value(CHANGES, &id.encode(), value)?;
        }
        Ok(Some(change))
    }

    /// Returns the raw entries of any tree, for exporting a snapshot.
    pub(in crate::storage) fn entries(&self, tree: TreeId) -> Range<Snapshot> {
        self.snapshot.range(tree, Bounds::ALL)
    }

    pub(in crate::storage) fn entries_within(
        &self,
        tree: TreeId,
        bounds: Bounds,
    ) -> Range<Snapshot> {
        self.snapshot.range(tree, bounds)
    }

    /// Returns the number of entries in all trees.
    pub(in crate::storage) fn entry_count(&self) -> u64 {
        TreeId::all().map(|tree| self.snapshot.len(tree)).sum()
    }

    /// Returns the raw metadata in the root, for exporting a snapshot.
    pub(in crate::storage) fn metadata(&self) -> &Metadata {
        self.snapshot.metadata()
    }
}

/// An iterator over records, which skips tombstones; see [`KvSnapshot::records`] and [`KvSnapshot::records_at`].
pub struct Records {
    state: KvSnapshot,
    inner: Range<Snapshot>,
    /// Records are returned as they were before this change.
    change: ChangeId,
    reverse: bool,
    keys_only: bool,
    names: UserNames,
}

impl Records {
    pub(super) fn new(
        state: &KvSnapshot,
        range: &KeyRange,
        change: ChangeId,
        reverse: bool,
        keys_only: bool,
    ) -> Records {
        let inner = state.snapshot.range(KV, range.clone()).skip_deleted_before(change.revision);
        let names = UserNames::default();
        Records { state: state.clone(), inner, change, reverse, keys_only, names }
    }
}

impl Iterator for Records {
    type Item = Result<(Key, Record), StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        let keys_only = self.keys_only;
        let found =
            self.next_with(|state, entry, change| read_record(state, entry, change, keys_only))?;
        Some(found.and_then(|(key, stored)| Ok((key, self.names.record(&self.state, stored)?))))
    }
}

impl Records {
    /// Returns the next record without its value, and the length of that value, which is not read.
    pub fn next_sized(&mut self) -> Option<Result<(Key, Record, usize), StorageError>> {
        Some(self.next_with(read_sized)?.and_then(|(key, stored, value_len)| {
            Ok((key, self.names.record(&self.state, stored)?, value_len))
        }))
    }

    /// Returns the first result that `read` finds in the remaining entries.
    #[inline]
    fn next_with<T>(
        &mut self,
        read: impl Fn(&KvSnapshot, EntryRef<'_>, ChangeId) -> Result<Option<T>, StorageError>,
    ) -> Option<Result<T, StorageError>> {
        let Records { state, inner, change, .. } = self;
        let read = |entry: EntryRef<'_>| match read(state, entry, *change) {
            Ok(None) => ControlFlow::Continue(()),
            Ok(Some(found)) => ControlFlow::Break(Ok(found)),
            Err(error) => ControlFlow::Break(Err(error)),
        };
        let record = match self.reverse {
            false => inner.visit(read),
            true => inner.visit_back(read),
        };
        record.transpose().map(Result::flatten)
    }
}

/// Returns the record that the key of an entry of the `KV` tree had before `change`.
fn read_record(
    state: &KvSnapshot,
    entry: EntryRef<'_>,
    change: ChangeId,
    keys_only: bool,
) -> Result<Option<(Key, StoredRecord)>, StorageError> {
    let Some((location, mut record)) = find_live(state, &entry, change)? else { return Ok(None) };
    if !keys_only {
        record = match location {
            RecordLocation::Current => state.decode_record(entry.key, entry.value()?)?.0,
            RecordLocation::ReplacedBy(_) => state.fetch(entry.key, location)?,
        };
    }
    Ok(Some((copy_key(&entry)?, record)))
}

/// Works like [`read_record`], but returns the length of the value instead of the value.
fn read_sized(
    state: &KvSnapshot,
    entry: EntryRef<'_>,
    change: ChangeId,
) -> Result<Option<(Key, StoredRecord, usize)>, StorageError> {
    let Some((location, record)) = find_live(state, &entry, change)? else { return Ok(None) };
    let size = match location {
        RecordLocation::Current => ValueSize::of(KV, &entry),
        RecordLocation::ReplacedBy(id) => {
            state.read_entry(CHANGES, &id.encode(), |it| Ok(ValueSize::of(CHANGES, it)))?
        }
    };
    let size = size.ok_or(bad_value(BadBytes("a live record has no value")))?;
    Ok(Some((copy_key(&entry)?, record, size.plain_len)))
}

/// Works like [`read_record`], but returns the record without its value, and where that is stored.
#[inline]
pub(super) fn find_live(
    state: &KvSnapshot,
    entry: &EntryRef<'_>,
    change: ChangeId,
) -> Result<Option<(RecordLocation, StoredRecord)>, StorageError> {
    let current = layout::decode_record_head(&mut entry.head()).map_err(bad_value)?;
    let found = state.walk_back(entry.key, current, change)?;
    Ok(found.filter(|(_, stored)| !stored.is_deleted))
}

fn copy_key(entry: &EntryRef<'_>) -> Result<Key, StorageError> {
    let key = Key::new(Bytes::copy_from_slice(entry.key));
    key.map_err(|_| bad_value(BadBytes("a key has an invalid length")))
}
