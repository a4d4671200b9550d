//! Per-user rate limits at this node, with a burst of one second's worth of requests (generic cell rate algorithm).

use std::num::NonZeroU32;
use std::time::Duration;

use tokio::time::Instant;

use crate::sync::Mutex;
use crate::types::MAX_USERS;

const SECOND: Duration = Duration::from_secs(1);

/// For each user, the time at which the user's leaky bucket will be empty (the theoretical arrival time). Once that
/// time has passed, the entry can be dropped.
#[derive(Default)]
pub(crate) struct RateLimiter(Mutex<foldhash::HashMap<String, Instant>>);

impl RateLimiter {
    /// Counts a request and returns `true`, unless it exceeds the rate.
    pub(crate) fn admit(&self, user: &str, per_second: NonZeroU32) -> bool {
        let (now, cost) = (Instant::now(), SECOND / per_second.get());
        let mut users = self.0.lock();
        let Some(drained_at) = users.get_mut(user) else {
            // Evict idle entries, which include those of removed users.
            if users.len() >= MAX_USERS {
                users.retain(|_, drained_at| *drained_at > now);
            }
            users.insert(user.to_owned(), now + cost);
            return true;
        };
        let next_drained_at = now.max(*drained_at) + cost;
        let is_allowed = next_drained_at <= now + SECOND;
        if is_allowed {
            *drained_at = next_drained_at;
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn burst_is_one_second_and_refused_requests_are_free() {
        let (rates, ten) = (RateLimiter::default(), NonZeroU32::new(10).unwrap());
        let admitted = |user| (0..100).filter(|_| rates.admit(user, ten)).count();
        assert_eq!([admitted("ada"), admitted("ada"), admitted("bob")], [10, 0, 10]);
        advance(SECOND / 2).await;
        assert_eq!(admitted("ada"), 5);
        advance(60 * SECOND).await;
        assert_eq!(admitted("ada"), 10, "idle time accumulates at most one second of burst");
    }

    #[tokio::test(start_paused = true)]
    async fn idle_users_are_evicted() {
        let rates = RateLimiter::default();
        for number in 0..MAX_USERS {
            assert!(rates.admit(&format!("user{number}"), NonZeroU32::MIN));
        }
        advance(SECOND).await;
        assert!(rates.admit("ada", NonZeroU32::MIN));
        assert_eq!(rates.0.lock().len(), 1);
    }
}
