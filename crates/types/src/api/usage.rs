//! The number and the size of the keys in a range, and the quotas that limit them.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::item::{Entry, decode_bytes};
use crate::types::Revision;

/// The keys of a range, and one page of its folders.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Usage {
    /// The number of keys. On a later page, it covers only the rest of the range.
    pub count: u64,
    /// The length of those keys and their values, without history.
    pub bytes: u64,
    /// The folders in key order, if a delimiter was given.
    #[serde(default)]
    pub common_prefixes: Vec<PrefixUsage>,
    /// The cursor of the next page. A page may have no folders and yet a successor.
    pub next: Option<String>,
    /// The revision that was measured.
    pub revision: Revision,
}

/// The keys of one folder, at any depth.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PrefixUsage {
    /// The common prefix of the keys, including the delimiter.
    #[serde(flatten, serialize_with = "serialize_prefix", deserialize_with = "deserialize_prefix")]
    pub prefix: Bytes,
    /// The number of keys.
    pub count: u64,
    /// The length of the keys and their values.
    pub bytes: u64,
}

impl PrefixUsage {
    /// Creates the usage of a prefix from its fields.
    pub fn new(prefix: Bytes, count: u64, bytes: u64) -> PrefixUsage {
        PrefixUsage { prefix, count, bytes }
    }
}

/// A quota: the limits on the keys with a prefix, and their use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Quota {
    /// The prefix. An empty one covers all keys.
    #[serde(flatten, serialize_with = "serialize_prefix", deserialize_with = "deserialize_prefix")]
    pub prefix: Bytes,
    /// The length of the keys and their values.
    pub bytes: u64,
    /// The number of keys.
    pub keys: u64,
    /// The limit on `bytes`, if there is one.
    pub max_bytes: Option<u64>,
    /// The limit on `keys`, if there is one.
    pub max_keys: Option<u64>,
}

/// The response of `GET /quotas`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Quotas {
    /// The quotas of the prefixes that the caller may read, in key order.
    pub quotas: Vec<Quota>,
    /// The revision that was measured.
    pub revision: Revision,
}

fn serialize_prefix<S: Serializer>(prefix: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    Entry::of_prefix(prefix).serialize(serializer)
}

fn deserialize_prefix<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    let entry = Entry::deserialize(deserializer)?;
    let prefix = decode_bytes(entry.prefix, entry.prefix_base64).map_err(de::Error::custom)?;
    prefix.ok_or_else(|| de::Error::missing_field("prefix"))
}
