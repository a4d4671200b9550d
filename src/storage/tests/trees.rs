//! Tests of tree operations: loads in every order, very long keys, large values, ranges and transactions.

use std::ops::{Bound, ControlFlow};

use rand::seq::SliceRandom;

use super::*;
use crate::storage::METADATA_BYTES;
use crate::storage::btree::node::{MAX_INLINE_VALUE_BYTES, MAX_TREE_KEY_BYTES};
use crate::storage::disk::FileDisk;

/// Puts `entries` in the given order, one per transaction, then deletes them in random order.
fn put_then_delete_all(entries: &[(Vec<u8>, Vec<u8>)], seed: u64) {
    let mut store = open(&MemDisk::new()).unwrap();
    let mut model = Model::new();
    for (nth, (key, value)) in entries.iter().enumerate() {
        put_all(&mut store, [(&key[..], &value[..])]);
        model.insert(key.clone(), value.clone());
        if nth % 100 == 99 {
            store.check().unwrap();
        }
    }
    store.check().unwrap();
    assert_matches_model(&store.snapshot(), &model);
    for (key, value) in &model {
        assert_eq!(store.snapshot().get(T, key).unwrap().unwrap(), value);
    }
    let mut keys: Vec<_> = model.keys().cloned().collect();
    keys.shuffle(&mut rng(seed));
    for (nth, key) in keys.iter().enumerate() {
        let mut txn = store.begin();
        assert!(txn.delete(T, key).unwrap());
        assert!(!txn.delete(T, key).unwrap());
        txn.commit().unwrap();
        model.remove(key);
        if nth % 100 == 0 {
            store.check().unwrap();
            assert_matches_model(&store.snapshot(), &model);
        }
    }
    assert_eq!(store.check().unwrap(), Default::default(), "the store must be empty");
}

fn random_entries(
    count: usize,
    key_len: usize,
    value_len: usize,
    seed: u64,
) -> Vec<(Vec<u8>, Vec<u8>)> {
    let rng = &mut rng(seed);
    (0..count).map(|_| (random_bytes(rng, key_len), random_bytes(rng, value_len))).collect()
}

/// The project's predecessor lost 55 of these 100 keys.
#[test]
fn hundred_random_keys_round_trip() {
    put_then_delete_all(&random_entries(100, 24, 150, 1), 1);
}

/// The project's predecessor panicked on these keys.
#[test]
fn thousand_random_keys_round_trip() {
    put_then_delete_all(&random_entries(1_000, 24, 150, 2), 2);
}

#[test]
fn sorted_and_reverse_loads_round_trip() {
    let mut entries = random_entries(1_000, 24, 60, 3);
    entries.sort();
    put_then_delete_all(&entries, 3);
    entries.reverse();
    put_then_delete_all(&entries, 4);
}

#[test]
fn long_keys_with_shared_prefix_round_trip() {
    // A shared prefix of 4,000 bytes makes the separators very long too.
    let mut entries = random_entries(200, 24, 10, 5);
    for (nth, (key, _)) in entries.iter_mut().enumerate() {
        if nth % 3 != 0 {
            key.splice(0..0, std::iter::repeat_n(b'k', 4_000));
        }
    }
    put_then_delete_all(&entries, 5);
}

/// Separators of 1,300 bytes allow three children per branch, which gives six levels instead of two.
#[test]
fn deep_trees_round_trip() {
    let mut entries = random_entries(500, 8, 900, 9);
    entries.iter_mut().for_each(|(key, _)| drop(key.splice(0..0, [b'k'; 1_300])));
    put_then_delete_all(&entries, 9);
    entries.sort();
    put_then_delete_all(&entries, 10);
}

#[test]
fn key_length_limits_are_enforced() {
    let mut entries = random_entries(40, MAX_TREE_KEY_BYTES, MAX_INLINE_VALUE_BYTES, 6);
    entries.push((Vec::new(), Vec::new()));
    put_then_delete_all(&entries, 6);

    let mut store = open(&MemDisk::new()).unwrap();
    let mut txn = store.begin();
    let error = txn.put(T, &[0; MAX_TREE_KEY_BYTES + 1], b"").unwrap_err();
    std::assert_matches!(error, StorageError::KeyTooLong { .. });
    txn.put(T, b"a", b"1").unwrap(); // a rejected key does not fail the transaction
    txn.commit().unwrap();
}

#[test]
fn values_grow_past_inline_limit_and_shrink_again() {
    let mut store = open(&MemDisk::new()).unwrap();
    let mut model: Model = random_entries(300, 24, 150, 7).into_iter().collect();
    put_all(&mut store, model.iter().map(|(key, value)| (&key[..], &value[..])));
    for len in [1_000, MAX_INLINE_VALUE_BYTES, MAX_INLINE_VALUE_BYTES + 1, 5_000, 10, 0] {
        for (key, value) in &mut model {
            value.resize(len, len as u8);
            put_all(&mut store, [(&key[..], &value[..])]);
        }
        store.check().unwrap();
        assert_matches_model(&store.snapshot(), &model);
    }
}

#[test]
fn large_values_survive_eviction_and_reopening() {
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    let model: Model = [0, 1, 4_063, 4_064, 4_065, 100_000, 3 << 20, 8 << 20]
        .into_iter()
        .map(|len: usize| (len.to_be_bytes().to_vec(), random_bytes(&mut rng(len as u64), len)))
        .collect();
    put_all(&mut store, model.iter().map(|(key, value)| (&key[..], &value[..])));
    assert_matches_model(&store.snapshot(), &model);
    checkpoint(&mut store).unwrap();
    assert!(
        store.stats().cached_bytes <= 512 << 10,
        "only the pool and the writer's spare frames may be cached"
    );
    assert_matches_model(&store.snapshot(), &model);
    drop(store);
    let mut store = open(&disk).unwrap();
    store.check().unwrap();
    assert_matches_model(&store.snapshot(), &model);
}

#[test]
fn store_without_cache_reads_from_disk() {
    let disk = MemDisk::new();
    let options = || StoreOptions { cache_bytes: 0 };
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut store = Store::open(&shared, FILE, options()).unwrap();
    let model: Model = random_entries(300, 24, 150, 13).into_iter().collect();
    put_all(&mut store, model.iter().map(|(key, value)| (&key[..], &value[..])));
    assert_matches_model(&store.snapshot(), &model);
    checkpoint(&mut store).unwrap();
    assert_matches_model(&store.snapshot(), &model);
    assert!(
        store.stats().cached_bytes <= 512 << 10,
        "only the frames that the commit needed may be cached"
    );
    put_all(&mut store, [(&b"a"[..], &b"1"[..])]);
    store.check().unwrap();
}

/// Uses a real file system, where allocation, truncation and renaming are not simulated.
#[test]
fn store_round_trips_on_real_disk() {
    let directory = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(directory.path()).unwrap());
    let model: Model = random_entries(500, 24, 3_000, 14).into_iter().collect();
    for round in 0..3 {
        let mut store = Store::open(&disk, FILE, StoreOptions::default()).unwrap();
        if round > 0 {
            assert_matches_model(&store.snapshot(), &model);
            let mut txn = store.begin();
            txn.clear(T).unwrap();
            txn.commit().unwrap();
            (0..3).for_each(|_| checkpoint(&mut store).unwrap());
            let len = disk.open(FILE).unwrap().len().unwrap();
            assert_eq!(len, store.stats().file_bytes);
            assert!(len < 64 << 10, "the file was only truncated to {len}");
        }
        put_all(&mut store, model.iter().map(|(key, value)| (&key[..], &value[..])));
        checkpoint(&mut store).unwrap();
        store.check().unwrap();
    }
}

#[test]
fn sorted_load_fills_pages() {
    let mut store = open(&MemDisk::new()).unwrap();
    for nth in 0..2_000_u32 {
        put_all(&mut store, [(&nth.to_be_bytes()[..], &[7; 100][..])]);
    }
    let report = store.check().unwrap();
    let fill = report.node_used_bytes as f64 / report.node_bytes as f64;
    assert!(fill > 0.95, "{fill}");
}

#[test]
fn deletes_merge_nodes() {
    let mut store = open(&MemDisk::new()).unwrap();
    let entries = random_entries(2_000, 16, 100, 8);
    put_all(&mut store, entries.iter().map(|(key, value)| (&key[..], &value[..])));
    let before = store.check().unwrap();
    let mut txn = store.begin();
    entries[..1_800].iter().for_each(|(key, _)| assert!(txn.delete(T, key).unwrap()));
    txn.commit().unwrap();
    let after = store.check().unwrap();
    assert!(after.leaves * 4 < before.leaves, "{} of {}", after.leaves, before.leaves);
}

#[test]
fn ranges_run_from_any_bound_in_both_directions() {
    let mut store = open(&MemDisk::new()).unwrap();
    let key = |nth: usize| format!("{nth:04}");
    // Even numbers are keys; odd numbers are bounds between them.
    let keys: Vec<String> = (0..1_000).step_by(2).map(key).collect();
    put_all(&mut store, keys.iter().map(|key| (key.as_bytes(), &[1; 50][..])));
    let snapshot = store.snapshot();
    for (low, high) in [(0, 998), (1, 997), (17, 18), (18, 18), (500, 480), (0, 1), (997, 1_200)] {
        let bound = |nth: usize, kind: u8| match kind {
            0 => Bound::Unbounded,
            1 => Bound::Included(bytes(&key(nth))),
            _ => Bound::Excluded(bytes(&key(nth))),
        };
        for kinds in 0..9 {
            let bounds = Bounds { start: bound(low, kinds / 3), end: bound(high, kinds % 3) };
            let is_inside = |key: &&String| {
                let (low, high) = (cmp(key, &bounds.start), cmp(key, &bounds.end));
                low.is_none_or(|(order, included)| order.is_gt() || included && order.is_eq())
                    && high
                        .is_none_or(|(order, included)| order.is_lt() || included && order.is_eq())
            };
            let expected: Vec<&String> = keys.iter().filter(is_inside).collect();
            let forward = snapshot.range(T, bounds.clone()).keys().map(Result::unwrap);
            assert!(forward.eq(expected.iter().map(|key| bytes(key))), "{bounds:?}");
            let backward = snapshot.range(T, bounds.clone()).rev().map(Result::unwrap);
            assert!(
                backward
                    .eq(expected.iter().rev().map(|key| (bytes(key), Bytes::from(vec![1; 50]))))
            );
            // Iterating from both ends alternately yields each key once.
            let mut both = snapshot.range(T, bounds).keys();
            let mut yielded = 0;
            while let Some(key) = if yielded % 3 == 0 { both.next_back() } else { both.next() } {
                key.unwrap();
                yielded += 1;
            }
            assert!(
                yielded == expected.len() && both.next().is_none() && both.next_back().is_none()
            );
        }
    }
}

fn cmp(key: &str, bound: &Bound<Bytes>) -> Option<(std::cmp::Ordering, bool)> {
    match bound {
        Bound::Unbounded => None,
        Bound::Included(bound) => Some((key.as_bytes().cmp(bound), true)),
        Bound::Excluded(bound) => Some((key.as_bytes().cmp(bound), false)),
    }
}

#[test]
fn key_scan_reads_no_values() {
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    put_all(
        &mut store,
        (0..20_u8)
            .map(|nth| ([nth], vec![nth; 50_000]))
            .collect::<Vec<_>>()
            .iter()
            .map(|(k, v)| (&k[..], &v[..])),
    );
    checkpoint(&mut store).unwrap();
    drop(store);
    let snapshot = open(&disk).unwrap().snapshot();
    let calls = disk.calls();
    let mut range = snapshot.range(T, Bounds::ALL);
    let first = range.visit(|entry| ControlFlow::Break((entry.key.to_vec(), entry.value_len())));
    assert_eq!(first.unwrap(), Some((vec![0], 50_000)));
    assert_eq!(range.keys().count(), 19);
    assert!(disk.calls() - calls <= 3, "a root and two leaves at most");
}

#[test]
fn transaction_reads_own_writes_and_rolls_back_on_drop() {
    let mut store = open(&MemDisk::new()).unwrap();
    put_all(&mut store, [(&b"a"[..], &b"1"[..]), (b"b", b"2")]);
    let before = (store.stats(), contents(&store.snapshot()).unwrap());

    let mut txn = store.begin();
    txn.put(T, b"c", &[3; 9_000]).unwrap();
    assert!(txn.delete(T, b"a").unwrap());
    txn.put(U, b"x", b"y").unwrap();
    assert_eq!(txn.get(T, b"a").unwrap(), None);
    assert_eq!(txn.get(U, b"x").unwrap().unwrap(), "y");
    assert_eq!(txn.len(T).unwrap(), 2);
    let keys: Vec<_> = txn.range(T, Bounds::ALL).unwrap().keys().map(Result::unwrap).collect();
    assert_eq!(keys, ["b", "c"]);
    drop(txn);

    store.check().unwrap();
    assert_eq!(contents(&store.snapshot()).unwrap(), before.1);
    assert_eq!(store.stats().txn, before.0.txn);
    assert_eq!(store.stats().live_bytes, before.0.live_bytes);
    assert_eq!(
        store.begin().commit().unwrap(),
        before.0.txn,
        "an empty commit must not advance the transaction number"
    );
}

#[test]
fn read_value_is_unaffected_by_later_edit() {
    let mut store = open(&MemDisk::new()).unwrap();
    let mut txn = store.begin();
    txn.put(T, b"a", b"old").unwrap();
    let old = txn.get(T, b"a").unwrap().unwrap();
    txn.put(T, b"a", b"new").unwrap();
    assert_eq!(old, "old");
    assert_eq!(txn.get(T, b"a").unwrap().unwrap(), "new");
}

#[test]
fn trees_are_independent_and_freed_when_empty() {
    let mut store = open(&MemDisk::new()).unwrap();
    let mut txn = store.begin();
    for nth in 0..500_u32 {
        txn.put(T, &nth.to_be_bytes(), &[1; 40]).unwrap();
        txn.put(U, &nth.to_be_bytes(), &[2; 2_000]).unwrap();
    }
    txn.commit().unwrap();
    assert_eq!(store.check().unwrap().entries, 1_000);

    let mut txn = store.begin();
    let bounds = Bounds { start: Bound::Included(bytes("\0\0\0\x10")), end: Bound::Unbounded };
    assert_eq!(txn.delete_range(T, bounds).unwrap(), 484);
    txn.clear(U).unwrap();
    txn.commit().unwrap();
    let report = store.check().unwrap();
    assert_eq!((report.entries, report.values), (16, 0));
    assert_eq!(store.snapshot().len(U), 0);
    assert_eq!(store.snapshot().get(U, b"\0\0\0\0").unwrap(), None);

    let mut txn = store.begin();
    txn.clear(TreeId::new(9)).unwrap();
    assert_eq!(txn.delete_range(T, Bounds::ALL).unwrap(), 16);
    txn.commit().unwrap();
    assert_eq!(store.check().unwrap(), Default::default());
}

#[test]
fn metadata_commits_atomically_and_persists() {
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    let mut txn = store.begin();
    txn.put(T, b"a", b"1").unwrap();
    txn.set_metadata([7; METADATA_BYTES]);
    let seen = *txn.metadata();
    txn.commit().unwrap();
    assert_eq!(seen, [7; METADATA_BYTES], "a transaction sees its own metadata");
    let mut txn = store.begin();
    txn.set_metadata([8; METADATA_BYTES]);
    drop(txn);
    assert_eq!(store.snapshot().metadata(), &[7; METADATA_BYTES]);
    let mut txn = store.begin();
    txn.set_metadata([9; METADATA_BYTES]);
    assert_eq!(txn.commit().unwrap(), 2, "a metadata-only change must commit");
    checkpoint(&mut store).unwrap();
    drop(store);
    assert_eq!(open(&disk).unwrap().snapshot().metadata(), &[9; METADATA_BYTES]);
}

#[test]
fn head_of_large_value_is_read_without_body() {
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    let mut txn = store.begin();
    txn.put_parts(T, b"long", b"head", &[1; 50_000]).unwrap();
    txn.put_parts(T, b"short", b"head", b"body").unwrap();
    txn.commit().unwrap();
    checkpoint(&mut store).unwrap();
    drop(store);

    let mut store = open(&disk).unwrap();
    store.check().unwrap();
    let snapshot = store.snapshot();
    let stored = snapshot.get_stored(T, b"short").unwrap().unwrap();
    assert_eq!((&stored.head[..], &stored.body[..]), (&b"headbody"[..], &b""[..]));
    let stored = snapshot.get_stored(T, b"long").unwrap().unwrap();
    assert_eq!((&stored.head[..], &stored.body[..]), (&b"head"[..], &[1; 50_000][..]));
    assert_eq!(stored.into_bytes(), [&b"head"[..], &[1; 50_000]].concat());
    drop(store);

    let snapshot = open(&disk).unwrap().snapshot();
    let calls = disk.calls();
    let mut heads = Vec::new();
    let seen = snapshot.range(T, Bounds::ALL).visit(|entry| {
        heads.push((entry.head().to_vec(), entry.value_len()));
        ControlFlow::<()>::Continue(())
    });
    assert_eq!(seen.unwrap(), None);
    assert_eq!(heads, [(b"head".to_vec(), 50_004), (b"headbody".to_vec(), 8)]);
    assert_eq!(disk.calls() - calls, 1, "only the leaf may be read");
}

#[test]
fn uncached_scan_does_not_fill_the_cache() {
    let disk = MemDisk::new();
    let reopened = || {
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        Store::open(&shared, FILE, StoreOptions { cache_bytes: 64 << 20 }).unwrap()
    };
    let mut store = reopened();
    let mut model: Model = random_entries(20_000, 24, 150, 17).into_iter().collect();
    model.insert(b"large".to_vec(), vec![7; 3 << 20]);
    put_all(&mut store, model.iter().map(|(key, value)| (&key[..], &value[..])));
    checkpoint(&mut store).unwrap();
    drop(store);

    let store = reopened();
    assert_matches_model(&store.snapshot().uncached(), &model);
    let backwards = store.snapshot().uncached().range(T, Bounds::ALL).rev();
    assert_eq!(backwards.count(), model.len());
    let cached_after_scans = store.stats().cached_bytes;
    assert!(cached_after_scans < 512 << 10, "only branches may be cached: {cached_after_scans}");
    assert_matches_model(&store.snapshot(), &model);
    let warm = store.stats().cached_bytes;
    assert!(warm > 3 << 20, "{warm}");
    assert_matches_model(&store.snapshot().uncached(), &model);
    assert_eq!(store.stats().cached_bytes, warm);
}
