//! Detection of a split: two clusters among nodes that are meant to form one. Their stores cannot be merged.
//!
//! | Cause | Evidence that the other cluster is meant to be this one |
//! |---|---|
//! | a backup was restored on several nodes, or others still have their old data | its node is in `cluster` or `seeds`, and this cluster has never had more than half of those nodes |
//! | a member started with an empty directory and bootstrapped | it dials this node, and lists its name and address |
//!
//! A cluster that once had most of its list has outgrown it: the addresses of removed members may be in use elsewhere.
//!
//! This node refuses requests while the other cluster can serve, because only an operator can choose. One that cannot may
//! be the remains of a lost cluster, and is only reported. If it lists this node, and this node is alone and has no data, this
//! node joins it instead.
//!
//! If one cluster was recovered from the other, the operator has chosen already ([`super::succession`]). A restored node
//! that has accepted writes does not yield to the cluster of its backup either, because its clients would lose them there.
//!
//! A restored node also refuses requests until its first check has ended. It accepts connections before that, so of two
//! nodes that start together at least one finds the other. Unreachable nodes are not waited for, since a restore often
//! follows their loss. Two clusters that cannot reach each other therefore both serve until they can.

mod verdict;

use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use self::verdict::{OtherCluster, Relation, Stranger, Verdict, judge};
use super::Shared;
use super::contact::{Contact, cluster_of};
use super::seeds::{Cluster, ClusterMember};
use crate::actors::messages::Member;
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::raft::members::client_writes::ClientWrites;
use crate::actors::raft::members::not_ready::Cause;
use crate::actors::raft::members::probe::{Doubt, FoundNode, Probe, probe};
use crate::actors::raft::voters::majority_of;
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::{AskedBy, ClusterId};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between checks of whether Raft has started.
const STARTUP_INTERVAL: Duration = Duration::from_millis(10);

/// The timeout for an HTTP seed, and the time after startup in which those are asked. Each refusal is an audit event there.
const SEED_TIMEOUT: Duration = Duration::from_secs(1);
const SEED_PERIOD: Duration = Duration::from_mins(1);

/// Another cluster, to which this node yields.
#[derive(Clone)]
struct Rival {
    /// One of its nodes.
    contact: Contact,
    description: String,
    /// Its entry for this node, if that is the evidence.
    own_entry: Option<ClusterMember>,
}

/// What a node of another cluster has said.
struct Sighting {
    /// `None` for an HTTP seed whose cluster does not answer on the peer port.
    node: Option<Box<FoundNode>>,
    cluster: Option<Cluster>,
}

impl Shared {
    /// Refuses requests until the first check has ended, if this node has data and is the only member of its cluster.
    pub(super) fn hold_until_checked_for_split(&self) {
        if self.admin.known_members().len() == 1
            && self.admin.holds_data()
            && !self.expected_nodes().is_ok_and(|nodes| nodes.is_empty())
        {
            let reason = "this node is checking that no other node in `cluster` or `seeds` serves another cluster";
            self.admin.context().not_ready.refuse(
                Cause::Split,
                (self.info)().cluster_id,
                reason.to_owned(),
            );
        }
    }

    /// Refuses requests whenever the cluster is split. `callers` has the last node of another cluster that dialed this one.
    pub(super) async fn watch_for_split(self, mut callers: watch::Receiver<Option<PeerInfo>>) {
        while self.admin.is_starting() {
            sleep(STARTUP_INTERVAL).await;
        }
        let (mut rival, mut writes, mut cluster_id) =
            (None, ClientWrites::default(), ClusterId::NONE);
        loop {
            let own = (self.info)();
            if std::mem::replace(&mut cluster_id, own.cluster_id) != cluster_id {
                (rival, writes) = (None, ClientWrites::default());
            }
            let has_caller = callers.has_changed().unwrap_or(false)
                || rival.is_some()
                || self.has_running_ancestors();
            let caller = callers.borrow_and_update().clone().filter(|_| has_caller);
            match self.find_rival(&own, caller, rival.as_ref(), &mut writes).await {
                Ok(Some(found)) => self.yield_to(rival.insert(found), &own).await,
                Ok(None) => {
                    self.admin.context().not_ready.withdraw(Cause::Split);
                    if rival.take().is_some() {
                        log::info!("serving requests again: there is no other cluster to yield to");
                    }
                }
                Err(error) => {
                    log::warn!("failed to check for a split cluster, will retry: {error}")
                }
            }
            // The pause also keeps callers from occupying this node.
            sleep(CHECK_INTERVAL).await;
            let is_idle =
                rival.is_none() && self.targets.is_empty() && !self.has_running_ancestors();
            if is_idle && callers.changed().await.is_ok() {
                callers.mark_changed();
            }
        }
    }

    /// Returns the configured nodes that must belong to this cluster or to none.
    fn expected_nodes(&self) -> io::Result<Vec<Contact>> {
        let (mut others, own) = (self.configured_contacts(), (self.info)());
        let listed = others.len() + usize::from(self.targets.cluster.is_empty());
        let own = [Contact::Peer(own.raft_addr), Contact::Http(own.http_addr)];
        let members = self.admin.known_members().len();
        let ever =
            || self.admin.context().reader.snapshot().incarnation_count().map_err(io::Error::other);
        let is_minority = self.admin.context().takes_part()
            && (1..majority_of(listed)).contains(&members)
            && ever()? < majority_of(listed);
        others.retain(|other| is_minority && !own.contains(other));
        Ok(others)
    }

    fn has_running_ancestors(&self) -> bool {
        !self.admin.context().recovery.findings.borrow().running_ancestors.is_empty()
    }

    async fn find_rival(
        &self,
        own: &PeerInfo,
        caller: Option<PeerInfo>,
        previous: Option<&Rival>,
        writes: &mut ClientWrites,
    ) -> io::Result<Option<Rival>> {
        let was_claimed = previous.is_some_and(|rival| rival.own_entry.is_some());
        let mut listed = self.expected_nodes()?;
        let asks_seeds = previous.is_some() || self.admin.uptime() <= SEED_PERIOD;
        listed.retain(|contact| asks_seeds || matches!(contact, Contact::Peer(_)));
        let caller = caller.map(|it| Contact::Peer(it.raft_addr));
        let contacts =
            Vec::from_iter(caller.iter().filter(|it| !listed.contains(it)).chain(&listed));
        let probes = join_all(contacts.iter().map(|contact| self.look_at(contact, own))).await;
        let running =
            Vec::from_iter(probes.iter().filter_map(|it| it.answer().ok()?.as_ref()?.info()));

        let (mut found, mut kept, mut ancestors) = (None, None, Vec::new());
        for (contact, probe) in contacts.into_iter().zip(&probes) {
            let (mut stranger, mut candidate) = (None, None);
            if let Probe::Answered(Some(sighting)) = probe {
                let own_entry = sighting.entry_of(own).filter(|it| it.raft_addr == own.raft_addr);
                let cluster = sighting.can_serve(own, &running);
                let cluster = cluster.map(|can_serve| OtherCluster {
                    can_serve,
                    claims_this_node: own_entry.is_some(),
                });
                let relation = self.relation_to(sighting, own, writes)?;
                let is_earlier = relation == Relation::Outgrown
                    || relation == Relation::None && own_entry.is_some();
                ancestors.extend(is_earlier.then(|| contact.to_string()));
                stranger =
                    Some(Stranger { is_listed: listed.contains(contact), relation, cluster });
                candidate = Some(Rival::new(contact, sighting.info(), own_entry.cloned()));
            }
            let is_caller = caller.as_ref() == Some(contact);
            match judge(&probe.map(|_| stranger), !self.is_expendable(), was_claimed) {
                Verdict::Rival => found = found.or(candidate),
                Verdict::Unchanged => {
                    kept = kept
                        .or(previous
                            .filter(|it| it.contact == *contact || was_claimed && is_caller))
                }
                Verdict::NoRival => {}
            }
        }
        let findings = &self.admin.context().recovery.findings;
        let rival = found.or(kept.cloned());
        ancestors.retain(|_| rival.is_none());
        findings.send_modify(|findings| findings.running_ancestors = ancestors);
        Ok(rival)
    }

    /// Returns whether nothing is lost if this node gives its cluster up.
    fn is_expendable(&self) -> bool {
        self.admin.has_bootstrapped() && self.members().len() <= 1 && !self.admin.holds_data()
    }

    /// Asks a contact. The answer is `None` if it belongs to this cluster or to none.
    async fn look_at(&self, contact: &Contact, own: &PeerInfo) -> Probe<Option<Sighting>> {
        let is_foreign = |id: ClusterId| id.is_some() && id != own.cluster_id;
        let dialer = self.admin.context().peers.dialer();
        let seed = match contact {
            Contact::Http(seed) => seed,
            Contact::Peer(address) => {
                return match probe(dialer, address, is_foreign).await {
                    Probe::Answered(node) if is_foreign(node.info.cluster_id) => {
                        Probe::Answered(Some(Sighting {
                            cluster: cluster_of(&node),
                            node: Some(node),
                        }))
                    }
                    other => other.map(|_| None),
                };
            }
        };
        let response = timeout(SEED_TIMEOUT, self.seeds.cluster(seed)).await;
        let cluster = match response.unwrap_or_else(|elapsed| Err(elapsed.to_string())) {
            Ok(seed) => seed.into_cluster(),
            Err(reason) => return Probe::Unknown(Doubt::Silent(reason)),
        };
        // HTTP does not give the cluster id, so a shared name counts as the same cluster.
        let ours = self.members();
        let is_ours = cluster.members.iter().any(|it| ours.iter().any(|our| our.name == it.name));
        let Some(first) = cluster.members.first().filter(|_| !is_ours) else {
            return Probe::Answered(None);
        };
        let node =
            match probe(dialer, cluster.leader.as_ref().unwrap_or(&first.raft_addr), is_foreign)
                .await
            {
                Probe::Answered(node) => Some(node),
                Probe::Nobody | Probe::Unknown(_) => None,
            };
        Probe::Answered(Some(Sighting { node, cluster: Some(cluster) }))
    }

    fn relation_to(
        &self,
        other: &Sighting,
        own: &PeerInfo,
        writes: &mut ClientWrites,
    ) -> io::Result<Relation> {
        let context = self.admin.context();
        let predecessors = context.predecessors()?;
        let may_be = |id: ClusterId| other.info().is_none_or(|info| info.cluster_id == id);
        // A recovered or restored node records its address as soon as it serves.
        let has_served = |members: &[Member]| members.iter().any(|it| !it.raft_addr.is_empty());
        let is_later_copy = |node: &FoundNode| {
            let is_unused = node.lineage.as_ref().is_some_and(|it| !has_served(&it.members));
            node.predecessor(own.cluster_id).is_some()
                || is_unused && !predecessors.is_empty() && has_served(&self.members())
        };
        if predecessors.iter().any(|it| may_be(it.cluster_id))
            || other.node.as_deref().is_some_and(is_later_copy)
        {
            return Ok(Relation::Recovery);
        }
        // The cluster of an etcd snapshot is known only by having this node as a member.
        let may_list_this_node = other.cluster.is_none() || other.entry_of(own).is_some();
        let ancestors = context.reader.snapshot().ancestors().map_err(io::Error::other)?;
        let is_ancestor = ancestors
            .into_iter()
            .any(|id| if id.is_some() { may_be(id) } else { may_list_this_node });
        let is_outgrown = is_ancestor
            && has_served(&self.members())
            && writes.exist(context)?
            && !planted(PlantedBug::RecoveredNodeYields);
        Ok(if is_outgrown { Relation::Outgrown } else { Relation::None })
    }

    /// Refuses all requests with the reason and the remedy. Joins the rival if that loses nothing.
    async fn yield_to(&self, Rival { contact, description, own_entry }: &Rival, own: &PeerInfo) {
        let PeerInfo { name, cluster_id, raft_addr, .. } = own;
        let joins_as = own_entry.as_ref().filter(|_| self.is_expendable());
        let origin = if self.admin.has_bootstrapped() {
            "this node bootstrapped cluster"
        } else {
            "this node has joined cluster"
        };
        let claim = format!(
            "{origin} {cluster_id}, but {description}, which lists {name} at {raft_addr} as a member"
        );
        let reason = match (own_entry, joins_as) {
            (None, _) => format!(
                "this node belongs to cluster {cluster_id}, but {description}. Keep the data of only one cluster: stop \
                 the nodes of the other, move their data directories away and let them join. Restore a backup on one \
                 node only. If that node is unrelated, remove it from `cluster`, `seeds` or --initial-cluster. If it is gone, \
                 restart this node"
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
        if self.admin.context().not_ready.refuse(Cause::Split, *cluster_id, reason.clone()) {
            log::error!("refusing all requests: {reason}");
        }
        let Some(entry) = joins_as else { return };
        let (level, result) = match self.request_join(contact, entry.voter, AskedBy::Node).await {
            Ok(()) => (log::Level::Info, format!("joined the other cluster through {contact}")),
            Err(error) => {
                (log::Level::Warn, format!("failed to join through {contact}, will retry: {error}"))
            }
        };
        self.seed_log.record(&contact.to_string(), level, result);
    }
}

impl Rival {
    fn new(contact: &Contact, node: Option<&PeerInfo>, own_entry: Option<ClusterMember>) -> Rival {
        let description = match (contact, node) {
            (Contact::Peer(address), Some(PeerInfo { name, cluster_id, .. })) => {
                format!("{name} at {address} belongs to cluster {cluster_id}")
            }
            _ => format!("the seed {contact} belongs to another"),
        };
        Rival { contact: contact.clone(), description, own_entry }
    }
}

impl Sighting {
    fn info(&self) -> Option<&PeerInfo> {
        self.node.as_ref().map(|node| &node.info)
    }

    /// Returns its member with the name of this node.
    fn entry_of(&self, own: &PeerInfo) -> Option<&ClusterMember> {
        self.cluster.as_ref()?.members.iter().find(|member| member.name == own.name)
    }

    /// Returns whether its cluster has a leader, or a majority of its voters among the `running` nodes.
    fn can_serve(&self, own: &PeerInfo, running: &[&PeerInfo]) -> Option<bool> {
        let (cluster, cluster_id) =
            (self.cluster.as_ref()?, self.info().map(|info| info.cluster_id));
        // Its members may still report this node's lost incarnation as their leader.
        let has_leader = cluster.leader.as_ref().is_some_and(|leader| *leader != own.raft_addr);
        let is_running = |name: &str| {
            running.iter().any(|it| Some(it.cluster_id) == cluster_id && it.name == name)
        };
        let voters = || cluster.members.iter().filter(|member| member.voter);
        let has_quorum = voters().filter(|voter| is_running(&voter.name)).count()
            >= majority_of(voters().count());
        Some(has_leader || has_quorum || self.node.is_none() && cluster.members.len() == 1)
    }
}
