//! Parsing of the raw request target: a binary key in the path, and parameters in the query.
//!
//! Keys are bytes, so nothing between the socket and [`Key`] may decode them as text or normalize them. Routes are
//! matched on the raw path (see [`crate::http::route`]), and the rest is percent-decoded here, exactly once. `..`,
//! `//`, `%2f`, `%00` and invalid UTF-8 get no special treatment. `+` is a space in a query and a plus sign in the
//! path, as in HTML forms and the standard libraries of Go, Python and JavaScript. `%2B` and `%20` mean the same in
//! both.
//!
//! Parsing is strict, because silently ignoring a parameter gives a wrong result: `?stale=ture` would be a linearizable
//! read, and `?kye=` a scan. Unknown or repeated parameters, malformed escapes and out-of-range values are refused with
//! the parameter's name and its valid values.
//!
//! Limitation: a raw `#` cannot be detected here. The protocol parser drops it and everything after it as a fragment,
//! which clients must not send. Write `#` in a key as `%23`.

use std::str::FromStr;
use std::time::Duration;

use std::borrow::Cow;

use bytes::Bytes;
use percent_encoding::percent_decode_str;

use crate::http::contract::parameters::{Kind, Parameter};
use crate::http::error::{Code, Problem};
use crate::text;
use crate::types::{Key, LeaseId, Lifetime, MAX_KEY_BYTES, MAX_TTL_MS, Revision, parse_counter};

/// Decodes a query value, in which a plus sign means a space.
fn decode_in_query(raw: &str) -> Result<Bytes, usize> {
    match raw.contains('+') {
        true => decode(&raw.replace('+', " ")),
        false => decode(raw),
    }
}

/// Decodes percent-encoding. Fails with the offset of a `%` that is not followed by two hex digits.
fn decode(raw: &str) -> Result<Bytes, usize> {
    let is_hex = |digits: &[u8]| digits.iter().all(u8::is_ascii_hexdigit);
    let is_stray = |at: &usize| !raw.as_bytes().get(at + 1..at + 3).is_some_and(is_hex);
    match raw.match_indices('%').map(|(at, _)| at).find(is_stray) {
        Some(offset) => Err(offset),
        None => Ok(Cow::from(percent_decode_str(raw)).into_owned().into()),
    }
}

/// Decodes the path after `/kv/` into a key.
pub(crate) fn key_from_path(raw: &str) -> Result<Key, Problem> {
    let bytes = decode(raw).map_err(|offset| {
        Problem::parameter(
            "path",
            format_args!("invalid percent-encoding at byte {offset} of the key: % must be followed by two hex digits"),
        )
    })?;
    Ok(Key::new(bytes)?)
}

/// Returns the undecoded parameter names of a query.
pub(crate) fn names(query: Option<&str>) -> impl Iterator<Item = &str> {
    let pairs = query.unwrap_or("").split('&').filter(|pair| !pair.is_empty());
    pairs.map(|pair| pair.split_once('=').map_or(pair, |(name, _)| name))
}

/// Returns whether a query sets the flag `name` to true. The other parameters are not validated.
pub(crate) fn has_true_flag(query: Option<&str>, name: &str) -> bool {
    query.unwrap_or("").split('&').any(|pair| match pair.split_once('=') {
        Some((seen, raw)) => {
            seen == name && matches!(decode_in_query(raw).as_deref(), Ok(b"true" | b"1"))
        }
        None => pair == name,
    })
}

/// The decoded parameters of a query.
pub(crate) struct Params(Vec<(&'static Parameter, Option<Bytes>)>);

impl Params {
    /// Decodes `query`, which may hold each parameter of the `allowed` lists once.
    pub(crate) fn parse(
        query: Option<&str>,
        allowed: &[&'static [Parameter]],
    ) -> Result<Params, Problem> {
        let mut params: Vec<(&'static Parameter, Option<Bytes>)> = Vec::new();
        for pair in query.unwrap_or("").split('&').filter(|pair| !pair.is_empty()) {
            let (name, raw) = match pair.split_once('=') {
                Some((name, raw)) => (name, Some(raw)),
                None => (pair, None),
            };
            let mut known = allowed.iter().copied().flatten();
            let Some(parameter) = known.find(|known| known.name == name) else {
                return Err(unknown_parameter(name, allowed));
            };
            if params.iter().any(|(seen, _)| seen.name == name) {
                return Err(Problem::parameter(name, "must not be repeated"));
            }
            let value = raw.map(decode_in_query).transpose().map_err(|offset| {
                Problem::parameter(name, format_args!("invalid percent-encoding at byte {offset}: % must be followed by two hex digits"))
            })?;
            params.push((parameter, value));
        }
        Ok(Params(params))
    }

    /// Looks up a parameter's value. Debug builds check that the contract declares it as one of `kinds`.
    fn lookup(&self, name: &str, kinds: &[Kind]) -> Option<&Option<Bytes>> {
        let (parameter, value) = self.0.iter().find(|(seen, _)| seen.name == name)?;
        debug_assert!(
            kinds.contains(&parameter.kind),
            "{name} is declared with a different kind in the contract"
        );
        Some(value)
    }

    /// Returns whether the parameter is present, with or without a value.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(seen, _)| seen.name == name)
    }

    /// Returns the value of a parameter if it is present. A parameter without `=` has the empty value.
    pub(crate) fn bytes(&self, name: &str) -> Option<Bytes> {
        let value = self.lookup(name, &[Kind::Key, Kind::Bytes, Kind::Lease, Kind::Consistency])?;
        Some(value.clone().unwrap_or_default())
    }

    /// Returns the value of a parameter of any kind, without interpreting it.
    pub(crate) fn raw(&self, name: &str) -> Option<Bytes> {
        let (_, value) = self.0.iter().find(|(seen, _)| seen.name == name)?;
        Some(value.clone().unwrap_or_default())
    }

    /// Returns a range bound. It may be one byte longer than a key, to allow for the successor of the longest key.
    pub(crate) fn bound(&self, name: &str) -> Result<Option<Bytes>, Problem> {
        match self.bytes(name) {
            Some(bound) if bound.len() > MAX_KEY_BYTES + 1 => Err(Problem::new(
                Code::KeyTooLong,
                format!(
                    "{name}: {} bytes exceeds the maximum key length of {MAX_KEY_BYTES}",
                    bound.len()
                ),
            )),
            bound => Ok(bound),
        }
    }

    /// Parses a boolean flag: false if absent, true if present without a value.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, Problem> {
        let Some(value) = self.lookup(name, &[Kind::Flag]) else { return Ok(false) };
        match value.as_deref() {
            None | Some(b"true" | b"1") => Ok(true),
            Some(b"false" | b"0") => Ok(false),
            Some(_) => Err(Problem::parameter(name, "must be true, 1, false or 0")),
        }
    }

    /// Parses a positive integer.
    pub(crate) fn count(&self, name: &str) -> Result<Option<usize>, Problem> {
        match self.number(name, Kind::Count) {
            Ok(Some(0)) | Err(_) => Err(Problem::parameter(name, "must be a positive integer")),
            Ok(count) => Ok(count),
        }
    }

    /// Parses a signed integer. Whitespace is ignored, because the plus sign of `add=+1` arrives as a space.
    pub(crate) fn integer(&self, name: &str) -> Result<Option<i64>, Problem> {
        let Some(value) = self.lookup(name, &[Kind::Integer]) else { return Ok(None) };
        value
            .as_deref()
            .and_then(parse_counter)
            .map(Some)
            .ok_or_else(|| Problem::parameter(name, "must be a signed 64-bit integer, such as -1"))
    }

    /// Parses a store revision: a non-negative integer.
    pub(crate) fn revision(&self, name: &str) -> Result<Option<Revision>, Problem> {
        let number = self.number(name, Kind::Revision);
        number.map_err(|()| Problem::parameter(name, "must be a revision number, such as 42"))
    }

    fn number<T: FromStr>(&self, name: &str, kind: Kind) -> Result<Option<T>, ()> {
        let Some(value) = self.lookup(name, &[kind]) else { return Ok(None) };
        let digits = std::str::from_utf8(value.as_deref().unwrap_or_default()).ok();
        // `parse` would accept a sign.
        let digits = digits.filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()));
        digits.and_then(|digits| digits.parse().ok()).map(Some).ok_or(())
    }

    /// Parses the lifetime of a put from `ttl` or `lease`. Returns `None` for `ttl=keep`.
    pub(crate) fn lifetime(&self) -> Result<Option<Lifetime>, Problem> {
        let lease = self.bytes("lease");
        let lease = lease.as_deref().map(String::from_utf8_lossy);
        let is_kept = self.raw("ttl").is_some_and(|ttl| ttl == KEEP_TTL);
        let ttl = if is_kept { Some(Ttl::Keep) } else { self.duration("ttl")?.map(Ttl::Set) };
        lifetime(ttl, lease.as_deref())
    }

    /// Parses a duration with its unit.
    pub(crate) fn duration(&self, name: &str) -> Result<Option<Duration>, Problem> {
        let Some(value) = self.lookup(name, &[Kind::Duration]) else { return Ok(None) };
        let value = String::from_utf8_lossy(value.as_deref().unwrap_or_default());
        text::duration(&value).map(Some).map_err(|error| {
            let detail = format!("must be a duration with a unit, such as 500ms or 2s: {error}");
            Problem::parameter(name, detail)
        })
    }
}

/// Validates a TTL, from 1 ms to 100 years, and converts it to milliseconds.
pub(crate) fn ttl_ms(ttl: Duration) -> Result<u64, Problem> {
    match u64::try_from(ttl.as_millis()) {
        Ok(ttl_ms @ 1..=MAX_TTL_MS) => Ok(ttl_ms),
        _ => Err(Problem::parameter("ttl", "must be between 1ms and 100 years")),
    }
}

/// The `ttl` with which a put keeps its key's expiry time or lease.
pub(crate) const KEEP_TTL: &str = "keep";

/// The `ttl` of a put.
pub(crate) enum Ttl {
    Keep,
    Set(Duration),
}

/// Builds the lifetime of a put from its TTL or lease, which are mutually exclusive. `None` keeps the current one.
pub(crate) fn lifetime(ttl: Option<Ttl>, lease: Option<&str>) -> Result<Option<Lifetime>, Problem> {
    match (ttl, lease) {
        (None, None) => Ok(Some(Lifetime::Unbounded)),
        (Some(Ttl::Keep), None) => Ok(None),
        (Some(Ttl::Set(ttl)), None) => Ok(Some(Lifetime::Ttl { ms: ttl_ms(ttl)? })),
        (None, Some(lease)) => Ok(Some(Lifetime::Lease(lease_id(lease)?))),
        (Some(_), Some(_)) => Err(Problem::parameter(
            "ttl, lease",
            "are mutually exclusive: a key expires either by its own TTL or with its lease",
        )),
    }
}

/// Parses a lease ID.
pub(crate) fn lease_id(text: &str) -> Result<LeaseId, Problem> {
    text.parse().map_err(|error| Problem::parameter("lease", error))
}

fn unknown_parameter(name: &str, allowed: &[&[Parameter]]) -> Problem {
    let name: String = name.chars().take(64).collect();
    let mut names: Vec<&str> =
        allowed.iter().copied().flatten().map(|parameter| parameter.name).collect();
    if names.is_empty() {
        return Problem::parameter(&name, "unknown parameter; this request accepts none");
    }
    names.sort_unstable();
    names.dedup();
    let allowed = names.join(", ");
    Problem::parameter(&name, format_args!("unknown parameter; this request accepts {allowed}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::contract::parameters::{ONE_KEY, READ_KEY};

    fn code<T>(result: Result<T, Problem>) -> Option<Code> {
        result.err().map(|problem| problem.code())
    }

    #[test]
    fn keys_are_decoded_once_and_not_normalized() {
        for (raw, key) in [
            ("a/b", &b"a/b"[..]),
            ("a%2fb", b"a/b"),
            ("a%252fb", b"a%2fb"),
            ("../..//x/.", b"../..//x/."),
            ("%00%ff%fe", b"\x00\xff\xfe"),
            ("a+b%20c", b"a+b c"),
            ("%C3%a4", "ä".as_bytes()),
        ] {
            assert_eq!(key_from_path(raw).expect(raw).as_bytes(), key, "{raw}");
        }
        for malformed in ["%", "a%2", "%zz", "%+1", "%%41"] {
            assert_eq!(code(key_from_path(malformed)), Some(Code::BadParameter), "{malformed}");
        }
        assert_eq!(code(key_from_path("")), Some(Code::MissingKey));
        assert!(key_from_path(&"%ff".repeat(MAX_KEY_BYTES)).is_ok());
        assert_eq!(code(key_from_path(&"k".repeat(MAX_KEY_BYTES + 1))), Some(Code::KeyTooLong));
    }

    #[test]
    fn plus_in_query_decodes_to_space() {
        for (raw, key) in [
            ("two+words", &b"two words"[..]),
            ("two%20words", b"two words"),
            ("1%2B1", b"1+1"),
            ("+%2b+", b" + "),
            ("%252B", b"%2B"),
        ] {
            let params = Params::parse(Some(&format!("key={raw}")), &[ONE_KEY]).expect(raw);
            assert_eq!(params.bytes("key").as_deref(), Some(key), "{raw}");
        }
        assert_eq!(code(Params::parse(Some("key=%+1"), &[ONE_KEY])), Some(Code::BadParameter));
    }

    #[test]
    fn flag_is_true_only_with_a_true_value_or_none() {
        for query in ["stale", "key=a&stale=true", "stale=%31"] {
            assert!(has_true_flag(Some(query), "stale"), "{query}");
        }
        for query in ["stale=false", "stale=0", "stale=", "max_stale=1", "key=stale"] {
            assert!(!has_true_flag(Some(query), "stale"), "{query}");
        }
    }

    #[test]
    fn unknown_repeated_and_invalid_parameters_are_rejected() {
        let parse = |query| Params::parse(Some(query), &[ONE_KEY, READ_KEY]);
        let params = parse("key=a%26b=c&stale&&limit=7&max_stale=1s+500ms").unwrap();
        assert_eq!(params.bytes("key"), Some(Bytes::from_static(b"a&b=c")));
        assert_eq!(params.flag("stale").ok(), Some(true));
        assert_eq!(params.count("limit").ok(), Some(Some(7)));
        assert_eq!(params.duration("max_stale").ok(), Some(Some(Duration::from_millis(1500))));
        for invalid in ["kye=a", "key=a&key=b", "from_revision=1", "=a", "key=%g0"] {
            assert_eq!(code(parse(invalid)), Some(Code::BadParameter), "{invalid}");
        }
        for limit in ["limit=0", "limit=-1", "limit=+1", "limit=", "limit=99999999999999999999"] {
            assert_eq!(code(parse(limit).and_then(|p| p.count("limit"))), Some(Code::BadParameter));
        }
        assert_eq!(
            code(parse("stale=ture").and_then(|p| p.flag("stale"))),
            Some(Code::BadParameter)
        );
    }
}
