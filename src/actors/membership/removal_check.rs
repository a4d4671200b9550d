//! The way in which a member learns of a removal that nobody has told it of.
//!
//! It may have been down, and a leader that completes its predecessor's change sends no notification. So a member without a
//! leader asks the members that it knows. Since these may all have been replaced meanwhile, it also looks for other nodes of its
//! cluster at their addresses, and through `cluster` and `seeds`.
//!
//! A node that is not a member need not have been removed: the entry that added it may never have been committed. Only the leader
//! can tell the two apart, and does so when it handles a join. So a node that has not applied its own admission asks to join again,
//! through its seeds and through the members in its log.

use std::collections::BTreeSet;
use std::time::Duration;

use actix::Recipient;
use futures_util::future::{join, join_all};

use super::contact::Contact;
use super::{Shared, TICK, join_request};
use crate::actors::raft::members::removal::Exclude;
use crate::actors::raft::rpc::MemberStanding;
use crate::storage::identity::{Identity, Standing};
use crate::types::AskedBy;

/// The time without leader contact after which a member checks whether it has been removed.
const REMOVAL_CHECK_AFTER: Duration = Duration::from_secs(3);

/// The pause between two searches for unknown members, each of which opens new connections.
const SEARCH_INTERVAL: Duration = Duration::from_secs(3);

impl Shared {
    pub(super) async fn watch_for_removal(self, removal: Recipient<Exclude>) {
        let ask_known =
            async || self.admin.query_own_membership().await == MemberStanding::NotMember;
        let ask_unknown = async || {
            self.reclaim_address(&removal).await;
            self.ask_unknown_members().await
        };
        join(
            self.repeat_check(TICK, ask_known, &removal),
            self.repeat_check(SEARCH_INTERVAL, ask_unknown, &removal),
        )
        .await;
    }

    /// Announces this node's address if a clone has replaced it in the membership while this node was away. The leader then
    /// dials the clone, so this node does not receive that entry.
    async fn reclaim_address(&self, exclusion: &Recipient<Exclude>) {
        let info = (self.info)();
        let knows_of_no_move = self.own_member().is_some_and(|it| it.raft_addr == info.raft_addr);
        if knows_of_no_move
            && let Some(listed) = self.admin.own_entry_at_peers().await
            && listed.raft_addr != info.raft_addr
            && !self.stop_if_copy(&listed.raft_addr, exclusion).await
        {
            let join = join_request(info, listed.voter, AskedBy::Node);
            if let Err(error) = self.admin.ask_to_join(&self.members(), &join).await {
                log::warn!("failed to announce this node's address, will retry: {error}");
            }
        }
    }

    async fn repeat_check(
        &self,
        interval: Duration,
        is_non_member: impl AsyncFn() -> bool,
        removal: &Recipient<Exclude>,
    ) {
        loop {
            self.admin.context().next_tick(interval).await;
            // Read the id first. A join during the query starts a new incarnation, to which the result does not apply.
            let Identity { node_id, standing, .. } = *self.admin.context().identity.borrow();
            let may_be_removed = self.admin.time_since_leader_contact() >= REMOVAL_CHECK_AFTER
                && !self.admin.leads()
                && !matches!(standing, Standing::Removed | Standing::Diverged)
                && (self.own_member().is_some() || self.admin.was_member());
            if !may_be_removed || !is_non_member().await {
                continue;
            }
            if self.has_unconfirmed_admission() {
                *self.rejoin.after_denial.lock() = Some(node_id);
            } else {
                let _ = removal.send(Exclude { node_id, standing: Standing::Removed }).await;
                // The leader may be of a history that has never had this node.
                self.admin.context().compare_histories(&self.admin.known_members()).await;
            }
        }
    }

    fn has_unconfirmed_admission(&self) -> bool {
        self.admin.context().takes_part() && !self.admin.was_member()
    }

    /// Returns whether only an unapplied entry lists this node as a member, and a leader has denied that it is one.
    pub(super) fn has_lost_admission(&self) -> bool {
        *self.rejoin.after_denial.lock() == Some(self.admin.own_id())
            && self.has_unconfirmed_admission()
    }

    /// Returns whether a node of this cluster that this one does not know confirms the removal.
    async fn ask_unknown_members(&self) -> bool {
        let (own, known) = ((self.info)(), self.admin.known_members());
        let configured = self.configured_contacts().into_iter().map(|it| self.raft_addresses(it));
        let mut addresses = BTreeSet::from_iter(join_all(configured).await.concat());
        addresses.extend(known.iter().map(|member| member.raft_addr.clone()));
        addresses.remove(&own.raft_addr);
        let confirms = async |address: &String| {
            let Ok(node) = self.admin.fetch_peer_info(address).await else { return false };
            node.cluster_id == own.cluster_id
                && known
                    .iter()
                    .all(|it| it.node_id != node.node_id || it.raft_addr != node.raft_addr)
                && self.admin.ask_standing_at(&(&node).into()).await == MemberStanding::NotMember
        };
        join_all(addresses.iter().map(confirms)).await.contains(&true)
    }

    async fn raft_addresses(&self, contact: Contact) -> Vec<String> {
        match contact {
            Contact::Peer(address) => vec![address],
            Contact::Http(seed) => {
                let seed = self.seeds.cluster(&seed).await;
                seed.into_iter()
                    .flat_map(|it| it.into_cluster().members)
                    .map(|it| it.raft_addr)
                    .collect()
            }
        }
    }
}
