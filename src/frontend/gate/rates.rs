//! How many requests a user with a rate may make at this node: those of one second at once, and then as time passes.

use std::num::NonZeroU32;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::types::MAX_USERS;

const SECOND: Duration = Duration::from_secs(1);

/// By user: when the rate has paid for all of their requests so far. A user whose time has passed needs no entry.
#[derive(Default)]
pub struct Rates(Mutex<foldhash::HashMap<String, Instant>>);

impl Rates {
    /// Counts a request, unless it is one too many.
    pub fn admit(&self, user: &str, per_second: NonZeroU32) -> bool {
        let (now, cost) = (Instant::now(), SECOND / per_second.get());
        let mut users = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(paid_at) = users.get_mut(user) else {
            // Users come and go.
            if users.len() >= MAX_USERS {
                users.retain(|_, paid_at| *paid_at > now);
            }
            users.insert(user.to_owned(), now + cost);
            return true;
        };
        let then = now.max(*paid_at) + cost;
        let fits = then <= now + SECOND;
        if fits {
            *paid_at = then;
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_second_of_requests_may_come_at_once_and_refused_ones_cost_nothing() {
        let (rates, ten) = (Rates::default(), NonZeroU32::new(10).expect("not 0"));
        let admitted = |user| (0..100).filter(|_| rates.admit(user, ten)).count();
        assert_eq!([admitted("ada"), admitted("ada"), admitted("bob")], [10, 0, 10]);
        advance(SECOND / 2).await;
        assert_eq!(admitted("ada"), 5);
        advance(60 * SECOND).await;
        assert_eq!(admitted("ada"), 10, "a pause saves up no more than a second");
    }

    #[tokio::test(start_paused = true)]
    async fn users_who_have_stopped_asking_are_forgotten() {
        let rates = Rates::default();
        for number in 0..MAX_USERS {
            assert!(rates.admit(&format!("user{number}"), NonZeroU32::MIN));
        }
        advance(SECOND).await;
        assert!(rates.admit("ada", NonZeroU32::MIN));
        assert_eq!(rates.0.lock().expect("no panic").len(), 1);
    }
}
