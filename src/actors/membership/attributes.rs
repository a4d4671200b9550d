//! Names and peer URLs in etcd mode, where both may differ from the Raft membership.
//!
//! A node's name is part of its identity, so a `--name` that is new or too long is only published for the member list.
//!
//! `MemberUpdate` precedes a member's move. Its URL is listed at once, and is dialed whenever the address in the
//! membership fails, so a mistake never costs the quorum. It ends when the member announces another address. A member
//! that has not started cannot announce one, so the leader changes its address.

use tokio::time::Instant;

use super::{CHANGE_TIMEOUT, Shared};
use crate::actors::messages::{Member, Origin, RequestError, Write};
use crate::actors::raft::members::admin::MemberChange;
use crate::actors::raft::write::write;
use crate::types::{MemberAttribute, NodeId, Operation, is_node_name};

/// Returns `name` if a node may have it, and otherwise its beginning with a hash of the whole.
pub fn node_name(name: &str) -> String {
    if is_node_name(name) {
        return name.to_owned();
    }
    let stem = name.replace(|it: char| !it.is_ascii_alphanumeric(), "-");
    format!("{stem:.47}-{:.16}", blake3::hash(name.as_bytes()).to_hex().as_str())
}

impl Shared {
    /// Publishes this node's name, and acts on updated URLs. Every step is idempotent.
    pub(super) async fn reconcile_attributes(
        &self,
        listed_name: Option<String>,
    ) -> Result<(), RequestError> {
        let context = self.admin.context();
        if !(self.info)().http_addr.is_empty() {
            return Ok(());
        }
        let (table, members) = (context.member_attributes()?, self.members());
        let updated = |it: &Member| {
            Some(table.get(&it.node_id)?.updated_url(&it.raft_addr)?.address.clone())
                .filter(|new| *new != it.raft_addr)
        };
        context.peers.expect_moves(
            members.iter().filter_map(|it| Some((it.node_id, updated(it)?))).collect(),
        );
        let Some(own) = self.own_member().filter(|_| self.admin.leader().is_some()) else {
            return Ok(());
        };
        let published = table.get(&own.node_id).cloned().unwrap_or_default();
        let name = listed_name.clone().filter(|name| *name != own.name);
        if listed_name.is_some() && published.name != name {
            self.set_attribute(own.node_id, MemberAttribute::Name(name)).await?;
        }
        // An outdated URL would apply again if this member moved back.
        if published.peer_url.is_some() && published.updated_url(&own.raft_addr).is_none() {
            self.admin.catch_up(Instant::now() + CHANGE_TIMEOUT).await?;
            if context.member_attributes()? == table {
                self.set_attribute(own.node_id, MemberAttribute::PeerUrl(None)).await?;
            }
        }
        let unstarted =
            self.reservations().find_map(|it| Some(Member { raft_addr: updated(&it)?, ..it }));
        if let Some(member) = unstarted
            && self.admin.leads()
            && let Ok(_guard) = self.change_lock.try_lock()
        {
            let wants_vote = self.awaits_promotion(member.node_id);
            self.admin
                .change(
                    MemberChange::Readdress { member, wants_vote },
                    Instant::now() + CHANGE_TIMEOUT,
                )
                .await?;
        }
        Ok(())
    }

    /// Prepares the join of a new incarnation, which replaces any member of its name. A renamed member is to be replaced
    /// under its listed name, and not by a newcomer that has taken its first one. The caller holds the change lock.
    pub(super) async fn match_renamed_members(
        &self,
        joining: &Member,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        if !joining.http_addr.is_empty() {
            return Ok(());
        }
        let (table, members) = (self.admin.context().member_attributes()?, self.members());
        for member in &members {
            let listed = table.get(&member.node_id).and_then(|it| it.name.as_ref());
            let Some(listed) = listed.filter(|it| node_name(it) != member.name) else { continue };
            let is_same_place = member.raft_addr == joining.raft_addr;
            if !is_same_place && member.name == joining.name {
                let detail = format!(
                    "{} is the first name of member {listed}; give the node at {} another name",
                    member.name, joining.raft_addr
                );
                return Err(RequestError::NodeConflict { detail });
            }
            if is_same_place
                && node_name(listed) == joining.name
                && members.iter().all(|it| it.name != joining.name)
            {
                let wants_vote = member.voter || self.awaits_promotion(member.node_id);
                let member = Member { name: joining.name.clone(), ..member.clone() };
                self.admin.change(MemberChange::Readdress { member, wants_vote }, deadline).await?;
            }
        }
        Ok(())
    }

    async fn set_attribute(
        &self,
        node_id: NodeId,
        attribute: MemberAttribute,
    ) -> Result<(), RequestError> {
        let operation = Operation::SetMemberAttribute { node_id, attribute: attribute.into() };
        let request = Write::internal(operation, CHANGE_TIMEOUT, true);
        write(self.admin.context(), Origin::default(), &request).await.map(drop)
    }
}
