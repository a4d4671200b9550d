//! The write path: propose locally on the leader, otherwise forward to the leader, and retry while that is safe.
//!
//! A write is retried if it was certainly not applied, if it carries a request id, which the state machine applies
//! once, or if it only renews leases. If the response to any other write is lost, this node's own log shows whether it
//! was applied (`super::tracker`). Only if that fails too is the result [`RequestError::OutcomeUnknown`].

mod forward;
mod forwarded;
pub(super) mod probe;
mod withdrawal;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use self::forward::forward;
pub(super) use self::forwarded::{Source, serve};
use super::batching::propose::RaftHandle;
use super::context::Context;
use super::tracker::ProposalTag;
use crate::actors::admission::Path;
use crate::actors::messages::{
    Destination, Origin, RequestError, Write, WritePhases, request_id_for_log,
};
use crate::metrics::InFlight;
use crate::types::{Command, OLDEST_LIVE_LEVEL, Operation, Outcome};

const NO_LEADER: &str = "an election is in progress, or no quorum is reachable";

/// The result of one attempt.
pub enum Attempt {
    Done(Outcome),
    /// No leader accepted the write, so it was not applied.
    NotTaken {
        reason: String,
    },
    /// The write was proposed or sent, but no outcome was received.
    Unknown {
        reason: String,
    },
    /// The write was rejected, and a retry would not help.
    Refused(RequestError),
}

impl Attempt {
    /// Returns the result of a write that was not applied because its leader's term has ended.
    pub(crate) fn leadership_changing() -> Attempt {
        Attempt::NotTaken { reason: "leadership is changing".into() }
    }
}

/// Executes a client write, with retries, within its timeout.
pub async fn write(
    context: &Context,
    mut origin: Origin,
    write: &Write,
) -> Result<Outcome, RequestError> {
    let started = Instant::now();
    let deadline = started + write.timeout;
    // While no leader has accepted the write, an early and certain "not applied" is more useful than waiting out the
    // timeout.
    let retry_deadline = |since: Instant| deadline.min(since + context.timing.no_leader_timeout());
    let repeatable = is_repeatable(write);
    // Once an attempt may have been applied, the outcome stays unknown even if later attempts are refused.
    let mut unknown_reason: Option<String> = None;
    let mut first_failure = None;
    loop {
        let attempted = match context.raft() {
            Ok(raft) => attempt(context, &raft, &mut origin, write, deadline).await,
            Err(RequestError::NoLeader { reason }) => Attempt::NotTaken { reason },
            Err(error) => Attempt::Refused(error),
        };
        let failure = match attempted {
            // The state machine checks the authorization before the request id, so this says nothing about the earlier attempt.
            Attempt::Done(Outcome::Outdated)
                if write.request_id.is_some()
                    && let Some(reason) = &unknown_reason =>
            {
                return Err(RequestError::OutcomeUnknown { reason: reason.clone() });
            }
            Attempt::Done(outcome) => return Ok(outcome),
            Attempt::Unknown { reason } => {
                let reason = unknown_reason.insert(reason).clone();
                if !repeatable {
                    return Err(RequestError::OutcomeUnknown { reason });
                }
                None
            }
            Attempt::NotTaken { reason } => Some((RequestError::NoLeader { reason }, true)),
            Attempt::Refused(error) => Some((error, false)),
        };
        let should_retry = failure.as_ref().is_none_or(|(_, should_retry)| *should_retry);
        if should_retry {
            let why = failure.as_ref().map(|(error, _)| error.to_string());
            let why = why.or_else(|| unknown_reason.clone()).unwrap_or_default();
            log::debug!("retrying a write: {why} request_id={}", request_id_for_log(&write.trace));
        }
        // The first retry needs no pause: if the leader failed, the attempt ended only once a new leader was known.
        let now = Instant::now();
        let is_immediate = first_failure.is_none() && unknown_reason.is_none() && now < deadline;
        let failing_since = *first_failure.get_or_insert(now);
        let until = if unknown_reason.is_some() { deadline } else { retry_deadline(failing_since) };
        if !(should_retry && !origin.is_gone() && (is_immediate || context.pause(until).await)) {
            return Err(match (unknown_reason, failure) {
                (Some(reason), _) => RequestError::OutcomeUnknown { reason },
                (None, Some((error, _))) => error,
                (None, None) => RequestError::TimedOut { waiting_for: "a leader".into() },
            });
        }
    }
}

/// Returns whether a write may be sent again after an attempt whose outcome is unknown.
fn is_repeatable(write: &Write) -> bool {
    write.request_id.is_some() || write.operation.is_renewal()
}

async fn attempt(
    context: &Context,
    raft: &RaftHandle,
    origin: &mut Origin,
    write: &Write,
    deadline: Instant,
) -> Attempt {
    if context.leads(raft) {
        return propose(context, raft, write, None, deadline).await;
    }
    // A leader of the previous release would accept a write that the cluster's level does not allow.
    if let Some(reason) = context.outdated_level() {
        return Attempt::NotTaken { reason };
    }
    match context.leader(raft) {
        None => Attempt::NotTaken { reason: NO_LEADER.into() },
        // This node was elected just after the check above.
        Some((leader, _)) if leader == context.own_id() => Attempt::leadership_changing(),
        Some((_, node)) if !write.forward => Attempt::Refused(RequestError::NotLeader {
            leader_name: node.name,
            leader_raft: node.raft_addr,
            leader_http: node.http_addr,
        }),
        // Boxed, so that the forwarding state does not enlarge the future of every write on the leader.
        Some((leader, node)) => {
            Box::pin(forward(context, raft, leader, &node, origin, write, deadline)).await
        }
    }
}

impl Context {
    /// Proposes an operation of this node, if it is the leader, and waits for the outcome.
    pub(super) async fn submit(
        &self,
        raft: &Arc<RaftHandle>,
        operation: Operation,
        timeout: Duration,
    ) -> Attempt {
        let write = Write::internal(operation, timeout, false);
        propose(self, raft, &write, None, Instant::now() + timeout).await
    }

    /// Proposes operations of this leader in their order, ahead of every write that has had to wait for it. If the store's level is
    /// outdated, its rise precedes them in the log.
    pub(super) async fn submit_first(
        &self,
        raft: &RaftHandle,
        operations: impl Iterator<Item = Operation>,
        timeout: Duration,
    ) {
        let raise = self.outdated_level().map(|_| Operation::Raise { level: OLDEST_LIVE_LEVEL });
        let deadline = Instant::now() + timeout;
        join_all(raise.into_iter().chain(operations).map(async |operation| {
            append(self, raft, &Write::internal(operation, timeout, false), None, deadline).await
        }))
        .await;
    }
}

/// Proposes a write on this node, which believes that it is the leader.
async fn propose(
    context: &Context,
    raft: &RaftHandle,
    write: &Write,
    tag: Option<ProposalTag>,
    deadline: Instant,
) -> Attempt {
    if !matches!(write.operation, Operation::Raise { .. })
        && let Some(reason) = context.outdated_level()
    {
        return Attempt::NotTaken { reason };
    }
    append(context, raft, write, tag, deadline).await
}

/// Appends a write to this leader's log, whatever the store's level is, and waits for the outcome.
async fn append(
    context: &Context,
    raft: &RaftHandle,
    write: &Write,
    tag: Option<ProposalTag>,
    deadline: Instant,
) -> Attempt {
    context.write_queue.set_destination(Destination::OwnLog);
    let has_alarm = context.etcd.borrow().has_no_space();
    if let Some(refusal) = context.space.refuses(&write.operation, has_alarm) {
        return Attempt::Refused(refusal);
    }
    let Some(time_ms) = context.log_clock.synchronized_ms() else {
        return Attempt::NotTaken {
            reason: "the leader has just started and is still synchronizing its clock".into(),
        };
    };
    let (request_id, operation) = (write.request_id.clone(), write.operation.clone());
    let command = Command { time_ms, request_id, operation };
    #[cfg(feature = "planted-bugs")]
    let command = super::planted::alter_command(context, command);
    let proposed = Instant::now();
    let _pending = InFlight::new(&context.metrics.proposals_pending);
    let queue = &context.write_queue;
    let transit = queue.begin_transit(&write.operation, || {
        let round_trip = context.peers.longest_round_trip(&context.timing);
        Path { latency: queue.commit_latency(), round_trip }
    });
    let attempt = raft.propose(command, tag, deadline).await;
    let elapsed = proposed.elapsed();
    if elapsed >= WritePhases::MIN_TIME {
        raft.phases_since(proposed).report();
    }
    if let Attempt::Done(_) = attempt {
        if let Some(transit) = transit {
            transit.note_applied();
        }
        context.metrics.commit.observe(elapsed);
    } else {
        context.metrics.proposals_failed.inc();
    }
    attempt
}

/// Returns the timeout for a forwarded request. It is shorter, to leave time for the response to arrive.
pub fn inner_timeout(timeout: Duration) -> Duration {
    timeout * 9 / 10
}
