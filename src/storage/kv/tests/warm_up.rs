//! Tests of the reads after a start, on a simulated volume.

use super::*;
use crate::storage::WarmUp;
use crate::storage::disk::{VolumeDisk, VolumeLimits};

const KEYS: u64 = 3_000;

/// Returns a volume whose store has `KEYS` records, written in scattered order, and a tombstone.
fn filled_volume(value_bytes: usize) -> VolumeDisk {
    let volume = VolumeDisk::new(Arc::new(MemDisk::new()), VolumeLimits::default());
    let mut driver = Driver { kv: open_cold(&volume, 64 << 20), next_index: 0 };
    driver.apply(Operation::Raise { level: NEWEST_LEVEL });
    for number in (0..KEYS).map(|nth| nth * 1_031 % KEYS).chain([KEYS]) {
        driver.apply(put(&number.to_string(), &"v".repeat(value_bytes), Condition::None));
    }
    driver.apply(Operation::Delete { key: key(&KEYS.to_string()), condition: Condition::None });
    checkpoint(&mut driver.kv);
    volume
}

fn open_cold(volume: &VolumeDisk, cache_bytes: usize) -> Kv {
    Kv::open(Arc::new(volume.clone()), StoreOptions { cache_bytes }).unwrap()
}

#[test]
fn warm_up_replaces_a_request_per_key_by_a_few_large_ones() {
    for value_bytes in [1_500, 7_000] {
        let volume = filled_volume(value_bytes);
        let get_all = |kv: &Kv| {
            let has = |number: u64| {
                kv.reader().snapshot().get(&key(&number.to_string())).unwrap().is_some()
            };
            volume.measure(|| assert!((0..KEYS).all(has))).requests.count
        };
        let cold = open_cold(&volume, 64 << 20);
        assert!(get_all(&cold) >= KEYS / 2 && cold.slow_misses() >= KEYS / 2);

        let kv = open_cold(&volume, 64 << 20);
        let usage = volume.measure(|| {
            let mut rest = kv.reader().snapshot().warm_up();
            while rest.is_some() {
                rest = rest.and_then(WarmUp::step);
            }
        });
        assert!(usage.requests.count < KEYS / 15, "{usage:?}");
        assert!(kv.stats().cached_bytes >= KEYS * value_bytes as u64);
        assert_eq!(get_all(&kv), 0);
        assert!(
            open_cold(&volume, 4 << 20).reader().snapshot().warm_up().is_none(),
            "the records do not fit"
        );
    }
}

#[test]
fn evicted_history_does_not_count_as_uncached_but_records_do() {
    let volume = filled_volume(1_500);
    let overwrite = |cache_bytes: usize, keys: u64| {
        let kv = open_cold(&volume, cache_bytes);
        let next_index = kv.reader().snapshot().applied().unwrap().index + 1;
        let mut driver = Driver { kv, next_index };
        for nth in 1..=3 * KEYS {
            driver.apply(put(&(nth % keys).to_string(), &"w".repeat(1_500), Condition::None));
            if nth % 50 == 0 {
                driver.kv.store.snapshot().pager().cache().wait_for_releases();
            }
            if nth % 1_000 == 0 {
                checkpoint(&mut driver.kv);
            }
        }
        driver.kv
    };
    let warm = overwrite(64 << 20, KEYS);
    assert!(warm.stats().cached_bytes < warm.stats().live_bytes);
    assert_eq!(warm.uncached_bytes(), 0);
    drop(warm);

    assert_ne!(open_cold(&volume, 64 << 20).uncached_bytes(), 0, "nothing has been read");
    assert_ne!(overwrite(64 << 20, 10).uncached_bytes(), 0, "few records have been read");
    assert_ne!(overwrite(4 << 20, KEYS).uncached_bytes(), 0, "the records do not fit");
}

#[test]
fn keys_are_counted_without_reading_the_history() {
    let volume = filled_volume(10);
    let mut kv = open_cold(&volume, 64 << 20);
    let usage = volume.measure(|| assert!(!kv.count_tombstones().unwrap()));
    assert!(usage.requests.count <= 3, "{usage:?}");
    assert_eq!(kv.keys(), KEYS);
}
