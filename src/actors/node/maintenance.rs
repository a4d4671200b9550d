//! The background maintenance of a node, and the controls of a running one.

use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use tokio::time::Instant;

use super::Node;
use super::arbiters::start_actor;
use super::startup::Startup;
use crate::actors::messages::Gateway;
use crate::actors::messages::diagnostics::Depth;
use crate::actors::messages::internal::Suspend;
use crate::actors::raft::context::Context;
use crate::actors::scrub::{CurrentLog, ScrubActor};
use crate::actors::storage::quota::SetQuota;
use crate::health_code::HealthCode;

const HEALTH_INTERVAL: Duration = Duration::from_secs(5);

/// The problems that no other part of a node notices and logs.
const LOGGED_PROBLEMS: [HealthCode; 2] =
    [HealthCode::BackupNotRunning, HealthCode::RootPasswordUnused];

impl Node {
    /// Sets the size of the store from which this node, as leader, refuses writes that grow it. With 0, it uses the largest
    /// setting of the other members, if they have any.
    pub fn set_quota(&self, quota_bytes: u64) {
        self.actors.storage.do_send(SetQuota { bytes: quota_bytes });
    }

    /// Stops the store for a while, as a simulated fault.
    #[doc(hidden)]
    pub fn suspend_store(&self, until: Instant) {
        self.actors.storage.do_send(Suspend(until));
    }

    /// Stops the log for a while, as a simulated fault.
    #[doc(hidden)]
    pub fn suspend_log(&self, until: Instant) {
        self.actors.log.do_send(Suspend(until));
    }
}

impl Startup {
    pub(super) fn start_scrub(&mut self, context: &Context) -> Option<Addr<ScrubActor>> {
        let bytes_per_second = Some(self.start.scrub_bytes_per_second).filter(|rate| *rate > 0)?;
        let (storage, log) = (context.storage.clone(), current_log(context));
        let (disk, metrics) = (self.env.disk.clone(), self.env.metrics.clone());
        Some(start_actor(&self.options.threads, &mut self.arbiters, c"scrub", move || {
            ScrubActor::new(bytes_per_second, storage, log, disk, metrics)
        }))
    }
}

pub(super) fn current_log(context: &Context) -> CurrentLog {
    let log = context.log.clone();
    Arc::new(move || log.load_full())
}

/// Keeps the metric `conuredb_cluster_health` current, until the node stops.
pub(super) async fn check_health(gateway: Gateway) {
    let mut logged = Vec::new();
    while gateway.status.connected() {
        let mut problems = gateway.health_at(Depth::Periodic).await.problems;
        problems.retain(|it| LOGGED_PROBLEMS.iter().any(|code| code.matches(it)));
        for problem in problems.iter().filter(|it| !logged.contains(&it.code)) {
            log::warn!("{}. {}", problem.detail, problem.remedy);
        }
        logged = problems.into_iter().map(|it| it.code).collect();
        tokio::time::sleep(HEALTH_INTERVAL).await;
    }
}
