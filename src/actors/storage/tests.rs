//! Tests of the storage actor on an in-memory disk.

#[cfg(not(feature = "rocksdb"))]
mod recompression;

use std::sync::Arc;

use actix::Actor;
use bytes::Bytes;

use super::*;
use crate::actors::fixture::Fixture;
use crate::actors::in_paused_time;
use crate::actors::messages::internal::Apply;
use crate::storage::disk::MemDisk;
use crate::storage::kv::{Entry, Payload};
use crate::storage::store::StoreOptions;
use crate::types::{Command, Condition, Key, KeyRange, Lifetime, LogId, Operation, Retention};

const CACHE_BYTES: usize = 4 << 20;

fn put(index: u64, value: Bytes) -> Entry {
    let key = Key::new(format!("key-{index}").into_bytes()).unwrap();
    let (condition, lifetime) = (Condition::None, Lifetime::Unbounded);
    command(index, Operation::Put { key, value, condition, lifetime })
}

fn command(index: u64, operation: Operation) -> Entry {
    let command = Command { time_ms: 0, request_id: None, operation };
    Entry { id: LogId { term: 1, index }, payload: Payload::Command(command) }
}

/// Starts an actor on an empty disk.
fn start(cache_bytes: usize, metrics: Arc<Metrics>) -> Addr<StorageActor> {
    let fixture = Fixture { metrics, ..Fixture::new(&MemDisk::new(), 1 << 10) };
    let kv = Kv::open(fixture.disk.clone(), StoreOptions { cache_bytes }).unwrap();
    fixture.storage_actor(kv).start()
}

/// Even if Raft requests no checkpoint, one must start before dirty pages fill the cache.
#[test]
fn fast_writers_wait_for_a_checkpoint() {
    let scenario = async {
        let actor = start(CACHE_BYTES, Arc::new(Metrics::new("test")));
        let mut last_durable = None;
        let mut checkpoints = 0;
        for batch in 0..40_u64 {
            let value = Bytes::from(vec![batch as u8; 50_000]);
            let entries = (1..=10).map(|n| put(batch * 10 + n, value.clone())).collect();
            let outcomes =
                actor.send(Apply { life: 0, entries }).await.expect("the actor is running");
            assert_eq!(outcomes.unwrap().len(), 10);
            let state = actor.send(LastSnapshot).await.expect("the actor is running");
            let durable = state.and_then(|state| state.applied());
            checkpoints += u32::from(durable != last_durable);
            last_durable = durable;
            let unsaved = batch * 10 + 10 - durable.map_or(0, |id| id.index);
            assert!(unsaved * 50_000 < CACHE_BYTES as u64, "{unsaved} entries are in memory only");
        }
        // 20 MB were written, and half of the cache is 2 MB.
        assert!(checkpoints >= 5, "{checkpoints} checkpoints");
    };
    in_paused_time(scenario);
}

async fn apply(actor: &Addr<StorageActor>, entries: Vec<Entry>) {
    let outcomes = actor.send(Apply { life: 0, entries }).await.expect("the actor is running");
    outcomes.unwrap();
}

/// Returns an entry that disables history.
fn disable_history(index: u64) -> Entry {
    command(index, Operation::Retain(Retention { changes: 0, bytes: 0, age_ms: None }))
}

/// Writes have stopped, so the log does not trigger a checkpoint.
#[test]
fn idle_store_shrinks_within_a_minute_of_a_large_delete() {
    let scenario = async {
        let metrics = Arc::new(Metrics::new("test"));
        let actor = start(CACHE_BYTES, metrics.clone());
        let mut entries = vec![disable_history(1)];
        entries.extend((2..400).map(|index| put(index, vec![7; 50_000].into())));
        apply(&actor, entries).await;
        actor.send(TakeSnapshot).await.expect("the actor is running").unwrap();
        let full = metrics.db_file_bytes.get();
        assert!(full > 398 * 50_000);
        let range = KeyRange::prefix("key-1");
        apply(&actor, vec![command(400, Operation::DeleteRange { range })]).await;
        tokio::time::sleep(Duration::from_mins(1)).await;
        let (file, live) = (metrics.db_file_bytes.get(), metrics.db_live_bytes.get());
        assert!(
            file * 4 <= live * 5 && live < full * 4 / 5,
            "{file} bytes, {live} live of {full}; {} compactions",
            metrics.compactions.get()
        );
    };
    in_paused_time(scenario);
}

#[test]
fn idle_store_checkpoints_to_shorten_log_replay() {
    let scenario = async {
        let actor = start(8 * CACHE_BYTES, Arc::new(Metrics::new("test")));
        let entries = (1..=1_200).map(|index| put(index, vec![7; 8_000].into())).collect();
        apply(&actor, entries).await;
        let durable = async || actor.send(LastSnapshot).await.expect("the actor is running");
        assert!(durable().await.is_none(), "less than half of the page cache is dirty");
        tokio::time::sleep(Duration::from_secs(20)).await;
        let applied = durable().await.and_then(|state| state.applied());
        assert_eq!(applied.map(|last| last.index), Some(1_200));
    };
    in_paused_time(scenario);
}

/// The space that overwrites free between two checkpoints is needed again before the next, even after an idle period.
#[test]
fn overwrites_trigger_no_compaction_and_few_checkpoints() {
    const KEYS: u64 = 1_200;
    const ROUNDS: u64 = 12;
    let scenario = async {
        let metrics = Arc::new(Metrics::new("test"));
        let actor = start(8 * CACHE_BYTES, metrics.clone());
        apply(&actor, vec![disable_history(1)]).await;
        for index in 2..KEYS * ROUNDS {
            let entry = put(index % KEYS, vec![index as u8; 8_000].into());
            apply(&actor, vec![Entry { id: LogId { term: 1, index }, ..entry }]).await;
            tokio::time::sleep(Duration::from_millis(5)).await;
            if index % KEYS == 0 {
                // Raft requests a checkpoint like this when the log has grown.
                actor.send(TakeSnapshot).await.expect("the actor is running").unwrap();
            }
            if index % (KEYS * ROUNDS / 3) == KEYS / 2 {
                tokio::time::sleep(Duration::from_secs(30)).await;
            }
        }
        let (compactions, file) = (metrics.compactions.get(), metrics.db_file_bytes.get());
        assert!(file > 8 << 20, "a file of {file} bytes is too small to be compacted");
        assert_eq!(compactions, 0, "file size: {file} bytes");
        let encoded = metrics.encode().unwrap();
        let count = encoded.lines().find_map(|line| {
            line.strip_prefix("conuredb_checkpoint_duration_seconds_count ")?.parse::<u64>().ok()
        });
        assert!(count.is_some_and(|count| count <= ROUNDS + 3), "{count:?} checkpoints");
    };
    in_paused_time(scenario);
}
