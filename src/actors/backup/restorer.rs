//! The actor that reads the location in a running node. It has its own thread, so that a restore delays no upload.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Addr, Handler, ResponseFuture};
use futures_util::FutureExt;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::archive::{Archive, ArchiveError};
use super::catalog::Catalog;
use super::names::{Name, TimelineId};
use super::plan::{Goal, Plan};
use super::restore::Rebuilt;
use super::spans::Span;
use crate::actors::messages::archive::{GetInventory, Inventory, PastState, RestorePast, Target};
use crate::actors::messages::{RequestError, View};
use crate::actors::raft::actor::RaftActor;
use crate::actors::raft::archive::BootstrapRestored;
use crate::actors::raft::context::Context;
use crate::actors::raft::members::bootstrap::{BootstrapCluster, membership_of_one};
use crate::actors::raft::members::not_ready::Cause;
use crate::actors::storage::{ClockOffset, PinnedView};
use crate::eventual::Vector;
use crate::storage::disk::Disk;
use crate::storage::store::StoreOptions;
use crate::types::{ClusterId, Compression};

/// The time for which a request waits until the location has its target.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(3);
/// A plan that takes longer continues after the response has begun, because clients leave a silent server.
const PLAN_TIMEOUT: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The disk space that a scratch store leaves to the node.
const MIN_FREE_BYTES: u64 = 128 << 20;
/// After a failed restore, the next waits this many times as long as it took, which limits the cost of downloads.
const RETRY_FACTOR: u32 = 2;

#[derive(Clone)]
pub(crate) struct Restorer {
    context: Arc<Context>,
    archive: Archive,
    disk: Arc<dyn Disk>,
    raft: Addr<RaftActor>,
    /// There is one scratch store at a time.
    scratch: Arc<Semaphore>,
    scratch_options: StoreOptions,
    /// The node's setting, which a restore of the cluster follows.
    compression: Compression,
    /// Whether an empty node restores the backup that it finds. Otherwise it waits for an operator.
    restores_if_empty: bool,
}

impl Actor for Restorer {
    type Context = actix::Context<Self>;
}

impl From<ArchiveError> for RequestError {
    fn from(error: ArchiveError) -> RequestError {
        match error {
            ArchiveError::Unavailable(reason) => RequestError::NotReady { reason },
            ArchiveError::Refused(detail) => RequestError::Refused { detail },
            ArchiveError::Storage(error) if error.is_disk_full() => no_space(),
            error => RequestError::Storage { detail: error.to_string() },
        }
    }
}

fn no_space() -> RequestError {
    let detail = "this node's disk has no room for a copy of the store; use another node, or `conure-db restore`";
    RequestError::StorageFull { detail: detail.into() }
}

impl Rebuilt {
    /// Checks that the state may be used without an operator who reads warnings.
    pub fn check_unattended(&self) -> Result<(), ArchiveError> {
        self.warnings.iter().for_each(|warning| log::warn!("{warning}"));
        let message = "that part of the backup is not encrypted, although this node has a key; if that is expected, \
            use `conure-db restore`";
        if self.is_unauthenticated { Err(ArchiveError::Refused(message.into())) } else { Ok(()) }
    }
}

impl Restorer {
    pub(crate) fn new(
        context: Arc<Context>,
        archive: Archive,
        disk: Arc<dyn Disk>,
        raft: Addr<RaftActor>,
        compression: Compression,
        restores_if_empty: bool,
    ) -> Restorer {
        let scratch = Arc::new(Semaphore::new(1));
        let scratch_options = StoreOptions { cache_bytes: context.memory.transfer_buffer_bytes() };
        Restorer {
            context,
            archive,
            disk,
            raft,
            scratch,
            scratch_options,
            compression,
            restores_if_empty,
        }
    }

    /// Plans the restore of this cluster's own past, once the location has caught up with it.
    async fn plan(
        &self,
        RestorePast { target, current }: RestorePast,
    ) -> Result<Plan, ArchiveError> {
        let started = Instant::now();
        loop {
            let catalog = self.own_catalog().await?;
            let is_reached = |goal: Goal| {
                // An abandoned timeline may have higher revisions.
                let is_current = |span: &Span| {
                    span.end.revision >= current
                        && catalog.newest().is_some_and(|it| it.id == span.timeline)
                };
                catalog.spans().any(|it| is_current(&it) || goal.is_reached_by(it.end))
            };
            if let Some(newest) = catalog.newest()
                && catalog.goals(target).into_iter().all(is_reached)
            {
                return catalog.plan_from(target, newest.id, false);
            }
            if started.elapsed() >= UPLOAD_TIMEOUT {
                let reason = format!(
                    "the backup has not reached {target} yet; see `backup` in the leader's status"
                );
                return Err(ArchiveError::Unavailable(reason));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Lists this cluster's own line and what precedes it, without the timelines of others that share the location.
    async fn own_catalog(&self) -> Result<Catalog, ArchiveError> {
        let (own, ancestors) = (
            self.context.identity.borrow().cluster_id.0,
            self.context.reader.snapshot().ancestors()?,
        );
        let mut catalog = self
            .archive
            .catalog_of(|id| id.cluster == own || ancestors.contains(&ClusterId(id.cluster)))
            .await?;
        let Some(log) = self.context.log.load_full() else { return Ok(Catalog::default()) };
        if let Some(newest) = self.archive.own_timeline(&catalog, own, &log).await? {
            // The lines that the cluster has abandoned are its past too.
            let forks = catalog.forks().filter(|(id, _)| *id <= newest);
            let mut line = BTreeMap::<TimelineId, u64>::new();
            for end in forks.map(|(_, fork)| fork.abandoned).chain([newest]) {
                for (timeline, limit) in catalog.line(end).timelines {
                    line.entry(timeline.id).and_modify(|it| *it = limit.max(*it)).or_insert(limit);
                }
            }
            catalog
                .timelines
                .retain(|id, _| line.contains_key(id) || line.keys().all(|own| id < own));
            for (id, limit) in line {
                let is_own = |name: &Name| match name {
                    Name::Log(range) => range.first <= limit,
                    name => name.index() <= Some(limit),
                };
                catalog
                    .timelines
                    .entry(id)
                    .and_modify(|it| it.objects.retain(|(name, _)| is_own(name)));
            }
        } else {
            catalog.timelines.retain(|id, _| id.cluster != own);
        }
        self.archive.with_clock_steps(catalog, None).await
    }

    /// Returns the writes in the newest state of a KVS node's timeline.
    pub(super) async fn version_vector(
        &self,
        timeline: TimelineId,
    ) -> Result<Vector, ArchiveError> {
        let plan = self.archive.end_of_line(timeline, 1).await?.plan_from(
            Target::Newest,
            timeline,
            true,
        )?;
        let _permit = self.scratch.acquire().await;
        let state = tokio::select! {
            biased;
            () = self.until_disk_fills() => return Err(ArchiveError::Refused("the disk has no room for a copy".into())),
            rebuilt = plan.run(&self.archive, &self.disk, &self.scratch_options, Compression::default(), &|_, _| {}) => rebuilt?.replay.state(),
        };
        match state.replica()? {
            Some(replica) => Ok(replica.standing.vector.join(&replica.before.unwrap_or_default())),
            None if state.revision() <= 1 => Ok(Vector::default()),
            None => Err(ArchiveError::Refused("it is not of a KVS node".into())),
        }
    }

    async fn until_disk_fills(&self) {
        while self.has_room_for(0) {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn restore_past(self, request: RestorePast) -> Result<PastState, RequestError> {
        let this = self.clone();
        let mut planning = async move {
            Some(this.plan(request).await?)
                .filter(|plan| this.has_room_for(plan.snapshot_bytes()))
                .ok_or_else(no_space)
        }
        .boxed_local();
        if let Ok(plan) = timeout(PLAN_TIMEOUT, &mut planning).await {
            planning = ready(Ok(plan?)).boxed_local();
        }
        let ((report, progress), (mut reply, view)) = (watch::channel((0, 0)), oneshot::channel());
        actix::spawn(async move {
            let result = tokio::select! {
                biased;
                () = reply.closed() => return,
                () = self.until_disk_fills() => Err(no_space()),
                view = async { Ok(self.scratch_view(planning.await?, report).await?) } => view,
            };
            let _ = reply.send(result);
        });
        Ok(PastState { progress, view })
    }

    fn has_room_for(&self, bytes: u64) -> bool {
        self.disk.free_bytes().is_ok_and(|free| free.saturating_sub(bytes) > MIN_FREE_BYTES)
    }

    /// The file of the returned view is already unlinked, and disappears with the view.
    async fn scratch_view(
        &self,
        plan: Plan,
        progress: watch::Sender<(u64, u64)>,
    ) -> Result<Arc<dyn View>, ArchiveError> {
        let _permit = self.scratch.acquire().await;
        let report = |done, total| progress.send_modify(|bytes| *bytes = (done, total));
        let rebuilt = plan
            .run(&self.archive, &self.disk, &self.scratch_options, Compression::default(), &report)
            .await?;
        rebuilt.check_unattended()?;
        let state = rebuilt.replay.state();
        Ok(ClockOffset::of(&state)?.view(Arc::new(PinnedView(state))))
    }

    async fn bootstrap(&self) -> Result<(), RequestError> {
        let _permit = self.scratch.acquire().await;
        let (location, catalog) =
            (&self.archive.location, self.archive.catalog_for(Target::Newest, None).await?);
        if catalog.is_empty() {
            log::info!("{location} holds no backup; bootstrapping an empty cluster");
            return self.raft.send(BootstrapCluster).await.map_err(|_| RequestError::closing())?;
        }
        if !self.restores_if_empty {
            let reason = format!(
                "{location} holds a backup, and `backup.restore_if_empty` is off. If this node has lost its disk, turn that on, or \
                 stop it, empty its data directory and run `conure-db restore`. For a new store, choose another `backup_to`, or move that backup away"
            );
            return Err(RequestError::NotReady { reason });
        }
        let report = |done: u64, total: u64| {
            let reason =
                format!("this node is restoring {location}: {}%", done * 100 / total.max(1));
            self.context.not_ready.refuse(Cause::Restore, ClusterId::NONE, reason);
        };
        let rebuilt = catalog
            .plan(Target::Newest, None)?
            .run(&self.archive, &self.disk, &self.scratch_options, self.compression, &report)
            .await?;
        rebuilt.check_unattended()?;
        let Rebuilt { replay, cluster_id, .. } = rebuilt;
        let identity = self.context.identity.borrow().clone();
        let membership = membership_of_one(identity.node_id, &identity.name);
        let membership =
            membership.map_err(|error| RequestError::Storage { detail: error.to_string() })?;
        let finished = replay.finish(cluster_id, &membership, self.context.clock.unix_ms());
        let (import, restored) = finished.map_err(ArchiveError::Storage)?;
        if restored.is_eventual {
            return Err(RequestError::Refused { detail: "it is the backup of a KVS node".into() });
        }
        let install = self.raft.send(BootstrapRestored { import, node_id: identity.node_id });
        install.await.map_err(|_| RequestError::closing())??;
        log::info!(
            "restored revision {} of cluster {cluster_id} from {location}",
            restored.about.revision
        );
        Ok(())
    }
}

impl Handler<BootstrapCluster> for Restorer {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, _: BootstrapCluster, _: &mut Self::Context) -> Self::Result {
        let (this, started) = (self.clone(), Instant::now());
        Box::pin(async move {
            let Err(error) = this.bootstrap().await else { return Ok(()) };
            let obstacle = if this.restores_if_empty {
                "cannot restore its backup"
            } else {
                "creates a store only if its backup location is empty too"
            };
            let reason = format!("this node is empty and {obstacle}: {error}");
            this.context.not_ready.refuse(Cause::Restore, ClusterId::NONE, reason.clone());
            if !matches!(error, RequestError::NotReady { .. }) {
                sleep(started.elapsed() * RETRY_FACTOR).await;
            }
            Err(RequestError::NotReady { reason })
        })
    }
}

impl Handler<RestorePast> for Restorer {
    type Result = ResponseFuture<Result<PastState, RequestError>>;

    fn handle(&mut self, request: RestorePast, _: &mut Self::Context) -> Self::Result {
        Box::pin(self.clone().restore_past(request))
    }
}

impl Handler<GetInventory> for Restorer {
    type Result = ResponseFuture<Result<Inventory, RequestError>>;

    fn handle(&mut self, _: GetInventory, _: &mut Self::Context) -> Self::Result {
        let archive = self.archive.clone();
        Box::pin(async move { Ok(archive.catalog().await?.inventory(&archive)) })
    }
}
