//! Tests of the scrub actor on an in-memory disk, in simulated time.

use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::actors::fixture::Fixture;
use crate::actors::in_paused_time;
use crate::actors::messages::internal::{Apply, TakeSnapshot};
use crate::storage::disk::{Disk, MemDisk};
use crate::storage::kv::{Entry, FILE, Kv, Payload};
use crate::storage::log::{LogEntry, LogOptions};
use crate::storage::store::StoreOptions;
use crate::types::{Command, Condition, Key, Lifetime, LogId, Operation};

const RATE: u64 = 100_000;

fn entry(index: u64) -> Entry {
    let key = Key::new(format!("key-{index}").into_bytes()).unwrap();
    let value = Bytes::from(vec![index as u8; 2_000]);
    let operation =
        Operation::Put { key, value, condition: Condition::None, lifetime: Lifetime::Unbounded };
    let command = Command { time_ms: 0, request_id: None, operation };
    Entry { id: LogId { term: 1, index }, payload: Payload::Command(command) }
}

/// Creates a durable store of 1.5 MB and a log of several segments, applies `corrupt`, and runs `during` while they are
/// scrubbed.
async fn run_scrub(corrupt: impl Fn(&MemDisk), during: impl AsyncFn(&Metrics)) {
    run_scrub_restarting(corrupt, None, during).await
}

/// Works like [`run_scrub`], and replaces the scrub actor at every `interval`.
async fn run_scrub_restarting(
    corrupt: impl Fn(&MemDisk),
    interval: Option<Duration>,
    during: impl AsyncFn(&Metrics),
) {
    let disk = MemDisk::new();
    let options =
        LogOptions { segment_bytes: 64 << 10, max_payload_bytes: 9_000, ..LogOptions::default() };
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let (log, mut writer, _) = Log::open(shared.clone(), options).unwrap();
    let kv = Kv::open(shared.clone(), StoreOptions { cache_bytes: 64 << 20 }).unwrap();
    let fixture = Fixture::new(&disk, 1 << 10);
    let (storage, metrics) = (fixture.storage_actor(kv).start(), fixture.metrics);
    for index in 1..=300 {
        let payload = vec![index as u8; 1_000].into();
        log.append(vec![LogEntry { id: LogId { term: 1, index }, payload }]).unwrap();
    }
    writer.flush().unwrap();
    let entries = (1..=300).map(entry).collect();
    let applied = storage.send(Apply { life: 0, entries }).await.expect("the actor is running");
    applied.unwrap();
    storage.send(TakeSnapshot).await.expect("the actor is running").unwrap();
    corrupt(&disk);
    let log = Arc::new(log);
    let current: CurrentLog = Arc::new(move || Some(log.clone()));
    let restarts = async {
        loop {
            let scrub = ScrubActor::new(
                RATE,
                storage.clone(),
                current.clone(),
                shared.clone(),
                metrics.clone(),
            )
            .start();
            tokio::time::sleep(interval.unwrap_or(9 * PASS_INTERVAL)).await;
            scrub.send(Close).await.unwrap();
            metrics.scrub_damaged.set(0);
        }
    };
    tokio::select! {
        biased;
        () = restarts => {}
        () = during(&metrics) => {}
    }
}

async fn wait_for_pass(metrics: &Metrics, number: u64) {
    let deadline = Instant::now() + 2 * PASS_INTERVAL;
    while metrics.scrub_passes.get() < number {
        assert!(Instant::now() < deadline, "the pass did not finish");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

#[cfg_attr(feature = "rocksdb", ignore = "the scrub does not read RocksDB")]
#[test]
fn pass_is_complete_rate_limited_and_daily() {
    in_paused_time(run_scrub(
        |_| {},
        async |metrics| {
            let started = Instant::now();
            while metrics.scrub_passes.get() == 0 {
                tokio::time::sleep(MIN_STEP_DELAY).await;
                let max_bytes = RATE as f64 * started.elapsed().as_secs_f64() + STEP_BYTES as f64;
                let read = metrics.scrub_bytes.get();
                assert!(read as f64 <= max_bytes * 1.1, "{read} bytes in {:?}", started.elapsed());
            }
            let (read, elapsed) = (metrics.scrub_bytes.get(), started.elapsed());
            assert!((900_000..2_500_000).contains(&read), "{read} bytes");
            assert!(elapsed.as_secs_f64() >= 0.7 * read as f64 / RATE as f64, "{elapsed:?}");
            assert_eq!(metrics.scrub_damaged.get(), 0);

            wait_for_pass(metrics, 2).await;
            assert!(started.elapsed() >= PASS_INTERVAL, "{:?}", started.elapsed());
        },
    ));
}

#[cfg_attr(feature = "rocksdb", ignore = "the scrub does not read RocksDB")]
#[test]
fn every_pass_reports_corruption_without_stopping_the_node() {
    let corrupt = |disk: &MemDisk| {
        let contents = disk.contents();
        let find = |file: &str, pattern: &[u8]| {
            let found = contents[file].windows(pattern.len()).position(|bytes| bytes == pattern);
            found.expect("the pattern was written") as u64
        };
        disk.flip_bit(FILE, find(FILE, &[77; 500]), 3);
        let segment = contents.keys().find(|name| name.ends_with(".seg")).unwrap();
        disk.flip_bit(segment, find(segment, &[9; 500]), 0);
    };
    in_paused_time(run_scrub(corrupt, async |metrics| {
        for number in 1..=2 {
            wait_for_pass(metrics, number).await;
            assert_eq!(metrics.scrub_damaged.get(), 2, "after pass {number}");
        }
    }));
}

/// The first process has time for about two steps, after its first wait.
const RESTART_INTERVAL: Duration = Duration::from_secs(20);

#[cfg_attr(feature = "rocksdb", ignore = "the scrub does not read RocksDB")]
#[test]
fn pass_continues_after_restarts() {
    in_paused_time(run_scrub_restarting(
        |_| {},
        Some(RESTART_INTERVAL),
        async |metrics| {
            let started = Instant::now();
            wait_for_pass(metrics, 1).await;
            assert!(started.elapsed() > RESTART_INTERVAL);
            assert!(
                (900_000..2_500_000).contains(&metrics.scrub_bytes.get()),
                "{}",
                metrics.scrub_bytes.get()
            );
        },
    ));
}

#[cfg_attr(feature = "rocksdb", ignore = "the scrub does not read RocksDB")]
#[test]
fn restarts_do_not_skip_corruption() {
    let corrupt = |disk: &MemDisk| {
        let offset = disk.contents()[FILE].windows(500).position(|bytes| bytes == [1; 500]);
        disk.flip_bit(FILE, offset.unwrap() as u64, 3);
    };
    in_paused_time(run_scrub_restarting(corrupt, Some(RESTART_INTERVAL), async |metrics| {
        tokio::time::sleep(RESTART_INTERVAL - MIN_STEP_DELAY).await;
        for _ in 0..5 {
            assert_eq!(metrics.scrub_damaged.get(), 1);
            tokio::time::sleep(RESTART_INTERVAL).await;
        }
    }));
}
