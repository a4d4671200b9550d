//! Error responses: RFC 9457 problem documents with stable codes.
//!
//! A [`Problem`] consists of a [`Code`], which determines the status, and a human-readable `detail`, which includes the
//! remedy if one is known. Two fields of the document support automatic retries:
//!
//! - `applied` is `"no"` if the request certainly had no effect, and `"unknown"` if it may have one. Reads always
//!   report `"no"`.
//! - `retryable` is whether repeating the request may succeed and is safe. A write with an unknown outcome is retryable
//!   only if it carried an `Idempotency-Key`.
//!
//! Every [`RequestError`] is mapped here and nowhere else. Requests that actix-http's parser rejects never reach this
//! layer, and get no document: 400 for a malformed header, 431 for one beyond the parser's limits, and 408 for one that
//! arrives too slowly.

mod code;

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderName, HeaderValue};
use actix_web::http::uri::PathAndQuery;
use serde_json::{Map, Value, json};

pub(crate) use self::code::Code;
use super::protocol::headers;
use super::protocol::reply::Reply;
use crate::api::problem::{self as api, Applied};
use crate::frontend::access_control::StreamAuth;
use crate::frontend::refusal::Refusal;
use crate::metrics::Limit;
use crate::types::{KeyError, Revision};
use conure_node::actors::messages::RequestError;

/// The `Retry-After` of a 429, 503 or 507. An election takes about this long, and a full disk is checked at this
/// interval.
const RETRY_AFTER_SECONDS: HeaderValue = HeaderValue::from_static("1");

/// A builder for an error response.
#[derive(Debug)]
pub(crate) struct Problem {
    code: Code,
    /// The location of the error: a parameter, a header, or a field of the body such as `success[0].ttl`.
    location: String,
    detail: String,
    applied: Applied,
    retryable: bool,
    /// The additional fields of the document, which RFC 9457 calls extension members.
    members: Map<String, Value>,
    headers: Vec<(HeaderName, HeaderValue)>,
}

/// The result of a handler.
pub(crate) type HandlerResult = Result<Reply, Problem>;

impl Problem {
    pub(crate) fn new(code: Code, detail: impl Into<String>) -> Problem {
        Problem {
            code,
            location: String::new(),
            detail: detail.into(),
            applied: Applied::No,
            retryable: code.is_retryable(),
            members: Map::new(),
            headers: Vec::new(),
        }
    }

    /// Creates the error for an invalid parameter or header. `allowed` describes the valid values.
    pub(crate) fn parameter(name: &str, allowed: impl std::fmt::Display) -> Problem {
        Problem::new(Code::BadParameter, allowed.to_string()).at(name)
    }

    #[cfg(test)]
    pub(crate) fn code(&self) -> Code {
        self.code
    }

    pub(crate) fn is(&self, code: Code) -> bool {
        self.code == code
    }

    /// Returns the limit that the request's own size exceeds, if that is the problem.
    pub(crate) fn exceeded_limit(&self) -> Option<Limit> {
        match self.code {
            Code::KeyTooLong => Some(Limit::KeySize),
            Code::ValueTooLarge => Some(Limit::RequestSize),
            Code::HeadTooLarge => Some(Limit::HeaderSize),
            Code::TooManyOps => Some(Limit::TxnOps),
            _ => None,
        }
    }

    pub(crate) fn is_retryable(&self) -> bool {
        self.retryable
    }

    /// Adds a field to the document.
    pub(crate) fn with(mut self, name: &str, value: impl Into<Value>) -> Problem {
        self.members.insert(name.to_owned(), value.into());
        self
    }

    /// Prepends `location` to the error's location. Call it for the innermost location first.
    pub(crate) fn at(mut self, location: &str) -> Problem {
        self.location = match self.location.is_empty() {
            true => location.to_owned(),
            false => format!("{location}.{}", self.location),
        };
        self
    }

    /// Appends a remedy to the detail.
    pub(crate) fn hint(mut self, remedy: &str) -> Problem {
        self.detail = format!("{}; {remedy}", self.detail);
        self
    }

    pub(crate) fn header(mut self, name: HeaderName, value: HeaderValue) -> Problem {
        self.headers.push((name, value));
        self
    }

    /// Marks the request as possibly applied, and so not retryable.
    pub(crate) fn outcome_unknown(mut self) -> Problem {
        self.applied = Applied::Unknown;
        self.retryable = false;
        self
    }

    /// Returns a more precise error for the same request, which keeps what is known about the request's effect.
    pub(crate) fn replace_with(self, cause: Problem) -> Problem {
        match self.applied {
            Applied::No => cause,
            Applied::Unknown => cause.hint("the write may have been applied").outcome_unknown(),
        }
    }

    /// Reports that this attempt was refused, but that an earlier one with the same `Idempotency-Key` was processed.
    pub(crate) fn applied_earlier(mut self) -> Problem {
        self.applied = Applied::Unknown;
        self.hint("an earlier request with this Idempotency-Key was processed")
    }

    /// Records that the request carried an `Idempotency-Key`. It is then applied at most once, so a timeout is
    /// retryable.
    pub(crate) fn idempotent(mut self) -> Problem {
        self.retryable |= self.code == Code::Timeout;
        self
    }

    /// Returns the detail, prefixed with the location.
    pub(crate) fn detail(&self) -> String {
        match self.location.is_empty() {
            true => self.detail.clone(),
            false => format!("{}: {}", self.location, self.detail),
        }
    }

    /// Returns the problem document as JSON.
    pub(crate) fn document(&self) -> Value {
        let (status, name, title) = self.code.definition();
        let problem = api::Problem {
            status,
            code: name.to_owned(),
            title: title.to_owned(),
            detail: self.detail(),
            retryable: self.retryable,
            applied: Some(self.applied),
            ..api::Problem::default()
        };
        let urn = format!("urn:conuredb:problem:{name}");
        json!(api::ProblemDocument { urn, problem, members: self.members.clone() })
    }

    /// Converts the problem to a response with its status, headers and document.
    pub(crate) fn into_reply(self) -> Reply {
        let document = format!("{}\n", self.document());
        self.with_body("application/problem+json", document)
    }

    /// Converts the problem to a plain-text response: `summary`, followed by the detail if `with_reason` is set.
    pub(crate) fn into_text(self, summary: &str, with_reason: bool) -> Reply {
        let line = match with_reason {
            true => format!("{summary}: {}\n", self.detail()),
            false => format!("{summary}\n"),
        };
        self.with_body("text/plain; charset=utf-8", line)
    }

    fn with_body(self, media_type: &'static str, body: String) -> Reply {
        let status = self.code.status();
        let mut reply = Reply::new(status, media_type, body);
        for (name, value) in self.headers {
            reply = reply.header(name, value);
        }
        if matches!(self.code, Code::NotReady) {
            reply = reply.close_connection();
        }
        match status {
            StatusCode::TOO_MANY_REQUESTS
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::INSUFFICIENT_STORAGE => {
                reply.header(header::RETRY_AFTER, RETRY_AFTER_SECONDS)
            }
            _ => reply,
        }
    }

    /// Creates a redirect to the same target at `leader_http`, for a request that only the leader can serve.
    fn redirect(leader_name: &str, leader_raft: &str, leader_http: &str, target: &str) -> Problem {
        let location = format!("{}{target}", leader_http.trim_end_matches('/'));
        let problem = match HeaderValue::from_bytes(location.as_bytes()) {
            Ok(location) if !leader_http.is_empty() => Problem::new(
                Code::NotLeader,
                format!("node {leader_name} is the leader; send the request to {leader_http}"),
            )
            .header(header::LOCATION, location),
            _ => Problem::new(
                Code::NoLeader,
                format!(
                    "node {leader_name} is the leader, but its HTTP address is unknown to this node"
                ),
            ),
        };
        problem.with("leader", leader_raft).with("leader_http", leader_http)
    }

    /// Converts an error that the node returned for `request`. A redirect to the leader keeps the request's path and
    /// query.
    pub(crate) fn from_node(error: RequestError, request: &HttpRequest) -> Problem {
        Problem::from_request_error(
            error,
            request.uri().path_and_query().map_or("/", PathAndQuery::as_str),
        )
    }

    /// Converts an error of the node where the request is not available, as in a response stream. A redirect points to
    /// the path `/` on the leader.
    pub(crate) fn without_request(error: RequestError) -> Problem {
        Problem::from_request_error(error, "/")
    }

    /// Returns the error for a caller who has to authenticate again, if that is the case.
    pub(crate) fn of_lapse(auth: &StreamAuth) -> Option<Problem> {
        Some(Problem::from(auth.lapse()?).with("revoked", auth.permissions().is_err()))
    }

    /// Converts the refusal that ends a stream, or the lapse that has caused it.
    pub(crate) fn of_stream(refusal: RequestError, auth: &StreamAuth) -> Problem {
        Problem::of_lapse(auth).unwrap_or_else(|| Problem::without_request(refusal))
    }

    fn from_request_error(error: RequestError, target: &str) -> Problem {
        let applied = error.applied();
        let detail = error.to_string();
        let problem = match error {
            RequestError::NoLeader { .. } => Problem::new(Code::NoLeader, detail),
            RequestError::NotReady { .. } => Problem::new(Code::NotReady, detail),
            RequestError::NotLeader { leader_name, leader_raft, leader_http } => {
                Problem::redirect(&leader_name, &leader_raft, &leader_http, target)
            }
            RequestError::TimedOut { .. } | RequestError::OutcomeUnknown { .. } => {
                Problem::new(Code::Timeout, detail)
            }
            RequestError::TooStale { age_ms, max_ms } => {
                Problem::new(Code::TooStale, detail).with("age_ms", age_ms).with("max_ms", max_ms)
            }
            RequestError::StorageFull { .. } => Problem::new(Code::StorageFull, detail),
            RequestError::NodeConflict { .. } => Problem::new(Code::NodeConflict, detail),
            RequestError::UnknownNode { .. } => Problem::new(Code::UnknownNode, detail),
            RequestError::Refused { .. } => Problem::new(Code::Refused, detail),
            RequestError::RevisionTrimmed { oldest, revision } => {
                Problem::new(Code::RevisionTrimmed, detail)
                    .with("oldest_revision", oldest)
                    .with("revision", revision)
            }
            RequestError::SlowWatcher => Problem::new(Code::SlowWatcher, detail),
            RequestError::Storage { .. } => Problem::new(Code::StorageFailed, detail),
            RequestError::Forbidden { .. } => Problem::new(Code::Forbidden, detail),
        };
        match applied {
            Applied::No => problem,
            Applied::Unknown => problem.outcome_unknown(),
        }
    }

    /// Creates the error for a request that names neither a key nor a range.
    pub(crate) fn missing_key() -> Problem {
        let detail = "missing key: specify a key with key=, or a range with prefix= (empty for all keys), start= or end=";
        Problem::new(Code::MissingKey, detail)
    }

    /// Creates the error for a failed precondition. `current` is the key's `mod_revision`, or `None` if the key does
    /// not exist. `revision` is the store's revision.
    pub(crate) fn condition_failed(current: Option<Revision>, revision: Revision) -> Problem {
        let detail = match current {
            Some(current) => format!("the key was last modified at revision {current}"),
            None => "the key does not exist".to_owned(),
        };
        let problem = Problem::new(Code::ConditionFailed, detail)
            .header(headers::REVISION, revision.into())
            .with("current_revision", current)
            .with("revision", revision);
        match current {
            Some(current) => problem.header(header::ETAG, headers::etag(current)),
            None => problem,
        }
    }
}

/// Maps a refusal by the front end. It occurs before the request is sent to the node, so it never redirects.
impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Problem {
        match refusal {
            Refusal::Unauthorized(detail) => {
                let bearer = HeaderValue::from_static("Bearer");
                Problem::new(Code::Unauthorized, detail).header(header::WWW_AUTHENTICATE, bearer)
            }
            Refusal::Overloaded(detail) => Problem::new(Code::Overloaded, detail),
            Refusal::CrossOrigin(detail) => Problem::new(Code::CrossOrigin, detail),
            Refusal::LocalOnly(detail) => Problem::new(Code::LocalOnly, detail),
            Refusal::UnknownHost(detail) => Problem::new(Code::UnknownHost, detail),
            Refusal::Internal(detail) => Problem::new(Code::Internal, detail),
            Refusal::Node(error) => Problem::without_request(error),
        }
    }
}

impl From<KeyError> for Problem {
    fn from(error: KeyError) -> Problem {
        let code = match error {
            KeyError::Empty => Code::MissingKey,
            KeyError::TooLong { .. } => Code::KeyTooLong,
        };
        Problem::new(code, error.to_string())
    }
}
