//! The real state machine, run alongside the model. It executes the same steps and must reach the same state.
//!
//! A tombstone or expired record that the GC horizon covers counts as absent immediately, and is physically removed
//! later. To test this, the store of every second node never removes such versions.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use conure_storage::eventual::step::{Content, Coverage, ReplicatedRecord, Step};
use conure_storage::eventual::{HybridTimestamp, Origin, SyncState, Vector};
use conure_storage::storage::disk::MemDisk;
use conure_storage::storage::kv::replica::{Limits, Replica};
use conure_storage::storage::kv::{Entry, Kv, KvSnapshot, Payload};
use conure_storage::storage::store::StoreOptions;
use conuredb::types::{Command, Condition, Key, Lifetime, LogId, Operation, Outcome, Revision};

use super::disk::{Disk, KEYS, Record};

/// An origin under which no node of the model writes.
const UNUSED_ORIGIN: u64 = 1 << 61;

/// Limits under which a scan returns all its records at once.
const NO_LIMITS: Limits = Limits { bytes: usize::MAX, looked_at: usize::MAX };

/// The store of one node.
pub(super) struct Store {
    disk: MemDisk,
    kv: Kv,
    last_index: u64,
    purges: bool,
}

pub(super) fn key(number: usize) -> Key {
    Key::new(Bytes::from(format!("key {number}")))
        .expect("the model's keys are short and not empty")
}

/// Returns the key before key `number`, which is the position from which a scan resumes.
pub(super) fn key_before(number: usize) -> Option<Key> {
    number.checked_sub(1).map(key)
}

/// Returns the last key of a chunk that ends before key `number`, or `None` for the final chunk.
pub(super) fn chunk_end(number: usize) -> Option<Key> {
    (number < KEYS).then(|| key(number - 1))
}

fn to_replicated(number: usize, record: &Record, omit_values: &Vector) -> ReplicatedRecord {
    let content = match record.is_deleted {
        true => Content::Deleted,
        false if omit_values.covers(record.stamp.dot()) => Content::Left,
        false => Content::Value(Bytes::from(record.write.to_string())),
    };
    ReplicatedRecord {
        key: key(number),
        stamp: record.stamp,
        end_ms: record.expiry.map(HybridTimestamp::ms),
        content,
    }
}

pub(super) fn to_replicated_all(records: &[(usize, Record)]) -> Vec<ReplicatedRecord> {
    to_replicated_omitting(records, &Vector::default())
}

/// Converts records for replication, omitting the values of versions that `omit_values` covers.
pub(super) fn to_replicated_omitting(
    records: &[(usize, Record)],
    omit_values: &Vector,
) -> Vec<ReplicatedRecord> {
    records.iter().map(|(number, record)| to_replicated(*number, record, omit_values)).collect()
}

impl Store {
    pub fn new(purges: bool) -> Store {
        let disk = MemDisk::new();
        let mut store = Store { kv: open(&disk), disk, last_index: 0, purges };
        store
            .apply_step(Step::Begin { origin: Origin::from_number(UNUSED_ORIGIN) })
            .expect("failed to begin an origin");
        store
    }

    /// Copies the store to a new disk.
    pub fn copy(&mut self) -> Store {
        if let Some(checkpoint) = self.kv.begin_checkpoint().expect("in-memory storage failed") {
            self.kv.finish_checkpoint(checkpoint.write()).expect("in-memory storage failed");
        }
        let disk = self.disk.fork();
        Store { kv: open(&disk), disk, last_index: self.last_index, purges: self.purges }
    }

    fn apply(&mut self, time_ms: u64, operation: Operation) -> Outcome {
        self.last_index += 1;
        let id = LogId { term: 1, index: self.last_index };
        let command = Command { time_ms, request_id: None, operation };
        let entry = Entry { id, payload: Payload::Command(command) };
        self.kv.apply(vec![entry]).expect("in-memory storage failed").remove(0)
    }

    pub fn apply_step(&mut self, step: Step) -> Result<(), String> {
        match self.apply(0, Operation::Replica(step.into())) {
            Outcome::Stepped(_) => Ok(()),
            outcome => Err(format!("a step returned {outcome:?}")),
        }
    }

    /// Applies a client's write, with the model's write number as its value, and compares the stamps.
    pub fn write(
        &mut self,
        clock: HybridTimestamp,
        number: usize,
        record: &Record,
        ttl_ms: Option<u64>,
    ) -> Result<(), String> {
        let (key, condition) = (key(number), Condition::None);
        let operation = match record.is_deleted {
            true => Operation::Delete { key, condition },
            false => Operation::Put {
                key,
                value: Bytes::from(record.write.to_string()),
                condition,
                lifetime: ttl_ms.map_or(Lifetime::Unbounded, |ms| Lifetime::Ttl { ms }),
            },
        };
        match self.apply(clock.ms(), operation) {
            Outcome::Stamped { stamp, .. } if stamp == record.stamp => Ok(()),
            outcome => Err(format!("a write returned {outcome:?}, but the model has {record:?}")),
        }
    }

    /// Physically removes the tombstones and expired records that the GC horizon covers, if `purges` is set.
    pub fn purge(&mut self) -> Result<(), String> {
        if self.purges {
            let (state, replica) = self.state();
            let keys = state.purgeable_keys(&replica.standing.settled, usize::MAX);
            let keys = keys.expect("in-memory storage failed");
            self.apply_step(Step::Clear { keys })?;
        }
        Ok(())
    }

    pub fn revision(&self) -> Revision {
        self.kv.reader().snapshot().revision()
    }

    fn state(&self) -> (KvSnapshot, Replica) {
        let state = self.kv.reader().snapshot();
        let replica = state.replica().expect("in-memory storage failed");
        (state, replica.expect("the store has no replica state"))
    }

    /// Checks that the store streams the same records after revision `after` as the model.
    pub fn check_stream(
        &self,
        after: Revision,
        expected: &[(usize, Record)],
    ) -> Result<(), String> {
        let (state, replica) = self.state();
        let (records, _) =
            state.own_writes(&replica, after, usize::MAX).expect("in-memory storage failed");
        check_same("stream", records, to_replicated_all(expected))
    }

    /// Checks that a scan of the keys `from..to` finds the same records as the model: those that `covered` does not
    /// cover or, if `omit_values` is given, all records without the values that it covers.
    pub fn check_scan(
        &self,
        (from, to): (usize, usize),
        covered: &Vector,
        omit_values: Option<&Vector>,
        expected: &[(usize, Record)],
    ) -> Result<(), String> {
        let (state, replica) = self.state();
        let actual = match omit_values {
            None => state.uncovered_versions(&replica, &key_before(from), covered, NO_LIMITS),
            Some(omit_values) => {
                state.all_versions(&replica, &key_before(from), omit_values, NO_LIMITS)
            }
        };
        let mut records = actual.expect("in-memory storage failed").records;
        records.retain(|actual| actual.key < key(to));
        let omit_values = omit_values.cloned().unwrap_or_default();
        check_same("scan", records, to_replicated_omitting(expected, &omit_values))
    }

    /// Checks that the store matches the model's disk.
    pub fn check(&self, disk: &Disk) -> Result<(), String> {
        let (state, replica) = self.state();
        let Replica { standing: sync_state, before: resync_vector, .. } = &replica;
        if (sync_state, resync_vector) != (&disk.sync_state, &disk.resync_vector) {
            return Err(format!(
                "the store's sync state is {sync_state:?}, {resync_vector:?}, but the model's is {:?}, {:?}",
                disk.sync_state, disk.resync_vector
            ));
        }
        for (number, record) in disk.records.iter().enumerate() {
            let key = key(number);
            let stored = state.version_meta(&replica, &key).expect("in-memory storage failed");
            let stored =
                stored.map(|it| (it.stamp, it.is_deleted, it.end_ms.map(HybridTimestamp::at_ms)));
            let expected = record.map(|it| (it.stamp, it.is_deleted, it.expiry));
            if stored != expected {
                return Err(format!(
                    "the store has {stored:?} for key {number}, but the model has {record:?}"
                ));
            }
            let value =
                state.get(&key).expect("in-memory storage failed").map(|record| record.value);
            let written = record.filter(|it| !it.is_deleted).map(|it| it.write.to_string());
            let may_have_expired = record.is_none_or(|it| it.expiry.is_some());
            if value != written.map(Bytes::from) && !may_have_expired {
                return Err(format!(
                    "the store has value {value:?} for key {number}, but the model has {record:?}"
                ));
            }
        }
        Ok(())
    }
}

fn open(disk: &MemDisk) -> Kv {
    let options = StoreOptions { cache_bytes: 1 << 20 };
    Kv::open(Arc::new(disk.clone()), options).expect("failed to open the store")
}

/// Compares records. Values of expiring records are ignored, because the store drops them at a time that the model does
/// not know.
fn check_same(
    operation: &str,
    actual: Vec<ReplicatedRecord>,
    expected: Vec<ReplicatedRecord>,
) -> Result<(), String> {
    let by_key = |all: Vec<ReplicatedRecord>| -> BTreeMap<Key, ReplicatedRecord> {
        let normalize = |mut it: ReplicatedRecord| {
            if it.end_ms.is_some() {
                it.content = Content::Ended;
            }
            (it.key.clone(), it)
        };
        all.into_iter().map(normalize).collect()
    };
    let (actual, expected) = (by_key(actual), by_key(expected));
    match actual == expected {
        true => Ok(()),
        false => Err(format!(
            "a {operation} returns {actual:?} in the store, but {expected:?} in the model"
        )),
    }
}

/// Builds the step for a received message that may carry versions.
pub(super) fn receive_step(
    peer_state: &SyncState,
    records: Vec<ReplicatedRecord>,
    coverage: Coverage,
) -> Step {
    let reissue_origin = Origin::from_number(UNUSED_ORIGIN + 1);
    Step::Take { there: peer_state.clone(), records, knows: coverage, anew: reissue_origin }
}
