//! Tests of history retention by count, size and age, and of changing these limits.

use proptest::prelude::*;

use super::*;
use crate::storage::kv::{KV, SYSTEM};

const UNLIMITED: Retention = Retention { changes: 1 << 30, bytes: 1 << 30, age_ms: None };

fn with_max_age(age_ms: u64) -> Retention {
    Retention { age_ms: Some(age_ms), ..UNLIMITED }
}

/// A store that applies entries with explicit timestamps.
struct TimedStore {
    disk: MemDisk,
    kv: Kv,
    log: Vec<Entry>,
}

impl TimedStore {
    fn new() -> TimedStore {
        let disk = MemDisk::new();
        TimedStore { kv: open(&disk), disk, log: Vec::new() }
    }

    fn apply(&mut self, time_ms: u64, operation: Operation) -> Outcome {
        let id = LogId { term: 1, index: self.log.len() as u64 };
        let command = Command { time_ms, request_id: None, operation };
        self.log.push(Entry { id, payload: Payload::Command(command) });
        let entry = self.log[self.log.len() - 1..].to_vec();
        self.kv.apply(entry).unwrap().remove(0)
    }

    fn put(&mut self, time_ms: u64, value: &str) {
        let name = format!("k{}", self.log.len() % 7);
        let outcome = self.apply(time_ms, put(&name, value, Condition::None));
        std::assert_matches!(outcome, Outcome::Put { .. });
    }

    fn retain(&mut self, time_ms: u64, retention: Retention) {
        assert_eq!(self.apply(time_ms, Operation::Retain(retention)), Outcome::None);
    }

    fn state(&self) -> KvSnapshot {
        self.kv.reader().snapshot()
    }

    /// Returns the revisions whose changes are retained.
    fn retained(&self) -> Vec<Revision> {
        let state = self.state();
        let changes =
            state.changes(state.oldest_revision() + 1, false).expect("the changes are retained");
        changes.map(|change| change.unwrap().revision).collect()
    }
}

#[test]
fn retention_is_part_of_the_replicated_state() {
    let mut store = TimedStore::new();
    assert_eq!(store.state().retention().unwrap(), Retention::default());
    let retention = Retention { changes: 3, bytes: 1 << 20, age_ms: Some(60_000) };
    store.retain(5, retention);
    (10..20).for_each(|time_ms| store.put(time_ms, "v"));
    assert_eq!(store.state().retention().unwrap(), retention);
    assert_eq!(store.retained(), [8, 9, 10]);

    let mut elsewhere = TimedStore::new();
    install(store.state(), &mut elsewhere.kv);
    elsewhere.log = store.log.clone();
    elsewhere.put(30, "v");
    assert_eq!(elsewhere.retained(), [9, 10, 11], "an installed snapshot includes the retention");

    let mut reopened = open(&store.disk.crash(PowerCut::KeepNone));
    reopened.apply(store.log.clone()).unwrap();
    assert_eq!(reopened.reader().snapshot().metadata(), store.state().metadata());
    reopened.wipe().unwrap();
    assert_eq!(reopened.reader().snapshot().retention().unwrap(), Retention::default());
}

#[test]
fn lowered_limit_is_reached_in_bounded_steps() {
    let mut store = TimedStore::new();
    store.retain(1, UNLIMITED);
    let puts = 3 * crate::storage::kv::retention::MAX_TRIMS_PER_RETAIN;
    (0..puts).for_each(|_| store.put(1, ""));
    assert_eq!(store.state().kept_changes().0, puts);
    let few = Retention { changes: 256, ..UNLIMITED };
    let mut steps = 0;
    while store.state().needs_trimming(1).unwrap() || steps == 0 {
        let before = store.state().kept_changes().0;
        store.retain(1, few);
        let after = store.state().kept_changes().0;
        assert!(before - after <= crate::storage::kv::retention::MAX_TRIMS_PER_RETAIN + 512);
        assert!(after < before, "{before} changes");
        steps += 1;
    }
    assert!(steps > 1, "{steps} steps");
    assert_eq!(store.state().kept_changes().0, 256);
}

#[test]
fn max_age_counts_from_when_it_is_set_and_trims_an_idle_store() {
    let mut store = TimedStore::new();
    store.retain(0, UNLIMITED);
    (0..5).for_each(|time_ms| store.put(time_ms, "v"));
    store.apply(6, Operation::Delete { key: key("k1"), condition: Condition::None });
    store.retain(1_000, with_max_age(64_000));
    assert!(!store.state().needs_trimming(64_999).unwrap());
    assert!(store.state().needs_trimming(65_000).unwrap());
    store.retain(64_999, with_max_age(64_000));
    assert_eq!(store.retained().len(), 6, "no change is known to be older");
    store.retain(65_000, with_max_age(64_000));
    assert_eq!(store.retained(), [0; 0]);
    assert_eq!(store.state().oldest_revision(), store.state().revision());
    assert!(!store.state().needs_trimming(u64::MAX).unwrap(), "there is nothing left to trim");
    assert_eq!(store.state().entries(KV).count(), 4, "the tombstone was trimmed with its delete");

    store.put(70_000, "v");
    store.put(70_999, "v");
    store.put(71_000, "v");
    store.retain(70_000 + 1_000 + 64_000, with_max_age(64_000));
    assert_eq!(store.retained(), [9], "changes of the same mark are trimmed together");
    store.retain(200_000, UNLIMITED);
    assert_eq!(store.retained(), [9], "without a maximum age the change is retained");
    assert_eq!(store.state().entries(SYSTEM).count(), 1, "and no mark is left");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    /// No change younger than the maximum age is trimmed, every command trims the changes that are older than 65/64 of
    /// the maximum age, and the result does not depend on how the log is split into commits.
    #[test]
    fn history_is_trimmed_by_age(steps in proptest::collection::vec((0..400u64, any::<bool>()), 1..120)) {
        const AGE_MS: u64 = 6_400;
        let mut store = TimedStore::new();
        store.retain(1, with_max_age(AGE_MS));
        let mut writes = Vec::new();
        let mut now_ms = 1;
        for (delay_ms, is_put) in steps {
            now_ms += delay_ms;
            if is_put {
                store.put(now_ms, "v");
                writes.push((writes.len() as u64 + 1, now_ms));
            } else {
                store.retain(now_ms, with_max_age(AGE_MS));
            }
            let retained = store.retained();
            for (revision, time_ms) in &writes {
                if now_ms < time_ms + AGE_MS {
                    prop_assert!(retained.contains(revision), "{revision} of {time_ms} at {now_ms}");
                }
                if now_ms >= time_ms + AGE_MS + AGE_MS / 64 {
                    prop_assert!(!retained.contains(revision), "{revision} of {time_ms} at {now_ms}");
                }
            }
            let marks = store.state().entries(SYSTEM).count() - 1;
            prop_assert!(marks <= 66, "{marks} marks");
            prop_assert!(!store.state().needs_trimming(now_ms).unwrap());
        }
        let at_once = {
            let mut kv = open(&MemDisk::new());
            kv.apply(store.log.clone()).unwrap();
            kv.reader().snapshot()
        };
        let state = store.state();
        prop_assert_eq!(at_once.metadata(), state.metadata());
        let system = |state: &KvSnapshot| state.entries(SYSTEM).map(Result::unwrap).collect::<Vec<_>>();
        prop_assert_eq!(system(&at_once), system(&state));
    }
}
