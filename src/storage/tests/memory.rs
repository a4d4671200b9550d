//! The memory of a store stays near the size of its cache, whatever its writer and its readers do.

use super::*;
use crate::storage::disk::PowerCut;

/// Twice the cache of [`open`].
const MAX_CACHED_BYTES: u64 = 512 << 10;

/// Returns entries of about 5 MB. One value in fifty is large.
fn entries(round: u8) -> Model {
    let value = |number: u32| vec![round; if number.is_multiple_of(50) { 9_000 } else { 300 }];
    (0..10_000_u32).map(|number| (number.to_be_bytes().to_vec(), value(number))).collect()
}

fn put_model(store: &mut Store, model: &Model) {
    put_all(store, model.iter().map(|(key, value)| (&key[..], &value[..])));
}

#[test]
fn large_transaction_spills_and_survives_a_restart() {
    let (disk, mut model) = (MemDisk::new(), entries(1));
    let mut store = open(&disk).unwrap();
    let mut txn = store.begin();
    for (key, value) in &model {
        txn.put(T, key, value).unwrap();
    }
    // These edit, discard and read spilled pages.
    for (number, key) in entries(1).into_keys().enumerate().step_by(25) {
        assert_eq!(txn.get(T, &key).unwrap().unwrap(), model[&key]);
        if number % 100 == 0 {
            assert!(txn.delete(T, &key).unwrap() && model.remove(&key).is_some());
        } else {
            txn.put(T, &key, b"new").unwrap();
            model.insert(key, b"new".to_vec());
        }
    }
    txn.commit().unwrap();
    assert_matches_model(&store.snapshot(), &model);
    let pending = store.begin_checkpoint().unwrap().unwrap();
    assert!(pending.len_bytes() < MAX_CACHED_BYTES, "{} bytes were in memory", pending.len_bytes());
    store.finish_checkpoint(pending.write()).unwrap();
    drop(store);
    let mut store = open(&disk.crash(PowerCut::KeepNone)).unwrap();
    assert_matches_model(&store.snapshot(), &model);
    store.check().unwrap();
}

#[test]
fn rollback_frees_spilled_pages() {
    let mut store = open(&MemDisk::new()).unwrap();
    put_model(&mut store, &entries(1));
    let live_bytes = store.stats().live_bytes;
    let mut txn = store.begin();
    for (key, value) in &entries(2) {
        txn.put(T, key, value).unwrap();
    }
    drop(txn);
    assert_eq!(store.stats().live_bytes, live_bytes);
    assert_matches_model(&store.snapshot(), &entries(1));
}

#[test]
fn checkpoint_that_began_earlier_keeps_spilled_pages() {
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    put_all(&mut store, [(&[0_u8; 4][..], &b"first"[..])]);
    let earlier = store.begin_checkpoint().unwrap().unwrap();
    put_model(&mut store, &entries(1));
    store.finish_checkpoint(earlier.write()).unwrap();
    assert_matches_model(&store.snapshot(), &entries(1));
}

#[test]
fn transaction_stays_in_memory_on_a_full_disk() {
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    disk.set_capacity(Some(1 << 20));
    put_model(&mut store, &entries(1));
    assert_matches_model(&store.snapshot(), &entries(1));
    disk.set_capacity(None);
    checkpoint(&mut store).unwrap();
    drop(store);
    assert_matches_model(&open(&disk.restart_process()).unwrap().snapshot(), &entries(1));
}

#[test]
fn pages_that_only_snapshots_see_leave_the_memory() {
    let mut store = open(&MemDisk::new()).unwrap();
    let version = |round: u8| -> Model {
        let sizes = [1_000, 1_000, 1_000, 1_000, 1_000, 20_000];
        (0..).zip(sizes).map(|(key, len)| (vec![key], vec![round; len])).collect()
    };
    let mut snapshots = Vec::new();
    for round in 0..200 {
        put_model(&mut store, &version(round));
        snapshots.push(store.snapshot());
        if store.dirty_bytes() >= MAX_CACHED_BYTES / 4 {
            checkpoint(&mut store).unwrap();
        }
    }
    let held =
        store.freemap().held_extents().filter(|&page| store.pager.cache().is_unwritten(page));
    let unwritten_bytes: usize = held.map(|page| page.len_bytes()).sum();
    assert!((unwritten_bytes as u64) < MAX_CACHED_BYTES / 2, "{unwritten_bytes}");
    for (round, snapshot) in (0..).zip(&snapshots) {
        assert_matches_model(snapshot, &version(round));
    }
}
