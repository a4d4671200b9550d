//! Proposal tracking, which finds the outcome of a write in this node's own log when no response reports it.
//!
//! A tracked proposal has a unique id, which is logged with it, and may be appended in one term only. This node applies
//! every committed entry, so it either meets the id and computes the outcome itself, or reaches an entry of a later
//! term first. Terms never decrease along the log, so in the second case the proposal can never be committed, and the
//! write may be proposed again. The safety argument is in docs/design/consensus.md, "Exactly-once retries".
//!
//! Nothing is stored in the replicated state. The limitation: a snapshot does not show which proposals it contains, so
//! one that covers the term of a pending proposal leaves its outcome unknown.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::actors::messages::entry::ProposalId;
use crate::planted_bugs::{PlantedBug, planted};
use crate::sync::Mutex;
use crate::types::Outcome;

/// The pending proposals of one Raft instance. Each belongs to a request in flight or to an uncommitted entry, which
/// bounds their number.
#[derive(Default)]
pub struct ProposalTracker {
    /// A random number that distinguishes these proposals from those of other nodes and of earlier processes.
    origin: u64,
    state: Mutex<State>,
}

/// The id of a tracked proposal, and the only term in which it may be appended.
#[derive(Clone, Copy)]
pub struct ProposalTag {
    pub id: ProposalId,
    pub term: u64,
}

/// A pending proposal. Dropping it ends the tracking.
pub(crate) struct TrackedProposal {
    pub tag: ProposalTag,
    tracker: Arc<ProposalTracker>,
    resolution: oneshot::Receiver<Resolution>,
}

/// The state of a proposal according to this node's log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Resolution {
    /// The proposal was applied, with these outcomes of its commands.
    Applied(Vec<Outcome>),
    /// The proposal was not committed and never will be.
    Lost,
    /// This node installed a snapshot that may contain the proposal, or stopped applying entries.
    Unknown,
}

#[derive(Default)]
struct State {
    next_sequence: u64,
    /// By term and sequence number.
    pending: BTreeMap<(u64, u64), oneshot::Sender<Resolution>>,
}

impl ProposalTracker {
    pub fn new(origin: u64) -> ProposalTracker {
        ProposalTracker { origin, state: Mutex::default() }
    }

    /// Starts tracking a proposal for `term`.
    pub(crate) fn track(self: &Arc<Self>, term: u64) -> TrackedProposal {
        let (sender, resolution) = oneshot::channel();
        let mut state = self.state.lock();
        let id = ProposalId { origin: self.origin, sequence: state.next_sequence };
        state.next_sequence += 1;
        state.pending.insert((term, id.sequence), sender);
        TrackedProposal { tag: ProposalTag { id, term }, tracker: self.clone(), resolution }
    }

    /// Reports an id that was found in an applied entry of `term`. Calls `outcomes` only if that proposal is pending.
    pub(crate) fn note_applied(
        &self,
        id: ProposalId,
        term: u64,
        outcomes: impl FnOnce() -> Vec<Outcome>,
    ) {
        if id.origin != self.origin || planted(PlantedBug::AppliedProposalMissed) {
            return;
        }
        let pending = self.state.lock().pending.remove(&(term, id.sequence));
        if let Some(pending) = pending {
            let _ = pending.send(Resolution::Applied(outcomes()));
        }
    }

    /// Reports that an entry of `term` was applied. The ids in all earlier entries must have been reported.
    pub(crate) fn note_term(&self, term: u64) {
        let mut state = self.state.lock();
        while let Some(oldest) = state.pending.first_entry().filter(|oldest| oldest.key().0 < term)
        {
            let _ = oldest.remove().send(Resolution::Lost);
        }
    }

    /// Resolves the proposals of all terms up to `term` as unknown, because this node skips entries of those terms.
    pub(crate) fn abandon_through(&self, term: u64) {
        self.state.lock().pending.retain(|(proposed_in, _), _| *proposed_in > term);
    }
}

impl TrackedProposal {
    /// Waits for the resolution. It is safe to cancel, and must not be called again once it has returned.
    pub(crate) async fn resolution(&mut self) -> Resolution {
        (&mut self.resolution).await.unwrap_or(Resolution::Unknown)
    }
}

impl Drop for TrackedProposal {
    fn drop(&mut self) {
        self.tracker.state.lock().pending.remove(&(self.tag.term, self.tag.id.sequence));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn proposal_is_resolved_by_its_id_a_later_term_or_a_snapshot() {
        let tracker = Arc::new(ProposalTracker::new(1));
        let mut proposals = [3, 3, 4, 5].map(|term| tracker.track(term));
        let [applied, lost, hidden, later] = &mut proposals;
        tracker.note_applied(applied.tag.id, 3, || vec![Outcome::None]);
        tracker.note_applied(ProposalId { origin: 2, ..lost.tag.id }, 3, Vec::new);
        tracker.note_term(3);
        assert_eq!(lost.resolution().now_or_never(), None);
        tracker.note_term(4);
        tracker.abandon_through(4);
        let outcomes = vec![Outcome::None];
        assert_eq!(applied.resolution().now_or_never(), Some(Resolution::Applied(outcomes)));
        assert_eq!(lost.resolution().now_or_never(), Some(Resolution::Lost));
        assert_eq!(hidden.resolution().now_or_never(), Some(Resolution::Unknown));
        assert_eq!(later.resolution().now_or_never(), None);
        drop(proposals);
        assert!(tracker.state.lock().pending.is_empty());
    }
}
