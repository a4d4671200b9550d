//! History from protocol level 8 on: soft limits, large writes, and what watchers can read.

use std::sync::Mutex;

use super::*;
use crate::storage::kv::history::HistorySize;
use crate::storage::kv::time_window::Window;

const MINUTE_MS: u64 = 60_000;
const MIB: usize = 1 << 20;

/// A store that applies log entries at a chosen time.
struct Store {
    kv: Kv,
    next_index: u64,
    now_ms: u64,
}

impl Store {
    fn at_level(level: Level) -> Store {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let kv = Kv::open(disk, StoreOptions { cache_bytes: 128 * MIB }).unwrap();
        let mut store = Store { kv, next_index: 0, now_ms: MINUTE_MS };
        store.apply(Operation::Raise { level });
        store
    }

    /// Returns one log entry with all `operations`.
    fn entry(&mut self, operations: Vec<Operation>) -> Vec<Entry> {
        let (id, time_ms) = (LogId { term: 1, index: self.next_index }, self.now_ms);
        self.next_index += 1;
        let entry = |operation| Entry {
            id,
            payload: Command { time_ms, request_id: None, operation }.into(),
        };
        operations.into_iter().map(entry).collect()
    }

    fn apply(&mut self, operation: Operation) -> Outcome {
        let entry = self.entry(vec![operation]);
        self.kv.apply(entry).unwrap().remove(0)
    }

    /// Puts a value of 1 MiB to one key `count` times. Each overwrite adds 1 MiB to history.
    fn write_mib(&mut self, count: usize) {
        let value = "v".repeat(MIB);
        (0..count).for_each(|_| drop(self.apply(put("large", &value, Condition::None))));
    }

    fn put_keys(&mut self, count: usize) {
        (0..count).for_each(|n| drop(self.apply(put(&format!("k{n:03}"), "v", Condition::None))));
    }

    /// Trims as the leader does, and returns the remaining MiB of history.
    fn trim_fully(&mut self) -> u64 {
        for _ in 0..100 {
            if !self.state().needs_trimming(self.now_ms).unwrap() {
                return self.state().kept_changes().1 / MIB as u64;
            }
            self.apply(Operation::Retain(self.state().retention().unwrap()));
        }
        panic!("the leader would trim forever");
    }

    fn state(&self) -> KvSnapshot {
        self.kv.reader().snapshot()
    }
}

fn few_changes() -> Operation {
    Operation::Retain(Retention { changes: 3, ..Retention::default() })
}

fn delete_all() -> Operation {
    Operation::DeleteRange { range: KeyRange::prefix("k") }
}

#[test]
fn recent_changes_exceed_the_default_limits_for_ten_minutes() {
    let mut store = Store::at_level(8);
    store.write_mib(71);
    store.now_ms += 10 * MINUTE_MS;
    assert_eq!((store.trim_fully(), store.state().oldest_revision()), (70, 0));
    store.now_ms += MINUTE_MS;
    assert_eq!(store.trim_fully(), 63, "old history is trimmed to the default limit");
    store.now_ms += 1_000 * MINUTE_MS;
    assert_eq!(store.trim_fully(), 63, "and no further");
}

#[test]
fn limits_are_hard_when_set_or_below_level_8_or_without_disk_space() {
    let default = HistoryBounds::default();
    for (level, bounds) in [
        (8 - 1, None),
        (8, Some(HistoryBounds { fixed_bytes: true, ..default })),
        (8, Some(HistoryBounds { space_bytes: Some(1 << 20), ..default })),
    ] {
        let mut store = Store::at_level(level);
        bounds.map(|bounds| store.apply(Operation::BoundHistory(bounds)));
        store.write_mib(68);
        assert!(store.state().kept_changes().1 < 65 * MIB as u64, "{level} {bounds:?}");
    }
}

#[test]
fn recent_history_is_limited_to_2_gib() {
    let store = Store::at_level(8);
    let allows = |bytes| {
        store.kv.policy.allows(
            HistorySize { changes: 1 << 24, bytes },
            0,
            crate::storage::migrate::Rules::at(8),
            true,
        )
    };
    assert!(allows(2 << 30) && !allows((2 << 30) + 1));
}

#[test]
fn a_large_delete_is_recorded_unless_the_disk_is_short_of_space() {
    for (space_bytes, kept) in [(None, 20), (Some(100), 0)] {
        let mut store = Store::at_level(8);
        store.apply(few_changes());
        store.apply(Operation::BoundHistory(HistoryBounds { space_bytes, ..Default::default() }));
        store.put_keys(20);
        store.apply(delete_all());
        assert_eq!(store.state().kept_changes().0, kept);
        store.trim_fully();
        assert!(store.state().kept_changes().0 <= 3, "the limit applies again");
    }
}

#[test]
fn oversized_transaction_is_kept_briefly_for_its_response() {
    let mut store = Store::at_level(8);
    store.apply(few_changes());
    store.put_keys(20);
    let before = store.state().revision();
    let delete = TxnPart::Delete { range: KeyRange::prefix("k"), with_previous: true };
    std::assert_matches!(store.apply(Operation::Nested(Box::new(delete))), Outcome::Nested(_));
    store.put_keys(20);
    store.trim_fully();
    let previous = store.state().records_at(&KeyRange::prefix("k"), before, false, false);
    assert_eq!(previous.expect("the revision is retained").count(), 20);
    store.now_ms += MINUTE_MS;
    store.trim_fully();
    assert_eq!(store.state().kept_changes().0, 3);
}

#[test]
fn access_rules_are_published_before_later_writes_are_visible() {
    let mut store = Store::at_level(8);
    let (reader, seen) = (store.kv.reader(), Arc::new(Mutex::new(Vec::new())));
    let recorded = seen.clone();
    store.kv.on_access_change(move |_| recorded.lock().unwrap().push(reader.snapshot().revision()));
    let before = store.state().revision();
    let change = AccessChange::RemoveRole { name: "readers".to_owned() };
    let entry =
        store.entry(vec![Operation::Access(Box::new(change)), put("k", "v", Condition::None)]);
    store.kv.apply(entry).unwrap();
    assert_eq!(
        (seen.lock().unwrap().clone(), store.state().revision()),
        (vec![before], before + 1)
    );
}

/// The entries of an eventually consistent (KVS) node carry the wall clock, which may be set back.
#[test]
fn a_window_survives_a_clock_that_is_set_back() {
    let mut kv = open(&MemDisk::new());
    let mut window = Window::load(&kv.store.snapshot(), b"w", MINUTE_MS).unwrap();
    let mut txn = kv.store.begin();
    for (revision, now_ms) in [(1, 1_000 * MINUTE_MS), (2, MINUTE_MS), (3, 2 * MINUTE_MS)] {
        window.record(&mut txn, revision, now_ms).unwrap();
    }
    let starts = [2, 3, 4].map(|minutes| window.start(minutes * MINUTE_MS));
    assert_eq!(starts, [1, 3, Revision::MAX]);
}
