//! Requests that concern one particular node, and the relay that carries them to another member.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actix::Message;
use serde::{Deserialize, Serialize};

use super::{RequestError, Service};
use crate::api::top::{Grouping, Top};

/// A request that a node answers from its own state. The response is a document of the HTTP API, so a member can relay
/// fields that its own release does not know.
///
/// The peer protocol encodes this enum, so new variants must be appended.
#[derive(Debug, Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
#[rtype(result = "Result<String, RequestError>")]
pub enum NodeRequest {
    Status,
    Stats,
    Health,
    Metrics,
    Compact,
    LogFilter,
    SetLogFilter(String),
    /// A sample of the node's requests.
    Top {
        by: Grouping,
        duration: Duration,
    },
}

impl NodeRequest {
    /// Returns the time that the node spends on the request by design, which extends its timeout.
    pub fn duration(&self) -> Duration {
        match self {
            NodeRequest::Top { duration, .. } => Top::MAX_DURATION.min(*duration),
            _ => Duration::ZERO,
        }
    }

    /// Answers this request of another member.
    pub(crate) async fn answer_with(self, handler: &HandlerSlot) -> Result<String, RequestError> {
        let starting = || RequestError::NotReady { reason: "it does not serve clients yet".into() };
        handler.get().ok_or_else(starting)?.send(self).await.map_err(|_| RequestError::closing())?
    }
}

/// Sends `request` to the member named `node`. The sender has authorized it.
#[derive(Debug, Message)]
#[rtype(result = "Result<String, RelayError>")]
pub struct RelayRequest {
    pub node: String,
    pub request: NodeRequest,
}

/// The reason why a relayed request failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RelayError {
    #[error("{reason}")]
    Unreachable { reason: String, was_sent: bool },
    #[error(transparent)]
    Failed(#[from] RequestError),
}

/// The actor that answers other members' requests. It belongs to the HTTP server, which starts after the node.
pub type HandlerSlot = Arc<OnceLock<Service<NodeRequest>>>;

/// Both directions of a node's relay.
#[derive(Clone)]
pub struct Relay {
    outgoing: Service<RelayRequest>,
    handler: HandlerSlot,
}

impl Relay {
    pub fn new(outgoing: Service<RelayRequest>, handler: HandlerSlot) -> Relay {
        Relay { outgoing, handler }
    }

    /// Sends a request to a member, and waits for its response.
    pub async fn send(&self, node: &str, request: NodeRequest) -> Result<String, RelayError> {
        let response = self.outgoing.send(RelayRequest { node: node.to_owned(), request }).await;
        response.map_err(|_| RequestError::closing())?
    }

    /// Sets the actor that answers other members' requests, unless there is one.
    pub fn set_handler(&self, handler: Service<NodeRequest>) {
        self.handler.get_or_init(|| handler);
    }
}
