//! Timeouts that keep tests independent of the speed of the machine, which may stall a process for seconds.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// Environment variables under which a stall neither deposes the leader nor fails a request. Flags override them.
pub const STABLE_TIMEOUTS: [(&str, &str); 5] = [
    ("CONURE_RAFT__HEARTBEAT_INTERVAL", "200ms"),
    ("CONURE_RAFT__ELECTION_TIMEOUT_MIN", "4s"),
    ("CONURE_RAFT__ELECTION_TIMEOUT_MAX", "6s"),
    ("CONURE_TIMEOUTS__WRITE", "20s"),
    ("CONURE_BARRIER_TIMEOUT", "20s"),
];

/// Flags for tests that wait for an election. It completes in a few seconds, but a stall can cause one too, so these
/// tests must tolerate a leader change at any time.
pub const RELAXED_TIMEOUTS: &[&str] = &[
    "--set=raft.heartbeat_interval=200ms",
    "--set=raft.election_timeout_min=800ms",
    "--set=raft.election_timeout_max=1600ms",
];

/// The multiples of its timeout with which a test is attempted.
const FACTORS: [u32; 3] = [1, 4, 16];

/// Runs a test that waits for a timeout to elapse, but needs other steps to finish within it. If the test panics, it is
/// repeated with longer timeouts, so that it is quick on an idle machine and still passes on a stalled one.
///
/// # Panics
///
/// If the test also panics with the longest timeout.
pub async fn with_growing_timeout(shortest: Duration, test: impl AsyncFn(Duration)) {
    let [earlier @ .., last] = FACTORS.map(|factor| shortest * factor);
    for timeout in earlier {
        let mut attempt = pin!(test(timeout));
        let has_passed = poll_fn(|context| {
            let polled = catch_unwind(AssertUnwindSafe(|| attempt.as_mut().poll(context)));
            polled.map_or(Poll::Ready(false), |progress| progress.map(|()| true))
        });
        if has_passed.await {
            return;
        }
    }
    test(last).await;
}

/// The equivalent of [`with_growing_timeout`] for a synchronous test.
pub fn with_growing_timeout_blocking(shortest: Duration, test: impl Fn(Duration)) {
    let [earlier @ .., last] = FACTORS.map(|factor| shortest * factor);
    let passes = |timeout| catch_unwind(AssertUnwindSafe(|| test(timeout))).is_ok();
    if !earlier.into_iter().any(passes) {
        test(last);
    }
}
