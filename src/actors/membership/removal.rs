//! The handler for a requested removal.

use tokio::time::Instant;

use super::Shared;
use super::changes::find_member;
use crate::actors::messages::{Member, Origin, Remove, RequestError, Write, request_id_for_log};
use crate::actors::raft::members::admin::{Admin, MemberChange};
use crate::actors::raft::rpc::Request;
use crate::actors::raft::write::write;
use crate::types::Operation;

/// The drain may take a removal's time divided by this. That is 5 s by default, because our clients give up after 7 s.
const DRAIN_DIVISOR: u32 = 6;

impl Shared {
    /// Handles `POST /remove`.
    pub(super) async fn remove(self, remove: Remove) -> Result<(), RequestError> {
        let deadline = Instant::now() + remove.timeout;
        let member = find_member(&self.members(), &remove.name);
        let result = if self.admin.leads() {
            self.remove_as_leader(&remove, deadline).await
        } else {
            self.forward_removal(&remove, deadline).await
        };
        match (result, member) {
            // A leader that was removed may exit before it responds, but this node's own log shows the outcome.
            (Err(RequestError::OutcomeUnknown { .. }), Ok(member))
                if self.sees_removal(&member, deadline).await =>
            {
                Ok(())
            }
            (result, _) => result,
        }
    }

    async fn forward_removal(
        &self,
        remove: &Remove,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let request =
            Request::Remove(Remove { timeout: Admin::inner_timeout(timeout), ..remove.clone() });
        self.admin.forward_to_leader(request, timeout).await
    }

    /// Waits for as long as an election takes, and returns whether `member` turns out to be removed.
    async fn sees_removal(&self, member: &Member, deadline: Instant) -> bool {
        let context = self.admin.context();
        let deadline = deadline.min(Instant::now() + context.timing.no_leader_timeout());
        loop {
            let is_removed = self.admin.removed_incarnation() == Some(member.node_id)
                || context.reader.snapshot().was_removed(member.node_id).unwrap_or(false);
            if is_removed || !self.admin.context().pause(deadline).await {
                return is_removed;
            }
        }
    }

    async fn remove_as_leader(
        &self,
        remove: &Remove,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        let guard = self.begin_change(deadline).await?;
        self.admin.confirm_leadership().await?;
        let members = self.members();
        let member = find_member(&members, &remove.name)?;
        if member.voter && members.iter().filter(|member| member.voter).count() == 1 {
            return Err(RequestError::Refused {
                detail: format!(
                    "cannot remove {}: it is the last voter of the cluster",
                    member.name
                ),
            });
        }
        self.check_removal(&member, deadline).await?;
        if member.node_id == self.admin.own_id() {
            drop(guard);
            self.admin.transfer_to_best_voter(deadline).await?;
            // The successor may need a moment to confirm its leadership.
            loop {
                match self.forward_removal(remove, deadline).await {
                    Err(RequestError::NoLeader { .. })
                        if !self.admin.leads() && self.admin.context().pause(deadline).await => {}
                    result => return result,
                }
            }
        }
        let drain_time = deadline.saturating_duration_since(Instant::now()) / DRAIN_DIVISOR;
        if self.admin.drain(&member, Instant::now() + drain_time).await {
            self.admin.confirm_leadership().await?;
            self.check_removal(&member, deadline).await?;
        }
        self.remove_permanently(&member, deadline).await?;
        log::info!(
            "removed member {} request_id={}",
            member.name,
            request_id_for_log(&remove.trace)
        );
        if member.reservation().is_none() {
            self.admin.notify_removed(&member).await;
        }
        Ok(())
    }

    async fn check_removal(&self, member: &Member, deadline: Instant) -> Result<(), RequestError> {
        let change = MemberChange::Remove(member.node_id);
        self.check_quorum(&change, None, deadline).await.map_err(|missed| RequestError::Refused {
            detail: format!(
                "cannot remove {}: the cluster would lose its quorum; first restart or remove the members that are \
                 unreachable, stopping, full or cannot store entries ({missed})",
                member.name
            ),
        })
    }

    /// Removes a member, which only an operator can add again.
    pub(super) async fn remove_permanently(
        &self,
        member: &Member,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        self.retire_name(member, deadline).await?;
        self.admin.change(MemberChange::Remove(member.node_id), deadline).await
    }

    /// Keeps the member out even if it is wiped (`admission`). This has no effect unless the removal follows.
    async fn retire_name(&self, member: &Member, deadline: Instant) -> Result<(), RequestError> {
        if member.reservation().is_some() {
            return Ok(());
        }
        let operation = Operation::RetireName { name: member.name.clone() };
        let timeout = deadline.saturating_duration_since(Instant::now());
        let request = Write::internal(operation, timeout, true);
        let written = write(self.admin.context(), Origin::default(), &request).await;
        written.map(drop).map_err(|error| RequestError::NotReady {
            reason: format!("{} was not removed, because a write failed: {error}", member.name),
        })
    }
}
