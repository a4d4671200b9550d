//! The id of a request, and where its time goes.
//!
//! A request brings its id in `X-Request-Id`, or gets one here. It goes back in the reply's header and in problem
//! documents, into what is logged of the request, and with a write to the leader, so that the lines of several nodes
//! can be put together.
//!
//! What belongs to a request is found through the task that answers it, so that no handler has to pass it on.

use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::Instant;

use super::access::Spelt;
use super::gate::{May, Signed};

/// Longest id that is taken from a request, in bytes.
const MAX_ID_BYTES: usize = 128;

tokio::task_local! {
    static CURRENT: Arc<Current>;
}

/// Makes the ids of requests that bring none: unique in this process by a counter, among processes by a number that
/// was drawn at its start.
pub struct Ids {
    /// The drawn number, spelt.
    base: String,
    last: AtomicU64,
}

impl Ids {
    pub fn new(base: u64) -> Ids {
        Ids { base: format!("{base:016x}-"), last: AtomicU64::new(0) }
    }

    fn next(&self) -> Arc<str> {
        let nth = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        let mut id = String::with_capacity(2 * self.base.len());
        id.push_str(&self.base);
        write!(id, "{nth:x}").expect("a string takes every write");
        id.into()
    }
}

/// A request that is being answered.
pub struct Current {
    pub id: Arc<str>,
    body: Account,
    node: Account,
    caller: OnceLock<May>,
    /// For the log: what it changes, where that is no key, and the name that came with a password.
    pub about: OnceLock<Box<str>>,
    pub tried: OnceLock<Box<str>>,
}

/// Time that a request has spent on something, in nanoseconds.
#[derive(Default)]
struct Account(AtomicU64);

impl Account {
    fn add(&self, time: Duration) {
        self.0.fetch_add(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn total(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }
}

impl Current {
    /// One that brings this id, or none.
    pub fn new(given: Option<&str>, ids: &Ids) -> Arc<Current> {
        let id = given.filter(|id| is_sane(id)).map_or_else(|| ids.next(), Arc::from);
        Arc::new(Current {
            id,
            body: Account::default(),
            node: Account::default(),
            caller: OnceLock::new(),
            about: OnceLock::new(),
            tried: OnceLock::new(),
        })
    }

    /// How long its body took to arrive.
    pub fn body_time(&self) -> Duration {
        self.body.total()
    }

    /// How long the node took to answer what the request asked of it.
    pub fn node_time(&self) -> Duration {
        self.node.total()
    }

    /// Who asks, as far as that was found out.
    pub fn caller(&self) -> Arc<Signed> {
        self.caller.get().map(|may| may.signed().clone()).unwrap_or_default()
    }

    /// Answers the request as this one.
    pub fn scope<F: Future>(self: Arc<Current>, answer: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, answer)
    }
}

/// Ids go to logs and headers as they are.
fn is_sane(id: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/+=@~".contains(&byte);
    (1..=MAX_ID_BYTES).contains(&id.len()) && id.bytes().all(fits)
}

/// Has `work` go on as a part of the request that is being answered, whichever task does it.
pub fn carried<F: Future>(work: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(CURRENT.with(Arc::clone), work)
}

/// The id of the request that is being answered.
pub fn id() -> Option<Arc<str>> {
    CURRENT.try_with(|current| current.id.clone()).ok()
}

/// Notes who asks, which is found out once for a request.
pub fn note_caller(may: May) {
    let _ = CURRENT.try_with(|current| current.caller.set(may));
}

/// Notes which member, user or role the request changes.
pub fn note_about(what: &str) {
    let _ = CURRENT.try_with(|current| current.about.set(Spelt::word(what)));
}

/// Notes as whom somebody signs in by a password, which may be wrong.
pub fn note_tried(name: &str) {
    let _ = CURRENT.try_with(|current| current.tried.set(Spelt::word(name)));
}

/// What the caller might do when the request entered.
pub fn may() -> Option<May> {
    CURRENT.try_with(|current| current.caller.get().cloned()).ok().flatten()
}

/// Who asks, as far as that was found out.
pub fn caller() -> Arc<Signed> {
    CURRENT.try_with(|current| current.caller()).unwrap_or_default()
}

/// Waits for the node, on the request's account.
pub async fn asking<F: Future>(question: F) -> F::Output {
    timed(question, |current| &current.node).await
}

/// Waits for the request's body.
pub async fn reading<F: Future>(body: F) -> F::Output {
    timed(body, |current| &current.body).await
}

async fn timed<F: Future>(wait: F, account: fn(&Current) -> &Account) -> F::Output {
    let begun = Instant::now();
    let output = wait.await;
    // Outside a request, in a test of a part, nobody asks.
    let _ = CURRENT.try_with(|current| account(current).add(begun.elapsed()));
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sane_id_is_kept_and_another_replaced() {
        let ids = Ids::new(0xabc);
        let id = |given: &str| Current::new(Some(given), &ids).id.to_string();
        let longest = "x".repeat(MAX_ID_BYTES);
        for given in ["7f3a", "req-1.2:3/4", &longest] {
            assert_eq!(id(given), given);
        }
        let made = ["", "two words", "a\"b", "a\\b", "ä", &format!("{longest}x")].map(id);
        for (nth, made) in made.iter().enumerate() {
            assert_eq!(*made, format!("0000000000000abc-{:x}", nth + 1));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_is_put_to_the_request_that_waits() {
        let current = Current::new(None, &Ids::new(1));
        let second = Duration::from_secs(1);
        current
            .clone()
            .scope(async {
                reading(tokio::time::sleep(second)).await;
                asking(tokio::time::sleep(2 * second)).await;
                asking(tokio::time::sleep(second)).await;
                assert_eq!(id(), Some("0000000000000001-1".into()));
            })
            .await;
        let second = second.as_secs();
        let times = [current.body_time(), current.node_time()].map(|time| time.as_secs());
        assert_eq!((times, id()), ([second, 3 * second], None));
    }
}
