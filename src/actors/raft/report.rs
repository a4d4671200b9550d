//! A member's report on itself, for the quorum check ([`super::survey`]) and the health of the cluster.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, MutexGuard, OnceLock};
use std::time::Duration;

use actix::Recipient;
use arc_swap::ArcSwapOption;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::context::Context;
use super::members::admin::{Admin, Peer};
use super::members::bootstrap::RootPassword;
use super::members::lineage::Findings;
use super::outlook::{Outlook, StartCheck};
use super::read::wait_applied;
use crate::actors::messages::diagnostics::{Backlog, StorageState};
use crate::actors::messages::internal::ProbeDisk;
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::storage::ProbeStoreDisk;
use crate::metrics::{BackupState, BackupStatus, ReachedLimit};
use crate::sync::Mutex;
use crate::types::{AlarmKind, NodeId};

/// The time within which a disk must complete an fsync, and a leader must apply what is committed.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The period over which elections are counted, and the most that are.
const ELECTION_WINDOW: Duration = Duration::from_secs(600);
const MAX_ELECTIONS: usize = 100;

/// The number of processes whose timelines are recognized.
const MAX_BACKUP_WRITERS: usize = 256;

/// The state of one member. It travels as JSON, so that a later release can add fields.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    pub release: String,
    /// Whether Raft runs and accepts the leader's entries.
    pub participates: bool,
    pub term: u64,
    /// The leader with which it is in contact.
    pub leader: Option<NodeId>,
    pub leadership: Option<Leadership>,
    pub not_ready: Vec<String>,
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
    pub quota_bytes: u64,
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
    pub backup_location: Option<String>,
    /// The random number in the names of all timelines of its process.
    pub backup_writer: Option<u32>,
    /// The state of its backup while it does not lead.
    pub standby_backup: Option<BackupStatus>,
    /// The state of the backup of the eventually consistent store that runs alongside it.
    pub eventual_backup: Option<BackupStatus>,
    pub key_id: Option<String>,
    /// The time left by its own clock. Negative once a certificate has expired.
    pub certificate_seconds: Option<i64>,
    /// The same until a renewal is overdue. Release 0.5 does not report it.
    pub renewal_seconds: Option<i64>,
    /// Whether it was given a root password, but its cluster requires no login.
    pub is_open_despite_password: bool,
    pub reached_limits: Vec<ReachedLimit>,
    /// Its wall clock when it sent the report. Releases before 0.7 do not report it.
    pub unix_ms: Option<u64>,
}

/// The part of a report that only a leader knows, or that matters only there.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Leadership {
    pub voters: BTreeSet<NodeId>,
    /// Whether the voters are being changed, so that two majorities are needed.
    pub is_joint: bool,
    /// The members that have acknowledged it recently, each with the number of committed entries that it lacks.
    pub lags: BTreeMap<NodeId, Option<u64>>,
    /// Whether it applies what is committed.
    pub completes_writes: bool,
    pub quorum_lacks_space: bool,
    pub alarms: Vec<(AlarmKind, NodeId)>,
    pub backup: Option<BackupStatus>,
    pub recent_elections: usize,
}

/// The sources of a report that lie outside Raft.
#[derive(Default)]
pub(crate) struct Sources {
    pub log: OnceLock<Recipient<ProbeDisk>>,
    pub store_disk: OnceLock<Recipient<ProbeStoreDisk>>,
    pub backup_location: OnceLock<String>,
    pub backup_writer: OnceLock<u32>,
    /// Those of the members, newest first.
    backup_writers: Mutex<VecDeque<u32>>,
    pub key_id: OnceLock<String>,
    pub root_password: OnceLock<RootPassword>,
    pub recovery: watch::Sender<Findings>,
    /// The description of the cluster that has superseded this one.
    pub successor: watch::Sender<Option<String>>,
    /// Those of the eventually consistent store that runs alongside this node.
    pub eventual: OnceLock<Arc<Sources>>,
    pub start_check: OnceLock<StartCheck>,
    /// The last member of a cluster that dialed this node while it belonged to none.
    pub foreign_caller: ArcSwapOption<PeerInfo>,
    /// The last outlook, and the time of its completion.
    pub(super) outlook: tokio::sync::Mutex<Option<(Instant, Outlook)>>,
    /// The last term of the running Raft instance, or of the one before it.
    pub(super) last_term: AtomicU64,
    backup: ArcSwapOption<BackupStatus>,
    probe_turn: Arc<tokio::sync::Mutex<()>>,
    store_probe_turn: Arc<tokio::sync::Mutex<()>>,
    /// Newest first.
    elections: Mutex<VecDeque<Instant>>,
}

impl Sources {
    pub(super) fn note_election(&self) {
        let mut elections = self.elections();
        elections.push_front(Instant::now());
        elections.truncate(MAX_ELECTIONS);
    }

    pub(super) fn note_backup_writer(&self, writer: u32) {
        let mut writers = self.backup_writers.lock();
        writers.retain(|known| *known != writer);
        writers.push_front(writer);
        writers.truncate(MAX_BACKUP_WRITERS);
    }

    /// Returns whether a timeline with this random number is known to be of this cluster, and not of a copy.
    pub fn knows_backup_writer(&self, writer: u32) -> bool {
        let writers = self.backup_writers.lock();
        self.backup_writer.get() == Some(&writer) || writers.contains(&writer)
    }

    fn elections(&self) -> MutexGuard<'_, VecDeque<Instant>> {
        self.elections.lock()
    }

    /// Waits for an fsync of the log's disk. Any counts, since the one that this requests may queue behind several.
    async fn probe_disk(&self, mut fsyncs: watch::Receiver<Duration>) -> Result<Duration, String> {
        let requested = async {
            let _turn = self.probe_turn.clone().lock_owned().await;
            self.log.get()?.send(ProbeDisk { _turn, sent_at: Instant::now() }).await.ok()
        };
        let probe = async {
            tokio::select! {
                biased;
                result = requested => result,
                Ok(()) = fsyncs.changed() => Some(Ok(*fsyncs.borrow())),
            }
        };
        match timeout(PROBE_TIMEOUT, probe).await {
            Ok(Some(result)) => result.map_err(|error| error.to_string()),
            Ok(None) => Err("it is shutting down".into()),
            Err(_) => Err(format!("its disk has not completed an fsync within {PROBE_TIMEOUT:?}")),
        }
    }
}

impl Context {
    pub(crate) fn set_backup(&self, status: BackupStatus) {
        self.metrics.set_backup(&status);
        self.peers.sources.backup.store(Some(Arc::new(status)));
    }

    pub(crate) fn storage_state(&self) -> StorageState {
        let sources = &self.peers.sources;
        StorageState {
            oldest_revision: self.reader.snapshot().oldest_revision(),
            quota_bytes: self.space.quota.limit_bytes(),
            is_over_quota: self.space.quota.is_reached(),
            is_full: self.is_full(),
            full_peers: self.space.peer_disks.full(),
            backup: sources.backup.load().as_deref().cloned(),
            key_id: sources.key_id.get().cloned(),
            compression: Some(self.space.compression.get()),
        }
    }

    /// Returns why the disk of the store does not work. A checkpoint in progress stands in for the probe.
    async fn probe_store_disk(&self) -> Option<String> {
        let (sources, disk) = (&self.peers.sources, &self.space.store_disk);
        let probe = async {
            let _turn = sources.store_probe_turn.clone().lock_owned().await;
            // The limit is shorter than the wait, so that a probe that hangs is overdue by the end of that.
            let message =
                ProbeStoreDisk { space: self.space.clone(), limit: PROBE_TIMEOUT * 9 / 10, _turn };
            sources.store_disk.get().filter(|_| !disk.is_busy())?.send(message).await.ok()?.err()
        };
        let error =
            timeout(PROBE_TIMEOUT, probe).await.ok().flatten().map(|error| error.to_string());
        error.or_else(|| {
            disk.is_overdue().then(|| "an fsync or a checkpoint does not complete".into())
        })
    }

    /// Returns whether the disk of the log or of the store fails a probe.
    pub(super) async fn has_failing_disk(&self) -> bool {
        let log = self.peers.sources.probe_disk(self.space.log_fsyncs.subscribe());
        let (log, store_error) = tokio::join!(biased; log, self.probe_store_disk());
        log.is_err() || store_error.is_some()
    }

    /// Tests this node's disks, and describes the node. Takes at most [`PROBE_TIMEOUT`].
    pub(crate) async fn report(self: &Arc<Self>) -> Report {
        let sources = &self.peers.sources;
        let probe = sources.probe_disk(self.space.log_fsyncs.subscribe());
        let (probe, store_disk_error, leadership) =
            tokio::join!(biased; probe, self.probe_store_disk(), self.report_as_leader());
        let (status, stall) = (self.status(), self.peers.stalls.own());
        let (quota, cluster_id) = (&self.space.quota, self.identity.borrow().cluster_id);
        let seconds_until =
            |at: u64| (at > 0).then(|| at as i64 - (self.clock.unix_ms() / 1_000) as i64);
        let old_members = sources.recovery.borrow().old_members();
        let is_recovery_provisional = sources.recovery.borrow().is_provisional;
        Report {
            release: env!("CARGO_PKG_VERSION").into(),
            participates: self.raft().is_ok(),
            term: status.term,
            leader: status.leader.map(|leader| leader.node_id),
            leadership: leadership.filter(|(term, _)| *term == status.term).map(|(_, it)| it),
            is_behind: status.applied_index < status.commit_index,
            snapshot_bytes: self.space.store_usage.get().received_bytes,
            not_ready: status.not_ready,
            fsync_ms: probe.as_ref().map_or(0, |usual| usual.as_millis() as u64),
            is_stalled: probe.is_ok() && stall.is_some(),
            store_error: probe.err().or(stall.map(String::from)),
            store_disk_error,
            is_full: self.is_full(),
            free_bytes: Some(self.space.free_bytes()),
            quota_bytes: quota.limit_bytes(),
            used_bytes: quota.used_bytes(),
            is_quota_reached: quota.is_reached(),
            is_quota_near: quota.is_near(),
            split: self.hindrance.get(cluster_id).filter(|_| cluster_id.is_some()),
            old_members,
            is_recovery_provisional,
            is_corrupt: self.is_damaged(),
            backup_location: sources.backup_location.get().cloned(),
            backup_writer: sources.backup_writer.get().copied(),
            standby_backup: sources
                .backup
                .load()
                .as_deref()
                .filter(|it| matches!(it.state, BackupState::Standby))
                .cloned(),
            key_id: sources.key_id.get().cloned(),
            eventual_backup: sources
                .eventual
                .get()
                .and_then(|it| it.backup.load().as_deref().cloned()),
            certificate_seconds: seconds_until(self.metrics.tls_expires_seconds.get()),
            is_open_despite_password: self.hindrance.backlog() == Backlog::Nothing
                && sources.root_password.get().is_some_and(|it| it.access.borrow().is_open()),
            reached_limits: self.metrics.reached_limits(Instant::now().into_std()),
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
        let sources = &self.peers.sources;
        let leadership = Leadership {
            voters: peers.iter().filter(|it| it.member.voter).map(|it| it.member.node_id).collect(),
            is_joint: admin.is_joint(),
            lags: peers.iter().filter(acknowledges).map(|it| (it.member.node_id, it.lag)).collect(),
            completes_writes: applied.is_ok(),
            quorum_lacks_space: self.space.peer_disks.quorum_lacks_space(),
            alarms: self.etcd.borrow().alarms.iter().map(|it| (it.kind, it.node_id)).collect(),
            backup: sources.backup.load().as_deref().cloned(),
            recent_elections: sources
                .elections()
                .partition_point(|at| at.elapsed() < ELECTION_WINDOW),
        };
        Some((status.term, leadership))
    }
}
