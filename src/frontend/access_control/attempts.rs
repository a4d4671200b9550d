//! The rate limit on failed logins, per user name and per client address: a small burst, then one per second.

use std::collections::HashMap;
use std::net::IpAddr;

use tokio::time::Instant;

use crate::sync::Mutex;
use crate::types::MAX_ACCOUNT_NAME_BYTES;

/// The permitted burst of failed attempts.
const MAX_BURST: f64 = 5.0;

/// The maximum number of names and addresses tracked. An entry can be evicted once its count has decayed to zero.
const MAX_TRACKED: usize = 16_384;

/// The length to which a name is truncated: longer than any user name.
const MAX_NAME_CHARS: usize = MAX_ACCOUNT_NAME_BYTES + 1;

/// A decaying count of failed attempts, and the time of its last update.
#[derive(Clone, Copy)]
struct Count {
    attempts: f64,
    updated_at: Instant,
}

impl Count {
    /// Returns the current count, which decays by one per second.
    fn current(self) -> f64 {
        (self.attempts - self.updated_at.elapsed().as_secs_f64()).max(0.0)
    }
}

/// The counts of failed logins, by user name and by address.
#[derive(Default)]
pub(crate) struct FailedAttempts(Mutex<HashMap<String, Count>>);

/// Returns the keys under which an attempt is counted. IPv6 addresses are grouped by /64, because one client controls
/// the whole prefix.
pub(crate) fn attempt_keys(user: &str, address: Option<IpAddr>) -> Vec<String> {
    let address = address.map(|address| match address.to_canonical() {
        IpAddr::V4(ip) => format!("from {ip}"),
        IpAddr::V6(ip) => format!("from {:x}", ip.to_bits() >> 64),
    });
    [Some(format!("user {user:.MAX_NAME_CHARS$}")), address].into_iter().flatten().collect()
}

/// Returns those of the [`attempt_keys`] that identify the client's address.
pub(crate) fn address_keys(keys: &[String]) -> &[String] {
    keys.get(1..).unwrap_or_default()
}

impl FailedAttempts {
    /// Returns whether another attempt is allowed now.
    pub(crate) fn is_allowed(&self, keys: &[String]) -> bool {
        let counts = self.0.lock();
        keys.iter().all(|key| counts.get(key).is_none_or(|count| count.current() < MAX_BURST))
    }

    /// Records a failed attempt.
    pub(crate) fn record_failure(&self, keys: &[String]) {
        let mut counts = self.0.lock();
        if counts.len() >= MAX_TRACKED {
            counts.retain(|_, count| count.current() > 0.0);
        }
        for key in keys {
            let attempts = counts.get(key).map_or(0.0, |count| count.current()) + 1.0;
            if counts.len() < MAX_TRACKED || counts.contains_key(key) {
                counts.insert(key.clone(), Count { attempts, updated_at: Instant::now() });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failures_allow_a_burst_then_one_per_second() {
        let attempts = FailedAttempts::default();
        let ada = attempt_keys("ada", "10.0.0.7".parse().ok());
        for _ in 0..5 {
            assert!(attempts.is_allowed(&ada));
            attempts.record_failure(&ada);
        }
        assert!(!attempts.is_allowed(&ada));
        assert!(
            !attempts.is_allowed(&attempt_keys("bob", "10.0.0.7".parse().ok())),
            "another user at the same address must be refused"
        );
        assert!(
            !attempts.is_allowed(&attempt_keys("ada", "10.0.0.8".parse().ok())),
            "the same user at another address must be refused"
        );
        assert!(attempts.is_allowed(&attempt_keys("bob", "10.0.0.8".parse().ok())));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(attempts.is_allowed(&ada));
        attempts.record_failure(&ada);
        assert!(!attempts.is_allowed(&ada));
    }

    #[test]
    fn long_names_are_truncated() {
        assert!(attempt_keys(&"n".repeat(1 << 20), None)[0].len() < 300);
    }

    #[test]
    fn ipv6_addresses_are_grouped_by_prefix() {
        let keys_for = |address: &str| attempt_keys("ada", address.parse().ok());
        assert_eq!(keys_for("2001:db8::1"), keys_for("2001:db8::2"));
        assert_ne!(keys_for("2001:db8::1"), keys_for("2001:db8:0:1::1"));
        assert_eq!(keys_for("::ffff:10.0.0.7"), keys_for("10.0.0.7"));
    }
}
