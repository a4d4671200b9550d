//! Cluster bootstrap: creates a single-node cluster, to which other nodes are then added.
//!
//! The membership actor triggers this ([`BootstrapCluster`]) once it has found no cluster to which the node belongs. Only an eventually
//! consistent node does it when it opens an empty directory. The identity is marked as that of a bootstrap node (`Founder`) before
//! Raft starts, so the next start completes a bootstrap that a crash interrupted.
//!
//! The initial entries are written to the log before Raft runs on it, so they precede every client write:
//!
//! ```text
//! 0   the membership: this node
//! 1   the protocol level: the newest that this node supports, as there are no other members.
//!     As a result, the first write gets revision 2 (see `level` in `storage::kv`).
//!     With a root password, also the user and the role `root`
//! ```

use std::collections::{BTreeMap, BTreeSet};

use actix::prelude::*;
use bytes::Bytes;
use openraft::EntryPayload;

use super::admin::peer_node;
use super::root_password::RootPassword;
use crate::actors::messages::{Member, RequestError};
use crate::actors::raft::actor::{RaftActor, Shared};
use crate::actors::raft::format;
use crate::actors::raft::log_store::LogStore;
use crate::actors::raft::types::{EncodedBatch, Entry, Membership, PeerNode, raft_log_id};
use crate::codec::{self, CodecError};
use crate::storage::identity::Standing;
use crate::types::{ClusterId, Command, LogId, NodeId, Operation};

type Payload = EntryPayload<EncodedBatch, Membership>;

/// A request to bootstrap a cluster, unless this node already belongs to one.
#[derive(Message)]
#[rtype(result = "Result<(), RequestError>")]
pub struct BootstrapCluster;

impl Shared {
    async fn bootstrap(self) -> Result<(), RequestError> {
        // An invitation may have been accepted in the meantime.
        let _guard = self.lifecycle_lock.lock().await;
        if self.identity_store.identity().cluster_id.is_some() {
            return Ok(());
        }
        if self.context.raft.load().is_none() {
            return Err(RequestError::NotReady {
                reason: "this node is starting or shutting down".into(),
            });
        }
        let cluster_id = ClusterId(self.context.random.next_u128());
        self.identity_store.change(|identity| {
            identity.cluster_id = cluster_id;
            identity.standing = Standing::Founder;
        })?;
        self.stop().await;
        self.start().await.map_err(|detail| {
            // This is fatal: without Raft the node would report that it is starting indefinitely.
            (self.context.on_fatal)(detail.clone());
            RequestError::Storage { detail }
        })
    }

    /// Writes the initial entries of a new cluster, or those that are missing after a crash. Returns whether any were.
    pub(crate) async fn write_initial_entries(&self, log: &LogStore) -> Result<bool, String> {
        // A restored store continues from its existing state.
        if self.context.reader.snapshot().applied().is_some() {
            return Ok(false);
        }
        let payloads = self.initial_payloads().map_err(|error| error.to_string())?;
        let entries = (0..).zip(payloads).map(|(index, payload)| {
            let log_id = raft_log_id(LogId { term: 0, index });
            Entry { log_id, payload }
        });
        let next = log.next_index();
        let missing: Vec<Entry> = entries.skip_while(|entry| entry.log_id.index < next).collect();
        if missing.is_empty() {
            return Ok(false);
        }
        log.begin_with(missing).await.map_err(|error| error.to_string())?;
        log::info!("bootstrapped cluster {}", self.identity_store.identity().cluster_id);
        Ok(true)
    }

    fn initial_payloads(&self) -> Result<[Payload; 2], CodecError> {
        let info = self.identity_store.info();
        let own = PeerNode {
            name: info.name,
            raft_addr: info.raft_addr,
            http_addr: info.http_addr,
            wants_vote: true,
        };
        let level = self.context.peers.dialer().versions.newest();
        let mut operations = vec![Operation::Raise { level }];
        operations.extend(self.context.root_password.iter().flat_map(RootPassword::operations));
        let mut commands = Vec::new();
        for operation in operations {
            // The time is 0 because the log clock starts only with the first leader.
            codec::encode_append(
                &Command { time_ms: 0, request_id: None, operation },
                &mut commands,
            )?;
        }
        Ok([
            EntryPayload::Membership(single_voter(info.node_id, own)),
            EntryPayload::Normal(EncodedBatch::new(commands)),
        ])
    }
}

impl Handler<BootstrapCluster> for RaftActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, _: BootstrapCluster, _: &mut Self::Context) -> Self::Result {
        Box::pin(self.shared().bootstrap())
    }
}

/// Returns a membership with a single voter.
fn single_voter(node_id: NodeId, node: PeerNode) -> Membership {
    let voters = vec![BTreeSet::from([node_id])];
    Membership::new(voters, BTreeMap::from([(node_id, node)]))
        .expect("the membership is valid because its only voter is among its nodes")
}

/// Returns the encoded single-node membership for a restored store. The node's addresses are unknown until it runs; it
/// then announces them like any address change.
pub fn membership_of_one(node_id: NodeId, name: &str) -> Result<Bytes, CodecError> {
    let node = PeerNode { name: name.to_owned(), wants_vote: true, ..PeerNode::default() };
    format::encode(&single_voter(node_id, node))
}

/// Returns the encoded membership of a restored store that begins with these voters.
pub fn membership_of(voters: &[Member]) -> Result<Bytes, CodecError> {
    let nodes = BTreeMap::from_iter(voters.iter().map(|it| (it.node_id, peer_node(it, true))));
    let membership = Membership::new(vec![nodes.keys().copied().collect()], nodes);
    format::encode(&membership.expect("there is a voter, and all voters are nodes"))
}
