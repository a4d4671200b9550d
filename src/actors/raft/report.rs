//! A member's report on itself, for the quorum check ([`super::survey`]) and the health of the cluster.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::context::Context;
use super::members::admin::{Admin, Peer};
use super::read::wait_applied;
use super::voters::Voters;
use crate::actors::messages::diagnostics::{Backlog, StorageState};
use crate::actors::messages::replica::NodeState;
use crate::api::health::RunningTask;
use crate::metrics::{BackupState, BackupStatus, ReachedLimit};
use crate::storage::identity::Standing;
use crate::types::{AlarmKind, NodeId, QuotaUse};

/// The time within which a disk must complete an fsync, and a leader must apply what is committed.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The time for which a fork of the backup is reported. It is the default retention of the lost writes.
const FORK_REPORTED_FOR: Duration = Duration::from_hours(7 * 24);

/// The use of a prefix's quota from which it is reported, as in deploy/prometheus/alerts.yml, and the number of such reports.
const FULL_PREFIX_PERCENT: u128 = 90;
const MAX_FULL_PREFIXES: usize = 20;

/// The state of one member. It travels as JSON, so that a later release can add fields.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub release: String,
    /// Whether Raft runs and accepts the leader's entries.
    pub participates: bool,
    pub term: u64,
    /// The leader with which it is in contact.
    pub leader: Option<NodeId>,
    pub leadership: Option<Leadership>,
    pub not_ready: Vec<String>,
    /// Whether it drains, and then exits.
    pub is_stopping: bool,
    /// Whether it has not applied everything that it knows to be committed.
    pub is_behind: bool,
    /// The bytes that have arrived of a snapshot that it is receiving.
    pub snapshot_bytes: Option<u64>,
    /// The reason why it cannot store an entry now.
    pub store_error: Option<String>,
    /// Whether that reason is that it does not apply entries.
    pub is_stalled: bool,
    /// The failure of its store's disk. It may still apply entries in memory.
    pub store_disk_error: Option<String>,
    pub fsync_ms: u64,
    pub is_full: bool,
    pub free_bytes: Option<u64>,
    /// The quota in force, and the setting. Release 0.8 has only the first, which is its setting.
    pub quota_bytes: u64,
    pub quota_setting_bytes: Option<u64>,
    pub used_bytes: u64,
    pub is_quota_reached: bool,
    pub is_quota_near: bool,
    /// The reason why it yields to another cluster.
    pub split: Option<String>,
    /// The running members of a cluster from which its own was recovered or restored.
    pub old_members: Vec<String>,
    /// Whether that cluster is silent, and has not been replaced yet.
    pub is_recovery_provisional: bool,
    pub is_corrupt: bool,
    /// Whether it has stopped because it has another history than a leader.
    pub is_diverged: bool,
    /// The nodes that have another history than this member.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub forked_peers: Vec<String>,
    /// A member that has committed entries which this one lacks, so that it does not campaign.
    pub member_ahead: Option<String>,
    pub backup_location: Option<String>,
    /// The random number in the names of all timelines of its process.
    pub backup_writer: Option<u32>,
    /// The state of its backup while it does not lead.
    pub standby_backup: Option<BackupStatus>,
    /// The state of the backup of the eventually consistent store that runs alongside it.
    pub eventual_backup: Option<BackupStatus>,
    pub is_eventual_store_corrupt: bool,
    /// Whether that store serves nothing until an operator decides.
    pub is_eventual_store_apart: bool,
    pub key_id: Option<String>,
    /// The time left by its own clock. Negative once a certificate has expired.
    pub certificate_seconds: Option<i64>,
    /// The same until a renewal is overdue.
    pub renewal_seconds: Option<i64>,
    /// Whether it was given a root password, but its cluster requires no login.
    pub is_open_despite_password: bool,
    pub reached_limits: Vec<ReachedLimit>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<RunningTask>,
    /// The settings whose changed files it would read at a restart.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changed_files: Vec<String>,
    /// Its wall clock when it sent the report.
    pub unix_ms: Option<u64>,
}

/// The part of a report that only a leader knows, or that matters only there.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Leadership {
    pub voters: BTreeSet<NodeId>,
    /// Whether the voters are being changed, so that two majorities are needed.
    pub is_joint: bool,
    /// The old and the new voters while that is so.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    joint_voters: Vec<BTreeSet<NodeId>>,
    /// The members that have acknowledged it recently and are not late, each with the number of committed entries that it lacks.
    pub lags: BTreeMap<NodeId, Option<u64>>,
    /// Those that are late (`conditions`).
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub late: BTreeMap<NodeId, Lateness>,
    /// Whether it applies what is committed.
    pub completes_writes: bool,
    pub quorum_lacks_space: bool,
    pub alarms: Vec<(AlarmKind, NodeId)>,
    pub backup: Option<BackupStatus>,
    pub recent_elections: usize,
    /// The time at which the backup has shown that the store went back, if that was recent.
    pub forked_at_ms: Option<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fullest_prefixes: Vec<FullPrefix>,
}

/// A limit of a prefix that is nearly reached.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FullPrefix {
    /// The prefix, escaped.
    pub prefix: String,
    pub resource: String,
    pub used: u64,
    pub limit: u64,
}

impl FullPrefix {
    /// Returns the limits that are nearly reached, the fullest first.
    fn find(quotas: &[QuotaUse]) -> Vec<FullPrefix> {
        let limits = quotas.iter().flat_map(|quota| quota.limited().map(move |it| (quota, it)));
        let mut full = Vec::from_iter(limits.filter_map(|(quota, (resource, used, limit))| {
            let percent = u128::from(used) * 100 / u128::from(limit.max(1));
            (percent >= FULL_PREFIX_PERCENT).then_some((percent, quota, resource, used, limit))
        }));
        full.sort_by_key(|(percent, ..)| Reverse(*percent));
        let reported = full.into_iter().take(MAX_FULL_PREFIXES);
        Vec::from_iter(reported.map(|(_, quota, resource, used, limit)| FullPrefix {
            prefix: quota.prefix.escape_ascii().to_string(),
            resource: <&str>::from(resource).to_owned(),
            used,
            limit,
        }))
    }
}

/// The state of a member for which entries have waited too long.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Lateness {
    /// The committed entries that it lacks.
    pub lag: Option<u64>,
    pub waited_seconds: u64,
    /// Whether its log stands still.
    pub is_stuck: bool,
}

impl Leadership {
    pub fn quorum(&self) -> Voters<'_> {
        if self.joint_voters.is_empty() {
            Voters::new(std::slice::from_ref(&self.voters))
        } else {
            Voters::new(&self.joint_voters)
        }
    }
}

impl Context {
    pub fn set_backup(&self, status: BackupStatus) {
        self.metrics.set_backup(&status);
        *self.backup.status.lock() = Some(status);
    }

    pub(crate) fn storage_state(&self) -> StorageState {
        StorageState {
            oldest_revision: self.reader.snapshot().oldest_revision(),
            quota_bytes: self.space.quota.limit_bytes(),
            is_over_quota: self.space.quota.is_reached(),
            is_full: self.is_full(),
            full_peers: self.conditions.full(),
            backup: self.backup.status.lock().clone(),
            key_id: self.backup.key_id.clone(),
            compression: Some(self.disks.store.compression.lock().clone()),
        }
    }

    /// Tests this node's disks, and describes the node. Takes at most `PROBE_TIMEOUT`.
    pub async fn report(self: &Arc<Self>) -> Report {
        let store_probe = self.disks.probe_store(&self.space.disk);
        let (probe, store_disk_error, leadership) =
            tokio::join!(biased; self.disks.probe_log(), store_probe, self.report_as_leader());
        let (status, stall) = (self.status(), self.stalls.own());
        let (quota, cluster_id) = (&self.space.quota, self.identity.borrow().cluster_id);
        let seconds_until =
            |at: u64| (at > 0).then(|| at as i64 - (self.clock.unix_ms() / 1_000) as i64);
        let backup = self.backup.status.lock().clone();
        let eventual = self.eventual_store.lock().upgrade();
        let old_members = self.recovery.findings.borrow().old_members();
        let is_recovery_provisional = self.recovery.findings.borrow().is_provisional;
        Report {
            release: env!("CARGO_PKG_VERSION").into(),
            participates: self.raft().is_ok(),
            term: status.term,
            leader: status.leader.map(|leader| leader.node_id),
            leadership: leadership.filter(|(term, _)| *term == status.term).map(|(_, it)| it),
            is_behind: status.applied_index < status.commit_index,
            snapshot_bytes: self.space.store_usage.get().received_bytes,
            not_ready: status.not_ready,
            is_stopping: self.drain.is_stopping(),
            fsync_ms: probe.as_ref().map_or(0, |usual| usual.as_millis() as u64),
            is_stalled: probe.is_ok() && stall.is_some(),
            store_error: probe.err().or(stall.map(String::from)),
            store_disk_error,
            is_full: self.is_full(),
            free_bytes: Some(self.space.free_bytes()),
            quota_bytes: quota.limit_bytes(),
            quota_setting_bytes: Some(quota.setting_bytes()),
            used_bytes: quota.used_bytes(),
            is_quota_reached: quota.is_reached(),
            is_quota_near: quota.is_near(),
            split: self.not_ready.get(cluster_id).filter(|_| cluster_id.is_some()),
            old_members,
            is_recovery_provisional,
            is_corrupt: self.is_damaged(),
            is_diverged: self.identity.borrow().standing == Standing::Diverged,
            forked_peers: Vec::from_iter(
                self.histories.findings.forked_peers().into_iter().map(|it| it.name),
            ),
            member_ahead: self.member_ahead(),
            backup_location: self.backup.location.clone(),
            backup_writer: self.backup.writer,
            standby_backup: backup.filter(|it| matches!(it.state, BackupState::Standby)),
            key_id: self.backup.key_id.clone(),
            eventual_backup: eventual.as_ref().and_then(|it| it.backup.status.lock().clone()),
            is_eventual_store_apart: self.eventual_replica.lock().upgrade().is_some_and(|it| {
                matches!(it.state(), NodeState::Unrestored | NodeState::Outdated)
            }),
            is_eventual_store_corrupt: eventual.is_some_and(|it| it.is_damaged()),
            certificate_seconds: seconds_until(self.metrics.tls_expires_seconds.get()),
            is_open_despite_password: self.not_ready.backlog() == Backlog::Nothing
                && self.root_password.as_ref().is_some_and(|it| it.access.borrow().is_turned_off()),
            reached_limits: self.metrics.reached_limits(Instant::now().into_std()),
            tasks: self.metrics.running_tasks(Instant::now().into_std()),
            changed_files: self
                .restart
                .changed_files
                .lock()
                .iter()
                .map(|it| (*it).into())
                .collect(),
            unix_ms: Some(self.clock.unix_ms()),
            renewal_seconds: seconds_until(self.metrics.tls_renew_by_seconds.get()),
        }
    }

    /// Returns the term and the state of this node's leadership, if it was elected and knows of no successor.
    async fn report_as_leader(self: &Arc<Self>) -> Option<(u64, Leadership)> {
        let (admin, status) = (Admin::new(self.clone()), self.status());
        let peers = Some(admin.peers()).filter(|peers| !peers.is_empty())?;
        let acknowledges =
            |peer: &&Peer| peer.silent_for.min(self.led_for()) <= admin.response_timeout();
        let applied = wait_applied(self, status.commit_index, Instant::now() + PROBE_TIMEOUT).await;
        let joint_voters = self.voters().filter(|voters| voters.sets().len() > 1);
        let late = self.late_members(&self.raft.load_full()?.metrics().borrow_watched());
        let acknowledging = peers.iter().filter(acknowledges).map(|it| (it.member.node_id, it.lag));
        let lateness = |(id, lag)| {
            let delay = late.get(&id)?;
            let is_stuck = delay.stood_still >= self.stuck_time();
            Some((id, Lateness { lag, waited_seconds: delay.waited.as_secs(), is_stuck }))
        };
        let leadership = Leadership {
            voters: peers.iter().filter(|it| it.member.voter).map(|it| it.member.node_id).collect(),
            is_joint: joint_voters.is_some(),
            joint_voters: joint_voters.map_or_else(Vec::new, |it| it.sets().to_vec()),
            lags: acknowledging.clone().filter(|(id, _)| !late.contains_key(id)).collect(),
            late: acknowledging.filter_map(lateness).collect(),
            completes_writes: applied.is_ok(),
            quorum_lacks_space: self.space.peer_disks.quorum_lacks_space(),
            alarms: self.etcd.borrow().alarms.iter().map(|it| (it.kind, it.node_id)).collect(),
            backup: self.backup.status.lock().clone(),
            fullest_prefixes: FullPrefix::find(&self.space.quota.prefixes.load()),
            recent_elections: self.elections.count_recent(),
            forked_at_ms: self.reader.snapshot().forked_at_ms().ok().flatten().filter(|ms| {
                u128::from(self.clock.unix_ms().abs_diff(*ms)) < FORK_REPORTED_FOR.as_millis()
            }),
        };
        Some((status.term, leadership))
    }
}
