//! The timeline: the history of every key by revision, as the reference model has it at the end of the workload.
//!
//! The history that a store retains must be the end of it, and replaying it must produce the store's records. It then
//! serves to check all observations. A read at revision `r` must match the timeline at `r`, a watcher must have received
//! exactly the changes of its range, and an acknowledged write must appear at its revision with the requested effect.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::history::{ObservedRecord, ValueId};
use super::values;
use conure_storage::storage::error::StorageError;
use conure_storage::storage::kv::{Change, ChangeId, ChangeKind, HistoryError, KvSnapshot};
use conuredb::types::{Expiry, Key, KeyRange, Lease, LeaseId, Record, Revision};

/// A record whose bytes are represented by their value ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordInfo {
    pub value: ValueId,
    pub version: u64,
    pub create_revision: Revision,
    pub revision: Revision,
    /// The kind of expiry, with its time set to 0. Nodes report that time in wall-clock terms, so it varies with clock
    /// jumps.
    pub expiry: Expiry,
}

/// The change of one key at one revision, from a watch or the change index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyChange {
    pub revision: Revision,
    pub key: Key,
    pub kind: ChangeKind,
    pub record: Option<RecordInfo>,
    /// The record before the change.
    pub previous: Option<RecordInfo>,
}

impl RecordInfo {
    /// Converts a record. Fails if no client wrote these bytes.
    pub fn from_record(key: &Key, record: &Record) -> Result<RecordInfo, String> {
        let value = values::parse(&record.value).ok_or_else(|| {
            let (len_bytes, revision) = (record.value.len(), record.mod_revision);
            format!("{key} at revision {revision} holds {len_bytes} bytes that no client wrote")
        })?;
        Ok(RecordInfo {
            value,
            version: record.version,
            create_revision: record.create_revision,
            revision: record.mod_revision,
            expiry: record.end.at_ms().map_or(record.end, |_| Expiry::At { ms: 0 }),
        })
    }

    pub fn to_observed(self) -> ObservedRecord {
        ObservedRecord { value: self.value, version: self.version, revision: self.revision }
    }
}

impl KeyChange {
    pub fn new(
        revision: Revision,
        key: &Key,
        kind: ChangeKind,
        record: Option<&Record>,
        previous: Option<&Record>,
    ) -> Result<KeyChange, String> {
        let convert =
            |record: Option<&Record>| record.map(|it| RecordInfo::from_record(key, it)).transpose();
        let (record, previous) = (convert(record)?, convert(previous)?);
        Ok(KeyChange { revision, key: key.clone(), kind, record, previous })
    }
}

/// A failure to read the timeline.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    History(#[from] HistoryError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The store's content does not match what was written.
    #[error("{0}")]
    Invalid(String),
}

impl ReadError {
    /// Returns whether a disk fault may be the cause.
    pub fn is_storage_error(&self) -> bool {
        matches!(self, ReadError::Storage(_) | ReadError::History(HistoryError::Storage(_)))
    }
}

fn convert(
    Change { revision, key, kind, record, previous, .. }: &Change,
) -> Result<KeyChange, ReadError> {
    KeyChange::new(*revision, key, *kind, record.as_ref(), previous.as_ref())
        .map_err(ReadError::Invalid)
}

/// The complete change history of a store, with its final records and leases.
pub struct Timeline {
    /// In order of revision.
    changes: Vec<KeyChange>,
    /// The indexes into `changes` for each key, in order.
    by_key: BTreeMap<Key, Vec<usize>>,
    /// The last revision.
    revision: Revision,
    /// The final records.
    records: BTreeMap<Key, RecordInfo>,
    /// The final leases, each with its keys.
    leases: BTreeMap<LeaseId, (Lease, Vec<Key>)>,
}

impl Timeline {
    /// Reads the records and leases of a state, and compares its history with `predicted`, the changes of the model.
    pub fn read(state: &KvSnapshot, predicted: &[Change]) -> Result<Timeline, ReadError> {
        let from = ChangeId { revision: state.oldest_revision() + 1, ordinal: 0 };
        let mut retained = state.changes_from(from, true)?;
        let expected = predicted.iter().filter(|change| change.revision >= from.revision);
        for expected in expected.map(Some).chain([None]) {
            let found = retained.next().transpose()?;
            if found.as_ref() != expected {
                return Err(ReadError::Invalid(format!(
                    "it has {found:?}, but the model has {expected:?}"
                )));
            }
        }
        let changes = predicted.iter().map(convert).collect::<Result<Vec<_>, _>>()?;
        let mut by_key: BTreeMap<Key, Vec<usize>> = BTreeMap::new();
        for (at, change) in changes.iter().enumerate() {
            by_key.entry(change.key.clone()).or_default().push(at);
        }
        let mut records = BTreeMap::new();
        for record in state.records(&KeyRange::default(), false, false) {
            let (key, record) = record?;
            let info = RecordInfo::from_record(&key, &record).map_err(ReadError::Invalid)?;
            records.insert(key, info);
        }
        let mut leases = BTreeMap::new();
        for lease in state.leases(None) {
            let lease = lease?;
            let keys = state.lease_keys(lease.id, None).collect::<Result<Vec<Key>, _>>()?;
            leases.insert(lease.id, (lease, keys));
        }
        Ok(Timeline { changes, by_key, revision: state.revision(), records, leases })
    }

    /// Checks that each change follows from the previous ones, starting at revision 2, and that together they produce
    /// the final records.
    pub fn check(&self) -> Result<(), String> {
        if let Some(first) = self.changes.first().filter(|first| first.revision != 2) {
            return Err(format!("the history must begin at revision 2, but begins with {first:?}"));
        }
        let mut current: BTreeMap<&Key, RecordInfo> = BTreeMap::new();
        let mut last = 1;
        for change in &self.changes {
            let invalid =
                |message: &str| Err(format!("invalid change {change:?} in the history: {message}"));
            if change.revision != last && change.revision != last + 1 {
                return invalid(&format!("it follows revision {last}"));
            }
            let before = current.get(&change.key).copied();
            if change.previous != before {
                return invalid(&format!("the previous record was {before:?}"));
            }
            let was_put = before.is_some_and(|before| before.revision == change.revision);
            if was_put && change.kind != ChangeKind::Delete {
                return invalid("the key was put, and changed again in the same revision");
            }
            match (change.kind, change.record) {
                (ChangeKind::Put, Some(record)) => {
                    let expected = RecordInfo {
                        version: before.map_or(1, |before| before.version + 1),
                        create_revision: before.map_or(change.revision, |it| it.create_revision),
                        revision: change.revision,
                        ..record
                    };
                    if record != expected {
                        return invalid(&format!("expected {expected:?}"));
                    }
                    current.insert(&change.key, record);
                }
                (ChangeKind::Delete | ChangeKind::Expire, None) => {
                    let Some(before) = current.remove(&change.key) else {
                        return invalid("the key did not exist");
                    };
                    if change.kind == ChangeKind::Expire && before.expiry == Expiry::Never {
                        return invalid("the record had no TTL or lease");
                    }
                }
                _ => return invalid("the record does not match the kind of change"),
            }
            last = change.revision;
        }
        if last != self.revision {
            return Err(format!(
                "the history ends at revision {last}, but the store is at revision {}",
                self.revision
            ));
        }
        if !current.into_iter().eq(self.records.iter().map(|(key, it)| (key, *it))) {
            return Err("replaying the history does not produce the current records".into());
        }
        self.check_leases()
    }

    /// Checks that each expired lease removed all its keys atomically and gained none later, and that each remaining
    /// lease lists exactly the keys that refer to it.
    fn check_leases(&self) -> Result<(), String> {
        let mut current: BTreeMap<LeaseId, BTreeSet<&Key>> = BTreeMap::new();
        let mut expired_at: BTreeMap<LeaseId, Revision> = BTreeMap::new();
        for changes in self.changes.chunk_by(|one, other| one.revision == other.revision) {
            for change in changes {
                if let Some(id) = change.previous.and_then(|previous| previous.expiry.lease()) {
                    current.entry(id).or_default().remove(&change.key);
                    if change.kind == ChangeKind::Expire {
                        expired_at.insert(id, change.revision);
                    }
                }
                if let Some(id) = change.record.and_then(|record| record.expiry.lease()) {
                    current.entry(id).or_default().insert(&change.key);
                }
            }
            let revision = changes[0].revision;
            let expired =
                expired_at.iter().find(|(id, _)| current.get(id).is_some_and(|it| !it.is_empty()));
            if let Some((id, at)) = expired {
                let keys = &current[id];
                return Err(format!(
                    "lease {id} expired at revision {at}, but still has keys {keys:?} at revision {revision}"
                ));
            }
        }
        current.retain(|_, keys| !keys.is_empty());
        let referenced = current.into_iter().map(|(id, keys)| (id, keys.into_iter().collect()));
        let stored = self.leases.iter().filter(|(_, (_, keys))| !keys.is_empty());
        let stored = stored.map(|(id, (_, keys))| (*id, keys.iter().collect::<Vec<&Key>>()));
        if !referenced.eq(stored) {
            return Err(format!(
                "the leases that the records refer to differ from the stored leases: {:?}",
                self.leases
            ));
        }
        match self.leases.values().find(|(lease, keys)| lease.keys != keys.len() as u64) {
            Some((lease, keys)) => {
                Err(format!("the key count of {lease:?} does not match its keys {keys:?}"))
            }
            None => Ok(()),
        }
    }

    /// Returns a lease that exists at the end of the run.
    pub fn lease(&self, id: LeaseId) -> Option<&Lease> {
        self.leases.get(&id).map(|(lease, _)| lease)
    }

    /// Returns the last revision.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    pub fn changes(&self) -> &[KeyChange] {
        &self.changes
    }

    /// Returns the changes of one revision.
    pub fn changes_at(&self, revision: Revision) -> &[KeyChange] {
        let from = self.changes.partition_point(|change| change.revision < revision);
        let to = self.changes.partition_point(|change| change.revision <= revision);
        &self.changes[from..to]
    }

    /// Returns the changes of a key up to a revision, in order.
    pub fn changes_of_key(
        &self,
        key: &Key,
        revision: Revision,
    ) -> impl DoubleEndedIterator<Item = &KeyChange> {
        let all = self.by_key.get(key).map_or(&[][..], Vec::as_slice);
        let until = all.partition_point(|at| self.changes[*at].revision <= revision);
        all[..until].iter().map(|at| &self.changes[*at])
    }

    /// Returns the records that a range had right after a revision.
    pub fn records_at(&self, range: &KeyRange, revision: Revision) -> BTreeMap<Key, RecordInfo> {
        let start = Key::new(range.start.clone()).map_or(Bound::Unbounded, Bound::Included);
        let keys = self.by_key.range((start, Bound::Unbounded)).map(|(key, _)| key);
        let keys = keys.take_while(|key| range.contains(key.as_bytes()));
        keys.filter_map(|key| Some((key.clone(), self.record_at(key, revision)?))).collect()
    }

    /// Returns the record that a key had right after a revision.
    pub fn record_at(&self, key: &Key, revision: Revision) -> Option<RecordInfo> {
        self.changes_of_key(key, revision).next_back()?.record
    }
}
