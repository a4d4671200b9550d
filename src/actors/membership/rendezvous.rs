//! The rendezvous of members that have each restored the same snapshot, before any of them starts its node.
//!
//! etcd derives all ids from the member list, so two restores of a cluster cannot be told apart and their logs may mix.
//! Here all ids are random, and the members learn them from each other:
//!
//! 1. Each member presents its incarnation, and a cluster id that has the snapshot's fingerprint in its upper half.
//! 2. The first of a majority with equal fingerprints claims the cluster, by filling in the lower half with the time and
//!    a hash of that majority's incarnations. It withdraws if the next round shows another claim.
//! 3. It imports the snapshot with all listed members as voters, and starts its node. An absent member gets a
//!    placeholder id, which nobody ever takes.
//! 4. The others find their incarnation in its member list. If the hash shows that the list is still the first one and
//!    the release is the same, they import with that list and time, which gives the same store. Otherwise they start
//!    empty and receive the store. A member that finds its placeholder rejoins like one that has lost its disk.
//!
//! An incarnation adopts one cluster, and a cluster needs a majority of the list. Whatever the timing, at most one
//! cluster of a restore can therefore elect a leader.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::actors::messages::{Member, RequestError};
use crate::actors::peer::Spawner;
use crate::actors::peer::dial::Dialer;
use crate::actors::peer::handshake::{PeerInfo, Secret};
use crate::actors::peer::listener::PeerServer;
use crate::actors::peer::net::{Listener, Network};
use crate::actors::peer::versions::Versions;
use crate::actors::raft::members::probe::probe;
use crate::actors::raft::rpc::Response;
use crate::actors::raft::serve::encode_response;
use crate::actors::raft::voters::majority_of;
use crate::env::{Clock, Random};
use crate::metrics::Metrics;
use crate::types::{ClusterId, NEWEST_LEVEL, NodeId};

const ROUND_INTERVAL: Duration = Duration::from_millis(200);

/// The time for which a majority waits for the other members. It also covers the moment in which the importing member
/// starts its node and does not answer.
const GRACE: Duration = Duration::from_secs(5);

/// The time after which waiting for another member's import is logged as a warning.
const USUAL_IMPORT: Duration = Duration::from_mins(1);

/// One member's part in a rendezvous.
pub struct Rendezvous {
    /// The names and Raft addresses of all members, in the same order on each.
    pub members: Vec<(String, String)>,
    /// This member's position in `members`.
    pub own: usize,
    /// An incarnation that has never run. It must survive a restart until the outcome is stored.
    pub node_id: NodeId,
    /// A hash of the snapshot and of `members`.
    pub fingerprint: u64,
    pub network: Arc<dyn Network>,
    pub secret: Secret,
    pub random: Arc<dyn Random>,
    pub clock: Arc<dyn Clock>,
    /// Receives the reason for waiting.
    pub progress: watch::Sender<String>,
}

/// The state with which a member starts its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The snapshot, imported with these voters and as of this time.
    Import { cluster_id: ClusterId, voters: Vec<Member>, now_ms: u64 },
    /// An empty store.
    Adopt(ClusterId),
}

/// The reason why a member cannot take part.
#[derive(Debug, thiserror::Error)]
#[error(
    "this member was restored from a different snapshot, or with other options, than {0}; stop all members, and \
     restore the same file with the same --initial-cluster, --initial-cluster-token and --bump-revision on each"
)]
pub struct Mismatch(String);

/// A member's state, as this one sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Answer {
    /// It waits with the same snapshot.
    Waiting(NodeId),
    /// It waits with another snapshot.
    Different,
    /// It has claimed the import, or is yet to receive the store.
    Importing,
    /// It runs a cluster that has a place for this member.
    Expects(ClusterId, Vec<Member>),
    /// It does not count, for this reason.
    Absent(String),
}

impl Rendezvous {
    /// Waits for the outcome and passes it to `store`. Peers are answered until that returns.
    pub async fn run<T>(
        &self,
        listener: Box<dyn Listener>,
        store: impl AsyncFnOnce(Outcome) -> T,
    ) -> Result<T, Mismatch> {
        let (name, raft_addr) = self.members[self.own].clone();
        let info = watch::Sender::new(PeerInfo {
            cluster_id: self.cluster_id(0),
            node_id: self.node_id,
            name,
            raft_addr,
            http_addr: String::new(),
        });
        let (_tasks, spawner) = Spawner::new(tokio::runtime::Handle::current());
        let presented = info.subscribe();
        let dialer = Dialer {
            network: self.network.clone(),
            spawner,
            secret: self.secret.clone(),
            versions: Versions::new(NEWEST_LEVEL, watch::channel(NEWEST_LEVEL).1),
            random: self.random.clone(),
            metrics: Arc::new(Metrics::new("")),
            info: Arc::new(move || presented.borrow().clone()),
        };
        let work = async { Ok(store(self.decide(&dialer, &info).await?).await) };
        tokio::select! {
            biased;
            result = work => result,
            () = server(&dialer, info.subscribe()).run(listener) => unreachable!("a peer server never stops by itself"),
        }
    }

    async fn decide(
        &self,
        dialer: &Dialer,
        info: &watch::Sender<PeerInfo>,
    ) -> Result<Outcome, Mismatch> {
        let (started, quorum) = (Instant::now(), majority_of(self.members.len()));
        let (mut claim, mut first_since) = (None, None);
        loop {
            let answers =
                join_all((0..self.members.len()).map(|index| self.probe(dialer, index))).await;
            if let Some((cluster_id, members)) = self.find_cluster(&answers, quorum)? {
                info.send_modify(|info| info.cluster_id = cluster_id);
                return Ok(self.follow(cluster_id, &members));
            }
            let present =
                Vec::from_iter(answers.iter().map(|it| {
                    if let Answer::Waiting(node_id) = it { Some(*node_id) } else { None }
                }));
            let count = present.iter().flatten().count();
            let is_first = may_claim(&answers, self.own);
            first_since = is_first.then(|| first_since.unwrap_or_else(Instant::now));
            let is_due =
                first_since.is_some_and(|since| count == answers.len() || since.elapsed() >= GRACE);
            if is_due
                && let Some(outcome) =
                    claim.and_then(|cluster_id| self.import(cluster_id, &present))
            {
                return Ok(outcome);
            }
            claim = is_due.then(|| self.claim((self.clock.unix_ms() / 1_000) as u32, &present));
            info.send_modify(|info| info.cluster_id = claim.unwrap_or(self.cluster_id(0)));
            if !is_due {
                self.report(&answers, started.elapsed());
                sleep(ROUND_INTERVAL).await;
            }
        }
    }

    /// Returns the cluster to adopt, if it runs already. Fails if a majority cannot have this member's snapshot.
    fn find_cluster(
        &self,
        answers: &[Answer],
        quorum: usize,
    ) -> Result<Option<(ClusterId, Vec<Member>)>, Mismatch> {
        let mut different = Vec::new();
        for ((name, _), answer) in self.members.iter().zip(answers) {
            match answer {
                Answer::Expects(id, members) if self.is_same_snapshot(*id) => {
                    return Ok(Some((*id, members.clone())));
                }
                Answer::Expects(..) => return Err(Mismatch(name.clone())),
                Answer::Different => different.push(&**name),
                _ => {}
            }
        }
        if answers.len() - different.len() < quorum {
            Err(Mismatch(different.join(" and ")))
        } else {
            Ok(None)
        }
    }

    async fn probe(&self, dialer: &Dialer, index: usize) -> Answer {
        if index == self.own {
            return Answer::Waiting(self.node_id);
        }
        let (name, address) = &self.members[index];
        let result = probe(dialer, address, is_claimed).await;
        let node = match result.answer() {
            Ok(node) => node,
            // Only a majority of answers decides anything.
            Err(reason) => return Answer::Absent(format!("is unreachable at {address}: {reason}")),
        };
        let (peer, members) = (&node.info, node.members.iter().flat_map(|it| it.members.clone()));
        match peer.cluster_id {
            ClusterId::NONE => Answer::Absent("has no restored data directory".into()),
            id if is_claimed(id) => self.judge_cluster(id, members.collect()),
            id if !self.is_same_snapshot(id) => Answer::Different,
            _ if peer.name != *name => {
                Answer::Absent(format!("was restored with --name {}", peer.name))
            }
            _ => Answer::Waiting(peer.node_id),
        }
    }

    fn judge_cluster(&self, cluster_id: ClusterId, members: Vec<Member>) -> Answer {
        let own_ids = [self.node_id, placeholder(cluster_id, &self.members[self.own].0)];
        if members.iter().any(|member| own_ids.contains(&member.node_id)) {
            Answer::Expects(cluster_id, members)
        } else if members.is_empty() && self.is_same_snapshot(cluster_id) {
            Answer::Importing
        } else {
            Answer::Absent(format!("runs cluster {cluster_id}, which is not from this restore"))
        }
    }

    /// Returns the id of a cluster that the `present` incarnations form at this time.
    fn claim(&self, unix_s: u32, present: &[Option<NodeId>]) -> ClusterId {
        let hash = crc32fast::hash(format!("{} {present:?}", env!("CARGO_PKG_VERSION")).as_bytes());
        self.cluster_id(u64::from(unix_s) << 32 | u64::from(hash.max(1)))
    }

    /// Returns the first state of a cluster, if it was claimed for exactly the `present` incarnations.
    fn import(&self, cluster_id: ClusterId, present: &[Option<NodeId>]) -> Option<Outcome> {
        let voters =
            self.members.iter().cloned().zip(present).map(|((name, raft_addr), node_id)| {
                let node_id = node_id.unwrap_or_else(|| placeholder(cluster_id, &name));
                Member { node_id, name, raft_addr, http_addr: String::new(), voter: true }
            });
        let unix_s = (cluster_id.0 >> 32) as u32;
        (self.claim(unix_s, present) == cluster_id).then(|| Outcome::Import {
            cluster_id,
            voters: voters.collect(),
            now_ms: u64::from(unix_s) * 1_000,
        })
    }

    /// Returns the state with which this member enters a running cluster.
    fn follow(&self, cluster_id: ClusterId, members: &[Member]) -> Outcome {
        let present = Vec::from_iter(self.members.iter().map(|(name, _)| {
            let member = members.iter().find(|it| it.name == *name)?;
            Some(member.node_id).filter(|id| *id != placeholder(cluster_id, name))
        }));
        let import =
            self.import(cluster_id, &present).filter(|_| present[self.own] == Some(self.node_id));
        import.unwrap_or(Outcome::Adopt(cluster_id))
    }

    /// Publishes and logs the reason for waiting, if it has changed.
    fn report(&self, answers: &[Answer], waited: Duration) {
        let states = self.members.iter().zip(answers).map(|((name, _), answer)| match answer {
            Answer::Waiting(_) | Answer::Expects(..) => format!("{name} is ready"),
            Answer::Different => {
                format!("{name} was restored from a different snapshot or with different options")
            }
            Answer::Importing => format!("{name} is importing or receiving the snapshot"),
            Answer::Absent(reason) => format!("{name} {reason}"),
        });
        let mut reason =
            format!("waiting for the restored members: {}", Vec::from_iter(states).join("; "));
        let needs_operator =
            waited >= if answers.contains(&Answer::Importing) { USUAL_IMPORT } else { GRACE };
        if needs_operator {
            reason += ". If this persists, restore the same snapshot on all members and start them. To rejoin a running \
                       cluster instead, empty this member's data directory";
        }
        if self.progress.send_replace(reason.clone()) != reason {
            log::log!(if needs_operator { log::Level::Warn } else { log::Level::Info }, "{reason}");
        }
    }

    fn cluster_id(&self, claim: u64) -> ClusterId {
        ClusterId(u128::from(self.fingerprint) << 64 | u128::from(claim))
    }

    fn is_same_snapshot(&self, id: ClusterId) -> bool {
        id.0 >> 64 == u128::from(self.fingerprint)
    }
}

/// Returns whether the member at position `own` is the first of a waiting majority, and no other has claimed the import.
fn may_claim(answers: &[Answer], own: usize) -> bool {
    let is_waiting = |answer: &Answer| matches!(answer, Answer::Waiting(_));
    answers.iter().filter(|it| is_waiting(it)).count() >= majority_of(answers.len())
        && answers.iter().position(is_waiting) == Some(own)
        && !answers.contains(&Answer::Importing)
}

/// Returns whether the lower half of a cluster id is filled in.
fn is_claimed(cluster_id: ClusterId) -> bool {
    cluster_id.0 as u64 != 0
}

/// Returns the id of a voter that was absent when its cluster formed.
fn placeholder(cluster_id: ClusterId, name: &str) -> NodeId {
    let mut id = [0; 8];
    blake3::Hasher::new()
        .update(&cluster_id.0.to_le_bytes())
        .update(name.as_bytes())
        .finalize_xof()
        .fill(&mut id);
    NodeId::from_le_bytes(id)
}

/// The payload that a connection may have in progress while its requests are refused.
const MAX_REFUSED_BYTES: usize = 1 << 20;

/// Returns a server that completes handshakes and refuses all requests.
fn server(dialer: &Dialer, info: watch::Receiver<PeerInfo>) -> PeerServer {
    let Dialer { network, spawner, secret, versions, random, metrics, .. } = dialer.clone();
    let reason =
        "that member was restored from a snapshot, and waits for the other restored members".into();
    let refusal = encode_response(&Response::Failed(RequestError::NotReady { reason }));
    PeerServer {
        spawner,
        secret,
        versions,
        renewals: network.renewals(),
        random,
        info,
        serve: Arc::new(move |_, _, _| Box::pin(std::future::ready(refusal.clone()))),
        on_connected: Arc::new(|_| {}),
        on_disconnected: Arc::new(|_| {}),
        on_misdirected: Arc::new(|_| {}),
        metrics,
        slow_requests: Default::default(),
        max_request_bytes: MAX_REFUSED_BYTES,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_member_of_a_waiting_majority_claims() {
        let all = [
            Answer::Waiting(1),
            Answer::Importing,
            Answer::Different,
            Answer::Absent(String::new()),
        ];
        for count in 1..=5 {
            for number in 0..1 << (2 * count) {
                let answers =
                    Vec::from_iter((0..count).map(|at| all[number >> (2 * at) & 3].clone()));
                let mut waiting = Vec::from_iter((0..count).filter(|at| answers[*at] == all[0]));
                waiting
                    .truncate(usize::from(2 * waiting.len() > count && !answers.contains(&all[1])));
                assert_eq!(
                    Vec::from_iter((0..count).filter(|own| may_claim(&answers, *own))),
                    waiting
                );
            }
        }
    }
}
