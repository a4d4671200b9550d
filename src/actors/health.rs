//! The health of the cluster. Every tool shows this result, and none judges for itself.
//!
//! ```text
//! cluster    the verdict on a Raft cluster, from a survey of its members (`raft::survey`)
//! prediction what that cluster would do after a failure (`raft::outlook`)
//! outsider   the verdict of a node that is no member
//! replicas   the verdict on an eventually consistent store
//! problems   the problems that a member's report shows, with their remedies
//! ```

mod cluster;
mod history;
mod outsider;
mod prediction;
mod problems;
mod replicas;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use self::prediction::Prediction;
use super::messages::diagnostics::{Backlog, Depth, Diagnostics, StorageState};
use super::messages::replica::{LocalReplica, ReplicaReport, Replicas, SurveyReplicas};
use super::raft::context::Context;
use super::raft::members::admin::Admin;
use super::raft::outlook;
use super::raft::report::Report;
use super::raft::survey::Survey;
use crate::actors::messages::RequestError;
use crate::actors::raft::context::DIVERGED;
use crate::api::health::{ClusterHealth, Verdict};
use crate::storage::identity::Standing;
use crate::storage::kv::terms::Terms;
use crate::types::{Access, MemberAttributes, NodeId, QuotaUse, Revision, TokenDetails, TokenHash};

/// The time for which the periodic checks of other replicas reuse this node's test of its disks.
const REPORT_REUSE: Duration = Duration::from_secs(4);

/// The diagnostics of a running node.
pub(super) struct NodeDiagnostics {
    context: Arc<Context>,
    access: watch::Receiver<Arc<Access>>,
    is_access_delayed: watch::Receiver<bool>,
    /// The last result for each [`Depth`], and the time of its completion. Concurrent callers share one survey.
    last: [Mutex<Option<(Instant, ClusterHealth)>>; 3],
    /// The same for the report of a replica on its storage.
    last_report: Mutex<Option<(Instant, Report)>>,
}

impl NodeDiagnostics {
    pub(crate) fn new(
        context: Arc<Context>,
        access: watch::Receiver<Arc<Access>>,
        is_access_delayed: watch::Receiver<bool>,
    ) -> NodeDiagnostics {
        context.metrics.cluster_health.set(Verdict::Unknown as u64);
        NodeDiagnostics {
            context,
            access,
            is_access_delayed,
            last: Default::default(),
            last_report: Mutex::default(),
        }
    }

    async fn judge_own_replica(&self, local: &LocalReplica, depth: Depth) -> ReplicaReport {
        let arrived = Instant::now();
        let reuse = if depth == Depth::Periodic { REPORT_REUSE } else { Duration::ZERO };
        let mut last = self.last_report.lock().await;
        let (_, report) = match last.take().filter(|(completed, _)| *completed + reuse > arrived) {
            Some(recent) => last.insert(recent),
            None => {
                let report = self.context.report().await;
                last.insert((Instant::now(), report))
            }
        };
        replicas::report(&local.name, report, local)
    }

    async fn judge(&self, replicas: Option<Replicas>, depth: Depth) -> ClusterHealth {
        let context = &self.context;
        let identity = context.identity.borrow().clone();
        if let Some(Replicas { local, survey, .. }) = &replicas {
            let survey = async { survey.send(SurveyReplicas(depth)).await };
            let (own, peers) = tokio::join!(biased; self.judge_own_replica(local, depth), survey);
            return replicas::judge(&local.name, &own, &peers.unwrap_or_default());
        }
        let survey = Survey::take(context, |survey| {
            identity.standing == Standing::Removed
                || survey.members.iter().all(|it| it.node_id != survey.own_id)
        });
        let (survey, outlooks) = tokio::join!(biased; survey, outlook::of_members(context, depth));
        if survey.answers.is_empty() {
            return outsider::judge(
                &identity.name,
                &context.report().await,
                &Admin::new(context.clone()),
            )
            .await;
        }
        cluster::judge(&identity.name, &survey, &Prediction::new(&survey, outlooks))
    }
}

impl Diagnostics for NodeDiagnostics {
    fn backlog(&self) -> Backlog {
        let (has_cluster, takes_part) = {
            let identity = self.context.identity.borrow();
            (identity.cluster_id.is_some(), identity.standing.takes_part())
        };
        let awaits_root =
            self.context.root_password.is_some() && self.access.borrow().users.is_empty();
        match self.context.not_ready.backlog() {
            _ if awaits_root => Backlog::Everything,
            // A node that waits for a cluster refuses requests with the reason.
            Backlog::Everything if !has_cluster && !self.context.first_start.is_deciding() => {
                Backlog::Nothing
            }
            _ if !takes_part && !self.access.borrow().is_open() => Backlog::Endless,
            Backlog::Nothing | Backlog::Entries if *self.is_access_delayed.borrow() => {
                Backlog::AccessChange
            }
            backlog => backlog,
        }
    }

    fn member_attributes(&self) -> Result<BTreeMap<NodeId, MemberAttributes>, RequestError> {
        self.context.member_attributes()
    }

    fn prefix_quotas(&self) -> Arc<Vec<QuotaUse>> {
        self.context.space.quota.prefixes.load_full()
    }

    fn token_details(&self) -> Result<BTreeMap<TokenHash, TokenDetails>, RequestError> {
        let details = self.context.reader.snapshot().token_details();
        details.map_err(|error| RequestError::Storage { detail: error.to_string() })
    }

    fn moved_to(&self) -> Option<String> {
        self.context.moved_to()
    }

    fn set_changed_files(&self, settings: &[&'static str]) {
        *self.context.restart.changed_files.lock() = settings.to_vec();
    }

    fn check_not_diverged(&self) -> Result<(), RequestError> {
        match self.context.identity.borrow().standing {
            Standing::Diverged => Err(RequestError::NotReady { reason: DIVERGED.into() }),
            _ => Ok(()),
        }
    }

    fn terms(&self) -> Result<(Arc<Terms>, Revision), RequestError> {
        let terms = self.context.histories.applied_terms();
        terms.map_err(|error| RequestError::Storage { detail: error.to_string() })
    }

    fn storage(&self) -> StorageState {
        self.context.storage_state()
    }

    fn replica_report(
        self: Arc<Self>,
        local: Arc<LocalReplica>,
        depth: Depth,
    ) -> BoxFuture<'static, ReplicaReport> {
        Box::pin(async move { self.judge_own_replica(&local, depth).await })
    }

    fn health(
        self: Arc<Self>,
        replicas: Option<Replicas>,
        depth: Depth,
    ) -> BoxFuture<'static, ClusterHealth> {
        Box::pin(async move {
            let arrived = Instant::now();
            let mut last = self.last[depth as usize].lock().await;
            if let Some((_, health)) = last.as_ref().filter(|(completed, _)| *completed > arrived) {
                return health.clone();
            }
            let health = self.judge(replicas, depth).await;
            self.context.metrics.cluster_health.set(health.verdict as u64);
            *last = Some((Instant::now(), health.clone()));
            health
        })
    }
}
