//! The protocol-independent errors of the front end, which each protocol maps to its own codes.

use conure_node::actors::messages::RequestError;

/// The reason why a request failed. The messages include what to do next.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    /// Credentials are missing or invalid.
    #[error("{0}")]
    Unauthorized(String),
    /// The request comes from a web page of another site.
    #[error("{0}")]
    CrossOrigin(String),
    /// The request's host name may be controlled by an attacker.
    #[error("{0}")]
    UnknownHost(String),
    /// The client is on another machine, and the port serves only its own.
    #[error("{0}")]
    LocalOnly(String),
    /// The node has reached a limit on its load.
    #[error("{0}")]
    Overloaded(String),
    /// An internal invariant was violated.
    #[error("{0}")]
    Internal(String),
    #[error(transparent)]
    Node(#[from] RequestError),
}
