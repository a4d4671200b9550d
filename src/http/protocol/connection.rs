//! The stream of a connection, which keeps actix-http's read buffer small.
//!
//! actix-http reads up to 128 KiB ahead of its handler, and keeps the buffer that it has grown. With thousands of connections, that
//! is more than a small node has. This stream ends each round of reading early, and reads nothing while its request waits for
//! memory, so that the data stays with the client. It also fails the writes to a watcher that is in the way of others ([`Patience`]).

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use scopeguard::guard;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::frontend::patience::Patience;

pub(crate) struct Connection<S> {
    pub stream: S,
    pub control: Control,
    round_bytes: usize,
    /// The bytes that were read since the stream last returned `Pending`.
    read_bytes: usize,
    /// Resolves when a write has been blocked for too long.
    blocked: Option<LocalBoxFuture<'static, ()>>,
}

/// The handle with which a request controls its connection.
#[derive(Clone, Default)]
pub(crate) struct Control(Rc<ControlState>);

#[derive(Default)]
struct ControlState {
    is_paused: Cell<bool>,
    reader: RefCell<Option<Waker>>,
    patience: RefCell<Option<Patience>>,
}

impl Control {
    /// Closes the connection if its output is ever blocked for longer than `patience` lasts.
    pub fn set_patience(&self, patience: Patience) {
        self.0.patience.replace(Some(patience));
    }

    /// Reads nothing more until the result is dropped.
    pub fn pause_reading(&self) -> impl Drop + use<> {
        self.0.is_paused.set(true);
        guard(self.0.clone(), |state| {
            state.is_paused.set(false);
            state.reader.take().into_iter().for_each(Waker::wake);
        })
    }
}

impl<S> Connection<S> {
    pub fn new(stream: S, round_bytes: usize) -> Connection<S> {
        Connection {
            stream,
            control: Control::default(),
            round_bytes,
            read_bytes: 0,
            blocked: None,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Connection<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read_bytes = std::mem::take(&mut self.read_bytes);
        if self.control.0.is_paused.get() {
            self.control.0.reader.replace(Some(cx.waker().clone()));
            return Poll::Pending;
        }
        if read_bytes >= self.round_bytes {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        if buffer.remaining() <= self.round_bytes {
            ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        } else {
            // A read that fills the buffer would make actix-http double it.
            let mut part = ReadBuf::new(buffer.initialize_unfilled_to(self.round_bytes));
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut part))?;
            let len_bytes = part.filled().len();
            buffer.advance(len_bytes);
        }
        self.read_bytes = read_bytes + buffer.filled().len() - before;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Connection<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Connection { stream, control, blocked, .. } = &mut *self;
        let written = Pin::new(stream).poll_write(cx, bytes);
        if written.is_ready() {
            *blocked = None;
        } else if let Some(patience) = &*control.0.patience.borrow() {
            let run_out = || patience.clone().run_out(|| 0).boxed_local();
            ready!(blocked.get_or_insert_with(run_out).poll_unpin(cx));
            *blocked = None;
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
