//! Tests of the number of disk requests, on a simulated volume.

use std::time::Duration;

use super::*;
use crate::storage::disk::{Calls, Fault, PowerCut, VolumeDisk, VolumeLimits};
use crate::storage::log::{Log, LogEntry, LogOptions};
use crate::storage::pages::preload::REGION_BYTES;
use crate::storage::store::root::HISTORY;
use crate::storage::without_blocking;
use crate::types::LogId;

const KEYS: u32 = 8_000;
const PUTS_PER_CHECKPOINT: u32 = KEYS / 5;

/// A store under random overwrites, with a history of the last `KEYS`.
struct Workload {
    memory: MemDisk,
    volume: VolumeDisk,
    store: Store,
    value: Vec<u8>,
    rng: StdRng,
    revision: u32,
}

impl Workload {
    /// Loads the keys, and overwrites them until the free pages are scattered.
    fn aged(value_bytes: usize, limits: VolumeLimits, is_space_low: bool) -> Workload {
        let (memory, value) = (MemDisk::new(), vec![7; value_bytes]);
        let volume = VolumeDisk::new(Arc::new(memory.clone()), limits);
        let mut store = open_on(&volume);
        store.set_space_low(is_space_low);
        let keys = Vec::from_iter((0..KEYS).map(u32::to_be_bytes));
        put_all(&mut store, keys.iter().map(|key| (&key[..], &value[..])));
        let mut workload = Workload { memory, volume, store, value, rng: rng(1), revision: 0 };
        for _ in 0..15 {
            workload.overwrite();
            checkpoint(&mut workload.store).unwrap();
        }
        workload
    }

    fn overwrite(&mut self) {
        for _ in 0..PUTS_PER_CHECKPOINT / 10 {
            let mut txn = self.store.begin();
            for _ in 0..10 {
                self.revision += 1;
                txn.put(T, &self.rng.random_range(0..KEYS).to_be_bytes(), &self.value).unwrap();
                txn.put(HISTORY, &self.revision.to_be_bytes(), &self.value[..1_000]).unwrap();
            }
            txn.delete_below(HISTORY, &self.revision.saturating_sub(KEYS).to_be_bytes()).unwrap();
            txn.commit().unwrap();
        }
    }

    /// Returns the requests of `work` with cold caches.
    fn cold_requests(&self, work: impl FnOnce(&mut Store)) -> u64 {
        let mut store = open_on(&self.volume);
        self.volume.measure(|| work(&mut store)).requests.count
    }

    fn regions(&self) -> u64 {
        self.store.stats().file_bytes.div_ceil(REGION_BYTES)
    }
}

fn open_on(volume: &VolumeDisk) -> Store {
    let disk: Arc<dyn Disk> = Arc::new(volume.clone());
    Store::open(&disk, FILE, StoreOptions::default()).unwrap()
}

fn scan(snapshot: &Snapshot, tree: TreeId) {
    let entries = snapshot.range(tree, Bounds::ALL).map(Result::unwrap);
    assert_eq!(entries.count() as u64, snapshot.len(tree));
}

#[test]
fn random_puts_share_requests_within_a_bound_on_space() {
    for value_bytes in [1_500, 7_000] {
        let limits = VolumeLimits { requests_per_second: 500, ..VolumeLimits::default() };
        let [mut usual, mut dense] =
            [false, true].map(|is_low| Workload::aged(value_bytes, limits, is_low));
        let [usage, dense_usage] = [&mut usual, &mut dense].map(|workload| {
            workload.overwrite();
            workload.volume.measure(|| checkpoint(&mut workload.store).unwrap())
        });
        assert!(
            usage.requests.count * 6 < dense_usage.requests.count,
            "{usage:?}, {dense_usage:?}"
        );
        assert!(
            usage.requests.bytes * 2 < dense_usage.requests.bytes * 5,
            "{usage:?}, {dense_usage:?}"
        );
        assert!(usage.longest_call < Duration::from_millis(30), "{usage:?}");
        let sizes = dense.regions() + 1..dense.regions() * 6 / 5;
        assert!(sizes.contains(&usual.regions()), "{} is not in {sizes:?}", usual.regions());
        usual.store.check().unwrap();
    }
}

#[test]
fn cold_bulk_reads_take_one_request_per_region() {
    for value_bytes in [1_500, 7_000] {
        let workload = Workload::aged(value_bytes, VolumeLimits::default(), false);
        let reads: [fn(&mut Store); 3] = [
            |store| scan(&store.snapshot(), T),
            |store| scan(&store.snapshot().uncached(), T),
            |store| _ = store.check().unwrap(),
        ];
        for (index, read) in reads.into_iter().enumerate() {
            let (requests, regions) = (workload.cold_requests(read), workload.regions());
            assert!(requests < 2 * regions, "read {index}: {requests} requests, {regions} regions");
        }
    }
}

#[test]
fn short_scan_is_not_paced_and_reads_few_pages() {
    for value_bytes in [1_500, 7_000] {
        let workload = Workload::aged(value_bytes, VolumeLimits::default(), false);
        let snapshot = open_on(&workload.volume).snapshot();
        let paced = || Vec::from_iter(snapshot.device().unwrap().totals());
        let (before, entries) = (paced(), snapshot.range(T, Bounds::ALL).take(10));
        let usage = workload.volume.measure(|| assert_eq!(entries.flatten().count(), 10));
        assert!(usage.requests.bytes < REGION_BYTES / 2, "{usage:?}");
        assert_eq!(paced(), before);
    }
}

#[test]
fn gets_in_file_order_are_read_ahead_and_others_are_not() {
    let volume = VolumeDisk::new(Arc::new(MemDisk::new()), VolumeLimits::default());
    let (mut store, keys) = (open_on(&volume), Vec::from_iter((0..KEYS).map(u32::to_be_bytes)));
    put_all(&mut store, keys.iter().map(|key| (&key[..], &[7; 1_500][..])));
    checkpoint(&mut store).unwrap();
    let [sequential, sparse] = [1, 40].map(|stride| {
        let snapshot = open_on(&volume).snapshot();
        assert!(snapshot.pager().preloader().fits_memory());
        let get = |key: &[u8; 4]| assert!(snapshot.get(T, key).unwrap().is_some());
        volume.measure(|| keys.iter().step_by(stride).for_each(get)).requests
    });
    assert!(sequential.count < u64::from(KEYS) / 40, "{sequential:?}");
    assert!(sparse.bytes < sequential.bytes / 6, "{sparse:?}");
}

#[test]
fn worker_does_not_load_regions() {
    let workload = Workload::aged(1_500, VolumeLimits::default(), false);
    let refused = |store: &mut Store| {
        assert!(without_blocking(|| contents(&store.snapshot().uncached())).is_none())
    };
    assert_eq!(workload.cold_requests(refused), 0);
}

#[test]
fn store_larger_than_memory_reads_little_in_vain() {
    let limits = VolumeLimits { cache_bytes: 1 << 20, ..VolumeLimits::default() };
    let mut workload = Workload::aged(1_500, limits, false);
    let history = workload.cold_requests(|store| scan(&store.snapshot(), HISTORY));
    assert!(history < u64::from(KEYS) / 30, "{history} requests for the history");
    let store = open_on(&workload.volume);
    let usage = workload.volume.measure(|| scan(&store.snapshot(), T));
    assert!(usage.requests.bytes < store.tree_bytes(T) * 2, "{usage:?}");

    assert_eq!(workload.store.replay_read_time(), Duration::ZERO);
    workload.overwrite();
    let (estimate, actual) =
        (workload.store.replay_read_time(), Duration::from_secs(1) * PUTS_PER_CHECKPOINT / 3_000);
    assert!((actual / 2..actual * 2).contains(&estimate), "{estimate:?}");
}

#[test]
fn interrupted_checkpoint_leaves_the_pages_in_its_gaps_intact() {
    let mut workload = Workload::aged(1_500, VolumeLimits::default(), false);
    let durable = contents(&workload.store.snapshot()).unwrap();
    workload.value.fill(8);
    workload.overwrite();
    workload.memory.fail(Calls::Write, 30, Fault::Error(std::io::ErrorKind::Other));
    checkpoint(&mut workload.store).unwrap_err();
    let mut store = open(&workload.memory.crash(PowerCut::KeepAll)).unwrap();
    store.check().unwrap();
    assert_matches_model(&store.snapshot(), &durable);
}

#[test]
fn flush_into_an_uncached_segment_takes_one_request() {
    let volume = VolumeDisk::new(Arc::new(MemDisk::new()), VolumeLimits::default());
    let (log, mut writer, _) = Log::open(Arc::new(volume.clone()), LogOptions::default()).unwrap();
    let mut flush = |index| {
        log.append(vec![LogEntry {
            id: LogId { term: 1, index },
            payload: vec![7; 15_000].into(),
        }])
        .unwrap();
        writer.flush().unwrap();
    };
    // Leave the first segment, which opening has read.
    (1..=1_200).for_each(&mut flush);
    assert_eq!(volume.measure(|| (1_201..=1_300).for_each(flush)).requests.count, 100);
}

#[test]
fn compaction_waits_after_overwrites_but_not_after_the_data_has_shrunk() {
    let mut store = open(&MemDisk::new()).unwrap();
    let keys = Vec::from_iter((0..KEYS).map(u32::to_be_bytes));
    for (value_bytes, can_wait) in [(3_000, true), (3_000, true), (1_500, false)] {
        let value = vec![7; value_bytes];
        put_all(&mut store, keys.iter().map(|key| (&key[..], &value[..])));
        checkpoint(&mut store).unwrap();
        assert_eq!(store.can_compaction_wait(), can_wait, "{value_bytes}");
    }
}
