//! Fault injection tests: a power cut at every disk call, a failure of every call, and full disks.

use std::io;

use super::*;
use crate::storage::disk::{Calls, Fault, PowerCut};
use crate::storage::inspect::survey::survey;

/// The outcome of a workload.
struct WorkloadOutcome {
    /// The newest commit.
    committed: Model,
    /// The last checkpoint that was acknowledged.
    durable: Model,
    /// A checkpoint with an unknown outcome: it was being written when the disk failed.
    in_doubt: Option<Model>,
    /// The error that stopped the workload early.
    stopped_by: Option<StorageError>,
}

/// Alternates commits, checkpoints and uncached reads, with one more commit during each checkpoint. Ignores non-fatal
/// errors, as a caller of the store would.
fn run_workload(disk: &MemDisk) -> WorkloadOutcome {
    let mut outcome = WorkloadOutcome {
        committed: Model::new(),
        durable: Model::new(),
        in_doubt: None,
        stopped_by: None,
    };
    if let Err(error) = try_run_workload(disk, &mut outcome) {
        outcome.stopped_by = Some(error);
    }
    outcome
}

fn try_run_workload(disk: &MemDisk, outcome: &mut WorkloadOutcome) -> Result<(), StorageError> {
    let mut store = open(disk)?;
    let rng = &mut rng(21);
    for round in 0..6_u8 {
        commit_some(&mut store, outcome, rng, round)?;
        match store.begin_checkpoint()? {
            None => {}
            Some(checkpoint) => {
                let model = outcome.committed.clone();
                commit_some(&mut store, outcome, rng, round + 100)?;
                outcome.in_doubt = Some(model.clone());
                match store.finish_checkpoint(checkpoint.write()) {
                    Ok(_) => outcome.durable = model,
                    Err(error) if error.is_fatal() || !is_injected(&error) => return Err(error),
                    Err(_) => {}
                }
                outcome.in_doubt = None;
            }
        }
        if let Err(error) = store.check()
            && !is_injected(&error)
        {
            return Err(error);
        }
    }
    Ok(())
}

/// Runs one transaction. If a disk read fails, it is rolled back and the model is unchanged.
fn commit_some(
    store: &mut Store,
    outcome: &mut WorkloadOutcome,
    rng: &mut StdRng,
    round: u8,
) -> Result<(), StorageError> {
    let mut model = outcome.committed.clone();
    let mut txn = store.begin();
    let mut fill = || {
        for _ in 0..12 {
            let key = vec![rng.random_range(0..60); 30];
            let value = vec![round; [20, 500, 6_000][rng.random_range(0..3)]];
            txn.put(T, &key, &value)?;
            model.insert(key, value);
        }
        let removed = vec![rng.random_range(0..60); 30];
        txn.delete(T, &removed)?;
        model.remove(&removed);
        Ok(())
    };
    match fill().and_then(|()| txn.commit()) {
        Ok(_) => outcome.committed = model,
        Err(error) if is_injected(&error) => {}
        Err(error) => return Err(error),
    }
    assert_eq!(store.snapshot().len(T), outcome.committed.len() as u64);
    Ok(())
}

/// Returns whether this is an injected error, from which a caller can recover.
fn is_injected(error: &StorageError) -> bool {
    matches!(error, StorageError::Io { source, .. } if source.kind() == io::ErrorKind::Other)
}

/// Asserts that the store on `disk` opens, passes the check and contains the durable state.
#[track_caller]
fn assert_recovers(disk: &MemDisk, outcome: &WorkloadOutcome, context: &str) {
    let mut store = open(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
    store.check().unwrap_or_else(|error| panic!("{context}: {error}"));
    let found = contents(&store.snapshot()).unwrap();
    let is_expected = found == outcome.durable || outcome.in_doubt.as_ref() == Some(&found);
    assert!(is_expected, "{context}: neither the last durable root nor the one being written");
}

fn workload_calls() -> u64 {
    let disk = MemDisk::new();
    let outcome = run_workload(&disk);
    assert!(outcome.stopped_by.is_none() && !outcome.durable.is_empty());
    disk.calls()
}

#[test]
fn power_cut_at_any_call_keeps_last_durable_root() {
    for call in 0..workload_calls() {
        for seed in 0..super::test_size(3, 6) {
            let disk = MemDisk::new();
            disk.cut_power_after(call);
            let outcome = run_workload(&disk);
            let mut rng = rng(call * 1_000 + seed); // a different crash image for each call
            let cut = match seed {
                0 => PowerCut::KeepNone,
                1 => PowerCut::KeepAll,
                _ => PowerCut::ByChance(&mut rng),
            };
            assert_recovers(&disk.crash(cut), &outcome, &format!("call {call}, seed {seed}"));
        }
    }
}

#[test]
fn single_io_error_leaves_consistent_state() {
    for call in 0..workload_calls() {
        for fault in [Fault::Error(io::ErrorKind::Other), Fault::SyncForgets] {
            let context = format!("call {call}, {fault:?}");
            let disk = MemDisk::new();
            disk.fail(Calls::All, call, fault);
            let outcome = run_workload(&disk);
            if let Some(error) = &outcome.stopped_by {
                let failed_to_open = outcome.committed.is_empty();
                assert!(
                    error.is_fatal() || failed_to_open && is_injected(error),
                    "{context}: {error}"
                );
            }
            // Check the disk as the process left it, then again after a power cut.
            assert_recovers(&disk, &outcome, &context);
            let disk = disk.crash(PowerCut::ByChance(&mut rng(call)));
            assert_recovers(&disk, &outcome, &context);
        }
    }
}

#[test]
fn failed_sync_stops_checkpoints() {
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    put_all(&mut store, [(&b"a"[..], &b"1"[..])]);
    disk.fail(Calls::Sync, 0, Fault::SyncForgets);
    assert!(checkpoint(&mut store).unwrap_err().is_fatal());
    std::assert_matches!(checkpoint(&mut store), Err(StorageError::Stopped { .. }));
    put_all(&mut store, [(&b"a"[..], &b"2"[..])]);
    store.check().unwrap();
    assert_eq!(store.snapshot().get(T, b"a").unwrap().unwrap(), "2");
}

#[test]
fn open_persists_root_left_by_failed_sync() {
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    put_all(&mut store, [(&b"a"[..], &b"1"[..])]);
    checkpoint(&mut store).unwrap();
    put_all(&mut store, [(&b"a"[..], &b"2"[..])]);
    disk.fail(Calls::Sync, 1, Fault::SyncForgets); // the meta page's sync
    assert!(checkpoint(&mut store).unwrap_err().is_fatal());
    drop(store);
    // The OS returns the new meta page and considers it written.
    let visible = contents(&open(&disk).unwrap().snapshot()).unwrap();
    assert_eq!(visible[&b"a"[..]], b"2");
    let store = open(&disk.crash(PowerCut::KeepNone)).unwrap();
    assert_eq!(contents(&store.snapshot()).unwrap(), visible);
}

#[test]
fn open_persists_file_name_left_by_crashed_process() {
    let disk = MemDisk::new();
    disk.fail(Calls::Sync, 1, Fault::Error(io::ErrorKind::Other)); // the directory sync
    assert!(open(&disk).is_err_and(|error| is_injected(&error)));
    let mut store = open(&disk).unwrap();
    put_all(&mut store, [(&b"a"[..], &b"1"[..])]);
    checkpoint(&mut store).unwrap();
    let store = open(&disk.crash(PowerCut::KeepNone)).unwrap();
    assert_eq!(store.snapshot().get(T, b"a").unwrap().unwrap(), "1");
}

#[test]
fn interrupted_truncation_passes_offline_check() {
    for calls in 0.. {
        let disk = MemDisk::new();
        let mut store = open(&disk).unwrap();
        put_all(&mut store, [(&b"a"[..], &[1; 100_000][..]), (&b"b"[..], &[2; 100_000][..])]);
        checkpoint(&mut store).unwrap();
        let len = disk.contents()[FILE].len();
        let mut txn = store.begin();
        txn.clear(T).unwrap();
        txn.commit().unwrap();
        disk.cut_power_after(calls);
        // The first checkpoint writes the root that releases the pages; the next ones move the map and truncate.
        let is_done = checkpoint(&mut store).is_ok()
            && (0..4).all(|nth| {
                put_all(&mut store, [(&b"c"[..], &[nth][..])]);
                checkpoint(&mut store).is_ok()
            });
        let disk = disk.crash(PowerCut::KeepAll);
        let survey = survey(&(Arc::new(disk.clone()) as Arc<dyn Disk>), &|_, _| {}).unwrap();
        assert!(survey.findings.is_empty(), "call {calls}: {:?}", survey.findings);
        if is_done {
            assert!(disk.contents()[FILE].len() < len, "the file was not truncated");
            return;
        }
    }
}

#[test]
fn checkpoint_on_full_disk_changes_nothing_and_can_be_retried() {
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    put_all(&mut store, [(&b"a"[..], &b"1"[..])]);
    checkpoint(&mut store).unwrap();
    disk.set_capacity(Some(100_000));
    put_all(&mut store, [(&b"b"[..], &[2; 200_000][..])]);
    let before = disk.contents();
    let error = checkpoint(&mut store).unwrap_err();
    assert!(error.is_disk_full() && !error.is_fatal(), "{error}");
    assert_eq!(disk.contents(), before);
    store.check().unwrap();
    assert_eq!(store.stats().durable_txn, 1);
    assert_eq!(store.snapshot().get(T, b"b").unwrap().unwrap().len(), 200_000);

    disk.set_capacity(None);
    checkpoint(&mut store).unwrap();
    drop(store);
    let mut store = open(&disk.crash(PowerCut::KeepNone)).unwrap();
    store.check().unwrap();
    assert_eq!(store.snapshot().len(T), 2);
}

#[test]
fn read_error_rolls_back_transaction_and_retry_succeeds() {
    let (disk, model) = populated_disk();
    let key = model.keys().nth(100).unwrap();
    for nth in 0.. {
        let mut store = open(&disk).unwrap(); // nothing is cached
        disk.fail(Calls::Read, nth, Fault::Error(io::ErrorKind::Other));
        let mut write = || {
            let mut txn = store.begin();
            txn.put(T, key, b"new")?;
            txn.delete_range(T, Bounds::ALL)?;
            txn.put(T, b"only", &[1; 10_000])?;
            txn.commit()
        };
        let Err(error) = write() else {
            assert!(nth > 5, "{nth} reads");
            break;
        };
        assert!(is_injected(&error), "{error}");
        store.check().unwrap();
        assert_matches_model(&store.snapshot(), &model);
        let mut txn = store.begin();
        txn.clear(T).unwrap();
        txn.put(T, b"only", b"").unwrap();
        txn.commit().unwrap();
        store.check().unwrap();
        assert_eq!(store.snapshot().len(T), 1);
    }
}

#[test]
fn failed_transaction_rejects_further_operations() {
    let (disk, model) = populated_disk();
    let mut store = open(&disk).unwrap();
    let mut txn = store.begin();
    txn.put(U, b"a", b"1").unwrap();
    disk.fail(Calls::Read, 0, Fault::Error(io::ErrorKind::Other));
    assert!(is_injected(&txn.put(T, b"a", b"1").unwrap_err()) || txn.clear(T).is_err());
    std::assert_matches!(txn.get(U, b"a"), Err(StorageError::TransactionFailed));
    std::assert_matches!(txn.put(U, b"b", b"2"), Err(StorageError::TransactionFailed));
    std::assert_matches!(txn.commit(), Err(StorageError::TransactionFailed));
    assert_matches_model(&store.snapshot(), &model);
    assert_eq!(store.snapshot().len(U), 0);
}

/// Creates a store of a few hundred inline and large values, checkpointed twice.
pub(super) fn populated_disk() -> (MemDisk, Model) {
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    let rng = &mut rng(22);
    let mut model = Model::new();
    for _ in 0..2 {
        let part: Model = (0..120)
            .map(|nth| {
                (random_bytes(rng, 20), random_bytes(rng, if nth % 10 == 0 { 6_000 } else { 300 }))
            })
            .collect();
        put_all(&mut store, part.iter().map(|(key, value)| (&key[..], &value[..])));
        model.extend(part);
        checkpoint(&mut store).unwrap();
    }
    (disk, model)
}
