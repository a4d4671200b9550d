//! How often wrong passwords may be tried: a few at once, and one a second after that, for each name and for each address.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

use crate::types::MAX_NODE_NAME_BYTES;

/// Wrong ones that may come at once.
const AT_ONCE: f64 = 5.0;

/// Names and addresses that are remembered. One is forgotten when all of its attempts have been.
const MAX_REMEMBERED: usize = 16_384;

/// So much of a name counts: more than a user's has, which is spelt as that of a node.
const NAME_CHARS: usize = MAX_NODE_NAME_BYTES + 1;

/// Wrong attempts that still count, and since when.
#[derive(Clone, Copy)]
struct Count {
    attempts: f64,
    at: Instant,
}

impl Count {
    /// One is forgotten each second.
    fn now(self) -> f64 {
        (self.attempts - self.at.elapsed().as_secs_f64()).max(0.0)
    }
}

/// See the module.
#[derive(Default)]
pub struct Attempts(Mutex<HashMap<String, Count>>);

/// Under what an attempt counts. Whoever has one address of IPv6 has 2^64 of them.
pub fn names_of(user: &str, from: Option<IpAddr>) -> Vec<String> {
    let from = from.map(|from| match from.to_canonical() {
        IpAddr::V4(ip) => format!("from {ip}"),
        IpAddr::V6(ip) => format!("from {:x}", ip.to_bits() >> 64),
    });
    [Some(format!("user {user:.NAME_CHARS$}")), from].into_iter().flatten().collect()
}

impl Attempts {
    /// Whether another one may be made now.
    pub fn may_try(&self, names: &[String]) -> bool {
        let counts = self.lock();
        names.iter().all(|name| counts.get(name).is_none_or(|count| count.now() < AT_ONCE))
    }

    /// Counts a wrong one.
    pub fn failed(&self, names: &[String]) {
        let mut counts = self.lock();
        if counts.len() >= MAX_REMEMBERED {
            counts.retain(|_, count| count.now() > 0.0);
        }
        for name in names {
            let attempts = counts.get(name).map_or(0.0, |count| count.now()) + 1.0;
            if counts.len() < MAX_REMEMBERED || counts.contains_key(name) {
                counts.insert(name.clone(), Count { attempts, at: Instant::now() });
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Count>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_few_are_free_and_then_one_a_second() {
        let attempts = Attempts::default();
        let ada = names_of("ada", "10.0.0.7".parse().ok());
        for _ in 0..5 {
            assert!(attempts.may_try(&ada));
            attempts.failed(&ada);
        }
        assert!(!attempts.may_try(&ada));
        assert!(!attempts.may_try(&names_of("bob", "10.0.0.7".parse().ok())), "the same address");
        assert!(!attempts.may_try(&names_of("ada", "10.0.0.8".parse().ok())), "the same name");
        assert!(attempts.may_try(&names_of("bob", "10.0.0.8".parse().ok())));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(attempts.may_try(&ada));
        attempts.failed(&ada);
        assert!(!attempts.may_try(&ada));
    }

    #[test]
    fn of_a_long_name_little_is_kept() {
        assert!(names_of(&"n".repeat(1 << 20), None)[0].len() < 100);
    }

    #[test]
    fn an_address_of_ipv6_counts_with_its_network() {
        let of = |from: &str| names_of("ada", from.parse().ok());
        assert_eq!(of("2001:db8::1"), of("2001:db8::2"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("::ffff:10.0.0.7"), of("10.0.0.7"));
    }
}
