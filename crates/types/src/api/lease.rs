//! Lease documents. In JSON, durations are milliseconds and ids are strings.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::item::Item;
use crate::types::LeaseId;

/// A lease as reported by a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseInfo {
    /// The id of the lease.
    #[serde(with = "id")]
    pub id: LeaseId,
    /// The TTL, to which each keepalive resets the remaining time.
    #[serde(rename = "ttl_ms", with = "ms")]
    pub ttl: Duration,
    /// The time until the lease expires without a keepalive, by the server's clock.
    #[serde(rename = "left_ms", with = "ms")]
    pub left: Duration,
    /// The number of keys attached to the lease.
    pub keys: u64,
}

/// A lease with its absolute expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// The id, TTL, remaining time and key count.
    #[serde(flatten)]
    pub info: LeaseInfo,
    /// The expiry time in milliseconds since the Unix epoch, unless the lease is renewed.
    pub expires_at_ms: u64,
}

/// A page of leases.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct LeasePage {
    /// The leases on this page, ordered by id.
    pub items: Vec<LeaseInfo>,
    /// The cursor of the next page; `None` on the last page.
    pub next: Option<String>,
}

/// A lease, with a page of its keys.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct LeaseKeys {
    /// The id, TTL, remaining time and key count.
    #[serde(flatten)]
    pub lease: LeaseInfo,
    /// The keys on this page.
    #[serde(rename = "items", deserialize_with = "keys_of_items")]
    pub names: Vec<Bytes>,
    /// The cursor of the next page; `None` on the last page.
    pub next: Option<String>,
}

fn keys_of_items<'de, D: Deserializer<'de>>(items: D) -> Result<Vec<Bytes>, D::Error> {
    Ok(Vec::<Item>::deserialize(items)?.into_iter().map(|item| item.key).collect())
}

/// The response to a lease grant or keepalive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Granted {
    /// The id of the lease.
    #[serde(with = "id")]
    pub id: LeaseId,
    /// The TTL in milliseconds.
    #[serde(default)]
    pub ttl_ms: u64,
    /// The expiry time in milliseconds since the Unix epoch, unless the lease is renewed.
    #[serde(default)]
    pub expires_at_ms: u64,
}

mod id {
    use super::*;

    pub fn serialize<S: Serializer>(id: &LeaseId, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(id)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(text: D) -> Result<LeaseId, D::Error> {
        String::deserialize(text)?.parse().map_err(serde::de::Error::custom)
    }
}

mod ms {
    use super::*;

    pub fn serialize<S: Serializer>(time: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(ms: D) -> Result<Duration, D::Error> {
        u64::deserialize(ms).map(Duration::from_millis)
    }
}
