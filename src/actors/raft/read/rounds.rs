//! Read index batching: one confirmation round serves all waiting reads.
//!
//! A round is valid only for reads that arrived before it began; later ones share the next round. Requests that arrive
//! in one network packet have the same arrival time, so the round that the first of them starts also serves the others,
//! however late they are processed.
//!
//! Rounds overlap on slow links, so that a read does not wait for the end of a round that it cannot use. A round that
//! succeeds also serves the reads of all earlier ones. On fast links each round ends before the next is due.
//!
//! On a follower, a round is one request to the leader.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use super::backpressure::DelayReports;
use super::no_leader;
use super::quorum::{Quorum, TermReport, stored_term};
use crate::actors::messages::RequestError;
use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::leadership::unless_replaced;
use crate::actors::raft::replication::peers::{Lane, PeerError};
use crate::actors::raft::rpc::{Request, Response};
use crate::planted_bugs::{PlantedBug, planted};
use crate::sync::Mutex;

/// The capacity of the read queue. It exceeds the default limit on requests in flight from clients and peers.
const QUEUE_READS: usize = 16 * 1024;

/// The minimum time from the start of an unfinished round to the start of the next. Rounds within one data center are
/// shorter, and overlapping them would only make their batches smaller.
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(2);

/// The number of rounds that may start within the duration of one. A read waits at most this fraction of a round trip,
/// or `MIN_ROUND_INTERVAL`, for its round to start.
const ROUNDS_PER_ROUND_TRIP: u32 = 16;

/// The maximum number of rounds in flight. It is reached only when responses stop or become much slower.
const MAX_ROUNDS_IN_FLIGHT: usize = 2 * ROUNDS_PER_ROUND_TRIP as usize;

/// The result of a round: the read index, or an error whose kind determines whether to retry.
pub(crate) type Round = Result<u64, RequestError>;

/// The handle through which reads on any thread wait for a round.
pub struct Rounds {
    queue: mpsc::Sender<Reader>,
    /// The start time and read index of the last successful round.
    last: Mutex<Option<(Instant, u64)>>,
    quorum: Mutex<Quorum>,
    pub(super) delay_reports: DelayReports,
}

/// The receiving end of the read queue.
pub struct WaitingReads(mpsc::Receiver<Reader>);

struct Reader {
    arrived: Instant,
    reply: oneshot::Sender<Round>,
}

/// The reads that have left the queue and have no result yet.
#[derive(Default)]
struct Schedule {
    /// The rounds that reads are waiting for, oldest first.
    open: VecDeque<OpenRound>,
    /// The reads that need a round that has not started yet.
    unassigned: Vec<Reader>,
    next_number: u64,
    /// The duration of the last successful round.
    round_trip: Duration,
}

struct OpenRound {
    number: u64,
    started: Instant,
    readers: Vec<Reader>,
}

impl Rounds {
    pub fn new() -> (Rounds, WaitingReads) {
        let (queue, receiver) = mpsc::channel(QUEUE_READS);
        let (last, quorum, delay_reports) = Default::default();
        (Rounds { queue, last, quorum, delay_reports }, WaitingReads(receiver))
    }

    /// Returns the result of a round that begins after this call.
    pub async fn next(&self) -> Round {
        self.after(Instant::now()).await
    }

    /// Returns the result of a round that began after `arrived`, reusing the last one if possible.
    pub async fn after(&self, arrived: Instant) -> Round {
        if let Some((_, index)) = self.last.lock().filter(|(started, _)| arrived < *started) {
            return Ok(index);
        }
        let (reply, response) = oneshot::channel();
        self.queue.send(Reader { arrived, reply }).await.map_err(|_| RequestError::closing())?;
        response.await.map_err(|_| RequestError::closing())?
    }

    /// Returns a read index for a follower's request. Its `report` saves one confirmation, but only for that follower's
    /// reads, so the result is not shared. Without a report that counts, the request joins the next round.
    pub(crate) async fn for_follower(
        &self,
        context: &Context,
        raft: &RaftHandle,
        report: Option<TermReport>,
    ) -> Round {
        if report.is_some()
            && let Some(index) = self.query_quorum(context, raft, report).await
        {
            return Ok(index);
        }
        self.next().await
    }

    async fn query_quorum(
        &self,
        context: &Context,
        raft: &RaftHandle,
        report: Option<TermReport>,
    ) -> Option<u64> {
        let mut quorum = self.quorum.lock().clone();
        let index = quorum.confirm(context, raft, report).await?;
        *self.quorum.lock() = quorum;
        Some(index)
    }
}

impl WaitingReads {
    /// Runs rounds for the queued reads.
    pub async fn serve(mut self, context: Arc<Context>) {
        let (context, mut schedule) = (&*context, Schedule::default());
        let mut in_flight = FuturesUnordered::new();
        loop {
            let has_capacity = in_flight.len() < MAX_ROUNDS_IN_FLIGHT;
            tokio::select! {
                biased;
                Some((number, round)) = in_flight.next() => {
                    self.drain_into(&mut schedule);
                    schedule.finish(number, round, context);
                }
                is_open = self.wait_until_due(&mut schedule), if has_capacity => {
                    if !is_open {
                        return;
                    }
                    self.drain_into(&mut schedule);
                    if let Some(number) = schedule.start() {
                        in_flight.push(async move { (number, run_round(context).await) });
                    }
                }
            }
        }
    }

    /// Waits until a round may start and a read has arrived. Returns `false` if the queue is closed. The queue is not
    /// polled earlier, so that reads do not wake this task one by one.
    async fn wait_until_due(&mut self, schedule: &mut Schedule) -> bool {
        if let Some(due) = schedule.next_start() {
            sleep_until(due).await;
        }
        if schedule.unassigned.is_empty() {
            let Some(reader) = self.0.recv().await else { return false };
            schedule.add(reader);
        }
        true
    }

    fn drain_into(&mut self, schedule: &mut Schedule) {
        let room = QUEUE_READS.saturating_sub(schedule.unassigned.len());
        std::iter::from_fn(|| self.0.try_recv().ok()).take(room).for_each(|it| schedule.add(it));
    }
}

impl Schedule {
    /// Assigns a read to the oldest open round that began after it arrived, or else to the next round.
    fn add(&mut self, reader: Reader) {
        let too_early = self.open.partition_point(|round| {
            round.started <= reader.arrived && !planted(PlantedBug::ReadRoundReused)
        });
        match self.open.get_mut(too_early) {
            Some(round) => round.readers.push(reader),
            None => self.unassigned.push(reader),
        }
    }

    /// Returns the earliest start of the next round, or `None` if it need not wait.
    fn next_start(&self) -> Option<Instant> {
        let interval = MIN_ROUND_INTERVAL.max(self.round_trip / ROUNDS_PER_ROUND_TRIP);
        self.open.back().map(|newest| newest.started + interval)
    }

    /// Opens a round for the unassigned reads, if there are any, and returns its number.
    fn start(&mut self) -> Option<u64> {
        if self.unassigned.is_empty() {
            return None;
        }
        let (number, readers) = (self.next_number, std::mem::take(&mut self.unassigned));
        self.next_number += 1;
        self.open.push_back(OpenRound { number, started: Instant::now(), readers });
        Some(number)
    }

    /// Sends the result of a round to its reads and, if it succeeded, to those of all earlier rounds.
    fn finish(&mut self, number: u64, round: Round, context: &Context) {
        // The round is no longer open if a later one has already succeeded.
        let Some(position) = self.open.iter().position(|open| open.number == number) else {
            return;
        };
        let served = match round {
            Ok(index) => {
                let started = self.open[position].started;
                self.round_trip = started.elapsed();
                *context.rounds.last.lock() = Some((started, index));
                context.metrics.read_index.observe(self.round_trip);
                let serves_all = planted(PlantedBug::RoundServesLaterRounds);
                0..if serves_all { self.open.len() } else { position + 1 }
            }
            Err(_) => {
                context.metrics.read_indexes_failed.inc();
                position..position + 1
            }
        };
        for reader in self.open.drain(served).flat_map(|open| open.readers) {
            let _ = reader.reply.send(round.clone());
        }
    }
}

/// Runs one round: a leader confirms with a quorum, and a follower queries the leader. It is limited to an election
/// timeout, after which leadership is in doubt anyway.
async fn run_round(context: &Context) -> Round {
    let raft = context.raft()?;
    let limit = context.timing.election_timeout_max;
    match context.leader(&raft) {
        None => Err(no_leader("an election is in progress, or no quorum is reachable")),
        Some((leader, _)) if leader == context.own_id() => {
            let started = Instant::now();
            match timeout(limit, context.rounds.query_quorum(context, &raft, None)).await {
                Ok(Some(index)) => Ok(index),
                _ => confirm(&raft, limit.saturating_sub(started.elapsed())).await,
            }
        }
        Some((leader, node)) => {
            let timeout_ms = limit.as_millis() as u64;
            let request = match stored_term(context) {
                Some(term) => Request::ReadIndexInTerm { term, timeout_ms },
                None => Request::ReadIndex { timeout_ms },
            };
            let applied_end = *context.applied.borrow();
            let response = context.peers.ask(leader, &node, Lane::Forward, &request, limit);
            match unless_replaced(context, &raft, leader, true, response).await {
                // Only a leader whose memory was reverted answers so, until its next entry shows the fork.
                Ok(Response::ReadIndex { index }) if index + 1 < applied_end => {
                    Err(no_leader("the leader lacks entries that this node has applied"))
                }
                Ok(Response::ReadIndex { index }) => Ok(index),
                Ok(_) => Err(no_leader(&PeerError::Mismatch.to_string())),
                Err(PeerError::Failed(error @ RequestError::NoLeader { .. })) => Err(error),
                Err(error) => {
                    if error.surely_unsent() {
                        context.reachability.require_recheck();
                    }
                    Err(no_leader(&error.to_string()))
                }
            }
        }
    }
}

/// Confirms this node's leadership with a round of heartbeats, and returns the read index.
pub(crate) async fn confirm(raft: &RaftHandle, limit: Duration) -> Round {
    if planted(PlantedBug::ReadWithoutQuorum) {
        let committed = raft.metrics().borrow_watched().local_committed;
        return Ok(committed.map_or(0, |id| id.index));
    }
    let confirmed = timeout(limit, raft.get_read_linearizer(ReadPolicy::ReadIndex)).await;
    match confirmed {
        Ok(Ok(linearizer)) => Ok(linearizer.read_log_id().index()),
        Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_)))) => {
            Err(no_leader("leadership is changing"))
        }
        Ok(Err(error)) => Err(no_leader(&error.to_string())),
        Err(_) => Err(no_leader("the leader timed out waiting for a quorum")),
    }
}
