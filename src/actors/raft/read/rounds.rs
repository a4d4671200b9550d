//! Rounds: one read index for all reads that wait.
//!
//! A round counts for the reads that had arrived when it began, and for no later ones: those share the next. Requests that came
//! in one packet have arrived together, so the round that the first of them starts serves the others, however late they ask.
//!
//! A follower's round is one question to the leader, whose own rounds are shared in turn.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::no_leader;
use super::quorum::Quorum;
use crate::actors::messages::RequestError;
use crate::actors::raft::batching::propose::Running;
use crate::actors::raft::context::Context;
use crate::actors::raft::leadership::unless_replaced;
use crate::actors::raft::replication::peers::{Lane, PeerError};
use crate::actors::raft::rpc::{Request, Response};
use crate::planted_bugs::{PlantedBug, planted};

/// Reads that may wait for a round: more than clients and peers may have under way by default.
const QUEUE_READS: usize = 16 * 1024;

/// What a round gives: a log index, or why there is none (and whether to try again).
pub type Round = Result<u64, RequestError>;

/// Where reads wait, from any thread.
pub struct Rounds {
    queue: mpsc::Sender<Reader>,
    /// When the last round that gave an index began, and that index.
    last: Mutex<Option<(Instant, u64)>>,
}

/// The reads that wait.
pub struct WaitingReads(mpsc::Receiver<Reader>);

struct Reader {
    arrived: Instant,
    reply: oneshot::Sender<Round>,
}

impl Rounds {
    pub fn new() -> (Rounds, WaitingReads) {
        let (queue, receiver) = mpsc::channel(QUEUE_READS);
        (Rounds { queue, last: Mutex::default() }, WaitingReads(receiver))
    }

    /// What the next round gives.
    pub async fn next(&self) -> Round {
        self.after(Instant::now()).await
    }

    /// What a round gives that began after a read arrived.
    pub async fn after(&self, arrived: Instant) -> Round {
        if let Some((_, index)) = self.last().filter(|(begun, _)| arrived < *begun) {
            return Ok(index);
        }
        let (reply, answer) = oneshot::channel();
        self.queue.send(Reader { arrived, reply }).await.map_err(|_| RequestError::closing())?;
        answer.await.map_err(|_| RequestError::closing())?
    }

    fn last(&self) -> MutexGuard<'_, Option<(Instant, u64)>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WaitingReads {
    /// Holds rounds for them, one at a time.
    pub async fn serve(mut self, context: Arc<Context>) {
        let (mut readers, mut quorum) = (Vec::new(), Quorum::default());
        while !readers.is_empty() || self.0.recv_many(&mut readers, QUEUE_READS).await > 0 {
            let begun = Instant::now();
            let round = ask(&context, &mut quorum).await;
            match round {
                Ok(index) => {
                    *context.rounds.last() = Some((begun, index));
                    context.metrics.read_index.observe(begun.elapsed());
                }
                Err(_) => {
                    context.metrics.read_indexes_failed.inc();
                }
            }
            let meanwhile = std::iter::from_fn(|| self.0.try_recv().ok()).take(QUEUE_READS);
            let (early, late): (Vec<_>, Vec<_>) = meanwhile
                .partition(|reader| reader.arrived < begun || planted(PlantedBug::ReadRoundReused));
            for reader in std::mem::replace(&mut readers, late).into_iter().chain(early) {
                let _ = reader.reply.send(round.clone());
            }
        }
    }
}

/// One round: asks a quorum here, or the leader there. Bounded by an election timeout, after which leadership is in doubt anyway.
async fn ask(context: &Context, quorum: &mut Quorum) -> Round {
    let raft = context.raft()?;
    let limit = context.timing.election_timeout_max;
    match context.leader(&raft) {
        None => Err(no_leader("an election is under way, or no quorum is reachable")),
        Some((leader, _)) if leader == context.own_id() => {
            let begun = Instant::now();
            match timeout(limit, quorum.confirm(context, &raft)).await {
                Ok(Some(index)) => Ok(index),
                _ => confirm(&raft, limit.saturating_sub(begun.elapsed())).await,
            }
        }
        Some((leader, node)) => {
            let request = Request::ReadIndex { timeout_ms: limit.as_millis() as u64 };
            let asking = context.peers.ask(leader, &node, Lane::Forward, &request, limit);
            match unless_replaced(context, &raft, leader, true, asking).await {
                Ok(Response::ReadIndex { index }) => Ok(index),
                Ok(_) => Err(no_leader(&PeerError::Mismatch.to_string())),
                Err(error) => {
                    if error.surely_unsent() {
                        context.reach.doubt();
                    }
                    Err(no_leader(&error.to_string()))
                }
            }
        }
    }
}

/// Has a quorum confirm by heartbeats that this node leads, and returns the index reads must wait for.
pub async fn confirm(raft: &Running, limit: Duration) -> Round {
    if planted(PlantedBug::ReadWithoutQuorum) {
        let committed = raft.metrics().borrow_watched().local_committed;
        return Ok(committed.map_or(0, |id| id.index));
    }
    raft.hurry();
    let confirmed = timeout(limit, raft.get_read_linearizer(ReadPolicy::ReadIndex)).await;
    raft.hurry();
    match confirmed {
        Ok(Ok(linearizer)) => Ok(linearizer.read_log_id().index()),
        Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_)))) => {
            Err(no_leader("leadership is changing"))
        }
        Ok(Err(error)) => Err(no_leader(&error.to_string())),
        Err(_) => Err(no_leader("no quorum answered the leader in time")),
    }
}
