//! Detection of forked histories and of clones. A node stops taking part in Raft in either of these cases:
//!
//! * Its history has [forked](crate::actors::raft::history) from that of a peer whose leader has a quorum. Without such a leader, both
//!   sides only refuse each other's messages, because neither is known to be the one that serves.
//!   Both sides have a quorum only if one has forgotten a change of the members, so the other goes on unless it has no leader.
//! * It is a copy: the address that its cluster has for it leads to a running node with the same incarnation.

use std::time::Duration;

use actix::Recipient;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::Shared;
use crate::actors::messages::Member;
use crate::actors::raft::history::{Evidence, PeerName, Relation};
use crate::actors::raft::members::removal::Exclude;
use crate::actors::raft::rpc::MemberStanding;
use crate::storage::identity::Standing;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The election timeouts without a leader after which a node gives up a history with newer members.
const ELECTIONS_BEFORE_YIELDING: u32 = 5;

impl Shared {
    pub(super) async fn watch_for_fork(self, exclusion: Recipient<Exclude>) {
        let context = self.admin.context();
        loop {
            let (node_id, forked) = (context.own_id(), context.histories.findings.forked_peers());
            if context.identity.borrow().standing == Standing::Diverged {
                // The others report this node as long as it runs, even if it is no member of their history.
                context.compare_histories(&self.admin.known_members()).await;
            } else if forked.is_empty() {
                let is_seen =
                    timeout(CHECK_INTERVAL, context.histories.findings.fork_seen.notified());
                // No leader shows a fork to this node then, although the others may have one.
                if is_seen.await.is_err() && context.takes_part() && self.has_lacked_leader_for(1) {
                    context.compare_histories(&self.admin.known_members()).await;
                }
                continue;
            }
            let checks = forked.into_iter().map(|peer| self.serves_other_history(peer));
            if join_all(checks).await.contains(&true) {
                let _ = exclusion.send(Exclude { node_id, standing: Standing::Diverged }).await;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn has_lacked_leader_for(&self, elections: u32) -> bool {
        let timeout = self.admin.context().timing.election_timeout_max;
        self.admin.time_since_leader_contact() >= timeout * elections
    }

    /// Returns whether a peer still has another history, which takes precedence, and follows a leader that a quorum confirms.
    async fn serves_other_history(&self, peer: PeerName) -> bool {
        let context = self.admin.context();
        let Some(comparison) = context.compare_history(peer.clone()).await else { return false };
        let is_forked = comparison.relation == Relation::Forked
            || context.histories.findings.fork_with(peer.node_id) == Some(Evidence::Entries);
        is_forked
            && (!comparison.has_older_members
                || self.has_lacked_leader_for(ELECTIONS_BEFORE_YIELDING))
            && self.admin.ask_standing_at(&peer).await != MemberStanding::Unknown
    }

    /// Looks for the original of this node for as long as the cluster has another address for it. The copy of an only member takes
    /// nobody's place, and is a store of its own.
    pub(super) async fn watch_for_original(self, exclusion: Recipient<Exclude>) {
        let own_id = self.admin.own_id();
        let is_own = |it: &Member| it.node_id == own_id;
        while let Some(own) = self.admin.known_members().into_iter().find(is_own)
            && ![String::new(), (self.info)().raft_addr].contains(&own.raft_addr)
            && self.admin.known_members().len() > 1
            && self.admin.context().takes_part()
            && !self.stop_if_copy(&own.raft_addr, &exclusion).await
        {
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Stops this node if its original runs at `recorded`, and returns whether it does.
    pub(super) async fn stop_if_copy(
        &self,
        recorded: &str,
        exclusion: &Recipient<Exclude>,
    ) -> bool {
        let node_id = self.admin.own_id();
        let is_copy = self.admin.context().takes_part()
            && self.admin.context().is_running_at(node_id, recorded).await;
        if is_copy {
            log::error!(
                "{} is running at {recorded}, and this node uses a copy of its data directory; give this one an empty \
                 directory and a unique node_id",
                (self.info)().name
            );
            let _ = exclusion.send(Exclude { node_id, standing: Standing::LogRegressed }).await;
        }
        is_copy
    }
}
