//! Passwords are compared by Argon2, which takes some 20 ms of a processor and 19 MiB, so that nobody can try many.
//!
//! One is computed at a time, few wait, wrong ones are counted (`attempts`), and a pause follows each of them. What is refused
//! without being compared is answered late. So guessing takes little from others.
//!
//! A client may leave at any moment, and its request is dropped then. So the turn and the count go with the computation.

use std::sync::Arc;
use std::time::Duration;

use argon2::Argon2;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use tokio::sync::{Mutex, OwnedMutexGuard, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};

use super::super::refusal::Refusal;
use super::attempts::Attempts;
pub use super::attempts::names_of;
use super::remembered::Remembered;

/// How late a refusal comes that costs nothing.
const REFUSED_AFTER: Duration = Duration::from_secs(1);

/// After a wrong password nothing is computed for so long, and at least so many times as long as it took. So guessers at many
/// addresses get a small part of one processor, however slow that is.
const PAUSE: Duration = Duration::from_millis(150);
const PAUSE_FACTOR: u32 = 7;

/// Right passwords wait for the pause too, and a machine that stood still for a while has not computed for that long.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Those that may wait for their turn.
const MAX_WAITING: usize = 16;

const TOO_MANY_WRONG: &str =
    "too many wrong passwords came for this user or from this address; wait a second";

/// Compared with where there is no user, so that the time does not tell.
const NOBODY: &str =
    "$argon2id$v=19$m=19456,t=2,p=1$bm9ib2R5aGFzdGhpcw$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// The right to compute. It holds the time from which on the next one may.
type Turn = OwnedMutexGuard<Option<Instant>>;

/// See the module.
pub struct Passwords {
    right: Remembered,
    wrong: Arc<Attempts>,
    places: Semaphore,
    turn: Arc<Mutex<Option<Instant>>>,
}

impl Passwords {
    /// `key` is a random number.
    pub fn new(key: u128) -> Passwords {
        Passwords {
            right: Remembered::new(key),
            wrong: Arc::default(),
            places: Semaphore::new(MAX_WAITING),
            turn: Arc::default(),
        }
    }

    /// Whether a password is that of a hash. Without one the answer is no, and takes as long. `names` are those under which
    /// wrong ones count ([`names_of`]).
    pub async fn check(
        &self,
        hash: Option<&str>,
        password: &str,
        names: &[String],
    ) -> Result<bool, Refusal> {
        let is_remembered = || hash.is_some_and(|hash| self.right.has(hash, password, names));
        if is_remembered() {
            return Ok(true);
        }
        if !self.wrong.may_try(names) {
            return Err(refused(TOO_MANY_WRONG).await);
        }
        let mut turn = self.turn().await?;
        // Those before it may have shown the same password, or used the attempts up.
        if is_remembered() {
            return Ok(true);
        }
        if !self.wrong.may_try(names) {
            drop(turn);
            return Err(refused(TOO_MANY_WRONG).await);
        }
        let (known, shown) = (hash.map(str::to_owned), password.to_owned());
        let (wrong, names) = (self.wrong.clone(), names.to_vec());
        let verify = move || {
            let begun = Instant::now();
            let against = known.as_deref().unwrap_or(NOBODY);
            let fits = Argon2::default().verify_password(shown.as_bytes(), against).is_ok();
            let is_right = fits && known.is_some();
            if !is_right {
                wrong.failed(&names);
                *turn = Some(Instant::now() + pause_after(begun.elapsed()));
            }
            (is_right, turn)
        };
        // The next one finds it remembered.
        let (is_right, _turn) = compute(verify).await?;
        if let Some(hash) = hash.filter(|_| is_right) {
            self.right.keep(hash, password);
        }
        Ok(is_right)
    }

    /// The hash under which a password is kept.
    pub async fn hash(&self, password: String, salt: u128) -> Result<String, Refusal> {
        let turn = self.turn().await?;
        let hash = move || {
            let hashed =
                Argon2::default().hash_password_with_salt(password.as_bytes(), &salt.to_be_bytes());
            drop(turn);
            hashed.map(|hash| hash.to_string()).map_err(|error| error.to_string())
        };
        compute(hash).await?.map_err(Refusal::Internal)
    }

    async fn turn(&self) -> Result<Turn, Refusal> {
        let Ok(_place) = self.places.try_acquire() else {
            return Err(refused("too many sign in by password at a time; use a token").await);
        };
        let turn = self.turn.clone().lock_owned().await;
        if let Some(from) = *turn {
            sleep_until(from).await;
        }
        Ok(turn)
    }
}

fn pause_after(computed: Duration) -> Duration {
    (PAUSE_FACTOR * computed).clamp(PAUSE, LONGEST_PAUSE)
}

async fn compute<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Refusal> {
    spawn_blocking(work).await.map_err(|error| Refusal::Internal(error.to_string()))
}

async fn refused(why: &str) -> Refusal {
    sleep(REFUSED_AFTER).await;
    Refusal::Overloaded(why.to_owned())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;

    #[test]
    fn the_pause_follows_a_slow_machine_but_not_one_that_stood_still() {
        let pauses = [5, 100, 60_000].map(|ms| pause_after(Duration::from_millis(ms)).as_millis());
        assert_eq!(pauses, [150, 700, 1_000]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_guess_keeps_the_turn_and_counts_though_its_client_has_left() {
        let (passwords, names) = (Passwords::new(7), names_of("ada", None));
        (0..4).for_each(|_| passwords.wrong.failed(&names));
        let begun = Instant::now();
        drop(passwords.check(None, "open barley", &names).now_or_never());
        let next = *passwords.turn.lock().await;
        assert_eq!(next, Some(begun + PAUSE));
        assert!(!passwords.wrong.may_try(&names));
    }

    #[tokio::test(start_paused = true)]
    async fn of_guesses_that_come_at_once_few_are_compared_with_a_pause_behind_each() {
        let (passwords, names) = (Passwords::new(7), names_of("ada", None));
        let begun = Instant::now();
        let guess = async |_| (passwords.check(None, "open barley", &names).await, begun.elapsed());
        let answers = join_all((0..MAX_WAITING).map(guess)).await;
        let compared = answers.iter().filter(|(answer, _)| answer.is_ok());
        let pauses = compared.map(|(_, after)| after.as_millis() / PAUSE.as_millis());
        // What is forgotten meanwhile makes room for one more.
        assert_eq!(pauses.collect::<Vec<_>>(), [0, 1, 2, 3, 4, 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn who_guesses_too_often_hears_of_it_late() {
        let (passwords, begun) = (Passwords::new(7), Instant::now());
        let names = names_of("ada", None);
        (0..5).for_each(|_| passwords.wrong.failed(&names));
        let refused = passwords.check(None, "open barley", &names).await;
        assert!(refused.is_err() && begun.elapsed() >= REFUSED_AFTER);
    }

    #[tokio::test]
    async fn a_password_is_right_for_its_hash_alone() {
        let passwords = Passwords::new(7);
        let hash = passwords.hash("open sesame".to_owned(), 1).await.expect("a hash");
        assert!(hash.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{hash}");
        for _ in 0..2 {
            assert!(passwords.check(Some(&hash), "open sesame", &[]).await.expect("room"));
            assert!(!passwords.check(Some(&hash), "open barley", &[]).await.expect("room"));
            assert!(!passwords.check(None, "open sesame", &[]).await.expect("room"));
        }
        let other = passwords.hash("open barley".to_owned(), 2).await.expect("a hash");
        assert!(!passwords.check(Some(&other), "open sesame", &[]).await.expect("room"));
    }
}
