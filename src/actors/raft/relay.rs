//! The relay of [`NodeRequest`]s between members, which lets a client that reaches one node observe all of them.
//!
//! It needs neither a leader nor a quorum.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;

use super::context::Context;
use super::replication::peers::{PeerError, ask};
use super::rpc::{Request, Response};
use super::types::members;
use crate::actors::messages::relay::{NodeRequest, Relay, RelayError, RelayRequest};
use crate::actors::messages::{RequestError, Service};
use crate::actors::peer::link::Link;

/// Enough for a new TLS connection and one request at a round-trip time of 300 ms.
const RELAY_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn new(context: &Arc<Context>) -> Relay {
    let sender = Arc::new(Sender { context: context.clone() });
    let outgoing = Service::new(move |request| {
        let sender = sender.clone();
        Box::pin(async move { Ok(sender.send(request).await) })
    });
    Relay::new(outgoing, context.relay_handler.clone())
}

/// Handles [`Request::Relayed`].
pub(super) async fn serve(
    context: &Context,
    request: NodeRequest,
) -> Result<Response, RequestError> {
    // The caller's membership has been checked only if Raft is running.
    context.raft()?;
    request.answer_with(&context.relay_handler).await.map(Response::Relayed)
}

struct Sender {
    context: Arc<Context>,
}

impl Sender {
    async fn send(&self, message: RelayRequest) -> Result<String, RelayError> {
        let link = self.link(&message.node)?;
        let unreachable = |reason, was_sent| Err(RelayError::Unreachable { reason, was_sent });
        let timeout = RELAY_TIMEOUT + message.request.duration();
        match ask(&link, &Request::Relayed(message.request), timeout).await {
            Ok(Response::Relayed(document)) => Ok(document),
            Ok(_) => unreachable(PeerError::Mismatch.to_string(), true),
            // To a client, these errors would mean that it should leave this node.
            Err(PeerError::Failed(
                RequestError::NotReady { reason } | RequestError::NoLeader { reason },
            )) => unreachable(reason, false),
            Err(PeerError::Failed(error)) => Err(error.into()),
            Err(error) => unreachable(error.to_string(), !error.surely_unsent()),
        }
    }

    /// Returns the link to a member.
    fn link(&self, name: &str) -> Result<Link, RequestError> {
        let raft = self.context.raft();
        let raft = raft.map_err(|error| RequestError::NotReady { reason: error.to_string() })?;
        let membership = raft.metrics().borrow_watched().membership_config.clone();
        let Some((&id, node)) = membership.nodes().find(|(_, node)| node.name == name) else {
            let names = Vec::from_iter(members(&membership).into_iter().map(|member| member.name));
            return Err(RequestError::UnknownNode { name: name.into(), members: names.join(", ") });
        };
        Ok(self.context.peers.monitoring_link(id, node))
    }
}
