//! The handler for a requested removal.

use tokio::time::Instant;

use super::Shared;
use super::changes::find_member;
use crate::actors::messages::{Member, Remove, RequestError, request_id_for_log};
use crate::actors::raft::members::admin::{Admin, MemberChange};
use crate::actors::raft::rpc::Request;

impl Shared {
    /// Handles `POST /remove`.
    pub(super) async fn remove(self, remove: Remove) -> Result<(), RequestError> {
        let deadline = Instant::now() + remove.timeout;
        if !self.admin.leads() {
            let timeout = Admin::inner_timeout(remove.timeout);
            let request = Request::Remove(Remove { timeout, ..remove.clone() });
            return self.admin.forward_to_leader(request, remove.timeout).await;
        }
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
        self.refuse_if_quorum_needs(&member)?;
        if member.node_id == self.admin.own_id() {
            drop(guard);
            self.admin.transfer_to_best_voter(deadline).await?;
            let timeout = deadline.saturating_duration_since(Instant::now());
            return self
                .admin
                .forward_to_leader(Request::Remove(Remove { timeout, ..remove }), timeout)
                .await;
        }
        self.admin.change(MemberChange::Remove(member.node_id), deadline).await?;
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

    /// Refuses a removal after which the responsive voters would be no quorum. It could not commit, and would block every
    /// later entry.
    fn refuse_if_quorum_needs(&self, member: &Member) -> Result<(), RequestError> {
        let mut voters = self.monitored_peers();
        voters.retain(|peer| peer.member.voter && peer.member.node_id != member.node_id);
        let silent = voters.iter().filter(|peer| peer.silent_for > self.admin.response_timeout());
        let silent: Vec<&str> = silent.map(|peer| peer.member.name.as_str()).collect();
        if silent.is_empty() || 2 * silent.len() < voters.len() {
            return Ok(());
        }
        Err(RequestError::Refused {
            detail: format!(
                "cannot remove {}: the cluster would lose its quorum; first restart or remove the unreachable members ({})",
                member.name,
                silent.join(", ")
            ),
        })
    }
}
