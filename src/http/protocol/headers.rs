//! HTTP headers: preconditions, the idempotency key and content negotiation.
//!
//! The entity tag of a raw value is the key's `mod_revision` in quotes, such as `"7"`. The JSON representation of the
//! same record has the tag `"7-json"`, because a cache would confuse two representations with the same tag.
//! Preconditions accept either tag for the revision.
//!
//! On a write, a precondition names one revision, or `*` for "the key exists" (`If-Match`) or "the key does not exist"
//! (`If-None-Match`). A list is refused, since a log entry carries one condition. On GET, `If-None-Match` may list
//! tags, as caches do, and applies to the requested representation.

use std::fmt::NumBuffer;

use actix_web::HttpRequest;
use actix_web::http::header::{self, HeaderMap, HeaderName, HeaderValue};

use crate::api::item::LAST_PAGE_HEADER;
use crate::http::error::Problem;
use crate::types::{Condition, LeaseId, MAX_CLIENT_BYTES, RequestId, Revision};

pub(crate) const SERVED_BY: HeaderName = HeaderName::from_static("x-conure-served-by");
pub(crate) const REVISION: HeaderName = HeaderName::from_static("x-conure-revision");
pub(crate) const DELETED: HeaderName = HeaderName::from_static("x-conure-deleted");
pub(crate) const STALE_MS: HeaderName = HeaderName::from_static("x-conure-stale-ms");
pub(crate) const CLUSTER_ID: HeaderName = HeaderName::from_static("x-conure-cluster-id");
pub(crate) const APPLIED_INDEX: HeaderName = HeaderName::from_static("x-conure-applied-index");
pub(crate) const TTL: HeaderName = HeaderName::from_static("x-conure-ttl");
pub(crate) const LEASE: HeaderName = HeaderName::from_static("x-conure-lease");
pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The media type of newline-delimited JSON.
pub(crate) const NDJSON: &str = "application/x-ndjson";

/// The representation of a record in a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Representation {
    /// The bare value.
    Raw,
    Json,
}

/// The suffix of the entity tag of a record as JSON.
const JSON_TAG: &str = "-json";

/// Returns the entity tag of a raw value.
pub(crate) fn etag(mod_revision: Revision) -> HeaderValue {
    etag_for(mod_revision, Representation::Raw)
}

/// Returns the entity tag of a record in the given representation.
pub(crate) fn etag_for(mod_revision: Revision, representation: Representation) -> HeaderValue {
    let suffix = if representation == Representation::Json { JSON_TAG } else { "" };
    let tag = ["\"", mod_revision.format_into(&mut NumBuffer::new()), suffix, "\""].concat();
    HeaderValue::try_from(tag).expect("digits and letters in quotes are visible ASCII")
}

/// Formats a TTL in the syntax of `ttl=`.
pub(crate) fn ttl(ttl_ms: u64) -> HeaderValue {
    HeaderValue::from_str(&format!("{ttl_ms}ms")).expect("digits and letters are visible ASCII")
}

/// Formats a lease ID in the syntax of `lease=`.
pub(crate) fn lease(id: LeaseId) -> HeaderValue {
    HeaderValue::from_str(&id.to_string()).expect("digits and letters are visible ASCII")
}

/// Returns the single value of a header as text, or `None` if it is absent. A repeated header is an error.
fn single_value<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a str>, Problem> {
    let mut values = headers.get_all(name);
    let first = values.next();
    if values.next().is_some() {
        return Err(Problem::parameter(name.as_str(), "must not be repeated"));
    }
    let text = first.map(HeaderValue::to_str).transpose();
    Ok(text
        .map_err(|_| {
            Problem::parameter(name.as_str(), "must contain only visible ASCII characters")
        })?
        .map(str::trim))
}

/// Parses a strong entity tag into its revision and representation.
fn parse_etag(tag: &str) -> Option<(Revision, Representation)> {
    let tag = tag.strip_prefix('"')?.strip_suffix('"')?;
    let (digits, representation) = match tag.strip_suffix(JSON_TAG) {
        Some(digits) => (digits, Representation::Json),
        None => (tag, Representation::Raw),
    };
    // `parse` would accept a sign.
    let revision = digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse().ok())?;
    Some((revision?, representation))
}

/// Parses `If-Match` into the condition that the record must satisfy.
pub(crate) fn if_match(headers: &HeaderMap) -> Result<Condition, Problem> {
    match single_value(headers, &header::IF_MATCH)? {
        None => Ok(Condition::None),
        Some("*") => Ok(Condition::Present),
        Some(tag) => match parse_etag(tag) {
            Some((revision, _)) => Ok(Condition::ModRevision(revision)),
            None => Err(Problem::parameter(
                "if-match",
                "must be * or one revision in quotes, such as \"42\"",
            )),
        },
    }
}

/// Parses the condition of a write from `If-Match` and `If-None-Match`.
pub(crate) fn write_condition(headers: &HeaderMap) -> Result<Condition, Problem> {
    let if_match = if_match(headers)?;
    match single_value(headers, &header::IF_NONE_MATCH)? {
        None => Ok(if_match),
        Some("*") if if_match == Condition::None => Ok(Condition::Absent),
        Some("*") => Err(Problem::parameter("if-none-match", "cannot be combined with if-match")),
        Some(_) => Err(Problem::parameter("if-none-match", "must be * on a write")),
    }
}

/// Returns whether the `If-None-Match` of a GET matches this record and representation, so that the response is 304.
///
/// The comparison is weak (RFC 9110, 13.1.2): `W/"7"` also matches revision 7. Tags in other formats never match.
pub(crate) fn is_not_modified(
    headers: &HeaderMap,
    mod_revision: Revision,
    representation: Representation,
) -> bool {
    if_none_match_contains(headers, |tag| parse_etag(tag) == Some((mod_revision, representation)))
}

/// Returns whether `If-None-Match` contains `*`, or a weak or strong tag that satisfies `is_match`.
pub(crate) fn if_none_match_contains(headers: &HeaderMap, is_match: impl Fn(&str) -> bool) -> bool {
    let lists = headers.get_all(header::IF_NONE_MATCH).filter_map(|value| value.to_str().ok());
    let mut tags = lists.flat_map(|list| list.split(',')).map(str::trim);
    tags.any(|tag| tag == "*" || is_match(tag.trim_prefix("W/")))
}

/// Returns the value of `If-Match` if it is the write's only precondition.
pub(crate) fn sole_if_match(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let is_sole = !headers.contains_key(header::IF_NONE_MATCH);
    Ok(single_value(headers, &header::IF_MATCH)?.filter(|_| is_sole))
}

/// Parses `Idempotency-Key`: either `<client>:<sequence>`, split at the last colon, or an opaque key, which may be quoted.
pub(crate) fn idempotency_key(headers: &HeaderMap) -> Result<Option<RequestId>, Problem> {
    let Some(value) = single_value(headers, &IDEMPOTENCY_KEY)? else { return Ok(None) };
    let parsed = value.rsplit_once(':').and_then(|(client, sequence)| {
        let is_client = (1..=MAX_CLIENT_BYTES).contains(&client.len())
            && client.bytes().all(|byte| byte.is_ascii_graphic());
        let is_number = sequence.bytes().all(|byte| byte.is_ascii_digit());
        let sequence = sequence.parse().ok().filter(|_| is_client && is_number)?;
        Some(RequestId { client: client.to_owned(), sequence })
    });
    let key = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(value);
    // An unset variable in a script would otherwise make different requests look like retries.
    if key.trim().is_empty() {
        return Err(Problem::parameter(
            "idempotency-key",
            "must not be empty; send a text that is unique to this write, such as a UUID",
        ));
    }
    Ok(Some(parsed.unwrap_or_else(|| RequestId::opaque(key.as_bytes()))))
}

/// Parses `X-Conure-Last-Page`.
pub(crate) fn is_last_page(headers: &HeaderMap) -> Result<bool, Problem> {
    match single_value(headers, &HeaderName::from_static(LAST_PAGE_HEADER))? {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(_) => Err(Problem::parameter(LAST_PAGE_HEADER, "must be true or false")),
    }
}

/// Returns whether `Accept` explicitly lists JSON.
pub(crate) fn wants_json(request: &HttpRequest) -> bool {
    wants(request, JSON)
}

/// Returns whether `Accept` explicitly lists `media_type`. `*/*` does not count, because curl always sends it.
pub(crate) fn wants(request: &HttpRequest, media_type: &str) -> bool {
    accept_weight(request, media_type).is_some_and(|weight| weight > 0.0)
}

/// Negotiates the representation of a record. JSON is chosen only if the client strictly prefers it to the raw value:
/// axios and Angular send `application/json, text/plain, */*` with every request, and expect the value.
pub(crate) fn negotiate_representation(request: &HttpRequest) -> Representation {
    let raw_types = ["application/octet-stream", "application/*", "*/*"];
    let raw_weight =
        raw_types.iter().find_map(|range| accept_weight(request, range)).unwrap_or(0.0);
    match accept_weight(request, JSON) {
        Some(weight) if weight > raw_weight => Representation::Json,
        _ => Representation::Raw,
    }
}

const JSON: &str = "application/json";

/// Returns the quality value that `Accept` gives to exactly this media type or range.
fn accept_weight(request: &HttpRequest, name: &str) -> Option<f32> {
    let lists = request.headers().get_all(header::ACCEPT).filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(',')).find_map(|range| {
        let mut parts = range.split(';').map(str::trim);
        parts.next().filter(|range| range.eq_ignore_ascii_case(name))?;
        let weight = parts.find_map(|parameter| parameter.strip_prefix("q="));
        Some(weight.map_or(1.0, |weight| weight.parse().unwrap_or(0.0)))
    })
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    fn request_with(pairs: &[(&'static str, &str)]) -> HttpRequest {
        let mut request = TestRequest::default();
        for &pair in pairs {
            request = request.append_header(pair);
        }
        request.to_http_request()
    }

    #[test]
    fn write_accepts_one_condition() {
        let condition =
            |pairs: &[(&'static str, &str)]| write_condition(request_with(pairs).headers()).ok();
        assert_eq!(condition(&[]), Some(Condition::None));
        for tag in ["\"42\"", "\"42-json\""] {
            assert_eq!(condition(&[("if-match", tag)]), Some(Condition::ModRevision(42)), "{tag}");
        }
        assert_eq!(condition(&[("if-match", "*")]), Some(Condition::Present));
        assert_eq!(condition(&[("if-none-match", "*")]), Some(Condition::Absent));
        for invalid in
            ["42", "W/\"42\"", "\"+42\"", "\"1\", \"2\"", "\"\"", "\"", "\"x\"", "\"-json\""]
        {
            assert_eq!(condition(&[("if-match", invalid)]), None, "{invalid}");
        }
        assert_eq!(condition(&[("if-none-match", "\"42\"")]), None);
        assert_eq!(condition(&[("if-match", "*"), ("if-none-match", "*")]), None);
        assert_eq!(condition(&[("if-match", "\"1\""), ("if-match", "\"2\"")]), None);
    }

    #[test]
    fn if_none_match_accepts_a_tag_list() {
        let is_cached = |list: &str, representation| {
            is_not_modified(request_with(&[("if-none-match", list)]).headers(), 7, representation)
        };
        for (tag, representation) in [("7", Representation::Raw), ("7-json", Representation::Json)]
        {
            for list in [format!("\"{tag}\""), format!("W/\"{tag}\""), format!("\"1\", \"{tag}\"")]
            {
                assert!(is_cached(&list, representation), "{list}");
            }
            assert!(is_cached("*", representation));
            assert!(
                !is_cached("\"8\"", representation)
                    && !is_cached("7", representation)
                    && !is_cached("\"other\"", representation)
            );
        }
        assert!(
            !is_cached("\"7\"", Representation::Json)
                && !is_cached("\"7-json\"", Representation::Raw)
        );
    }

    #[test]
    fn idempotency_key_is_client_and_sequence_or_opaque() {
        let id = |value: &str| {
            idempotency_key(request_with(&[("idempotency-key", value)]).headers()).ok()
        };
        let some =
            |client: &str, sequence| Some(Some(RequestId { client: client.into(), sequence }));
        assert_eq!(id("c:0"), some("c", 0));
        assert_eq!(id("urn:uuid:1:18446744073709551615"), some("urn:uuid:1", u64::MAX));
        let longest = "c".repeat(MAX_CLIENT_BYTES);
        assert_eq!(id(&format!("{longest}:1")), some(&longest, 1));
        let opaque = |key: &str| Some(Some(RequestId::opaque(key.as_bytes())));
        let too_long = format!("{longest}c:1");
        for key in
            ["c", ":1", "c:", "c:-1", "c:+1", "c:x", "a b:1", "c:18446744073709551616", &too_long]
        {
            assert_eq!((id(key), id(&format!("\"{key}\""))), (opaque(key), opaque(key)), "{key}");
        }
        assert_eq!(id("\"c:1\""), opaque("c:1"));
        assert_eq!((id(""), id("\"\"")), (None, None));
        assert_eq!(idempotency_key(request_with(&[]).headers()).ok(), Some(None));
    }

    #[test]
    fn json_must_be_listed_explicitly_in_accept() {
        let wants = |accept| wants_json(&request_with(&[("accept", accept)]));
        assert!(wants("application/json") && wants("text/html, Application/JSON;q=0.5"));
        assert!(!wants("*/*") && !wants("application/json;q=0") && !wants(NDJSON));
    }

    #[test]
    fn record_is_json_only_if_preferred_to_raw() {
        let representation =
            |accept| negotiate_representation(&request_with(&[("accept", accept)]));
        for json in [
            "application/json",
            "application/json, text/plain",
            "application/json, */*;q=0.5",
            "text/html, Application/JSON;q=0.5",
            "application/json;q=0.9, application/octet-stream;q=0.1, */*",
        ] {
            assert_eq!(representation(json), Representation::Json, "{json}");
        }
        for raw in [
            "*/*",
            "application/json, text/plain, */*",
            "application/json, application/*",
            "application/json;q=0.5, application/octet-stream",
            "application/json;q=0",
            "text/html",
        ] {
            assert_eq!(representation(raw), Representation::Raw, "{raw}");
        }
        assert_eq!(negotiate_representation(&request_with(&[])), Representation::Raw);
    }
}
