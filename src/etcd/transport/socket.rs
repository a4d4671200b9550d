//! The byte stream of a connection: protocol detection, the `:authority` filter, and a limit on each round of reading.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use super::authority::{Filter, PREFACE};

/// A connection whose input passes through the [`Filter`].
pub(crate) struct Socket<S> {
    stream: S,
    filter: Filter,
    read_budget: ReadBudget,
    pub is_http2: bool,
}

/// The number of bytes that may still be read. When they are used up, reading yields until the budget is set again.
#[derive(Clone)]
pub(crate) struct ReadBudget(Arc<AtomicUsize>);

impl ReadBudget {
    pub(crate) fn set(&self, len_bytes: usize) {
        self.0.store(len_bytes, Ordering::Relaxed);
    }

    fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

impl<S: AsyncRead + Unpin> Socket<S> {
    /// Reads until it is clear whether the client speaks HTTP/2. The returned socket replays the bytes that were read.
    pub(crate) async fn detect(mut stream: S) -> io::Result<Socket<S>> {
        let (mut first, mut filled) = ([0; PREFACE.len()], 0);
        while filled < PREFACE.len() && PREFACE.starts_with(&first[..filled]) {
            match stream.read(&mut first[filled..]).await? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                len_bytes => filled += len_bytes,
            }
        }
        let mut filter = Filter::default();
        let passed = filter.feed(&first[..filled]);
        filter.output.extend_from_slice(&first[..passed]);
        let read_budget = ReadBudget(Arc::new(AtomicUsize::new(usize::MAX)));
        Ok(Socket { stream, filter, read_budget, is_http2: first[..] == *PREFACE })
    }

    pub(crate) fn read_budget(&self) -> ReadBudget {
        self.read_budget.clone()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Socket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Socket { stream, filter, read_budget, is_http2 } = self.get_mut();
        while filter.output.is_empty() {
            if *is_http2 && read_budget.get() == 0 {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let before = buffer.filled().len();
            ready!(Pin::new(&mut *stream).poll_read(cx, buffer))?;
            let chunk = &buffer.filled()[before..];
            read_budget.set(read_budget.get().saturating_sub(chunk.len()));
            let is_end = chunk.is_empty();
            let passed = filter.feed(chunk);
            buffer.set_filled(before + passed);
            if passed > 0 || is_end {
                return Poll::Ready(Ok(()));
            }
        }
        let len_bytes = filter.output.len().min(buffer.remaining());
        buffer.put_slice(&filter.output[..len_bytes]);
        filter.output.advance(len_bytes);
        if filter.output.is_empty() {
            filter.output = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Socket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
