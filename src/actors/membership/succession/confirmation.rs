//! The recovered node's side of a succession: it confirms that the predecessor was lost, and reports members that still run.
//!
//! | At its first start on an address, the predecessor | The node |
//! |---|---|
//! | is unreachable or has no quorum | records the recovery as final, and serves |
//! | has a quorum | is a rehearsal: it serves, replaces nothing, and keeps out of the predecessor's backup |
//! | has a quorum, and a member at this node's address | refuses requests, because they are meant for that cluster |
//!
//! A rehearsal remains one until it starts while no old member runs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use crate::actors::peer::handshake::PeerInfo;
use crate::actors::raft::members::admin::Admin;
use crate::actors::raft::members::lineage::{Findings, FoundNode, NotFound, Predecessor};
use crate::storage::disk::Disk;
use crate::storage::marker::Marker;
use crate::types::ClusterId;

/// The interval between searches for old members is this fraction of the uptime, because their addresses may be reused.
const UPTIME_DIVISOR: u32 = 60;
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(600);

/// The text of [`Marker::RECOVERED`] on a node that has seen its predecessor with a quorum.
const REHEARSAL: &str = "rehearsal";

pub(super) struct Confirmation {
    admin: Admin,
    disk: Arc<dyn Disk>,
    listed: Vec<String>,
    /// The cluster whose predecessors are known.
    cluster_id: ClusterId,
    predecessors: Vec<Predecessor>,
    /// Whether requests wait for the confirmation. A node that has joined the recovered cluster always serves.
    holds_requests: bool,
}

/// The result of asking the addresses of the old members.
struct Search {
    old_members: Vec<FoundNode>,
    /// The addresses that lead to this node.
    own_addresses: Vec<String>,
    /// The number of addresses at which a node has other credentials.
    rejections: usize,
}

impl Confirmation {
    pub fn new(admin: Admin, disk: Arc<dyn Disk>, listed: Vec<String>) -> Confirmation {
        let mut this = Confirmation {
            admin,
            disk,
            listed,
            cluster_id: ClusterId::NONE,
            predecessors: Vec::new(),
            holds_requests: false,
        };
        // A node that has joined may still have the state in which the recovered node was the only member.
        let members = this.admin.applied_members();
        if matches!(&members[..], [only] if only.node_id == this.admin.own_id()) && this.load() {
            let reason = "this node was recovered, and is checking that the old cluster is lost";
            this.admin.refuse_requests(this.cluster_id, reason.into());
            this.holds_requests = true;
        }
        this
    }

    /// Decides whether a node that was just recovered may serve.
    pub async fn may_serve(&self) -> bool {
        if !self.holds_requests {
            return true;
        }
        let search = self.search().await;
        if self.confirm(&search) {
            return true;
        }
        let running = search.describe().join(", ");
        if !search.has_member_at(&self.own().raft_addr, &self.predecessors) {
            log::warn!(
                "this node was recovered from a cluster that still runs ({running}), so it serves as a rehearsal \
                 and does not replace that cluster"
            );
            return true;
        }
        let reason = format!(
            "this node was recovered from a cluster that still runs ({running}), and has the address of one \
             of its members. For a rehearsal, restart this node with other addresses. To replace that cluster, stop \
             all its members and restart this node"
        );
        log::error!("refusing all requests: {reason}");
        self.admin.refuse_requests(self.cluster_id, reason);
        false
    }

    /// Confirms the recovery on a node that has joined, and keeps the list of running old members current.
    pub async fn watch(&mut self) {
        loop {
            let has_state = self.admin.context().reader.snapshot().applied().is_some();
            let is_settled = has_state && !self.admin.members().is_empty();
            let must_confirm =
                is_settled && self.cluster_id != self.admin.cluster_id() && self.load();
            let mut interval = MIN_INTERVAL;
            if !self.predecessors.is_empty() {
                let search = self.search().await;
                if must_confirm {
                    self.confirm(&search);
                }
                if search.old_members.is_empty() {
                    interval =
                        (self.admin.uptime() / UPTIME_DIVISOR).clamp(MIN_INTERVAL, MAX_INTERVAL);
                }
                self.publish(|findings| {
                    findings.running = search.describe();
                    // A node may have joined a real successor while the old cluster was back.
                    findings.is_rehearsal &= self.holds_requests || !findings.running.is_empty();
                });
            }
            sleep(interval).await;
        }
    }

    /// Reads the predecessors and any earlier confirmation. Returns whether one is still needed.
    fn load(&mut self) -> bool {
        (self.cluster_id, self.predecessors) =
            (self.admin.cluster_id(), self.admin.context().predecessors());
        self.publish(|findings| *findings = Findings::default());
        if self.predecessors.is_empty() {
            return false;
        }
        let is_confirmed = self.read_marker() == self.marker_text();
        self.publish(|findings| findings.confirmed_for = is_confirmed.then_some(self.cluster_id));
        !is_confirmed
    }

    /// Records that the predecessors were lost, unless the search shows otherwise. Returns whether they were.
    fn confirm(&self, search: &Search) -> bool {
        let is_rehearsal = self.predecessors.iter().any(|it| search.has_quorum(it))
            || self.read_marker() == REHEARSAL && !search.old_members.is_empty();
        // Nodes that reject this one cannot ask it either. If they may be the quorum, the next start must search again.
        let may_have_missed_quorum =
            self.predecessors.iter().any(|it| search.rejections > it.addresses.len() / 2);
        let text = if is_rehearsal { REHEARSAL.to_owned() } else { self.marker_text() };
        if (is_rehearsal || !may_have_missed_quorum)
            && let Err(error) = Marker::RECOVERED.write(&*self.disk, &text)
        {
            log::warn!(
                "failed to record the recovery; the next start will check it again: {error}"
            );
        }
        self.publish(|findings| {
            findings.confirmed_for = (!is_rehearsal).then_some(self.cluster_id);
            findings.is_rehearsal = is_rehearsal;
        });
        !is_rehearsal
    }

    async fn search(&self) -> Search {
        let recorded = self.predecessors.iter().flat_map(|it| &it.addresses);
        let mut addresses = BTreeSet::from_iter(recorded.chain(&self.listed));
        for member in self.admin.members().iter().filter(|it| it.node_id != self.admin.own_id()) {
            addresses.remove(&member.raft_addr);
        }
        let results = join_all(addresses.iter().map(|it| self.admin.context().find_node(it))).await;
        let rejections = results.iter().filter(|it| matches!(it, Err(NotFound::Rejected))).count();
        let mut search = Search { old_members: Vec::new(), own_addresses: Vec::new(), rejections };
        for node in results.into_iter().flatten() {
            let is_old = self.predecessors.iter().any(|it| it.cluster_id == node.info.cluster_id);
            let runs_raft = node.lineage.as_ref().is_none_or(|it| !it.members.is_empty());
            if node.info.node_id == self.admin.own_id() {
                search.own_addresses.push(node.address);
            } else if is_old && runs_raft {
                search.old_members.push(node);
            }
        }
        search
    }

    fn own(&self) -> PeerInfo {
        (self.admin.context().peers.dialer().info)()
    }

    fn read_marker(&self) -> String {
        Marker::RECOVERED.read(&*self.disk).ok().flatten().unwrap_or_default()
    }

    fn marker_text(&self) -> String {
        format!("{} {}", self.cluster_id, self.own().raft_addr)
    }

    fn publish(&self, change: impl FnOnce(&mut Findings)) {
        self.admin.context().peers.sources.recovery.send_modify(change);
    }
}

impl Search {
    /// Returns whether the cluster has a leader, or enough running voters to elect one.
    fn has_quorum(&self, predecessor: &Predecessor) -> bool {
        let nodes =
            || self.old_members.iter().filter(|it| it.info.cluster_id == predecessor.cluster_id);
        let running = BTreeSet::from_iter(nodes().map(|node| node.info.node_id));
        let has_quorum = |node: &FoundNode| {
            let Some(lineage) = &node.lineage else {
                return running.len() > predecessor.addresses.len() / 2;
            };
            let voters = || lineage.members.iter().filter(|member| member.voter);
            lineage.has_leader
                || voters().filter(|it| running.contains(&it.node_id)).count()
                    > voters().count() / 2
        };
        nodes().any(has_quorum)
    }

    /// Returns whether an old cluster expects a member where this node is. A node may be unable to dial itself, so its
    /// `advertised` address counts unless an old member responds there.
    fn has_member_at(&self, advertised: &String, predecessors: &[Predecessor]) -> bool {
        let is_vacant = self.old_members.iter().all(|node| node.address != *advertised);
        let is_own = |address: &String| {
            self.own_addresses.contains(address) || is_vacant && address == advertised
        };
        self.old_members.iter().any(|node| match &node.lineage {
            Some(lineage) => lineage.members.iter().any(|member| is_own(&member.raft_addr)),
            None => predecessors.iter().flat_map(|it| &it.addresses).any(is_own),
        })
    }

    fn describe(&self) -> Vec<String> {
        self.old_members.iter().map(|it| format!("{} at {}", it.info.name, it.address)).collect()
    }
}
