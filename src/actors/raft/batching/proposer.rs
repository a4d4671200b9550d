//! The proposer's task, which turns queued commands into log entries by the rules in [`super::propose`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use openraft::async_runtime::WatchReceiver;
use openraft::impls::ProgressResponder;
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until, timeout};

use super::batch::{Batch, Proposal};
use super::progress::Progress;
use super::propose::{BatchSequence, ProposalObservers};
use super::queue;
use super::reply::Committed;
use super::timeline::Milestone;
use super::window::BatchWindow;
use crate::actors::raft::tracker::{ProposalTag, TrackedProposal};
use crate::actors::raft::types::{EncodedBatch, Raft, has_one_voter};
use crate::knobs;
use crate::storage::log::Log;
use crate::types::Operation;

/// The interval at which a proposer that waits for its log or its store checks whether this node is still the leader.
const LEADERSHIP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The time after a busy store in which its clients may renew their leases, and the time by which these may be overdue meanwhile.
/// It exceeds what the lease clock counts of a slow entry.
const RENEWAL_GRACE: Duration = Duration::from_secs(2);

/// A command on its way to the log.
pub(super) struct Queued {
    pub proposal: Proposal,
    /// Set if the command was forwarded and is tracked.
    pub tag: Option<ProposalTag>,
    /// The instant of the command's timestamp.
    pub stamped_at: Instant,
}

impl Queued {
    /// Advances the command's timestamp to `time`, if that is later.
    fn restamp(&mut self, time: Instant) {
        let waited_ms = time.saturating_duration_since(self.stamped_at).as_millis() as u64;
        let command = &mut self.proposal.command;
        command.time_ms += waited_ms;
        // The renewals that arrived meanwhile follow this command, so it must spare the leases that became due meanwhile.
        if let Operation::ExpireWithGrace { grace_ms } = &mut command.operation {
            *grace_ms += waited_ms;
        }
    }
}

/// The condition that the next entry waits for.
#[derive(Clone, Copy)]
enum WaitCondition {
    /// The turn with this number ends: its entry has been flushed, committed or refused.
    TurnEnds(u64),
    /// The log stops lagging, or this node loses leadership.
    LogCatchesUp,
}

pub(super) struct Proposer {
    raft: Raft,
    log: Log,
    queue: queue::Receiver<Queued>,
    sequence: Arc<BatchSequence>,
    observers: ProposalObservers,
    progress: Progress,
    /// Whether nothing is proposed because the store is busy.
    is_paused: bool,
    /// The end of the last pause.
    resumed_at: Instant,
}

impl Proposer {
    pub(crate) fn new(
        raft: Raft,
        log: Log,
        queue: queue::Receiver<Queued>,
        sequence: Arc<BatchSequence>,
        observers: ProposalObservers,
    ) -> Proposer {
        let (progress, resumed_at) = (Progress::default(), Instant::now());
        Proposer { raft, log, queue, sequence, observers, progress, is_paused: false, resumed_at }
    }

    /// Runs until all senders of the queue have been dropped.
    pub(crate) async fn run(mut self) {
        let (mut committing, mut replying) = (FuturesUnordered::new(), FuturesUnordered::new());
        let reply = |turn: u64, entry: Committed| entry.reply_when_applied().map(move |()| turn);
        let mut sequence = SequenceSubscription::new(&self.sequence);
        let mut condition = None;
        let mut next_batch = Batch::new(self.log.max_payload_bytes());
        // The number of commands in uncommitted entries.
        let mut uncommitted = 0;
        let mut window = BatchWindow::default();
        // The time at which the current batch started waiting for more commands.
        let mut waiting_since = None;
        loop {
            let missing = next_batch.missing_commands(uncommitted.max(window.target_size()));
            let next_check = match self.is_paused {
                true => Some(Instant::now() + LEADERSHIP_CHECK_INTERVAL),
                false => waiting_since.map(|since| since + window.max_wait()),
            };
            tokio::select! {
                biased;
                Some(turn) = replying.next() => {
                    self.progress.note_finished(turn);
                    self.sequence.timeline.lock().record(turn, Milestone::Applied);
                    if !self.is_paused {
                        continue;
                    }
                }
                Some((turn, entry)) = committing.next() => {
                    let entry: Committed = entry;
                    assert!(entry.waiting.len() <= uncommitted, "an entry ends only once");
                    uncommitted -= entry.waiting.len();
                    if entry.is_committed {
                        let waiting = next_batch.len() + self.queue.waiting();
                        window.committed(entry.waiting.len(), entry.commit_latency, uncommitted, waiting);
                        self.progress.note_committed(turn, entry.commit_latency);
                        self.observers.write_queue.set_commit_latency(self.progress.commit_latency());
                    }
                    replying.push(reply(turn, entry));
                }
                () = sequence.wait_for(condition, &self.log, &self.raft), if condition.is_some() => condition = None,
                () = sleep_until_some(next_check) => {}
                is_open = self.queue.wait_for(missing), if condition.is_none() && !self.is_paused => if !is_open { break },
            }
            if next_batch.is_empty() {
                self.update_pause();
            }
            if condition.is_some() || self.is_paused {
                continue;
            }
            let is_full = self.fill_batch(&mut next_batch);
            if next_batch.is_empty() {
                continue;
            }
            let now = Instant::now();
            let waited = now - *waiting_since.get_or_insert(now);
            let target_size = uncommitted.max(window.target_size());
            if is_full || next_batch.is_large_enough(target_size) || waited >= window.max_wait() {
                waiting_since = None;
                window.proposed_after(next_batch.len(), waited);
                let batch = next_batch.take();
                let is_sample = uncommitted == 0 && !batch.is_large();
                uncommitted += batch.len();
                let (turn, committed) = self.propose(batch).await;
                if is_sample {
                    self.progress.sample(turn);
                }
                if is_full {
                    // openraft appends in its own task. Let it run before checking the log's lag.
                    yield_now().await;
                }
                condition = match self.log.is_backlogged() {
                    true => Some(WaitCondition::LogCatchesUp),
                    // The entry after a full one need not wait.
                    false => (!is_full).then_some(WaitCondition::TurnEnds(turn)),
                };
                committing.push(committed.map(move |entry| (turn, entry)));
            }
        }
        while let Some((turn, entry)) = committing.next().await {
            replying.push(reply(turn, entry));
        }
        while replying.next().await.is_some() {}
    }

    /// Begins or ends a pause. A node that no longer leads does not pause, so that its commands are refused and sent elsewhere.
    fn update_pause(&mut self) {
        let is_paused = self.progress.is_store_busy() && leads(&self.raft);
        if std::mem::replace(&mut self.is_paused, is_paused) && !is_paused {
            knobs::probe("proposer_waited_for_store");
            self.resumed_at = Instant::now();
        }
    }

    /// Moves queued commands into `batch`. Returns whether a command is left that does not fit.
    fn fill_batch(&mut self, batch: &mut Batch) -> bool {
        while let Some(next) = self.queue.peek() {
            if !batch.has_room_for(&next.proposal.command) {
                return true;
            }
            let mut queued = self.queue.pop().expect("`peek` has just returned an item");
            queued.restamp(self.resumed_at);
            if let Operation::ExpireWithGrace { grace_ms } = &mut queued.proposal.command.operation
                && self.progress.was_store_busy_within(RENEWAL_GRACE)
            {
                *grace_ms = (*grace_ms).max(RENEWAL_GRACE.as_millis() as u64);
            }
            batch.add(queued.proposal, queued.tag);
        }
        false
    }

    /// Proposes an entry. Returns its turn and a future that completes when the entry is committed or refused.
    async fn propose(&self, batch: Batch) -> (u64, impl Future<Output = Committed> + use<>) {
        let tracked = self.track(&batch);
        let term = tracked.as_ref().map(|tracked| tracked.tag.term).or(batch.term());
        assert!(!batch.is_empty(), "an entry has at least one command");
        assert!(
            batch.term().is_none() || batch.term() == term,
            "a tracked write is appended only in its term"
        );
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
            sequence.timeline.lock().record(turn, Milestone::Committed);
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
        Some(self.observers.tracker.track(batch.term().unwrap_or(metrics.current_term)))
    }
}

/// The proposer's subscription to `BatchSequence`.
struct SequenceSubscription {
    ended: watch::Receiver<u64>,
    flushes: watch::Receiver<u64>,
}

impl SequenceSubscription {
    fn new(sequence: &BatchSequence) -> SequenceSubscription {
        let (ended, flushes) = (sequence.ended.subscribe(), sequence.flushes.subscribe());
        SequenceSubscription { ended, flushes }
    }

    /// Waits until the next entry may be proposed.
    async fn wait_for(&mut self, condition: Option<WaitCondition>, log: &Log, raft: &Raft) {
        // The waits fail only if the sender has been dropped.
        match condition {
            None => {}
            Some(WaitCondition::TurnEnds(turn)) => {
                drop(self.ended.wait_for(|ended| *ended >= turn).await)
            }
            Some(WaitCondition::LogCatchesUp) => {
                while log.is_backlogged() && leads(raft) {
                    let flushed = self.flushes.wait_for(|_| !log.is_backlogged());
                    drop(timeout(LEADERSHIP_CHECK_INTERVAL, flushed).await);
                }
            }
        }
    }
}

fn leads(raft: &Raft) -> bool {
    raft.metrics().borrow_watched().state.is_leader()
}

/// Sleeps until `time`, or indefinitely if it is `None`.
async fn sleep_until_some(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}
