//! Write coalescing for a connection, so that small frames are sent together.
//!
//! If the stream supports vectored writes, the h2 crate sends each message of 256 bytes or more in a separate write.
//! Without that support, h2 combines messages of up to a kilobyte into one write, but writes the frame header of a
//! longer message separately from its payload. This wrapper therefore reports no support for vectored writes, and
//! buffers such a header until the payload follows.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Writes below this size are buffered rather than sent.
const SHORT_WRITE_BYTES: usize = 1_024;

/// The capacity of the buffer.
const BUFFER_BYTES: usize = 4 * SHORT_WRITE_BYTES;

/// A stream that buffers short writes until the next long write or flush.
pub struct CoalescingWriter<S> {
    stream: S,
    buffered: Vec<u8>,
}

impl<S> CoalescingWriter<S> {
    pub fn new(stream: S) -> CoalescingWriter<S> {
        CoalescingWriter { stream, buffered: Vec::new() }
    }
}

impl<S: AsyncWrite + Unpin> CoalescingWriter<S> {
    /// Writes the buffer, followed by `bytes`. Returns how many of `bytes` were written.
    fn write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        while !self.buffered.is_empty() {
            let slices = [IoSlice::new(&self.buffered), IoSlice::new(bytes)];
            let written = Pin::new(&mut self.stream).poll_write_vectored(cx, &slices);
            let written = ready!(written)?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            let from_buffer = written.min(self.buffered.len());
            self.buffered.drain(..from_buffer);
            if written > from_buffer {
                return Poll::Ready(Ok(written - from_buffer));
            }
        }
        match bytes {
            [] => Poll::Ready(Ok(0)),
            _ => Pin::new(&mut self.stream).poll_write(cx, bytes),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CoalescingWriter<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CoalescingWriter<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if bytes.len() < SHORT_WRITE_BYTES && self.buffered.len() + bytes.len() <= BUFFER_BYTES {
            self.buffered.extend_from_slice(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }
        self.write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.write(cx, &[]))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.write(cx, &[]))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// A writer that accepts three bytes at a time.
    struct SlowWriter(Vec<u8>);

    impl AsyncWrite for SlowWriter {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            let accepted = bytes.len().min(3);
            self.0.extend_from_slice(&bytes[..accepted]);
            Poll::Ready(Ok(accepted))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn partial_writes_preserve_byte_order() {
        let mut writer = CoalescingWriter::new(SlowWriter(Vec::new()));
        let chunk_lengths = [1, 700, 1_024, 9, 5_000, 1_023, 1_023, 1_023, 1_023, 1_023, 2];
        let mut expected = Vec::new();
        for (number, len) in chunk_lengths.into_iter().enumerate() {
            let chunk = vec![number as u8; len];
            writer.write_all(&chunk).await.unwrap();
            expected.extend(chunk);
        }
        writer.flush().await.unwrap();
        assert!(writer.stream.0 == expected);
    }

    #[tokio::test]
    async fn short_writes_are_buffered_until_flush() {
        let (near, mut far) = tokio::io::duplex(64);
        let mut writer = CoalescingWriter::new(near);
        writer.write_all(b"head ").await.unwrap();
        writer.write_all(b"body").await.unwrap();
        assert_eq!(writer.buffered, b"head body");
        writer.flush().await.unwrap();
        let mut read = [0; 9];
        far.read_exact(&mut read).await.unwrap();
        assert_eq!((&read, writer.buffered.len()), (b"head body", 0));
    }
}
