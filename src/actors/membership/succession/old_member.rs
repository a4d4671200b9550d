//! The old member's side of a succession: it looks for a successor, stops, and refuses to start again.
//!
//! It asks all member addresses when it starts, which takes less time than an election. Later it asks only those at which
//! a connection has reached the wrong node.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::actors::membership::TICK;
use crate::actors::messages::Member;
use crate::actors::raft::members::admin::Admin;
use crate::storage::disk::Disk;
use crate::storage::marker::Marker;

/// The longest time for which a sole voter waits for its learners' addresses before it serves.
const MAX_HOLD: Duration = Duration::from_secs(1);

pub(super) struct SuccessorWatch {
    admin: Admin,
    disk: Arc<dyn Disk>,
    /// Whether requests wait for the first check. They do if the node needs no election.
    holds_requests: bool,
    checked: Notify,
}

impl SuccessorWatch {
    pub fn new(admin: Admin, disk: Arc<dyn Disk>) -> SuccessorWatch {
        let members = admin.known_members();
        let voters = members.iter().filter(|it| it.voter).map(|it| it.node_id);
        let holds_requests = members.len() > 1 && voters.eq([admin.own_id()]);
        if holds_requests {
            let reason = "this node is checking that no learner was recovered in its place";
            admin.refuse_requests(admin.cluster_id(), reason.into());
        }
        SuccessorWatch { admin, disk, holds_requests, checked: Notify::new() }
    }

    pub async fn until_checked(&self) {
        if self.holds_requests {
            let _ = timeout(MAX_HOLD, self.checked.notified()).await;
        }
    }

    /// Stops the node when it finds a successor.
    pub async fn until_superseded(&self) {
        let context = self.admin.context();
        let at_start = async {
            let evidence = self.find_successor(self.admin.known_members()).await;
            self.checked.notify_one();
            evidence
        };
        let later = async {
            loop {
                context.next_tick(TICK).await;
                let (mut members, misdirected) =
                    (self.admin.members(), context.peers.take_misdirected());
                members.retain(|member| misdirected.contains(&member.node_id));
                if let Some(evidence) = self.find_successor(members).await {
                    return evidence;
                }
            }
        };
        let evidence = tokio::select! {
            biased;
            Some(evidence) = at_start => evidence,
            evidence = later => evidence,
        };
        let message = describe(&*self.disk, &evidence);
        self.admin.refuse_requests(self.admin.cluster_id(), message.clone());
        if let Err(error) = Marker::SUPERSEDED.write(&*self.disk, &evidence) {
            log::error!("failed to record that this node was superseded: {error}");
        }
        (context.on_fatal)(message);
    }

    /// Describes the first successor that responds at the address of one of these members.
    async fn find_successor(&self, mut members: Vec<Member>) -> Option<String> {
        let (own_id, cluster_id) = (self.admin.own_id(), self.admin.cluster_id());
        // A reserved address has never been that of a running member.
        members.retain(|it| it.node_id != own_id && it.reservation().is_none());
        let ask = async |Member { name, raft_addr, .. }| {
            let node = self.admin.context().find_node(&raft_addr).await.ok()?;
            let (revision, successor) =
                (node.predecessor(cluster_id)?.revision, node.info.cluster_id);
            node.lineage?.is_confirmed.then(|| format!(
                "cluster {successor} was recovered from revision {revision} of cluster {cluster_id}, and runs at \
                 {raft_addr} in place of {name}"
            ))
        };
        let mut queries: FuturesUnordered<_> = members.into_iter().map(ask).collect();
        while let Some(evidence) = queries.next().await {
            if evidence.is_some() && self.admin.participates() && self.admin.own_id() == own_id {
                return evidence;
            }
        }
        None
    }
}

/// Fails if the node in this directory was superseded.
pub(crate) fn refuse_if_superseded(disk: &dyn Disk) -> io::Result<()> {
    match Marker::SUPERSEDED.read(disk)? {
        Some(evidence) => Err(io::Error::other(describe(disk, &evidence))),
        None => Ok(()),
    }
}

fn describe(disk: &dyn Disk, evidence: &str) -> String {
    let (directory, marker) = (disk.locate(""), disk.locate(Marker::SUPERSEDED.name()));
    format!(
        "this node's cluster was superseded: {evidence}. This node no longer serves, and keeps its files in {directory}. \
         To rejoin, move them away and start it empty; in etcd mode, run `etcdctl member add` first. \
         To export its later writes, run `conure-db recover --data-dir DIR --into COPY --quorum-is-lost`, start COPY on \
         other ports without `cluster`, `seeds` or `backup_to`, and run `conuresh export` there. \
         To reverse the recovery, stop all nodes of the new cluster, delete {marker}, and start this node again"
    )
}
