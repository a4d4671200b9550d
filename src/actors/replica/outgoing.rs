//! Outgoing requests: encoding and authenticating them, sending them, and verifying the responder.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;

use super::Core;
use super::call_back::SEEN_AS_LOCAL;
use super::wire::{
    self, Envelope, Merge, Response, SyncReply, SyncRequest, SyncRequestBody, WireError,
};
use crate::eventual::{Members, StoreId};
use crate::progress::Progress;
use crate::storage::kv::replica::Replica;

/// The time for which a request that carries or fetches data may make no progress.
pub(crate) const DATA_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout of a hello whose receiver first calls back.
const MERGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout of a query about a member, which may test its disk.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The destination of a request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Destination {
    /// The member that is listed at the address. `None` for a seed, or a node that is being joined.
    pub name: Option<String>,
    pub address: String,
    /// The socket address to connect to, among those of the host name in `address`.
    pub via: Option<SocketAddr>,
}

impl Destination {
    pub(crate) fn member(name: &str, address: &str) -> Destination {
        Destination { name: Some(name.into()), ..Destination::at(address) }
    }

    pub(crate) fn at(address: &str) -> Destination {
        Destination { name: None, address: address.into(), via: None }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)?;
        self.via.map_or(Ok(()), |via| write!(f, " ({})", via.ip()))
    }
}

/// The optional parts of a request.
#[derive(Debug, Clone, Default)]
pub(crate) struct SendOptions {
    /// A member list that is sent even if the receiver seems to have the same one.
    pub list: Option<Members>,
    pub merge: Merge,
    /// The only node with which the stores may be merged.
    pub expected_name: Option<String>,
}

impl SendOptions {
    /// Returns the name of the node for which a request is meant, if it is known.
    pub(crate) fn addressed_name<'a>(&'a self, to: &'a Destination) -> Option<&'a String> {
        self.expected_name.as_ref().or(to.name.as_ref())
    }
}

#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("{0}")]
    Failed(String),
    #[error(transparent)]
    Wire(#[from] WireError),
    /// `store` is `None` if that node is still waiting for its seeds.
    #[error("the node at that address is {name}, which is not a member of this store")]
    Refused { name: String, store: Option<StoreId> },
    #[error("the node at that address is a different member, {name}")]
    OtherMember { name: String },
}

impl From<String> for CallError {
    fn from(reason: String) -> CallError {
        CallError::Failed(reason)
    }
}

impl From<CallError> for String {
    fn from(error: CallError) -> String {
        error.to_string()
    }
}

impl Core {
    /// Sends a request that is based on the newest state.
    pub(crate) async fn send_request(
        &self,
        to: &Destination,
        body: SyncRequestBody,
    ) -> Result<SyncReply, CallError> {
        let (_, replica) = self.state()?;
        self.send_with_state(&replica, to, body, &SendOptions::default()).await
    }

    /// Sends a request that is based on the state `replica`.
    pub(crate) async fn send_with_state(
        &self,
        replica: &Replica,
        to: &Destination,
        body: SyncRequestBody,
        options: &SendOptions,
    ) -> Result<SyncReply, CallError> {
        let limit = match &body {
            SyncRequestBody::Hello if self.may_be_called_back(options.merge) => MERGE_TIMEOUT,
            SyncRequestBody::Hello => HELLO_TIMEOUT,
            SyncRequestBody::Report(_) => QUERY_TIMEOUT,
            SyncRequestBody::Relayed(request) => QUERY_TIMEOUT + request.duration(),
            _ => DATA_TIMEOUT,
        };
        let encoded = self.encode_request(replica, to, body, options)?;
        self.send_encoded(to, encoded, options, limit).await
    }

    fn may_be_called_back(&self, merge: Merge) -> bool {
        matches!(merge, Merge::Seed | Merge::Join)
            && self.store_ids().is_ok_and(|it| it.current().is_some())
    }

    /// Encodes and authenticates a request.
    pub(crate) fn encode_request(
        &self,
        replica: &Replica,
        to: &Destination,
        body: SyncRequestBody,
        options: &SendOptions,
    ) -> Result<Bytes, CallError> {
        // Until the log is replayed, the version vector is that of the last checkpoint. A member that saw it would conclude that
        // this node has lost its disk, and stop waiting for its writes.
        if !self.lifecycle.has_started() {
            return Err(CallError::Failed("this node is starting".into()));
        }
        // A batch names no recipient, because the same bytes are sent to several members.
        let is_shared = matches!(body, SyncRequestBody::Stream { .. });
        let request = SyncRequest {
            head: self.build_header(replica, to.name.as_deref(), options),
            ask: body,
        };
        let secret = self.options.secret.present();
        let to = options.addressed_name(to).filter(|_| !is_shared).cloned();
        let envelope = Envelope { ids: self.store_ids()?, to, merge: options.merge };
        Ok(wire::seal(request.ask.version(), secret, &(envelope, request))?)
    }

    /// Sends an encoded request, and records whether a member was reached at its listed address.
    pub(crate) async fn send_encoded(
        &self,
        to: &Destination,
        encoded: Bytes,
        options: &SendOptions,
        limit: Duration,
    ) -> Result<SyncReply, CallError> {
        let result = self.call(to, encoded, options, limit).await;
        let Some(member) = &to.name else { return result };
        if let Err(CallError::Refused { name, store: Some(store) }) = &result {
            self.wakeups.seeds.notify_one();
            self.warnings.log(format!(
                "member {member} is unreachable: its address {to} is used by node {name} of \
                 another store ({store}). No data are exchanged with that node. To merge the two \
                 stores, use POST /members/join"
            ));
        }
        if let Some(peer) = self.peers.borrow_mut().get_mut(member) {
            peer.has_call_failed = result.is_err();
            if result.is_ok() {
                peer.reached_address = Some(to.address.clone());
            }
            if result.is_err() && std::mem::replace(&mut peer.is_responsive, false) {
                self.wakeups.peers_changed.send_replace(());
            }
        }
        result
    }

    async fn call(
        &self,
        to: &Destination,
        encoded: Bytes,
        options: &SendOptions,
        limit: Duration,
    ) -> Result<SyncReply, CallError> {
        let reply = match self.transmit(to, encoded, limit).await {
            Err(reason) if reason.contains(SEEN_AS_LOCAL) => {
                self.adopt_source_address(to).await?;
                return Err(CallError::Failed(reason));
            }
            bytes => self.accept_response(to, &bytes?, options.merge).await?,
        };
        self.process_header(&reply.head, None).await?;
        if to.name.as_ref().is_some_and(|name| *name != reply.head.from) {
            return Err(CallError::OtherMember { name: reply.head.from });
        }
        Ok(reply)
    }

    async fn accept_response(
        &self,
        to: &Destination,
        bytes: &Bytes,
        merge: Merge,
    ) -> Result<SyncReply, CallError> {
        let (ids, caller_ip, reply) = match wire::open(&self.options.secret, bytes)?.0 {
            Response::Refused { name, store } => return Err(CallError::Refused { name, store }),
            Response::Accepted { ids, caller_ip, reply } => (ids, caller_ip, *reply),
        };
        if reply.head.from == self.options.name {
            return Ok(reply);
        }
        // This node may have left the store while the request was in flight.
        if merge == Merge::Never && !self.is_same_store(&self.store_ids()?, &ids) {
            return Err(CallError::Failed("this node has left the store".into()));
        }
        self.merge_store_ids(&ids, &reply.head, merge).await?;
        match caller_ip {
            // A sidecar proxy of the other node hands its connections on from such an address.
            Some(ip) if ip.to_canonical().is_loopback() && self.learns_address() => {
                self.note_own_address(self.source_ip(to).await.unwrap_or(ip));
            }
            Some(ip) => self.note_own_address(ip),
            None => {}
        }
        Ok(reply)
    }

    /// Sends bytes and returns those of the response. `limit` counts from the last byte that has moved.
    async fn transmit(
        &self,
        to: &Destination,
        encoded: Bytes,
        limit: Duration,
    ) -> Result<Bytes, String> {
        let (transport, metrics) = (&self.env.transport, &self.env.metrics);
        metrics.replica_sent_bytes.inc_by(encoded.len() as u64);
        transport.prepare(&to.address).await;
        let progress = Progress::default();
        let response = transport.exchange(&to.address, to.via, encoded, progress.clone());
        let result = progress.unless_stalled(limit, response).await;
        let bytes = result.map_err(|_| "the request timed out")??;
        metrics.replica_received_bytes.inc_by(bytes.len() as u64);
        Ok(bytes)
    }
}
