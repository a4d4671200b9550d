//! The socket below a TLS connection.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};

/// The size of the read buffer: large enough to read a typical log entry with one or a few system calls.
const READ_BYTES: usize = 64 << 10;

/// A socket wrapper that reduces the system call overhead of rustls.
///
/// * rustls reads 4 KiB at a time, so this wrapper reads ahead.
/// * rustls writes a list of records with `writev`, which costs the kernel 0.35 us more than `send`. Most lists have a
///   single record, which this wrapper sends with a plain write.
pub struct Socket<S>(BufReader<S>);

impl<S: AsyncRead> Socket<S> {
    /// Creates a socket with read-ahead, for long messages.
    pub fn new(stream: S) -> Socket<S> {
        Socket(BufReader::with_capacity(READ_BYTES, stream))
    }

    /// Creates a socket without read-ahead, for short messages.
    pub fn unbuffered(stream: S) -> Socket<S> {
        // A read that is larger than the buffer bypasses it.
        Socket(BufReader::with_capacity(1, stream))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Socket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Socket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        records: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let socket = Pin::new(&mut self.0);
        match records {
            [record] => socket.poll_write(context, record),
            _ => socket.poll_write_vectored(context, records),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
