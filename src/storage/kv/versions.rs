//! The version history of one key, newest first.
//!
//! The iterator follows the same chain as `historical_read`: from the key's entry in the `KV` tree back through its
//! changes. It returns each version whose change is retained. Each change stores the record that it replaced, so the
//! iterator can also return the one version before those. Whether earlier versions existed is then unknown, which
//! [`Versions::is_truncated`] reports.

use super::authorship::UserNames;
use super::change::{ChangeId, ChangeKind};
use super::historical_read::{HistoryError, RecordLocation};
use super::layout::StoredRecord;
use super::view::KvSnapshot;
use crate::storage::error::StorageError;
use crate::types::{Authorship, Key, Record, Revision};

/// The version of a key that one revision wrote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    pub revision: Revision,
    pub kind: ChangeKind,
    /// The new record, or `None` for a delete.
    pub record: Option<Record>,
    pub authorship: Authorship,
}

/// An iterator over versions; see [`KvSnapshot::versions`]. It holds one record at a time and stops after the first
/// error.
pub struct Versions {
    state: KvSnapshot,
    key: Key,
    next: Option<(RecordLocation, StoredRecord)>,
    is_truncated: bool,
    names: UserNames,
}

impl KvSnapshot {
    /// Returns the versions of `key` before `change`, newest first.
    pub fn versions(&self, key: &Key, change: ChangeId) -> Result<Versions, HistoryError> {
        self.check_history(change)?;
        let next = match self.get_head(key.as_bytes())? {
            Some(current) => self.walk_back(key.as_bytes(), current, change)?,
            None => None,
        };
        // If history was trimmed, a key without any entry may still have existed.
        let is_truncated = next.is_none() && self.metadata.oldest() > 0;
        let names = UserNames::default();
        Ok(Versions { state: self.clone(), key: key.clone(), next, is_truncated, names })
    }
}

impl Versions {
    /// Returns whether earlier versions may be missing because history was trimmed. The result is final once the
    /// iterator is exhausted.
    pub fn is_truncated(&self) -> bool {
        self.is_truncated
    }

    fn try_next(&mut self) -> Result<Option<Version>, StorageError> {
        let Some((location, stored)) = self.next.take() else { return Ok(None) };
        let id = ChangeId::of(&stored);
        let mut kind = ChangeKind::Put;
        if id.revision > self.state.metadata.oldest() {
            let (change_kind, replaced) = self.state.read_change_head(self.key.as_bytes(), id)?;
            kind = change_kind;
            // Of several changes in one revision, only the last leaves a version.
            let start = ChangeId { ordinal: 0, ..id };
            self.next = match replaced {
                Some(it) if ChangeId::of(&it) >= start => {
                    self.state.walk_back(self.key.as_bytes(), it, start)?
                }
                replaced => replaced.map(|it| (RecordLocation::ReplacedBy(id), it)),
            };
            // A put that replaced nothing is the key's first version, unless an earlier tombstone was trimmed.
            self.is_truncated = self.next.is_none() && self.state.metadata.oldest() > 0;
        } else {
            self.is_truncated = true;
            if stored.is_deleted {
                return Ok(None); // the kind of delete is no longer known
            }
        }
        let authorship = self.names.authorship(&self.state, stored.authorship)?;
        let whole = (!stored.is_deleted).then(|| self.state.fetch(self.key.as_bytes(), location));
        let record = self.names.live_record(&self.state, whole.transpose()?)?;
        Ok(Some(Version { revision: id.revision, kind, record, authorship }))
    }
}

impl Iterator for Versions {
    type Item = Result<Version, StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.try_next().transpose()
    }
}
