//! Fast failover: a leader that has failed ([`super::detector`]) is replaced without waiting for the election timeout.
//!
//! ```text
//! 1. Each surviving voter detects that the leader has exited, hangs or is unreachable.
//! 2. It queries the other voters for whether they see the failure too, and for their last log id.
//! 3. If a majority agrees, the one with the most up-to-date log campaigns. A working disk with space, then the lowest id,
//!    breaks ties.
//! 4. A voter grants its vote only if it has detected the failure too.
//! ```
//!
//! Raft's safety rules are unchanged, so a false positive can cost an election but never a write. However, the election
//! timeout does not only keep leadership stable: lease reads rely on it too. Candidates and voters therefore wait until
//! any read lease of the old leader has expired, unless that leader has confirmed that it serves no lease reads. From
//! the end of that wait until the vote is decided, they reject the old leader's messages, so that it cannot renew its
//! lease.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::detector::{Detector, FollowedLeader};
use super::failure_tracker::IgnoreGuard;
use super::fitness::Fitness;
use super::standby::keep_connections_open;
use crate::actors::messages::RequestError;
use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::observer::{self, DelayPoint};
use crate::actors::raft::replication::peers::Lane;
use crate::actors::raft::rpc::{Request, Response};
use crate::actors::raft::types::{Metrics, TypeConfig, Vote};
use crate::actors::raft::voters::Voters;
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::{LogId, NodeId};

/// The time that a node waits to detect the failure itself before it responds to a query or a vote request, on a
/// network without delay. See [`detection_timeout`].
const BASE_DETECTION_TIMEOUT: Duration = Duration::from_millis(50);

/// The number of takeover attempts per failure. Each waits up to [`detection_timeout`] for an election. Also the number
/// of times that a node waits for the old leader's read lease to expire.
const MAX_ATTEMPTS: usize = 8;

/// Replaces failed leaders until this Raft instance stops.
pub(crate) async fn run(context: Arc<Context>, raft: Arc<RaftHandle>) {
    if context.is_eventual() {
        return;
    }
    tokio::select! {
        biased;
        () = keep_connections_open(&context, &raft) => {}
        () = replace_failed_leaders(&context, &raft) => {}
    }
}

async fn replace_failed_leaders(context: &Arc<Context>, raft: &Arc<RaftHandle>) {
    let query = |followed: &FollowedLeader| start_choosing_successor(context, followed);
    while let Some((FollowedLeader { leader, metrics_before }, signal, early_choice)) =
        Detector::new(context, raft).next_failure(query).await
    {
        log::info!("leader {} has failed: {signal}", leader_name(&metrics_before, leader));
        context.failure_tracker.note_failed(leader, signal);
        let successor = match early_choice {
            Some(choice) => choice.await.ok().flatten(),
            None => None,
        };
        run_takeover(context, raft, leader, &metrics_before, successor).await;
    }
}

/// Queries the other voters while the leader's port is still being probed, which saves half a round trip.
fn start_choosing_successor(
    context: &Arc<Context>,
    followed: &FollowedLeader,
) -> oneshot::Receiver<Option<NodeId>> {
    let (sender, choice) = oneshot::channel();
    let (shared, leader) = (context.clone(), followed.leader);
    let metrics = followed.metrics_before.clone();
    context.peers.dialer().spawner.spawn(async move {
        // The receiver is gone if the leader turned out to be alive.
        let _ = sender.send(choose_successor(&shared, leader, &metrics).await);
    });
    choice
}

/// Returns the round-trip time to the most distant voter.
fn slowest_round_trip(context: &Context) -> Duration {
    let Some(raft) = context.raft.load_full() else { return Duration::ZERO };
    raft.voter_ids()
        .map(|id| context.peers.round_trip(id, &context.timing))
        .max()
        .unwrap_or_default()
}

/// Returns how long to wait for this node or another to detect a failure. That takes one and a half round trips to the
/// leader: half for its connections to close, and one for the probe.
fn detection_timeout(context: &Context) -> Duration {
    BASE_DETECTION_TIMEOUT + 2 * slowest_round_trip(context)
}

fn leader_name(metrics: &Metrics, leader: NodeId) -> &str {
    metrics.membership_config.get_node(&leader).map_or("(name unknown)", |node| &node.name)
}

/// Queries each voter for whether it serves lease reads as leader, which also opens a connection to it. Should be
/// called as soon as another node becomes the leader.
pub(crate) async fn query_voter_leases(context: Arc<Context>, metrics: Metrics) {
    if metrics.current_leader.is_none_or(|leader| leader == metrics.id) {
        return;
    }
    let membership = &metrics.membership_config;
    let limit = context.timing.election_timeout_max;
    let requests = membership.voter_ids().filter(|id| *id != metrics.id).map(async |id| {
        let node = membership.get_node(&id)?;
        let response = context.peers.ask(id, node, Lane::Forward, &Request::AskLease, limit).await;
        matches!(response, Ok(Response::Lease { reads: false })).then_some(id)
    });
    let without_lease: Vec<NodeId> = join_all(requests).await.into_iter().flatten().collect();
    if metrics.current_leader.is_some_and(|leader| without_lease.contains(&leader)) {
        context.failure_tracker.note_without_lease(metrics.vote);
    }
}

/// Runs the takeover protocol for a failed leader. The first attempt uses `chosen`, if a successor is already chosen.
async fn run_takeover(
    context: &Context,
    raft: &RaftHandle,
    leader: NodeId,
    metrics_before: &Metrics,
    mut chosen: Option<NodeId>,
) {
    let mut changes = raft.metrics();
    for _ in 0..MAX_ATTEMPTS {
        let successor = match chosen.take() {
            Some(successor) => Some(successor),
            None => choose_successor(context, leader, metrics_before).await,
        };
        let has_vote_changed = changes.borrow_watched().vote != metrics_before.vote;
        if has_vote_changed || !context.failure_tracker.is_known_failed(leader) {
            return;
        }
        // Reject the old leader's messages until the vote changes or this attempt times out.
        let mut _ignoring = None;
        if successor == Some(metrics_before.id) {
            match wait_for_lease_expiry(context, leader, &metrics_before.vote).await {
                Some(ignoring) => _ignoring = Some(ignoring),
                None => return,
            }
            log::info!(
                "starting an election to replace the failed leader {}",
                leader_name(metrics_before, leader)
            );
            context.failure_tracker.note_candidacy(metrics_before.vote.leader_id.term + 1, leader);
            let request = TransferLeaderRequest::new(metrics_before.vote, metrics_before.id, None);
            if !matches!(raft.handle_transfer_leader(request).await, Ok(Ok(()))) {
                return;
            }
        }
        let deadline = Instant::now() + detection_timeout(context);
        while changes.borrow_watched().vote == metrics_before.vote {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if !matches!(timeout(remaining, changes.changed()).await, Ok(Ok(()))) {
                break;
            }
        }
    }
}

/// Returns the voter with the most up-to-date log among those that have detected the failure, if they form a majority.
async fn choose_successor(
    context: &Context,
    leader: NodeId,
    metrics_before: &Metrics,
) -> Option<NodeId> {
    let membership = &metrics_before.membership_config;
    let others = membership.voter_ids().filter(|id| *id != metrics_before.id && *id != leader);
    let limit = 2 * detection_timeout(context);
    let requests = others.map(async |id| {
        let node = membership.get_node(&id)?;
        let request = Request::AskGone { leader };
        match context.peers.ask(id, node, Lane::Forward, &request, limit).await {
            Ok(Response::Gone { last }) => Some((last, true, Reverse(id))),
            Ok(Response::GoneAndFull { last }) => Some((last, false, Reverse(id))),
            _ => None,
        }
    });
    let mut agreeing: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
    agreeing.push((last_log_id(context), !prefers_another(context), Reverse(metrics_before.id)));
    let is_agreed = Voters::of(membership)
        .has_quorum(|voter| agreeing.iter().any(|(.., Reverse(id))| *id == voter));
    agreeing.iter().max().filter(|_| is_agreed).map(|(.., Reverse(id))| *id)
}

/// Returns whether this node is unfit to lead.
fn prefers_another(context: &Context) -> bool {
    Fitness::own(context) < Fitness::Fit
}

fn last_log_id(context: &Context) -> Option<LogId> {
    context.log.load_full()?.state().last
}

/// Waits until the old leader can hold no read lease based on this node's acknowledgement, and returns a guard that
/// rejects its messages from then on. Returns `None` if the leader makes contact again.
async fn wait_for_lease_expiry<'a>(
    context: &'a Context,
    leader: NodeId,
    vote: &Vote,
) -> Option<IgnoreGuard<'a>> {
    let may_serve_lease_reads =
        !context.failure_tracker.is_without_lease(vote) && !planted(PlantedBug::LeaseNotAwaited);
    let remaining = || {
        if !may_serve_lease_reads {
            return Duration::ZERO;
        }
        let since_contact = context.freshness.time_since_contact().unwrap_or(Duration::MAX);
        let promise = context.timing.election_timeout_min.saturating_sub(since_contact);
        promise.max(context.remaining_restart_promise())
    };
    for _ in 0..MAX_ATTEMPTS {
        // Take the guard first, so that every message accepted before it is included in `remaining`.
        let ignoring = context.failure_tracker.ignore(leader);
        let remaining = remaining();
        if remaining.is_zero() {
            let ignoring = context.failure_tracker.is_known_failed(leader).then_some(ignoring)?;
            observer::delay(DelayPoint::Takeover).await;
            return Some(ignoring);
        }
        drop(ignoring);
        sleep(remaining).await;
    }
    None
}

fn leader_not_failed() -> RequestError {
    RequestError::NotReady { reason: "this node does not consider the leader failed".into() }
}

/// Handles [`Request::AskGone`].
pub(crate) async fn handle_failure_query(
    context: &Context,
    leader: NodeId,
) -> Result<Response, RequestError> {
    match context.failure_tracker.wait_until_failed(leader, detection_timeout(context)).await {
        true if prefers_another(context) => {
            Ok(Response::GoneAndFull { last: last_log_id(context) })
        }
        true => Ok(Response::Gone { last: last_log_id(context) }),
        false => Err(leader_not_failed()),
    }
}

/// Handles a takeover vote request. Passes it to Raft only if `leader` is the last leader that this node followed, and
/// this node has also detected its failure.
pub(crate) async fn vote(
    context: &Context,
    leader: NodeId,
    request: VoteRequest<TypeConfig>,
) -> Result<VoteResponse<TypeConfig>, RequestError> {
    let raft = context.raft()?;
    let has_failed =
        context.failure_tracker.wait_until_failed(leader, detection_timeout(context)).await;
    let followed = raft.metrics().borrow_watched().vote;
    let is_next_term = request.vote.leader_id.term == followed.leader_id.term + 1;
    if !has_failed || !is_next_term || followed.leader_id.voted_for != leader {
        return Err(leader_not_failed());
    }
    let _ignoring =
        wait_for_lease_expiry(context, leader, &followed).await.ok_or_else(leader_not_failed)?;
    let voted = raft.vote(request).await;
    voted.map_err(|error| RequestError::NotReady { reason: format!("Raft stopped: {error}") })
}
