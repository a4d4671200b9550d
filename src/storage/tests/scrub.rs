//! Tests that the scrub finds corruption on disk, even in pages that are cached, with any step size, and that it
//! reports none under concurrent writes.

use std::collections::BTreeSet;

use super::*;
use crate::storage::pages::page::PAGE_BYTES;
use crate::storage::verify::scrub::{Scrub, ScrubReport};

/// Creates a durable store with two trees that have leaves, branches and overflow pages.
fn populated_store(disk: &MemDisk) -> Store {
    let mut store = open(disk).unwrap();
    let rng = &mut rng(31);
    let mut txn = store.begin();
    for nth in 0..600_u32 {
        let len = if nth % 40 == 0 { 9_000 } else { 200 };
        let (key, value) = (random_bytes(rng, 40), random_bytes(rng, len));
        txn.put(if nth % 3 == 0 { U } else { T }, &key, &value).unwrap();
    }
    txn.commit().unwrap();
    checkpoint(&mut store).unwrap();
    store
}

/// Runs a full pass in steps of `step_bytes`. Returns the bytes read and the corrupt pages.
fn run_pass(store: &Store, step_bytes: u64) -> (u64, BTreeSet<u64>) {
    let mut scrub = Scrub::default();
    let (mut read_bytes, mut corrupt) = (0, BTreeSet::new());
    for _ in 0..100_000 {
        let report: ScrubReport = scrub.step(&store.snapshot(), step_bytes);
        read_bytes += report.read_bytes;
        for corruption in report.damages {
            assert!(corruption.error.is_corrupt() && corruption.tree.is_some(), "{corruption:?}");
            corrupt.insert(corruption.page);
        }
        if report.is_pass_done {
            return (read_bytes, corrupt);
        }
    }
    panic!("the scrub pass did not finish");
}

#[test]
fn single_step_reads_every_live_page_once() {
    let store = populated_store(&MemDisk::new());
    let report = { populated_store(&MemDisk::new()).check().unwrap() };
    let (read_bytes, corrupt) = run_pass(&store, u64::MAX);
    let values_bytes = report.values * 9_000_u64.next_multiple_of(PAGE_BYTES as u64);
    assert_eq!(read_bytes, report.node_bytes + values_bytes);
    assert!(report.branches > 1 && report.values == 15 && corrupt.is_empty());
}

#[test]
fn short_steps_have_bounded_read_overhead() {
    let store = populated_store(&MemDisk::new());
    let (once, _) = run_pass(&store, u64::MAX);
    for step_bytes in [1, 5_000, 20_000, 100_000] {
        let (read_bytes, corrupt) = run_pass(&store, step_bytes);
        assert!(read_bytes >= once && corrupt.is_empty(), "{read_bytes} in steps of {step_bytes}");
        // A step reads a path and at least one leaf or value.
        assert!(read_bytes <= 5 * once, "{read_bytes} in steps of {step_bytes}");
    }
}

#[test]
fn scrub_detects_bit_flips_in_cached_pages() {
    let disk = MemDisk::new();
    let store = populated_store(&disk);
    let len = disk.contents()[FILE].len();
    let rng = &mut rng(32);
    let mut found = BTreeSet::new();
    for page in 2..len / PAGE_BYTES {
        let (byte, bit) =
            (page * PAGE_BYTES + rng.random_range(0..PAGE_BYTES), rng.random_range(0..8));
        disk.flip_bit(FILE, byte as u64, bit);
        let (_, corrupt) = run_pass(&store, 50_000);
        assert!(corrupt.len() <= 1, "{corrupt:?}");
        found.extend(corrupt);
        disk.flip_bit(FILE, byte as u64, bit);
    }
    let report = { populated_store(&MemDisk::new()).check().unwrap() };
    assert_eq!(found.len() as u64, report.leaves + report.branches + report.values);
    assert!(run_pass(&store, 50_000).1.is_empty());
}

#[test]
fn scrub_continues_past_corruption_with_any_step_size() {
    let disk = MemDisk::new();
    let store = populated_store(&disk);
    let pages = disk.contents()[FILE].len() / PAGE_BYTES;
    (2..pages).step_by(7).for_each(|page| disk.flip_bit(FILE, (page * PAGE_BYTES) as u64 + 9, 0));
    let (_, corrupt) = run_pass(&store, 10_000);
    assert!(corrupt.len() > 5, "{corrupt:?}");
    assert_eq!(corrupt, run_pass(&store, u64::MAX).1);
}

#[test]
fn scrub_finishes_cleanly_under_concurrent_writes() {
    let disk = MemDisk::new();
    let mut store = populated_store(&disk);
    let (mut scrub, rng) = (Scrub::default(), &mut rng(33));
    for round in 0..1_000_u32 {
        let report = scrub.step(&store.snapshot(), 20_000);
        assert!(report.damages.is_empty(), "{:?}", report.damages);
        if report.is_pass_done {
            assert!(round > 5, "the pass must take several steps");
            return;
        }
        let mut txn = store.begin();
        if round % 7 == 6 {
            txn.clear(T).unwrap();
        }
        for _ in 0..20 {
            txn.put(T, &random_bytes(rng, 40), &[7; 200]).unwrap();
        }
        txn.commit().unwrap();
        checkpoint(&mut store).unwrap();
    }
    panic!("the scrub pass did not finish");
}
