//! The state that the actors and tasks of a node share. `node::startup` builds it before any of them runs.
//!
//! Handlers run concurrently, so they hold an `Arc<Context>` rather than a reference to the actor. There is no Raft
//! instance while the node is starting, being reset or closed, and requests then fail with the reason.

mod readiness;
mod status;
mod timing;

use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use actix::Addr;
use arc_swap::ArcSwapOption;
use openraft::Instant as _;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

pub use self::status::peer_progress;
pub use self::timing::{MAX_VOTE_PROMISE, scaled};
pub use self::timing::{RaftTiming, USUAL_CHECKPOINT_BYTES, USUAL_CHECKPOINT_ENTRIES};
use super::batching::propose::RaftHandle;
use super::conditions::Conditions;
use super::freshness::Freshness;
use super::history::Histories;
use super::leadership::apply_stall::Stalls;
use super::leadership::failure_tracker::FailureTracker;
use super::log_needs::NeedsTable;
use super::members::first_start::FirstStart;
use super::members::not_ready::NotReadyReason;
use super::members::root_password::RootPassword;
use super::parts::{Backup, Disks, Elections, Recovery, Restart};
use super::read::rounds::Rounds;
use super::replication::peers::Peers;
use super::replication::reachability::Reachability;
use super::timing::clock::LogClock;
use super::timing::pauses::Pauses;
use super::types::{Metrics, PeerNode, Raft, Vote, has_one_voter, members};
use crate::actors::fatal_cause::FatalCause;
use crate::actors::messages::drain::Drain;
use crate::actors::messages::relay::HandlerSlot;
use crate::actors::messages::replica::LocalReplica;
use crate::actors::messages::{Members, RequestError, WriteQueue};
use crate::actors::next_tick_after;
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::space::Space;
use crate::actors::storage::StorageActor;
use crate::env::{Clock, Random};
use crate::memory::MemoryPlan;
use crate::protections::Protections;
use crate::storage::identity::{Identity, Standing};
use crate::storage::kv::KvReader;
use crate::storage::log::Log;
use crate::sync::Mutex;
use crate::types::{EtcdState, NodeId, Retention};

/// The shared state of a node, with one field for each subject.
pub struct Context {
    pub timing: RaftTiming,
    /// This node's configured history retention. The effective retention is in the replicated state.
    pub retention: Retention,
    pub raft: ArcSwapOption<RaftHandle>,
    pub peers: Peers,
    pub rounds: Rounds,
    pub identity: watch::Receiver<Identity>,
    pub storage: Addr<StorageActor>,
    pub reader: KvReader,
    /// The index after the last applied entry.
    pub applied: watch::Receiver<u64>,
    /// The cluster state reported to etcd clients, as applied on this node.
    pub etcd: watch::Receiver<Arc<EtcdState>>,
    pub space: Arc<Space>,
    pub log: Arc<ArcSwapOption<Log>>,
    /// The wall clock of this machine.
    pub clock: Arc<dyn Clock>,
    /// The log clock, which governs leases and TTLs.
    pub log_clock: LogClock,
    pub random: Arc<dyn Random>,
    pub metrics: Arc<crate::metrics::Metrics>,
    pub on_fatal: crate::actors::OnFatal,
    /// A reason, external to Raft, for which this node refuses requests.
    pub not_ready: NotReadyReason,
    pub started: Instant,
    /// The generation of the store that the running Raft belongs to: see
    /// [`crate::actors::messages::internal::WipeStore`].
    pub store_generation: AtomicU64,
    /// The last leader contact and the staleness of the applied state.
    pub freshness: Freshness,
    /// The connected members, and any leader that is known to have failed.
    pub failure_tracker: Arc<FailureTracker>,
    /// The members that have connected to this node, and whether it can reach its leader.
    pub reachability: Reachability,
    /// The time at which this node was last elected, in milliseconds after `started`.
    pub elected_ms: AtomicU64,
    pub elections: Elections,
    pub disks: Disks,
    pub stalls: Stalls,
    pub conditions: Conditions,
    pub histories: Arc<Histories>,
    pub pauses: Pauses,
    pub log_needs: Arc<NeedsTable>,
    pub backup: Backup,
    pub recovery: Recovery,
    pub(crate) first_start: FirstStart,
    pub restart: Restart,
    pub drain: Arc<Drain>,
    pub write_queue: Arc<WriteQueue>,
    pub memory: MemoryPlan,
    pub protections: Protections,
    pub root_password: Option<RootPassword>,
    pub fatal_cause: FatalCause,
    pub relay_handler: HandlerSlot,
    /// The node of the eventually consistent store that runs alongside this one, and starts after it.
    pub eventual_store: Mutex<Weak<Context>>,
    pub eventual_replica: Mutex<Weak<LocalReplica>>,
}

impl Context {
    /// Returns the running Raft instance. Fails with `NotReady` for a lasting condition, and with `NoLeader` for a
    /// brief one that callers retry like an election.
    pub fn raft(&self) -> Result<Arc<RaftHandle>, RequestError> {
        let standing = self.identity.borrow().standing;
        if let Some(why) = non_participation_reason(standing) {
            let reason = match standing {
                Standing::Damaged | Standing::Diverged => why.to_owned(),
                _ => format!("{why}; it must rejoin before it can serve requests"),
            };
            return Err(RequestError::NotReady { reason });
        }
        let cluster_id = self.identity.borrow().cluster_id;
        if let Some(reason) = self.not_ready.get(cluster_id) {
            return Err(RequestError::NotReady { reason });
        }
        if !cluster_id.is_some() {
            let remedy = || "add it through a member, or configure seeds".into();
            let why = self.reachability.refusal().unwrap_or_else(remedy);
            let reason = format!("this node is not in a cluster yet: {why}");
            return Err(RequestError::NotReady { reason });
        }
        self.raft.load_full().ok_or_else(|| RequestError::NoLeader {
            reason: "this node is starting or shutting down".into(),
        })
    }

    /// Returns whether `raft` is still the node's current instance. The tasks of an instance end once it is not.
    pub(super) fn is_running(&self, raft: &Arc<RaftHandle>) -> bool {
        self.raft.load_full().is_some_and(|running| Arc::ptr_eq(&running, raft))
    }

    /// Returns whether this node may participate in Raft: it has not been removed and has lost no data.
    pub fn takes_part(&self) -> bool {
        self.identity.borrow().standing.takes_part()
    }

    /// Returns whether corruption has been detected in this node's store or log.
    pub fn is_damaged(&self) -> bool {
        let log_corruption = || self.log.load().as_ref().and_then(|log| log.last_corruption());
        self.identity.borrow().standing == Standing::Damaged
            || self.reader.damage().or_else(log_corruption).is_some()
    }

    /// Stops the node because it has failed to do `action`.
    pub(super) fn stop_node(&self, action: &str, error: &(dyn Error + 'static)) {
        self.fatal_cause.note(error);
        (self.on_fatal)(format!("failed to {action}: {error}"));
    }

    /// Returns this node's Raft address, if the membership has another one.
    pub fn moved_to(&self) -> Option<String> {
        let metrics = self.raft.load_full()?.metrics();
        readiness::moved_to(self, &WatchReceiver::borrow_watched(&metrics))
    }

    pub fn own_id(&self) -> NodeId {
        self.identity.borrow().node_id
    }

    /// Returns the id and addresses of the known leader. `None` during an election, on a leader that has lost its
    /// quorum, and on a follower without recent leader contact.
    pub fn leader(&self, raft: &Raft) -> Option<(NodeId, PeerNode)> {
        let metrics = raft.metrics();
        let metrics = WatchReceiver::borrow_watched(&metrics);
        let leader = self.leader_by(&metrics)?;
        let node = metrics.membership_config.get_node(&leader)?.clone();
        Some((leader, node))
    }

    /// Returns whether this node is the leader and was recently acknowledged by a quorum.
    pub fn leads(&self, raft: &Raft) -> bool {
        let metrics = raft.metrics();
        self.leader_by(&WatchReceiver::borrow_watched(&metrics)) == Some(self.own_id())
    }

    /// Returns the leader according to `metrics`, if it can still be assumed to lead.
    ///
    /// This node qualifies only within its leader lease: afterwards the others may have a new leader, and requests here
    /// would wait in vain. Another node qualifies only with recent contact, because openraft reports the last leader
    /// until an election succeeds, which never happens without a quorum.
    pub(crate) fn leader_by(&self, metrics: &Metrics) -> Option<NodeId> {
        let leader = metrics.current_leader?;
        let leads = match leader == metrics.id {
            true => self.holds_lease(metrics),
            false => self
                .freshness
                .time_since_contact()
                .is_some_and(|since_contact| since_contact <= self.timing.contact_timeout()),
        };
        leads.then_some(leader)
    }

    fn holds_lease(&self, metrics: &Metrics) -> bool {
        // For a new leader that no quorum has acknowledged yet, the election counts as the acknowledgement.
        let acknowledged = self.time_since_quorum_ack(metrics).unwrap_or_else(|| self.led_for());
        acknowledged <= self.timing.leader_lease()
    }

    /// Sleeps until the next tick of a periodic check with the interval `interval`.
    pub(crate) async fn next_tick(&self, interval: Duration) {
        sleep_until(next_tick_after(Instant::now(), self.started, interval)).await;
    }

    /// Returns whether this is an eventually consistent (KVS) node, which is permanently the only member of its Raft
    /// cluster.
    pub fn is_eventual(&self) -> bool {
        self.log_clock.is_wall()
    }

    /// Returns the time since this node was last elected.
    pub(crate) fn led_for(&self) -> Duration {
        let elected = Duration::from_millis(self.elected_ms.load(Ordering::Relaxed));
        self.started.elapsed().saturating_sub(elected)
    }

    /// Records that this node has just been elected.
    pub(crate) fn note_elected(&self) {
        self.elected_ms.store(self.started.elapsed().as_millis() as u64, Ordering::Relaxed);
    }

    /// Records a message from the leader with this vote.
    pub(crate) fn note_message_from_leader(&self, vote: &Vote) {
        self.freshness.note_message();
        self.failure_tracker.note_message(vote.leader_id.voted_for);
    }

    /// Returns the time since the last leader contact or, on a leader, since the last quorum acknowledgement.
    pub fn last_contact(&self, metrics: &Metrics) -> Option<Duration> {
        match metrics.state {
            ServerState::Leader => self.time_since_quorum_ack(metrics),
            _ => self.freshness.time_since_contact(),
        }
    }

    /// Returns the time since a quorum acknowledged this leader, or `None` if none has yet.
    fn time_since_quorum_ack(&self, metrics: &Metrics) -> Option<Duration> {
        // A sole voter is its own quorum.
        match has_one_voter(&metrics.membership_config) {
            true => Some(Duration::ZERO),
            false => metrics.last_quorum_acked.map(|at| at.elapsed()),
        }
    }

    /// Returns `last_contact` for the running Raft instance, or the time since the last leader contact if there is
    /// none.
    pub fn silence(&self) -> Option<Duration> {
        match self.raft.load_full() {
            Some(raft) => {
                let metrics = raft.metrics();
                self.last_contact(&WatchReceiver::borrow_watched(&metrics))
            }
            None => self.freshness.time_since_contact(),
        }
    }

    /// Returns the maximum age of the local state, or `None` if that is unknown, as during startup.
    pub(crate) fn staleness(&self) -> Option<Duration> {
        let Some(raft) = self.raft.load_full() else {
            return self.state_age().map(|age| self.with_pauses(age));
        };
        let metrics = raft.metrics();
        let age = self.staleness_from(&WatchReceiver::borrow_watched(&metrics))?;
        let applied_end = *self.applied.borrow();
        Some(self.with_pauses(age.max(self.freshness.apply_lag().get(applied_end))))
    }

    /// Returns the time since which this node may lack acknowledged writes. A leader may also lack entries that its
    /// followers already serve, which does not make it unready.
    fn staleness_from(&self, metrics: &Metrics) -> Option<Duration> {
        match metrics.state {
            // A leader applies a write before acknowledging it. It has the writes of earlier leaders once it has
            // applied an entry of its own term.
            ServerState::Leader => self.time_since_quorum_ack(metrics).filter(|_| {
                metrics.last_applied.is_some_and(|id| *id.leader_id >= metrics.current_term)
            }),
            _ => self.state_age(),
        }
    }

    fn state_age(&self) -> Option<Duration> {
        let applied = *self.applied.borrow();
        self.freshness.age(applied)
    }

    /// Records an incoming connection from a member, and the address that it advertises.
    pub(crate) fn note_connection(&self, info: &PeerInfo) {
        self.failure_tracker.note_connected(info);
        self.peers.note_advertised(info);
        self.reachability.note_caller(info.node_id);
    }

    /// Sleeps briefly before a retry, so that a new leader can become known. Returns `false` immediately if that would
    /// pass `deadline` or the node has shut down.
    pub async fn pause(&self, deadline: Instant) -> bool {
        let until = Instant::now() + self.timing.retry_pause();
        if until >= deadline || self.peers.dialer().spawner.has_ended() {
            return false;
        }
        sleep_until(until).await;
        true
    }

    /// Returns the membership as this node knows it.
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
}

/// The error text of a node whose data is corrupt.
pub const DAMAGED: &str = "this node's data is corrupt: it does not participate until its peers replace the data, which requires a reachable quorum";

/// The error text of a node whose history has forked from that of its cluster.
pub const DIVERGED: &str = "this node has another history than its cluster, because members were started from older disk snapshots \
    or from copies; it serves nothing and keeps its files. `conuresh doctor` on another member says how to keep either history";

/// Returns the reason why a node with this status does not participate in Raft, if any.
fn non_participation_reason(standing: Standing) -> Option<&'static str> {
    match standing {
        Standing::Removed => Some("this node was removed from its cluster"),
        Standing::LogRegressed => Some(
            "this node has lost entries that it had acknowledged, or is a clone: give it an empty data directory, or \
             remove it from the cluster first",
        ),
        Standing::Diverged => Some(DIVERGED),
        Standing::Damaged => Some(DAMAGED),
        Standing::Invited | Standing::Founder | Standing::Resetting | Standing::Restoring => None,
    }
}
