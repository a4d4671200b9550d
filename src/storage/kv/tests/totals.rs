//! Totals, their migration and range deletes, in trees of several levels.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::storage::kv::{ChangeId, Measurement, Usage};
use crate::types::{NEWEST_LEVEL, Txn, TxnOp};

type Map = BTreeMap<String, String>;

/// Asserts the result of both kinds of measurement, and returns the number of steps that they took at most.
pub(crate) fn assert_usage(
    state: &KvSnapshot,
    change: ChangeId,
    range: &KeyRange,
    sizes: impl Iterator<Item = usize>,
) -> usize {
    let mut expected = Usage::default();
    sizes.for_each(|bytes| expected.add_key(bytes));
    let steps = [(true, expected), (false, Usage { bytes: 0, ..expected })].map(
        |(with_bytes, expected)| {
            let mut measurement = Measurement::new(range.clone(), with_bytes);
            let (steps, usage) = (1..)
                .find_map(|step| Some((step, state.measure(&mut measurement, change).unwrap()?)))
                .unwrap();
            assert_eq!(usage, expected, "{range:?} before {change:?}");
            steps
        },
    );
    steps[0].max(steps[1])
}

fn assert_range(state: &KvSnapshot, revision: Revision, prefix: &str, map: &Map) -> usize {
    let range = KeyRange::prefix(prefix.to_owned());
    let expected = || map.iter().filter(|(key, _)| key.starts_with(prefix));
    let pair = |(name, value): (&String, &String)| (key(name), Bytes::from(value.clone()));
    let scan = |reverse| {
        state
            .records_at(&range, revision, reverse, false)
            .unwrap()
            .map(Result::unwrap)
            .map(|(key, it)| (key, it.value))
    };
    assert!(scan(false).eq(expected().map(pair)), "{prefix} at {revision}");
    assert!(scan(true).eq(expected().rev().map(pair)), "{prefix} at {revision}, backwards");
    assert_usage(
        state,
        ChangeId::after_revision(revision),
        &range,
        expected().map(|(key, value)| key.len() + value.len()),
    )
}

impl Driver {
    fn put_all(&mut self, pairs: &Map) -> Revision {
        let entries = pairs
            .iter()
            .map(|(key, value)| self.entry(None, put(key, value, Condition::None)))
            .collect();
        self.kv.apply(entries).unwrap();
        self.snapshot().revision()
    }

    fn raise(&mut self) {
        self.apply(Operation::Raise { level: NEWEST_LEVEL });
    }
}

#[cfg(not(feature = "rocksdb"))]
fn numbered(count: usize, value_bytes: usize) -> Map {
    (0..count).map(|n| (format!("{n:05}"), format!("{n:05}").repeat(value_bytes / 5))).collect()
}

/// Groups of keys share a long part, which makes the separators long and the tree deep.
fn random_pair(rng: &mut StdRng) -> (String, String) {
    let (group, name) = (rng.random_range(0..400), rng.random_range(0..12));
    let padding = if group % 50 == 0 { 4_000 } else { [0, 150, 700][group % 3] };
    let max_bytes = if rng.random_ratio(1, 8) { 10_000 } else { 600 };
    let value = format!("{:07}", rng.random::<u16>()).repeat(rng.random_range(0..max_bytes / 7));
    (format!("{group:03}{}{name}", "-".repeat(padding)), value)
}

#[test]
fn totals_match_the_model_before_during_and_after_the_migration() {
    for seed in 0..crate::storage::tests::test_size(2, 30) {
        let (rng, mut disk) = (&mut StdRng::seed_from_u64(seed), MemDisk::new());
        let mut driver = Driver { kv: open(&disk), next_index: 0 };
        let mut map: Map = (0..2_000).map(|_| random_pair(rng)).collect();
        let (mut past, mut is_migrated) = (vec![(driver.put_all(&map), map.clone())], false);
        for step in 0..60 {
            let prefix =
                format!("{:03}", rng.random_range(0..400))[..rng.random_range(0..=2)].to_owned();
            if rng.random() {
                let pairs = (0..rng.random_range(1..200)).map(|_| random_pair(rng)).collect();
                driver.put_all(&pairs);
                map.extend(pairs);
            } else {
                let (range, limit) = (KeyRange::prefix(prefix.clone()), rng.random_range(1..400));
                let count = map
                    .extract_if(.., |key, _| key.starts_with(&prefix))
                    .take(limit as usize)
                    .count() as u64;
                let outcome = driver.apply(Operation::DeleteRangeUpTo { range, limit });
                let revision = driver.snapshot().revision();
                match map.keys().any(|key| key.starts_with(&prefix)) {
                    true => assert_eq!(outcome, Outcome::PartlyDeleted { count, revision }),
                    false => assert_eq!(outcome, Outcome::Deleted { count, revision }),
                }
            }
            past.push((driver.snapshot().revision(), map.clone()));
            match step {
                5 => driver.raise(),
                40 => while driver.kv.add_totals(32).unwrap() {},
                _ if step % 13 == 0 => {
                    past.drain(..past.len() / 2);
                    driver.apply(Operation::Compact { revision: past[0].0 });
                    driver.apply(Operation::Retain(Retention::default()));
                }
                _ if step % 7 == 0 && !crate::storage::engine::IS_ROCKSDB => {
                    checkpoint(&mut driver.kv);
                    driver.kv.add_totals(9).unwrap();
                    disk = disk.crash(PowerCut::ByChance(rng));
                    driver.kv = open(&disk);
                }
                _ => drop(driver.kv.compact_step().unwrap()),
            }
            let has_added = driver.kv.add_totals(rng.random_range(1..20)).unwrap();
            assert!(!has_added || step >= 5 && !is_migrated, "seed {seed}, step {step}");
            is_migrated |= step >= 5 && !has_added;
            #[cfg(not(feature = "rocksdb"))]
            driver.kv.store.check().unwrap();
            for (revision, map) in [&past[past.len() - 1], &past[rng.random_range(0..past.len())]] {
                assert_range(&driver.snapshot(), *revision, &prefix, map);
            }
        }
    }
}

#[test]
fn range_delete_leaves_the_same_state_as_single_deletes() {
    let rng = &mut StdRng::seed_from_u64(1);
    let mut map: Map = (0..100).map(|_| random_pair(rng)).collect();
    // These values are copied, so that a run ends at its byte limit.
    map.extend((0..5).map(|n| (format!("2{n:0300}"), "v".repeat(600_000))));
    let singles =
        map.keys().map(|name| TxnOp::Delete { range: KeyRange::only(&key(name)) }).collect();
    let deletes = [
        Operation::DeleteRange { range: KeyRange::default() },
        Operation::Txn(Txn::new(vec![], singles, vec![]).unwrap()),
    ];
    let [bulk, single] = deletes.map(|delete| {
        let mut driver = Driver::new();
        driver.raise();
        driver.put_all(&map);
        driver.apply(delete);
        export_chunks(driver.snapshot())
    });
    assert!(bulk == single);
}

#[cfg(not(feature = "rocksdb"))]
#[test]
fn work_does_not_depend_on_the_size_of_the_range() {
    let (mut driver, mut map) = (Driver::new(), numbered(12_000, 100));
    let loaded = driver.put_all(&map);
    assert!(assert_range(&driver.snapshot(), loaded, "", &map) > 10, "an old format is scanned");
    driver.raise();
    let mut installed = open(&MemDisk::new());
    install(driver.snapshot(), &mut installed);
    assert!(!installed.add_totals(1).unwrap(), "an import builds totals");
    while driver.kv.add_totals(32).unwrap() {}
    assert_eq!(assert_range(&driver.snapshot(), loaded, "", &map), 1);

    driver.put_all(&numbered(300, 5));
    assert_eq!(assert_range(&driver.snapshot(), loaded, "", &map), 1, "few changes are undone");
    driver.apply(Operation::DeleteRange { range: KeyRange::prefix("0") });
    assert_eq!(assert_range(&driver.snapshot(), loaded, "002", &map), 1, "few keys are scanned");
    assert!(assert_range(&driver.snapshot(), loaded, "", &map) > 1);

    let deleted = driver.snapshot().revision();
    let entries = |revision| {
        driver
            .snapshot()
            .snapshot
            .range(crate::storage::kv::KV, KeyRange::prefix("0"))
            .skip_deleted_before(revision)
            .count()
    };
    assert!(entries(deleted + 1) < 400, "only the leaves at both ends are read");
    assert_eq!(entries(deleted), 10_000);
    map.retain(|key, _| !key.starts_with('0'));
    assert_eq!(assert_range(&driver.snapshot(), deleted, "", &map), 1);
}

#[cfg(not(feature = "rocksdb"))]
#[test]
fn value_just_above_a_page_takes_one_page_from_level_10_on() {
    let map = numbered(200, 4_200);
    for (level, pages) in [(9, 800..850), (10, 400..450)] {
        let mut driver = Driver::new();
        driver.apply(Operation::Raise { level });
        let first = driver.put_all(&map);
        driver.put_all(&numbered(200, 4_205));
        let used = driver.kv.stats().live_bytes / 4_096;
        assert!(pages.contains(&used), "{used} pages at level {level}");
        assert_range(&driver.snapshot(), first, "", &map);
    }
}
