//! The lineage of a cluster: the clusters from which it was recovered. Nodes of different clusters exchange it to decide
//! which of them serves (`membership::succession`).

use std::io;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use serde::{Deserialize, Serialize};

use super::probe::{Probe, probe};
use crate::actors::messages::{Member, Members, Origin, RequestError, Write};
use crate::actors::raft::context::Context;
use crate::actors::raft::state_machine::stored_members;
use crate::actors::raft::write::write;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::identity::Identity;
use crate::storage::kv::KvSnapshot;
use crate::types::{ClusterId, Operation, Revision};

/// The number of consecutive recoveries that a store remembers.
const MAX_PREDECESSORS: usize = 16;

/// A cluster from which this one was recovered.
#[derive(Clone, Serialize, Deserialize)]
pub struct Predecessor {
    pub cluster_id: ClusterId,
    /// The last revision that both clusters have.
    pub revision: Revision,
    /// The Raft addresses of its members.
    pub addresses: Vec<String>,
    /// Those among them that are of learners. Release 0.6 did not record them.
    #[serde(default)]
    pub learners: Vec<String>,
}

/// What a node tells the nodes of other clusters. It travels as JSON, so that a later release can add fields.
#[derive(Serialize, Deserialize)]
pub(crate) struct Lineage {
    pub cluster_id: ClusterId,
    pub predecessors: Vec<Predecessor>,
    /// Whether this node has confirmed that the predecessors were lost.
    pub is_confirmed: bool,
    pub has_leader: bool,
    /// Empty if the node does not take part in its cluster.
    pub members: Vec<Member>,
}

/// What this node has found out about the predecessors of its cluster.
#[derive(Default)]
pub struct Findings {
    /// This node's cluster, once that is known to replace the predecessors.
    pub confirmed_for: Option<ClusterId>,
    /// Whether one of them may still be in service instead.
    pub is_rehearsal: bool,
    /// Whether they are silent, so that a client's write would replace them.
    pub is_provisional: bool,
    /// The names and addresses of their members that still run.
    pub running: Vec<String>,
    /// The same for a cluster from whose backup this one was restored, or that lists this node and has lost its quorum.
    pub running_ancestors: Vec<String>,
}

impl Findings {
    pub(crate) fn old_members(&self) -> Vec<String> {
        self.running.iter().chain(&self.running_ancestors).cloned().collect()
    }
}

/// Returns the predecessors of a cluster that replaces `cluster_id` from this state on.
pub(super) fn predecessors_after(
    state: &KvSnapshot,
    cluster_id: ClusterId,
) -> io::Result<Vec<Predecessor>> {
    let mut members = stored_members(state)?;
    members.retain(|member| !member.raft_addr.is_empty());
    let mut predecessors = vec![Predecessor {
        cluster_id,
        revision: state.revision(),
        addresses: members.iter().map(|it| it.raft_addr.clone()).collect(),
        learners: members.into_iter().filter(|it| !it.voter).map(|it| it.raft_addr).collect(),
    }];
    predecessors.extend(stored_predecessors(state)?);
    predecessors.truncate(MAX_PREDECESSORS);
    Ok(predecessors)
}

/// Returns the predecessors of a store, newest first.
pub(crate) fn stored_predecessors(state: &KvSnapshot) -> io::Result<Vec<Predecessor>> {
    let stored = state.predecessors().map_err(io::Error::other)?;
    stored.map_or(Ok(Vec::new()), |bytes| Ok(serde_json::from_slice(&bytes)?))
}

impl Context {
    pub fn predecessors(&self) -> io::Result<Vec<Predecessor>> {
        if planted(PlantedBug::RecoveredNodeYields) {
            return Ok(Vec::new());
        }
        stored_predecessors(&self.reader.snapshot())
    }

    /// Records for the whole cluster whether it replaces its predecessors, unless that is known or the protocol level is too low.
    pub async fn decide_recovery(
        &self,
        is_successor: bool,
        timeout: Duration,
    ) -> Result<(), RequestError> {
        let decided = self.reader.snapshot().is_successor();
        let decided =
            decided.map_err(|error| RequestError::Storage { detail: error.to_string() })?;
        if decided < Some(is_successor) {
            write(
                self,
                Origin::default(),
                &Write::internal(Operation::DecideRecovery { is_successor }, timeout, true),
            )
            .await?;
        }
        Ok(())
    }

    /// Makes the role of a recovered node that of its cluster, before it admits a member. That confirms a provisional role.
    pub(super) async fn decide_recovery_for_admission(
        &self,
        timeout: Duration,
    ) -> Result<(), RequestError> {
        let Findings { confirmed_for, is_rehearsal, is_provisional, .. } =
            *self.recovery.findings.borrow();
        let takes_over = is_provisional && !planted(PlantedBug::AdmissionConfirmsNothing)
            || confirmed_for == Some(self.identity.borrow().cluster_id);
        if takes_over || is_rehearsal {
            self.decide_recovery(takes_over, timeout).await?;
        }
        Ok(())
    }

    pub(crate) fn lineage(&self) -> io::Result<Lineage> {
        let Identity { cluster_id, standing, .. } = *self.identity.borrow();
        let Findings { confirmed_for, .. } = *self.recovery.findings.borrow();
        let Members { leader, mut members } = self.members();
        if members.is_empty() && standing.takes_part() {
            // Raft is about to start.
            members = stored_members(&self.reader.snapshot())?;
        }
        let is_successor =
            self.reader.snapshot().is_successor().map_err(io::Error::other)? == Some(true);
        Ok(Lineage {
            cluster_id,
            predecessors: self.predecessors()?,
            // The copy of a member that is started at another address speaks for no cluster.
            is_confirmed: (confirmed_for == Some(cluster_id) || is_successor)
                && !(members.len() > 1 && self.moved_to().is_some()),
            has_leader: leader.is_some(),
            members,
        })
    }

    /// Returns whether a successor responds at the address of one of these members, and publishes the first that does.
    pub(crate) async fn find_successor(&self, mut members: Vec<Member>) -> bool {
        let (own_id, cluster_id) = (self.own_id(), self.identity.borrow().cluster_id);
        // A reserved address has never been that of a running member.
        members.retain(|it| it.node_id != own_id && it.reservation().is_none());
        let ask = async |Member { name, raft_addr, .. }| {
            let result =
                probe(self.peers.dialer(), &raft_addr, |id| id.is_some() && id != cluster_id).await;
            let Probe::Answered(node) = result else { return None };
            let (revision, successor) =
                (node.predecessor(cluster_id)?.revision, node.info.cluster_id);
            node.lineage?.is_confirmed.then(|| format!(
                "cluster {successor} was recovered from revision {revision} of cluster {cluster_id}, and runs at \
                 {raft_addr} in place of {name}"
            ))
        };
        let mut queries: FuturesUnordered<_> = members.into_iter().map(ask).collect();
        while let Some(evidence) = queries.next().await {
            if evidence.is_some() && self.takes_part() && self.own_id() == own_id {
                self.recovery.successor.send_replace(evidence);
                return true;
            }
        }
        false
    }
}
