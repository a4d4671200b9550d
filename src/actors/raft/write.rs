//! The write path: propose locally on the leader, otherwise forward to the leader, and retry while that is safe.
//!
//! A write is retried if it was certainly not applied, if it carries a request id, which the state machine applies
//! once, or if it only renews leases. In every other case a lost response is [`RequestError::OutcomeUnknown`], and the
//! caller decides.

use std::time::Duration;

use tokio::time::Instant;

use super::batching::propose::RaftHandle;
use super::context::Context;
use super::leadership::unless_replaced;
use super::replication::peers::{Lane, PeerError};
use super::rpc::{Request, Response};
use super::types::PeerNode;
use crate::actors::messages::{RequestError, Write, request_id_for_log};
use crate::codec::CodecError;
use crate::metrics::InFlight;
use crate::types::{Command, FIRST_LEVEL, NodeId, Operation, Outcome};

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

/// Executes a client write, with retries, within its timeout.
pub async fn write(context: &Context, write: &Write) -> Result<Outcome, RequestError> {
    let started = Instant::now();
    let deadline = started + write.timeout;
    // While no leader has accepted the write, an early and certain "not applied" is more useful than waiting out the
    // timeout.
    let retry_deadline = deadline.min(started + context.timing.no_leader_timeout());
    // Wait briefly for the required protocol level: a newly bootstrapped cluster is about to reach it.
    let level = write.operation.level();
    while level > FIRST_LEVEL && context.level() < level {
        if !context.pause(retry_deadline).await {
            let detail = "some members run an older release that does not support this write; upgrade all members first";
            return Err(RequestError::Refused { detail: detail.to_owned() });
        }
    }
    let repeatable = is_repeatable(write);
    // Once an attempt may have been applied, the outcome stays unknown even if later attempts are refused.
    let mut unknown_reason: Option<String> = None;
    loop {
        let attempted = match context.raft() {
            Ok(raft) => attempt(context, &raft, write, deadline).await,
            Err(RequestError::NoLeader { reason }) => Attempt::NotTaken { reason },
            Err(error) => Attempt::Refused(error),
        };
        let failure = match attempted {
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
        let until = if unknown_reason.is_some() { deadline } else { retry_deadline };
        if !should_retry || !context.pause(until).await {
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
    let operation = match &write.operation {
        Operation::Judged(judged) => &judged.operation,
        operation => operation,
    };
    write.request_id.is_some()
        || matches!(
            operation,
            Operation::LeaseKeepAlive { .. } | Operation::LeaseKeepAliveBatch { .. }
        )
}

async fn attempt(
    context: &Context,
    raft: &RaftHandle,
    write: &Write,
    deadline: Instant,
) -> Attempt {
    if context.leads(raft) {
        return propose(context, raft, write, deadline).await;
    }
    match context.leader(raft) {
        None => Attempt::NotTaken {
            reason: "an election is in progress, or no quorum is reachable".into(),
        },
        // This node was elected just after the check above.
        Some((leader, _)) if leader == context.own_id() => {
            Attempt::NotTaken { reason: "leadership is changing".into() }
        }
        Some((_, node)) if !write.forward => Attempt::Refused(RequestError::NotLeader {
            leader_name: node.name,
            leader_raft: node.raft_addr,
            leader_http: node.http_addr,
        }),
        // Boxed, so that the forwarding state does not enlarge the future of every write on the leader.
        Some((leader, node)) => {
            Box::pin(forward(context, raft, leader, &node, write, deadline)).await
        }
    }
}

/// Proposes a write on this node, which believes that it is the leader.
pub async fn propose(
    context: &Context,
    raft: &RaftHandle,
    write: &Write,
    deadline: Instant,
) -> Attempt {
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
    let attempt = raft.propose(command, deadline).await;
    if let Attempt::Done(_) = attempt {
        context.metrics.commit.observe(proposed.elapsed());
    } else {
        context.metrics.proposals_failed.inc();
    }
    attempt
}

async fn forward(
    context: &Context,
    raft: &RaftHandle,
    leader: NodeId,
    node: &PeerNode,
    write: &Write,
    deadline: Instant,
) -> Attempt {
    let timeout = deadline.saturating_duration_since(Instant::now());
    let request = Request::Write {
        operation: write.operation.clone(),
        request_id: write.request_id.clone(),
        timeout_ms: inner_timeout(timeout).as_millis() as u64,
        trace: write.trace.clone(),
    };
    // Connecting to a dead machine hangs instead of failing, and a new leader may be elected in the meantime.
    let send_within = Some(context.timing.heartbeat_interval);
    let response =
        context.peers.ask_soon(leader, node, Lane::Forward, &request, send_within, timeout);
    let repeatable = is_repeatable(write);
    match unless_replaced(context, raft, leader, repeatable, response).await {
        Ok(Response::Written(outcome)) => Attempt::Done(outcome),
        Ok(_) => Attempt::Unknown { reason: PeerError::Mismatch.to_string() },
        Err(PeerError::Failed(RequestError::OutcomeUnknown { reason })) => {
            Attempt::Unknown { reason }
        }
        Err(PeerError::Failed(
            RequestError::NoLeader { reason } | RequestError::NotReady { reason },
        )) => Attempt::NotTaken { reason },
        Err(PeerError::Failed(error)) => Attempt::Refused(error),
        // `TooLarge` can only come from encoding the request, because a response of that size would not fit in a
        // frame. The write was therefore never sent.
        Err(PeerError::Codec(error @ CodecError::TooLarge { .. })) => {
            Attempt::Refused(RequestError::Refused { detail: error.to_string() })
        }
        Err(error) if error.surely_unsent() => Attempt::NotTaken { reason: error.to_string() },
        Err(error) => Attempt::Unknown { reason: error.to_string() },
    }
}

/// Returns the timeout for a forwarded request. It is shorter, to leave time for the response to arrive.
pub fn inner_timeout(timeout: Duration) -> Duration {
    timeout * 9 / 10
}

/// Handles a write forwarded by a peer. It is proposed here or refused, never forwarded again.
pub async fn serve(context: &Context, write: Write, from: &str) -> Result<Response, RequestError> {
    let started = Instant::now();
    let served = propose_forwarded(context, &write).await;
    if log::log_enabled!(log::Level::Debug) {
        let result = match &served {
            Ok(_) => "was applied".to_owned(),
            Err(error) => format!("failed: {error}"),
        };
        log::debug!(
            "write forwarded by {from} {result} request_id={} ms={}",
            request_id_for_log(&write.trace),
            started.elapsed().as_millis()
        );
    }
    served
}

async fn propose_forwarded(context: &Context, write: &Write) -> Result<Response, RequestError> {
    let raft = context.raft()?;
    let deadline = Instant::now() + write.timeout;
    if !context.leads(&raft) {
        return Err(RequestError::NoLeader {
            reason: "the contacted node is not the leader".into(),
        });
    }
    match propose(context, &raft, write, deadline).await {
        Attempt::Done(outcome) => Ok(Response::Written(outcome)),
        Attempt::NotTaken { reason } => Err(RequestError::NoLeader { reason }),
        Attempt::Unknown { reason } => Err(RequestError::OutcomeUnknown { reason }),
        Attempt::Refused(error) => Err(error),
    }
}
