//! openraft's storage test suite, run against the real log and state machine on in-memory disks.
//!
//! The suite does not cover crashes or torn writes. Those are tested in `storage::log`, `storage::tests` and the
//! simulation.

use std::sync::Arc;

use actix::Actor;
use futures_util::TryStreamExt;
use openraft::EntryPayload;
use openraft::storage::RaftLogReader;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft_rt::deterministic_rng::DeterministicRng;
use tokio::sync::watch;
use tokio::task::LocalSet;

use super::log_store::LogStore;
use super::state_machine::StateMachine;
use super::types::{EncodedBatch, Entry, TypeConfig, raft_log_id};
use crate::actors::OnFatal;
use crate::actors::identity_store::tests::identity_store;
use crate::actors::log::LogActor;
use crate::actors::space::Space;
use crate::actors::storage::{CheckpointActor, Published, StorageActor};
use crate::metrics::Metrics;
use crate::storage::disk::{Disk, MemDisk};
use crate::storage::kv::Kv;
use crate::storage::log::{Log, LogOptions};
use crate::storage::store::StoreOptions;
use crate::types::LogId;

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine> for Builder {
    async fn build(
        &self,
    ) -> Result<((), LogStore, StateMachine), openraft::StorageError<TypeConfig>> {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let metrics = Arc::new(Metrics::new("test"));
        let on_fatal: OnFatal = Arc::new(|reason| panic!("{reason}"));
        let options = LogOptions {
            segment_bytes: 64 << 10,
            max_payload_bytes: 16 << 10,
            ..LogOptions::default()
        };
        let (log, writer, _) = Log::open(disk.clone(), options.clone()).unwrap();
        let kv = Kv::open(disk.clone(), StoreOptions::default()).unwrap();
        let space = Space::open(disk.clone(), 1 << 10, metrics.clone()).unwrap();
        let space = Arc::new(space);
        let identity_store = Arc::new(identity_store(disk.clone()));
        let log_actor = {
            let (space, metrics, on_fatal) = (space.clone(), metrics.clone(), on_fatal.clone());
            LogActor::new(writer, disk, options, identity_store, space, metrics, on_fatal).start()
        };
        let (checkpoints, published) = (CheckpointActor.start(), Published::default());
        let storage =
            StorageActor::new(kv, checkpoints, published, space, metrics, on_fatal).start();
        let log_store = LogStore::new(log, log_actor, Arc::default(), watch::Sender::new(0));
        Ok(((), log_store, StateMachine::new(storage, 0)))
    }
}

/// Runs `test` with paused time and seeded random numbers, on a thread where actors can start.
fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    let actors = LocalSet::new();
    runtime.block_on(DeterministicRng::<openraft::TokioRuntime>::scope(1, actors.run_until(test)))
}

#[test]
fn log_and_state_machine_pass_openraft_storage_suite() {
    run(Suite::test_all(Builder)).expect("the suite passes");
}

#[test]
fn openraft_holds_no_commands_of_the_entries_to_apply() {
    run(async {
        let mut log = Builder.build().await.unwrap().1.for_node();
        let entries = |payload: EntryPayload<_, _>| {
            let ids = (0..6).map(|index| raft_log_id(LogId { term: index / 2, index }));
            Vec::from_iter(ids.map(|log_id| Entry { log_id, payload: payload.clone() }))
        };
        let stored = entries(EntryPayload::Normal(EncodedBatch::new(vec![7; 100])));
        log.begin_with(stored.clone()).await.unwrap();
        let held: Vec<_> = log.entries_stream(1..5).await.try_collect().await.unwrap();
        assert_eq!(held, entries(EntryPayload::Blank)[1..5]);
        assert_eq!(log.stream(1..5).try_collect::<Vec<_>>().await.unwrap(), stored[1..5]);
    });
}
