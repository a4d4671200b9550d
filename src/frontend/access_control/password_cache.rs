//! A cache of recently verified passwords, for clients such as `curl -u` that send one with each request.
//!
//! A lookup is cheap and not rate-limited, so it could be used for unlimited guessing. After a client has presented a
//! wrong password, all its lookups for that user therefore miss, until the correct password has been verified with
//! Argon2 again.
//!
//! Passwords that were found wrong are remembered too, so that a repetition can be told from a new guess.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use sha2::{Digest, Sha256};
use tokio::time::Instant;

use crate::sync::Mutex;
use crate::types::MAX_USERS;

/// The TTL of an entry, and the capacity of the cache.
const ENTRY_TTL: Duration = Duration::from_mins(1);
const MAX_ENTRIES: usize = MAX_USERS;

/// An entry is evicted once this many clients have presented a wrong password.
const MAX_FAILED_CLIENTS: usize = 32;

/// The maximum number of remembered wrong passwords. Beyond it they are forgotten, and each counts as a guess once more.
const MAX_WRONG_PASSWORDS: usize = 4_096;

struct CachedPassword {
    digest: [u8; 32],
    verified_at: Instant,
    /// The clients that have presented a wrong password since the verification.
    failed_clients: Vec<Vec<String>>,
}

/// The cache of verified passwords.
pub(crate) struct PasswordCache {
    /// A random key that makes the digests useless outside of this process.
    key: u128,
    /// The entries, keyed by the user's stored password hash.
    entries: Mutex<HashMap<String, CachedPassword>>,
    /// The digests of wrong passwords.
    wrong: Mutex<HashSet<[u8; 32]>>,
}

impl PasswordCache {
    pub(crate) fn new(key: u128) -> PasswordCache {
        PasswordCache { key, entries: Mutex::default(), wrong: Mutex::default() }
    }

    /// Returns whether `password` is cached as matching `hash`. `client` identifies the client by its `attempt_keys`.
    pub(crate) fn contains(&self, hash: &str, password: &str, client: &[String]) -> bool {
        let digest = self.digest(hash, password);
        let mut entries = self.entries.lock();
        let Some(entry) = entries.get_mut(hash) else { return false };
        if entry.verified_at.elapsed() >= ENTRY_TTL
            || entry.failed_clients.iter().any(|failed| failed == client)
        {
            return false;
        }
        if entry.digest == digest {
            return true;
        }
        entry.failed_clients.push(client.to_vec());
        if entry.failed_clients.len() == MAX_FAILED_CLIENTS {
            entries.remove(hash);
        }
        false
    }

    /// Records that `password` was verified against `hash`.
    pub(crate) fn insert(&self, hash: &str, password: &str) {
        let digest = self.digest(hash, password);
        let mut entries = self.entries.lock();
        if entries.len() >= MAX_ENTRIES {
            entries.clear();
        }
        entries.insert(
            hash.to_owned(),
            CachedPassword { digest, verified_at: Instant::now(), failed_clients: Vec::new() },
        );
    }

    /// Returns whether `password` was found wrong for `account`.
    pub(crate) fn is_known_wrong(&self, account: &str, password: &str) -> bool {
        let digest = self.digest(account, password);
        self.wrong.lock().contains(&digest)
    }

    /// Records that `password` is wrong for `account`, a text that changes whenever the correct password does.
    pub(crate) fn insert_wrong(&self, account: &str, password: &str) {
        let digest = self.digest(account, password);
        let mut wrong = self.wrong.lock();
        if wrong.len() >= MAX_WRONG_PASSWORDS {
            wrong.clear();
        }
        wrong.insert(digest);
    }

    fn digest(&self, hash: &str, password: &str) -> [u8; 32] {
        let mut hasher = Sha256::new();
        hasher.update(self.key.to_be_bytes());
        hasher.update((hash.len() as u64).to_be_bytes());
        hasher.update(hash);
        hasher.update(password);
        hasher.finalize().into()
    }
}

#[cfg(test)]
mod tests {
    use super::super::attempts::attempt_keys;
    use super::*;

    fn client_at(host: usize) -> Vec<String> {
        attempt_keys("ada", format!("10.0.0.{host}").parse().ok())
    }

    #[tokio::test(start_paused = true)]
    async fn password_is_cached_for_a_minute_per_hash() {
        let cache = PasswordCache::new(7);
        cache.insert("hash", "sesame");
        assert!(cache.contains("hash", "sesame", &client_at(1)));
        assert!(!cache.contains("other hash", "sesame", &client_at(1)));
        tokio::time::advance(ENTRY_TTL).await;
        assert!(!cache.contains("hash", "sesame", &client_at(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn guesses_are_limited_per_address_and_in_total() {
        let cache = PasswordCache::new(7);
        cache.insert("hash", "sesame");
        for host in 1..=MAX_FAILED_CLIENTS {
            assert!(
                cache.contains("hash", "sesame", &client_at(0)),
                "other clients are not affected"
            );
            assert!(!cache.contains("hash", "barley", &client_at(host)));
            assert!(!cache.contains("hash", "sesame", &client_at(host)));
        }
        assert!(!cache.contains("hash", "sesame", &client_at(0)));
        cache.insert("hash", "sesame");
        assert!(cache.contains("hash", "sesame", &client_at(1)));
    }
}
