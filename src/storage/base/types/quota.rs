//! Quotas: limits on the size and the number of the keys with a prefix.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The maximum number of quotas. Every node keeps them in memory, which takes 17 MiB if all have the longest prefix.
pub const MAX_QUOTAS: usize = 16_384;

/// The limits of one prefix. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaLimits {
    /// The length of the keys and their values, without history.
    pub bytes: Option<u64>,
    pub keys: Option<u64>,
}

/// A quota, and the size and the number of the keys with its prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaUse {
    pub prefix: Bytes,
    pub limits: QuotaLimits,
    pub bytes: u64,
    pub keys: u64,
}

impl QuotaUse {
    /// Returns each resource that has a limit, with its use and that limit.
    pub fn limited(&self) -> impl Iterator<Item = (QuotaResource, u64, u64)> {
        let bytes = self.limits.bytes.map(|limit| (QuotaResource::Bytes, self.bytes, limit));
        bytes
            .into_iter()
            .chain(self.limits.keys.map(|limit| (QuotaResource::Keys, self.keys, limit)))
    }
}

/// What a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum QuotaResource {
    Bytes,
    Keys,
}

/// The refusal of a write that would grow a prefix beyond its quota.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaExceeded {
    pub prefix: Bytes,
    pub resource: QuotaResource,
    pub used: u64,
    pub limit: u64,
    /// The amount that the write would add.
    pub growth: u64,
}

impl fmt::Display for QuotaExceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let QuotaExceeded { prefix, resource, used, limit, growth } = self;
        let resource: &str = resource.into();
        write!(
            f,
            "quota exceeded: the prefix \"{}\" uses {used} of {limit} {resource}, and this write would add {growth}; \
             delete keys there, or ask an admin to raise the quota with `conuresh quota set`",
            prefix.escape_ascii()
        )
    }
}

/// The reason why a change of a quota was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum QuotaRefusal {
    #[error("exactly this prefix has no quota; `conuresh quota list` shows those that have one")]
    NotFound,
    #[error("the limit of {MAX_QUOTAS} quotas is reached; remove one that is no longer needed")]
    TooMany,
}
