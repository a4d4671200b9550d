//! An invitation to join a cluster, on the node that receives it.
//!
//! When it is invited, a node wipes its data and starts a new incarnation only if that loses nothing, which is the case
//! if one of these holds:
//!
//! * Its store is empty, and it is the only member of its cluster.
//! * It was removed from its cluster, or its log has regressed.
//! * A confirmed leader of the inviting cluster reports that it is not a member.
//! * Its data is corrupt, and its leader has demoted it.
//!
//! A node whose history has forked from the inviter's refuses in every case.

use std::time::Duration;

use actix::prelude::*;
use tokio::time::timeout;

use super::admin::Admin;
use crate::actors::messages::RequestError;
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::raft::actor::{RaftActor, Shared};
use crate::actors::raft::history::Relation;
use crate::actors::raft::rpc::MemberStanding;
use crate::actors::raft::serve::Invitation;
use crate::storage::identity::{Identity, Standing};
use crate::types::{ClusterId, NodeId, since};

/// The time that an invitation waits for this node's log to be fully applied.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

impl Handler<Invitation> for RaftActor {
    type Result = ResponseActFuture<Self, Result<NodeId, RequestError>>;

    fn handle(&mut self, message: Invitation, _: &mut Self::Context) -> Self::Result {
        let accepting = self.shared().accept(message).into_actor(self);
        Box::pin(accepting.map(|accepted, actor, _| {
            if let Err(RequestError::Storage { detail }) = &accepted {
                (actor.context.on_fatal)(detail.clone());
            }
            accepted
        }))
    }
}

impl Shared {
    /// Accepts or refuses an invitation. Returns the incarnation that joins.
    async fn accept(self, invitation: Invitation) -> Result<NodeId, RequestError> {
        let Invitation { cluster_id, replaces, inviter } = invitation;
        let _guard = self.lifecycle_lock.lock().await;
        let identity = self.identity_store.identity();
        let status = identity.standing;
        let has_empty_log =
            self.context.log.load_full().is_none_or(|log| log.state().last.is_none());
        let same_cluster = identity.cluster_id == cluster_id;
        let is_same_or_no_cluster = same_cluster || !identity.cluster_id.is_some();
        if status == Standing::Diverged {
            return Err(self.divergence_error());
        }
        if replaces == Some(identity.node_id) && is_same_or_no_cluster && self.context.is_damaged()
        {
            return self.start_new_incarnation(cluster_id).await;
        }
        if has_empty_log && status.takes_part() && is_same_or_no_cluster {
            if !same_cluster {
                self.identity_store.change(|identity| {
                    identity.cluster_id = cluster_id;
                    identity.standing = Standing::Invited;
                })?;
                log::info!("joining cluster {cluster_id} at its leader's request");
            }
            return Ok(identity.node_id);
        }
        if same_cluster && self.has_forked_from(&inviter).await? {
            self.exclude(Standing::Diverged).await;
            return Err(self.divergence_error());
        }
        match (status, same_cluster) {
            (Standing::Removed | Standing::LogRegressed, _) => {}
            (_, true) => self.refuse_unless_non_member(&identity, inviter).await?,
            (_, false) => self.refuse_unless_empty(&identity).await?,
        }
        self.start_new_incarnation(cluster_id).await
    }

    async fn has_forked_from(&self, inviter: &PeerInfo) -> Result<bool, RequestError> {
        if self.context.is_damaged() || self.context.level() < since::LEADERSHIP_IDS {
            return Ok(false);
        }
        let Some(comparison) = self.context.compare_history(inviter.into()).await else {
            let reason = format!("failed to compare this node's log with that of {}", inviter.name);
            return Err(RequestError::NotReady { reason });
        };
        Ok(comparison.relation == Relation::Forked)
    }

    fn divergence_error(&self) -> RequestError {
        let detail = format!(
            "{} has another history than its cluster, and may have the only copy of some writes; to discard them, stop the \
             node, move its data directory away and restart it",
            self.identity_store.identity().name
        );
        RequestError::NodeConflict { detail }
    }

    /// Refuses to discard a log of the inviting cluster unless a confirmed leader reports that this node is not a
    /// member. The inviter may have lost leadership, and this node's vote may still count.
    async fn refuse_unless_non_member(
        &self,
        identity: &Identity,
        inviter: PeerInfo,
    ) -> Result<(), RequestError> {
        let admin = Admin::new(self.context.clone());
        // The members that this node knows may all have left or moved.
        let mut standing = admin.ask_standing_at(&(&inviter).into()).await;
        if standing == MemberStanding::Unknown {
            standing = admin.query_own_membership().await;
        }
        match standing {
            MemberStanding::NotMember => Ok(()),
            MemberStanding::Member | MemberStanding::Unknown => Err(RequestError::NotReady {
                reason: format!(
                    "{} has a log of this cluster, and no leader has confirmed that it is no longer a member",
                    identity.name
                ),
            }),
        }
    }

    /// Refuses to abandon this node's own cluster unless it is empty. That is known only once the whole log is applied,
    /// which takes a moment after each entry.
    async fn refuse_unless_empty(&self, identity: &Identity) -> Result<(), RequestError> {
        let covers_whole_log = |applied: &u64| {
            let last = self.context.log.load_full().and_then(|log| log.state().last);
            last.is_none_or(|last| last.index < *applied)
        };
        let mut applied = self.context.applied.clone();
        let _ = timeout(APPLY_TIMEOUT, applied.wait_for(covers_whole_log)).await;
        // Evaluate the state only now, so that writes made during the wait are included.
        let status = self.context.status();
        // A cluster that was created closed is in use, unless it refuses all requests or shares a secret with the inviter.
        let is_closed = self.context.root_password.is_some()
            && self.context.not_ready.get(identity.cluster_id).is_none()
            && !self.context.peers.dialer().secret.is_required();
        let is_empty = !Admin::new(self.context.clone()).holds_data() && status.member_count <= 1;
        if is_empty && is_closed {
            return Err(RequestError::NodeConflict {
                detail: format!(
                    "{} already belongs to cluster {}, which it has created with a root password; move its data directory away \
                     and restart it with --join, or with --initial-cluster-state=existing in etcd mode",
                    identity.name, identity.cluster_id
                ),
            });
        }
        if is_empty {
            if self.context.raft.load().is_some()
                && covers_whole_log(&self.context.applied.borrow())
            {
                return Ok(());
            }
            return Err(RequestError::NotReady {
                reason: format!(
                    "{} is still applying its log and cannot determine yet whether it holds data; retry the request",
                    identity.name
                ),
            });
        }
        Err(RequestError::NodeConflict {
            detail: format!(
                "{} already belongs to cluster {}, with {} member(s) and data up to revision {}, users and leases included; to discard \
                 that data, stop the node, move its data directory away and restart it",
                identity.name, identity.cluster_id, status.member_count, status.revision
            ),
        })
    }

    async fn start_new_incarnation(&self, cluster_id: ClusterId) -> Result<NodeId, RequestError> {
        self.start_incarnation(cluster_id, self.context.random.next_u64()).await
    }
}
