//! Detection of a node that has stopped applying committed entries, although its log works.
//!
//! Time alone cannot tell a hung store from a long entry, such as the delete of millions of keys. A node that makes no
//! progress therefore asks the other members. It is *stalled* once another has applied the same entries, and it has taken
//! over twice as long itself, or once its disk is overdue.
//! The log cannot show the stall: a leader proposes nothing while its store is busy.
//!
//! A stalled node is not ready and unfit to lead ([`super::fitness`]). It tells the others, so that they do not hand over to it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use crate::actors::messages::{Member, RequestError};
use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::members::admin::peer_node;
use crate::actors::raft::replication::peers::ask;
use crate::actors::raft::rpc::{Request, Response};
use crate::knobs;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::log::Lsn;
use crate::types::NodeId;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// The least by which a stalled node is late. Under a bulk load, a healthy node waits seconds for a checkpoint.
const MIN_DELAY: Duration = Duration::from_secs(3);

const REASON: &str = "its store has stopped applying committed entries";

/// The stalls of this node.
#[derive(Default)]
pub struct Stalls {
    is_own: AtomicBool,
    /// The position at which `log_stall` has last found this node's log stalled.
    pub(super) log_stalled_at: ArcSwapOption<Lsn>,
}

impl Stalls {
    /// Returns a description if this node is stalled.
    pub fn own(&self) -> Option<&'static str> {
        self.is_own.load(Ordering::Relaxed).then_some(REASON)
    }
}

/// How far a node has applied its log.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Position {
    /// The index of the first entry that reads do not see yet.
    visible_end: u64,
    /// The index of the first entry that has not been answered. An answer may wait for a checkpoint.
    completed_end: u64,
    /// The progress of a warm-up that the next entries wait for.
    warm_up_steps: u64,
}

impl Position {
    fn of(context: &Context, raft: &RaftHandle) -> Position {
        let completed_end =
            raft.metrics().borrow_watched().last_applied.map_or(0, |id| id.index + 1);
        let warm_up_steps = context.space.store_usage.get().awaited_warm_up_steps;
        Position { visible_end: *context.applied.borrow(), completed_end, warm_up_steps }
    }
}

/// Monitors the progress of the store until this Raft instance stops.
pub(crate) async fn run(context: Arc<Context>, raft: Arc<RaftHandle>) {
    StoreMonitor { context: &context, raft: &raft }.run().await;
}

/// The task that watches the progress of the store.
struct StoreMonitor<'a> {
    context: &'a Context,
    raft: &'a Arc<RaftHandle>,
}

impl StoreMonitor<'_> {
    async fn run(&self) {
        while self.context.is_running(self.raft) {
            let position = Position::of(self.context, self.raft);
            let committed_end =
                self.raft.metrics().borrow_watched().local_committed.map_or(0, |id| id.index + 1);
            let wait = Wait { task: self, position, since: Instant::now() };
            if committed_end <= position.completed_end
                || planted(PlantedBug::StalledStoreKeepsLeading)
            {
                self.context.next_tick(CHECK_INTERVAL).await;
            } else if wait.becomes_stall(committed_end).await {
                wait.report_stall().await;
            }
        }
    }

    fn other_members(&self) -> impl Iterator<Item = Member> {
        self.context
            .members()
            .members
            .into_iter()
            .filter(|member| member.node_id != self.context.own_id())
    }
}

/// Handles [`Request::AskApplied`].
pub(crate) fn serve(
    context: &Context,
    caller: NodeId,
    is_stalled: bool,
) -> Result<Response, RequestError> {
    let end = Position::of(context, &*context.raft()?).completed_end;
    context.conditions.note_stall(caller, is_stalled);
    Ok(Response::Applied { end })
}

/// A period in which committed entries wait, and the store stays at one position.
struct Wait<'a> {
    task: &'a StoreMonitor<'a>,
    position: Position,
    since: Instant,
}

impl Wait<'_> {
    /// Sleeps until the next check, and returns whether the wait goes on.
    async fn continues(&self) -> bool {
        self.task.context.next_tick(CHECK_INTERVAL).await;
        self.task.context.is_running(self.task.raft)
            && Position::of(self.task.context, self.task.raft) == self.position
    }

    async fn becomes_stall(&self, committed_end: u64) -> bool {
        let context = self.task.context;
        let disks = &context.disks;
        let min_delay = MIN_DELAY.max(context.timing.contact_timeout());
        let mut time_of_peer = None::<Duration>;
        while self.continues().await {
            let waited = self.since.elapsed();
            if time_of_peer.is_some_and(|time| waited >= time + time.max(min_delay))
                || waited >= min_delay && disks.store.is_disk_overdue()
            {
                return true;
            }
            if time_of_peer.is_none() && self.ask_members().await >= committed_end {
                time_of_peer = Some(waited);
            }
        }
        false
    }

    /// Reports the stall until the wait ends.
    async fn report_stall(&self) {
        let stalls = &self.task.context.stalls;
        knobs::probe("store_stalled");
        log::warn!("this node has stalled: {REASON}; check the disk of its data directory");
        stalls.is_own.store(true, Ordering::Relaxed);
        loop {
            self.ask_members().await;
            if !self.continues().await {
                break;
            }
        }
        log::info!("the stall has ended after {:.1?}", self.since.elapsed());
        stalls.is_own.store(false, Ordering::Relaxed);
        self.ask_members().await;
    }

    /// Tells the other members whether this node is stalled, and returns the furthest position among them.
    async fn ask_members(&self) -> u64 {
        let context = self.task.context;
        let request = Request::AskApplied { is_stalled: context.stalls.own().is_some() };
        let members = self.task.other_members();
        let queries = members.map(async |member| {
            let link = context.peers.monitoring_link(member.node_id, &peer_node(&member, false));
            let limit = QUERY_TIMEOUT + context.peers.round_trip(member.node_id, &context.timing);
            match ask(&link, &request, limit).await {
                Ok(Response::Applied { end }) => end,
                _ => 0,
            }
        });
        join_all(queries).await.into_iter().max().unwrap_or(0)
    }
}
