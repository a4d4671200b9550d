//! Timeouts that count from the last progress.
//!
//! Work whose length depends on a size, such as a transfer, must not fail because the link is slow. It fails when it has stopped
//! moving. The server and this library use [`Progress`] for every such timeout; all others are the deadlines of callers.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tokio::time::{Instant, timeout_at};

/// The size of the pieces in which a body is uploaded. A smaller body is sent whole.
const PIECE_BYTES: usize = 16 * 1024;

/// The time at which some work last moved. Clones share it.
#[derive(Clone, Default)]
pub struct Progress(Arc<Mutex<Option<Instant>>>);

/// The error of work that has stopped moving.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stalled;

impl Progress {
    /// Records that the work has just moved.
    pub fn note(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Returns whether the work has moved within the last `period`.
    pub fn has_moved_within(&self, period: Duration) -> bool {
        self.last().is_some_and(|at| at.elapsed() < period)
    }

    /// Waits for `work`.
    ///
    /// # Errors
    ///
    /// If `limit` passes without progress. The wait always has that much time.
    pub async fn unless_stalled<F: Future>(
        &self,
        limit: Duration,
        work: F,
    ) -> Result<F::Output, Stalled> {
        let (mut work, mut since) = (pin!(work), Instant::now());
        loop {
            // A limit that no clock can represent never passes.
            let Some(deadline) = since.checked_add(limit) else { return Ok(work.await) };
            if let Ok(output) = timeout_at(deadline, &mut work).await {
                return Ok(output);
            }
            since = self.last().filter(|at| *at > since).ok_or(Stalled)?;
        }
    }

    /// Returns a request body that counts as progress whenever the connection takes another piece of it.
    pub fn upload(&self, bytes: Bytes) -> reqwest::Body {
        if bytes.len() <= PIECE_BYTES {
            return bytes.into();
        }
        reqwest::Body::wrap(Upload { rest: bytes, progress: self.clone() })
    }

    fn last(&self) -> Option<Instant> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Upload {
    rest: Bytes,
    progress: Progress,
}

impl http_body::Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.progress.note();
        let len_bytes = self.rest.len().min(PIECE_BYTES);
        Poll::Ready((len_bytes > 0).then(|| Ok(Frame::data(self.rest.split_to(len_bytes)))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn work_fails_only_when_it_has_not_moved_for_the_limit() {
        let (progress, started) = (Progress::default(), Instant::now());
        let moving = async {
            for _ in 0..10 {
                sleep(SECOND).await;
                progress.note();
            }
            pending::<()>().await
        };
        assert_eq!(progress.unless_stalled(2 * SECOND, moving).await, Err(Stalled));
        assert_eq!(started.elapsed(), 12 * SECOND);
        assert_eq!(progress.unless_stalled(2 * SECOND, sleep(SECOND)).await, Ok(()));
        assert_eq!(progress.unless_stalled(Duration::MAX, sleep(SECOND)).await, Ok(()));
    }
}
