//! Tests of compaction interleaved with commits, snapshots, checkpoints and crashes.

use std::ops::Range;

use super::*;
use crate::storage::disk::{Calls, Fault, PowerCut};
use crate::storage::pages::page::PAGE_BYTES;
use crate::storage::store::compact::{CompactProgress, STEP_PAGES};

/// More steps than any compaction here needs.
const MAX_STEPS: u32 = 20_000;

fn key(nth: u32) -> Vec<u8> {
    // The keys are scattered over the tree and vary in length.
    let spread = nth.wrapping_mul(0x9e37_79b1).to_be_bytes();
    [&spread[..], &b"................"[..nth as usize % 16]].concat()
}

fn value(rng: &mut StdRng, len: Range<usize>) -> Vec<u8> {
    let len = rng.random_range(len);
    random_bytes(rng, len)
}

/// Puts `keys` keys in scattered order and makes them durable.
fn load(store: &mut Store, rng: &mut StdRng, keys: u32, len: Range<usize>) -> Model {
    let model: Model = (0..keys).map(|nth| (key(nth), value(rng, len.clone()))).collect();
    for part in (0..keys).collect::<Vec<_>>().chunks(2_000) {
        let mut txn = store.begin();
        part.iter().for_each(|&nth| assert!(!txn.put(T, &key(nth), &model[&key(nth)]).unwrap()));
        txn.commit().unwrap();
    }
    checkpoint(store).unwrap();
    model
}

fn delete(store: &mut Store, model: &mut Model, removed: &[Vec<u8>]) {
    for part in removed.chunks(100) {
        let mut txn = store.begin();
        part.iter().for_each(|key| assert!(txn.delete(T, key).unwrap()));
        txn.commit().unwrap();
    }
    removed.iter().for_each(|key| assert!(model.remove(key).is_some()));
    checkpoint(store).unwrap();
}

fn every_other_key(model: &Model) -> Vec<Vec<u8>> {
    model.keys().step_by(2).cloned().collect()
}

/// Runs one compaction to completion, calling `after_step` after each step. Returns the number of checkpoints that it
/// needed.
pub(super) fn compact(store: &mut Store, mut after_step: impl FnMut(&mut Store)) -> u32 {
    let mut checkpoints = 0;
    for _ in 0..MAX_STEPS {
        let progress = store.compact_step(STEP_PAGES).unwrap();
        after_step(store);
        match progress {
            CompactProgress::Stepped => {}
            CompactProgress::NeedsCheckpoint => {
                checkpoint(store).unwrap();
                checkpoints += 1;
            }
            CompactProgress::Done => return checkpoints,
        }
    }
    panic!("compaction did not finish in {MAX_STEPS} steps: {:?}", store.stats());
}

fn data_bytes(model: &Model) -> u64 {
    model.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
}

/// Asserts that the file is at most a quarter larger than the data. First runs a non-empty checkpoint, which truncates
/// what the previous one freed.
fn assert_compact(store: &mut Store, model: &Model, context: &str) {
    put_all(store, [(&b"last"[..], &b""[..])]);
    checkpoint(store).unwrap();
    let (file, data) = (store.stats().file_bytes, data_bytes(model));
    assert!(file * 4 <= data * 5, "{context}: {file} bytes for {data}: {:?}", store.stats());
    store.check().unwrap();
}

#[test]
fn compaction_leaves_at_most_a_quarter_overhead() {
    for seed in test_size(2, 0)..3 {
        let rng = &mut rng(41 + seed);
        let mut store = open(&MemDisk::new()).unwrap();
        let mut model = load(&mut store, rng, 40_000, 100..200);
        let mut removed: Vec<Vec<u8>> = match seed {
            0 => every_other_key(&model),
            1 => model.keys().skip(5_000).take(10_000).cloned().collect(),
            _ => model.keys().filter(|_| rng.random()).cloned().collect(),
        };
        // Shuffle, so that each commit rewrites leaves all over the tree and the file grows.
        for at in (1..removed.len()).rev() {
            removed.swap(at, rng.random_range(0..=at));
        }
        delete(&mut store, &mut model, &removed);
        let before = store.stats();
        compact(&mut store, |_| {});
        assert_matches_model(&store.snapshot(), &model);
        let context = format!("seed {seed}, before {before:?}");
        assert_compact(&mut store, &model, &context);
        assert!(!store.wants_compaction(), "{context}");
    }
}

#[test]
fn compaction_interleaves_with_writes_snapshots_and_checkpoints() {
    let rng = &mut rng(44);
    let mut store = open(&MemDisk::new()).unwrap();
    let mut model = load(&mut store, rng, 40_000, 50..250);
    let removed = every_other_key(&model);
    delete(&mut store, &mut model, &removed);
    let mut held: Vec<(Snapshot, Model)> = Vec::new();
    let mut round = 0;
    let mut in_flight = None;
    let mut after_step = |store: &mut Store| {
        round += 1;
        let mut txn = store.begin();
        for _ in 0..4 {
            let key = key(rng.random_range(0..21_000));
            if rng.random_range(0..4) == 0 {
                assert_eq!(txn.delete(T, &key).unwrap(), model.remove(&key).is_some());
            } else {
                let value = value(rng, 50..250);
                txn.put(T, &key, &value).unwrap();
                model.insert(key, value);
            }
        }
        txn.commit().unwrap();
        if round % 10 == 0 {
            store.check().unwrap();
            assert_matches_model(&store.snapshot(), &model);
            held.push((store.snapshot(), model.clone()));
        }
        if held.len() > 2 {
            let (snapshot, model) = held.swap_remove(rng.random_range(0..held.len()));
            assert_matches_model(&snapshot, &model);
        }
        // Some checkpoints stay in flight across compaction steps.
        if round % 7 == 0 {
            in_flight = store.begin_checkpoint().unwrap();
        } else if let Some(checkpoint) = in_flight.take() {
            store.finish_checkpoint(checkpoint.write()).unwrap();
        }
    };
    for step in 0.. {
        assert!(step < MAX_STEPS, "{:?}", store.stats());
        let progress = store.compact_step(STEP_PAGES).unwrap();
        after_step(&mut store);
        if progress == CompactProgress::Done {
            break;
        }
    }
    if let Some(checkpoint) = in_flight {
        store.finish_checkpoint(checkpoint.write()).unwrap();
    }
    held.iter().for_each(|(snapshot, model)| assert_matches_model(snapshot, model));
    held.clear();
    assert_matches_model(&store.snapshot(), &model);
    compact(&mut store, |_| {});
    assert_matches_model(&store.snapshot(), &model);
    store.check().unwrap();
    let stats = store.stats();
    assert!(stats.file_bytes <= 2 * data_bytes(&model), "{stats:?}");
}

#[test]
fn large_values_move_into_free_runs() {
    let rng = &mut rng(45);
    let mut store = open(&MemDisk::new()).unwrap();
    let mut model = load(&mut store, rng, 1_000, 7_000..30_000);
    let removed = every_other_key(&model);
    delete(&mut store, &mut model, &removed);
    compact(&mut store, |_| {});
    assert_matches_model(&store.snapshot(), &model);
    assert_compact(&mut store, &model, "large values");
}

/// Values whose lengths differ by two orders of magnitude leave free runs that few other values fit.
#[test]
fn mixed_value_sizes_leave_at_most_a_quarter_overhead() {
    let cases = [(2, 200..30_000), (1, 5_000..30_000), (3, 200..12_000), (4, 4_000..9_000)];
    for (seed, lens) in cases.into_iter().take(test_size(1, 4)) {
        println!("seed {seed}, values of {lens:?} bytes");
        let rng = &mut rng(seed);
        let mut store = open(&MemDisk::new()).unwrap();
        let mut model = load(&mut store, rng, 1_500, lens.clone());
        for _ in 0..25 {
            let mut txn = store.begin();
            for _ in 0..100 {
                let (key, value) = (key(rng.random_range(0..1_500)), value(rng, lens.clone()));
                txn.put(T, &key, &value).unwrap();
                model.insert(key, value);
            }
            txn.commit().unwrap();
            checkpoint(&mut store).unwrap();
        }
        let removed: Vec<Vec<u8>> =
            model.keys().filter(|_| rng.random_range(0..3) > 0).cloned().collect();
        delete(&mut store, &mut model, &removed);
        compact(&mut store, |_| {});
        assert_matches_model(&store.snapshot(), &model);
        store.check().unwrap();
        let stats = store.stats();
        assert!(stats.file_bytes * 4 <= stats.live_bytes * 5, "seed {seed}: {stats:?}");
    }
}

#[test]
fn step_respects_page_budget() {
    let rng = &mut rng(46);
    let mut store = open(&MemDisk::new()).unwrap();
    let mut model = load(&mut store, rng, 40_000, 100..200);
    let removed = every_other_key(&model);
    delete(&mut store, &mut model, &removed);
    for _ in 0..MAX_STEPS {
        let dirty = store.stats().dirty_bytes;
        let progress = store.compact_step(16).unwrap();
        let written = store.stats().dirty_bytes.saturating_sub(dirty) / PAGE_BYTES as u64;
        assert!(written <= 16 + 6, "{written} pages");
        match progress {
            CompactProgress::Stepped => {}
            CompactProgress::NeedsCheckpoint => checkpoint(&mut store).unwrap(),
            CompactProgress::Done => return assert_matches_model(&store.snapshot(), &model),
        }
    }
    panic!("compaction did not finish in {MAX_STEPS} steps: {:?}", store.stats());
}

#[test]
fn compacting_an_already_compact_store_commits_nothing() {
    let rng = &mut rng(47);
    let mut store = open(&MemDisk::new()).unwrap();
    let mut model = load(&mut store, rng, 40_000, 100..200);
    let removed = every_other_key(&model);
    delete(&mut store, &mut model, &removed);
    assert!(store.wants_compaction(), "{:?}", store.stats());
    compact(&mut store, |_| {});
    put_all(&mut store, [(&b"last"[..], &b""[..])]);
    checkpoint(&mut store).unwrap();
    let txn = store.stats().txn;
    compact(&mut store, |_| {});
    assert_eq!(store.stats().txn, txn, "nothing may be committed");
    let empty = &mut open(&MemDisk::new()).unwrap();
    compact(empty, |_| {});
    assert_eq!(empty.stats().txn, 0);
}

#[test]
fn compaction_finishes_despite_held_snapshot() {
    let rng = &mut rng(48);
    let mut store = open(&MemDisk::new()).unwrap();
    let mut model = load(&mut store, rng, 40_000, 100..200);
    let removed = every_other_key(&model);
    delete(&mut store, &mut model, &removed);
    let held = store.snapshot();
    let before = store.stats().file_bytes;
    let checkpoints = compact(&mut store, |_| {});
    assert!(checkpoints < 30, "{checkpoints}");
    assert!(store.stats().file_bytes <= before * 5 / 4, "{:?}", store.stats());
    assert_matches_model(&held, &model);
    drop(held);
    checkpoint(&mut store).unwrap();
    compact(&mut store, |_| {});
    assert_matches_model(&store.snapshot(), &model);
    assert_compact(&mut store, &model, "after the snapshot was dropped");
}

/// Returns the disk image of a store in which half of 3,000 entries were deleted, and the remaining entries.
fn half_deleted_store(seed: u64) -> (BTreeMap<String, Vec<u8>>, Model) {
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    let mut model = load(&mut store, &mut rng(seed), 3_000, 100..2_000);
    let removed = every_other_key(&model);
    delete(&mut store, &mut model, &removed);
    (disk.contents(), model)
}

#[test]
fn power_cut_during_compaction_keeps_durable_data() {
    let (image, model) = half_deleted_store(49);
    for cut in (0..).step_by(test_size(3, 1)) {
        // Cut the power after a step, or at one of the checkpoints' disk calls.
        for at_call in [false, true] {
            let disk = MemDisk::from_contents(image.clone());
            let mut store = open(&disk).unwrap();
            if at_call {
                disk.cut_power_after(4 * cut);
            }
            let mut steps = 0;
            let mut is_finished = false;
            while at_call || steps < cut {
                steps += 1;
                is_finished = match store.compact_step(STEP_PAGES) {
                    Ok(CompactProgress::Done) => true,
                    Ok(CompactProgress::Stepped) => false,
                    Ok(CompactProgress::NeedsCheckpoint) => checkpoint(&mut store).is_err(),
                    Err(_) => true,
                };
                if is_finished {
                    break;
                }
            }
            let image = disk.crash(PowerCut::ByChance(&mut rng(cut)));
            let mut store = open(&image).unwrap();
            assert_matches_model(&store.snapshot(), &model);
            store.check().unwrap();
            if is_finished && !at_call {
                assert!(cut > 10, "{cut} steps");
                return;
            }
        }
    }
}

#[test]
fn read_error_rolls_back_step_and_retry_succeeds() {
    let (image, model) = half_deleted_store(50);
    for nth in (0..).step_by(61) {
        let disk = MemDisk::from_contents(image.clone());
        let mut store = open(&disk).unwrap(); // nothing is cached
        disk.fail(Calls::Read, nth, Fault::Error(std::io::ErrorKind::Other));
        let failed_after = loop {
            let txn = store.stats().txn;
            match store.compact_step(STEP_PAGES) {
                Ok(CompactProgress::Stepped) => {}
                // A checkpoint reads too. Whether it or a step hits the fault depends on what is cached.
                Ok(CompactProgress::NeedsCheckpoint) => {
                    checkpoint(&mut store).or_else(|_| checkpoint(&mut store)).unwrap();
                }
                Ok(CompactProgress::Done) => break None,
                Err(_) => break Some(txn),
            }
        };
        let Some(txn) = failed_after else {
            if disk.faults_left() == 0 {
                continue;
            }
            assert!(nth > 300, "{nth} reads");
            return;
        };
        assert_eq!(store.stats().txn, txn);
        assert!(!store.is_compacting());
        store.check().unwrap();
        compact(&mut store, |_| {});
        assert_matches_model(&store.snapshot(), &model);
        let stats = store.stats();
        assert!(stats.file_bytes * 4 <= stats.live_bytes * 5, "read {nth}: {stats:?}");
    }
}

#[test]
fn sliding_window_does_not_trigger_compaction() {
    const KEPT: u32 = 20_000;
    let rng = &mut rng(48);
    let mut store = open(&MemDisk::new()).unwrap();
    load(&mut store, rng, KEPT, 100..200);
    compact(&mut store, |_| {});
    for from in (KEPT..4 * KEPT).step_by(500) {
        let mut txn = store.begin();
        for nth in from..from + 500 {
            assert!(!txn.put(T, &key(nth), &[1; 1_000]).unwrap());
            assert!(txn.delete(T, &key(nth - KEPT)).unwrap());
        }
        txn.commit().unwrap();
        checkpoint(&mut store).unwrap();
    }
    assert!(!store.wants_compaction(), "{:?}", store.stats());
    let mut model: Model = (3 * KEPT..4 * KEPT).map(|nth| (key(nth), vec![1; 1_000])).collect();
    assert_matches_model(&store.snapshot(), &model);
    let removed = every_other_key(&model);
    delete(&mut store, &mut model, &removed);
    assert!(store.wants_compaction(), "{:?}", store.stats());
}

#[test]
fn compaction_beside_inserts_leaves_no_pages_at_the_end() {
    let (rng, mut store) = (&mut rng(7), open(&MemDisk::new()).unwrap());
    let mut next = 0_u32;
    let mut append = |store: &mut Store, count: u32, len: usize| {
        let mut txn = store.begin();
        for number in next..next + count {
            txn.put(T, &number.to_be_bytes(), &random_bytes(rng, len)).unwrap();
        }
        txn.commit().unwrap();
        next += count;
    };
    append(&mut store, 300, 80_000);
    append(&mut store, 3_000, 1_800);
    checkpoint(&mut store).unwrap();
    let mut txn = store.begin();
    (0..300_u32).for_each(|number| assert!(txn.delete(T, &number.to_be_bytes()).unwrap()));
    txn.commit().unwrap();
    checkpoint(&mut store).unwrap();

    compact(&mut store, |store| append(store, 30, 1_800));
    let stats = store.stats();
    assert!(stats.file_bytes < stats.live_bytes * 5 / 4, "{stats:?}");
    store.check().unwrap();
}
