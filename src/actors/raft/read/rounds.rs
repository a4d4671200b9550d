//! Read index batching: one confirmation round serves all waiting reads.
//!
//! A round is valid only for reads that arrived before it began; later ones share the next round. Requests that arrive
//! in one network packet have the same arrival time, so the round that the first of them starts also serves the others,
//! however late they are processed.
//!
//! On a follower, a round is one request to the leader, which batches such requests in the same way.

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
use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::leadership::unless_replaced;
use crate::actors::raft::replication::peers::{Lane, PeerError};
use crate::actors::raft::rpc::{Request, Response};
use crate::planted_bugs::{PlantedBug, planted};

/// The capacity of the read queue. It exceeds the default limit on requests in flight from clients and peers.
const QUEUE_READS: usize = 16 * 1024;

/// The result of a round: the read index, or an error whose kind determines whether to retry.
pub type Round = Result<u64, RequestError>;

/// The handle through which reads on any thread wait for a round.
pub struct Rounds {
    queue: mpsc::Sender<Reader>,
    /// The start time and read index of the last successful round.
    last: Mutex<Option<(Instant, u64)>>,
}

/// The receiving end of the read queue.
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

    /// Returns the result of a round that begins after this call.
    pub async fn next(&self) -> Round {
        self.after(Instant::now()).await
    }

    /// Returns the result of a round that began after `arrived`, reusing the last one if possible.
    pub async fn after(&self, arrived: Instant) -> Round {
        if let Some((_, index)) = self.last().filter(|(started, _)| arrived < *started) {
            return Ok(index);
        }
        let (reply, response) = oneshot::channel();
        self.queue.send(Reader { arrived, reply }).await.map_err(|_| RequestError::closing())?;
        response.await.map_err(|_| RequestError::closing())?
    }

    fn last(&self) -> MutexGuard<'_, Option<(Instant, u64)>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WaitingReads {
    /// Runs rounds for the queued reads, one at a time.
    pub async fn serve(mut self, context: Arc<Context>) {
        let (mut readers, mut quorum) = (Vec::new(), Quorum::default());
        while !readers.is_empty() || self.0.recv_many(&mut readers, QUEUE_READS).await > 0 {
            let started = Instant::now();
            let round = run_round(&context, &mut quorum).await;
            match round {
                Ok(index) => {
                    *context.rounds.last() = Some((started, index));
                    context.metrics.read_index.observe(started.elapsed());
                }
                Err(_) => {
                    context.metrics.read_indexes_failed.inc();
                }
            }
            let arrived_meanwhile = std::iter::from_fn(|| self.0.try_recv().ok()).take(QUEUE_READS);
            let (early, late): (Vec<_>, Vec<_>) = arrived_meanwhile.partition(|reader| {
                reader.arrived < started || planted(PlantedBug::ReadRoundReused)
            });
            for reader in std::mem::replace(&mut readers, late).into_iter().chain(early) {
                let _ = reader.reply.send(round.clone());
            }
        }
    }
}

/// Runs one round: a leader confirms with a quorum, and a follower queries the leader. It is limited to an election
/// timeout, after which leadership is in doubt anyway.
async fn run_round(context: &Context, quorum: &mut Quorum) -> Round {
    let raft = context.raft()?;
    let limit = context.timing.election_timeout_max;
    match context.leader(&raft) {
        None => Err(no_leader("an election is in progress, or no quorum is reachable")),
        Some((leader, _)) if leader == context.own_id() => {
            let started = Instant::now();
            match timeout(limit, quorum.confirm(context, &raft)).await {
                Ok(Some(index)) => Ok(index),
                _ => confirm(&raft, limit.saturating_sub(started.elapsed())).await,
            }
        }
        Some((leader, node)) => {
            let request = Request::ReadIndex { timeout_ms: limit.as_millis() as u64 };
            let response = context.peers.ask(leader, &node, Lane::Forward, &request, limit);
            match unless_replaced(context, &raft, leader, true, response).await {
                Ok(Response::ReadIndex { index }) => Ok(index),
                Ok(_) => Err(no_leader(&PeerError::Mismatch.to_string())),
                Err(PeerError::Failed(error @ RequestError::NoLeader { .. })) => Err(error),
                Err(error) => {
                    if error.surely_unsent() {
                        context.reach.require_recheck();
                    }
                    Err(no_leader(&error.to_string()))
                }
            }
        }
    }
}

/// Confirms this node's leadership with a round of heartbeats, and returns the read index.
pub async fn confirm(raft: &RaftHandle, limit: Duration) -> Round {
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
        Err(_) => Err(no_leader("the leader timed out waiting for a quorum")),
    }
}
