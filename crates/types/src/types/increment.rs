//! Atomic additions to counters.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// An addition to a counter: a key whose value is a signed 64-bit integer in decimal text. A missing key counts as 0.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use conure_client::types::Increment;
///
/// let purchase = Increment::by(-1).at_least(0);
/// let request = Increment::by(1).at_most(100).with_ttl(Duration::from_mins(1));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Increment {
    /// The amount to add, which may be negative.
    pub delta: i64,
    /// The lowest sum that may be stored.
    pub min: Option<i64>,
    /// The highest sum that may be stored.
    pub max: Option<i64>,
    /// The TTL of the key if this creates it. An existing key keeps its expiry time or lease.
    pub ttl_ms: Option<u64>,
}

impl Increment {
    /// Creates an addition without bounds.
    pub fn by(delta: i64) -> Increment {
        Increment { delta, min: None, max: None, ttl_ms: None }
    }

    /// Refuses a sum below `min`.
    pub fn at_least(self, min: i64) -> Increment {
        Increment { min: Some(min), ..self }
    }

    /// Refuses a sum above `max`.
    pub fn at_most(self, max: i64) -> Increment {
        Increment { max: Some(max), ..self }
    }

    /// Makes the key expire after `ttl` if this creates it.
    pub fn with_ttl(self, ttl: Duration) -> Increment {
        Increment { ttl_ms: Some(ttl.as_millis().try_into().unwrap_or(u64::MAX)), ..self }
    }
}

impl From<i64> for Increment {
    fn from(delta: i64) -> Increment {
        Increment::by(delta)
    }
}

/// Parses the value of a counter. Whitespace around the number is ignored.
pub fn parse_counter(value: &[u8]) -> Option<i64> {
    std::str::from_utf8(value).ok()?.trim().parse().ok()
}
