//! What the parts of the Raft actor share: the running Raft, its peers, and what this node is.
//!
//! Handlers run concurrently, so they hold an `Arc<Context>` and no reference to the actor. The running Raft
//! can be absent (starting, being reset, closed); then every request says so.

mod timing;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use actix::Addr;
use arc_swap::ArcSwapOption;
use openraft::Instant as _;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

pub use self::timing::{RaftTiming, USUAL_CHECKPOINT_BYTES, USUAL_CHECKPOINT_ENTRIES};
use super::batching::propose::Running;
use super::freshness::Freshness;
use super::leadership::departures::Departures;
use super::members::hindrance::Hindrance;
use super::read::rounds::Rounds;
use super::replication::peers::Peers;
use super::replication::reach::Reach;
use super::timing::clock::LogClock;
use super::types::{Metrics, PeerNode, Raft, RaftLogId, Vote, has_one_voter, members};
use crate::actors::look_after;
use crate::actors::messages::{Member, Members, PeerProgress, RequestError, Role, Status};
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::space::Space;
use crate::actors::storage::StorageActor;
use crate::env::{Clock, Random};
use crate::storage::identity::{Identity, Standing};
use crate::storage::kv::KvReader;
use crate::storage::log::Log;
use crate::types::{EtcdState, NodeId, Retention};

/// Shared by all handlers of a node's Raft actor.
pub struct Context {
    pub timing: RaftTiming,
    /// How much of the past this node is set to keep; what is in force is in the state.
    pub retention: Retention,
    pub raft: ArcSwapOption<Running>,
    pub peers: Peers,
    pub rounds: Rounds,
    pub identity: watch::Receiver<Identity>,
    pub storage: Addr<StorageActor>,
    pub reader: KvReader,
    /// The index after the last applied entry.
    pub applied: watch::Receiver<u64>,
    /// What clients of etcd are told of the cluster, as applied here.
    pub etcd: watch::Receiver<Arc<EtcdState>>,
    pub space: Arc<Space>,
    pub log: Arc<ArcSwapOption<Log>>,
    /// The wall clock of this machine.
    pub clock: Arc<dyn Clock>,
    /// The clock by which leases and times to live run.
    pub log_clock: LogClock,
    pub random: Arc<dyn Random>,
    pub metrics: Arc<crate::metrics::Metrics>,
    pub on_fatal: crate::actors::OnFatal,
    /// Why this node does not serve although it could.
    pub hindrance: Hindrance,
    pub started: Instant,
    /// The life of the store that the running Raft belongs to: see [`crate::actors::messages::inside::WipeStore`].
    pub store_life: AtomicU64,
    /// What this node has heard from leaders, and has applied of it.
    pub freshness: Freshness,
    /// Members that are gone.
    pub departures: Arc<Departures>,
    pub reach: Reach,
    /// When this node was last elected, in milliseconds after `started`.
    pub elected_ms: AtomicU64,
}

impl Context {
    /// The running Raft, or why there is none: for good, or (as with an election) for a moment.
    pub fn raft(&self) -> Result<Arc<Running>, RequestError> {
        let standing = self.identity.borrow().standing;
        if let Some(why) = outside(standing) {
            let reason = match standing {
                Standing::Damaged => why.to_owned(),
                _ => format!("{why}; join it again to serve"),
            };
            return Err(RequestError::NotReady { reason });
        }
        let cluster_id = self.identity.borrow().cluster_id;
        if let Some(reason) = self.hindrance.get(cluster_id) {
            return Err(RequestError::NotReady { reason });
        }
        if !cluster_id.is_some() {
            let remedy = || "join it at a member, or give it seeds".into();
            let why = self.reach.refusal().unwrap_or_else(remedy);
            let reason = format!("this node belongs to no cluster yet: {why}");
            return Err(RequestError::NotReady { reason });
        }
        self.raft.load_full().ok_or_else(|| RequestError::NoLeader {
            reason: "this node is starting or closing".into(),
        })
    }

    /// Whether this node may take part in consensus: it was not removed and has lost nothing.
    pub fn takes_part(&self) -> bool {
        self.identity.borrow().standing.takes_part()
    }

    /// Whether what this node holds was found damaged.
    pub fn is_damaged(&self) -> bool {
        let of_log = || self.log.load().as_ref().and_then(|log| log.damage());
        self.identity.borrow().standing == Standing::Damaged
            || self.reader.damage().or_else(of_log).is_some()
    }

    pub fn own_id(&self) -> NodeId {
        self.identity.borrow().node_id
    }

    /// The leader as this node knows it: its id and where it is. `None` while there is an election, on a leader that is
    /// cut off from its quorum, and on a follower that has heard nothing for long.
    pub fn leader(&self, raft: &Raft) -> Option<(NodeId, PeerNode)> {
        let metrics = raft.metrics();
        let metrics = WatchReceiver::borrow_watched(&metrics);
        let leader = self.leader_by(&metrics)?;
        let node = metrics.membership_config.get_node(&leader)?.clone();
        Some((leader, node))
    }

    /// Whether this node leads, and its quorum follows.
    pub fn leads(&self, raft: &Raft) -> bool {
        let metrics = raft.metrics();
        self.leader_by(&WatchReceiver::borrow_watched(&metrics)) == Some(self.own_id())
    }

    /// The leader by these metrics. This node itself only within its lease: after that the others may follow
    /// another, and what is proposed or asked here would wait in vain. Another one only while it is heard: openraft
    /// names the leader of the last vote for as long as no election is won, which without a quorum is for ever.
    pub fn leader_by(&self, metrics: &Metrics) -> Option<NodeId> {
        let leader = metrics.current_leader?;
        let leads = match leader == metrics.id {
            true => self.holds_lease(metrics),
            false => self
                .freshness
                .silence()
                .is_some_and(|silence| silence <= self.timing.leader_silence()),
        };
        leads.then_some(leader)
    }

    fn holds_lease(&self, metrics: &Metrics) -> bool {
        // A quorum has voted for a leader that none has acknowledged yet.
        let acknowledged = self.acknowledged_ago(metrics).unwrap_or_else(|| self.led_for());
        acknowledged <= self.timing.leader_lease()
    }

    /// Waits for the next look at something that is looked at so often.
    pub async fn next_look(&self, every: Duration) {
        sleep_until(look_after(Instant::now(), self.started, every)).await;
    }

    /// Whether this node writes apart from others. It is then the only member of its cluster for ever.
    pub fn is_eventual(&self) -> bool {
        self.log_clock.is_wall()
    }

    /// Time since this node was elected last.
    pub fn led_for(&self) -> Duration {
        let elected = Duration::from_millis(self.elected_ms.load(Ordering::Relaxed));
        self.started.elapsed().saturating_sub(elected)
    }

    /// Notes that this node was elected just now.
    pub fn note_elected(&self) {
        self.elected_ms.store(self.started.elapsed().as_millis() as u64, Ordering::Relaxed);
    }

    /// Notes that a leader speaks, and how far it knows the log to be committed.
    pub fn hear_leader(&self, vote: &Vote, committed: Option<&RaftLogId>) {
        let of_its_term = committed.filter(|id| *id.leader_id >= vote.leader_id.term);
        let applied = *self.applied.borrow();
        self.freshness.hear(of_its_term.map(|id| id.index + 1), applied);
        self.departures.hear(vote.leader_id.voted_for);
    }

    /// Time since a leader was heard; for a leader, since a quorum acknowledged it.
    pub fn last_contact(&self, metrics: &Metrics) -> Option<Duration> {
        match metrics.state {
            ServerState::Leader => self.acknowledged_ago(metrics),
            _ => self.freshness.silence(),
        }
    }

    /// On a leader: time since a quorum acknowledged it; `None` before the first time.
    fn acknowledged_ago(&self, metrics: &Metrics) -> Option<Duration> {
        // A leader that is its own quorum hears itself all the time.
        match has_one_voter(&metrics.membership_config) {
            true => Some(Duration::ZERO),
            false => metrics.last_quorum_acked.map(|at| at.elapsed()),
        }
    }

    /// The same, of the Raft that runs.
    pub fn silence(&self) -> Option<Duration> {
        match self.raft.load_full() {
            Some(raft) => {
                let metrics = raft.metrics();
                self.last_contact(&WatchReceiver::borrow_watched(&metrics))
            }
            None => self.freshness.silence(),
        }
    }

    /// How old the state here can be; `None` when that is not known, as until the end of a start.
    pub fn staleness(&self) -> Option<Duration> {
        let Some(raft) = self.raft.load_full() else { return self.state_age() };
        let metrics = raft.metrics();
        self.staleness_by(&WatchReceiver::borrow_watched(&metrics))
    }

    fn staleness_by(&self, metrics: &Metrics) -> Option<Duration> {
        match metrics.state {
            // It acknowledges what it has applied. What others did before it led is in front of the first entry of its term.
            ServerState::Leader => self.acknowledged_ago(metrics).filter(|_| {
                metrics.last_applied.is_some_and(|id| *id.leader_id >= metrics.current_term)
            }),
            _ => self.state_age(),
        }
    }

    fn state_age(&self) -> Option<Duration> {
        let applied = *self.applied.borrow();
        self.freshness.age(applied)
    }

    /// A member has called this node, and says where it is.
    pub fn meet(&self, info: &PeerInfo) {
        self.departures.meet(info);
        self.peers.meet(info);
        self.reach.note_caller(info.node_id);
    }

    /// Waits a moment for another leader to be known, at most until `deadline`. A node that has ended will know of none.
    pub async fn pause(&self, deadline: Instant) -> bool {
        let until = Instant::now() + self.timing.retry_pause();
        if until >= deadline || self.peers.dialer().spawner.has_ended() {
            return false;
        }
        sleep_until(until).await;
        true
    }

    /// The membership this node holds.
    pub fn members(&self) -> Members {
        let Some(raft) = self.raft.load_full() else {
            return Members { leader: None, members: Vec::new() };
        };
        let metrics = raft.metrics();
        let metrics = WatchReceiver::borrow_watched(&metrics);
        let members = members(&metrics.membership_config);
        let leader = self.leader_by(&metrics);
        let leader = members.iter().find(|member| Some(member.node_id) == leader).cloned();
        Members { leader, members }
    }

    /// What this node knows of itself and its cluster.
    pub fn status(&self) -> Status {
        let identity = self.identity.borrow().clone();
        let raft = self.raft.load_full();
        let metrics = match &raft {
            Some(raft) => {
                let metrics = raft.metrics();
                WatchReceiver::borrow_watched(&metrics).clone()
            }
            None => Metrics::new_initial(identity.node_id),
        };
        let Members { leader, members } = self.members();
        let state = self.reader.snapshot();
        let last = self.log.load_full().and_then(|log| log.state().last);
        // Copied, and never held: a second borrow of one channel waits for a sender that waits for the first.
        let applied = *self.applied.borrow();
        let index = |id: &Option<RaftLogId>| id.map_or(0, |id| id.index);
        let role = match metrics.state {
            // Beyond its lease it is looking for a quorum again, as a candidate does.
            ServerState::Leader if self.leader_by(&metrics).is_some() => Role::Leader,
            ServerState::Leader | ServerState::Candidate => Role::Candidate,
            ServerState::Follower => Role::Follower,
            ServerState::Learner | ServerState::Shutdown => Role::Learner,
        };
        Status {
            role,
            term: metrics.current_term,
            commit_index: index(&metrics.cluster_committed).max(index(&metrics.local_committed)),
            applied_index: applied.saturating_sub(1),
            last_log_index: metrics.last_log_index.unwrap_or(0),
            last_log_term: last.map_or(0, |id| id.term),
            snapshot_index: index(&metrics.snapshot),
            snapshot_term: metrics.snapshot.map_or(0, |id| *id.leader_id),
            first_log_index: metrics.purged.map_or(0, |id| id.index + 1),
            revision: state.revision(),
            last_contact: self.last_contact(&metrics),
            peers: peer_progress(&metrics, &members),
            member_count: members.len(),
            not_ready: self.not_ready(&identity, &metrics, applied, leader.as_ref()),
            leader,
            node_name: identity.name,
            node_id: identity.node_id,
            cluster_id: identity.cluster_id,
            db_file_bytes: self.metrics.db_file_bytes.get(),
            db_live_bytes: self.metrics.db_live_bytes.get(),
            log_bytes: self.log.load_full().map_or(0, |log| log.file_bytes()),
            compacting: self.metrics.compacting.get() > 0,
            compactions: self.metrics.compactions.get(),
            oldest_revision: state.oldest_revision(),
            level: state.level(),
        }
    }

    fn not_ready(
        &self,
        identity: &Identity,
        metrics: &Metrics,
        applied: u64,
        leader: Option<&Member>,
    ) -> Vec<String> {
        let mut reasons = Vec::new();
        reasons.extend(outside(identity.standing).map(str::to_owned));
        reasons.extend(self.hindrance.get(identity.cluster_id));
        if let Err(fatal) = &metrics.running_state {
            reasons.push(format!("consensus stopped: {fatal}"));
        }
        if self.raft.load().is_none() && identity.standing.takes_part() {
            reasons.push("this node is starting or closing".to_string());
        }
        if !identity.cluster_id.is_some() {
            reasons.extend(self.reach.refusal());
        }
        match leader {
            None => reasons.push("no leader is known".to_string()),
            Some(leader) if leader.node_id == identity.node_id => {}
            Some(leader) => reasons.extend(self.reach.lacks(leader.node_id)),
        }
        // Of a newcomer that got a snapshot from before it joined, its membership is not what is: whoever takes it for
        // ready, and the cluster for whole, might take the next node down.
        let takes_part = identity.standing.takes_part() && self.raft.load().is_some();
        if takes_part && metrics.membership_config.get_node(&identity.node_id).is_none() {
            reasons.push("this node does not know yet that it is a member".to_string());
        }
        let is_long = |time: Duration| time > self.timing.leader_silence();
        match self.last_contact(metrics) {
            Some(silence) if is_long(silence) => {
                reasons.push(format!("no leader was heard for {} ms", silence.as_millis()));
            }
            Some(_) if self.staleness_by(metrics).is_none_or(is_long) => {
                reasons.push(behind(metrics, applied));
            }
            Some(_) => {}
            None => reasons.push("no leader was heard since this node started".to_string()),
        }
        reasons
    }
}

/// What a node says whose data are damaged.
pub const DAMAGED: &str = "this node's data are damaged: it takes no part until its peers give them anew, for which a \
                           quorum of them has to answer";

/// Why a node that stands so takes no part.
fn outside(standing: Standing) -> Option<&'static str> {
    match standing {
        Standing::Removed => Some("this node was removed from its cluster"),
        Standing::LogRegressed => Some(
            "this node's data is older than what it has acknowledged: give it an empty data directory, or \
             remove it first",
        ),
        Standing::Damaged => Some(DAMAGED),
        Standing::Invited | Standing::Founder | Standing::Resetting | Standing::Restoring => None,
    }
}

/// How far the other members are, as a leader knows.
pub fn peer_progress(
    metrics: &Metrics,
    members: &[Member],
) -> std::collections::BTreeMap<String, PeerProgress> {
    let last = metrics.last_log_index.unwrap_or(0);
    let Some(replication) = &metrics.replication else { return Default::default() };
    members
        .iter()
        .filter(|member| member.node_id != metrics.id)
        .filter_map(|member| {
            let matched = replication.get(&member.node_id)?.as_ref().map_or(0, |id| id.index);
            let progress = PeerProgress { match_index: matched, lag: last.saturating_sub(matched) };
            Some((member.name.clone(), progress))
        })
        .collect()
}

/// What a node lacks that has applied so many entries and shows an old state.
fn behind(metrics: &Metrics, applied: u64) -> String {
    let committed_end = metrics.cluster_committed.map_or(0, |id| id.index + 1);
    match committed_end.saturating_sub(applied) {
        0 => "how far the log is committed is not known yet".into(),
        left => format!("{left} committed entries are not applied yet"),
    }
}
