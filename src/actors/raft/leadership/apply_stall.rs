//! Detection of a node that has stopped applying committed entries, although its log works.
//!
//! Time alone cannot tell a hung store from a long entry, such as the delete of millions of keys. A node that makes no
//! progress therefore asks the other members. It is *stalled* once another has applied the same entries, and it has taken
//! over twice as long itself, or once its disk is overdue.
//!
//! A stalled node is not ready, hands over its leadership, and tells the others, so that they do not hand it back. It
//! campaigns only if no other member wins an election, since it may have entries that they lack.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::{best_successor, step_aside};
use crate::actors::messages::{Member, RequestError};
use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::members::admin::peer_node;
use crate::actors::raft::monitor::is_running;
use crate::actors::raft::replication::peers::ask;
use crate::actors::raft::rpc::{Request, Response};
use crate::knobs;
use crate::types::{NodeId, since};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// The least by which a stalled node is late. Under a bulk load, a healthy node waits seconds for a checkpoint.
const MIN_DELAY: Duration = Duration::from_secs(3);

/// The time for which a member counts as stalled after it last said so.
const NOTICE_LIFETIME: Duration = Duration::from_secs(3);

const REASON: &str = "its store has stopped applying committed entries";

/// The members that are stalled, as this node knows them.
#[derive(Default)]
pub(crate) struct Stalls {
    is_own: AtomicBool,
    notices: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Stalls {
    /// Returns a description if this node is stalled.
    pub fn own(&self) -> Option<&'static str> {
        self.is_own.load(Ordering::Relaxed).then_some(REASON)
    }

    pub fn includes(&self, member: NodeId) -> bool {
        self.notices().contains_key(&member)
    }

    fn notices(&self) -> MutexGuard<'_, BTreeMap<NodeId, Instant>> {
        let mut notices = self.notices.lock().unwrap_or_else(PoisonError::into_inner);
        notices.retain(|_, received| received.elapsed() < NOTICE_LIFETIME);
        notices
    }
}

/// How far a node has applied its log. Each is the index after an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Position {
    /// What reads see.
    visible_end: u64,
    /// What was also answered, which may wait for a checkpoint.
    completed_end: u64,
}

impl Position {
    fn of(context: &Context, raft: &RaftHandle) -> Position {
        let completed_end =
            raft.metrics().borrow_watched().last_applied.map_or(0, |id| id.index + 1);
        Position { visible_end: *context.applied.borrow(), completed_end }
    }
}

/// Monitors the progress of the store until this Raft instance stops.
pub async fn run(context: Arc<Context>, raft: Arc<RaftHandle>) {
    while is_running(&context, &raft) {
        let position = Position::of(&context, &raft);
        let committed_end =
            raft.metrics().borrow_watched().local_committed.map_or(0, |id| id.index + 1);
        let wait = Wait { context: &context, raft: &raft, position, since: Instant::now() };
        if committed_end <= position.completed_end {
            context.next_tick(CHECK_INTERVAL).await;
        } else if wait.becomes_stall(committed_end).await {
            wait.stand_back().await;
        }
    }
}

/// Handles [`Request::AskApplied`].
pub fn serve(
    context: &Context,
    caller: NodeId,
    is_stalled: bool,
) -> Result<Response, RequestError> {
    let end = Position::of(context, &*context.raft()?).completed_end;
    let mut notices = context.peers.stalls.notices();
    notices.remove(&caller);
    notices.extend(is_stalled.then(|| (caller, Instant::now())));
    Ok(Response::Applied { end })
}

/// A period in which committed entries wait, and the store stays at one position.
struct Wait<'a> {
    context: &'a Context,
    raft: &'a Arc<RaftHandle>,
    position: Position,
    since: Instant,
}

impl Wait<'_> {
    /// Sleeps until the next check, and returns whether the wait goes on.
    async fn continues(&self) -> bool {
        self.context.next_tick(CHECK_INTERVAL).await;
        is_running(self.context, self.raft)
            && Position::of(self.context, self.raft) == self.position
    }

    async fn becomes_stall(&self, committed_end: u64) -> bool {
        let min_delay = MIN_DELAY.max(self.context.timing.contact_timeout());
        let mut time_of_peer = None::<Duration>;
        while self.continues().await {
            let waited = self.since.elapsed();
            if time_of_peer.is_some_and(|time| waited >= time + time.max(min_delay))
                || waited >= min_delay && self.context.space.store_disk.is_overdue()
            {
                return true;
            }
            if time_of_peer.is_none() && self.ask_members().await >= committed_end {
                time_of_peer = Some(waited);
            }
        }
        false
    }

    /// Keeps this node from leading until the wait ends.
    async fn stand_back(&self) {
        let Wait { context, raft, .. } = *self;
        let (stalls, timeout) = (&context.peers.stalls, context.timing.contact_timeout());
        knobs::probe("store_stalled");
        log::warn!("this node has stalled: {REASON}; check the disk of its data directory");
        stalls.is_own.store(true, Ordering::Relaxed);
        let mut leader_seen_at = Instant::now();
        loop {
            if context.leader(raft).is_some() {
                leader_seen_at = Instant::now();
            }
            raft.runtime_config().elect(leader_seen_at.elapsed() > timeout);
            let hand_over = async {
                if best_successor(context, raft).is_some_and(|it| !stalls.includes(it.node_id)) {
                    step_aside(context, raft, Instant::now() + timeout).await;
                }
            };
            tokio::join!(biased; self.ask_members(), hand_over);
            if !self.continues().await {
                break;
            }
        }
        log::info!("the stall has ended after {:.1?}", self.since.elapsed());
        stalls.is_own.store(false, Ordering::Relaxed);
        raft.runtime_config().elect(true);
        self.ask_members().await;
    }

    /// Tells the other members whether this node is stalled, and returns the furthest position among them.
    async fn ask_members(&self) -> u64 {
        let (context, peers) = (self.context, &self.context.peers);
        let request = Request::AskApplied { is_stalled: peers.stalls.own().is_some() };
        let can_answer = |member: &Member| {
            member.node_id != context.own_id()
                && peers.version(member.node_id).unwrap_or(context.level()) >= since::APPLIED_QUERY
        };
        let queries =
            context.members().members.into_iter().filter(can_answer).map(async |member| {
                let link = peers.monitoring_link(member.node_id, &peer_node(&member, false));
                let limit = QUERY_TIMEOUT + peers.round_trip(member.node_id, &context.timing);
                match ask(&link, &request, limit).await {
                    Ok(Response::Applied { end }) => end,
                    _ => 0,
                }
            });
        join_all(queries).await.into_iter().max().unwrap_or(0)
    }
}
