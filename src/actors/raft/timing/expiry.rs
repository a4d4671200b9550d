//! Expiry: while this node leads, it proposes the removal of expired records and leases, and keeps the lease clock running.
//!
//! The modules `deadlines` and `lease_clock` in `storage::kv` define what has expired. This task only decides when to
//! propose: it polls the earliest deadline, at a cost that does not depend on the number of deadlines. A stale or
//! repeated proposal cannot remove anything early, because the state machine decides by the log clock
//! ([`super::clock`]).
//!
//! A leader that was just elected, or has just regained its quorum, waits for [`GRACE`] before it expires anything, so
//! that clients can reconnect and renew first. It spares no lease that is overdue by that much on the lease clock;
//! otherwise frequent elections would keep the lease alive indefinitely.
//!
//! A leader notices the loss of its quorum only after a while, and what it proposes until then may commit when the
//! quorum returns. It therefore expires a lease only once a quorum has acknowledged it after the lease's deadline, and
//! after an outage it rewinds the lease clock to the last acknowledgement.
//!
//! A burst of expirations is processed in entries of bounded size, one at a time, so that other writes are not held up.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::actors::messages::Write;
use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::monitor::is_running;
use crate::actors::raft::write::{Attempt, propose};
use crate::storage::error::StorageError;
use crate::storage::kv::KvSnapshot;
use crate::types::{LEASE_CLOCK_LEVEL, LEASE_TICK_MS, Level, Operation, Outcome};

/// The protocol level that introduced `ExpireWithGrace` and `RewindLeaseClock`.
const OUTAGE_LEVEL: Level = 9;

/// The deadline polling interval. On an idle cluster a record expires at most this late, plus the time of a write.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The polling interval of a KVS node while nothing is written and nothing is about to expire.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The time in which a new leader expires nothing. A client retries within a second, which leaves another second for
/// the write.
pub const GRACE: Duration = Duration::from_secs(2);

/// The time to wait for the outcome of an `Expire` before checking again.
const EXPIRE_TIMEOUT: Duration = Duration::from_secs(5);

#[doc(hidden)]
pub use self::run as follow;

/// Expires what is due, until this Raft instance stops.
pub async fn run(context: Arc<Context>, raft: Arc<RaftHandle>) {
    // The term, and the time of the lease clock at the last acknowledgement by a quorum in that term.
    let mut acknowledged: Option<(u64, u64)> = None;
    while is_running(&context, &raft) {
        context.next_tick(POLL_INTERVAL).await;
        if quorum_ack_age(&context, &raft).is_none() {
            continue;
        }
        let term = raft.term();
        if let Some((_, lease_ms)) = acknowledged.filter(|(of_term, _)| *of_term == term) {
            let rewind = Operation::RewindLeaseClock { lease_ms };
            let attempt = submit(&context, &raft, rewind, context.timing.leader_lease()).await;
            if !matches!(attempt, Attempt::Done(_)) {
                continue;
            }
        }
        acknowledged = tokio::select! {
            biased;
            lease_ms = wait_for_outage(&context, &raft, term) => lease_ms.map(|ms| (term, ms)),
            () = expire_as_leader(&context, &raft) => None,
        };
    }
}

/// Returns the time since a quorum acknowledged this leader. `None` if this node is not the leader, or that time is so
/// long that it counts as an outage.
fn quorum_ack_age(context: &Context, raft: &RaftHandle) -> Option<Duration> {
    let is_recent = |age: &Duration| *age <= context.timing.election_timeout_min;
    context.silence().filter(|age| is_recent(age) && context.leads(raft))
}

/// Waits until this node no longer leads `term` with a quorum. Returns the time to which the lease clock must be rewound
/// if the quorum returns, or `None` if there is nothing to rewind.
async fn wait_for_outage(context: &Context, raft: &RaftHandle, term: u64) -> Option<u64> {
    if context.is_eventual() {
        return std::future::pending().await;
    }
    let mut acknowledged_ms = None;
    while let Some(age) = quorum_ack_age(context, raft).filter(|_| raft.term() == term) {
        let state = context.reader.snapshot().observed_at(context.log_ms());
        // Without leases there are no ticks, so the lease clock says nothing about the present.
        let is_ticking = state.level() >= OUTAGE_LEVEL && state.lease_count() > 0;
        acknowledged_ms = match state.lease_clock_ms() {
            Ok(now_ms) if is_ticking => {
                acknowledged_ms.max(Some(now_ms.saturating_sub(age.as_millis() as u64)))
            }
            _ => None,
        };
        drop(state);
        context.next_tick(POLL_INTERVAL).await;
    }
    acknowledged_ms
}

/// Expires what is due and advances the lease clock, beginning with the grace period, until this node no longer leads.
async fn expire_as_leader(context: &Context, raft: &Arc<RaftHandle>) {
    let started = Instant::now();
    let mut applied = context.applied.clone();
    while is_running(context, raft) && context.leads(raft) {
        let is_new_leader = started.elapsed() < GRACE;
        applied.borrow_and_update();
        while let Some(expire) = due_expiry(context, raft, is_new_leader) {
            let attempt = submit(context, raft, expire, EXPIRE_TIMEOUT).await;
            let Attempt::Done(Outcome::Expired { keys, leases, .. }) = attempt else { break };
            context.metrics.expired_keys.inc_by(keys);
            context.metrics.expired_leases.inc_by(leases);
        }
        if needs_tick(context, is_new_leader) {
            submit(context, raft, Operation::Tick, context.timing.leader_lease()).await;
        }
        let is_idle =
            context.is_eventual() && !is_due(context, IDLE_POLL_INTERVAL.as_millis() as u64);
        next_poll(context, &mut applied, is_idle).await;
    }
}

/// Returns the operation that removes what may expire now, if anything may.
fn due_expiry(context: &Context, raft: &RaftHandle, is_new_leader: bool) -> Option<Operation> {
    let ack_age = quorum_ack_age(context, raft)?;
    if is_new_leader && !has_overdue_lease(context) {
        return None;
    }
    let grace = if is_new_leader { GRACE } else { ack_age };
    let grace_ms = if context.level() >= OUTAGE_LEVEL { grace.as_millis() as u64 } else { 0 };
    let expire =
        if grace_ms == 0 { Operation::Expire } else { Operation::ExpireWithGrace { grace_ms } };
    has_passed(context, |state| state.next_deadline_with_grace_ms(grace_ms)).then_some(expire)
}

async fn next_poll(context: &Context, applied: &mut watch::Receiver<u64>, is_idle: bool) {
    if is_idle {
        tokio::select! {
            biased;
            _ = applied.changed() => {}
            () = context.next_tick(IDLE_POLL_INTERVAL) => return,
        }
    }
    context.next_tick(POLL_INTERVAL).await;
}

async fn submit(
    context: &Context,
    raft: &RaftHandle,
    operation: Operation,
    timeout: Duration,
) -> Attempt {
    let write = Write { operation, request_id: None, timeout, forward: false, trace: None };
    propose(context, raft, &write, Instant::now() + timeout).await
}

/// Returns whether the lease clock needs an entry to advance. A new leader proposes a tick at every poll, so that the
/// clock advances even during short terms.
fn needs_tick(context: &Context, is_new_leader: bool) -> bool {
    let state = context.reader.snapshot();
    let is_idle = || context.log_ms().saturating_sub(state.clock_ms()) >= LEASE_TICK_MS;
    state.level() >= LEASE_CLOCK_LEVEL && state.lease_count() > 0 && (is_new_leader || is_idle())
}

/// Returns whether a deadline has passed or will pass within `ahead_ms`.
fn is_due(context: &Context, ahead_ms: u64) -> bool {
    has_passed(context, |state| Ok(state.next_deadline_ms()?.map(|ms| ms.saturating_sub(ahead_ms))))
}

/// Returns whether a lease is overdue by at least [`GRACE`] on the lease clock, which does not count time without a
/// leader.
fn has_overdue_lease(context: &Context) -> bool {
    let overdue_ms = |deadline_ms: u64| deadline_ms.saturating_add(GRACE.as_millis() as u64);
    context.level() >= LEASE_CLOCK_LEVEL
        && has_passed(context, |state| Ok(state.next_lease_deadline_ms()?.map(overdue_ms)))
}

/// Returns whether the log clock has reached the time that `read_ms` finds in the current state.
fn has_passed(
    context: &Context,
    read_ms: impl FnOnce(&KvSnapshot) -> Result<Option<u64>, StorageError>,
) -> bool {
    let state = context.reader.snapshot();
    let now_ms = context.log_ms().max(state.clock_ms());
    match read_ms(&state.observed_at(now_ms)) {
        Ok(time_ms) => time_ms.is_some_and(|time_ms| time_ms <= now_ms),
        Err(error) => {
            (context.on_fatal)(format!("failed to read the deadline index: {error}"));
            false
        }
    }
}
