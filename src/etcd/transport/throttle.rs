//! The limits on a client that provokes stream resets.
//!
//! h2 answers each frame for a closed stream with a reset. Its own defence counts those over the lifetime of a connection, and
//! then closes it. Every refused upload causes some, so that limit is off, and this wrapper stops reading instead:
//!
//! * for the rest of a second in which the connection has sent [`MAX_RESETS_PER_SECOND`] resets;
//! * after [`MAX_UNANSWERED_FRAMES`] frames during which the client has not taken all output, because h2 queues resets without limit.
//!
//! Responses and events keep flowing meanwhile.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use super::authority::{FRAME_HEADER_BYTES, PREFACE};

/// More than a client causes whose every call is refused.
const MAX_RESETS_PER_SECOND: usize = 50_000;

/// A queued reset takes about half a kilobyte. The limit exceeds the frames of one round of reading.
const MAX_UNANSWERED_FRAMES: usize = 16_384;

const RST_STREAM: u8 = 0x3;

pub(crate) struct Throttle<S> {
    stream: S,
    input: FrameScanner,
    output: FrameScanner,
    /// The resets that were sent in the second that ends at `period_end`.
    resets: usize,
    period_end: Instant,
    pause: Option<Pin<Box<Sleep>>>,
    backlog: Arc<Backlog>,
    reader: Option<Waker>,
}

/// The state of the output, shared with the task that drives the connection.
#[derive(Default)]
pub(crate) struct Backlog {
    /// The frames that were read since the output was last empty.
    unanswered_frames: AtomicUsize,
    /// Whether the last write or flush had to wait.
    is_blocked: AtomicBool,
}

impl Backlog {
    /// Records that h2 has written all that it can. Unless it had to wait, its queue is then empty.
    pub(crate) fn end_round(&self) {
        if !self.is_blocked.load(Ordering::Relaxed) {
            self.unanswered_frames.store(0, Ordering::Relaxed);
        }
    }
}

impl<S> Throttle<S> {
    pub(crate) fn new(stream: S) -> Throttle<S> {
        Throttle {
            stream,
            input: FrameScanner { skip_bytes: PREFACE.len(), ..FrameScanner::default() },
            output: FrameScanner::default(),
            resets: 0,
            period_end: Instant::now(),
            pause: None,
            backlog: Arc::default(),
            reader: None,
        }
    }

    pub(crate) fn backlog(&self) -> Arc<Backlog> {
        self.backlog.clone()
    }

    fn count_resets(&mut self, count: usize) {
        let now = Instant::now();
        if now >= self.period_end {
            (self.resets, self.period_end) = (0, now + Duration::from_secs(1));
        }
        self.resets += count;
        if self.resets >= MAX_RESETS_PER_SECOND && self.pause.is_none() {
            self.pause = Some(Box::pin(sleep_until(self.period_end)));
        }
    }

    fn note_output<T>(&mut self, result: Poll<T>) -> Poll<T> {
        self.backlog.is_blocked.store(result.is_pending(), Ordering::Relaxed);
        if let Some(reader) = self.reader.take_if(|_| result.is_ready()) {
            reader.wake();
        }
        result
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Throttle<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(pause) = &mut this.pause {
            ready!(pause.as_mut().poll(cx));
            this.pause = None;
        }
        if this.backlog.unanswered_frames.load(Ordering::Relaxed) >= MAX_UNANSWERED_FRAMES {
            this.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
        let frames = this.input.count(&buffer.filled()[before..], |_| true);
        this.backlog.unanswered_frames.fetch_add(frames, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Throttle<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let result = Pin::new(&mut this.stream).poll_write(cx, bytes);
        let written = ready!(this.note_output(result))?;
        let resets = this.output.count(&bytes[..written], |kind| kind == RST_STREAM);
        if resets > 0 {
            this.count_resets(resets);
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_flush(cx);
        self.note_output(result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// The position in a sequence of frames.
#[derive(Default)]
struct FrameScanner {
    skip_bytes: usize,
    /// The start of the next frame header: the length (u24) and the type.
    start: u32,
    start_bytes: usize,
}

impl FrameScanner {
    /// Returns the number of frames that begin in `bytes`, and whose type matches.
    fn count(&mut self, mut bytes: &[u8], matches: fn(u8) -> bool) -> usize {
        let mut count = 0;
        loop {
            let skipped = self.skip_bytes.min(bytes.len());
            self.skip_bytes -= skipped;
            let Some((&byte, rest)) = bytes[skipped..].split_first() else { return count };
            (bytes, self.start) = (rest, self.start << u8::BITS | u32::from(byte));
            self.start_bytes += 1;
            if self.start_bytes == size_of::<u32>() {
                let payload_bytes = (self.start >> u8::BITS) as usize;
                self.skip_bytes = FRAME_HEADER_BYTES - self.start_bytes + payload_bytes;
                self.start_bytes = 0;
                count += usize::from(matches(byte));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    const RESET: [u8; 13] = [0, 0, 4, RST_STREAM, 0, 0, 0, 0, 1, 0, 0, 0, 5];

    #[test]
    fn frames_are_found_in_chunks_of_any_size() {
        let data = [&[0, 0, 13, 0, 0, 0, 0, 0, 1][..], &RESET].concat();
        let frames = [&RESET[..], &data, &RESET, &data].concat();
        for chunk_bytes in 1..=frames.len() {
            let mut scanner = FrameScanner::default();
            let chunks = frames.chunks(chunk_bytes);
            let resets = chunks.map(|chunk| scanner.count(chunk, |kind| kind == RST_STREAM));
            assert_eq!(resets.sum::<usize>(), 2);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn too_many_resets_pause_the_input_until_the_next_second() {
        let (near, mut far) = duplex(16 << 20);
        let (mut throttle, began) = (Throttle::new(near), Instant::now());
        far.write_all(PREFACE).await.unwrap();
        for (resets, seconds) in [(MAX_RESETS_PER_SECOND - 1, 0), (1, 1), (1, 1)] {
            throttle.write_all(&RESET.repeat(resets)).await.unwrap();
            throttle.read_u8().await.unwrap();
            assert_eq!(began.elapsed(), Duration::from_secs(seconds));
        }
    }

    #[tokio::test]
    async fn client_that_takes_no_output_is_read_only_up_to_the_limit() {
        let frames = [PREFACE, &RESET.repeat(MAX_UNANSWERED_FRAMES)].concat();
        let (near, mut far) = duplex(frames.len() + 1);
        let mut throttle = Throttle::new(near);
        far.write_all(&[&frames[..], &[0]].concat()).await.unwrap();
        assert!(throttle.write_all(&vec![0; 2 * frames.len()]).now_or_never().is_none());
        throttle.read_exact(&mut frames.clone()).await.unwrap();
        throttle.backlog.end_round();
        assert!(throttle.read_u8().now_or_never().is_none());
        far.read_u8().await.unwrap();
        throttle.write_u8(0).await.unwrap();
        throttle.backlog.end_round();
        throttle.read_u8().await.unwrap();
    }
}
