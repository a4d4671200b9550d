//! Password verification with Argon2, which takes about 20 ms of CPU time and 19 MiB.
//!
//! One hash is computed at a time, and logins queue for the hashing lock. A correct password is cached, so a burst of
//! logins of one user costs one computation. Wrong passwords are counted (`attempts`) and followed by a backoff, and
//! refusals that need no hashing are delayed, so guessing has little effect on other clients.
//!
//! Repeating a password that was already found wrong is not a guess. It is not hashed, and counts only against the
//! client's address, so clients that retry an old password do not lock out those that have the new one.
//!
//! A request is dropped when its client disconnects. So the hashing task, not the request, holds the lock and counts
//! the failure; otherwise a client could evade both the backoff and the count by disconnecting.

use std::sync::Arc;
use std::time::Duration;

use argon2::Argon2;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use tokio::sync::{Mutex, OwnedMutexGuard, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::super::refusal::Refusal;
pub(crate) use super::attempts::attempt_keys;
use super::attempts::{FailedAttempts, address_keys};
use super::password_cache::PasswordCache;
use crate::knobs;

/// The minimum password length. A shorter password can be guessed in days, even though each attempt is expensive.
pub const MIN_PASSWORD_CHARS: usize = 8;

/// The delay of a refusal that needs no hashing.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);

/// After a wrong password, hashing pauses for `BACKOFF_FACTOR` times the computation time, and at least for
/// `MIN_BACKOFF`. Guessing from many addresses thus gets only a small fraction of one CPU, however slow the CPU is.
const MIN_BACKOFF: Duration = Duration::from_millis(150);
const BACKOFF_FACTOR: u32 = 7;

/// The cap on the backoff. Correct passwords wait for it too, and a stall of the machine inflates the measured
/// computation time.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// The maximum number of queued logins. It is large because all clients of a failed node log in again at the same
/// moment.
const MAX_WAITING: usize = 16_384;

/// The timeout for a queued login: enough for 3,000 different users ahead of it.
pub(crate) const MAX_WAIT: Duration = Duration::from_mins(1);

const TOO_MANY_FAILURES: &str =
    "too many failed logins for this user or from this address; retry in a second";

const TOO_MANY_WAITING: &str = "too many password logins are waiting; retry later, or use a token";

/// A dummy hash that is verified for unknown users, so that timing does not reveal whether a user exists.
const DUMMY_HASH: &str =
    "$argon2id$v=19$m=19456,t=2,p=1$bm9ib2R5aGFzdGhpcw$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// The guard of the hashing lock. The guarded value is the earliest time at which the next computation may start.
type HashingGuard = OwnedMutexGuard<Option<Instant>>;

/// The result of a login that needs no hashing.
enum Verdict {
    Correct,
    Wrong,
    RateLimited,
}

impl Verdict {
    async fn into_result(self) -> Result<bool, Refusal> {
        match self {
            Verdict::Correct => Ok(true),
            Verdict::Wrong => Ok(false),
            Verdict::RateLimited => Err(refuse_after_delay(TOO_MANY_FAILURES).await),
        }
    }
}

/// The rate-limited password verifier and hasher.
pub(crate) struct Passwords {
    verified: PasswordCache,
    failures: Arc<FailedAttempts>,
    queue_slots: Semaphore,
    hashing: Arc<Mutex<Option<Instant>>>,
}

impl Passwords {
    /// Creates a verifier. `key` must be random.
    pub(crate) fn new(key: u128) -> Passwords {
        Passwords {
            verified: PasswordCache::new(key),
            failures: Arc::default(),
            queue_slots: Semaphore::new(MAX_WAITING),
            hashing: Arc::default(),
        }
    }

    /// Returns whether `password` matches `hash`. Without a hash it returns `false`, after the same amount of work.
    /// Failures are counted under `keys` ([`attempt_keys`]).
    pub(crate) async fn check(
        &self,
        hash: Option<&str>,
        password: &str,
        keys: &[String],
    ) -> Result<bool, Refusal> {
        let account = hash.or(keys.first().map(String::as_str)).unwrap_or_default();
        if let Some(result) = self.check_without_hashing(hash, account, password, keys) {
            return result.into_result().await;
        }
        let mut guard = self.lock_hashing().await?;
        // Logins ahead in the queue may have presented the same password, or used up the attempts.
        if let Some(result) = self.check_without_hashing(hash, account, password, keys) {
            drop(guard);
            return result.into_result().await;
        }
        let (stored_hash, presented) = (hash.map(str::to_owned), password.to_owned());
        let (failures, keys) = (self.failures.clone(), keys.to_vec());
        let verify = move || {
            let started = Instant::now();
            let expected_hash = stored_hash.as_deref().unwrap_or(DUMMY_HASH);
            let is_correct = is_match(&presented, expected_hash) && stored_hash.is_some();
            if !is_correct {
                failures.record_failure(&keys);
                *guard = Some(Instant::now() + backoff_after(started.elapsed()));
            }
            (is_correct, guard)
        };
        // Hold the lock until the password is cached, so that the next login finds it.
        let (is_correct, _guard) = compute(verify).await?;
        match hash.filter(|_| is_correct) {
            Some(hash) => self.verified.insert(hash, password),
            None => self.verified.insert_wrong(account, password),
        }
        Ok(is_correct)
    }

    /// Returns the verdict if it needs no hashing. The wrong passwords are consulted only within the rate limit, because
    /// they would otherwise allow unlimited guesses at a user's previous password.
    fn check_without_hashing(
        &self,
        hash: Option<&str>,
        account: &str,
        password: &str,
        keys: &[String],
    ) -> Option<Verdict> {
        if hash.is_some_and(|hash| self.verified.contains(hash, password, keys)) {
            Some(Verdict::Correct)
        } else if !self.failures.is_allowed(keys) {
            Some(Verdict::RateLimited)
        } else if self.verified.is_known_wrong(account, password) {
            self.failures.record_failure(address_keys(keys));
            Some(Verdict::Wrong)
        } else {
            None
        }
    }

    /// Hashes a password for storage.
    pub(crate) async fn hash(&self, password: String, salt: u128) -> Result<String, Refusal> {
        let guard = self.lock_hashing().await?;
        let hash = move || {
            let hashed = hash_password(&password, salt);
            drop(guard);
            hashed
        };
        compute(hash).await?.map_err(Refusal::Internal)
    }

    async fn lock_hashing(&self) -> Result<HashingGuard, Refusal> {
        let Ok(_slot) = self.queue_slots.try_acquire() else {
            return Err(refuse_after_delay(TOO_MANY_WAITING).await);
        };
        let guard = timeout(MAX_WAIT, self.hashing.clone().lock_owned()).await;
        let guard = guard.map_err(|_| Refusal::Overloaded(TOO_MANY_WAITING.to_owned()))?;
        if let Some(not_before) = *guard {
            sleep_until(not_before).await;
        }
        Ok(guard)
    }
}

/// Hashes a password on the calling thread.
pub fn hash_password(password: &str, salt: u128) -> Result<String, String> {
    let hashed =
        Argon2::default().hash_password_with_salt(password.as_bytes(), &salt.to_be_bytes());
    hashed.map(|hash| hash.to_string()).map_err(|error| error.to_string())
}

/// Verifies a password. Only users from etcd or from a users file may have a bcrypt hash.
fn is_match(password: &str, hash: &str) -> bool {
    if hash.starts_with("$2") {
        return bcrypt::verify(password, hash).unwrap_or(false);
    }
    Argon2::default().verify_password(password.as_bytes(), hash).is_ok()
}

fn backoff_after(compute_time: Duration) -> Duration {
    (BACKOFF_FACTOR * compute_time).clamp(MIN_BACKOFF, MAX_BACKOFF)
}

async fn compute<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Refusal> {
    if knobs::get().hashes_inline {
        return Ok(work());
    }
    spawn_blocking(work).await.map_err(|error| Refusal::Internal(error.to_string()))
}

async fn refuse_after_delay(detail: &str) -> Refusal {
    sleep(REFUSAL_DELAY).await;
    Refusal::Overloaded(detail.to_owned())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;

    #[test]
    fn backoff_scales_with_hash_time_up_to_a_cap() {
        let backoffs =
            [5, 100, 60_000].map(|ms| backoff_after(Duration::from_millis(ms)).as_millis());
        assert_eq!(backoffs, [150, 700, 1_000]);
    }

    #[tokio::test(start_paused = true)]
    async fn failure_holds_the_lock_and_counts_after_disconnect() {
        let (passwords, keys) = (Passwords::new(7), attempt_keys("ada", None));
        (0..4).for_each(|_| passwords.failures.record_failure(&keys));
        let started = Instant::now();
        drop(passwords.check(None, "open barley", &keys).now_or_never());
        let next = *passwords.hashing.lock().await;
        assert_eq!(next, Some(started + MIN_BACKOFF));
        assert!(!passwords.failures.is_allowed(&keys));
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_guesses_are_limited_and_backed_off() {
        let (passwords, keys) = (Passwords::new(7), attempt_keys("ada", None));
        let started = Instant::now();
        let guess = async |number: u32| {
            (passwords.check(None, &number.to_string(), &keys).await, started.elapsed())
        };
        let results = join_all((0..500).map(guess)).await;
        let compared = results.iter().filter(|(result, _)| result.is_ok());
        let backoffs = compared.map(|(_, after)| after.as_millis() / MIN_BACKOFF.as_millis());
        // The count decays meanwhile, which allows one more attempt.
        assert_eq!(backoffs.collect::<Vec<_>>(), [0, 1, 2, 3, 4, 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn rate_limited_login_is_refused_after_a_delay() {
        let (passwords, started) = (Passwords::new(7), Instant::now());
        let keys = attempt_keys("ada", None);
        (0..5).for_each(|_| passwords.failures.record_failure(&keys));
        let refused = passwords.check(None, "open barley", &keys).await;
        assert!(refused.is_err() && started.elapsed() >= REFUSAL_DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn clients_that_repeat_an_old_password_lock_out_only_themselves() {
        let passwords = Passwords::new(7);
        let hash = passwords.hash("new".to_owned(), 1).await.unwrap();
        let check = async |host: u8, password: &str| {
            let keys = attempt_keys("ada", Some([10, 0, 0, host].into()));
            passwords.check(Some(&hash), password, &keys).await.ok()
        };
        for host in 10..30 {
            assert_eq!(check(host, "old").await, Some(false));
        }
        assert_eq!(check(9, "new").await, Some(true));
        let repeated = join_all((0..10).map(|_| check(8, "old"))).await;
        assert_eq!(repeated.iter().flatten().count(), 5, "the address is still limited");
    }

    #[tokio::test]
    async fn password_matches_only_its_own_hash() {
        let passwords = Passwords::new(7);
        let hash = passwords.hash("open sesame".to_owned(), 1).await.unwrap();
        assert!(hash.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{hash}");
        for _ in 0..2 {
            assert!(passwords.check(Some(&hash), "open sesame", &[]).await.unwrap());
            assert!(!passwords.check(Some(&hash), "open barley", &[]).await.unwrap());
            assert!(!passwords.check(None, "open sesame", &[]).await.unwrap());
        }
        let other = passwords.hash("open barley".to_owned(), 2).await.unwrap();
        assert!(!passwords.check(Some(&other), "open sesame", &[]).await.unwrap());
    }
}
