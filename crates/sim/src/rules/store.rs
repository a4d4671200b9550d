//! The real state machine beside the model: it takes the same steps, and must come to the same.
//!
//! A version that is forgotten counts as nothing at once, and is removed later. So the stores of every other node never
//! remove one.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use conuredb::eventual::step::{Carried, Content, Knowledge, Step};
use conuredb::eventual::{Moment, Origin, Standing, Vector};
use conuredb::storage::disk::MemDisk;
use conuredb::storage::kv::replica::{Limits, Replica};
use conuredb::storage::kv::{Entry, Kv, KvSnapshot, Payload};
use conuredb::storage::store::StoreOptions;
use conuredb::types::{Command, Condition, Key, Lifetime, LogId, Operation, Outcome, Revision};

use super::disk::{Disk, KEYS, Record};

/// An origin under which no node of the model writes.
const UNUSED: u64 = 1 << 61;

/// Entries of the log of a store that are used by no other.
const NO_LIMITS: Limits = Limits { bytes: usize::MAX, looked_at: usize::MAX };

/// The store of one node.
pub(super) struct Store {
    disk: MemDisk,
    kv: Kv,
    next: u64,
    clears: bool,
}

pub(super) fn key(number: usize) -> Key {
    Key::new(Bytes::from(format!("key {number}"))).expect("a short key")
}

/// The key before one, as a walk names where it goes on.
pub(super) fn before(number: usize) -> Option<Key> {
    number.checked_sub(1).map(key)
}

/// The last key of a piece that ends before one, as a walk names it.
pub(super) fn up_to(number: usize) -> Option<Key> {
    (number < KEYS).then(|| key(number - 1))
}

fn carried(number: usize, record: &Record, without: &Vector) -> Carried {
    let content = match record.is_deleted {
        true => Content::Deleted,
        false if without.covers(record.stamp.dot()) => Content::Left,
        false => Content::Value(Bytes::from(record.write.to_string())),
    };
    Carried { key: key(number), stamp: record.stamp, end_ms: record.end.map(Moment::ms), content }
}

pub(super) fn all_carried(records: &[(usize, Record)]) -> Vec<Carried> {
    carried_without(records, &Vector::default())
}

/// The same without the values of what a vector covers.
pub(super) fn carried_without(records: &[(usize, Record)], without: &Vector) -> Vec<Carried> {
    records.iter().map(|(number, record)| carried(*number, record, without)).collect()
}

impl Store {
    pub fn new(clears: bool) -> Store {
        let disk = MemDisk::new();
        let mut store = Store { kv: open(&disk), disk, next: 0, clears };
        store.do_step(Step::Begin { origin: Origin::from_number(UNUSED) }).expect("a new life");
        store
    }

    /// The same as it is now, on a disk of its own.
    pub fn copy(&mut self) -> Store {
        if let Some(checkpoint) = self.kv.begin_checkpoint().expect("memory does not fail") {
            self.kv.finish_checkpoint(checkpoint.write()).expect("memory does not fail");
        }
        let disk = self.disk.fork();
        Store { kv: open(&disk), disk, next: self.next, clears: self.clears }
    }

    fn apply(&mut self, time_ms: u64, operation: Operation) -> Outcome {
        self.next += 1;
        let id = LogId { term: 1, index: self.next };
        let command = Command { time_ms, request_id: None, operation };
        let entry = Entry { id, payload: Payload::Command(command) };
        self.kv.apply(vec![entry]).expect("memory does not fail").remove(0)
    }

    pub fn do_step(&mut self, step: Step) -> Result<(), String> {
        match self.apply(0, Operation::Replica(step.into())) {
            Outcome::Stepped(_) => Ok(()),
            outcome => Err(format!("a step came to {outcome:?}")),
        }
    }

    /// A client's write, which has the number of the model's.
    pub fn write(
        &mut self,
        clock: Moment,
        number: usize,
        record: &Record,
        lasts_ms: Option<u64>,
    ) -> Result<(), String> {
        let (key, condition) = (key(number), Condition::None);
        let operation = match record.is_deleted {
            true => Operation::Delete { key, condition },
            false => Operation::Put {
                key,
                value: Bytes::from(record.write.to_string()),
                condition,
                lifetime: lasts_ms.map_or(Lifetime::Unbounded, |ms| Lifetime::Ttl { ms }),
            },
        };
        match self.apply(clock.ms(), operation) {
            Outcome::Stamped { stamp, .. } if stamp == record.stamp => Ok(()),
            outcome => Err(format!("a write came to {outcome:?}, in the model to {record:?}")),
        }
    }

    /// Has the store forget what its standing says.
    pub fn clear(&mut self) -> Result<(), String> {
        if self.clears {
            let (state, replica) = self.state();
            let keys = state.forgotten(&replica.standing.settled, usize::MAX);
            let keys = keys.expect("memory does not fail");
            self.do_step(Step::Clear { keys })?;
        }
        Ok(())
    }

    pub fn revision(&self) -> Revision {
        self.kv.reader().snapshot().revision()
    }

    fn state(&self) -> (KvSnapshot, Replica) {
        let state = self.kv.reader().snapshot();
        let replica = state.replica().expect("memory does not fail");
        (state, replica.expect("it is eventually consistent"))
    }

    /// What a stream brings from behind `after` on, as the model sends it.
    pub fn check_stream(&self, after: Revision, sent: &[(usize, Record)]) -> Result<(), String> {
        let (state, replica) = self.state();
        let (records, _) = state.own_writes(&replica, after, usize::MAX).expect("readable");
        same("stream", records, all_carried(sent))
    }

    /// What a walk finds in the keys from one on below another: what `covered` does not cover, or all without the values of
    /// what `without` covers.
    pub fn check_walk(
        &self,
        (from, to): (usize, usize),
        covered: &Vector,
        without: Option<&Vector>,
        sent: &[(usize, Record)],
    ) -> Result<(), String> {
        let (state, replica) = self.state();
        let found = match without {
            None => state.beyond(&replica, &before(from), covered, NO_LIMITS),
            Some(without) => state.everything(&replica, &before(from), without, NO_LIMITS),
        };
        let mut records = found.expect("readable").records;
        records.retain(|found| found.key < key(to));
        let without = without.cloned().unwrap_or_default();
        same("walk", records, carried_without(sent, &without))
    }

    /// Whether the store is as the model's disk is.
    pub fn check(&self, disk: &Disk) -> Result<(), String> {
        let (state, replica) = self.state();
        let Replica { standing, before, .. } = &replica;
        if (standing, before) != (&disk.standing, &disk.returning) {
            return Err(format!(
                "the store stands at {standing:?}, {before:?}, the model at {:?}, {:?}",
                disk.standing, disk.returning
            ));
        }
        for (number, record) in disk.records.iter().enumerate() {
            let key = key(number);
            let held = state.held(&replica, &key).expect("readable");
            let held = held.map(|it| (it.stamp, it.is_deleted, it.end_ms.map(Moment::at_ms)));
            let expected = record.map(|it| (it.stamp, it.is_deleted, it.end));
            if held != expected {
                return Err(format!(
                    "the store has {held:?} of key {number}, the model {record:?}"
                ));
            }
            let value = state.get(&key).expect("readable").map(|record| record.value);
            let written = record.filter(|it| !it.is_deleted).map(|it| it.write.to_string());
            let may_be_over = record.is_none_or(|it| it.end.is_some());
            if value != written.map(Bytes::from) && !may_be_over {
                return Err(format!(
                    "the store has {value:?} of key {number}, the model {record:?}"
                ));
            }
        }
        Ok(())
    }
}

fn open(disk: &MemDisk) -> Kv {
    let options = StoreOptions { cache_bytes: 1 << 20 };
    Kv::open(Arc::new(disk.clone()), options).expect("a sound disk")
}

/// What ended by itself has lost its value in the store, at a time that the model does not know.
fn same(what: &str, found: Vec<Carried>, sent: Vec<Carried>) -> Result<(), String> {
    let by_key = |all: Vec<Carried>| -> BTreeMap<Key, Carried> {
        let plain = |mut it: Carried| {
            if it.end_ms.is_some() {
                it.content = Content::Ended;
            }
            (it.key.clone(), it)
        };
        all.into_iter().map(plain).collect()
    };
    let (found, sent) = (by_key(found), by_key(sent));
    match found == sent {
        true => Ok(()),
        false => Err(format!("a {what} finds {found:?} in the store, and {sent:?} in the model")),
    }
}

/// The step of a message that may bring versions.
pub(super) fn take(there: &Standing, records: Vec<Carried>, knows: Knowledge) -> Step {
    let anew = Origin::from_number(UNUSED + 1);
    Step::Take { there: there.clone(), records, knows, anew }
}
