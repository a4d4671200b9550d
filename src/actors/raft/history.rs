//! The comparison of two members' histories, which may have forked if machines went back in time or were cloned.
//!
//! Raft takes two entries with the same term and index for the same entry. That fails if a majority has forgotten a term, and
//! uses it again. So each leader puts a random [`LeadershipId`](crate::types::LeadershipId) into its first entry (`opening`), and the
//! store remembers where the terms began (`storage::kv::terms`). Two logs have *forked* if a term begins differently in them, or if
//! one lacks an entry that the other knows to be committed, although Raft guarantees that it has it (`summary`).
//!
//! * A leader sends its last terms with every append. A follower accepts nothing from a leadership before it has compared them.
//! * A node that starts compares its history with that of every member before it campaigns. While a member has committed entries that
//!   it lacks, it helps to elect no leader without them. A running member thus prevents the fork.
//! * A node that has forked from a leader with a quorum stops (`membership::divergence`).
//!
//! docs/design/recovery.md, "Forked histories", has the reasons and the limits.

mod findings;
mod opening;
mod summary;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

pub(crate) use self::findings::{Evidence, Findings, PeerName};
pub(super) use self::opening::Openings;
pub use self::summary::History;
pub(crate) use self::summary::Relation;
use super::context::Context;
use super::format::encode_entry;
use super::members::admin::peer_node;
use super::members::probe::{Probe, probe};
use super::read::quorum::vote_of;
use super::replication::peers::ask;
use super::rpc::{Request, Response};
use super::types::{Entry, log_id};
use crate::actors::messages::{Member, RequestError};
use crate::actors::peer::handshake::Purpose;
use crate::actors::peer::link::Link;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::error::StorageError;
use crate::storage::identity::{Identity, Standing};
use crate::storage::kv::KvReader;
use crate::storage::kv::terms::{TermStart, Terms};
use crate::storage::log::{Log, LogEntry};
use crate::sync::Mutex;
use crate::types::{NodeId, Revision, since};

/// The timeout of a comparison, which is that of the other queries at a start.
const TIMEOUT: Duration = Duration::from_secs(3);

const FOLLOWER_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The generation of a store and the term of its last entry, which together determine its terms.
type AppliedTerm = (u64, Option<u64>);

/// The result of asking a peer for its history.
pub(crate) struct Comparison {
    pub relation: Relation,
    /// Whether the peer's last change of the members is earlier in its log than this node's.
    pub has_older_members: bool,
}

/// This node's history, and what it has found out about those of its peers.
pub struct Histories {
    reader: KvReader,
    log: Arc<ArcSwapOption<Log>>,
    /// The last leadership whose log is known to continue this node's, and the term up to which that is known.
    accepted: Mutex<Option<(TermStart, u64)>>,
    /// The end of this node's history when it was last elected.
    as_leader: Mutex<Option<History>>,
    /// The terms of the store, as they were last read.
    applied_terms: ArcSwapOption<(AppliedTerm, Arc<Terms>)>,
    pub(crate) findings: Findings,
}

impl Histories {
    pub(crate) fn new(reader: KvReader, log: Arc<ArcSwapOption<Log>>) -> Histories {
        let (accepted, as_leader, applied_terms, findings) = Default::default();
        Histories { reader, log, accepted, as_leader, applied_terms, findings }
    }

    pub(super) fn own(&self) -> io::Result<History> {
        let log = self.log.load_full().ok_or_else(|| io::Error::other("the log is not open"))?;
        History::read(&self.reader.snapshot(), &log)
    }

    /// Returns the terms of the newest state, and its revision.
    pub(crate) fn applied_terms(&self) -> Result<(Arc<Terms>, Revision), StorageError> {
        let (generation, state) = self.reader.snapshot_with_generation();
        let key = (generation, state.applied().map(|id| id.term));
        if let Some((_, terms)) =
            self.applied_terms.load().as_deref().filter(|(read_at, _)| *read_at == key)
        {
            return Ok((terms.clone(), state.revision()));
        }
        let terms = Arc::new(state.terms()?);
        self.applied_terms.store(Some(Arc::new((key, terms.clone()))));
        Ok((terms, state.revision()))
    }

    /// Returns what the leader of `term` sends with each request.
    pub(super) fn of_leader(&self, term: u64) -> io::Result<History> {
        let mut cached = self.as_leader.lock();
        match cached.as_ref().filter(|it| it.newest().is_some_and(|start| start.id.term == term)) {
            Some(history) => Ok(history.clone()),
            None => Ok(cached.insert(self.own()?.into_end()).clone()),
        }
    }

    /// Compares the history that a leader has sent with a request, unless its leadership is accepted already.
    pub(super) fn compare_with_leader(
        &self,
        own_id: NodeId,
        leader: impl FnOnce() -> PeerName,
        theirs: &History,
    ) -> io::Result<Relation> {
        if self.is_accepted(own_id, theirs) || planted(PlantedBug::LeadershipIdIgnored) {
            return Ok(Relation::Compatible);
        }
        Ok(self.record(leader(), &self.own()?, theirs))
    }

    fn is_accepted(&self, own_id: NodeId, theirs: &History) -> bool {
        let (mut accepted, log) = (self.accepted.lock(), self.log.load());
        let (Some((leadership, term)), Some(log)) = (accepted.as_mut(), log.as_ref()) else {
            return false;
        };
        let state = log.state();
        let last_term = state.last.map_or(0, |id| id.term);
        // A later term has come from that leader, unless this node has elected itself since, as an only voter can.
        if last_term > *term && vote_of(&state).is_some_and(|it| it.leader_id.voted_for != own_id) {
            *term = last_term;
        }
        Some(*leadership) == theirs.newest() && last_term <= *term
    }

    /// Compares two histories, and records the result.
    pub(super) fn record(&self, peer: PeerName, own: &History, theirs: &History) -> Relation {
        let relation = match own.relation_to(theirs) {
            _ if planted(PlantedBug::LeadershipIdIgnored) => Relation::Compatible,
            relation => relation,
        };
        match relation {
            Relation::Forked => self.findings.note_fork(peer, Evidence::Terms),
            Relation::Compatible => {
                if theirs.has_all_commits_of(own) {
                    let term =
                        own.newest().map(|it| it.id).max(own.committed).map_or(0, |id| id.term);
                    *self.accepted.lock() = theirs.newest().map(|leadership| (leadership, term));
                }
                self.findings.note_compatible(peer, theirs.committed);
            }
            Relation::Unknown => {}
        }
        relation
    }

    /// Returns whether the log has other contents under the id of one of these entries. A leader whose memory was reverted too
    /// continues its leadership, so that only the entries show the fork.
    pub(super) fn has_other_version_of(&self, entries: &[Entry]) -> bool {
        let log = self.log.load();
        let Some(log) = log.as_ref() else { return false };
        let mut resent = entries
            .iter()
            .take_while(|it| log.state().last.is_some_and(|last| it.log_id.index <= last.index));
        resent.any(|entry| {
            let id = log_id(&entry.log_id);
            if log.term_at(id.index) != Some(id.term) || planted(PlantedBug::LeadershipIdIgnored) {
                return false;
            }
            let stored = log.read(id.index..id.index + 1, 0).unwrap_or_default();
            let differs = |new: LogEntry| {
                stored.iter().any(|old| old.id == new.id && old.payload != new.payload)
            };
            encode_entry(entry).is_ok_and(differs)
        })
    }

    /// Discards everything, for a new incarnation.
    pub(super) fn forget(&self) {
        (*self.accepted.lock(), *self.as_leader.lock()) = (None, None);
        self.findings.forget();
    }
}

impl Context {
    /// Returns this node's history, unless a part of its files is lost or being replaced. Without its vote, it would seem to have forked.
    fn own_history(&self) -> io::Result<History> {
        let incarnation = || {
            let Identity { node_id, standing, .. } = *self.identity.borrow();
            (!matches!(standing, Standing::Damaged | Standing::Resetting)).then_some(node_id)
        };
        let (before, history) = (incarnation(), self.histories.own());
        match before.is_some() && before == incarnation() {
            true => history,
            false => Err(io::Error::other("its data is being replaced")),
        }
    }

    /// Waits until a follower has accepted this leader's history. One with another history could otherwise take a read index for an
    /// index of its own log.
    pub(super) async fn wait_until_followed_by(&self, peer: NodeId) -> Result<(), RequestError> {
        let deadline = Instant::now() + self.timing.election_timeout_max;
        while !self.histories.findings.is_follower(peer)
            && self.level() >= since::LEADERSHIP_IDS
            && self.raft().is_ok_and(|raft| self.leads(&raft))
        {
            if Instant::now() >= deadline {
                let reason = "this node has not accepted the leader's log yet".into();
                return Err(RequestError::NotReady { reason });
            }
            sleep(FOLLOWER_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Handles [`Request::CompareHistory`].
    pub(super) fn answer_comparison(
        &self,
        peer: PeerName,
        theirs: &History,
    ) -> Result<Response, RequestError> {
        let own = self.own_history().map_err(unreadable)?;
        self.histories.record(peer, &own, theirs);
        Ok(Response::History(own))
    }

    /// Compares this node's history with those of the nodes at the members' addresses. They may have been replaced by incarnations
    /// that this history does not know.
    pub(crate) async fn compare_histories(&self, members: &[Member]) {
        let cluster_id = self.identity.borrow().cluster_id;
        let is_other = |it: &&Member| it.node_id != self.own_id() && it.reservation().is_none();
        let compare = async |member: &Member| {
            let address = self.peers.address(member.node_id, &peer_node(member, false));
            if self.level() >= since::LEADERSHIP_IDS
                && let Probe::Answered(node) = probe(self.peers.dialer(), &address, |_| false).await
                && node.info.cluster_id == cluster_id
                && node.info.node_id != self.own_id()
            {
                let _ = self.compare_history(PeerName { address, ..(&node.info).into() }).await;
            }
        };
        join_all(members.iter().filter(is_other).map(compare)).await;
    }

    /// Compares this node's history with that of a peer. Both record the result. Returns `None` if there is none.
    pub(crate) async fn compare_history(&self, peer: PeerName) -> Option<Comparison> {
        let (own_id, own) = (self.own_id(), self.own_history().ok()?);
        let purpose = Purpose::Member { expect: peer.node_id };
        let link = Link::open(self.peers.dialer().clone(), &peer.address, purpose);
        match ask(&link, &Request::CompareHistory(own.clone()), TIMEOUT).await {
            Ok(Response::History(theirs)) if self.own_id() == own_id => Some(Comparison {
                relation: self.histories.record(peer, &own, &theirs),
                has_older_members: theirs.membership < own.membership,
            }),
            _ => None,
        }
    }

    /// Returns a member that has committed entries which this node lacks, as of their last comparison.
    pub(crate) fn member_ahead(&self) -> Option<String> {
        let last = self.log.load().as_ref()?.state().last.max(self.reader.snapshot().applied());
        self.histories.findings.member_ahead_of(last)
    }
}

pub(super) fn unreadable(error: io::Error) -> RequestError {
    RequestError::NotReady { reason: format!("failed to read this node's history: {error}") }
}
