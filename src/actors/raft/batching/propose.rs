//! The proposer, which implements group commit: commands that are queued together become one log entry.
//!
//! Most of an entry's cost is independent of its size: openraft's bookkeeping, encoding for the log and for each peer,
//! and an fsync on every node. Commands are therefore queued here, and a single task proposes the next entry when one
//! of these holds:
//!
//! * Nothing is in flight. The entry is proposed immediately, so a single client never waits.
//! * The previous entry has been flushed locally or committed without the local disk, and enough
//!   commands are queued: either their bytes make a large entry, or their number has reached both
//!   the number of uncommitted commands and the target size that the module `window` estimates.
//! * The previous entry was full, or the next one has waited for two milliseconds (longer if
//!   `window` expects many commands).
//!
//! Nothing is proposed while the previous entry is neither flushed nor committed, because the next flush could not
//! start any sooner. A leader whose disk lags proposes nothing until the disk catches up or it loses leadership.
//!
//! Each command of an entry gets its own outcome, in proposal order. An entry is applied completely or not at all, so
//! the failure of an entry applies to each of its commands.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use openraft::impls::ProgressResponder;
use tokio::sync::{oneshot, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::batch::{Batch, Proposal};
use super::queue;
use super::reply::Committed;
use super::window::BatchWindow;
use crate::actors::messages::RequestError;
use crate::actors::peer::Spawner;
use crate::actors::raft::purge::CatchUps;
use crate::actors::raft::tracker::{ProposalTag, ProposalTracker, TrackedProposal};
use crate::actors::raft::types::{EncodedBatch, Raft, has_one_voter};
use crate::actors::raft::write::Attempt;
#[doc(hidden)]
pub use crate::compat::names::actors_raft_batching_propose::*;
use crate::storage::log::Log;
use crate::types::Command;

/// The capacity of the command queue. It exceeds the default limit on requests in flight from clients and peers.
const QUEUE_COMMANDS: usize = 8 * 1024;

/// The interval at which a proposer that waits for a lagging disk checks whether this node is still the leader.
const LEADERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time after a read during which peers are sent the commit index without delay. The read may be waiting for the
/// index on one of those peers, and more reads may follow.
const NO_DELAY_PERIOD: Duration = Duration::from_millis(10);

/// A running Raft instance and its proposal queue.
pub struct RaftHandle {
    raft: Raft,
    proposals: queue::Sender<Queued>,
    tracker: Arc<ProposalTracker>,
    hurry_until: watch::Sender<Instant>,
    catch_ups: CatchUps,
}

impl Deref for RaftHandle {
    type Target = Raft;

    fn deref(&self) -> &Raft {
        &self.raft
    }
}

impl RaftHandle {
    /// Wraps `raft` and spawns its proposer. Its log store reports flushes to `sequence`. Its network layer observes
    /// `hurry_until` and updates `catch_ups`.
    pub fn new(
        raft: Raft,
        log: &Log,
        sequence: Arc<BatchSequence>,
        hurry_until: watch::Sender<Instant>,
        catch_ups: CatchUps,
        spawner: &Spawner,
    ) -> RaftHandle {
        Self::with_tracker(raft, log, sequence, hurry_until, catch_ups, Arc::default(), spawner)
    }

    /// Like `new`, for a Raft instance whose state machine reports to `tracker`.
    pub(crate) fn with_tracker(
        raft: Raft,
        log: &Log,
        sequence: Arc<BatchSequence>,
        hurry_until: watch::Sender<Instant>,
        catch_ups: CatchUps,
        tracker: Arc<ProposalTracker>,
        spawner: &Spawner,
    ) -> RaftHandle {
        let (proposals, queue) = queue::bounded(QUEUE_COMMANDS);
        let (proposer_raft, log) = (raft.clone(), log.clone());
        let proposer =
            Proposer { raft: proposer_raft, log, queue, sequence, tracker: tracker.clone() };
        spawner.spawn(proposer.run());
        RaftHandle { raft, proposals, tracker, hurry_until, catch_ups }
    }

    /// Returns this node's current term. It may lag behind the stored vote.
    pub(crate) fn term(&self) -> u64 {
        self.raft.metrics().borrow_watched().current_term
    }

    /// Starts tracking a proposal for the current term, if the cluster's protocol level allows it.
    pub(crate) fn track(&self) -> Option<TrackedProposal> {
        self.tracker.track(self.term())
    }

    /// Returns the followers for which the log is retained while they catch up.
    pub fn catch_ups(&self) -> &CatchUps {
        &self.catch_ups
    }

    /// Temporarily disables the delay on commit index updates and quorum checks, because reads are waiting for them.
    pub fn hurry(&self) {
        self.hurry_until.send_replace(Instant::now() + NO_DELAY_PERIOD);
    }

    /// Proposes a command on this node, which believes that it is the leader, and waits for the outcome.
    pub fn propose(&self, command: Command, deadline: Instant) -> impl Future<Output = Attempt> {
        self.propose_tagged(command, None, deadline)
    }

    /// Like `propose`, for a command that the node which forwarded it may be tracking.
    pub(crate) fn propose_tagged(
        &self,
        command: Command,
        tag: Option<ProposalTag>,
        deadline: Instant,
    ) -> impl Future<Output = Attempt> {
        let (reply, response) = oneshot::channel();
        // Boxed, so that in the common case the future holds neither the command nor a second timer.
        let queueing = self.proposals.try_send((Proposal { command, reply }, tag)).err();
        let queueing = queueing.map(|unsent| Box::pin(self.queue(unsent.into_inner(), deadline)));
        async move {
            if let Some(queueing) = queueing
                && let Err(attempt) = queueing.await
            {
                return attempt;
            }
            match timeout_at(deadline, response).await {
                Ok(Ok(attempt)) => attempt,
                Ok(Err(_)) => Attempt::Unknown { reason: "Raft stopped".into() },
                Err(_) => Attempt::Unknown {
                    reason: "timed out waiting for a quorum to acknowledge the write".into(),
                },
            }
        }
    }

    /// Waits for space in the queue.
    async fn queue(&self, proposal: Queued, deadline: Instant) -> Result<(), Attempt> {
        match timeout_at(deadline, self.proposals.send(proposal)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(Attempt::NotTaken { reason: "this node is shutting down".into() }),
            Err(_) => {
                let waiting_for = "space in the write queue".into();
                Err(Attempt::Refused(RequestError::TimedOut { waiting_for }))
            }
        }
    }
}

/// A queued command, with its tag if it was forwarded and is tracked.
type Queued = (Proposal, Option<ProposalTag>);

/// The condition that the next entry waits for.
#[derive(Clone, Copy)]
enum WaitCondition {
    /// The turn with this number ends: its entry has been flushed, committed or refused.
    TurnEnds(u64),
    /// The log stops lagging, or this node loses leadership.
    LogCatchesUp,
}

/// Progress shared by the proposer and the log store. Each proposed entry gets a sequence number, called its *turn*.
/// The turn ends when the entry has been flushed, committed or refused, after which the next entry may be proposed.
pub struct BatchSequence {
    current: AtomicU64,
    /// The number of commands in the last proposed entry.
    commands: AtomicUsize,
    ended: watch::Sender<u64>,
    flushes: watch::Sender<()>,
}

impl Default for BatchSequence {
    fn default() -> BatchSequence {
        let (ended, flushes) = (watch::Sender::new(0), watch::Sender::new(()));
        BatchSequence { current: AtomicU64::new(0), commands: AtomicUsize::new(0), ended, flushes }
    }
}

impl BatchSequence {
    /// Starts the turn of an entry with `commands` commands and returns its number.
    pub fn begin(&self, commands: usize) -> u64 {
        self.commands.store(commands, Ordering::Relaxed);
        self.current.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// Returns the turn of the last proposed entry.
    pub fn begun(&self) -> u64 {
        self.current.load(Ordering::Acquire)
    }

    /// Returns the number of commands in the last proposed entry.
    pub fn commands(&self) -> usize {
        self.commands.load(Ordering::Relaxed)
    }

    /// Reports that the entries up to `turn` have been flushed, which ends their turns.
    pub fn flushed(&self, turn: u64) {
        self.flushes.send_replace(());
        self.end(turn);
    }

    fn subscribe(&self) -> SequenceSubscription {
        SequenceSubscription { ended: self.ended.subscribe(), flushes: self.flushes.subscribe() }
    }

    /// Ends `turn` and all earlier turns.
    fn end(&self, turn: u64) {
        self.ended.send_if_modified(|ended| {
            let has_advanced = turn > *ended;
            *ended = turn.max(*ended);
            has_advanced
        });
    }
}

struct Proposer {
    raft: Raft,
    log: Log,
    queue: queue::Receiver<Queued>,
    tracker: Arc<ProposalTracker>,
    sequence: Arc<BatchSequence>,
}

impl Proposer {
    /// Runs until all senders of the queue have been dropped.
    async fn run(mut self) {
        let (mut committing, mut replying) = (FuturesUnordered::new(), FuturesUnordered::new());
        let mut sequence = self.sequence.subscribe();
        let mut condition = None;
        let mut next_batch = Batch::new(self.log.max_payload_bytes());
        // The number of commands in uncommitted entries.
        let mut uncommitted = 0;
        let mut window = BatchWindow::default();
        // The time at which the current batch started waiting for more commands.
        let mut waiting_since = None;
        loop {
            let missing = next_batch.missing_commands(uncommitted.max(window.target_size()));
            tokio::select! {
                biased;
                Some(()) = replying.next() => continue,
                Some(entry) = committing.next() => {
                    let entry: Committed = entry;
                    uncommitted -= entry.waiting.len();
                    if entry.is_committed {
                        let waiting = next_batch.len() + self.queue.waiting();
                        window.committed(entry.waiting.len(), entry.commit_latency, uncommitted, waiting);
                    }
                    replying.push(entry.reply_when_applied());
                }
                () = sequence.wait_for(condition, &self.log, &self.raft), if condition.is_some() => condition = None,
                () = sleep_until_some(waiting_since.map(|since| since + window.max_wait())) => {}
                is_open = self.queue.wait_for(missing), if condition.is_none() => if !is_open { break },
            }
            if condition.is_some() {
                continue;
            }
            let is_full = self.fill_batch(&mut next_batch);
            if next_batch.is_empty() {
                continue;
            }
            let now = Instant::now();
            let has_waited = now >= *waiting_since.get_or_insert(now) + window.max_wait();
            let target_size = uncommitted.max(window.target_size());
            if is_full || next_batch.is_large_enough(target_size) || has_waited {
                waiting_since = None;
                window.proposed(next_batch.len(), has_waited);
                let batch = next_batch.take();
                uncommitted += batch.len();
                let (number, committed) = self.propose(batch).await;
                if is_full {
                    // openraft appends in its own task. Let it run before checking the log's lag.
                    yield_now().await;
                }
                condition = match self.log.is_backlogged() {
                    true => Some(WaitCondition::LogCatchesUp),
                    // The entry after a full one need not wait.
                    false => (!is_full).then_some(WaitCondition::TurnEnds(number)),
                };
                committing.push(committed);
            }
        }
        while let Some(entry) = committing.next().await {
            replying.push(entry.reply_when_applied());
        }
        while replying.next().await.is_some() {}
    }

    /// Moves queued commands into `batch`. Returns whether a command is left that does not fit.
    fn fill_batch(&mut self, batch: &mut Batch) -> bool {
        while let Some((next, _)) = self.queue.peek() {
            if !batch.has_room_for(&next.command) {
                return true;
            }
            let (proposal, tag) = self.queue.pop().expect("`peek` has just returned an item");
            batch.add_tagged(proposal, tag);
        }
        false
    }

    /// Proposes an entry. Returns its turn and a future that completes when the entry is committed or refused.
    async fn propose(&self, batch: Batch) -> (u64, impl Future<Output = Committed> + use<>) {
        let tracked = self.track(&batch);
        let term = tracked.as_ref().map(|tracked| tracked.tag.term).or(batch.term());
        let (mut payload, waiting) = batch.into_parts();
        if let Some(tracked) = &tracked {
            tracked.tag.id.append_to(&mut payload);
        }
        let (responder, committed, completed) = ProgressResponder::new();
        let (sequence, turn) = (self.sequence.clone(), self.sequence.begin(waiting.len()));
        let proposed = Instant::now();
        let write = self.raft.write(EncodedBatch::new(payload)).responder(responder);
        let submitted = match term {
            Some(term) => write.with_leader(term).await,
            None => write.await,
        };
        let committed = async move {
            // `committed` fails if the entry is refused.
            let is_committed = submitted.is_ok() && committed.await.is_ok();
            sequence.end(turn);
            Committed {
                submitted,
                is_committed,
                commit_latency: proposed.elapsed(),
                completed,
                tracked,
                waiting,
            }
        };
        (turn, committed)
    }

    /// Starts tracking an entry, so that its outcome can be found if another leader overwrites it. A sole voter needs no
    /// tracking, because there is no other leader.
    fn track(&self, batch: &Batch) -> Option<TrackedProposal> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if has_one_voter(&metrics.membership_config) {
            return None;
        }
        self.tracker.track(batch.term().unwrap_or(metrics.current_term))
    }
}

/// The proposer's subscription to `BatchSequence`.
struct SequenceSubscription {
    ended: watch::Receiver<u64>,
    flushes: watch::Receiver<()>,
}

impl SequenceSubscription {
    /// Waits until the next entry may be proposed.
    async fn wait_for(&mut self, condition: Option<WaitCondition>, log: &Log, raft: &Raft) {
        let leads = || raft.metrics().borrow_watched().state.is_leader();
        // The waits fail only if the sender has been dropped.
        match condition {
            None => {}
            Some(WaitCondition::TurnEnds(turn)) => {
                drop(self.ended.wait_for(|ended| *ended >= turn).await)
            }
            Some(WaitCondition::LogCatchesUp) => {
                while log.is_backlogged() && leads() {
                    drop(
                        timeout(
                            LEADERSHIP_CHECK_INTERVAL,
                            self.flushes.wait_for(|()| !log.is_backlogged()),
                        )
                        .await,
                    );
                }
            }
        }
    }
}

/// Sleeps until `time`, or indefinitely if it is `None`.
async fn sleep_until_some(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}
