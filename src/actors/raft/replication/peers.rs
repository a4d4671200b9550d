//! The links to other nodes, one per node and lane.
//!
//! Heartbeats, log entries, forwarded requests, large forwarded writes and snapshots each have their own connection, so that
//! nothing large delays a heartbeat, a renewal or a read index.
//!
//! Addresses come from the current membership ([`Peers::remember`]) and from the handshakes of members that have moved
//! (`addresses.rs`). They are looked up here because openraft keeps a member's client even when its address changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::addresses::Addresses;
use super::round_trips::RoundTrips;
use super::transfer::Sources;
use crate::actors::messages::RequestError;
use crate::actors::peer::dial::Dialer;
use crate::actors::peer::handshake::{PeerInfo, Purpose};
use crate::actors::peer::link::{Link, LinkError};
use crate::actors::raft::context::RaftTiming;
use crate::actors::raft::read::lease::Promises;
use crate::actors::raft::rpc::{Request, Response};
use crate::actors::raft::types::PeerNode;
use crate::codec;
use crate::sync::Mutex;
use crate::types::{Level, NodeId};

/// The kind of traffic that a link carries. Its name is a label in the metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Lane {
    Heartbeat,
    Raft,
    Forward,
    Snapshot,
    /// A second connection for forwarded writes, which takes the large ones.
    #[strum(serialize = "forward")]
    Bulk,
}

/// The limit on the wait for a response.
#[derive(Clone, Copy)]
pub(crate) enum Timeout {
    /// The caller's own deadline. The request is withdrawn if it is unsent after `send_within` for lack of a connection.
    Total { limit: Duration, send_within: Option<Duration> },
    /// The time for which nothing may move on the connection. This suits whatever may be large, or wait behind something large.
    Stall(Duration),
}

impl Timeout {
    pub(crate) fn total(limit: Duration) -> Timeout {
        Timeout::Total { limit, send_within: None }
    }
}

/// All links of a node. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    dialer: Dialer,
    links: Arc<Mutex<BTreeMap<(NodeId, Lane), Link>>>,
    monitoring_links: Arc<Mutex<BTreeMap<NodeId, Link>>>,
    addresses: Arc<Mutex<Addresses>>,
    round_trips: Arc<Mutex<RoundTrips>>,
    promises: Arc<Mutex<Promises>>,
    /// The snapshots that this node is sending.
    pub snapshot_sources: Arc<Sources>,
}

/// The error of a peer request.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("failed to encode the request or decode the response: {0}")]
    Codec(#[from] codec::CodecError),
    #[error("{0}")]
    Failed(RequestError),
    #[error("the response does not match the request")]
    Mismatch,
    #[error("the leader was replaced before it responded")]
    Replaced,
}

impl PeerError {
    /// Returns whether the request was certainly never sent.
    pub(crate) fn surely_unsent(&self) -> bool {
        matches!(self, PeerError::Link(LinkError::Unreachable { .. } | LinkError::TakenBack { .. }))
    }
}

impl Peers {
    pub fn new(dialer: Dialer) -> Peers {
        Peers {
            dialer,
            links: Arc::default(),
            monitoring_links: Arc::default(),
            addresses: Arc::default(),
            round_trips: Arc::default(),
            promises: Arc::default(),
            snapshot_sources: Arc::default(),
        }
    }

    /// Returns the address at which to dial a member.
    pub fn address(&self, node_id: NodeId, node: &PeerNode) -> String {
        self.addresses.lock().get(node_id).unwrap_or(&node.raft_addr).to_owned()
    }

    /// Returns the link to a member. Opens a new one if the address has changed.
    pub fn link(&self, node_id: NodeId, node: &PeerNode, lane: Lane) -> Link {
        let address = self.address(node_id, node);
        let mut links = self.links.lock();
        match links.get(&(node_id, lane)) {
            Some(link) if link.address() == address => link.clone(),
            _ => {
                let purpose = Purpose::Member { expect: node_id };
                let link = Link::open(self.dialer.clone(), &address, purpose);
                links.insert((node_id, lane), link.clone());
                link
            }
        }
    }

    /// Returns the link to a current member, or `None` if the node is none.
    pub(crate) fn member_link(&self, node_id: NodeId, lane: Lane) -> Option<Link> {
        let raft_addr = self.addresses.lock().get(node_id)?.to_owned();
        Some(self.link(node_id, &PeerNode { raft_addr, ..PeerNode::default() }, lane))
    }

    /// Returns the link for requests about a member. It is separate because a request that times out closes its
    /// connection, and monitoring a slow member must not fail the writes or the snapshot on their way there.
    pub(crate) fn monitoring_link(&self, node_id: NodeId, node: &PeerNode) -> Link {
        let address = self.address(node_id, node);
        let mut links = self.monitoring_links.lock();
        links.retain(|id, link| *id != node_id || link.address() == address);
        let open =
            || Link::open(self.dialer.clone(), &address, Purpose::Member { expect: node_id });
        links.entry(node_id).or_insert_with(open).clone()
    }

    pub(crate) fn close_monitoring_link(&self, node_id: NodeId) {
        self.monitoring_links.lock().remove(&node_id);
    }

    /// Returns the members at whose address a link has found another node since the last call.
    pub(crate) fn take_misdirected(&self) -> BTreeSet<NodeId> {
        let links = self.links.lock();
        let monitoring_links = self.monitoring_links.lock();
        let all = links.iter().map(|((id, _), link)| (id, link)).chain(&*monitoring_links);
        all.filter(|(_, link)| link.state.was_misdirected.swap(false, Ordering::Relaxed))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Returns the protocol version of the heartbeat connection to a member, or `None` if there is none.
    pub fn version(&self, node_id: NodeId) -> Option<Level> {
        let links = self.links.lock();
        links.get(&(node_id, Lane::Heartbeat))?.version()
    }

    /// Returns whether any link to a member has an open connection.
    pub fn is_connected(&self, node_id: NodeId) -> bool {
        let links = self.links.lock();
        links.iter().any(|((id, _), link)| *id == node_id && link.version().is_some())
    }

    /// Returns the bytes of entries and snapshot chunks that are on their way to a member, if it has sent a receipt within `period`.
    pub(crate) fn arriving_bytes(&self, node_id: NodeId, period: Duration) -> Option<u64> {
        let links = self.links.lock();
        let state = |lane| Some(&links.get(&(node_id, lane))?.state);
        let moving = [Lane::Raft, Lane::Snapshot]
            .into_iter()
            .filter_map(state)
            .filter(|it| it.receipts.has_moved_within(period));
        moving.map(|state| state.pending_bytes.load(Ordering::Relaxed)).max()
    }

    /// Makes the next heartbeat reconnect and renegotiate the protocol version.
    pub(crate) fn ask_version_again(&self, node_id: NodeId) {
        if let Some(link) = self.close(node_id, Lane::Heartbeat) {
            self.dialer.versions.forget(link.address());
        }
    }

    /// Removes the links of a lane, so that the next request opens a new one. An old link closes after its last request.
    pub fn close(&self, node_id: NodeId, lane: Lane) -> Option<Link> {
        let mut links = self.links.lock();
        if lane == Lane::Forward {
            links.remove(&(node_id, Lane::Bulk));
        }
        links.remove(&(node_id, lane))
    }

    /// Records the members' current addresses and drops the links to non-members.
    pub(crate) fn remember(&self, members: BTreeMap<NodeId, String>) {
        let mut links = self.links.lock();
        links.retain(|(node_id, _), _| members.contains_key(node_id));
        self.monitoring_links.lock().retain(|node_id, _| members.contains_key(node_id));
        self.round_trips.lock().retain(|node_id| members.contains_key(node_id));
        self.snapshot_sources.retain(|node_id| members.contains_key(&node_id));
        self.promises().retain(|node_id, _| members.contains_key(node_id));
        self.addresses.lock().remember(members);
    }

    /// Records the addresses to which members are about to move.
    pub(crate) fn expect_moves(&self, addresses: BTreeMap<NodeId, String>) {
        self.addresses.lock().expected = addresses;
    }

    /// Records the address that a member advertised in its handshake.
    pub(crate) fn note_advertised(&self, info: &PeerInfo) {
        self.addresses.lock().note_advertised(info.node_id, &info.raft_addr);
    }

    /// Returns the estimated round-trip time to a member, or zero if it has not been measured. It is capped at the
    /// longest that a heartbeat survives, so that no wait that follows from it outlasts an election by much.
    pub fn round_trip(&self, node_id: NodeId, timing: &RaftTiming) -> Duration {
        self.round_trips
            .lock()
            .estimate(node_id)
            .unwrap_or_default()
            .min(timing.heartbeat_timeout())
    }

    /// Returns the longest such estimate of any member.
    pub fn longest_round_trip(&self, timing: &RaftTiming) -> Duration {
        self.round_trips.lock().longest().unwrap_or_default().min(timing.heartbeat_timeout())
    }

    /// Returns a round-trip time that the last several requests to a member all took, or zero if there were too few.
    pub(crate) fn lasting_round_trip(&self, node_id: NodeId) -> Duration {
        self.round_trips.lock().lasting(node_id).unwrap_or_default()
    }

    pub(crate) fn note_leader_change(&self) {
        self.round_trips.lock().note_leader_change();
    }

    pub fn promises(&self) -> MutexGuard<'_, Promises> {
        self.promises.lock()
    }

    /// Discards all links and addresses, for a new incarnation.
    pub fn forget(&self) {
        self.remember(BTreeMap::new());
    }

    /// Sends a request to a member and waits for the response.
    pub async fn ask(
        &self,
        node_id: NodeId,
        node: &PeerNode,
        lane: Lane,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, PeerError> {
        self.ask_with(node_id, node, lane, request, Timeout::total(timeout)).await
    }

    /// Like `ask`, with any kind of timeout.
    pub(crate) async fn ask_with(
        &self,
        node_id: NodeId,
        node: &PeerNode,
        lane: Lane,
        request: &Request,
        timeout: Timeout,
    ) -> Result<Response, PeerError> {
        let started = Instant::now();
        let link = self.link(node_id, node, lane);
        // These requests wait for neither a disk nor another node, so on an open connection they take one round trip.
        let is_immediate = matches!(request, Request::AskLease | Request::AskClock);
        let was_connected = link.version().is_some();
        let response = ask_with(&link, request, timeout).await;
        if let Err(PeerError::Link(LinkError::Unreachable { .. })) = &response {
            let address = link.address();
            if let Some(advertised) = self.addresses.lock().note_unreachable(node_id, address) {
                log::info!(
                    "{} is unreachable at {address}; trying its advertised address {advertised}",
                    node.name
                );
            }
        }
        let peer_metrics = &self.dialer.metrics.peers;
        match &response {
            Err(PeerError::Link(LinkError::TakenBack { .. })) => {}
            Err(PeerError::Link(_)) => {
                peer_metrics.count_failure(lane.into());
                link.traffic.failures.inc();
                self.round_trips.lock().note_failure(node_id);
            }
            Ok(_) if is_immediate && was_connected => {
                self.round_trips.lock().record(node_id, started);
            }
            Ok(_) if lane == Lane::Heartbeat && !is_immediate => {
                peer_metrics.observe_round_trip(&node.name, started.elapsed());
                link.traffic.round_trip.observe(started.elapsed());
            }
            _ => {}
        }
        response
    }

    pub fn dialer(&self) -> &Dialer {
        &self.dialer
    }
}

/// Sends a request over `link`. Converts a `Response::Failed` into an error.
pub(crate) async fn ask(
    link: &Link,
    request: &Request,
    timeout: Duration,
) -> Result<Response, PeerError> {
    ask_with(link, request, Timeout::total(timeout)).await
}

/// Like [`ask`], with any kind of timeout.
pub(crate) async fn ask_with(
    link: &Link,
    request: &Request,
    timeout: Timeout,
) -> Result<Response, PeerError> {
    let payload = Bytes::from(codec::encode_expecting(request, request.expected_bytes())?);
    let response = match timeout {
        Timeout::Total { limit, send_within } => {
            let started = Instant::now();
            let send_by = send_within.map(|within| started + within);
            link.call_soon(payload, send_by, started + limit).await?
        }
        Timeout::Stall(limit) => link.call_unless_stalled(payload, limit).await?,
    };
    match codec::decode(&response)? {
        Response::Failed(error) => Err(PeerError::Failed(error)),
        response if response.is_in_range() => Ok(response),
        _ => Err(PeerError::Mismatch),
    }
}
