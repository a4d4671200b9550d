//! Polling for a condition, instead of sleeping for a fixed time.

use std::time::{Duration, Instant};

use super::error::ProcessError;

/// The default timeout, long enough for a busy machine.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_mins(1);

/// The polling interval.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polls `poll` until it returns a value or `timeout` has elapsed.
pub async fn until<T>(
    what: &str,
    timeout: Duration,
    mut poll: impl AsyncFnMut() -> Option<T>,
) -> Result<T, ProcessError> {
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(found) = poll().await {
            return Ok(found);
        }
        if Instant::now() >= deadline {
            return Err(ProcessError::TimedOut { what: what.to_owned(), timeout });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
