//! Follower-to-leader reachability.
//!
//! Replication proves that the leader can reach its followers, but not the reverse. If the leader advertises an address
//! that is valid only on its own machine, such as a loopback address, a follower receives heartbeats but can neither
//! forward requests nor obtain a read index. Such a node is not ready and is not promoted to voter.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use crate::sync::Mutex;
use crate::types::NodeId;

/// The delay before retrying an unreachable leader. It is long because the leader's address may lead to another node,
/// which logs each attempt.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// The maximum number of remembered callers. Beyond it the set is cleared, and members are prompted to connect again.
const MAX_CALLERS: usize = 1024;

/// The record of which members have connected to this node, and of whether it can reach its leader.
#[derive(Default)]
pub struct Reachability(Mutex<State>);

#[derive(Default)]
struct State {
    callers: BTreeSet<NodeId>,
    /// The last leader that this node reached.
    reached_leader: Option<NodeId>,
    /// The leader that it failed to reach, with the reason and the time.
    failed: Option<(NodeId, String, Instant)>,
    /// The reason why the last seed node refused this node's join request.
    join_refusal: Option<String>,
}

impl Reachability {
    /// Records an incoming connection from a member.
    pub(crate) fn note_caller(&self, member: NodeId) {
        let mut state = self.0.lock();
        if state.callers.len() >= MAX_CALLERS {
            state.callers.clear();
        }
        state.callers.insert(member);
    }

    pub(crate) fn is_called_by(&self, member: NodeId) -> bool {
        self.0.lock().callers.contains(&member)
    }

    /// Records the result of contacting `leader`. Returns whether this is a new failure.
    pub(crate) fn note_leader(&self, leader: NodeId, failure: Option<String>) -> bool {
        let mut state = self.0.lock();
        let had_failed = state.failed.as_ref().is_some_and(|(failed, ..)| *failed == leader);
        if failure.is_none() {
            state.reached_leader = Some(leader);
        }
        state.failed = failure.map(|reason| (leader, reason, Instant::now()));
        state.failed.is_some() && !had_failed
    }

    /// Records that a request to the leader failed, so that reachability must be confirmed again.
    pub(crate) fn require_recheck(&self) {
        self.0.lock().reached_leader = None;
    }

    /// Returns whether a reachability check of `leader` is due.
    pub(crate) fn is_check_due(&self, leader: NodeId) -> bool {
        let state = self.0.lock();
        let is_early = |(failed, _, at): &(NodeId, String, Instant)| {
            *failed == leader && at.elapsed() < RETRY_DELAY
        };
        state.reached_leader != Some(leader) && !state.failed.as_ref().is_some_and(is_early)
    }

    /// Returns the reason why this node is not ready with `leader` as its leader, or `None` if it is ready. After a
    /// leader change, it stays ready until a reachability check fails.
    pub(crate) fn not_ready_reason(&self, leader: NodeId) -> Option<String> {
        let state = self.0.lock();
        match (&state.failed, state.reached_leader) {
            (Some((failed, reason, _)), _) if *failed == leader => Some(reason.clone()),
            (_, None) => Some("this node has not connected to its leader yet".into()),
            (_, Some(_)) => None,
        }
    }

    /// Records the last seed node's reason for refusing this node's join request.
    pub(crate) fn note_refusal(&self, reason: Option<String>) {
        self.0.lock().join_refusal = reason;
    }

    pub fn refusal(&self) -> Option<String> {
        self.0.lock().join_refusal.clone()
    }

    /// Resets the state for a new incarnation.
    pub fn forget(&self) {
        *self.0.lock() = State::default();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn node_is_ready_from_reaching_a_leader_until_a_check_fails() {
        let reachability = Reachability::default();
        assert!(reachability.not_ready_reason(1).is_some(), "no leader was contacted yet");
        assert!(reachability.note_leader(1, Some("unreachable".into())), "a new failure");
        assert!(!reachability.note_leader(1, Some("unreachable".into())), "a repeated failure");
        assert_eq!(reachability.not_ready_reason(1).as_deref(), Some("unreachable"));
        assert!(!reachability.note_leader(1, None));
        assert_eq!((reachability.not_ready_reason(1), reachability.is_check_due(1)), (None, false));
        assert_eq!(
            (reachability.not_ready_reason(2), reachability.is_check_due(2)),
            (None, true),
            "a new leader is checked soon"
        );
        assert!(reachability.note_leader(2, Some("unreachable".into())));
        assert_eq!(reachability.not_ready_reason(2).as_deref(), Some("unreachable"));
        assert!(!reachability.is_check_due(2));
        advance(RETRY_DELAY).await;
        assert!(reachability.is_check_due(2));
        assert_eq!(reachability.not_ready_reason(1), None);
        reachability.require_recheck();
        assert!(reachability.not_ready_reason(1).is_some());
    }
}
