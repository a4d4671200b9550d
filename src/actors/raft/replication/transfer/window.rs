//! The sliding window of a snapshot transfer: the chunks that have been read but not yet acknowledged.
//!
//! The window's limit adapts to the link. It doubles with every round trip while chunks wait in queues for less than
//! [`TARGET_QUEUE_TIME`], and halves while they wait longer, as in LEDBAT. The transfer therefore takes what the link and the receiver
//! have to spare, and delays other messages little. After a connection failure, all unacknowledged chunks are sent again (go-back-N).

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;
use tokio::time::{Instant, sleep};

use super::Pace;
use crate::actors::peer::link::{Link, LinkError};
use crate::actors::raft::replication::peers::{PeerError, Timeout, ask_with};
use crate::actors::raft::rpc::{Request, Response};
use crate::actors::storage::reorder::MAX_WINDOW_BYTES;
use crate::actors::transfer_timeouts::RECONNECT_TIME;
use crate::metrics::Metrics;

/// The limit after the first timely acknowledgement on a connection.
const INITIAL_WINDOW_BYTES: usize = 1024 * 1024;

/// The window shrinks if an acknowledgement takes longer than the quickest one by this much, and by `1 / JITTER_DIVISOR` of that.
const TARGET_QUEUE_TIME: Duration = Duration::from_millis(20);
const JITTER_DIVISOR: u32 = 8;

/// The acknowledgements of smaller chunks say nothing about the time that a usual one takes without a queue.
const MIN_MEASURED_BYTES: usize = 128 * 1024;

/// The delay between the attempts to reconnect.
const RESUME_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The unacknowledged chunks of one transfer.
pub(super) struct Window {
    link: Link,
    transfer: u64,
    /// The time for which a chunk may make no progress.
    timeout: Duration,
    /// The unacknowledged chunks, oldest first.
    chunks: VecDeque<Bytes>,
    /// The sequence number of the first of `chunks`.
    oldest_sequence: u64,
    /// The requests for a prefix of `chunks`. Each resolves to the time that its acknowledgement took.
    in_flight: FuturesOrdered<BoxFuture<'static, Result<Duration, PeerError>>>,
    bytes_in_flight: usize,
    /// The bytes in flight at which the next chunk waits. One chunk may always be in flight.
    limit_bytes: usize,
    /// The size up to which that limit grows.
    max_bytes: usize,
    /// The time of the first failure since the last acknowledgement.
    interrupted_at: Option<Instant>,
    /// The time that an acknowledgement takes without a queue.
    base_latency: Option<Duration>,
    acknowledged_bytes: u64,
}

impl Window {
    /// Creates a window whose first chunk has the sequence number `sequence`.
    pub(super) fn new(link: Link, transfer: u64, sequence: u64, pace: Pace) -> Window {
        Window {
            link,
            transfer,
            timeout: pace.timeout,
            chunks: VecDeque::new(),
            oldest_sequence: sequence,
            in_flight: FuturesOrdered::new(),
            bytes_in_flight: 0,
            limit_bytes: 0,
            max_bytes: pace.max_window_bytes.clamp(INITIAL_WINDOW_BYTES, MAX_WINDOW_BYTES),
            interrupted_at: None,
            base_latency: None,
            acknowledged_bytes: 0,
        }
    }

    pub(super) fn acknowledged_bytes(&self) -> u64 {
        self.acknowledged_bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Returns whether another chunk would be sent at once.
    pub(super) fn has_room(&self) -> bool {
        self.in_flight.len() == self.chunks.len() && self.is_below_limit()
    }

    /// Returns the sequence number of the next chunk to be pushed.
    pub(super) fn next_sequence(&self) -> u64 {
        self.oldest_sequence + self.chunks.len() as u64
    }

    /// Appends the next chunk of the snapshot. Its request makes progress only in [`Window::advance`].
    pub(super) fn push(&mut self, chunk: Bytes) {
        self.chunks.push_back(chunk);
        self.fill();
    }

    /// Drives the requests until the oldest chunk is acknowledged or has to be sent again. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the receiver refuses a chunk, or cannot be reached for `RECONNECT_TIME`.
    pub(super) async fn advance(&mut self, metrics: &Metrics) -> Result<(), PeerError> {
        match self.in_flight.next().await {
            Some(Ok(latency)) => self.acknowledge_oldest(latency, metrics),
            Some(Err(PeerError::Link(error))) => self.rewind(error)?,
            Some(Err(error)) => return Err(error),
            None => {}
        }
        self.fill();
        Ok(())
    }

    /// Drives the requests until `work` is done. Fails like [`Window::advance`].
    pub(super) async fn advance_during<T>(
        &mut self,
        work: impl Future<Output = T>,
        metrics: &Metrics,
    ) -> Result<T, PeerError> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                result = self.advance(metrics), if !self.is_empty() => result?,
                output = &mut work => return Ok(output),
            }
        }
    }

    /// Starts requests for the waiting chunks that fit within the limit.
    fn fill(&mut self) {
        while self.in_flight.len() < self.chunks.len() && self.is_below_limit() {
            self.send_next();
        }
    }

    fn is_below_limit(&self) -> bool {
        self.in_flight.is_empty() || self.bytes_in_flight < self.limit_bytes
    }

    /// Starts the request for the first chunk that is not in flight.
    fn send_next(&mut self) {
        let position = self.in_flight.len();
        let piece = self.chunks[position].clone();
        self.bytes_in_flight += piece.len();
        let sequence = self.oldest_sequence + position as u64;
        let request = Request::SnapshotPiece { transfer: self.transfer, sequence, piece };
        let (link, timeout) = (self.link.clone(), self.timeout);
        let is_retry = self.interrupted_at.is_some();
        self.in_flight.push_back(Box::pin(async move {
            if is_retry {
                sleep(RESUME_RETRY_DELAY).await;
            }
            let sent_at = Instant::now();
            match ask_with(&link, &request, Timeout::Stall(timeout)).await? {
                Response::SnapshotPieceTaken => Ok(sent_at.elapsed()),
                _ => Err(PeerError::Mismatch),
            }
        }));
    }

    /// Drops the oldest chunk, and adapts the limit to the time that its acknowledgement took.
    fn acknowledge_oldest(&mut self, latency: Duration, metrics: &Metrics) {
        let chunk_bytes = self.chunks.pop_front().expect("every request has a chunk").len();
        metrics.snapshot_sent_bytes.inc_by(chunk_bytes as u64);
        self.oldest_sequence += 1;
        self.bytes_in_flight -= chunk_bytes;
        self.interrupted_at = None;
        self.acknowledged_bytes += chunk_bytes as u64;
        let floor = if self.base_latency.is_none() { INITIAL_WINDOW_BYTES } else { 0 };
        if chunk_bytes >= MIN_MEASURED_BYTES {
            // A chunk that has travelled alone shows whether the link itself has become slower.
            let earlier = self
                .base_latency
                .filter(|_| self.limit_bytes > chunk_bytes || !self.in_flight.is_empty());
            self.base_latency = Some(earlier.map_or(latency, |base| base.min(latency)));
        }
        if self
            .base_latency
            .is_some_and(|base| latency > base + TARGET_QUEUE_TIME.max(base / JITTER_DIVISOR))
        {
            self.limit_bytes = self.limit_bytes.saturating_sub(chunk_bytes / 2);
        } else {
            self.limit_bytes = (self.limit_bytes + chunk_bytes).clamp(floor, self.max_bytes);
        }
    }

    /// Abandons the requests in flight, so that sending resumes with the oldest chunk alone. Returns `error` if the
    /// transfer has been interrupted for `RECONNECT_TIME`.
    fn rewind(&mut self, error: LinkError) -> Result<(), LinkError> {
        match self.interrupted_at {
            Some(since) if since.elapsed() >= RECONNECT_TIME => return Err(error),
            Some(_) => {}
            None => {
                log::info!("snapshot transfer interrupted, retrying: {error}");
                self.interrupted_at = Some(Instant::now());
            }
        }
        self.in_flight = FuturesOrdered::new();
        (self.bytes_in_flight, self.limit_bytes, self.base_latency) = (0, 0, None);
        Ok(())
    }
}
