//! Requests, responses and the classification of failures.
//!
//! This module interprets a single HTTP exchange: which responses are successful, which errors are transient, and
//! whether a request without a response may have been applied. `transport` decides whether to retry.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use reqwest::header::{ETAG, HeaderMap, HeaderName, LOCATION, RETRY_AFTER};
use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;

use super::error::{Applied, ClientError, Problem, TRANSIENT_STATUSES};
use super::kv::Value;
use super::progress::Progress;
use super::servers::base_url;
use crate::addr::HttpAddr;
use crate::types::LeaseId;

/// The maximum size of an error response body. A problem document has a few hundred bytes.
pub const MAX_PROBLEM_BYTES: usize = 64 * 1024;

/// The retry policy of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// Retry even if an earlier attempt may have been applied. For reads, writes with an idempotency key, and other
    /// idempotent requests.
    Always,
    /// Retry only if no attempt can have been applied.
    IfNotApplied,
    /// Never retry.
    Never,
}

/// The set of connections that a request uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    Ordinary,
    KeepAlive,
    Release,
}

/// A request that can be sent to any server.
#[derive(Debug)]
pub struct Call {
    pub method: Method,
    /// Path and query, percent-encoded.
    pub target: String,
    pub headers: Vec<(HeaderName, String)>,
    pub body: Bytes,
    pub retry: Retry,
    pub lane: Lane,
    /// A timeout per attempt that overrides the client's default.
    pub attempt_timeout: Option<Duration>,
    /// Receives the body of a 412 response, for the members that `Problem` lacks.
    pub failed_condition: Option<Arc<OnceLock<Vec<u8>>>>,
}

impl Call {
    pub fn get(target: impl Into<String>) -> Call {
        Call {
            method: Method::GET,
            target: target.into(),
            headers: Vec::new(),
            body: Bytes::new(),
            retry: Retry::Always,
            lane: Lane::Ordinary,
            attempt_timeout: None,
            failed_condition: None,
        }
    }

    pub fn header(mut self, name: HeaderName, value: impl Into<String>) -> Call {
        self.headers.push((name, value.into()));
        self
    }

    /// Returns whether the request may have been applied by an attempt that got no complete response.
    pub fn applied_without_response(&self) -> Applied {
        match self.method {
            Method::GET => Applied::No,
            _ => Applied::Unknown,
        }
    }
}

/// A 2xx response.
#[derive(Debug)]
pub struct Reply {
    pub server: String,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// The outcome to report if this response cannot be parsed.
    pub applied_if_invalid: Applied,
}

impl Reply {
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        serde_json::from_slice(&self.body)
            .map_err(|error| self.invalid(format!("invalid JSON: {error}")))
    }

    /// Parses a numeric header. Returns `None` if it is absent.
    pub fn number(&self, name: &str) -> Result<Option<u64>, ClientError> {
        let Some(value) = self.headers.get(name) else { return Ok(None) };
        let number = value.to_str().ok().and_then(|text| text.parse().ok());
        number.map(Some).ok_or_else(|| self.invalid(format!("invalid {name} header {value:?}")))
    }

    /// Parses the revision in the `ETag` header.
    pub fn etag(&self) -> Result<u64, ClientError> {
        let tag = self.headers.get(ETAG).and_then(|tag| tag.to_str().ok());
        let digits = tag.and_then(|tag| tag.strip_prefix('"')?.strip_suffix('"'));
        let revision = digits.and_then(|digits| digits.parse().ok());
        revision.ok_or_else(|| match tag {
            Some(tag) => self.invalid(format!("invalid ETag header {tag:?}")),
            None => self.invalid("no ETag header".to_owned()),
        })
    }

    /// Parses the remaining TTL of the key that was read.
    pub fn ttl(&self) -> Result<Option<Duration>, ClientError> {
        let Some(ttl) = self.headers.get("x-conure-ttl") else { return Ok(None) };
        let parsed = ttl.to_str().ok().and_then(|text| humantime::parse_duration(text).ok());
        parsed.map(Some).ok_or_else(|| self.invalid(format!("invalid TTL header {ttl:?}")))
    }

    /// Parses the lease that the key is attached to.
    pub fn lease(&self) -> Result<Option<LeaseId>, ClientError> {
        let Some(lease) = self.headers.get("x-conure-lease") else { return Ok(None) };
        let parsed = lease.to_str().ok().and_then(|text| text.parse().ok());
        parsed.map(Some).ok_or_else(|| self.invalid(format!("invalid lease header {lease:?}")))
    }

    /// Converts a response that has a raw value.
    pub fn into_value(self) -> Result<Value, ClientError> {
        Ok(Value {
            mod_revision: self.etag()?,
            ttl: self.ttl()?,
            lease: self.lease()?,
            stale_ms: self.number("x-conure-stale-ms")?,
            bytes: self.body,
        })
    }

    pub fn invalid(&self, problem: String) -> ClientError {
        ClientError::BadReply {
            server: self.server.clone(),
            what: problem,
            applied: self.applied_if_invalid,
        }
    }
}

/// A failed attempt.
pub struct Failure {
    pub error: ClientError,
    pub retry_after: Option<Duration>,
    /// The target server of a redirect.
    pub redirect: Option<String>,
    /// Whether the failure is transient, so that another server or a later attempt may succeed.
    pub is_transient: bool,
    pub extensions: Box<ProblemExtensions>,
}

/// The members of a problem document on which the client acts, besides those of [`Problem`].
#[derive(Debug, Default, serde::Deserialize)]
pub struct ProblemExtensions {
    /// Whether the credentials were revoked during the request.
    #[serde(default)]
    pub revoked: bool,
    /// The new Raft address of a node that has no leader.
    pub moved_to: Option<String>,
}

impl Failure {
    pub fn permanent(error: ClientError) -> Failure {
        Failure {
            error,
            retry_after: None,
            redirect: None,
            is_transient: false,
            extensions: Box::default(),
        }
    }

    pub fn transient(error: ClientError) -> Failure {
        Failure { is_transient: true, ..Failure::permanent(error) }
    }

    /// Returns whether this is a definitive response from a healthy server, such as "key not found".
    pub fn is_definitive(&self) -> bool {
        !self.is_transient && self.error.problem().is_some()
    }
}

/// Reads the body. Returns `None`, without reading the rest, if it exceeds `limit_bytes`.
pub async fn read_body(
    mut response: reqwest::Response,
    limit_bytes: usize,
    progress: &Progress,
) -> Result<Option<Bytes>, reqwest::Error> {
    if response.content_length().is_some_and(|len_bytes| len_bytes > limit_bytes as u64) {
        return Ok(None);
    }
    let mut body = BytesMut::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > limit_bytes {
            return Ok(None);
        }
        body.extend_from_slice(&chunk);
        progress.note();
    }
    Ok(Some(body.freeze()))
}

/// Classifies a non-2xx response.
pub fn classify_error_response(
    server: &str,
    call: &Call,
    status: StatusCode,
    headers: &HeaderMap,
    body: &[u8],
) -> Failure {
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    let parsed = serde_json::from_slice::<Problem>(body).ok();
    let parsed =
        parsed.filter(|it| [&it.code, &it.title, &it.detail].iter().any(|it| !it.is_empty()));
    let mut problem = parsed.unwrap_or_else(|| {
        let title =
            format!("unexpected response {:?}, from a proxy or another program", summary(body));
        Problem { title, ..Problem::default() }
    });
    problem.status = status.as_u16();
    problem.server = server.to_owned();
    if let (StatusCode::PRECONDITION_FAILED, Some(document)) = (status, &call.failed_condition) {
        document.get_or_init(|| body.to_vec());
    }
    if problem.code == "method_not_allowed" {
        problem.detail.push_str("; this server may be older than the client, and need an upgrade");
    }
    // If the response has no `applied` field (from a proxy, for example), a 5xx status leaves the outcome unknown. The
    // exceptions are 503 and 507, which are returned before anything is proposed.
    let refused_early = matches!(status.as_u16(), 503 | 507) || !status.is_server_error();
    let inferred = if refused_early { Applied::No } else { call.applied_without_response() };
    let applied = problem.applied.unwrap_or(inferred);
    let redirect = text(LOCATION)
        .filter(|_| status == StatusCode::TEMPORARY_REDIRECT)
        .and_then(|location| location.strip_suffix(call.target.as_str()))
        .and_then(|base| base_url(base).ok());
    let is_redirect = redirect.is_some();
    // A request that was sent with TLS is never repeated in clear.
    let redirect = redirect.filter(|to| HttpAddr::is_https(to) || !HttpAddr::is_https(server));
    let is_transient = is_redirect || TRANSIENT_STATUSES.contains(&status.as_u16());
    let retry_after = text(RETRY_AFTER).and_then(|text| text.parse().ok()).map(Duration::from_secs);
    let extensions = serde_json::from_slice(body).unwrap_or_default();
    let error = ClientError::Refused { problem: Box::new(problem), applied };
    Failure { error, retry_after, redirect, is_transient, extensions: Box::new(extensions) }
}

/// Returns the start of a text as one line, or of an HTML page its title or else its text.
fn summary(body: &[u8]) -> String {
    const EXAMINED_BYTES: usize = 4_096;
    const MAX_CHARACTERS: usize = 200;
    let body = String::from_utf8_lossy(&body[..body.len().min(EXAMINED_BYTES)]);
    let texts = match body.trim_start().strip_prefix('<') {
        None => vec![&body[..]],
        Some(page) => {
            let elements = || page.split('<').filter_map(|element| element.split_once('>'));
            let title = elements().find(|(tag, text)| {
                tag.to_ascii_lowercase().starts_with("title") && !text.is_empty()
            });
            title.map_or_else(|| elements().map(|(_, text)| text).collect(), |(_, text)| vec![text])
        }
    };
    let words = Vec::from_iter(texts.into_iter().flat_map(str::split_whitespace));
    words.join(" ").chars().take(MAX_CHARACTERS).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn extensions(status: u16, document: Value) -> Box<ProblemExtensions> {
        let (status, body) = (StatusCode::from_u16(status).unwrap(), document.to_string());
        classify_error_response("", &Call::get("/"), status, &Default::default(), body.as_bytes())
            .extensions
    }

    #[test]
    fn error_page_of_a_proxy_becomes_one_line() {
        for (body, line) in [
            (
                "<html>\r\n<head><TITLE>502 Bad\r\n Gateway</TITLE></head><body>nginx",
                "502 Bad Gateway",
            ),
            (
                "<html><body><h1>503 Unavailable</h1>\nNo server.\n</body>",
                "503 Unavailable No server.",
            ),
            ("no healthy\nupstream: 1 < 2\n", "no healthy upstream: 1 < 2"),
        ] {
            assert_eq!(summary(body.as_bytes()), line);
        }
    }

    #[test]
    fn extensions_come_from_members_and_not_from_the_text() {
        assert!(extensions(401, json!({ "detail": "other words", "revoked": true })).revoked);
        assert!(!extensions(401, json!({ "detail": "no user is named revoked" })).revoked);
        assert_eq!(extensions(503, json!({ "moved_to": "b:2" })).moved_to, Some("b:2".into()));
    }
}
