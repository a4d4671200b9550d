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

use super::log_store::{LogObservers, LogStore};
use super::read_ahead::ReadAheadSender;
use super::state_machine::StateMachine;
use super::types::{EncodedBatch, Entry, TypeConfig, raft_log_id};
use crate::actors::fatal_cause::FatalCause;
use crate::actors::fixture::Fixture;
use crate::storage::disk::MemDisk;
use crate::storage::kv::Kv;
use crate::storage::log::LogOptions;
use crate::storage::store::StoreOptions;
use crate::types::LogId;

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine> for Builder {
    async fn build(
        &self,
    ) -> Result<((), LogStore, StateMachine), openraft::StorageError<TypeConfig>> {
        let disk = MemDisk::new();
        let kv = Kv::open(Arc::new(disk.clone()), StoreOptions::default()).unwrap();
        let fixture = Fixture::new(&disk, 1 << 10);
        let options = LogOptions {
            segment_bytes: 64 << 10,
            max_payload_bytes: 16 << 10,
            ..LogOptions::default()
        };
        let (log, log_actor) = fixture.log_actor(options);
        let storage = fixture.storage_actor(kv).start();
        let observers = LogObservers {
            read_ahead: ReadAheadSender { storage: storage.clone(), space: fixture.space },
            apply_lag: Arc::default(),
            applied: watch::channel(0).1,
            fatal_cause: FatalCause::default(),
        };
        let end = watch::Sender::new(0);
        let mut log = LogStore::new(log, log_actor.start(), Arc::default(), end, observers);
        log.is_conformant = true;
        Ok((
            (),
            log.clone(),
            StateMachine::new(storage, 0, Arc::default(), FatalCause::default(), log),
        ))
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
        let mut log = Builder.build().await.unwrap().1;
        log.is_conformant = false;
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
