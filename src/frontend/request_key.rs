//! The key or range prefix that a request names outside of a write.

use bytes::Bytes;
use percent_encoding::percent_decode_str;

/// A key in the form in which it arrived.
pub(crate) enum RequestKey {
    Raw(Bytes),
    /// Percent-encoded.
    InPath(Box<str>),
    /// Percent-encoded, with `+` for a space.
    InQuery(Box<str>),
}

impl RequestKey {
    /// Returns the key in the path of an HTTP request, or else the key, prefix or start of a range in its query string.
    pub(crate) fn from_target(in_path: Option<&str>, query: Option<&str>) -> Option<RequestKey> {
        if let Some(raw) = in_path {
            return Some(RequestKey::InPath(raw.into()));
        }
        let value_of = |name| query?.split('&').find_map(|pair| pair.strip_prefix(name));
        let raw = ["key=", "prefix=", "start="].into_iter().find_map(value_of)?;
        Some(RequestKey::InQuery(raw.into()))
    }

    pub(crate) fn decode(&self) -> Bytes {
        match self {
            RequestKey::Raw(key) => key.clone(),
            RequestKey::InPath(raw) => percent_decode_str(raw).collect(),
            RequestKey::InQuery(raw) => percent_decode_str(&raw.replace('+', " ")).collect(),
        }
    }
}
