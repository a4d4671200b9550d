//! Errors of the cluster benchmarks.

use std::io;
use std::time::Duration;

use super::args::System;

#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error("cannot find {program}: {remedy}")]
    NotInstalled { program: &'static str, remedy: &'static str },
    #[error("{reason}")]
    Usage { reason: &'static str },
    #[error("cannot {action}: {source}")]
    Io { action: &'static str, source: io::Error },
    #[error("{system} is not ready after {waited:?}: {reason}\n{log_tail}")]
    NotReady { system: System, waited: Duration, reason: String, log_tail: String },
    #[error("{node} exited with {status}:\n{output}")]
    Exited { node: String, status: String, output: String },
    #[error(
        "{system}: request failed while {operation}{}: {source}",
        .key.as_ref().map(|key| format!(" key {key}")).unwrap_or_default()
    )]
    Request { system: System, operation: &'static str, key: Option<String>, source: ClientError },
    #[error("{system} returned wrong data for key {key}: {reason}")]
    WrongData { system: System, key: String, reason: String },
    #[error("the watch on {prefix} failed: {source}")]
    Watch { prefix: String, source: ClientError },
    #[error("background workload `{workload}` failed: {reason}")]
    Background { workload: &'static str, reason: String },
    #[error("{system} stopped responding: requests were still pending after a wait of {timeout:?}")]
    Unresponsive { system: System, timeout: Duration },
    #[error("interrupted; stopped the nodes and removed their files")]
    Interrupted,
}

impl ClusterError {
    /// Returns a `map_err` adapter for an I/O error.
    pub fn io(action: &'static str) -> impl FnOnce(io::Error) -> ClusterError {
        move |source| ClusterError::Io { action, source }
    }

    /// Returns whether this is a usage error, in which case nothing was measured.
    pub fn is_usage_error(&self) -> bool {
        matches!(self, ClusterError::NotInstalled { .. } | ClusterError::Usage { .. })
    }
}

/// The failure of a client request.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("the connection to {address} failed: {source}")]
    Io { address: String, source: io::Error },
    #[error("{address} sent an invalid HTTP response: {source}")]
    NotHttp { address: String, source: httparse::Error },
    #[error("{address} closed the connection before the response was complete")]
    Truncated { address: String },
    #[error("{address} sent an invalid page of keys: {reason}")]
    InvalidPage { address: String, reason: String },
    #[error("unexpected response from {address} (HTTP {status}): {body}")]
    UnexpectedResponse { address: String, status: u16, body: String },
    #[error("HTTP/2 error on the connection to {address}: {source}")]
    Http2 { address: String, source: h2::Error },
    #[error("unexpected gRPC response from {address}: {reason}")]
    InvalidGrpc { address: String, reason: String },
    #[error("{address} returned gRPC status {status}: {message}")]
    GrpcStatus { address: String, status: String, message: String },
}
