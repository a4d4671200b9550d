//! Layer 2: the actors of a node and the messages between them.
//!
//! Read in this order:
//! * [`messages`]: everything that crosses an actor boundary; `messages::internal` is internal to this layer;
//! * [`node`]: wiring, startup and shutdown of the actors;
//! * [`storage`], `log`: the writers of the store and the log; [`space`]: their handling of a full disk;
//! * `identity_store`: the node's identity, and detection of a lost data directory;
//! * [`scrub`]: background verification of data on disk;
//! * [`peer`]: connections between nodes;
//! * [`raft`]: consensus, and the paths of reads and writes;
//! * [`membership`]: cluster membership;
//! * `health`: the verdict on the cluster;
//! * `watch`: delivery of applied changes to watchers;
//! * [`replica`]: replication in an eventually consistent store;
//! * [`http`]: the owner of the running HTTP server.
//!
//! The layer above uses only [`messages`].

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

mod admission;
pub mod backup;
mod fatal_cause;
#[cfg(test)]
mod fixture;
mod health;
pub mod http;
pub(crate) mod identity_store;
pub(crate) mod log;
pub mod membership;
pub mod messages;
pub mod node;
pub mod peer;
pub mod raft;
pub mod replica;
pub mod scrub;
pub mod space;
pub mod storage;
mod transfer_timeouts;
pub(crate) mod watch;

/// The callback for an error that breaks the node's guarantees: a failed write or fsync, or corruption. A real process
/// exits rather than continue partially working.
pub type OnFatal = Arc<dyn Fn(String) + Send + Sync>;

/// Returns the first tick after `after` of a timer that has fired at intervals of `interval` since `start`.
///
/// Timers with the same start coincide, so an idle thread wakes no more often than its most frequent timer requires.
fn next_tick_after(after: Instant, start: Instant, interval: Duration) -> Instant {
    let elapsed_ticks =
        after.saturating_duration_since(start).as_micros() / interval.as_micros().max(1);
    start + interval.saturating_mul(u32::try_from(elapsed_ticks + 1).unwrap_or(u32::MAX))
}

/// Runs a test scenario, which may start actors, in paused time: the clock advances when all tasks are waiting.
#[cfg(test)]
fn in_paused_time(scenario: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("failed to build the runtime");
    runtime.block_on(tokio::task::LocalSet::new().run_until(scenario));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_with_the_same_start_coincide() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let next = |after_ms, interval_ms| {
            next_tick_after(start + ms(after_ms), start, ms(interval_ms)) - start
        };
        assert_eq!([next(0, 100), next(99, 100), next(100, 100)], [100, 100, 200].map(ms));
        assert_eq!([next(430, 100), next(430, 250), next(430, 500)], [500, 500, 500].map(ms));
        assert_eq!(
            next_tick_after(start, start + ms(5), ms(100)),
            start + ms(105),
            "the timer has not started yet"
        );
    }
}
