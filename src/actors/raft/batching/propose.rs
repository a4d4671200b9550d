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
//! Nothing is proposed either while the store is busy with a slow entry. Clients get no responses then, so they cannot be expected
//! to renew their leases. The commands that have waited are stamped with the time at which the store has caught up. The log
//! then has one gap, which the lease clock does not count.
//!
//! Each command of an entry gets its own outcome, in proposal order. An entry is applied completely or not at all, so
//! the failure of an entry applies to each of its commands.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};

use super::batch::Proposal;
use super::proposer::{Proposer, Queued};
use super::queue;
use super::timeline::{Milestone, Timeline};
use crate::actors::messages::{RequestError, WritePhases, WriteQueue};
use crate::actors::peer::Spawner;
use crate::actors::raft::tracker::{ProposalTag, ProposalTracker, TrackedProposal};
use crate::actors::raft::types::Raft;
use crate::actors::raft::write::Attempt;
use crate::storage::log::Log;
use crate::sync::Mutex;
use crate::types::Command;

/// The capacity of the command queue. It exceeds the default limit on requests in flight from clients and peers.
const QUEUE_COMMANDS: usize = 8 * 1024;

/// The time after a read during which peers are sent the commit index without delay. The read may be waiting for the
/// index on one of those peers, and more reads may follow.
const NO_DELAY_PERIOD: Duration = Duration::from_millis(10);

/// A running Raft instance and its proposal queue.
#[derive(derive_more::Deref)]
pub struct RaftHandle {
    #[deref]
    raft: Raft,
    proposals: queue::Sender<Queued>,
    tracker: Arc<ProposalTracker>,
    hurry_until: watch::Sender<Instant>,
    sequence: Arc<BatchSequence>,
}

/// The parts of a node that follow its proposals.
pub struct ProposalObservers {
    /// The state machine reports to it.
    pub tracker: Arc<ProposalTracker>,
    /// Its limit follows the commit latency.
    pub write_queue: Arc<WriteQueue>,
}

impl RaftHandle {
    /// Wraps `raft` and spawns its proposer. Its log store reports flushes to `sequence`. Its network layer observes
    /// `hurry_until`.
    pub fn new(
        raft: Raft,
        log: &Log,
        sequence: Arc<BatchSequence>,
        hurry_until: watch::Sender<Instant>,
        observers: ProposalObservers,
        spawner: &Spawner,
    ) -> RaftHandle {
        let (proposals, queue) = queue::bounded(QUEUE_COMMANDS);
        let tracker = observers.tracker.clone();
        let proposer = Proposer::new(raft.clone(), log.clone(), queue, sequence.clone(), observers);
        spawner.spawn(proposer.run());
        RaftHandle { raft, proposals, tracker, hurry_until, sequence }
    }

    /// Returns this node's current term. It may lag behind the stored vote.
    pub fn term(&self) -> u64 {
        self.raft.metrics().borrow_watched().current_term
    }

    /// Returns a future that completes when the appends which have reached the log by now are flushed.
    pub(crate) fn appends_flushed(&self) -> impl Future<Output = ()> + use<> {
        let staged = self.sequence.staged_appends.load(Ordering::Acquire);
        let mut flushes = self.sequence.flushes.subscribe();
        async move { drop(flushes.wait_for(|flushed| *flushed >= staged).await) }
    }

    /// Returns the phases of a write that was proposed at `start`, and ends now.
    pub(crate) fn phases_since(&self, start: Instant) -> WritePhases {
        self.sequence.timeline.lock().phases_since(start)
    }

    /// Starts tracking a proposal for the current term.
    pub(crate) fn track(&self) -> TrackedProposal {
        self.tracker.track(self.term())
    }

    /// Temporarily disables the delay on commit index updates, because reads are waiting for them.
    pub(crate) fn hurry(&self) {
        self.hurry_until.send_replace(Instant::now() + NO_DELAY_PERIOD);
    }

    /// Proposes a command on this node, which believes that it is the leader, and waits for the outcome.
    /// The node that forwarded it may be tracking it by `tag`.
    pub fn propose(
        &self,
        command: Command,
        tag: Option<ProposalTag>,
        deadline: Instant,
    ) -> impl Future<Output = Attempt> {
        let (reply, response) = oneshot::channel();
        let queued =
            Queued { proposal: Proposal { command, reply }, tag, stamped_at: Instant::now() };
        // Boxed, so that in the common case the future holds neither the command nor a second timer.
        let queueing = self.proposals.try_send(queued).err();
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
                    reason: "timed out waiting for a quorum to store the write, or for the leader to apply it".into(),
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

/// Progress shared by the proposer and the log store. Each proposed entry gets a sequence number, called its *turn*.
/// The turn ends when the entry has been flushed, committed or refused, after which the next entry may be proposed.
#[derive(Default)]
pub struct BatchSequence {
    current: AtomicU64,
    /// The number of commands in the last proposed entry.
    commands: AtomicUsize,
    pub(super) ended: watch::Sender<u64>,
    staged_appends: AtomicU64,
    /// The number of those appends that have been flushed.
    pub(super) flushes: watch::Sender<u64>,
    pub(super) timeline: Mutex<Timeline>,
}

impl BatchSequence {
    /// Starts the turn of an entry with `commands` commands and returns its number.
    pub fn begin(&self, commands: usize) -> u64 {
        self.commands.store(commands, Ordering::Relaxed);
        let turn = self.current.fetch_add(1, Ordering::AcqRel) + 1;
        self.timeline.lock().begin(turn);
        turn
    }

    /// Returns the turn of the last proposed entry.
    pub fn begun(&self) -> u64 {
        self.current.load(Ordering::Acquire)
    }

    /// Returns the number of commands in the last proposed entry.
    pub fn commands(&self) -> usize {
        self.commands.load(Ordering::Relaxed)
    }

    /// Reports an append to the log. Returns the turn to pass to [`BatchSequence::flushed`] when it is durable.
    pub fn staged(&self) -> u64 {
        self.staged_appends.fetch_add(1, Ordering::AcqRel);
        self.begun()
    }

    /// Reports that the entries up to `turn` have been flushed, which ends their turns.
    pub fn flushed(&self, turn: u64) {
        self.timeline.lock().record(turn, Milestone::Flushed);
        self.flushes.send_modify(|appends| *appends += 1);
        self.end(turn);
    }

    /// Ends `turn` and all earlier turns.
    pub(super) fn end(&self, turn: u64) {
        self.ended.send_if_modified(|ended| {
            let has_advanced = turn > *ended;
            *ended = turn.max(*ended);
            has_advanced
        });
    }
}
