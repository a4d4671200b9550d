//! HTTP bodies: the chunks of a request, and the slices of a response.

use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::sync::Notify;
use tonic::Status;

use super::inbox::Inbox;
use crate::etcd::rpc::route::Client;
use crate::frontend::admission::Unsent;

/// The number of bytes handed to the connection at a time. Counting these slices shows whether a client is still
/// reading.
pub(crate) const SLICE_BYTES: usize = 32 * 1024;

/// The body of a request.
pub(crate) enum RequestBody {
    Http1(Incoming),
    Http2(Inbox),
}

impl RequestBody {
    /// Returns the next chunk, or `None` at the end. Trailers are ignored.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let body = match self {
            RequestBody::Http1(body) => body,
            RequestBody::Http2(inbox) => return poll_fn(|cx| inbox.poll_next(cx)).await,
        };
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| Status::from_error(error.into()))?;
            if let Ok(chunk) = frame.into_data() {
                return Ok(Some(chunk));
            }
        }
        Ok(None)
    }
}

/// The unsent part of an encoded response.
#[derive(Default)]
pub(crate) struct Slices {
    unsent: Bytes,
    /// Takes the place of that for a large response.
    large: Option<Unsent>,
    /// Counts the slices sent, if the client is monitored for stalls.
    sent: Option<Arc<AtomicU64>>,
}

impl Slices {
    pub(crate) fn new(response: Bytes) -> Slices {
        Slices { unsent: response, ..Slices::default() }
    }

    pub(crate) fn large(response: Unsent) -> Slices {
        Slices { large: Some(response), ..Slices::default() }
    }

    /// Closes the connection of `client` if it reads nothing for `stall_timeout`, because other responses may be
    /// waiting for the memory that this one holds.
    pub(crate) fn disconnect_on_stall(
        mut self,
        stall_timeout: Duration,
        client: Arc<Client>,
    ) -> Slices {
        let sent = Arc::downgrade(self.sent.insert(Arc::default()));
        tokio::spawn(
            async move { disconnect_on_stall(sent, stall_timeout, &client.disconnect).await },
        );
        self
    }

    pub(crate) fn len_bytes(&self) -> usize {
        self.large.as_ref().map_or(self.unsent.len(), Unsent::len_bytes)
    }
}

impl Iterator for Slices {
    type Item = Result<Bytes, Status>;

    fn next(&mut self) -> Option<Result<Bytes, Status>> {
        let slice = match &mut self.large {
            // A slice may wait in the connection for long, and must not keep the whole response alive.
            Some(large) => match large.next_slice(SLICE_BYTES) {
                Ok(slice) => Bytes::copy_from_slice(&slice.unwrap_or_default()),
                Err(error) => return Some(Err(Status::unavailable(error.to_string()))),
            },
            None => self.unsent.split_to(SLICE_BYTES.min(self.unsent.len())),
        };
        if self.len_bytes() == 0 {
            *self = Slices::default();
        } else if let Some(sent) = &self.sent {
            sent.fetch_add(1, Ordering::Relaxed);
        }
        (!slice.is_empty()).then_some(Ok(slice))
    }
}

async fn disconnect_on_stall(sent: Weak<AtomicU64>, stall_timeout: Duration, disconnect: &Notify) {
    let mut previous = None;
    loop {
        tokio::time::sleep(stall_timeout).await;
        let Some(sent) = sent.upgrade().map(|sent| sent.load(Ordering::Relaxed)) else { return };
        if previous.replace(sent) == Some(sent) {
            return disconnect.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn client_is_disconnected_only_when_it_stops_reading() {
        let (sent, disconnect) = (Arc::new(AtomicU64::new(0)), Arc::new(Notify::new()));
        let stall_timeout = Duration::from_secs(30);
        let (weak_sent, signal) = (Arc::downgrade(&sent), disconnect.clone());
        let monitor =
            tokio::spawn(
                async move { disconnect_on_stall(weak_sent, stall_timeout, &signal).await },
            );
        for _ in 0..5 {
            tokio::time::sleep(stall_timeout).await;
            sent.fetch_add(1, Ordering::Relaxed);
        }
        assert!(!monitor.is_finished(), "a slow reader must stay connected");
        tokio::time::timeout(3 * stall_timeout, disconnect.notified())
            .await
            .expect("a stalled reader is disconnected");
    }

    #[tokio::test(start_paused = true)]
    async fn stall_monitor_exits_once_the_response_is_sent() {
        let (sent, disconnect) = (Arc::new(AtomicU64::new(0)), Arc::new(Notify::new()));
        let stall_timeout = Duration::from_secs(30);
        let (weak_sent, signal) = (Arc::downgrade(&sent), disconnect.clone());
        let monitor =
            tokio::spawn(
                async move { disconnect_on_stall(weak_sent, stall_timeout, &signal).await },
            );
        drop(sent);
        monitor.await.unwrap();
        assert!(tokio::time::timeout(stall_timeout, disconnect.notified()).await.is_err());
    }
}
