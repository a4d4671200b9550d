//! Lease ids and key lifetimes.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A nonzero lease id, displayed as 16 hexadecimal digits.
///
/// The store derives it from the position and clock of the log entry that grants the lease, unless an etcd client
/// chooses it. The etcd API represents it as an `i64` with the same bits.
///
/// # Examples
///
/// ```
/// use conure_client::types::LeaseId;
///
/// let id: LeaseId = "1f".parse()?;
/// assert_eq!(id.number(), 31);
/// assert_eq!(id.to_string(), "000000000000001f");
/// # Ok::<(), conure_client::types::BadLeaseId>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaseId(NonZeroU64);

/// The error for an invalid lease id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid lease id: expected 1 to 16 hexadecimal digits, not all zero")]
pub struct BadLeaseId;

impl LeaseId {
    /// Creates an id from `number`. Returns `None` for 0.
    #[inline]
    pub fn new(number: u64) -> Option<LeaseId> {
        NonZeroU64::new(number).map(LeaseId)
    }

    /// Returns the id as a number, which is never 0.
    #[inline]
    pub fn number(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LeaseId({self})")
    }
}

impl FromStr for LeaseId {
    type Err = BadLeaseId;

    fn from_str(text: &str) -> Result<LeaseId, BadLeaseId> {
        // `from_str_radix` alone would accept a sign.
        let is_hex = text.len() <= 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = is_hex.then(|| u64::from_str_radix(text, 16).ok()).flatten();
        number.and_then(LeaseId::new).ok_or(BadLeaseId)
    }
}

/// The lifetime of the key that a put writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lifetime {
    /// The key never expires.
    #[default]
    Unbounded,
    /// The key expires `ms` milliseconds after the write, measured by the log clock (the replicated time that log
    /// entries carry).
    Ttl {
        /// The TTL in milliseconds.
        ms: u64,
    },
    /// The key is attached to a lease and is deleted with it.
    Lease(LeaseId),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_round_trips_through_hexadecimal() {
        for number in [1, 0xabc, u64::MAX] {
            let id = LeaseId::new(number).expect("the id is not 0");
            assert_eq!(id.to_string().parse(), Ok(id));
            assert_eq!((id.to_string().len(), id.number()), (16, number));
        }
        assert_eq!("aB".parse(), Ok(LeaseId::new(0xab).expect("the id is not 0")));
        for text in ["", "0", "0000000000000000", "+1", "-1", "g", "1 ", "00000000000000001"] {
            assert_eq!(text.parse::<LeaseId>(), Err(BadLeaseId), "{text:?}");
        }
    }
}
