//! Expiry: while this node leads, it proposes the removal of expired records and leases, and keeps the lease clock running.
//!
//! The modules `deadlines` and `lease_clock` in `storage::kv` define what has expired. This task only decides when to
//! propose: it polls the earliest deadline, at a cost that does not depend on the number of deadlines. A stale or
//! repeated proposal cannot remove anything early, because the state machine decides by the log clock
//! ([`super::clock`]).
//!
//! A leader that was just elected, or has just regained its quorum, waits for [`GRACE`] before it expires anything, so
//! that clients can reconnect and renew first. It spares no lease that is overdue by that much on the lease clock;
//! otherwise frequent elections would keep the lease alive indefinitely. For the same reason, it spares no key with a TTL
//! once a series of short terms has added up to twice that time.
//!
//! A leader notices the loss of its quorum only after a while, and what it proposes until then may commit when the
//! quorum returns. It therefore expires a lease only once a quorum has acknowledged it after the lease's deadline, and
//! after an outage it rewinds the lease clock to the last acknowledgement. `outages` defines what counts as one.
//!
//! A burst of expirations is processed in entries of bounded size, one at a time, so that other writes are not held up.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::Instant;

use super::outages::OutageDetector;
use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::write::Attempt;
use crate::storage::error::StorageError;
use crate::storage::kv::KvSnapshot;
use crate::types::{LEASE_TICK_MS, Operation, Outcome};

/// The deadline polling interval. On an idle cluster a record expires at most this late, plus the time of a write.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time without a write after which the leader proposes a tick. Each costs every node an fsync. The margin exceeds the timers' jitter,
/// so that a tick is always followed by the next at the sixth poll, and never at the fifth.
const IDLE_TICK_MS: u64 = LEASE_TICK_MS + 10;

/// The polling interval of a KVS node while nothing is written and nothing is about to expire.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The time in which a new leader expires nothing. A client retries within a second, which leaves another second for
/// the write.
pub(crate) const GRACE: Duration = Duration::from_secs(2);

/// The time to wait for the outcome of an expiry before checking again.
const EXPIRE_TIMEOUT: Duration = Duration::from_secs(5);

/// Expires what is due, until this Raft instance stops.
pub(crate) async fn run(context: Arc<Context>, raft: Arc<RaftHandle>) {
    Expiry { context: &context, raft: &raft }.run().await;
}

/// The task that expires keys and leases.
struct Expiry<'a> {
    context: &'a Context,
    raft: &'a Arc<RaftHandle>,
}

impl Expiry<'_> {
    async fn run(&self) {
        let short_terms = watch::Sender::new(Duration::ZERO);
        let expiry = async {
            while self.context.is_running(self.raft) {
                self.context.next_tick(POLL_INTERVAL).await;
                let term = Term {
                    task: self,
                    context: self.context,
                    raft: self.raft,
                    number: self.raft.term(),
                    short_terms: &short_terms,
                };
                term.lead().await;
            }
        };
        tokio::join!(biased; expiry, self.measure_short_terms(&short_terms));
    }

    /// Adds up the time with a leader since a term last outlasted its grace period.
    async fn measure_short_terms(&self, total: &watch::Sender<Duration>) {
        let (mut term, mut length) = (self.raft.term(), Duration::ZERO);
        while self.context.is_running(self.raft) && !self.context.is_eventual() {
            self.context.next_tick(POLL_INTERVAL).await;
            if std::mem::replace(&mut term, self.raft.term()) != term {
                length = Duration::ZERO;
            }
            if self
                .context
                .silence()
                .is_some_and(|age| age <= self.context.timing.election_timeout_min)
            {
                length += POLL_INTERVAL;
                let is_short = length <= GRACE + self.context.timing.election_timeout_min;
                total.send_modify(|total| {
                    *total = if is_short { *total + POLL_INTERVAL } else { Duration::ZERO }
                });
            }
        }
    }

    async fn next_poll(&self, applied: &mut watch::Receiver<u64>, is_idle: bool) {
        if is_idle {
            tokio::select! {
                biased;
                _ = applied.changed() => {}
                () = self.context.next_tick(IDLE_POLL_INTERVAL) => return,
            }
        }
        self.context.next_tick(POLL_INTERVAL).await;
    }

    /// Returns whether the lease clock needs an entry to advance. A new leader proposes a tick at every poll, so that the
    /// clock advances even during short terms.
    fn needs_tick(&self, is_new_leader: bool) -> bool {
        let state = self.context.reader.snapshot();
        let is_idle = || self.context.log_ms().saturating_sub(state.clock_ms()) >= IDLE_TICK_MS;
        state.lease_count() > 0 && (is_new_leader || is_idle())
    }

    /// Returns whether a deadline has passed or will pass within `ahead_ms`.
    fn is_due(&self, ahead_ms: u64) -> bool {
        self.has_passed(|state| Ok(state.next_deadline_ms()?.map(|ms| ms.saturating_sub(ahead_ms))))
    }

    /// Returns whether a lease is overdue by at least [`GRACE`] on the lease clock, which does not count time without a
    /// leader.
    fn has_overdue_lease(&self) -> bool {
        let overdue_ms = |deadline_ms: u64| deadline_ms.saturating_add(GRACE.as_millis() as u64);
        self.has_passed(|state| Ok(state.next_lease_deadline_ms()?.map(overdue_ms)))
    }

    /// Returns whether the log clock has reached the time that `read_ms` finds in the current state.
    fn has_passed(
        &self,
        read_ms: impl FnOnce(&KvSnapshot) -> Result<Option<u64>, StorageError>,
    ) -> bool {
        let state = self.context.reader.snapshot();
        let now_ms = self.context.log_ms().max(state.clock_ms());
        match read_ms(&state.observed_at(now_ms)) {
            Ok(time_ms) => time_ms.is_some_and(|time_ms| time_ms <= now_ms),
            Err(error) => {
                self.context.stop_node("read the deadline index", &error);
                false
            }
        }
    }
}

/// A term in which this node may be the leader.
struct Term<'a> {
    task: &'a Expiry<'a>,
    context: &'a Context,
    raft: &'a Arc<RaftHandle>,
    number: u64,
    short_terms: &'a watch::Sender<Duration>,
}

impl Term<'_> {
    /// Expires what is due between outages, for as long as this node is the leader of the term.
    async fn lead(&self) {
        let mut outages = OutageDetector::new(self.context.timing.election_timeout_min);
        let mut rewind_to = None;
        while let Some(age) = self.ack_age() {
            let has_quorum = !outages.observe(age) && self.context.leads(self.raft);
            if has_quorum && self.rewind(rewind_to, &mut outages).await {
                rewind_to = tokio::select! {
                    biased;
                    lease_ms = self.wait_for_outage(&mut outages) => lease_ms,
                    () = self.expire() => None,
                };
            }
            self.context.next_tick(POLL_INTERVAL).await;
        }
    }

    /// Returns the time since a quorum acknowledged this node as the leader, or `None` if it is not that of this term.
    fn ack_age(&self) -> Option<Duration> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_leader = metrics.state.is_leader() && metrics.current_term == self.number;
        self.context
            .last_contact(&metrics)
            .filter(|_| is_leader && self.context.is_running(self.raft))
    }

    /// Rewinds the lease clock if there is a time to rewind it to. Returns `false` if that could not be proposed.
    async fn rewind(&self, lease_ms: Option<u64>, outages: &mut OutageDetector) -> bool {
        let Some(lease_ms) = lease_ms else { return true };
        let rewind = Operation::RewindLeaseClock { lease_ms };
        // The delay of this entry belongs to the series, which would otherwise seem to have ended.
        let observe = async {
            while let Some(age) = self.ack_age() {
                outages.observe(age);
                self.context.next_tick(POLL_INTERVAL).await;
            }
        };
        let attempt = tokio::select! {
            biased;
            attempt = self.context.submit(self.raft, rewind, EXPIRE_TIMEOUT) => attempt,
            () = observe => return false,
        };
        // An entry that is merely slow still precedes every later one of this term.
        matches!(attempt, Attempt::Done(_) | Attempt::Unknown { .. })
    }

    /// Waits for an outage or the end of the term. Returns the time to which the lease clock must be rewound if the quorum
    /// returns, or `None` if there is nothing to rewind.
    async fn wait_for_outage(&self, outages: &mut OutageDetector) -> Option<u64> {
        if self.context.is_eventual() {
            return std::future::pending().await;
        }
        let mut acknowledged_ms = None;
        while let Some(age) = self.ack_age().filter(|age| !outages.observe(*age)) {
            let state = self.context.reader.snapshot().observed_at(self.context.log_ms());
            // Without leases there are no ticks, so the lease clock says nothing about the present.
            let is_ticking = state.lease_count() > 0;
            acknowledged_ms = match state.lease_clock_ms() {
                Ok(now_ms) if is_ticking => {
                    acknowledged_ms.max(Some(now_ms.saturating_sub(age.as_millis() as u64)))
                }
                _ => None,
            };
            drop(state);
            self.context.next_tick(POLL_INTERVAL).await;
        }
        acknowledged_ms
    }

    /// Expires what is due and advances the lease clock, beginning with the grace period, until the term ends.
    async fn expire(&self) {
        let started = Instant::now();
        let mut applied = self.context.applied.clone();
        while self.ack_age().is_some() {
            let is_new_leader = started.elapsed() < GRACE;
            applied.borrow_and_update();
            while let Some(expire) = self.due_expiry(is_new_leader) {
                let attempt = self.context.submit(self.raft, expire, EXPIRE_TIMEOUT).await;
                let Attempt::Done(Outcome::Expired { keys, leases, .. }) = attempt else { break };
                self.context.metrics.expired_keys.inc_by(keys);
                self.context.metrics.expired_leases.inc_by(leases);
                // The proposer may have extended the grace period.
                if keys + leases == 0 {
                    break;
                }
            }
            if self.context.leads(self.raft) && self.task.needs_tick(is_new_leader) {
                self.context
                    .submit(self.raft, Operation::Tick, self.context.timing.leader_lease())
                    .await;
            }
            let is_idle = self.context.is_eventual()
                && !self.task.is_due(IDLE_POLL_INTERVAL.as_millis() as u64);
            self.task.next_poll(&mut applied, is_idle).await;
        }
    }

    /// Returns the operation that removes what may expire now, if anything may.
    fn due_expiry(&self, is_new_leader: bool) -> Option<Operation> {
        let ack_age = self.ack_age().filter(|_| self.context.leads(self.raft))?;
        let has_waited = *self.short_terms.borrow() >= 2 * GRACE;
        if is_new_leader && !has_waited && !self.task.has_overdue_lease() {
            return None;
        }
        let grace = if is_new_leader { GRACE.max(ack_age) } else { ack_age };
        // A renewal that is still waiting for its permit may have arrived in time.
        let grace_ms = grace.max(self.context.write_queue.renewal_delay()).as_millis() as u64;
        let expire = Operation::ExpireWithGrace { grace_ms };
        self.task.has_passed(|state| state.next_deadline_with_grace_ms(grace_ms)).then_some(expire)
    }
}
