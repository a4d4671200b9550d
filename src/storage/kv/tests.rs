//! Tests of the basic rules, and helpers for the submodules. `model` compares with a reference model; the others test one feature each.

mod access;
mod authorship;
mod by_change;
mod compact;
#[cfg(not(feature = "rocksdb"))]
mod compression;
mod deadlines;
mod etcd;
mod frozen_levels;
mod history;
mod lease_clock;
mod leases;
mod level;
mod model;
mod modify;
mod overdue;
mod quotas;
mod recent;
mod replica;
mod retention;
mod shares;
mod terms;
mod totals;
#[cfg(not(feature = "rocksdb"))]
mod warm_up;

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::retention::Policy;
use super::sessions::{MAX_OPAQUE_KEYS, MAX_SESSIONS};
use super::{Entry, Kv, KvSnapshot, Payload};
use crate::storage::backup::{Export, Import, ImportError};
use crate::storage::disk::{Calls, Disk, Fault, MemDisk, PowerCut};
use crate::storage::migrate::{FIRST_LEVEL, Rules};
use crate::storage::store::StoreOptions;
use crate::types::*;

fn open(disk: &MemDisk) -> Kv {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    Kv::open(disk, StoreOptions { cache_bytes: 1 << 20 }).unwrap()
}

fn key(text: &str) -> Key {
    Key::new(Bytes::copy_from_slice(text.as_bytes())).unwrap()
}

fn put(text: &str, value: &str, condition: Condition) -> Operation {
    let value = Bytes::copy_from_slice(value.as_bytes());
    Operation::Put { key: key(text), value, condition, lifetime: Lifetime::Unbounded }
}

fn open_with(disk: &MemDisk, retention: Retention) -> Kv {
    let kv = open(disk);
    let policy = Policy::load(&kv.store.snapshot(), retention).unwrap();
    Kv { policy, default_retention: retention, ..kv }
}

/// Installs a snapshot of `source` in `target`, and returns its last applied log id.
fn install(source: KvSnapshot, target: &mut Kv) -> Option<LogId> {
    let mut import = Import::begin(target, 1).unwrap();
    for (sequence, chunk) in export_chunks(source).into_iter().enumerate() {
        import.apply_chunk(sequence as u64, chunk).unwrap();
    }
    let last = import.finish().expect("all chunks arrived").last;
    import.install(target).unwrap();
    last
}

/// A test driver that applies operations at consecutive log indexes.
struct Driver {
    kv: Kv,
    next_index: u64,
}

impl Driver {
    /// Creates a driver whose store is at revision 0. A real cluster moves to revision 1 when it raises its protocol
    /// level.
    fn new() -> Driver {
        Driver { kv: open(&MemDisk::new()), next_index: 0 }
    }

    fn entry(&mut self, request_id: Option<RequestId>, operation: Operation) -> Entry {
        let id = LogId { term: 1, index: self.next_index };
        self.next_index += 1;
        Entry { id, payload: Command { time_ms: 0, request_id, operation }.into() }
    }

    fn apply_with_request_id(
        &mut self,
        client: Option<(&str, u64)>,
        operation: Operation,
    ) -> Outcome {
        let request_id =
            client.map(|(client, sequence)| RequestId { client: client.into(), sequence });
        let entry = self.entry(request_id, operation);
        self.kv.apply(vec![entry]).unwrap().remove(0)
    }

    fn apply(&mut self, operation: Operation) -> Outcome {
        self.apply_with_request_id(None, operation)
    }

    /// Creates a driver whose store is at the newest level, and whose first write has revision 2.
    fn at_newest_level() -> Driver {
        let mut driver = Driver::new();
        driver.apply(Operation::Raise { level: NEWEST_LEVEL });
        driver
    }

    /// Returns the entry of a user's command. Only `root` is an admin.
    fn entry_of(&mut self, user: &str, command: Command) -> Entry {
        let caller = Caller { user: user.into(), is_admin: user == ROOT };
        let payload = Payload::Judged { epoch: self.kv.access().epoch, caller, command };
        Entry { payload, ..self.entry(None, Operation::Tick) }
    }

    fn apply_as(&mut self, user: &str, time_ms: u64, operation: Operation) -> Outcome {
        let entry = self.entry_of(user, Command { time_ms, request_id: None, operation });
        self.kv.apply(vec![entry]).unwrap().remove(0)
    }

    fn snapshot(&self) -> KvSnapshot {
        self.kv.reader().snapshot()
    }

    fn value(&self, text: &str) -> Option<Bytes> {
        self.snapshot().get(&key(text)).unwrap().map(|record| record.value)
    }
}

fn checkpoint(kv: &mut Kv) {
    if let Some(checkpoint) = kv.begin_checkpoint().unwrap() {
        kv.finish_checkpoint(checkpoint.write()).unwrap();
    }
}

#[test]
fn revision_counts_writes_and_version_restarts_after_delete() {
    let mut driver = Driver::new();
    let put_outcome =
        |revision, create_revision, version| Outcome::Put { revision, create_revision, version };
    assert_eq!(driver.apply(put("a", "1", Condition::None)), put_outcome(1, 1, 1));
    assert_eq!(driver.apply(put("b", "1", Condition::None)), put_outcome(2, 2, 1));
    assert_eq!(driver.apply(put("a", "2", Condition::None)), put_outcome(3, 1, 2));
    let delete = Operation::Delete { key: key("a"), condition: Condition::None };
    assert_eq!(driver.apply(delete.clone()), Outcome::Deleted { count: 1, revision: 4 });
    // Deleting a missing key takes no revision.
    assert_eq!(driver.apply(delete), Outcome::Deleted { count: 0, revision: 4 });
    assert_eq!(driver.apply(put("a", "3", Condition::None)), put_outcome(5, 5, 1));
}

#[test]
fn failed_condition_changes_nothing() {
    let mut driver = Driver::new();
    let failed = |current, revision| Outcome::ConditionFailed { current, revision };
    assert_eq!(driver.apply(put("a", "1", Condition::Present)), failed(None, 0));
    std::assert_matches!(driver.apply(put("a", "1", Condition::Absent)), Outcome::Put { .. });
    assert_eq!(driver.apply(put("a", "2", Condition::Absent)), failed(Some(1), 1));
    assert_eq!(driver.apply(put("a", "2", Condition::ModRevision(9))), failed(Some(1), 1));
    std::assert_matches!(
        driver.apply(put("a", "2", Condition::ModRevision(1))),
        Outcome::Put { .. }
    );
    let delete = Operation::Delete { key: key("a"), condition: Condition::ModRevision(1) };
    assert_eq!(driver.apply(delete), failed(Some(2), 2));
    assert_eq!(driver.value("a").as_deref(), Some(&b"2"[..]));
}

#[test]
fn a_range_delete_is_one_revision() {
    let mut driver = Driver::new();
    for text in ["a", "p/1", "p/2", "p/3", "q"] {
        driver.apply(put(text, "x", Condition::None));
    }
    let range = KeyRange::prefix(&b"p/"[..]);
    let deleted = driver.apply(Operation::DeleteRange { range: range.clone() });
    assert_eq!(deleted, Outcome::Deleted { count: 3, revision: 6 });
    assert_eq!(
        driver.apply(Operation::DeleteRange { range }),
        Outcome::Deleted { count: 0, revision: 6 }
    );
    let empty = KeyRange { start: Bytes::from_static(b"z"), end: Some(Bytes::from_static(b"a")) };
    let nothing = driver.apply(Operation::DeleteRange { range: empty });
    assert_eq!(nothing, Outcome::Deleted { count: 0, revision: 6 });
    assert!(driver.value("a").is_some() && driver.value("q").is_some());
}

#[test]
fn a_retried_request_is_applied_once_and_an_older_one_is_refused() {
    let mut driver = Driver::new();
    let first = driver.apply_with_request_id(Some(("c", 1)), put("a", "1", Condition::Absent));
    // The retry would fail its condition if it were applied again.
    assert_eq!(
        driver.apply_with_request_id(Some(("c", 1)), put("a", "1", Condition::Absent)),
        first
    );
    driver.apply_with_request_id(Some(("c", 2)), put("a", "2", Condition::None));
    let late = driver.apply_with_request_id(Some(("c", 1)), put("a", "1", Condition::None));
    assert_eq!(late, Outcome::Superseded { last_sequence: 2 });
    assert_eq!(driver.value("a").as_deref(), Some(&b"2"[..]));
    // Sequence numbers are per client.
    let other = driver.apply_with_request_id(Some(("d", 1)), put("a", "3", Condition::None));
    std::assert_matches!(other, Outcome::Put { version: 3, .. });
}

#[test]
fn retry_of_a_user_finds_only_the_same_anonymous_write() {
    for level in [10, NEWEST_LEVEL] {
        let (mut driver, write) = (Driver::new(), || put("a", "1", Condition::None));
        driver.apply(Operation::Raise { level });
        let first = driver.apply_with_request_id(Some(("c", 5)), write());
        let id = RequestId { client: "c".into(), sequence: 5 }.of_user("ada");
        let stored = driver.snapshot().session_outcome(&id, Some(&write())).unwrap();
        assert_eq!(stored, (level > 10).then(|| first.clone()));
        assert_eq!(
            driver.apply_with_request_id(Some((&id.client, 5)), write()) == first,
            level > 10
        );

        let other =
            driver.apply_with_request_id(Some(("bob c", 5)), put("a", "2", Condition::None));
        assert!(matches!(other, Outcome::Put { .. }) && other != first, "{other:?}");
    }
}

#[test]
fn user_continues_an_anonymous_session_only_if_it_is_newer() {
    let mut driver = Driver::new();
    driver.apply(Operation::Raise { level: NEWEST_LEVEL });
    let mut write = |id| driver.apply_with_request_id(Some(id), put("a", "1", Condition::None));
    write(("ada c", 1));
    let first = write(("c", 3));
    assert_eq!(write(("ada c", 2)), Outcome::Superseded { last_sequence: 3 });
    assert_eq!(write(("ada c", 3)), first);
    std::assert_matches!(write(("ada c", 4)), Outcome::Put { version: 3, .. });
}

#[test]
fn sequence_that_a_user_began_at_level_10_continues() {
    let (mut driver, write) = (Driver::new(), || put("a", "1", Condition::None));
    driver.apply(Operation::Raise { level: 10 });
    driver.apply_with_request_id(Some(("c", 100)), write());
    driver.apply_with_request_id(Some(("ada c", 1)), write());
    driver.apply(Operation::Raise { level: NEWEST_LEVEL });
    let outcome = driver.apply_with_request_id(Some(("ada c", 2)), write());
    std::assert_matches!(outcome, Outcome::Put { version: 3, .. });
}

#[test]
fn full_session_table_evicts_least_recently_used() {
    let mut driver = Driver::new();
    let fill: Vec<Entry> = (0..MAX_SESSIONS)
        .map(|client| {
            let request_id = RequestId { client: format!("c{client}"), sequence: 1 };
            driver.entry(Some(request_id), put("a", "x", Condition::None))
        })
        .collect();
    driver.kv.apply(fill).unwrap();
    // c0 writes again, so c1 is the oldest when the next client arrives.
    let revision = |outcome| match outcome {
        Outcome::Put { revision, .. } => revision,
        other => panic!("{other:?}"),
    };
    driver.apply_with_request_id(Some(("c0", 2)), put("a", "x", Condition::None));
    driver.apply_with_request_id(Some(("new", 1)), put("a", "x", Condition::None));
    let last = driver.snapshot().revision();
    let kept = driver.apply_with_request_id(Some(("c2", 1)), put("a", "x", Condition::None));
    assert!(revision(kept) < last, "c2 was evicted");
    let evicted = driver.apply_with_request_id(Some(("c1", 1)), put("a", "x", Condition::None));
    assert_eq!(revision(evicted), last + 1, "c1 was not evicted");
}

#[test]
fn opaque_keys_and_client_sessions_do_not_evict_each_other() {
    let opaque = |number: u64| RequestId::opaque(&number.to_le_bytes());
    let client = |number: u64| RequestId { client: format!("c{number}"), sequence: 1 };
    let mut driver = Driver::new();
    driver.apply(Operation::Raise { level: NEWEST_LEVEL });
    let ids = (0..2)
        .map(client)
        .chain((0..=MAX_OPAQUE_KEYS).map(opaque))
        .chain((2..=MAX_SESSIONS).map(client));
    let entries = ids.map(|id| driver.entry(Some(id), Operation::Tick)).collect();
    driver.kv.apply(entries).unwrap();
    let is_kept = |id| driver.snapshot().session_outcome(&id, None).unwrap().is_some();
    assert_eq!(
        [client(0), client(1), opaque(0), opaque(1)].map(is_kept),
        [false, true, false, true]
    );
}

#[test]
fn the_log_replays_after_a_crash_and_nothing_is_applied_twice() {
    let disk = MemDisk::new();
    let mut driver = Driver { kv: open(&disk), next_index: 0 };
    let entries: Vec<Entry> =
        (0..20).map(|n| driver.entry(None, put("a", &n.to_string(), Condition::None))).collect();
    driver.kv.apply(entries[..10].to_vec()).unwrap();
    checkpoint(&mut driver.kv);
    driver.kv.apply(entries[10..].to_vec()).unwrap();

    let mut kv = open(&disk.crash(PowerCut::KeepNone));
    let state = kv.reader().snapshot();
    assert_eq!(state.applied(), Some(LogId { term: 1, index: 9 }));
    assert_eq!(state.revision(), 10);
    kv.apply(entries).unwrap();
    let record = kv.reader().snapshot().get(&key("a")).unwrap().unwrap();
    assert_eq!((record.version, record.mod_revision), (20, 20));
}

#[test]
fn last_membership_is_stored_with_its_log_id() {
    let mut driver = Driver::new();
    for name in ["one", "two"] {
        let id = LogId { term: 2, index: driver.next_index };
        driver.next_index += 1;
        let entry = Bytes::from(name.to_string());
        let membership = Payload::Membership { entry, members: vec![] };
        driver.kv.apply(vec![Entry { id, payload: membership }]).unwrap();
    }
    let stored = driver.snapshot().membership().unwrap();
    assert_eq!(stored, Some((LogId { term: 2, index: 1 }, Bytes::from_static(b"two"))));
}

fn export_chunks(state: KvSnapshot) -> Vec<Bytes> {
    let mut export = Export::new(state);
    std::iter::from_fn(|| export.next_chunk().unwrap()).map(Bytes::from).collect()
}

fn populated_driver() -> Driver {
    let mut driver = Driver::new();
    for n in 0..500u32 {
        let value = "v".repeat(n as usize * 7);
        driver.apply_with_request_id(
            Some(("c", u64::from(n))),
            put(&format!("k{n}"), &value, Condition::None),
        );
    }
    driver.apply(put("large", &"x".repeat(3 << 20), Condition::None));
    driver.apply(put("empty", "", Condition::None));
    driver
}

#[test]
fn a_snapshot_carries_everything_to_another_store() {
    let source = populated_driver();
    let disk = MemDisk::new();
    let mut target = Driver { kv: open(&disk), next_index: 0 };
    target.apply(put("old", "state", Condition::None));
    let pinned = target.snapshot();

    let last = install(source.snapshot(), &mut target.kv);
    assert_eq!(last, source.snapshot().applied());

    let all = |state: KvSnapshot| -> Vec<(Key, Record)> {
        state.records(&KeyRange::default(), false, false).map(|pair| pair.unwrap()).collect()
    };
    assert_eq!(all(target.snapshot()), all(source.snapshot()));
    // The snapshot includes the sessions, so a retry is still recognized.
    target.next_index = source.next_index;
    let retried =
        target.apply_with_request_id(Some(("c", 499)), put("k499", "again", Condition::None));
    std::assert_matches!(retried, Outcome::Put { version: 1, .. });
    // A state that was pinned before the install stays readable, and the new one is durable.
    assert!(pinned.get(&key("old")).unwrap().is_some());
    drop((target, pinned));
    let reopened = open(&disk.crash(PowerCut::KeepNone));
    assert_eq!(all(reopened.reader().snapshot()), all(source.snapshot()));
}

#[test]
fn corrupt_or_incomplete_snapshot_is_refused_and_leaves_no_file() {
    let source = populated_driver();
    let good = export_chunks(source.snapshot());
    let disk = MemDisk::new();
    let kv = open(&disk);
    let feed = |chunks: &[Bytes]| -> Result<(), ImportError> {
        let mut import = Import::begin(&kv, 7).unwrap();
        for (sequence, chunk) in chunks.iter().enumerate() {
            import.apply_chunk(sequence as u64, chunk.clone())?;
        }
        import.finish().map(|_| ())
    };
    feed(&good).unwrap();
    for at in 0..good.len() {
        let mut missing = good.clone();
        missing.remove(at);
        assert!(feed(&missing).is_err(), "chunk {at} is missing");
        let mut corrupt = good.clone();
        let mut bytes = corrupt[at].to_vec();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 0x10;
        corrupt[at] = bytes.into();
        assert!(feed(&corrupt).is_err(), "chunk {at} is corrupt");
    }
    assert_eq!(leftover_temp_file(&disk), None);
}

/// Returns the name of a file that a snapshot transfer left on disk, if any.
fn leftover_temp_file(disk: &MemDisk) -> Option<String> {
    disk.contents().into_keys().find(|name| name.starts_with("incoming-"))
}

#[test]
fn a_transfer_that_cannot_begin_leaves_no_file() {
    let disk = MemDisk::new();
    let kv = open(&disk);
    let mut refused = 0;
    for call in 0.. {
        disk.fail(Calls::All, call, Fault::Error(io::ErrorKind::StorageFull));
        let started = Import::begin(&kv, call);
        let fault_was_hit = disk.faults_left() == 0;
        disk.clear_faults();
        let started = started.map(drop).is_ok(); // dropping the import abandons it
        assert_eq!(leftover_temp_file(&disk), None, "call {call}");
        if !fault_was_hit {
            assert!(started, "call {call}");
            break;
        }
        refused += u64::from(!started);
    }
    assert!(refused > 5, "{refused} calls were made to fail");
}

#[test]
fn commands_of_one_entry_are_applied_once_and_skipped_on_replay() {
    let mut driver = Driver::new();
    let entries: Vec<Entry> = (0..40)
        .map(|n| Entry {
            id: LogId { term: 1, index: 7 },
            ..driver.entry(None, put(&format!("k{}", n % 3), &n.to_string(), Condition::None))
        })
        .collect();
    let outcomes = driver.kv.apply(entries.clone()).unwrap();
    let revisions = outcomes.iter().map(|outcome| match outcome {
        Outcome::Put { revision, .. } => *revision,
        other => panic!("a put returned {other:?}"),
    });
    assert_eq!(revisions.collect::<Vec<_>>(), (1..=40).collect::<Vec<_>>());
    assert_eq!(driver.value("k0").as_deref(), Some(&b"39"[..]));
    let before = driver.snapshot();
    let again = driver.kv.apply(entries).unwrap();
    assert_eq!(again, vec![Outcome::None; 40]);
    assert_eq!(driver.snapshot().revision(), before.revision());
}
