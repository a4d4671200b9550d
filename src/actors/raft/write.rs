//! The write path: propose locally on the leader, otherwise forward to the leader, and retry while that is safe.
//!
//! A write is retried if it was certainly not applied, if it carries a request id, which the state machine applies
//! once, or if it only renews leases. If the response to any other write is lost, this node's own log shows whether it
//! was applied (`super::tracker`). Only if that fails too is the result [`RequestError::OutcomeUnknown`].

mod forwarded;

use std::future::pending;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

pub(super) use self::forwarded::{Source, serve_from};
use super::batching::propose::RaftHandle;
use super::context::Context;
use super::leadership::unless_replaced;
use super::read::read;
use super::replication::peers::{Lane, PeerError};
use super::rpc::{Request, Response};
use super::tracker::{ProposalTag, Resolution, TrackedProposal};
use super::types::PeerNode;
use crate::actors::messages::{
    Consistency, Destination, Origin, Read, RequestError, Write, request_id_for_log,
};
use crate::codec::CodecError;
use crate::metrics::InFlight;
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::{Command, FIRST_LEVEL, Level, NodeId, Outcome, since};

/// The time in which a leader normally raises the protocol level after the last member was upgraded.
const LEVEL_RAISE_WAIT: Duration = Duration::from_millis(500);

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
pub async fn write(context: &Context, write: &Write) -> Result<Outcome, RequestError> {
    write_from(context, Origin::default(), write).await
}

/// Like [`write()`], for a write of a known client.
pub(super) async fn write_from(
    context: &Context,
    mut origin: Origin,
    write: &Write,
) -> Result<Outcome, RequestError> {
    let started = Instant::now();
    let deadline = started + write.timeout;
    // While no leader has accepted the write, an early and certain "not applied" is more useful than waiting out the
    // timeout.
    let retry_deadline = |since: Instant| deadline.min(since + context.timing.no_leader_timeout());
    let level = write.operation.level();
    if level > FIRST_LEVEL && context.level() < level {
        Box::pin(require_level(context, level, "this write", deadline)).await?;
    }
    if let Some(id) = write.request_id.as_ref().filter(|id| context.level() < id.level()) {
        let feature = "an Idempotency-Key other than <client>:<sequence>";
        Box::pin(require_level(context, id.level(), feature, deadline)).await?;
    }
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
        if !(should_retry && (is_immediate || context.pause(until).await)) {
            return Err(match (unknown_reason, failure) {
                (Some(reason), _) => RequestError::OutcomeUnknown { reason },
                (None, Some((error, _))) => error,
                (None, None) => RequestError::TimedOut { waiting_for: "a leader".into() },
            });
        }
    }
}

/// Waits briefly for the protocol level that a write needs, since a new or just upgraded cluster is about to reach it.
///
/// # Errors
/// Refuses the write permanently only after catching up with the leader. Until then this node may not know the level of its
/// cluster, so the error is retryable, as for any other write.
async fn require_level(
    context: &Context,
    level: Level,
    feature: &str,
    deadline: Instant,
) -> Result<(), RequestError> {
    let has_leader = || context.raft().is_ok_and(|raft| context.leader(&raft).is_some());
    // Clients have a fallback for `ttl=keep`, and a wait would slow down each of their updates during an upgrade.
    let raise_wait = if level == since::KEEP_EXPIRY { Duration::ZERO } else { LEVEL_RAISE_WAIT };
    let mut until = deadline.min(Instant::now() + context.timing.no_leader_timeout());
    while context.level() < level {
        if has_leader() && context.level() > FIRST_LEVEL {
            until = until.min(Instant::now() + raise_wait);
        }
        if !context.pause(until).await {
            break;
        }
    }
    if context.level() < level {
        context.raft()?;
        if !has_leader() {
            return Err(RequestError::NoLeader { reason: NO_LEADER.into() });
        }
        let timeout = deadline.saturating_duration_since(Instant::now()).max(LEVEL_RAISE_WAIT);
        read(context, Read { consistency: Consistency::Linearizable, timeout, forward: true })
            .await?;
    }
    if context.level() >= level {
        return Ok(());
    }
    let detail = format!(
        "some members run an older release that does not support {feature}; upgrade all members first"
    );
    Err(RequestError::Refused { detail })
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
        return propose_tagged(context, raft, write, None, deadline).await;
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

/// Proposes a write on this node, which believes that it is the leader.
pub async fn propose(
    context: &Context,
    raft: &RaftHandle,
    write: &Write,
    deadline: Instant,
) -> Attempt {
    propose_tagged(context, raft, write, None, deadline).await
}

async fn propose_tagged(
    context: &Context,
    raft: &RaftHandle,
    write: &Write,
    tag: Option<ProposalTag>,
    deadline: Instant,
) -> Attempt {
    context.peers.write_queue.set_destination(Destination::OwnLog);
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
    let attempt = raft.propose_tagged(command, tag, deadline).await;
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
    origin: &mut Origin,
    write: &Write,
    deadline: Instant,
) -> Attempt {
    let destination = if context.level() >= since::CLIENT_CONNECTIONS {
        Destination::FairLeader
    } else {
        Destination::OlderLeader
    };
    context.peers.write_queue.set_destination(destination);
    let tracked = if is_repeatable(write) { None } else { raft.track() };
    let tag = tracked.as_ref().map(|tracked| tracked.tag);
    let number = context.peers.write_queue.withdrawals.next_number();
    let request = request_for(context, origin, number, write, tag, deadline);
    let may_abandon = tag.is_some() || is_repeatable(write);
    let withdraw = async {
        origin.until_gone().await;
        let timeout = deadline.saturating_duration_since(Instant::now());
        let withdrawal = Request::Withdraw { number };
        // The response to the write tells whether this was in time.
        let _ = context.peers.ask(leader, node, Lane::Forward, &withdrawal, timeout).await;
        pending().await
    };
    // A renewal that has arrived in time must count, although its caller has timed out.
    let may_withdraw =
        matches!(request, Request::ClientWrite { .. }) && !write.operation.is_renewal();
    let attempt = tokio::select! {
        biased;
        attempt = send(context, raft, leader, node, &request, may_abandon, deadline) => attempt,
        never = withdraw, if may_withdraw => never,
    };
    match (attempt, tracked) {
        (Attempt::Unknown { reason }, Some(tracked)) => {
            match resolve(context, raft, tracked, deadline).await {
                Resolution::Applied(mut outcomes) => {
                    outcomes.pop().map_or(Attempt::Unknown { reason }, Attempt::Done)
                }
                Resolution::Lost => Attempt::NotTaken { reason },
                Resolution::Unknown => Attempt::Unknown { reason },
            }
        }
        (attempt, _) => attempt,
    }
}

/// Waits for this node's log to show what became of a forwarded write that got no response.
///
/// If only the connection has failed, the term does not end, and a write that never reached the leader stays
/// unresolved. The wait therefore ends early if the leader is still in contact an election timeout later.
async fn resolve(
    context: &Context,
    raft: &RaftHandle,
    mut tracked: TrackedProposal,
    deadline: Instant,
) -> Resolution {
    if planted(PlantedBug::LostResponseMeansLostWrite) {
        return Resolution::Lost;
    }
    let timing = &context.timing;
    let deadline = deadline.min(Instant::now() + timing.no_leader_timeout());
    loop {
        let next_check = deadline.min(Instant::now() + timing.election_timeout_max);
        if let Ok(resolution) = timeout_at(next_check, tracked.resolution()).await {
            return resolution;
        }
        let silence = context.freshness.time_since_contact();
        let is_in_contact = silence.is_some_and(|silence| silence < timing.election_timeout_min);
        if next_check == deadline || is_in_contact && raft.term() == tracked.tag.term {
            return Resolution::Unknown;
        }
    }
}

/// Returns the request that forwards a write, in the newest form that the cluster's protocol level allows.
fn request_for(
    context: &Context,
    origin: &Origin,
    number: u64,
    write: &Write,
    tag: Option<ProposalTag>,
    deadline: Instant,
) -> Request {
    let timeout = deadline.saturating_duration_since(Instant::now());
    let timeout_ms = inner_timeout(timeout).as_millis() as u64;
    let (operation, request_id, trace) =
        (write.operation.clone(), write.request_id.clone(), write.trace.clone());
    match tag {
        _ if context.level() >= since::CLIENT_CONNECTIONS => {
            let (tracking, connection) = (tag.map(|tag| (tag.id, tag.term)), origin.connection.0);
            Request::ClientWrite {
                operation,
                request_id,
                tracking,
                connection,
                number,
                timeout_ms,
                trace,
            }
        }
        Some(ProposalTag { id, term }) => {
            Request::TrackedWrite { operation, id, term, timeout_ms, trace }
        }
        None => Request::Write { operation, request_id, timeout_ms, trace },
    }
}

/// Sends a write to the leader and waits for the response. `may_abandon` is whether its outcome can be learned without one.
async fn send(
    context: &Context,
    raft: &RaftHandle,
    leader: NodeId,
    node: &PeerNode,
    request: &Request,
    may_abandon: bool,
    deadline: Instant,
) -> Attempt {
    let timeout = deadline.saturating_duration_since(Instant::now());
    // Connecting to a dead machine hangs instead of failing, and a new leader may be elected in the meantime.
    let send_within = Some(context.timing.heartbeat_interval);
    let response =
        context.peers.ask_soon(leader, node, Lane::Forward, request, send_within, timeout);
    match unless_replaced(context, raft, leader, may_abandon, response).await {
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
    serve_from(context, Source::default(), write, from).await
}
