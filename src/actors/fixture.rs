//! The surroundings in which a test runs single actors, without a node.

use std::sync::Arc;

use actix::Actor;
use tokio::sync::watch;

use super::OnFatal;
use super::fatal_cause::FatalCause;
use super::identity_store::tests::identity_store;
use super::log::{LogActor, LogEnvironment};
use super::space::{Space, SpaceLimits};
use super::storage::{
    BackgroundReader, CheckpointActor, LocalLog, Published, StorageActor, StorageEnvironment,
};
use crate::memory::MemoryPlan;
use crate::metrics::Metrics;
use crate::storage::disk::{Disk, MemDisk};
use crate::storage::kv::Kv;
use crate::storage::log::{Log, LogOptions};

pub(super) struct Fixture {
    pub disk: Arc<dyn Disk>,
    pub space: Arc<Space>,
    pub metrics: Arc<Metrics>,
}

impl Fixture {
    pub(crate) fn new(disk: &MemDisk, reserve_bytes: u64) -> Fixture {
        let (disk, metrics): (Arc<dyn Disk>, _) =
            (Arc::new(disk.clone()), Arc::new(Metrics::new("test")));
        let limits = SpaceLimits { reserve_bytes, ..SpaceLimits::default() };
        let space = Arc::new(Space::open(disk.clone(), limits, metrics.clone()).unwrap());
        Fixture { disk, space, metrics }
    }

    pub(crate) fn log_actor(&self, options: LogOptions) -> (Log, LogActor) {
        let (log, writer, _) = Log::open(self.disk.clone(), options.clone()).unwrap();
        let env = LogEnvironment {
            disk: self.disk.clone(),
            options,
            fsyncs: watch::Sender::default(),
            identity_store: Arc::new(identity_store(self.disk.clone())),
            space: self.space.clone(),
            metrics: self.metrics.clone(),
            on_fatal: panicking(),
        };
        (log, LogActor::new(writer, env))
    }

    /// Creates the actor of a store on this disk, whose log is on another one.
    pub(crate) fn storage_actor(&self, kv: Kv) -> StorageActor {
        let options = LogOptions { segment_bytes: 64 << 10, ..LogOptions::default() };
        let (_, log) = Fixture::new(&MemDisk::new(), 1 << 10).log_actor(options);
        let env = StorageEnvironment {
            writer: CheckpointActor.start(),
            background_reader: BackgroundReader.start(),
            log: LocalLog { actor: log.start(), delays_access_change: watch::Sender::default() },
            published: Published::default(),
            status: Arc::default(),
            memory: MemoryPlan::assumed(),
            space: self.space.clone(),
            metrics: self.metrics.clone(),
            on_fatal: panicking(),
            fatal_cause: FatalCause::default(),
        };
        StorageActor::new(kv, env)
    }
}

fn panicking() -> OnFatal {
    Arc::new(|reason| panic!("{reason}"))
}
