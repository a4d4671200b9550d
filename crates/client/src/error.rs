//! Client errors.
//!
//! After a failed write, [`ClientError::applied`] reports whether it may have taken effect. One attempt with an unknown
//! outcome makes the outcome of the whole operation unknown, even if later attempts were refused.

use std::error::Error;
use std::time::Duration;

pub use crate::api::problem::{Applied, Problem};

/// The statuses after which another server or a later attempt may succeed.
pub(super) const TRANSIENT_STATUSES: [u16; 5] = [408, 429, 502, 503, 504];

/// An error from creating a client or from an operation.
///
/// # Common errors
///
/// Any request can fail in the following ways. Operations that retry report a transient failure only when no time is
/// left for another attempt.
///
/// * [`Unreachable`](Self::Unreachable), [`Lost`](Self::Lost) or [`Silent`](Self::Silent): no server responded.
/// * [`Refused`](Self::Refused): a server returned an error, such as `unauthorized`, `forbidden`, `no_leader` or
///   `overloaded`. Test for a code with [`is_code`](Self::is_code). docs/API.md lists all codes.
/// * [`ReplyTooLong`](Self::ReplyTooLong) or [`BadReply`](Self::BadReply): the response cannot be used.
///
/// After a failed write, [`applied`](Self::applied) reports whether it may have taken effect.
///
/// # Examples
///
/// ```no_run
/// use conure_client::Applied;
/// use conure_client::types::Condition;
///
/// # async fn example(client: conure_client::Client) {
/// match client.put(b"owner", "ada", Condition::Absent).await {
///     Ok(written) => println!("created at revision {}", written.revision),
///     Err(error) if error.is_code("condition_failed") => println!("the key already exists"),
///     Err(error) if error.applied() == Applied::Unknown => println!("outcome unknown: {error}"),
///     Err(error) => println!("not written: {error}"),
/// }
/// # }
/// ```
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The list of servers is empty.
    #[error("no server specified; provide an address such as http://127.0.0.1:8081")]
    NoServers,

    /// A server address is invalid, or needs TLS while the `tls` feature is disabled.
    #[error("invalid server address {server:?}: {why}; expected http://host:port")]
    BadServer {
        /// The address that was rejected.
        server: String,
        /// The reason why it cannot be used.
        why: String,
    },

    /// The HTTP client could not be built, for example because a certificate is invalid.
    #[error("failed to create the HTTP client: {}", root_cause(.0))]
    Setup(#[source] reqwest::Error),

    /// A server returned an error response.
    #[error("{}{}", .problem, unknown_outcome_note(*.applied))]
    Refused {
        /// The error response.
        problem: Box<Problem>,
        /// Whether the operation may have taken effect.
        applied: Applied,
    },

    /// No server accepted a connection, or the last one tried did not.
    #[error(
        "no server can be reached, tried {}: {}{}",
        .tried.join(", "), describe_connect_error(.source), unknown_outcome_note(*.applied)
    )]
    Unreachable {
        /// The servers that were tried in the last round of attempts.
        tried: Vec<String>,
        /// The connection error.
        source: reqwest::Error,
        /// Whether an earlier attempt may have taken effect.
        applied: Applied,
    },

    /// The connection was lost or timed out: the request was sent, but no complete response arrived.
    #[error(
        "no response from {server}: {}{}",
        root_cause(.source),
        if self.was_applied() { "; the write was applied" } else { unknown_outcome_note(*.applied) }
    )]
    Lost {
        /// The server that the request was sent to.
        server: String,
        /// The transport error or timeout.
        source: reqwest::Error,
        /// Whether the operation may have taken effect.
        applied: Applied,
    },

    /// A read-only request timed out because the server stopped sending data, or a request timed out before it was sent.
    #[error("timed out: {server} sent no data for {}", humantime::format_duration(*.after))]
    Silent {
        /// The server that stopped responding.
        server: String,
        /// The time that the client waited.
        after: Duration,
    },

    /// The response body exceeds [`ClientOptions::max_reply_bytes`](crate::ClientOptions::max_reply_bytes).
    #[error(
        "the response from {server} exceeds {limit_bytes} bytes; request fewer keys, or keys only{}",
        unknown_outcome_note(*.applied)
    )]
    ReplyTooLong {
        /// The server that sent the response.
        server: String,
        /// The limit that was exceeded.
        limit_bytes: usize,
        /// Whether the operation may have taken effect.
        applied: Applied,
    },

    /// The response is not one that a node of this version would send.
    #[error("unexpected response from {server}: {what}; is this a ConureDB node?{}", unknown_outcome_note(*.applied))]
    BadReply {
        /// The server that sent the response.
        server: String,
        /// A description of what is wrong with the response.
        what: String,
        /// Whether the operation may have taken effect.
        applied: Applied,
    },
}

/// The class of a [`ClientError`], as in the libraries for other languages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// No server could serve the call before its timeout.
    Unavailable,
    /// The key is not as the condition, or a bound of an add, requires.
    ConditionFailed,
    /// The revision is no longer retained, or is from a store that was replaced. Read the keys again.
    HistoryTrimmed,
    /// The credentials are missing or invalid, or lack a permission.
    AccessDenied,
    /// The lease has ended.
    LeaseLost,
    /// Any other failure.
    Other,
}

impl ClientError {
    /// Returns the class of this error.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Unreachable { .. } | Self::Lost { .. } | Self::Silent { .. } => {
                ErrorKind::Unavailable
            }
            Self::Refused { problem, .. } => match &*problem.code {
                "condition_failed" | "out_of_bounds" => ErrorKind::ConditionFailed,
                "revision_trimmed" => ErrorKind::HistoryTrimmed,
                "unauthorized" | "forbidden" | "local_only" => ErrorKind::AccessDenied,
                "lease_not_found" => ErrorKind::LeaseLost,
                code if code == "not_leader" || TRANSIENT_STATUSES.contains(&problem.status) => {
                    ErrorKind::Unavailable
                }
                _ => ErrorKind::Other,
            },
            _ => ErrorKind::Other,
        }
    }

    /// Returns whether a write certainly took effect, and only its response was cut short. [`applied`](Self::applied) is
    /// then `Unknown`.
    pub fn was_applied(&self) -> bool {
        // Only the body of a successful response can fail an attempt.
        matches!(self, Self::Lost { source, applied: Applied::Unknown, .. } if source.is_body() || source.is_decode())
    }

    /// Returns whether the failed operation may have taken effect, considering all its attempts.
    pub fn applied(&self) -> Applied {
        match self {
            Self::NoServers | Self::BadServer { .. } | Self::Setup(_) | Self::Silent { .. } => {
                Applied::No
            }
            Self::Refused { applied, .. }
            | Self::Unreachable { applied, .. }
            | Self::Lost { applied, .. }
            | Self::ReplyTooLong { applied, .. }
            | Self::BadReply { applied, .. } => *applied,
        }
    }

    /// Returns the server's error response, if there was one.
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            Self::Refused { problem, .. } => Some(problem),
            _ => None,
        }
    }

    /// Returns whether a server responded with this error code, such as `condition_failed`.
    pub fn is_code(&self, code: &str) -> bool {
        self.problem().is_some_and(|problem| problem.code == code)
    }
}

fn unknown_outcome_note(applied: Applied) -> &'static str {
    match applied {
        Applied::No => "",
        Applied::Unknown => {
            "; the write may or may not have been applied: read before writing again"
        }
    }
}

/// Describes why a connection failed and suggests a remedy.
fn describe_connect_error(error: &reqwest::Error) -> String {
    let cause = innermost_cause(error);
    if let Some(explanation) = explain(&cause) {
        return explanation;
    }
    match cause.strip_prefix("invalid peer certificate: ") {
        Some("UnknownIssuer") => {
            "the server's certificate is signed by an unknown CA; specify the CA certificate (conuresh --ca ca.crt)"
                .to_owned()
        }
        Some(_) => {
            format!("{cause}; connect with a host name that the certificate lists, or renew the certificate")
        }
        None => format!("{cause}; is a node running there?"),
    }
}

fn root_cause(error: &reqwest::Error) -> String {
    let cause = innermost_cause(error);
    explain(&cause).unwrap_or(cause)
}

/// Returns the innermost cause: "Connection refused" rather than "error sending request for url …".
fn innermost_cause(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return "timed out".to_owned();
    }
    let mut cause: &dyn Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

/// Translates known HTTP and TLS library errors into a diagnosis and a hint.
fn explain(cause: &str) -> Option<String> {
    if let Some(alert) = cause.strip_prefix("received fatal alert: ") {
        return Some(format!(
            "the server sent the TLS alert {alert}; the client certificate may be expired, revoked or signed \
             by another CA; see the node's log for the reason"
        ));
    }
    let explanation = match cause {
        // The first byte of a TLS record is not a letter, so it cannot be parsed as HTTP.
        "invalid HTTP version parsed" => "the server did not respond with plain HTTP; try https://",
        "received corrupt message of type InvalidContentType" => {
            "the server did not respond with TLS; try http://"
        }
        "keys may not be consistent: KeyMismatch" => {
            "the private key does not match the certificate"
        }
        _ => return None,
    };
    Some(explanation.to_owned())
}
