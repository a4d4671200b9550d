//! The state of this node that the membership actor reads and sets. Nothing here contacts another node.

use std::sync::Arc;
use std::time::Duration;

use super::Admin;
use crate::actors::messages::Member;
use crate::actors::raft::members::root_password::RootPassword;
use crate::storage::identity::Standing;
use crate::types::{Access, ClusterId, NodeId, ROOT, TokenKind};

impl Admin {
    /// Returns the id of this node's current incarnation.
    pub fn own_id(&self) -> NodeId {
        self.context.own_id()
    }

    pub fn cluster_id(&self) -> ClusterId {
        self.context.identity.borrow().cluster_id
    }

    /// Returns the members according to Raft, or none if it is not running.
    pub fn members(&self) -> Vec<Member> {
        self.context.members().members
    }

    /// Returns whether this node has bootstrapped a cluster or was invited to one.
    pub fn has_cluster(&self) -> bool {
        self.cluster_id().is_some()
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

    /// Returns whether this node's store has ever had a key, or has a lease, or has accounts, passwords or permanent tokens that its settings have
    /// not created.
    pub(crate) fn holds_data(&self) -> bool {
        let state = self.context.reader.snapshot();
        let initial = usize::from(self.context.root_password.is_some());
        let has_accounts = |access: Arc<Access>| {
            access.users.len() > initial
                || access.roles.keys().any(|name| name != ROOT)
                || access.epoch > (initial * RootPassword::CHANGES) as u64
                || access.tokens.iter().any(|(key, token)| {
                    TokenKind::from_key(key) == TokenKind::Stored && token.expires_at_ms == 0
                })
        };
        !state.is_unwritten()
            || state.lease_count() > 0
            || state.access().map_or(true, has_accounts)
    }

    pub fn uptime(&self) -> Duration {
        self.context.started.elapsed()
    }

    pub(crate) fn is_receiving_snapshot(&self) -> bool {
        self.context.space.store_usage.get().received_bytes.is_some()
    }

    /// Returns the time since the last leader contact, or since startup if there has been none.
    pub(crate) fn time_since_leader_contact(&self) -> Duration {
        self.context.silence().unwrap_or_else(|| self.context.started.elapsed())
    }

    /// Returns whether this node is about to start Raft, or Raft has not reported its members yet.
    pub fn is_starting(&self) -> bool {
        self.has_cluster() && self.context.takes_part() && self.members().is_empty()
    }
}
