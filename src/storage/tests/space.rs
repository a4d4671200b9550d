//! Tests of space and concurrency: the pages that snapshots hold, their reclamation, and readers concurrent with the
//! writer.

use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::storage::disk::{Calls, Fault, PowerCut};
use crate::storage::pages::cache::pin;
use crate::storage::pages::page::{PAGE_BYTES, PageRef};
use crate::storage::store::compact::CompactProgress;

fn key(nth: u64) -> [u8; 8] {
    nth.to_be_bytes()
}

fn file_len(disk: &MemDisk) -> u64 {
    disk.contents()[FILE].len() as u64
}

#[test]
fn old_snapshot_is_stable_and_holds_only_its_own_pages() {
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    let model: Model = (0..500).map(|nth| (key(nth).to_vec(), vec![0; 100])).collect();
    put_all(&mut store, model.iter().map(|(key, value)| (&key[..], &value[..])));
    checkpoint(&mut store).unwrap();
    let live = store.stats().live_bytes;
    let held = store.snapshot();
    let rng = &mut rng(11);
    for round in 0..4_000_u32 {
        let key = key(rng.random_range(0..500));
        put_all(&mut store, [(&key[..], &round.to_le_bytes().repeat(25)[..])]);
        if round % 100 == 0 {
            checkpoint(&mut store).unwrap();
            store.check().unwrap();
        }
    }
    assert_matches_model(&held, &model);
    let stats = store.stats();
    assert_eq!(stats.oldest_pinned_txn, Some(held.txn()));
    // At most the trees of the snapshot, the durable root and the newest root exist, never one copy per commit.
    assert!(stats.held_bytes <= 2 * live, "{stats:?}");
    assert!(stats.file_bytes <= 6 * live, "{stats:?}");

    drop(held);
    checkpoint(&mut store).unwrap();
    let stats = store.stats();
    assert_eq!((stats.held_bytes, stats.pinned_roots), (0, 0), "all held pages must be released");
    store.check().unwrap();
}

/// A replaced page that is clean is evicted at once to free its frame, because older snapshots can reload it.
#[test]
fn replaced_page_is_evicted_unless_dirty() {
    let mut store = open(&MemDisk::new()).unwrap();
    let fill = |store: &mut Store, value: u8| -> (PageRef, Model) {
        let model: Model = (0..500).map(|nth| (key(nth).to_vec(), vec![value; 100])).collect();
        put_all(store, model.iter().map(|(key, value)| (&key[..], &value[..])));
        (store.root().tree(T).root.unwrap(), model)
    };
    let is_in_memory = |store: &Store, page| store.pager.cache().get(page, &pin()).is_some();
    let (clean, model) = fill(&mut store, 1);
    checkpoint(&mut store).unwrap();
    let held = store.snapshot();
    assert!(is_in_memory(&store, clean));
    let (dirty, _) = fill(&mut store, 2);
    assert!(!is_in_memory(&store, clean));
    let in_flight = store.begin_checkpoint().unwrap().unwrap();
    fill(&mut store, 3);
    assert!(is_in_memory(&store, dirty), "a page of the checkpoint in flight must stay cached");
    store.finish_checkpoint(in_flight.write()).unwrap();
    assert_matches_model(&held, &model);
    store.check().unwrap();
}

/// Pages that a checkpoint wrote before it failed may be evicted. They become durable with the next checkpoint, whose
/// sync covers them.
#[test]
fn pages_written_by_failed_checkpoint_are_not_rewritten() {
    let disk = MemDisk::new();
    let mut store = open_without_spills(&disk);
    let model: Model = (0..3_000).map(|nth| (key(nth).to_vec(), vec![nth as u8; 1_000])).collect();
    put_all(&mut store, model.iter().map(|(key, value)| (&key[..], &value[..])));
    let dirty = store.stats().dirty_bytes;
    disk.fail(Calls::Write, 8, Fault::Error(std::io::ErrorKind::Other));
    let error = checkpoint(&mut store).unwrap_err();
    assert!(!error.is_fatal() && disk.faults_left() == 0, "{error}");
    let remaining = store.stats().dirty_bytes;
    assert!(0 < remaining && remaining + (2 << 20) <= dirty + (64 << 10), "{remaining} of {dirty}");
    assert_matches_model(&store.snapshot(), &model);
    store.check().unwrap();

    let second = store.begin_checkpoint().unwrap().unwrap();
    assert!(second.len_bytes() < remaining + (64 << 10));
    store.finish_checkpoint(second.write()).unwrap();
    drop(store);
    let mut store = open(&disk.crash(PowerCut::KeepNone)).unwrap();
    assert_matches_model(&store.snapshot(), &model);
    store.check().unwrap();
}

/// A bulk load does not benefit from prefaulted memory, and would have to wait for it.
#[test]
fn checkpoint_prefaults_for_steady_commits_but_not_bulk_load() {
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    let options = StoreOptions { cache_bytes: 4 << 20 };
    let mut store = Store::open(&disk, FILE, options).unwrap();
    let keys: Vec<_> = (0..500).map(key).collect();
    put_all(&mut store, keys.iter().map(|key| (&key[..], &[1; 100][..])));
    checkpoint(&mut store).unwrap();
    assert_eq!(store.pager.cache().prefaulted_frames(), 0);
    for key in &keys {
        put_all(&mut store, [(&key[..], &[2; 100][..])]);
        // Otherwise a reader of another test can keep the replaced frames until the pool is full.
        store.pager.cache().wait_for_releases();
    }
    let dirty_bytes = store.stats().dirty_bytes;
    checkpoint(&mut store).unwrap();
    let prefaulted_frames = u64::from(store.pager.cache().prefaulted_frames());
    assert!(prefaulted_frames > 0);
    assert_eq!(prefaulted_frames, dirty_bytes / PAGE_BYTES as u64 / 8);
}

#[test]
fn pages_replaced_during_checkpoint_are_evicted_after_it() {
    let mut store = open(&MemDisk::new()).unwrap();
    put_all(&mut store, [(&b"key"[..], &b"old"[..])]);
    let (old, leaf) = (store.snapshot(), store.root().tree(T).root.unwrap());
    let in_flight = store.begin_checkpoint().unwrap().unwrap();
    put_all(&mut store, [(&b"key"[..], &b"new"[..])]);
    assert!(store.draft.cache.frame(leaf).is_some());
    store.finish_checkpoint(in_flight.write()).unwrap();
    assert_eq!(store.draft.cache.frame(leaf), None);
    assert_eq!(
        old.get(T, b"key").unwrap().unwrap(),
        b"old"[..],
        "the page must be reloaded from the file"
    );
}

#[test]
fn snapshots_dropped_in_any_order_release_all_pages() {
    let mut store = open(&MemDisk::new()).unwrap();
    let rng = &mut rng(12);
    let mut model = Model::new();
    let mut held: Vec<(Snapshot, Model)> = Vec::new();
    for round in 0..600_u32 {
        let (key, value) = (key(rng.random_range(0..80)), round.to_le_bytes().repeat(50));
        put_all(&mut store, [(&key[..], &value[..])]);
        model.insert(key.to_vec(), value);
        held.push((store.snapshot(), model.clone()));
        if held.len() > 20 {
            let (snapshot, model) = held.swap_remove(rng.random_range(0..held.len()));
            assert_matches_model(&snapshot, &model);
        }
        store.check().unwrap();
    }
    held.clear();
    put_all(&mut store, [(&b"last"[..], &b""[..])]);
    checkpoint(&mut store).unwrap();
    assert_eq!(store.stats().held_bytes, 0);
}

#[test]
fn overwriting_does_not_grow_the_file() {
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    let mut peak_bytes = 0;
    for round in 0..40_u8 {
        let value = vec![round; 3_000];
        let keys: Vec<_> = (0..200).map(key).collect();
        put_all(&mut store, keys.iter().map(|key| (&key[..], &value[..])));
        checkpoint(&mut store).unwrap();
        if round == 5 {
            peak_bytes = store.stats().file_bytes;
        }
    }
    assert_eq!(store.stats().file_bytes, peak_bytes);
    assert_eq!(file_len(&disk), peak_bytes);
}

#[test]
fn the_file_shrinks_when_its_tail_is_free() {
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    let keys: Vec<_> = (0..2_000).map(key).collect();
    put_all(&mut store, keys.iter().map(|key| (&key[..], &[1; 2_000][..])));
    checkpoint(&mut store).unwrap();
    assert!(file_len(&disk) > 8_000_000);
    let mut txn = store.begin();
    txn.clear(T).unwrap();
    txn.commit().unwrap();
    checkpoint(&mut store).unwrap(); // the durable root still held the pages when this began
    // Nothing changes any more, but the tail is worth truncating: the free map moves out of it, and then it is removed.
    checkpoint(&mut store).unwrap();
    checkpoint(&mut store).unwrap();
    assert!(file_len(&disk) < 64 << 10, "{} bytes", file_len(&disk));
    assert!(store.begin_checkpoint().unwrap().is_none(), "no further checkpoint may be needed");
    store.check().unwrap();
    drop(store);
    open(&disk).unwrap().check().unwrap();
}

#[test]
fn rollback_frees_its_pages() {
    let mut store = open(&MemDisk::new()).unwrap();
    put_all(&mut store, [(&b"a"[..], &[1; 100][..])]);
    for _ in 0..10 {
        let mut txn = store.begin();
        (0..300).for_each(|nth| assert!(!txn.put(T, &key(nth), &[2; 5_000]).unwrap()));
    }
    let stats = store.stats();
    assert_eq!(stats.live_bytes, 3 * PAGE_BYTES as u64, "expected two meta pages and one leaf");
    assert!(stats.file_bytes < 3_000_000, "{stats:?}");
    store.check().unwrap();
}

#[test]
fn checkpoint_is_unaffected_by_concurrent_overwrites() {
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    let keys: Vec<_> = (0..300).map(key).collect();
    let fill = |store: &mut Store, value: u8| {
        let value = [value; 1_500];
        put_all(store, keys.iter().map(|key| (&key[..], &value[..])));
        store.check().unwrap();
    };
    fill(&mut store, 1);
    let first = store.begin_checkpoint().unwrap().unwrap();
    std::assert_matches!(
        store.begin_checkpoint().map(|_| ()),
        Err(StorageError::CheckpointInFlight { .. })
    );
    let dirty = store.stats().dirty_bytes;
    fill(&mut store, 2);
    fill(&mut store, 3);
    let done = first.write().unwrap();
    fill(&mut store, 4);
    store.finish_checkpoint(Ok(done)).unwrap();
    store.check().unwrap();
    assert!(store.stats().dirty_bytes >= dirty, "later commits must still be dirty");
    assert_eq!(store.stats().durable_txn, 1);
    drop(store);
    let mut store = open(&disk).unwrap();
    store.check().unwrap();
    let snapshot = store.snapshot();
    assert!((0..300).all(|nth| snapshot.get(T, &key(nth)).unwrap().unwrap() == [1; 1_500][..]));
}

#[test]
fn shared_types_are_send_and_sync() {
    fn assert_send<T: Send>() {}
    fn assert_send_sync<T: Send + Sync>() {}
    assert_send_sync::<crate::storage::store::snapshot::Reader>();
    assert_send_sync::<Snapshot>();
    assert_send_sync::<crate::storage::store::cursor::Range<Snapshot>>();
    assert_send::<Store>();
    assert_send::<crate::storage::store::checkpoint::Checkpoint>();
    assert_send::<Result<crate::storage::store::checkpoint::CheckpointDone, StorageError>>();
}

/// Readers on other threads see only whole transactions. Each transaction rewrites all keys with one value, while the
/// writer also runs checkpoints and a small cache evicts pages under the readers.
#[test]
fn concurrent_readers_see_whole_transactions() {
    const KEYS: u64 = 400;
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    let write = |store: &mut Store, round: u64| {
        let mut txn = store.begin();
        for nth in 0..KEYS {
            txn.put(T, &key(nth), &round.to_le_bytes().repeat(60)).unwrap();
        }
        txn.commit().unwrap();
    };
    write(&mut store, 0);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for thread in 0..2 {
            let (reader, stop) = (store.reader(), &stop);
            scope.spawn(move || {
                let mut last = 0;
                while !stop.load(Ordering::Relaxed) {
                    let snapshot = reader.snapshot();
                    let values: Vec<Bytes> =
                        snapshot.range(T, Bounds::ALL).map(|entry| entry.unwrap().1).collect();
                    assert_eq!(values.len() as u64, KEYS);
                    let round = u64::from_le_bytes(values[0][..8].try_into().unwrap());
                    assert!(values.iter().all(|value| value == &values[0]), "thread {thread}");
                    assert!(round >= last, "snapshots must not go back in time");
                    assert_eq!(snapshot.get(T, &key(round % KEYS)).unwrap().unwrap(), values[0]);
                    last = round;
                }
            });
        }
        for round in 1..90 {
            write(&mut store, round);
            if round % 3 == 0 {
                checkpoint(&mut store).unwrap();
            }
        }
        stop.store(true, Ordering::Relaxed);
    });
    checkpoint(&mut store).unwrap();
    store.check().unwrap();
    assert_eq!(store.stats().held_bytes, 0);
}

/// Runs many small commits, each of which frees pages that the next one reuses immediately. If a pin took effect too
/// late, a reader would see another transaction's pages. The sum of the two accounts must stay constant.
#[test]
fn pins_hold_under_rapid_page_reuse() {
    const SUM: u64 = 1_000_000;
    let mut store = open(&MemDisk::new()).unwrap();
    let transfer = |store: &mut Store, left: u64| {
        let mut txn = store.begin();
        txn.put(T, b"left", &left.to_le_bytes()).unwrap();
        txn.put(U, b"right", &(SUM - left).to_le_bytes()).unwrap();
        txn.commit().unwrap();
    };
    transfer(&mut store, 0);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            let (reader, stop) = (store.reader(), &stop);
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    let snapshot = reader.snapshot();
                    let account = |tree: TreeId, key: &[u8]| {
                        let value = snapshot.get(tree, key).unwrap().unwrap();
                        u64::from_le_bytes(value[..].try_into().unwrap())
                    };
                    assert_eq!(account(T, b"left") + account(U, b"right"), SUM);
                }
            });
        }
        for left in 0..8_000 {
            transfer(&mut store, left);
            if left % 1_000 == 0 {
                checkpoint(&mut store).unwrap();
            }
        }
        stop.store(true, Ordering::Relaxed);
    });
    store.check().unwrap();
    let pages = store.stats().file_bytes / PAGE_BYTES as u64;
    assert!(pages < 100, "{pages} pages: freed pages must be reused");
}

/// Writes, reads and evicts many times the pool's size in pages. Half of the pool is dirty when a checkpoint begins,
/// and more while it is in flight.
#[test]
fn memory_exceeds_pool_by_at_most_a_tenth() {
    const POOL_BYTES: u64 = 4 << 20;
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    let options = StoreOptions { cache_bytes: POOL_BYTES as usize };
    let mut store = Store::open(&disk, FILE, options).unwrap();
    for keys in (0..60_000).map(key).collect::<Vec<_>>().chunks(2_000) {
        put_all(&mut store, keys.iter().map(|key| (&key[..], &[0; 150][..])));
        checkpoint(&mut store).unwrap();
        store.pager.cache().wait_for_releases();
    }
    let mut rng = rng(15);
    let (mut peak, mut peak_dirty) = (0, 0);
    let mut put_until = |store: &mut Store, dirty_bytes: u64, peak: &mut u64| {
        while store.stats().dirty_bytes < dirty_bytes {
            let keys: Vec<_> = (0..10).map(|_| key(rng.random_range(0..60_000))).collect();
            put_all(store, keys.iter().map(|key| (&key[..], &[1; 150][..])));
            let snapshot = store.snapshot();
            for _ in 0..10 {
                snapshot.get(T, &key(rng.random_range(0..60_000))).unwrap();
            }
            store.pager.cache().wait_for_releases();
            *peak = store.stats().cached_bytes.max(*peak);
        }
    };
    for _ in 0..12 {
        put_until(&mut store, POOL_BYTES / 2, &mut peak);
        let checkpoint = store.begin_checkpoint().unwrap().expect("half the pool is dirty");
        put_until(&mut store, POOL_BYTES / 4 * 3, &mut peak);
        peak_dirty = store.stats().dirty_bytes.max(peak_dirty);
        store.finish_checkpoint(checkpoint.write()).unwrap();
    }
    let live_bytes = store.stats().live_bytes;
    assert!(live_bytes > POOL_BYTES / 2 * 3, "{live_bytes} bytes: the data must exceed the pool");
    assert!(peak_dirty > POOL_BYTES / 10 * 7);
    assert!(peak <= POOL_BYTES / 10 * 11, "{peak} bytes in memory with a pool of {POOL_BYTES}");
}

/// After a large delete, most of the pages by which the file would grow are free, and the disk may be full.
#[test]
fn checkpoint_on_full_disk_needs_no_space_for_free_pages() {
    let disk = MemDisk::new();
    let mut store = open_without_spills(&disk);
    let model: Model = (0..400).map(|nth| (key(nth).to_vec(), vec![nth as u8; 9_000])).collect();
    put_all(&mut store, model.iter().map(|(key, value)| (&key[..], &value[..])));
    let keys: Vec<_> = model.keys().cloned().collect();
    let (removed, remaining) = keys.split_at(395);
    let mut txn = store.begin();
    removed.iter().for_each(|key| assert!(txn.delete(T, key).unwrap()));
    txn.commit().unwrap();
    let model: Model = remaining.iter().map(|key| (key.clone(), model[key].clone())).collect();
    assert!(store.stats().growth_bytes > 4 << 20, "{:?}", store.stats());

    disk.set_capacity(Some(200 << 10));
    checkpoint(&mut store).unwrap();
    assert!(store.wants_compaction(), "the hole should be closed: {:?}", store.stats());
    while store.compact_step(64).unwrap() != CompactProgress::Done {
        checkpoint(&mut store).unwrap();
    }
    checkpoint(&mut store).unwrap();
    assert!(store.stats().file_bytes < 100 << 10, "{:?}", store.stats());
    drop(store);
    let mut store = open(&disk.crash(PowerCut::KeepNone)).unwrap();
    assert_matches_model(&store.snapshot(), &model);
    store.check().unwrap();
}

/// A copy-on-write file system may lack the space to overwrite an existing page.
#[test]
fn checkpoint_can_be_retried_after_any_write_hits_full_disk() {
    let model: Model = (0..300).map(|nth| (key(nth).to_vec(), vec![nth as u8; 1_000])).collect();
    for nth in 0.. {
        let disk = MemDisk::new();
        let mut store = open(&disk).unwrap();
        put_all(&mut store, [(&b"before"[..], &b""[..])]);
        checkpoint(&mut store).unwrap();
        put_all(&mut store, model.iter().map(|(key, value)| (&key[..], &value[..])));
        disk.fail(Calls::Write, nth, Fault::Error(std::io::ErrorKind::StorageFull));
        let Err(error) = checkpoint(&mut store) else {
            assert!(nth > 1, "{nth} writes");
            return;
        };
        let shows_new_root = open(&disk.fork()).unwrap().stats().txn == store.stats().txn;
        assert_eq!(error.is_fatal(), shows_new_root, "write {nth}: {error}");
        if error.is_fatal() {
            continue;
        }
        checkpoint(&mut store).unwrap();
        let mut store = open(&disk.crash(PowerCut::KeepNone)).unwrap();
        assert_eq!(store.snapshot().len(T), model.len() as u64 + 1);
        store.check().unwrap();
    }
}
