//! Streaming of a range of any length as newline-delimited JSON.
//!
//! [`NdjsonStream`] is a response body with backpressure. The protocol layer polls for the next chunk once the socket has
//! accepted the previous one, so a slow reader slows the scan and nothing accumulates. A chunk is about
//! [`CHUNK_BYTES`], or one large entry, and counts against the byte budget while it is held. No iterator is kept
//! between chunks, only the next position. Every second poll yields to the worker's other connections.
//!
//! A stalled reader would pin an old state and prevent the reuse of its pages, so the state is released after
//! [`STALL_TIMEOUT`]. The stream then fails as it does on a corrupt page: it sends a line with an `error` and omits
//! HTTP's terminating chunk, so the client sees a truncated body.

use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use actix_web::body::{BodySize, MessageBody};
use actix_web::rt;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use serde_json::json;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use super::cursor::ScanPlan;
use super::page::{self, ENTRIES_PER_YIELD};
use crate::frontend::reads::Reads;
use crate::http::admission::{MemoryHold, Permit, Unsent};
use crate::http::error::{Code, Problem};
use crate::http::kv::item;
use crate::http::protocol::reply::SLICE_BYTES;
use crate::sync::Mutex;
use conure_node::actors::messages::{RequestError, View};

/// The size at which a chunk accepts no more entries.
const CHUNK_BYTES: usize = 64 * 1024;

/// The maximum time that a client may take to request the next chunk.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_mins(1);

/// A streaming response body. It holds its read permit until the stream finishes.
pub(crate) struct NdjsonStream {
    source: Arc<Mutex<Source>>,
    /// The scan between chunks. `None` while `reading` has it.
    scan: Option<ChunkedScan>,
    reading: Option<ChunkRead>,
    /// The rest of a chunk that has a large value, or whose memory is scarce.
    unsent: Option<Unsent>,
    has_yielded: bool,
    state: State,
    /// Resolves when the client's read permission is revoked.
    revoked: LocalBoxFuture<'static, Problem>,
    _permit: Permit,
}

/// The read of one chunk. It returns the scan together with the result.
type ChunkRead = LocalBoxFuture<'static, (ChunkedScan, Result<Vec<u8>, Problem>)>;

/// The position of a scan.
struct ChunkedScan {
    reads: Reads,
    plan: ScanPlan,
    /// The number of entries remaining, if there is a limit.
    remaining: Option<usize>,
    /// The byte budget reserved for the most recent chunk.
    hold: MemoryHold,
    is_finished: bool,
}

/// The pinned state that is being scanned, shared with the task that releases it on a stall.
struct Source {
    view: Option<Arc<dyn View>>,
    last_use: Instant,
}

enum State {
    Scanning,
    Finished,
    /// The error line was sent, and the next poll aborts the body.
    Failed,
}

impl MessageBody for NdjsonStream {
    type Error = io::Error;

    fn size(&self) -> BodySize {
        BodySize::Stream
    }

    fn poll_next(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, io::Error>>> {
        self.get_mut().poll(context)
    }
}

impl NdjsonStream {
    pub(crate) fn new(
        reads: Reads,
        view: Arc<dyn View>,
        plan: ScanPlan,
        limit: Option<usize>,
        revoked: LocalBoxFuture<'static, Problem>,
        hold: MemoryHold,
        permit: Permit,
    ) -> NdjsonStream {
        let source = Source { view: Some(view), last_use: Instant::now() };
        let source = Arc::new(Mutex::new(source));
        rt::spawn(release_when_stalled(Arc::downgrade(&source)));
        let (state, has_yielded) = (State::Scanning, true);
        let reads = reads.for_current_request();
        NdjsonStream {
            source,
            scan: Some(ChunkedScan { reads, plan, remaining: limit, hold, is_finished: false }),
            reading: None,
            unsent: None,
            has_yielded,
            state,
            revoked,
            _permit: permit,
        }
    }

    /// Polls for the next chunk of the body.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, io::Error>>> {
        if let Some(unsent) = &mut self.unsent
            && let Some(slice) = unsent.next_slice(SLICE_BYTES).transpose()
        {
            return Poll::Ready(Some(slice.map_err(io::Error::other)));
        }
        self.unsent = None;
        Poll::Ready(match ready!(self.poll_lines(context)) {
            Some(Ok(lines)) if self.needs_monitor(&lines) => {
                self.unsent = Some(self.with_memory(lines.into()));
                return self.poll(context);
            }
            Some(Ok(lines)) => Some(Ok(lines.into())),
            Some(Err(problem)) => {
                Some(Ok(format!("{}\n", json!({ "error": problem.document() })).into()))
            }
            // Aborting discards buffered data. The error line was flushed during the preceding yield.
            None => matches!(self.state, State::Failed)
                .then(|| Err(io::Error::other("range stream aborted"))),
        })
    }

    /// Returns whether the lines that were just returned must be sent [`NdjsonStream::with_memory`]. The connection would otherwise
    /// copy them whole.
    pub(crate) fn needs_monitor(&self, lines: &[u8]) -> bool {
        let excess_bytes = lines.len().saturating_sub(CHUNK_BYTES);
        self.scan.as_ref().is_some_and(|scan| scan.hold.needs_monitor(excess_bytes))
    }

    /// Attaches the memory of the lines that were just returned to their `encoding`.
    pub(crate) fn with_memory(&mut self, encoding: Bytes) -> Unsent {
        let scan = self.scan.as_mut().expect("a stream has its scan between chunks");
        scan.hold.take().into_unsent(encoding)
    }

    /// Polls for the next complete lines. The stream ends after an error.
    pub(crate) fn poll_lines(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Vec<u8>, Problem>>> {
        self.has_yielded = !self.has_yielded && self.reading.is_none();
        if self.has_yielded {
            // If the task woke itself, the runtime would poll it about a hundred more times before checking for I/O.
            // `yield_now` defers the wakeup until after that check.
            let _ = pin!(yield_now()).poll(context);
            return Poll::Pending;
        }
        if !matches!(self.state, State::Scanning) {
            return Poll::Ready(None);
        }
        let chunk = match self.revoked.as_mut().poll(context) {
            Poll::Ready(refusal) => {
                self.reading = None;
                Err(refusal)
            }
            Poll::Pending => ready!(self.poll_chunk(context)),
        };
        match chunk {
            Ok(chunk) if chunk.is_empty() => Poll::Ready(None),
            Ok(chunk) => Poll::Ready(Some(Ok(chunk))),
            Err(problem) => {
                self.state = State::Failed;
                Poll::Ready(Some(Err(problem)))
            }
        }
    }

    /// Starts or continues to read a chunk.
    fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<Result<Vec<u8>, Problem>> {
        if let Some(mut scan) = self.scan.take() {
            let mut source = self.source.lock();
            source.last_use = Instant::now();
            let Some(view) = source.view.clone() else { return Poll::Ready(Err(stall_problem())) };
            self.reading = Some(Box::pin(async move {
                let chunk = scan.next_chunk(&view).await;
                (scan, chunk)
            }));
        }
        let reading = self.reading.as_mut().expect("a stream that has not failed has its scan");
        let (scan, chunk) = ready!(reading.as_mut().poll(context));
        if scan.is_finished {
            self.state = State::Finished;
        }
        (self.scan, self.reading) = (Some(scan), None);
        Poll::Ready(chunk)
    }
}

impl ChunkedScan {
    /// Scans the next chunk. The result is empty at the end of the range.
    async fn next_chunk(&mut self, view: &Arc<dyn View>) -> Result<Vec<u8>, Problem> {
        let ChunkedScan { reads, plan: scan_plan, remaining, hold, is_finished } = self;
        *hold = hold.new_empty();
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let mut entries = scan_plan.scan(reads, view, remaining.unwrap_or(usize::MAX));
        let mut last = None;
        for _ in 0..ENTRIES_PER_YIELD {
            // A chunk ends with a batch of the cursor, so that no record is read twice.
            if chunk.len() >= CHUNK_BYTES && (last.is_none() || entries.is_between_batches()) {
                break;
            }
            let entry = if *remaining == Some(0) { None } else { entries.next().await };
            let Some(entry) = entry else {
                *is_finished = true;
                break;
            };
            let (key, record) = entry.map_err(storage_problem)?;
            let common_prefix = scan_plan.common_prefix(&key);
            let entry_bytes = match &common_prefix {
                Some(common_prefix) => item::max_json_bytes(common_prefix.len()),
                None => item::max_item_bytes(&key, &record, scan_plan.keys_only),
            };
            if !hold.try_grow(chunk.len() + entry_bytes) {
                if !chunk.is_empty() {
                    break;
                }
                // No value may be held during the wait.
                entries = scan_plan.scan(reads, view, remaining.unwrap_or(usize::MAX));
                drop(record);
                hold.wait_for(entry_bytes, Instant::now() + STALL_TIMEOUT / 2).await?;
                continue;
            }
            match &common_prefix {
                Some(common_prefix) => page::write_prefix(&mut chunk, common_prefix),
                None => item::write_record(&mut chunk, &key, &record, scan_plan.keys_only),
            }
            chunk.push(b'\n');
            *remaining = remaining.map(|remaining| remaining - 1);
            last = match common_prefix {
                Some(common_prefix) => {
                    scan_plan.advance_past(&key, Some(&common_prefix));
                    entries = scan_plan.scan(reads, view, 1);
                    None
                }
                None => Some(key),
            };
        }
        if let Some(key) = last {
            scan_plan.advance_past(&key, None);
        }
        Ok(chunk)
    }
}

fn storage_problem(error: RequestError) -> Problem {
    match error {
        RequestError::TimedOut { .. } => Problem::without_request(error),
        _ => Problem::new(Code::StorageFailed, error.to_string()),
    }
}

fn stall_problem() -> Problem {
    let detail = format!(
        "scan aborted because the client read nothing for {} s; resume after the last key with start= and revision=",
        STALL_TIMEOUT.as_secs()
    );
    Problem::new(Code::Timeout, detail)
}

/// Releases the pinned state after it has been unused for `STALL_TIMEOUT`. Exits once the stream is dropped.
async fn release_when_stalled(source: Weak<Mutex<Source>>) {
    loop {
        let deadline = {
            let Some(source) = source.upgrade() else { return };
            let mut source = source.lock();
            let deadline = source.last_use + STALL_TIMEOUT;
            if deadline <= Instant::now() {
                source.view = None;
                return;
            }
            deadline
        };
        sleep_until(deadline).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::pending;
    use std::rc::Rc;
    use std::task::Waker;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::super::page::tests::MapView;
    use super::super::pins::tests::EmptyView;
    use super::*;
    use crate::http::HttpOptions;
    use crate::http::admission::Admission;
    use crate::metrics::Metrics;
    use crate::types::Record;

    fn lines(view: Arc<dyn View>) -> NdjsonStream {
        let admission =
            Admission::without_node(&HttpOptions::default(), Arc::new(Metrics::new("test")));
        let plan = ScanPlan {
            substring: None,
            usage: false,
            range: Default::default(),
            reverse: false,
            keys_only: false,
            delimiter: None,
            prefix_len: 0,
        };
        let permit = admission.read().expect("a permit is available");
        let reads = Reads::for_test(STALL_TIMEOUT, None);
        NdjsonStream::new(reads, view, plan, None, Box::pin(pending()), admission.hold(), permit)
    }

    /// Polls until the next chunk is ready.
    fn next(lines: &mut NdjsonStream) -> Option<Result<Bytes, io::Error>> {
        let mut context = Context::from_waker(Waker::noop());
        loop {
            if let Poll::Ready(chunk) = lines.poll(&mut context) {
                return chunk;
            }
        }
    }

    #[test]
    fn stalled_reader_releases_the_pinned_state() {
        rt::System::new().block_on(async {
            tokio::time::pause();
            let view = Arc::new(EmptyView(1));
            let mut stalled = lines(view.clone());
            assert_eq!(Arc::strong_count(&view), 2);
            tokio::time::sleep(STALL_TIMEOUT + Duration::from_millis(2)).await;
            assert_eq!(Arc::strong_count(&view), 1, "the state must be released");
            let line = next(&mut stalled).unwrap().expect("the body is not aborted yet");
            let line: serde_json::Value = serde_json::from_slice(&line).unwrap();
            assert_eq!(line["error"]["code"], "timeout");
            assert!(next(&mut stalled).unwrap().is_err());
            assert!(next(&mut lines(view)).is_none(), "an empty range ends without a line");
        });
    }

    #[test]
    fn busy_stream_yields_to_other_io() {
        rt::System::new().block_on(async {
            let record = Record {
                value: vec![b'v'; 1_000].into(),
                create_revision: 1,
                mod_revision: 1,
                version: 1,
                ..Record::default()
            };
            let keys = (0..2_000).map(|n| (Bytes::from(format!("k{n:04}")), record.clone()));
            let view: Arc<dyn View> = Arc::new(MapView(keys.collect()));
            let polls = Rc::new(Cell::new(0));
            let poll_counter = polls.clone();
            let streams = rt::spawn(async move {
                loop {
                    let mut stream = lines(view.clone());
                    let next = |context: &mut Context<'_>| {
                        poll_counter.set(poll_counter.get() + 1);
                        stream.poll(context)
                    };
                    let mut next = std::future::poll_fn(next);
                    while (&mut next).await.is_some() {}
                }
            });
            let (mut write_end, mut read_end) = tokio::net::UnixStream::pair().unwrap();
            let reader = rt::spawn(async move { read_end.read_exact(&mut [0]).await });
            // Let the reader find the socket empty and wait for readiness.
            yield_now().await;
            write_end.write_all(b"x").await.expect("the socket accepts one byte");
            let polls_before = polls.get();
            reader.await.unwrap().unwrap();
            let polls_until_read = polls.get() - polls_before;
            streams.abort();
            assert!(polls_until_read < 40, "{polls_until_read} polls");
        });
    }
}
