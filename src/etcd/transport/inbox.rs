//! The unread part of an HTTP/2 request ([`super::http2`]).

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use h2::{FlowControl, RecvStream};
use tonic::Status;

use crate::etcd::error::{EtcdError, caused_by};
use crate::frontend::admission::{UNCOUNTED_BYTES, WaitingRoom};
use crate::memory::Charge;
use crate::metrics::{GrpcMetrics, Limit};
use crate::sync::Mutex;

/// Frames up to this size are copied into a shared buffer; larger ones are queued without a copy.
const MAX_COPIED_BYTES: usize = 4 * 1024;

/// The body of a request, as far as it has arrived. Reading it enlarges the client's flow-control window.
pub(crate) struct Inbox {
    queue: Arc<Mutex<Queue>>,
    window: FlowControl,
}

/// Moves the frames of a request from h2 to its [`Inbox`].
pub(super) struct FrameForwarder {
    queue: Arc<Mutex<Queue>>,
    /// `None` after the end of the body.
    frames: Option<RecvStream>,
    window: FlowControl,
}

#[derive(Default)]
struct Queue {
    chunks: VecDeque<Bytes>,
    /// The small frames that arrived after `chunks`.
    tail: BytesMut,
    /// The size of `chunks` and `tail`, and its charge if it is large.
    len_bytes: usize,
    charge: Option<Charge>,
    end: Option<Result<(), Status>>,
    reader: Option<Waker>,
    is_abandoned: bool,
}

impl Inbox {
    pub(super) fn new(mut frames: RecvStream) -> (Inbox, FrameForwarder) {
        let (queue, window) = (Arc::<Mutex<Queue>>::default(), frames.flow_control().clone());
        let inbox = Inbox { queue: queue.clone(), window: window.clone() };
        (inbox, FrameForwarder { queue, frames: Some(frames), window })
    }

    /// Polls for the next chunk, or `None` at the end of the body.
    pub(crate) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, Status>> {
        let mut queue = self.queue.lock();
        if let Some(chunk) = queue.pop() {
            let _ = self.window.release_capacity(chunk.len());
            return Poll::Ready(Ok(Some(chunk)));
        }
        match &queue.end {
            Some(Ok(())) => Poll::Ready(Ok(None)),
            Some(Err(error)) => Poll::Ready(Err(error.clone())),
            None => {
                queue.reader = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.queue.lock().abandon(&mut self.window);
    }
}

impl FrameForwarder {
    pub(crate) fn is_finished(&self) -> bool {
        self.frames.is_none()
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, metrics: Option<&GrpcMetrics>) {
        while let Some(frames) = &mut self.frames
            && let Poll::Ready(frame) = frames.poll_data(cx)
        {
            if let (Some(metrics), Some(Ok(chunk))) = (metrics, &frame) {
                metrics.received_bytes.inc_by(chunk.len() as u64);
            }
            let mut queue = self.queue.lock();
            match frame.transpose() {
                Ok(Some(chunk)) if queue.is_abandoned => {
                    let _ = frames.flow_control().release_capacity(chunk.len());
                }
                Ok(Some(chunk)) => queue.push(chunk, frames.is_end_stream()),
                end => {
                    let end = end.map(drop).map_err(|error| Status::cancelled(error.to_string()));
                    queue.end.get_or_insert(end);
                    self.frames = None;
                }
            }
            queue.wake_reader();
        }
    }

    /// Charges what the handler has left unread. If there is no room, the request is dropped, and reading it fails.
    pub(crate) fn charge_unread(&mut self, waiting_room: &WaitingRoom) {
        let mut queue = self.queue.lock();
        if queue.len_bytes
            <= UNCOUNTED_BYTES.max(queue.charge.as_ref().map_or(0, Charge::len_bytes))
        {
            return;
        }
        queue.charge = None;
        queue.charge = waiting_room.try_take(queue.len_bytes);
        if queue.charge.is_none() {
            queue.end = Some(Err(caused_by(Limit::BodyBytes, EtcdError::TooManyRequests.into())));
            queue.abandon(&mut self.window);
            queue.wake_reader();
        }
    }
}

impl Queue {
    fn push(&mut self, chunk: Bytes, is_last: bool) {
        self.len_bytes += chunk.len();
        // Most requests are one frame, which is not copied.
        if chunk.len() <= MAX_COPIED_BYTES && !is_last {
            return self.tail.extend_from_slice(&chunk);
        }
        if !self.tail.is_empty() {
            self.chunks.push_back(std::mem::take(&mut self.tail).freeze());
        }
        self.chunks.push_back(chunk);
    }

    fn pop(&mut self) -> Option<Bytes> {
        let tail = &mut self.tail;
        let chunk = self
            .chunks
            .pop_front()
            .or_else(|| (!tail.is_empty()).then(|| std::mem::take(tail).freeze()))?;
        self.len_bytes -= chunk.len();
        if let Some(charge) = &mut self.charge {
            charge.shrink_to(self.len_bytes);
        }
        Some(chunk)
    }

    /// Discards the body, including what has yet to arrive.
    fn abandon(&mut self, window: &mut FlowControl) {
        self.is_abandoned = true;
        while let Some(chunk) = self.pop() {
            let _ = window.release_capacity(chunk.len());
        }
    }

    fn wake_reader(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}
