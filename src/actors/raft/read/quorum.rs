//! The fast path to a read index: the leader queries a minimal quorum of voters for their term.
//!
//! A newer leader needs the votes of a quorum, and a voter writes its vote to its log before the vote counts. So if the
//! logs of a quorum still show the leader's term after a read began, no newer leader had been elected when it began,
//! and this leader's commit index covers every acknowledged write.
//!
//! A follower that requests a read index sends its own term, which it read after its reads began. That report counts
//! like a response to the query, so with three voters the leader responds without contacting anyone.
//!
//! Heartbeats prove the same, but they go to every member and pass through openraft's core at both ends. They are the
//! fallback when:
//!
//! * a membership change is in progress;
//! * no quorum has acknowledged the leader recently, or too few voters report its term.

use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use tokio::time::sleep;

use super::read_log_id_if_acknowledged;
use crate::actors::messages::RequestError;
use crate::actors::raft::context::Context;
use crate::actors::raft::format;
use crate::actors::raft::observer::{self, DelayPoint, Event};
use crate::actors::raft::replication::peers::Lane;
use crate::actors::raft::rpc::{Request, Response};
use crate::actors::raft::types::{Raft, Vote};
use crate::actors::raft::voters::majority_of;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::log::LogState;
use crate::types::{LogId, NodeId};

/// The delay before the remaining voters are queried too. It is the latency that an unresponsive voter adds to one
/// round.
const HEDGE_AFTER: Duration = Duration::from_millis(2);

/// The voters that responded first in the last round. The next round queries them first.
#[derive(Clone, Default)]
pub(crate) struct Quorum {
    fastest: Vec<NodeId>,
}

/// The term of a follower's stored vote, at a time after its waiting reads began.
#[derive(Clone, Copy)]
pub(crate) struct TermReport {
    pub node_id: NodeId,
    pub term: u64,
}

impl Quorum {
    /// Returns the read index if a quorum confirms this leader's term.
    ///
    /// `report` counts as a confirmation. The index is then valid only for the reads of the node that sent it, and is `None` if that
    /// node is not a voter in this leader's term.
    pub(super) async fn confirm(
        &mut self,
        context: &Context,
        raft: &Raft,
        report: Option<TermReport>,
    ) -> Option<u64> {
        if planted(PlantedBug::ReadWithoutQuorum) {
            return None;
        }
        observer::delay(DelayPoint::ReadIndex).await;
        let lease = context.timing.leader_lease();
        let LogId { term, index } = match last_entry_if_applied(context) {
            Some(end) => end,
            None => read_log_id_if_acknowledged(raft, lease).await?,
        };
        let membership = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            // openraft's metrics lag behind its core. Trust their membership only if they have reached the read index,
            // and no membership change is uncommitted.
            let is_stable = metrics.state.is_leader()
                && metrics.current_term == term
                && metrics.last_log_index >= Some(index)
                && metrics.membership_config.log_id()
                    == metrics.committed_membership_config.log_id();
            (is_stable || planted(PlantedBug::OutdatedMetricsTrusted))
                .then(|| metrics.membership_config.clone())?
        };
        let [voters] = membership.get_joint_config().as_slice() else { return None };
        let own = *voters.get(&context.own_id())?;
        let mut others: Vec<_> = voters.iter().copied().filter(|id| *id != own).collect();
        let mut needed = confirmations_needed(others.len());
        if let Some(report) = report {
            let position = others.iter().position(|id| *id == report.node_id);
            others.remove(position.filter(|_| report.term == term)?);
            needed = if planted(PlantedBug::FollowerTermIsQuorum) { 0 } else { needed - 1 };
        }
        let membership = &membership;
        let confirms_term = |id| async move {
            let Some(node) = membership.get_node(&id) else { return false };
            let request = context.peers.ask(id, node, Lane::Heartbeat, &Request::AskTerm, lease);
            matches!(request.await, Ok(Response::Term(reported)) if reported == term)
        };
        if !self.enough_confirm(others, needed, confirms_term).await {
            return None;
        }
        if voters.len() > 1 {
            observer::notify(own, Event::ConfirmedRead { term });
        }
        Some(index)
    }

    /// Returns whether `needed` of the voters in `others` confirm.
    async fn enough_confirm<F>(
        &mut self,
        mut others: Vec<NodeId>,
        needed: usize,
        query: impl Fn(NodeId) -> F,
    ) -> bool
    where
        F: Future<Output = bool>,
    {
        assert!(needed <= others.len(), "a quorum cannot exceed the voters");
        if needed == 0 {
            return true;
        }
        others.sort_by_key(|id| !self.fastest.contains(id));
        self.fastest.clear();
        let mut remaining = others.into_iter().map(|id| {
            let response = query(id);
            async move { response.await.then_some(id) }
        });
        let mut pending: FuturesUnordered<_> = remaining.by_ref().take(needed).collect();
        let mut hedge = pin!(sleep(HEDGE_AFTER));
        while self.fastest.len() < needed {
            tokio::select! {
                biased;
                response = pending.next() => match response {
                    Some(Some(id)) => self.fastest.push(id),
                    Some(None) => pending.extend(remaining.by_ref()),
                    None => return false,
                },
                () = &mut hedge, if remaining.len() > 0 => pending.extend(remaining.by_ref()),
            }
        }
        true
    }
}

/// Returns how many of the `others` voters form a majority together with the leader.
fn confirmations_needed(others: usize) -> usize {
    majority_of(others + 1) - 1
}

/// Returns the last log entry if it is applied and from the current term. It is then the commit index, and openraft's
/// core need not be consulted.
fn last_entry_if_applied(context: &Context) -> Option<LogId> {
    let log = context.log.load().as_ref()?.state();
    log.last
        .filter(|last| last.index < *context.applied.borrow() && term_of(&log) == Some(last.term))
}

/// Handles [`Request::AskTerm`]. Reads the term from the log, because openraft's metrics lag: they may still show the
/// old term after this node's vote has helped to elect a new leader.
pub(crate) fn handle_term_query(context: &Context) -> Result<Response, RequestError> {
    // A node that does not participate in Raft must not count towards the quorum.
    context.raft()?;
    let none =
        || RequestError::NotReady { reason: "this node has not followed a leader yet".into() };
    stored_term(context).map(Response::Term).ok_or_else(none)
}

/// Returns the term of the vote in the log.
pub(crate) fn stored_term(context: &Context) -> Option<u64> {
    term_of(&context.log.load().as_ref()?.state())
}

/// Returns the vote in the log.
pub(crate) fn stored_vote(context: &Context) -> Option<Vote> {
    vote_of(&context.log.load().as_ref()?.state())
}

pub(crate) fn term_of(log: &LogState) -> Option<u64> {
    vote_of(log).map(|vote| vote.leader_id.term)
}

pub(crate) fn vote_of(log: &LogState) -> Option<Vote> {
    format::decode(log.vote.as_ref()?).ok()
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::time::Instant;

    use super::*;

    const YES: Option<bool> = Some(true);
    const NO: Option<bool> = Some(false);
    const NO_RESPONSE: Option<bool> = None;

    /// Runs one round against voters with the given responses. Returns the result, the voters queried and the duration.
    async fn round(
        quorum: &mut Quorum,
        responses: &[Option<bool>],
    ) -> (bool, Vec<NodeId>, Duration) {
        let (queried, started) = (RefCell::new(Vec::new()), Instant::now());
        let query = |id| {
            queried.borrow_mut().push(id);
            async move {
                match responses[id as usize] {
                    Some(response) => response,
                    None => std::future::pending().await,
                }
            }
        };
        let others = (0..responses.len() as NodeId).collect();
        let confirmed =
            quorum.enough_confirm(others, confirmations_needed(responses.len()), query).await;
        (confirmed, queried.into_inner(), started.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn confirmation_needs_a_majority_including_the_leader() {
        let mut quorum = Quorum::default();
        for others in 0..7 {
            for yeses in 0..1_u32 << others {
                let responses: Vec<_> = (0..others).map(|id| Some(yeses >> id & 1 == 1)).collect();
                let is_majority = 2 * (yeses.count_ones() + 1) > others + 1;
                assert_eq!(round(&mut quorum, &responses).await.0, is_majority, "{responses:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn minimal_quorum_is_queried_and_unresponsive_voter_delays_one_round() {
        let (quorum, no_delay) = (&mut Quorum::default(), Duration::ZERO);
        assert_eq!(round(quorum, &[YES, YES]).await, (true, vec![0], no_delay));
        assert_eq!(round(quorum, &[NO_RESPONSE, YES]).await, (true, vec![0, 1], HEDGE_AFTER));
        assert_eq!(round(quorum, &[NO_RESPONSE, YES]).await, (true, vec![1], no_delay));
        assert_eq!(round(quorum, &[YES, NO]).await, (true, vec![1, 0], no_delay));
    }
}
