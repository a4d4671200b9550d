//! Detection of two clusters among the nodes of one `cluster` list.
//!
//! `restore` and `recover` create a new cluster with one member, which the other nodes join with empty directories. If
//! they are restored too, or still have their old data, they belong to other clusters. The stores cannot be merged, and
//! only an operator can choose one.
//!
//! A node whose cluster includes at most half of the list therefore queries the listed nodes every second. It refuses
//! requests while a *rival* exists: another cluster whose voters among those nodes form a quorum. A restored node also
//! refuses them until its first query has ended. It accepts connections before that, so of two nodes that start together
//! at least one finds the other.
//!
//! Unreachable nodes are not waited for, since a restore often follows their loss. Two clusters that cannot reach each
//! other therefore both serve until they can.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::Shared;
use super::seeds::{Cluster, Seeds};
use crate::actors::peer::handshake::PeerInfo;

const QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between checks of whether Raft has started.
const STARTUP_INTERVAL: Duration = Duration::from_millis(10);

impl Shared {
    /// Refuses requests until the first query has ended, if this node has data and is the only member of its cluster.
    pub(super) fn hold_until_checked_for_rival(&self, list: &[String]) {
        if list.len() > 1 && self.admin.known_members().len() == 1 && self.admin.holds_data() {
            let reason =
                "this node is checking that no other node in `cluster` serves another cluster";
            self.admin.set_rival((self.info)().cluster_id, Some(reason.to_owned()));
        }
    }

    /// Refuses requests whenever a rival exists. Runs as long as the node does.
    pub(super) async fn watch_for_rival(self, list: Vec<String>, seeds: Arc<dyn Seeds>) {
        if list.len() <= 1 {
            return;
        }
        while self.admin.is_starting() {
            sleep(STARTUP_INTERVAL).await;
        }
        let mut had_rival = false;
        loop {
            let own = (self.info)();
            let is_minority = self.own_member().is_some() && 2 * self.members().len() <= list.len();
            let rival =
                if is_minority { self.find_rival(&own, &list, &*seeds).await } else { None };
            let reason = rival.map(|rival| describe(&own, &rival));
            match &reason {
                Some(reason) if !had_rival => log::error!("refusing all requests: {reason}"),
                None if had_rival => {
                    log::info!("serving requests again: no other cluster is running")
                }
                _ => {}
            }
            had_rival = reason.is_some();
            self.admin.set_rival(own.cluster_id, reason);
            sleep(QUERY_INTERVAL).await;
        }
    }

    /// Returns a listed node that belongs to a rival.
    async fn find_rival(
        &self,
        own: &PeerInfo,
        list: &[String],
        seeds: &dyn Seeds,
    ) -> Option<PeerInfo> {
        let others = list.iter().filter(|address| **address != own.raft_addr);
        let responses = join_all(others.map(|address| self.admin.fetch_peer_info(address))).await;
        let is_foreign =
            |info: &PeerInfo| info.cluster_id.is_some() && info.cluster_id != own.cluster_id;
        let foreign: Vec<PeerInfo> = responses.into_iter().flatten().filter(is_foreign).collect();
        for node in &foreign {
            let is_rival = match seeds.cluster(self.seed_address(node)).await {
                Ok(cluster) => has_quorum(&cluster.unwrap_or_default(), node, &foreign),
                // It is running, and nothing shows that it cannot serve.
                Err(_) => true,
            };
            if is_rival {
                return Some(node.clone());
            }
        }
        None
    }
}

/// Returns whether a majority of the voters in the cluster of `node` is among the `running` nodes.
fn has_quorum(cluster: &Cluster, node: &PeerInfo, running: &[PeerInfo]) -> bool {
    let is_running = |name: &str| {
        running.iter().any(|other| other.cluster_id == node.cluster_id && other.name == name)
    };
    let voters = || cluster.members.iter().filter(|member| member.voter);
    voters().filter(|voter| is_running(&voter.name)).count() > voters().count() / 2
}

fn describe(own: &PeerInfo, rival: &PeerInfo) -> String {
    format!(
        "this node belongs to cluster {}, but {} at {}, which is also in `cluster`, belongs to cluster {}. Keep \
         the data of only one cluster: stop the nodes of the other, move their data directories away and restart \
         them, and they join. Restore a backup on one node only. If that node is unrelated, remove it from `cluster`",
        own.cluster_id, rival.name, rival.raft_addr, rival.cluster_id
    )
}
