//! Passwords that were right a moment ago: `curl -u` sends one with each request.
//!
//! A look here costs nothing and is not counted, so it would let anybody guess without a limit. Who has shown another password
//! therefore finds nothing here until the right one was compared again.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sha2::{Digest, Sha256};
use tokio::time::Instant;

/// How long a right password is remembered, and how many are.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);
const MAX_REMEMBERED: usize = 1_024;

/// With so many who have shown another one, a password is forgotten.
const MAX_MISTAKEN: usize = 32;

struct Right {
    sum: [u8; 32],
    at: Instant,
    /// Who has shown another one since.
    mistaken: Vec<Vec<String>>,
}

/// See the module.
pub struct Remembered {
    /// Makes the sums worth nothing outside of this process.
    key: u128,
    /// By the hash that the user has.
    right: Mutex<HashMap<String, Right>>,
}

impl Remembered {
    pub fn new(key: u128) -> Remembered {
        Remembered { key, right: Mutex::default() }
    }

    /// Whether this is known to be the password of a hash. `names` say who asks.
    pub fn has(&self, hash: &str, password: &str, names: &[String]) -> bool {
        let sum = self.sum(hash, password);
        let mut all = self.lock();
        let Some(right) = all.get_mut(hash) else { return false };
        if right.at.elapsed() >= REMEMBERED_FOR || right.mistaken.iter().any(|who| who == names) {
            return false;
        }
        if right.sum == sum {
            return true;
        }
        right.mistaken.push(names.to_vec());
        if right.mistaken.len() == MAX_MISTAKEN {
            all.remove(hash);
        }
        false
    }

    /// The password was compared with the hash, and is right.
    pub fn keep(&self, hash: &str, password: &str) {
        let sum = self.sum(hash, password);
        let mut all = self.lock();
        if all.len() >= MAX_REMEMBERED {
            all.clear();
        }
        all.insert(hash.to_owned(), Right { sum, at: Instant::now(), mistaken: Vec::new() });
    }

    fn sum(&self, hash: &str, password: &str) -> [u8; 32] {
        let mut sum = Sha256::new();
        sum.update(self.key.to_be_bytes());
        sum.update((hash.len() as u64).to_be_bytes());
        sum.update(hash);
        sum.update(password);
        sum.finalize().into()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Right>> {
        self.right.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::super::attempts::names_of;
    use super::*;

    fn from(host: usize) -> Vec<String> {
        names_of("ada", format!("10.0.0.{host}").parse().ok())
    }

    #[tokio::test(start_paused = true)]
    async fn a_password_is_remembered_for_a_minute_and_for_its_hash_alone() {
        let remembered = Remembered::new(7);
        remembered.keep("hash", "sesame");
        assert!(remembered.has("hash", "sesame", &from(1)));
        assert!(!remembered.has("other hash", "sesame", &from(1)));
        tokio::time::advance(REMEMBERED_FOR).await;
        assert!(!remembered.has("hash", "sesame", &from(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn each_address_has_one_guess_and_all_together_have_few() {
        let remembered = Remembered::new(7);
        remembered.keep("hash", "sesame");
        for host in 1..=MAX_MISTAKEN {
            assert!(remembered.has("hash", "sesame", &from(0)), "others are not hindered");
            assert!(!remembered.has("hash", "barley", &from(host)));
            assert!(!remembered.has("hash", "sesame", &from(host)));
        }
        assert!(!remembered.has("hash", "sesame", &from(0)));
        remembered.keep("hash", "sesame");
        assert!(remembered.has("hash", "sesame", &from(1)));
    }
}
