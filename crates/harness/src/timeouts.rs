//! Timeouts that keep tests independent of the speed of the machine, which may stall a process for seconds.

use std::io::Write;
use std::time::{Duration, Instant};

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

/// The result of an attempt that shows nothing, because a step did not finish within the timeout. Names that step.
#[derive(Debug)]
pub struct TooSlow(pub &'static str);

/// Returns [`TooSlow`] if `was_too_slow`.
///
/// # Errors
///
/// If `was_too_slow`.
pub fn too_slow_if(was_too_slow: bool, step: &'static str) -> Result<(), TooSlow> {
    if was_too_slow { Err(TooSlow(step)) } else { Ok(()) }
}

/// Runs `work` to its end, and returns its result if it took less than `limit`.
///
/// # Errors
///
/// If it took longer.
pub async fn within<T>(
    limit: Duration,
    step: &'static str,
    work: impl Future<Output = T>,
) -> Result<T, TooSlow> {
    let started = Instant::now();
    let result = work.await;
    too_slow_if(started.elapsed() >= limit, step).map(|()| result)
}

/// Runs a test that waits for a timeout to elapse, but needs other steps to finish within it. If the test returns
/// [`TooSlow`], it is repeated with longer timeouts, so that it is quick on an idle machine and still passes on a stalled
/// one. A failed assertion is never retried.
///
/// # Panics
///
/// If the test is too slow even for the longest timeout.
pub async fn with_growing_timeout(
    shortest: Duration,
    test: impl AsyncFn(Duration) -> Result<(), TooSlow>,
) {
    for timeout in FACTORS.map(|factor| shortest * factor) {
        if has_passed(test(timeout).await, timeout) {
            return;
        }
    }
    panic!("the test was too slow for every timeout");
}

/// The equivalent of [`with_growing_timeout`] for a synchronous test.
///
/// # Panics
///
/// If the test is too slow even for the longest timeout.
pub fn with_growing_timeout_blocking(
    shortest: Duration,
    test: impl Fn(Duration) -> Result<(), TooSlow>,
) {
    let mut timeouts = FACTORS.into_iter().map(|factor| shortest * factor);
    let passes = |timeout| has_passed(test(timeout), timeout);
    assert!(timeouts.any(passes), "the test was too slow for every timeout");
}

fn has_passed(result: Result<(), TooSlow>, timeout: Duration) -> bool {
    let Err(TooSlow(step)) = result else { return true };
    let test = std::thread::current().name().unwrap_or("a test").to_owned();
    // Unlike `eprintln!`, this is shown even if the test passes in the end.
    let _ = writeln!(std::io::stderr(), "{test}: {step} was too slow for a timeout of {timeout:?}");
    false
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn too_slow_attempt_is_repeated_with_a_longer_timeout() {
        let timeouts = RefCell::new(Vec::new());
        with_growing_timeout_blocking(Duration::from_secs(1), |timeout| {
            timeouts.borrow_mut().push(timeout.as_secs());
            too_slow_if(timeout.as_secs() == 1, "a step that is meant to be")
        });
        assert_eq!(timeouts.into_inner(), [1, 4]);
    }

    #[test]
    #[should_panic(expected = "the first attempt")]
    fn failed_assertion_is_not_repeated() {
        with_growing_timeout_blocking(Duration::from_secs(1), |timeout| {
            assert!(timeout.as_secs() > 1, "the first attempt");
            Ok(())
        });
    }
}
