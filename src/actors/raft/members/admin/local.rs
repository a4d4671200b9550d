//! The state of this node that the membership actor reads and sets. Nothing here contacts another node.

use std::time::Duration;

use tokio::time::Instant;

use super::Admin;
use crate::actors::messages::Member;
use crate::actors::raft::members::not_ready::Cause;
use crate::storage::identity::Standing;
use crate::types::{ClusterId, NodeId};

impl Admin {
    /// Returns the id of this node's current incarnation.
    pub(crate) fn own_id(&self) -> NodeId {
        self.context.own_id()
    }

    pub(crate) fn cluster_id(&self) -> ClusterId {
        self.context.identity.borrow().cluster_id
    }

    /// Returns the members according to Raft, or none if it is not running.
    pub(crate) fn members(&self) -> Vec<Member> {
        self.context.members().members
    }

    /// Returns whether this node may participate in Raft: it has not been removed and has lost no data.
    pub(crate) fn participates(&self) -> bool {
        self.context.takes_part()
    }

    /// Returns whether corruption has been detected in this node's store or log.
    pub(crate) fn is_corrupt(&self) -> bool {
        self.context.is_damaged()
    }

    /// Returns whether this is a node of an eventually consistent store.
    pub(crate) fn is_eventually_consistent(&self) -> bool {
        self.context.is_eventual()
    }

    /// Returns whether this node has bootstrapped a cluster or was invited to one.
    pub(crate) fn has_cluster(&self) -> bool {
        self.context.identity.borrow().cluster_id.is_some()
    }

    /// Returns whether this node bootstrapped its cluster.
    pub(crate) fn has_bootstrapped(&self) -> bool {
        self.context.identity.borrow().standing == Standing::Founder
    }

    /// Returns the id of this node's current incarnation if that was removed from its cluster.
    pub(crate) fn removed_incarnation(&self) -> Option<NodeId> {
        let identity = self.context.identity.borrow();
        (identity.standing == Standing::Removed).then_some(identity.node_id)
    }

    /// Returns whether this node's store has ever been written to.
    pub(crate) fn holds_data(&self) -> bool {
        !self.context.reader.snapshot().is_unwritten()
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.context.started.elapsed()
    }

    pub(crate) fn is_receiving_snapshot(&self) -> bool {
        self.context.space.store_usage.get().received_bytes.is_some()
    }

    /// Returns the time since the last leader contact, or since startup if there has been none.
    pub(crate) fn time_since_leader_contact(&self) -> Duration {
        self.context.silence().unwrap_or_else(|| self.context.started.elapsed())
    }

    /// Refuses requests with `reason` while this node belongs to `cluster_id`. Returns whether the reason changed.
    pub(crate) fn refuse_requests(
        &self,
        cause: Cause,
        cluster_id: ClusterId,
        reason: String,
    ) -> bool {
        self.context.hindrance.refuse(cause, cluster_id, reason)
    }

    /// Undoes [`Admin::refuse_requests`]. Returns whether a reason was set.
    pub(crate) fn end_refusal(&self, cause: Cause) -> bool {
        self.context.hindrance.withdraw(cause)
    }

    /// Returns whether this node is about to start Raft, or Raft has not reported its members yet.
    pub(crate) fn is_starting(&self) -> bool {
        self.has_cluster() && self.participates() && self.members().is_empty()
    }

    /// Sets or clears the reason why the last join request failed, which a node without a cluster reports to clients.
    pub(crate) fn set_join_failure(&self, reason: Option<String>) {
        self.context.reach.note_refusal(reason);
    }

    /// Sleeps briefly before a retry. Returns `false` immediately if that would pass `deadline` or the node has shut
    /// down.
    pub(crate) async fn pause(&self, deadline: Instant) -> bool {
        self.context.pause(deadline).await
    }
}
