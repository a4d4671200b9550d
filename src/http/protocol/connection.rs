//! The stream of a connection, which bounds what actix-http reads ahead of its handler.
//!
//! actix-http reads up to 128 KiB ahead, keeps the buffer that it has grown, and parses all requests in it at once, into 7 KiB each.
//! With thousands of connections, that is more than a node has. This stream therefore
//!
//! * ends each round of reading early, and reads nothing while its request waits for memory;
//! * withholds pipelined requests until the earlier ones are answered ([`super::heads`]);
//! * charges large headers to the memory of the clients;
//! * fails the writes to a watcher that is in the way of others ([`StallTimeout`]).

use std::cell::{Cell, RefCell};
use std::io;
use std::mem::DropGuard;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::heads::HeadScanner;
use crate::frontend::admission::ClientMemory;
use crate::frontend::connections::{Busy, ConnectionHandle};
use crate::frontend::stall_timeout::StallTimeout;
use crate::memory::{Charge, MemoryPlan};

/// The size of a head that is part of the cost of a connection.
const USUAL_HEAD_BYTES: usize = 4 << 10;

/// The most that actix-http buffers.
const MAX_BUFFER_BYTES: usize = 128 << 10;

/// The time between the attempts to get memory for a head. Waiting in line would hold up new connections.
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub(crate) struct Connection<S> {
    pub stream: S,
    pub control: Control,
    round_bytes: usize,
    /// The bytes that were passed on since the stream last returned `Pending`.
    read_bytes: usize,
    heads: HeadScanner,
    /// What was read beyond the heads that actix-http may have.
    withheld: Bytes,
    head_memory: HeadMemory,
    /// Set while the output is blocked. The rest of a response is then still in the buffer of actix-http.
    blocked_output: Option<Busy>,
    /// Resolves when the output has been blocked for too long.
    stall: Option<LocalBoxFuture<'static, ()>>,
}

/// The memory of a read buffer that has grown for a large head. It never shrinks.
struct HeadMemory {
    clients: ClientMemory,
    charges: Vec<Charge>,
    max_head_bytes: usize,
    retry: Option<Pin<Box<Sleep>>>,
}

/// The handle with which a request controls its connection.
#[derive(Clone)]
pub(crate) struct Control(Rc<ControlState>);

struct ControlState {
    handle: ConnectionHandle,
    is_paused: Cell<bool>,
    requests: Cell<usize>,
    /// Set when a handler has consumed all input, and then the number of bytes that are known to follow in its body.
    awaited_bytes: Cell<Option<u64>>,
    /// The waker of a read that waits for one of the above.
    reader: RefCell<Option<Waker>>,
    stall_timeout: RefCell<Option<StallTimeout>>,
}

/// Marks a request as in progress, until its response has been handed over.
pub(crate) struct InProgress {
    control: Control,
    _busy: Busy,
}

impl Control {
    fn new(handle: ConnectionHandle) -> Control {
        let (is_paused, requests, awaited_bytes, reader, stall_timeout) = Default::default();
        let state =
            ControlState { handle, is_paused, requests, awaited_bytes, reader, stall_timeout };
        Control(Rc::new(state))
    }

    pub(crate) fn handle(&self) -> &ConnectionHandle {
        &self.0.handle
    }

    pub(crate) fn begin_request(&self) -> InProgress {
        self.0.requests.update(|count| count + 1);
        InProgress { control: self.clone(), _busy: self.0.handle.begin_request() }
    }

    /// Reports that the request needs more input, of which `len_bytes` are known to be its body.
    pub(crate) fn await_body(&self, len_bytes: u64) {
        self.0.awaited_bytes.set(Some(len_bytes));
        self.wake_reader();
    }

    /// Reports that the input for which the request waited had already been read.
    pub(crate) fn stop_awaiting_body(&self) {
        self.0.awaited_bytes.set(None);
    }

    /// Closes the connection if its output is ever blocked for longer than `stall_timeout`.
    pub(crate) fn set_stall_timeout(&self, stall_timeout: StallTimeout) {
        self.0.stall_timeout.replace(Some(stall_timeout));
    }

    /// Reads nothing more until the result is dropped.
    pub(crate) fn pause_reading(&self) -> impl Drop + use<> {
        self.0.is_paused.set(true);
        DropGuard::new(self.clone(), |control| {
            control.0.is_paused.set(false);
            control.wake_reader();
        })
    }

    fn wake_reader(&self) {
        self.0.reader.take().into_iter().for_each(Waker::wake);
    }

    fn park_reader<T>(&self, cx: &Context<'_>) -> Poll<T> {
        self.0.reader.replace(Some(cx.waker().clone()));
        Poll::Pending
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        self.control.0.requests.update(|count| count - 1);
        self.control.wake_reader();
    }
}

impl HeadMemory {
    /// Waits until the buffer may double for a head that has `head_bytes` so far.
    fn poll_cover(&mut self, cx: &mut Context<'_>, head_bytes: usize) -> Poll<()> {
        while head_bytes.min(MAX_BUFFER_BYTES) > self.max_head_bytes {
            // The head keeps its buffer, and the next request gets another.
            if let Some(charge) = self.clients.try_enlarge_buffer(2 * self.max_head_bytes) {
                self.charges.push(charge);
                self.max_head_bytes *= 2;
            } else {
                let retry = self.retry.get_or_insert_with(|| Box::pin(sleep(RETRY_DELAY)));
                ready!(retry.poll_unpin(cx));
            }
            self.retry = None;
        }
        Poll::Ready(())
    }
}

impl<S> Connection<S> {
    pub(crate) fn new(
        stream: S,
        handle: ConnectionHandle,
        plan: &MemoryPlan,
        clients: ClientMemory,
    ) -> Connection<S> {
        let (charges, max_head_bytes) = (Vec::new(), USUAL_HEAD_BYTES);
        Connection {
            stream,
            control: Control::new(handle),
            round_bytes: plan.read_round_bytes(),
            read_bytes: 0,
            heads: HeadScanner::new(plan.pipelined_requests()),
            withheld: Bytes::new(),
            head_memory: HeadMemory { clients, charges, max_head_bytes, retry: None },
            blocked_output: None,
            stall: None,
        }
    }
}

impl<S: AsyncRead + Unpin> Connection<S> {
    /// Fills `buffer` with at most the bytes of a round. A read that fills it would make actix-http double it.
    fn poll_fill(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if buffer.remaining() <= self.round_bytes {
            return Pin::new(&mut self.stream).poll_read(cx, buffer);
        }
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(self.round_bytes));
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut part))?;
        let len_bytes = part.filled().len();
        buffer.advance(len_bytes);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Connection<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let (read_bytes, state) = (std::mem::take(&mut this.read_bytes), &this.control.0);
        if state.is_paused.get() {
            return this.control.park_reader(cx);
        }
        // Between two rounds, actix-http parses all that it has, and starts the next request unless one is in progress.
        if let Some(body_bytes) = state.awaited_bytes.take() {
            this.heads.restart_in_body(body_bytes);
        } else if read_bytes == 0 && state.requests.get() == 0 && this.blocked_output.is_none() {
            this.heads.restart();
        }
        if read_bytes >= this.round_bytes || read_bytes > 0 && !this.withheld.is_empty() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(this.head_memory.poll_cover(cx, this.heads.partial_head_bytes()));
        let start = buffer.filled().len();
        if this.withheld.is_empty() {
            ready!(this.poll_fill(cx, buffer))?;
            let arrived = &buffer.filled()[start..];
            let admitted = this.heads.admit(arrived);
            this.withheld = Bytes::copy_from_slice(&arrived[admitted..]);
            buffer.set_filled(start + admitted);
        } else {
            let admitted =
                this.heads.admit(&this.withheld[..this.withheld.len().min(buffer.remaining())]);
            buffer.put_slice(&this.withheld[..admitted]);
            this.withheld.advance(admitted);
        }
        let len_bytes = buffer.filled().len() - start;
        if len_bytes == 0 && !this.withheld.is_empty() {
            // The round may have ended with the last head that it could have, and with no request in progress.
            if read_bytes > 0 {
                cx.waker().wake_by_ref();
            }
            return this.control.park_reader(cx);
        }
        this.read_bytes = read_bytes + len_bytes;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Connection<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Connection { stream, control, blocked_output, stall, .. } = self.get_mut();
        let written = Pin::new(stream).poll_write(cx, bytes);
        if written.is_pending() {
            blocked_output.get_or_insert_with(|| control.handle().begin_request());
        }
        if written.is_ready() {
            *stall = None;
            if blocked_output.take().is_some() {
                control.wake_reader();
            }
        } else if let Some(stall_timeout) = &*control.0.stall_timeout.borrow() {
            let elapsed = || stall_timeout.clone().elapsed(|| 0).boxed_local();
            ready!(stall.get_or_insert_with(elapsed).poll_unpin(cx));
            *stall = None;
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
