//! Expiry: while this node leads, it proposes the removal of expired records and leases, and keeps the lease clock running.
//!
//! The modules `deadlines` and `lease_clock` in `storage::kv` define what has expired. This task only decides when to
//! propose: it polls the earliest deadline, at a cost that does not depend on the number of deadlines. A stale or
//! repeated proposal cannot remove anything early, because the state machine decides by the log clock
//! ([`super::clock`]).
//!
//! A new leader waits for [`GRACE`] before it expires anything, so that clients can reconnect and renew first. The wait
//! is skipped once a lease is overdue by that much on the lease clock; otherwise frequent elections would keep the
//! lease alive indefinitely.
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
use crate::types::{LEASE_CLOCK_LEVEL, LEASE_TICK_MS, Operation, Outcome};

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
    let mut leader_since = None;
    let (mut applied, mut is_idle) = (context.applied.clone(), false);
    loop {
        next_poll(&context, &mut applied, std::mem::take(&mut is_idle)).await;
        if !is_running(&context, &raft) {
            return;
        }
        if !context.leads(&raft) {
            leader_since = None;
            continue;
        }
        let is_new_leader = leader_since.get_or_insert_with(Instant::now).elapsed() < GRACE;
        applied.borrow_and_update();
        let has_work =
            || if is_new_leader { has_overdue_lease(&context) } else { is_due(&context, 0) };
        while context.leads(&raft) && has_work() {
            let attempt = submit(&context, &raft, Operation::Expire, EXPIRE_TIMEOUT).await;
            let Attempt::Done(Outcome::Expired { keys, leases, .. }) = attempt else { break };
            context.metrics.expired_keys.inc_by(keys);
            context.metrics.expired_leases.inc_by(leases);
        }
        if needs_tick(&context, is_new_leader) {
            // Wait no longer than the leader lease, or this loop could miss a temporary loss of the quorum.
            submit(&context, &raft, Operation::Tick, context.timing.leader_lease()).await;
        }
        is_idle = context.is_eventual() && !is_due(&context, IDLE_POLL_INTERVAL.as_millis() as u64);
    }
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
