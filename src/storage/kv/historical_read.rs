//! Historical reads: the record of a key before a given change, and thus after any revision or in the middle of one.
//!
//! The versions of a key form a chain. The `KV` tree holds the current record or tombstone, which carries the id of the
//! change that wrote it. That change holds the previous record, which carries the id of its own change, and so on. A
//! read follows the chain to the first record that was written before the given change, and reads no values on the way.
//! A change id includes the change's position within its revision (the ordinal), because a single revision can have
//! very many changes. Without the ordinal, each link would need a scan to find the key among them.
//!
//! A read follows one link for each write of the key since the given change, so the number of retained changes bounds
//! its cost, even over a whole range. A tombstone or the end of the chain means that the key did not exist.

use super::authorship::UserNames;
use super::change::{self, ChangeId, ChangeKind};
use super::layout::{self, BadBytes, KvMetadata, StoredRecord};
use super::view::{KvSnapshot, Records};
use super::{CHANGES, KV, bad_value};
use crate::storage::error::StorageError;
use crate::types::{Key, KeyRange, Record, Revision};

/// The reason why a historical read failed.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The revision is no longer retained. `oldest` is the first revision that the same request would accept.
    #[error("requested revision is no longer retained; the oldest available revision is {oldest}")]
    Trimmed { oldest: Revision },
    /// The requested revision is later than `revision`, the current one.
    #[error("requested revision is in the future; the current revision is {revision}")]
    Future { revision: Revision },
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The location of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordLocation {
    Current,
    /// In the change that replaced it.
    ReplacedBy(ChangeId),
}

impl KvSnapshot {
    /// Returns the oldest revision that can be read from this state.
    pub fn oldest_revision(&self) -> Revision {
        self.metadata.oldest()
    }

    /// Returns the record that `key` had immediately after `revision`.
    pub fn get_at(&self, key: &Key, revision: Revision) -> Result<Option<Record>, HistoryError> {
        self.check_revision(revision)?;
        self.get_before(key, ChangeId::after_revision(revision))
    }

    /// Returns the record that `key` had immediately before `change`.
    pub fn get_before(&self, key: &Key, change: ChangeId) -> Result<Option<Record>, HistoryError> {
        self.check_history(change)?;
        let Some(current) = self.get_head(key.as_bytes())? else { return Ok(None) };
        let found = self.walk_back(key.as_bytes(), current, change)?;
        let Some((location, _)) = found.filter(|(_, stored)| !stored.is_deleted) else {
            return Ok(None);
        };
        Ok(Some(UserNames::default().record(self, self.fetch(key.as_bytes(), location)?)?))
    }

    /// Like [`KvSnapshot::records`], for the state immediately after `revision`.
    pub fn records_at(
        &self,
        range: &KeyRange,
        revision: Revision,
        reverse: bool,
        keys_only: bool,
    ) -> Result<Records, HistoryError> {
        self.check_revision(revision)?;
        self.records_before(range, ChangeId::after_revision(revision), reverse, keys_only)
    }

    /// Like [`KvSnapshot::records`], for the state immediately before `change`.
    pub fn records_before(
        &self,
        range: &KeyRange,
        change: ChangeId,
        reverse: bool,
        keys_only: bool,
    ) -> Result<Records, HistoryError> {
        self.check_history(change)?;
        Ok(Records::new(self, range, change, reverse, keys_only))
    }

    fn check_revision(&self, revision: Revision) -> Result<(), HistoryError> {
        match self.metadata.oldest() {
            oldest if revision < oldest => Err(HistoryError::Trimmed { oldest }),
            _ => Ok(()),
        }
    }

    /// Checks that the state before `change` can be read: the change is still stored, and is not in the future.
    ///
    /// A history compaction removes changes lazily. Until then they stay readable here, so that the response to a write
    /// can still include the record that the write replaced.
    pub fn check_history(&self, change: ChangeId) -> Result<(), HistoryError> {
        let KvMetadata { trimmed, revision, .. } = self.metadata;
        if change.revision <= trimmed && !self.retains_changes_from(change)? {
            return Err(HistoryError::Trimmed { oldest: self.metadata.oldest() });
        }
        match change > ChangeId::after_revision(revision) {
            true => Err(HistoryError::Future { revision }),
            false => Ok(()),
        }
    }

    /// Returns the current record or tombstone of `key`, reading only its head: the metadata without the value.
    pub(super) fn get_head(&self, key: &[u8]) -> Result<Option<StoredRecord>, StorageError> {
        let head = self.snapshot.read_head(KV, key, |mut head| {
            layout::decode_record_head(&mut head).map_err(bad_value)
        })?;
        head.transpose()
    }

    /// Follows the chain from `current` to the newest record of `key` that is older than `change`. Returns `None` if
    /// there is none. Reads no values.
    pub(super) fn walk_back(
        &self,
        key: &[u8],
        current: StoredRecord,
        change: ChangeId,
    ) -> Result<Option<(RecordLocation, StoredRecord)>, StorageError> {
        let (mut location, mut stored) = (RecordLocation::Current, current);
        loop {
            let id = ChangeId::of(&stored);
            if id < change {
                return Ok(Some((location, stored)));
            }
            location = RecordLocation::ReplacedBy(id);
            match self.read_change_head(key, id)? {
                (_, Some(replaced)) => stored = replaced,
                (_, None) => return Ok(None),
            }
        }
    }

    /// Returns the kind of a change of `key`, and the record that it replaced without its value.
    pub(super) fn read_change_head(
        &self,
        key: &[u8],
        id: ChangeId,
    ) -> Result<(ChangeKind, Option<StoredRecord>), StorageError> {
        let found = self.snapshot.read_head(CHANGES, &id.encode(), |head| {
            let change = change::decode_change_head(head)?;
            match change.key.is_none_or(|change_key| change_key == key) {
                true => Ok((change.kind, change.replaced)),
                false => Err(BadBytes("a record refers to a change of another key")),
            }
        })?;
        found
            .unwrap_or(Err(BadBytes("the change that wrote a record is missing")))
            .map_err(bad_value)
    }

    /// Reads the record or tombstone of `key` at `location`, with its value.
    pub(super) fn fetch(
        &self,
        key: &[u8],
        location: RecordLocation,
    ) -> Result<StoredRecord, StorageError> {
        let stored = match location {
            RecordLocation::Current => self.get_stored(key)?,
            RecordLocation::ReplacedBy(id) => self.change(id)?.and_then(|change| change.replaced),
        };
        stored.ok_or(bad_value(BadBytes("a record is missing from its expected location")))
    }
}
