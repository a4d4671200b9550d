//! The times after which the parties of a snapshot transfer give up: its source, its receiver, and the leader that waits for it.
//!
//! Each party judges by its own clock and by what it has seen. The assertions keep any of them from giving up on a transfer that
//! another one is still entitled to continue.

use std::time::Duration;

/// The longest pause of the source between two chunks, however low its rate limit.
pub(super) const MAX_CHUNK_INTERVAL: Duration = Duration::from_secs(8);

/// The time for which the source reconnects after a failure, before it asks the receiver for its position.
pub(super) const RECONNECT_TIME: Duration = Duration::from_secs(10);

/// The silence that proves nothing about a source. The receiver keeps a transfer that cannot be resumed for this long.
pub(super) const USUAL_SILENCE: Duration = Duration::from_secs(12);

/// The time without a chunk from which the leader asks the source whether it can continue, and the time that it has to answer.
pub(super) const QUIET_TIME: Duration = Duration::from_secs(1);

const MIN_KEEP_TIME: Duration = Duration::from_secs(20);
const KEEP_BYTES_PER_SECOND: u64 = 8 << 20;
const MAX_KEEP_TIME: Duration = Duration::from_hours(1);

const WAIT_BYTES_PER_SECOND: u64 = 256 << 20;
const MAX_WAIT: Duration = Duration::from_mins(10);

const _: () = {
    assert!(USUAL_SILENCE.as_secs() > MAX_CHUNK_INTERVAL.as_secs());
    assert!(USUAL_SILENCE.as_secs() > RECONNECT_TIME.as_secs());
    // The leader never waits for a transfer that the others have dropped.
    assert!(MIN_KEEP_TIME.as_secs() > USUAL_SILENCE.as_secs());
    assert!(KEEP_BYTES_PER_SECOND < WAIT_BYTES_PER_SECOND);
    assert!(MAX_KEEP_TIME.as_secs() > MAX_WAIT.as_secs());
};

/// Returns how long the source and the receiver keep a transfer that has stalled after `bytes`. Keeping it costs disk space on both
/// nodes, so the time grows with the work that would otherwise be repeated.
pub(super) fn keep_time(bytes: u64) -> Duration {
    (MIN_KEEP_TIME + Duration::from_secs(bytes / KEEP_BYTES_PER_SECOND)).min(MAX_KEEP_TIME)
}

/// Returns how long the leader waits for another node's transfer that has stalled after `bytes`. The wait adds only a fraction to
/// the time of a new transfer.
pub(super) fn wait_time(bytes: u64, is_source_alive: bool) -> Duration {
    let wait = Duration::from_secs(bytes / WAIT_BYTES_PER_SECOND).min(MAX_WAIT);
    if is_source_alive { wait.max(USUAL_SILENCE) } else { wait }
}
