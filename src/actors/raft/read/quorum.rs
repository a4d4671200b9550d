//! The cheap way to a read index: the leader asks as few voters as make a quorum which term they are in.
//!
//! A later leader needs the votes of a quorum, and a voter puts its vote into its log before the vote counts. So if the logs of a
//! quorum show the leader's term after a read began, no later leader had been elected when it began, and this leader's commit
//! index covers all that was acknowledged.
//!
//! Heartbeats prove the same, but they go to every member and through openraft's core at both ends. They decide where this does not:
//!
//! * the membership is changing;
//! * some member is of a release that does not know the question;
//! * no quorum has acknowledged the leader lately, or too few voters show its term.

use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use tokio::time::sleep;

use super::acknowledged_within;
use crate::actors::messages::RequestError;
use crate::actors::raft::context::Context;
use crate::actors::raft::replication::peers::Lane;
use crate::actors::raft::rpc::{Request, Response};
use crate::actors::raft::types::{Raft, Vote};
use crate::codec;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::log::LogState;
use crate::types::{Level, LogId, NodeId};

/// The level from which on members understand the question.
const LEVEL: Level = 7;

/// After so long the other voters are asked, too: what one round loses when a voter falls silent.
const HEDGE_AFTER: Duration = Duration::from_millis(2);

/// The voters that answered first in the last round. The next one begins with them.
#[derive(Default)]
pub struct Quorum {
    fastest: Vec<NodeId>,
}

impl Quorum {
    /// The index that reads wait for, if a quorum shows this leader's term.
    pub async fn confirm(&mut self, context: &Context, raft: &Raft) -> Option<u64> {
        if context.level() < LEVEL || planted(PlantedBug::ReadWithoutQuorum) {
            return None;
        }
        let lease = context.timing.leader_lease();
        let LogId { term, index } = match applied_end(context) {
            Some(end) => end,
            None => acknowledged_within(raft, lease).await?,
        };
        let membership = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            // Metrics follow the core. These have every membership up to the index, and none that is not committed.
            let is_settled = metrics.state.is_leader()
                && metrics.current_term == term
                && metrics.last_log_index >= Some(index)
                && metrics.membership_config.log_id()
                    == metrics.committed_membership_config.log_id();
            is_settled.then(|| metrics.membership_config.clone())?
        };
        let [voters] = membership.get_joint_config().as_slice() else { return None };
        let own = *voters.get(&context.own_id())?;
        let others = voters.iter().copied().filter(|id| *id != own).collect();
        let membership = &membership;
        let shows_term = |id| async move {
            let Some(node) = membership.get_node(&id) else { return false };
            let asked = context.peers.ask(id, node, Lane::Heartbeat, &Request::AskTerm, lease);
            matches!(asked.await, Ok(Response::Term(shown)) if shown == term)
        };
        self.agrees(others, shows_term).await.then_some(index)
    }

    /// Whether so many of the other voters say yes that they are a majority with this one.
    async fn agrees<F>(&mut self, mut others: Vec<NodeId>, ask: impl Fn(NodeId) -> F) -> bool
    where
        F: Future<Output = bool>,
    {
        let needed = others.len().div_ceil(2);
        others.sort_by_key(|id| !self.fastest.contains(id));
        self.fastest.clear();
        let mut unasked = others.into_iter().map(|id| {
            let answer = ask(id);
            async move { answer.await.then_some(id) }
        });
        let mut asked: FuturesUnordered<_> = unasked.by_ref().take(needed).collect();
        let mut hedge = pin!(sleep(HEDGE_AFTER));
        while self.fastest.len() < needed {
            tokio::select! {
                biased;
                answer = asked.next() => match answer {
                    Some(Some(id)) => self.fastest.push(id),
                    Some(None) => asked.extend(unasked.by_ref()),
                    None => return false,
                },
                () = &mut hedge, if unasked.len() > 0 => asked.extend(unasked.by_ref()),
            }
        }
        true
    }
}

/// The last entry of the log, if it is applied and of the log's term. Then it is the commit index, and the core need not be asked.
fn applied_end(context: &Context) -> Option<LogId> {
    let log = context.log.load().as_ref()?.state();
    log.last
        .filter(|last| last.index < *context.applied.borrow() && term_of(&log) == Some(last.term))
}

/// Answers [`Request::AskTerm`] from the log: the metrics show a vote only after it may have counted.
pub fn tell_term(context: &Context) -> Result<Response, RequestError> {
    // The word of a node that takes no part counts for nothing.
    context.raft()?;
    let term = context.log.load().as_ref().and_then(|log| term_of(&log.state()));
    let none = || RequestError::NotReady { reason: "this node has followed no leader yet".into() };
    term.map(Response::Term).ok_or_else(none)
}

fn term_of(log: &LogState) -> Option<u64> {
    codec::decode::<Vote>(log.vote.as_ref()?).ok().map(|vote| vote.leader_id.term)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::time::Instant;

    use super::*;

    const YES: Option<bool> = Some(true);
    const NO: Option<bool> = Some(false);
    const SILENT: Option<bool> = None;

    /// A round among voters that answer so: whether they agree, who was asked, and how long it took.
    async fn round(quorum: &mut Quorum, answers: &[Option<bool>]) -> (bool, Vec<NodeId>, Duration) {
        let (asked, begun) = (RefCell::new(Vec::new()), Instant::now());
        let ask = |id| {
            asked.borrow_mut().push(id);
            async move {
                match answers[id as usize] {
                    Some(answer) => answer,
                    None => std::future::pending().await,
                }
            }
        };
        let agrees = quorum.agrees((0..answers.len() as NodeId).collect(), ask).await;
        (agrees, asked.into_inner(), begun.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn voters_agree_exactly_when_they_are_a_majority_with_the_leader() {
        let mut quorum = Quorum::default();
        for others in 0..7 {
            for yeses in 0..1_u32 << others {
                let answers: Vec<_> = (0..others).map(|id| Some(yeses >> id & 1 == 1)).collect();
                let is_majority = 2 * (yeses.count_ones() + 1) > others + 1;
                assert_eq!(round(&mut quorum, &answers).await.0, is_majority, "{answers:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn no_more_are_asked_than_needed_and_a_silent_voter_delays_one_round() {
        let (quorum, at_once) = (&mut Quorum::default(), Duration::ZERO);
        assert_eq!(round(quorum, &[YES, YES]).await, (true, vec![0], at_once));
        assert_eq!(round(quorum, &[SILENT, YES]).await, (true, vec![0, 1], HEDGE_AFTER));
        assert_eq!(round(quorum, &[SILENT, YES]).await, (true, vec![1], at_once));
        assert_eq!(round(quorum, &[YES, NO]).await, (true, vec![1, 0], at_once));
    }
}
