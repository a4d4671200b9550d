//! A leader that is gone ([`super::signs`]) is replaced at once, without the usual election's wait.
//!
//! ```text
//! 1. its process has ended, or its machine is silent           each survivor sees that for itself
//! 2. "is it gone for you, too, and where does your log end?"   to all other voters
//! 3. a majority of the voters says so: who has the longest log stands for election, of several the one with the lowest id
//! 4. a voter votes, if the leader is gone for it, too
//! ```
//!
//! Raft's own rules stay as they are, so a wrong guess can cost an election and no write. What an election timeout protects
//! beside quiet is reads by the leader's lease. So who stands and who votes waits until no such lease can hold, unless the
//! leader has said that it reads by none; and from then on until the vote is decided it does not listen to that leader.
//!
//! The usual election replaces a leader whose port accepts connections: one that hangs, one behind a proxy, and one that was started
//! again before anybody looked.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use tokio::time::{Instant, sleep, timeout};

use super::departures::Ignoring;
use super::signs::{self, Followed};
use crate::actors::messages::RequestError;
use crate::actors::raft::batching::propose::Running;
use crate::actors::raft::context::Context;
use crate::actors::raft::replication::peers::Lane;
use crate::actors::raft::rpc::{Request, Response};
use crate::actors::raft::types::{Metrics, TypeConfig, Vote};
use crate::actors::raft::watch::is_running;
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::{Level, LogId, NodeId};

/// The level from which on members understand these questions.
const LEVEL: Level = 7;

/// How long somebody who is asked, or who votes, waits until it sees the same.
const PATIENCE: Duration = Duration::from_millis(50);

/// How often a node asks for the same leader, and for how long it waits each time until somebody leads.
const ROUNDS: usize = 8;

/// How often the others are asked something, so that there is a connection when it matters; sooner at first, since they may
/// not have been of one level before.
const GREET_EVERY: Duration = Duration::from_secs(30);
const GREET_FIRST: Duration = Duration::from_millis(500);

/// Replaces leaders that are gone, until this Raft ends.
pub async fn follow(context: Arc<Context>, raft: Arc<Running>) {
    if context.is_eventual() {
        return;
    }
    tokio::select! {
        biased;
        () = keep_greeting(&context, &raft) => {}
        () = keep_replacing(&context, &raft) => {}
    }
}

async fn keep_replacing(context: &Context, raft: &Arc<Running>) {
    while let Some((Followed { leader, then }, sign)) = signs::next(context, raft).await {
        if context.level() >= LEVEL {
            log::info!("{} {sign}", name(&then, leader));
            context.departures.note_gone(leader, sign);
            replace(context, raft, leader, &then).await;
        }
    }
}

async fn keep_greeting(context: &Arc<Context>, raft: &Arc<Running>) {
    let mut pause = GREET_FIRST;
    loop {
        sleep(pause).await;
        if !is_running(context, raft) {
            return;
        }
        let metrics = raft.metrics().borrow_watched().clone();
        greet(context.clone(), metrics).await;
        pause = (2 * pause).min(GREET_EVERY);
    }
}

fn name(metrics: &Metrics, leader: NodeId) -> &str {
    metrics.membership_config.get_node(&leader).map_or("the leader", |node| &node.name)
}

/// Asks each voter whether it answers reads by its lease when it leads, and so is connected with it. To be done as soon as
/// another one leads.
pub async fn greet(context: Arc<Context>, metrics: Metrics) {
    if context.level() < LEVEL || metrics.current_leader.is_none_or(|leader| leader == metrics.id) {
        return;
    }
    let membership = &metrics.membership_config;
    let limit = context.timing.election_timeout_max;
    let asks = membership.voter_ids().filter(|id| *id != metrics.id).map(async |id| {
        let node = membership.get_node(&id)?;
        let asked = context.peers.ask(id, node, Lane::Forward, &Request::AskLease, limit).await;
        matches!(asked, Ok(Response::Lease { reads: false })).then_some(id)
    });
    let without: Vec<NodeId> = join_all(asks).await.into_iter().flatten().collect();
    if metrics.current_leader.is_some_and(|leader| without.contains(&leader)) {
        context.departures.note_without_lease(metrics.vote);
    }
}

/// Sees to it that somebody leads in place of a leader that is gone.
async fn replace(context: &Context, raft: &Running, leader: NodeId, then: &Metrics) {
    let mut changes = raft.metrics();
    for _ in 0..ROUNDS {
        let successor = successor(context, leader, then).await;
        let is_news = changes.borrow_watched().vote != then.vote;
        if is_news || !context.departures.is_gone(leader) {
            return;
        }
        // Nobody listens to it until somebody leads, or this takes too long.
        let mut _ignoring = None;
        if successor == Some(then.id) {
            match quiet(context, leader, &then.vote).await {
                Some(ignoring) => _ignoring = Some(ignoring),
                None => return,
            }
            log::info!("this node stands for election in the place of {}", name(then, leader));
            context.departures.stand(then.vote.leader_id.term + 1, leader);
            let request = TransferLeaderRequest::new(then.vote, then.id, None);
            if !matches!(raft.handle_transfer_leader(request).await, Ok(Ok(()))) {
                return;
            }
        }
        let deadline = Instant::now() + PATIENCE;
        while changes.borrow_watched().vote == then.vote {
            let left = deadline.saturating_duration_since(Instant::now());
            if !matches!(timeout(left, changes.changed()).await, Ok(Ok(()))) {
                break;
            }
        }
    }
}

/// Who is to lead next: of a majority of the voters for which the leader is gone, the one with the longest log.
async fn successor(context: &Context, leader: NodeId, then: &Metrics) -> Option<NodeId> {
    let membership = &then.membership_config;
    let others = membership.voter_ids().filter(|id| *id != then.id && *id != leader);
    let asks = others.map(async |id| {
        let node = membership.get_node(&id)?;
        let request = Request::AskGone { leader };
        match context.peers.ask(id, node, Lane::Forward, &request, 2 * PATIENCE).await {
            Ok(Response::Gone { last }) => Some((last, Reverse(id))),
            _ => None,
        }
    });
    let mut agreeing: Vec<_> = join_all(asks).await.into_iter().flatten().collect();
    agreeing.push((last_of_log(context), Reverse(then.id)));
    let is_majority = |voters: &std::collections::BTreeSet<NodeId>| {
        agreeing.iter().filter(|(_, Reverse(id))| voters.contains(id)).count() > voters.len() / 2
    };
    let is_agreed = membership.get_joint_config().iter().all(is_majority);
    agreeing.iter().max().filter(|_| is_agreed).map(|(_, Reverse(id))| *id)
}

fn last_of_log(context: &Context) -> Option<LogId> {
    context.log.load_full()?.state().last
}

/// Waits until the former leader can have no lease that this node is a part of, and does not listen to it from then on.
/// Nothing when it is heard again.
async fn quiet<'a>(context: &'a Context, leader: NodeId, vote: &Vote) -> Option<Ignoring<'a>> {
    let reads_by_lease =
        !context.departures.is_without_lease(vote) && !planted(PlantedBug::LeaseNotAwaited);
    let left = || {
        // What this node acknowledged before it started it does not know.
        let silence = context.freshness.silence().unwrap_or_else(|| context.started.elapsed());
        let lease =
            if reads_by_lease { context.timing.election_timeout_min } else { Duration::ZERO };
        lease.saturating_sub(silence)
    };
    for _ in 0..ROUNDS {
        // Only then looked at: what it said before that is counted.
        let ignoring = context.departures.ignore(leader);
        let left = left();
        if left.is_zero() {
            return context.departures.is_gone(leader).then_some(ignoring);
        }
        drop(ignoring);
        sleep(left).await;
    }
    None
}

fn not_gone() -> RequestError {
    RequestError::NotReady { reason: "the leader is not gone for this node".into() }
}

/// Answers [`Request::AskGone`].
pub async fn tell_gone(context: &Context, leader: NodeId) -> Result<Response, RequestError> {
    match context.departures.wait_until_gone(leader, PATIENCE).await {
        true => Ok(Response::Gone { last: last_of_log(context) }),
        false => Err(not_gone()),
    }
}

/// Votes for the successor of a leader, if that is gone for this node, too, and was the last one that it followed.
pub async fn vote(
    context: &Context,
    leader: NodeId,
    request: VoteRequest<TypeConfig>,
) -> Result<VoteResponse<TypeConfig>, RequestError> {
    let raft = context.raft()?;
    let is_gone = context.departures.wait_until_gone(leader, PATIENCE).await;
    let followed = raft.metrics().borrow_watched().vote;
    let is_next = request.vote.leader_id.term == followed.leader_id.term + 1;
    if !is_gone || !is_next || followed.leader_id.voted_for != leader {
        return Err(not_gone());
    }
    let _ignoring = quiet(context, leader, &followed).await.ok_or_else(not_gone)?;
    let voted = raft.vote(request).await;
    voted.map_err(|error| RequestError::NotReady { reason: format!("consensus stopped: {error}") })
}
