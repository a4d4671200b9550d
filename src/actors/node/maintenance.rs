//! The limits and the background maintenance of a node. [`Node::start_with`] sets them up as its
//! [`StartOptions`](super::StartOptions) specify, and an application can also do so later.

use std::time::Duration;

use tokio::time::Instant;

use super::arbiters::start_actor;
use super::{Node, StartCheck};
use crate::actors::membership::{AdmitWithoutSecret, ListAs};
use crate::actors::messages::diagnostics::Depth;
use crate::actors::messages::internal::Suspend;
use crate::actors::scrub::ScrubActor;
use crate::actors::storage::quota::SetQuota;
use crate::health_code::HealthCode;

const HEALTH_INTERVAL: Duration = Duration::from_secs(5);

/// The problems that no other part of a node notices and logs.
const LOGGED_PROBLEMS: [HealthCode; 2] =
    [HealthCode::BackupNotRunning, HealthCode::RootPasswordUnused];

impl Node {
    /// Keeps the metric `conuredb_cluster_health` current. Call it after [`Node::start_replica`].
    pub fn start_health_checks(&self) {
        let gateway = self.gateway();
        self.context.peers.dialer().spawner.spawn(async move {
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
        });
    }

    /// Sets the check with which the health of the cluster predicts whether this node could start again.
    #[doc(hidden)]
    pub fn set_start_check(&self, check: StartCheck) {
        *self.context.node().restart.check.lock() = Some(check);
    }

    /// Declares that this node's settings demand no credentials of clients. While the cluster has no users either, anyone
    /// may add a node, so one may then join over the peer port without a cluster secret.
    #[doc(hidden)]
    pub fn admit_nodes_without_secret(&self) {
        self.actors.membership.do_send(AdmitWithoutSecret(self.gateway.security.access.clone()));
    }

    /// Sets this node's name in etcd's member list. Only a node without an HTTP address publishes it.
    #[doc(hidden)]
    pub fn list_as(&self, name: String) {
        self.actors.membership.do_send(ListAs(name));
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

    /// Starts the scrub, which verifies data on disk in the background at up to `bytes_per_second`. Does nothing if
    /// that is 0.
    pub fn start_scrub(&mut self, bytes_per_second: u64) {
        if bytes_per_second > 0 && self.scrub.is_none() {
            let (storage, log) = (self.actors.storage.clone(), self.log_in_use());
            let (metrics, disk) = (self.context.metrics.clone(), self.context.space.disk.clone());
            self.scrub =
                Some(start_actor(&self.threads, &mut self.arbiters, c"scrub", move || {
                    ScrubActor::new(bytes_per_second, storage, log, metrics).resuming_on(disk)
                }));
        }
    }

    /// Sets the size of the store from which this node, as leader, refuses writes that grow it. 0 means no limit.
    pub fn set_quota(&self, quota_bytes: u64) {
        self.actors.storage.do_send(SetQuota { bytes: quota_bytes });
        self.context.metrics.quota_bytes.set(quota_bytes);
    }

    /// Marks the `changes` and `bytes` limits of [`NodeOptions::retention`](super::NodeOptions) as explicitly set. A
    /// limit that has its default value is otherwise soft, so recent history may exceed it; marking it makes it hard. A
    /// limit with any other value is always hard.
    pub fn fix_history_limits(&self, changes: bool, bytes: bool) {
        self.context.space.set_explicit_history_limits(changes, bytes);
    }
}
