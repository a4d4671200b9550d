//! `GET /backup`: streams the whole store as one file while writes continue.
//!
//! A root is pinned when the response starts, and is read chunk by chunk at the client's pace. The reads run on a
//! blocking thread, so they do not stall the worker's other connections. One thread reads all chunks: if the reads were
//! spread over the thread pool, each of a dozen threads would retain the memory that it had allocated for chunks. At
//! most three chunks are in memory, each about 256 KiB or one large value: one being sent, one queued and one being
//! read.
//!
//! Pages of the pinned root cannot be reused during the backup, so the database file grows by whatever is written
//! meanwhile. Backups therefore have their own small pool of permits. The kernel disconnects a stalled client, as for
//! other responses ([`crate::http::server`]). If the stream fails or the client loses its permission, HTTP's
//! terminating chunk is omitted, and so is the backup's own end marker.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpRequest, rt};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use tokio::sync::mpsc;

use crate::http::admission::Permit;
use crate::http::error::{HandlerResult, Problem};
use crate::http::protocol::headers::{APPLIED_INDEX, CLUSTER_ID};
use crate::http::protocol::reply::Reply;
use crate::http::protocol::target::Params;
use crate::http::{State, access_control, node};
use conure_node::actors::messages::{Backup, Chunks, RequestError};

const MEDIA_TYPE: &str = "application/octet-stream";

/// The size of one write to the socket.
const SLICE_BYTES: usize = 32 * 1024;

pub(crate) async fn get(params: Params, request: &HttpRequest, state: &State) -> HandlerResult {
    let read = node::read_request(&params, state)?;
    let is_plain = params.flag("plain")?;
    let permit = state.admission.backup()?;
    let (backup, permit) = node::take_backup(read, permit, state)
        .await
        .map_err(|error| Problem::from_node(error, request))?;
    let Backup { cluster_id, revision, applied, chunks } = backup;
    let chunks = if is_plain { chunks } else { state.gateway.backups.encrypt(chunks) };
    let reply = match *request.method() {
        Method::HEAD => Reply::new(StatusCode::OK, MEDIA_TYPE, Bytes::new()),
        _ => Reply::stream(MEDIA_TYPE, {
            let revoked = Box::pin(access_control::backup_revocation(state));
            BoxBody::new(BackupStream::new(chunks, revoked, permit))
        }),
    };
    let header_value = |header_value: String| {
        HeaderValue::from_str(&header_value).expect("revisions and cluster IDs are ASCII")
    };
    let disposition = format!("attachment; filename=\"conuredb-{revision}.backup\"");
    Ok(reply
        .header(header::CONTENT_DISPOSITION, header_value(disposition))
        .header(CLUSTER_ID, header_value(cluster_id.to_string()))
        .header(APPLIED_INDEX, applied.index)
        .revision(revision))
}

/// The response body of a backup.
struct BackupStream {
    /// The chunks from the reader thread, followed by `None`. A channel that closes without `None` indicates a failure.
    receiver: mpsc::Receiver<Option<Result<Bytes, RequestError>>>,
    /// Resolves when the client's permission is revoked.
    revoked: LocalBoxFuture<'static, RequestError>,
    /// The unsent part of the current chunk.
    chunk: Bytes,
    progress: Progress,
}

#[derive(Clone, Copy)]
enum Progress {
    Open,
    Finished,
    /// The stream has failed, but earlier data may still be in the protocol layer's buffer.
    Failing,
    Failed,
}

impl BackupStream {
    /// Starts the reader thread. The permit is held until everything is read or the client is gone. The permit is
    /// released before the client sees the end of the body, so the client may request the next backup at once.
    fn new(
        mut chunks: Chunks,
        revoked: LocalBoxFuture<'static, RequestError>,
        permit: Permit,
    ) -> BackupStream {
        let (sender, receiver) = mpsc::channel(1);
        rt::task::spawn_blocking(move || {
            // Sending fails when the client is gone.
            let is_disconnected = chunks.any(|chunk| sender.blocking_send(Some(chunk)).is_err());
            drop((chunks, permit));
            if !is_disconnected {
                let _ = sender.blocking_send(None);
            }
        });
        BackupStream::from_receiver(receiver, revoked)
    }

    fn from_receiver(
        receiver: mpsc::Receiver<Option<Result<Bytes, RequestError>>>,
        revoked: LocalBoxFuture<'static, RequestError>,
    ) -> BackupStream {
        BackupStream { receiver, revoked, chunk: Bytes::new(), progress: Progress::Open }
    }
}

impl MessageBody for BackupStream {
    type Error = io::Error;

    fn size(&self) -> BodySize {
        BodySize::Stream
    }

    fn poll_next(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, io::Error>>> {
        let stream = self.get_mut();
        loop {
            // An empty chunk would terminate the body.
            if !stream.chunk.is_empty() {
                let slice = stream.chunk.split_to(SLICE_BYTES.min(stream.chunk.len()));
                return Poll::Ready(Some(Ok(slice)));
            }
            stream.progress = match stream.progress {
                Progress::Open
                    if let Poll::Ready(error) = stream.revoked.as_mut().poll(context) =>
                {
                    log::warn!("backup aborted: {error}");
                    Progress::Failing
                }
                Progress::Open => match ready!(stream.receiver.poll_recv(context)) {
                    Some(Some(Ok(chunk))) => {
                        stream.chunk = chunk;
                        Progress::Open
                    }
                    Some(None) => Progress::Finished,
                    Some(Some(Err(error))) => {
                        log::error!("backup failed: {error}");
                        Progress::Failing
                    }
                    // The thread pool is shutting down.
                    None => Progress::Failing,
                },
                Progress::Finished => return Poll::Ready(None),
                // An error closes the connection and discards its buffer, possibly including the response header.
                // Returning `Pending` once lets the buffer be flushed first.
                Progress::Failing => {
                    stream.progress = Progress::Failed;
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
                Progress::Failed => {
                    let error = io::Error::other("backup stream aborted");
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::future::{pending, poll_fn};
    use std::sync::Arc;
    use std::task::Waker;

    use super::*;
    use crate::http::HttpOptions;
    use crate::http::admission::Admission;
    use crate::metrics::Metrics;

    #[test]
    fn buffered_data_is_flushed_before_the_body_fails() {
        let failure = RequestError::Storage { detail: "page 7 is corrupt".into() };
        // Simulate a reader thread that has failed before the first poll.
        let (sender, receiver) = mpsc::channel(1);
        sender.try_send(Some(Err(failure))).unwrap();
        let mut stream = BackupStream::from_receiver(receiver, Box::pin(pending()));
        let mut context = Context::from_waker(Waker::noop());
        let mut poll = || Pin::new(&mut stream).poll_next(&mut context);
        assert!(poll().is_pending());
        std::assert_matches!(poll(), Poll::Ready(Some(Err(_))));
    }

    /// Creates a backup whose chunks contain the ID of the thread that read them.
    fn stream(chunk_count: usize, admission: &Admission) -> BackupStream {
        let thread_id = || Bytes::from(format!("{:?}", std::thread::current().id()));
        let chunks = (0..chunk_count).map(move |_| Ok(thread_id()));
        BackupStream::new(Box::new(chunks), Box::pin(pending()), admission.backup().unwrap())
    }

    #[actix_web::test]
    async fn permit_is_released_before_the_body_ends() {
        let admission =
            Admission::without_node(&HttpOptions::default(), Arc::new(Metrics::new("test")));
        for _ in 0..300 {
            let mut body = stream(1, &admission);
            while poll_fn(|context| Pin::new(&mut body).poll_next(context)).await.is_some() {}
            let _both = [admission.backup().unwrap(), admission.backup().unwrap()];
        }
    }

    #[actix_web::test]
    async fn one_thread_reads_all_chunks_and_stops_on_disconnect() {
        let admission =
            Admission::without_node(&HttpOptions::default(), Arc::new(Metrics::new("test")));
        let mut body = stream(100, &admission);
        let mut threads = BTreeSet::new();
        let mut count = 0;
        while let Some(chunk) = poll_fn(|context| Pin::new(&mut body).poll_next(context)).await {
            threads.insert(chunk.unwrap());
            count += 1;
        }
        assert_eq!((count, threads.len()), (100, 1));

        // The limit is two backups. A third gets a permit once an abandoned one has released its own.
        drop([stream(usize::MAX, &admission), stream(usize::MAX, &admission)]);
        while admission.backup().is_err() {
            rt::task::yield_now().await;
        }
    }
}
