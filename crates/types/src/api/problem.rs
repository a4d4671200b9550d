//! Error responses.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Whether a failed request took effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Applied {
    /// The request was definitely not applied.
    #[default]
    No,
    /// The request may have been applied, or may be applied later. Read before writing again.
    #[serde(other)]
    Unknown,
}

/// An error response: the RFC 9457 problem document described in docs/API.md.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Problem {
    /// The HTTP status code.
    pub status: u16,
    /// A stable error code in snake_case. Empty if the response was not a problem document, such as a proxy's error
    /// page.
    pub code: String,
    /// A short description of the error code.
    pub title: String,
    /// A description of this occurrence of the error.
    pub detail: String,
    /// Whether the same request may succeed later or on another server.
    pub retryable: bool,
    /// The leader's Raft address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// The URL of the leader's HTTP API.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader_http: Option<String>,
    /// Whether the request took effect, if the server reported it. This covers one attempt only: use
    /// `ClientError::applied` for the whole operation.
    pub applied: Option<Applied>,
    /// The id of the request in the nodes' logs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
    /// The server that sent the response. Set by the client.
    #[serde(skip)]
    pub server: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = if self.detail.is_empty() { &self.title } else { &self.detail };
        match self.code.is_empty() {
            true => write!(f, "{message} (status {} from {}", self.status, self.server)?,
            false => write!(f, "{message} ({} {} from {}", self.status, self.code, self.server)?,
        }
        // The request id locates a server error in the logs. Client errors are not logged.
        match &self.request_id {
            Some(id) if self.status >= 500 => write!(f, ", request {id})"),
            _ => write!(f, ")"),
        }
    }
}

/// The complete problem document, including the members that are specific to some error codes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProblemDocument {
    /// A URN that ends in the code.
    #[serde(rename = "type")]
    pub urn: String,
    /// The fields that are common to all errors.
    #[serde(flatten)]
    pub problem: Problem,
    /// The fields that are specific to the error code.
    #[serde(flatten)]
    pub members: Map<String, Value>,
}
