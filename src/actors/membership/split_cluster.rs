//! Detection of a split: two clusters among nodes that are meant to form one. Their stores cannot be merged.
//!
//! | Cause | Evidence that the other cluster is meant to be this one |
//! |---|---|
//! | a backup was restored on several nodes, or others still have their old data | its node is in `cluster` or `seeds`, and this cluster has never had more than half of those nodes |
//! | a member started with an empty directory and bootstrapped | it dials this node and lists its name and address, and no other node has joined this one |
//!
//! A cluster that once had most of its list has outgrown it: the addresses of removed members may be in use elsewhere.
//!
//! This node refuses requests while the other cluster can serve, because only an operator can choose. One that cannot may
//! be the remains of a lost cluster. If it lists this node, and this node has no data, this node joins it instead.
//!
//! If one cluster was recovered from the other, the operator has chosen already ([`super::succession`]).
//!
//! A restored node also refuses requests until its first check has ended. It accepts connections before that, so of two
//! nodes that start together at least one finds the other. Unreachable nodes are not waited for, since a restore often
//! follows their loss. Two clusters that cannot reach each other therefore both serve until they can.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Shared;
use super::contact::Contact;
use super::seeds::{Cluster, ClusterMember};
use crate::actors::messages::Member;
use crate::actors::peer::handshake::PeerInfo;
use crate::types::{AskedBy, ClusterId};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between checks of whether Raft has started.
const STARTUP_INTERVAL: Duration = Duration::from_millis(10);

/// The timeout for an HTTP seed, and the time after startup in which those are asked. Each refusal is an audit event there.
const SEED_TIMEOUT: Duration = Duration::from_secs(1);
const SEED_PERIOD: Duration = Duration::from_secs(60);

/// Another cluster, to which this node yields.
#[derive(Clone)]
struct Rival {
    /// One of its nodes.
    contact: Contact,
    description: String,
    /// Its entry for this node, if that is the evidence.
    own_entry: Option<ClusterMember>,
}

impl Shared {
    /// Refuses requests until the first check has ended, if this node has data and is the only member of its cluster.
    pub(super) fn hold_until_checked_for_split(&self) {
        if self.admin.known_members().len() == 1
            && self.admin.holds_data()
            && !self.expected_nodes().is_empty()
        {
            let reason = "this node is checking that no other node in `cluster` or `seeds` serves another cluster";
            self.admin.refuse_requests((self.info)().cluster_id, reason.to_owned());
        }
    }

    /// Refuses requests whenever the cluster is split. `callers` has the last node of another cluster that dialed this one.
    pub(super) async fn watch_for_split(self, mut callers: watch::Receiver<Option<PeerInfo>>) {
        while self.admin.is_starting() {
            sleep(STARTUP_INTERVAL).await;
        }
        let mut rival: Option<Rival> = None;
        loop {
            let own = (self.info)();
            let has_caller = callers.has_changed().unwrap_or(false) || rival.is_some();
            let caller = callers.borrow_and_update().clone().filter(|_| has_caller);
            let previous = rival.take();
            if own.cluster_id.is_some() {
                rival = self.find_rival(&own, caller, previous.as_ref()).await;
                if let Some(rival) = &rival {
                    self.yield_to(rival, &own).await;
                } else if self.admin.accept_requests() && previous.is_some() {
                    log::info!("serving requests again: there is no other cluster to yield to");
                }
            }
            // The pause also keeps callers from occupying this node.
            sleep(CHECK_INTERVAL).await;
            if rival.is_none() && self.targets.is_empty() && callers.changed().await.is_ok() {
                callers.mark_changed();
            }
        }
    }

    /// Returns the configured nodes that must belong to this cluster or to none.
    fn expected_nodes(&self) -> Vec<Contact> {
        let (mut others, own) = (self.configured_contacts(), (self.info)());
        let listed = others.len() + usize::from(self.targets.cluster.is_empty());
        let own = [Contact::Peer(own.raft_addr), Contact::Http(own.http_addr)];
        let members = self.admin.known_members().len();
        let ever = || self.admin.context().reader.snapshot().incarnation_count().unwrap_or(0);
        let is_minority = self.admin.participates()
            && (1..=listed / 2).contains(&members)
            && ever() <= listed / 2;
        others.retain(|other| is_minority && !own.contains(other));
        others
    }

    async fn find_rival(
        &self,
        own: &PeerInfo,
        caller: Option<PeerInfo>,
        previous: Option<&Rival>,
    ) -> Option<Rival> {
        let is_alone = self.admin.has_bootstrapped() && self.members().len() <= 1;
        let expected = self.expected_nodes();
        let (listed, seed) = tokio::join!(biased; self.foreign_nodes(own, &expected), self.foreign_seed(&expected, previous));
        // A cluster that lists this node may elect a leader at any moment, so only its member list ends the refusal.
        let claimed_by = previous.filter(|rival| is_alone && rival.own_entry.is_some());
        for node in caller.iter().filter(|_| is_alone).chain(&listed) {
            if self.is_decided_by_recovery(&node.raft_addr, Some(node.cluster_id)).await {
                continue;
            }
            let is_listed = listed.contains(node);
            let cluster = match self.cluster_at(&node.raft_addr).await {
                Ok(cluster) => cluster,
                Err(_) if claimed_by.is_some() => return claimed_by.cloned(),
                // It is running, and nothing shows that it cannot serve.
                Err(_) if is_listed => return Some(Rival::new(node, None)),
                Err(_) => continue,
            };
            let is_own = |it: &&ClusterMember| {
                is_alone && it.name == own.name && it.raft_addr == own.raft_addr
            };
            let own_entry = cluster.members.iter().find(is_own).cloned();
            // Its members may still report this node's lost incarnation as their leader.
            let has_leader = cluster.leader.as_ref().is_some_and(|leader| *leader != own.raft_addr);
            let can_serve = has_leader || has_quorum(&cluster, node, &listed);
            let yields = match own_entry {
                Some(_) => can_serve || claimed_by.is_some() || !self.admin.holds_data(),
                None => can_serve && is_listed,
            };
            if yields {
                return Some(Rival::new(node, own_entry));
            }
        }
        seed
    }

    /// Returns whether a recovery rules out the node at `address` as a rival: one cluster was recovered from the other, or
    /// this one was recovered and has served, and the other has not. `cluster_id` is that node's, if it is known.
    async fn is_decided_by_recovery(&self, address: &str, cluster_id: Option<ClusterId>) -> bool {
        let context = self.admin.context();
        let predecessors = context.predecessors();
        let is_predecessor = |id| predecessors.iter().any(|it| it.cluster_id == id);
        if cluster_id.is_some_and(is_predecessor) {
            return true;
        }
        let Ok(node) = context.find_node(address).await else { return false };
        // A recovered or restored node records its address as soon as it serves.
        let has_served = |members: &[Member]| members.iter().any(|it| !it.raft_addr.is_empty());
        is_predecessor(node.info.cluster_id)
            || node.predecessor(self.admin.cluster_id()).is_some()
            || !predecessors.is_empty()
                && has_served(&self.members())
                && node.lineage.is_some_and(|it| !has_served(&it.members))
    }

    /// Returns the nodes of other clusters at the expected Raft addresses.
    async fn foreign_nodes(&self, own: &PeerInfo, expected: &[Contact]) -> Vec<PeerInfo> {
        let queries = expected.iter().map(async |contact| {
            let Contact::Peer(address) = contact else { return None };
            let node = self.admin.fetch_peer_info(address).await.ok()?;
            let is_foreign = node.cluster_id.is_some() && node.cluster_id != own.cluster_id;
            is_foreign.then(|| PeerInfo { raft_addr: address.clone(), ..node })
        });
        join_all(queries).await.into_iter().flatten().collect()
    }

    /// Returns an expected HTTP seed whose cluster can serve and shares no member with this one.
    async fn foreign_seed(&self, expected: &[Contact], previous: Option<&Rival>) -> Option<Rival> {
        if previous.is_none() && self.admin.uptime() > SEED_PERIOD {
            return None;
        }
        let queries = expected.iter().map(async |contact| {
            let Contact::Http(address) = contact else { return None };
            let cluster = timeout(SEED_TIMEOUT, self.seeds.cluster(address)).await.ok()?.ok()??;
            let ours = self.members();
            let is_foreign =
                cluster.members.iter().all(|it| ours.iter().all(|our| our.name != it.name));
            let can_serve = cluster.leader.is_some() || cluster.members.len() == 1;
            let description = format!("the seed {address} belongs to another");
            let raft_addr = cluster.leader.as_ref().unwrap_or(&cluster.members.first()?.raft_addr);
            let is_rival =
                is_foreign && can_serve && !self.is_decided_by_recovery(raft_addr, None).await;
            is_rival.then(|| Rival { contact: contact.clone(), description, own_entry: None })
        });
        join_all(queries).await.into_iter().flatten().next()
    }

    /// Refuses all requests with the reason and the remedy. Joins the rival if that loses nothing.
    async fn yield_to(&self, Rival { contact, description, own_entry }: &Rival, own: &PeerInfo) {
        let PeerInfo { name, cluster_id, raft_addr, .. } = own;
        let joins_as = own_entry.as_ref().filter(|_| !self.admin.holds_data());
        let claim = format!(
            "this node bootstrapped cluster {cluster_id}, but {description}, which lists {name} at {raft_addr} as a member"
        );
        let reason = match (own_entry, joins_as) {
            (None, _) => format!(
                "this node belongs to cluster {cluster_id}, but {description}. Keep the data of only one cluster: stop \
                 the nodes of the other, move their data directories away and let them join. Restore a backup on one \
                 node only. If that node is unrelated, remove it from `cluster`, `seeds` or --initial-cluster"
            ),
            (_, None) => format!(
                "{claim}: this node has data of its own, so an operator must choose. To join the other cluster, stop \
                 this node, move its data directory away and restart it. To keep this node's cluster, stop the other one \
                 and restart this node. To keep both, run `conuresh remove {name}` or `etcdctl member remove` on the \
                 other one, and restart this node without it in `cluster` or `seeds`"
            ),
            (_, Some(_)) => format!(
                "{claim}: its own cluster is empty, so this node is joining the other one. If the other cluster is \
                 obsolete, stop its nodes and restart this one"
            ),
        };
        if self.admin.refuse_requests(*cluster_id, reason.clone()) {
            log::error!("refusing all requests: {reason}");
        }
        let Some(entry) = joins_as else { return };
        let (level, result) = match self.request_join(contact, entry.voter, AskedBy::Node).await {
            Ok(()) => (log::Level::Info, format!("joined the other cluster through {contact}")),
            Err(error) => {
                (log::Level::Warn, format!("failed to join through {contact}, will retry: {error}"))
            }
        };
        self.log_seed_result(&contact.to_string(), level, result);
    }
}

impl Rival {
    fn new(node: &PeerInfo, own_entry: Option<ClusterMember>) -> Rival {
        let PeerInfo { name, raft_addr, cluster_id, .. } = node;
        let description = format!("{name} at {raft_addr} belongs to cluster {cluster_id}");
        Rival { contact: Contact::Peer(raft_addr.clone()), description, own_entry }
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
