//! The actor on a memory disk.

use std::sync::Arc;

use actix::Actor;
use bytes::Bytes;

use super::*;
use crate::actors::in_paused_time;
use crate::actors::messages::inside::Apply;
use crate::storage::disk::{Disk, MemDisk};
use crate::storage::kv::{Entry, Payload};
use crate::storage::store::StoreOptions;
use crate::types::{Command, Condition, Key, KeyRange, Lifetime, LogId, Operation, Retention};

const POOL_BYTES: usize = 4 << 20;

fn put(index: u64, value: Bytes) -> Entry {
    let key = Key::new(format!("key-{index}").into_bytes()).expect("a short key");
    let (condition, lifetime) = (Condition::None, Lifetime::Unbounded);
    command(index, Operation::Put { key, value, condition, lifetime })
}

fn command(index: u64, operation: Operation) -> Entry {
    let command = Command { time_ms: 0, request_id: None, operation };
    Entry { id: LogId { term: 1, index }, payload: Payload::Command(command) }
}

/// An actor on an empty disk.
fn start(cache_bytes: usize, metrics: Arc<Metrics>) -> Addr<StorageActor> {
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    let on_fatal: OnFatal = Arc::new(|reason| panic!("{reason}"));
    let options = StoreOptions { cache_bytes };
    let kv = Kv::open(disk.clone(), options).expect("an empty disk");
    let space = Space::open(disk, 1 << 10, metrics.clone()).expect("an empty disk");
    let (writer, published) = (CheckpointActor.start(), Published::default());
    let space = Arc::new(space);
    StorageActor::new(kv, writer, published, space, metrics, on_fatal).start()
}

/// Nobody asks for a snapshot; checkpoints come by themselves, and before the pool is full of dirty pages.
#[test]
fn whoever_writes_faster_than_the_disk_waits_for_a_checkpoint() {
    let scenario = async {
        let actor = start(POOL_BYTES, Arc::new(Metrics::new("test")));
        let mut last_durable = None;
        let mut checkpoints = 0;
        for batch in 0..40_u64 {
            let value = Bytes::from(vec![batch as u8; 50_000]);
            let entries = (1..=10).map(|n| put(batch * 10 + n, value.clone())).collect();
            let outcomes = actor.send(Apply { life: 0, entries }).await.expect("the actor lives");
            assert_eq!(outcomes.expect("no I/O fails").len(), 10);
            let state = actor.send(LastSnapshot).await.expect("the actor lives");
            let durable = state.and_then(|state| state.applied());
            checkpoints += u32::from(durable != last_durable);
            last_durable = durable;
            let behind = batch * 10 + 10 - durable.map_or(0, |id| id.index);
            assert!(behind * 50_000 < POOL_BYTES as u64, "{behind} entries are in memory only");
        }
        // 20 MB were written, and half of the pool is 2 MB.
        assert!(checkpoints >= 5, "{checkpoints} checkpoints");
    };
    in_paused_time(scenario);
}

async fn apply(actor: &Addr<StorageActor>, entries: Vec<Entry>) {
    let outcomes = actor.send(Apply { life: 0, entries }).await.expect("the actor lives");
    outcomes.expect("no I/O fails");
}

/// Keeps no past.
fn forget(index: u64) -> Entry {
    command(index, Operation::Retain(Retention { changes: 0, bytes: 0, age_ms: None }))
}

/// Nobody writes any more, so no checkpoint is due by the log.
#[test]
fn what_a_large_delete_frees_is_given_back_within_a_minute_though_nobody_writes() {
    let scenario = async {
        let metrics = Arc::new(Metrics::new("test"));
        let actor = start(POOL_BYTES, metrics.clone());
        let mut entries = vec![forget(1)];
        entries.extend((2..400).map(|index| put(index, vec![7; 50_000].into())));
        apply(&actor, entries).await;
        actor.send(TakeSnapshot).await.expect("the actor lives").expect("a checkpoint");
        let full = metrics.db_file_bytes.get();
        assert!(full > 398 * 50_000);
        let range = KeyRange::prefix("key-1");
        apply(&actor, vec![command(400, Operation::DeleteRange { range })]).await;
        tokio::time::sleep(Duration::from_secs(60)).await;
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
fn a_start_after_a_pause_has_little_of_the_log_to_apply() {
    let scenario = async {
        let actor = start(8 * POOL_BYTES, Arc::new(Metrics::new("test")));
        let entries = (1..=1_200).map(|index| put(index, vec![7; 8_000].into())).collect();
        apply(&actor, entries).await;
        let durable = async || actor.send(LastSnapshot).await.expect("the actor lives");
        assert!(durable().await.is_none(), "half of the pool is not dirty yet");
        tokio::time::sleep(Duration::from_secs(20)).await;
        let applied = durable().await.and_then(|state| state.applied());
        assert_eq!(applied.map(|last| last.index), Some(1_200));
    };
    in_paused_time(scenario);
}

/// What overwrites free between two checkpoints is needed again before the next, also after a pause.
#[test]
fn overwrites_begin_no_compaction_and_few_checkpoints() {
    const KEYS: u64 = 1_200;
    const ROUNDS: u64 = 12;
    let scenario = async {
        let metrics = Arc::new(Metrics::new("test"));
        let actor = start(8 * POOL_BYTES, metrics.clone());
        apply(&actor, vec![forget(1)]).await;
        for index in 2..KEYS * ROUNDS {
            let entry = put(index % KEYS, vec![index as u8; 8_000].into());
            apply(&actor, vec![Entry { id: LogId { term: 1, index }, ..entry }]).await;
            tokio::time::sleep(Duration::from_millis(5)).await;
            if index % KEYS == 0 {
                // As the log asks for it when it has grown.
                actor.send(TakeSnapshot).await.expect("the actor lives").expect("a checkpoint");
            }
            if index % (KEYS * ROUNDS / 3) == KEYS / 2 {
                tokio::time::sleep(Duration::from_secs(30)).await;
            }
        }
        let (compactions, file) = (metrics.compactions.get(), metrics.db_file_bytes.get());
        assert!(file > 8 << 20, "{file} bytes are never compacted");
        assert_eq!(compactions, 0, "of {file} bytes");
        let told = metrics.encode().expect("text");
        let count = told.lines().find_map(|line| {
            line.strip_prefix("conuredb_checkpoint_duration_seconds_count ")?.parse::<u64>().ok()
        });
        assert!(count.is_some_and(|count| count <= ROUNDS + 3), "{count:?} checkpoints");
    };
    in_paused_time(scenario);
}
