//! The stream of a connection, which keeps actix-http's read buffer small.
//!
//! actix-http reads up to 128 KiB ahead of its handler, and keeps the buffer that it has grown. With thousands of connections, that
//! is more than a small node has. This stream ends each round of reading early, and reads nothing while its request waits for
//! memory, so that the data stays with the client.

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use scopeguard::guard;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(crate) struct Connection<S> {
    pub stream: S,
    pub brake: Brake,
    round_bytes: usize,
    /// The bytes that were read since the stream last returned `Pending`.
    read_bytes: usize,
}

/// The handle with which a request stops the reading of its connection.
#[derive(Clone, Default)]
pub(crate) struct Brake(Rc<BrakeState>);

#[derive(Default)]
struct BrakeState {
    is_applied: Cell<bool>,
    reader: RefCell<Option<Waker>>,
}

impl Brake {
    /// Reads nothing more until the result is dropped.
    pub fn apply(&self) -> impl Drop + use<> {
        self.0.is_applied.set(true);
        guard(self.0.clone(), |state| {
            state.is_applied.set(false);
            state.reader.take().into_iter().for_each(Waker::wake);
        })
    }
}

impl<S> Connection<S> {
    pub fn new(stream: S, round_bytes: usize) -> Connection<S> {
        Connection { stream, brake: Brake::default(), round_bytes, read_bytes: 0 }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Connection<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read_bytes = std::mem::take(&mut self.read_bytes);
        if self.brake.0.is_applied.get() {
            self.brake.0.reader.replace(Some(cx.waker().clone()));
            return Poll::Pending;
        }
        if read_bytes >= self.round_bytes {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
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
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
