//! Former names of released methods. Clippy reports a call from inside the workspace.
#![cfg_attr(clippy, deprecated = "call the method to which this one forwards")]

use std::sync::Arc;
use std::time::Duration;

use rustls::{ClientConfig, ServerConfig};
use tokio::time::Instant;

use crate::actors::identity_store::IdentityStore;
use crate::actors::messages::{Member, RequestError};
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::raft::batching::batch::Batch;
use crate::actors::raft::batching::window::BatchWindow;
use crate::actors::raft::context::{Context, RaftTiming};
use crate::actors::raft::freshness::Freshness;
use crate::actors::raft::members::admin::Admin;
use crate::actors::raft::replication::addresses::Addresses;
use crate::actors::raft::replication::peers::Peers;
use crate::actors::raft::replication::reachability::Reachability;
use crate::actors::raft::rpc::{MemberStanding, Request};
use crate::actors::raft::timing::clock::LogClock;
use crate::actors::raft::types::{RaftLogId, Vote};
use crate::actors::space::{Space, SpaceState};
use crate::config::Config;
use crate::config::kvs::KvsConfig;
use crate::frontend::access_control::AuthenticatedCaller;
use crate::frontend::{Frontend, Permissions};
use crate::http::State;
use crate::os::tls::Tls;
use crate::types::NodeId;

#[doc(hidden)]
impl IdentityStore {
    pub fn look(&self, segment: &str) -> Result<(), String> {
        self.check_directory(segment)
    }
}

#[doc(hidden)]
impl Batch {
    pub fn is_large_beside(&self, uncommitted: usize) -> bool {
        self.is_large_enough(uncommitted)
    }

    pub fn lacks_beside(&self, uncommitted: usize) -> usize {
        self.missing_commands(uncommitted)
    }
}

#[doc(hidden)]
impl BatchWindow {
    pub fn company(&self) -> usize {
        self.target_size()
    }

    pub fn hold(&self) -> Duration {
        self.max_wait()
    }
}

#[doc(hidden)]
impl Context {
    pub async fn next_look(&self, interval: Duration) {
        self.next_tick(interval).await
    }

    pub fn note_leader_contact(&self, vote: &Vote, _committed: Option<&RaftLogId>) {
        self.note_message_from_leader(vote)
    }

    pub fn hear_leader(&self, vote: &Vote, _committed: Option<&RaftLogId>) {
        self.note_message_from_leader(vote)
    }

    pub fn meet(&self, info: &PeerInfo) {
        self.note_connection(info)
    }
}

#[doc(hidden)]
impl RaftTiming {
    pub fn leader_silence(&self) -> Duration {
        self.contact_timeout()
    }

    pub fn patience(&self) -> Duration {
        self.no_leader_timeout()
    }
}

#[doc(hidden)]
impl Freshness {
    pub fn hear(&self, committed_end: Option<u64>, applied_end: u64) {
        self.note_contact(committed_end, applied_end)
    }

    pub fn silence(&self) -> Option<Duration> {
        self.time_since_contact()
    }
}

#[doc(hidden)]
impl Admin {
    pub fn answers_within(&self) -> Duration {
        self.response_timeout()
    }

    pub async fn hand_over(&self, to: &Member, deadline: Instant) -> Result<(), RequestError> {
        self.transfer_leadership_to(to, deadline).await
    }

    pub async fn step_aside(&self, deadline: Instant) -> Result<(), RequestError> {
        self.transfer_to_best_voter(deadline).await
    }

    pub async fn introduce(&self, address: &str) -> Result<PeerInfo, RequestError> {
        self.fetch_peer_info(address).await
    }

    pub async fn look_for_member(&self, address: &str) {
        self.probe_new_address(address).await
    }

    pub async fn have_call(&self, member: &Member) -> bool {
        self.prompt_to_connect(member).await
    }

    pub async fn call_leader(&self) {
        self.check_leader_reachable().await
    }

    pub async fn pass_on(&self, request: Request, timeout: Duration) -> Result<(), RequestError> {
        self.forward_to_leader(request, timeout).await
    }

    pub async fn tell_removed(&self, member: &Member) {
        self.notify_removed(member).await
    }

    pub async fn ask_standing(&self) -> MemberStanding {
        self.query_own_membership().await
    }

    pub async fn tell_etcd_url(&self, url: Option<&String>) {
        self.publish_etcd_url(url).await
    }
}

#[doc(hidden)]
impl Addresses {
    pub fn of(&self, node_id: NodeId) -> Option<&str> {
        self.get(node_id)
    }

    pub fn meet(&mut self, node_id: NodeId, address: &str) {
        self.note_advertised(node_id, address)
    }

    pub fn miss(&mut self, node_id: NodeId, address: &str) -> Option<&str> {
        self.note_unreachable(node_id, address)
    }
}

#[doc(hidden)]
impl Peers {
    pub fn meet(&self, info: &PeerInfo) {
        self.note_advertised(info)
    }
}

#[doc(hidden)]
impl Reachability {
    pub fn doubt(&self) {
        self.require_recheck()
    }

    pub fn is_to_call(&self, leader: NodeId) -> bool {
        self.is_check_due(leader)
    }

    pub fn lacks(&self, leader: NodeId) -> Option<String> {
        self.not_ready_reason(leader)
    }
}

#[doc(hidden)]
impl Request {
    pub fn is_of_clients(&self) -> bool {
        self.is_client_request()
    }

    pub fn open_to_strangers(&self) -> bool {
        self.is_allowed_from_non_members()
    }
}

#[doc(hidden)]
impl LogClock {
    pub fn sure_ms(&self) -> Option<u64> {
        self.synchronized_ms()
    }
}

#[doc(hidden)]
impl Space {
    pub fn room(&self) -> SpaceState {
        self.state()
    }

    pub fn most_dirty_bytes(&self) -> u64 {
        self.max_dirty_bytes()
    }

    pub fn look(&self) {
        self.check()
    }
}

#[doc(hidden)]
impl Config {
    pub fn insists_on_etcd(&self) -> bool {
        self.requires_etcd()
    }

    pub fn is_taken_from_etcd(&self) -> bool {
        self.is_etcd_port_taken()
    }
}

#[doc(hidden)]
impl KvsConfig {
    pub fn of(hostname: &str) -> KvsConfig {
        Self::for_host(hostname)
    }
}

#[doc(hidden)]
impl Permissions {
    pub fn of(state: &Frontend) -> Option<Permissions> {
        Self::current(state)
    }

    pub fn signed(&self) -> &Arc<AuthenticatedCaller> {
        self.caller()
    }
}

#[doc(hidden)]
impl Frontend {
    pub fn guest_of(self, cluster: &Frontend) -> Frontend {
        self.sharing_users_with(cluster)
    }
}

#[doc(hidden)]
impl State {
    pub fn of(frontend: Arc<Frontend>) -> State {
        Self::from_frontend(frontend)
    }
}

#[doc(hidden)]
impl Tls {
    pub fn caller(self: &Arc<Tls>) -> ClientConfig {
        self.peer_client_config()
    }

    pub fn answerer(self: &Arc<Tls>) -> ServerConfig {
        self.peer_server_config()
    }
}
