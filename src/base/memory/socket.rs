//! A TCP connection whose kernel buffers stay within a budget.
//!
//! cgroup v2 charges socket buffers to the memory limit, and Linux lets each grow to megabytes. Here both buffers of a connection
//! start small, and are locked. One that limits the rate of its connection grows in steps, as far as a shared [`Pool`] allows:
//!
//! * the receive buffer, when a quarter of it is read within two round trips;
//! * the send buffer, when it blocks a write, and at most two thirds of its data are still unsent.
//!
//! Nearby clients are fast with buffers of moderate size, so they leave half of the pool to distant ones. While the pool is short, a
//! connection that rests returns what it took. The exception is the receive buffer of a nearby client. TCP cannot withdraw a window
//! that it has announced, and such a client would overrun the smaller buffer at once, and wait for its retransmissions.
//!
//! Limitation: before Linux 5.15, and on other systems, the buffers are left to the kernel.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

use super::{Charge, Pool};
use crate::platform::SocketBuffers;

/// The size from which a send buffer may be exceeded by a packet of 64 KiB.
const ROOMY_BYTES: usize = 128 << 10;

/// The most that one write adds to a smaller send buffer.
const MAX_SMALL_WRITE_BYTES: usize = 16 << 10;

/// A send buffer that is larger than the system lets a process set is left to the kernel, which tunes it up to this size by default.
const TUNED_SEND_BYTES: usize = 4 << 20;

/// The largest receive buffer to which a kernel tunes by default.
const MAX_RECEIVE_BYTES: usize = 32 << 20;

/// A shorter round trip counts as this long, since the threads at both ends add their delays.
const MIN_ROUND_TRIP: Duration = Duration::from_micros(100);

/// The round trip from which a client is distant.
const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(2);

/// A step of growth may take the free memory divided by this. Many nearby connections are busy at once, and keep what they have
/// taken. With larger steps, they would leave a later one so little that it waits for delayed acknowledgements.
const NEAR_STEP_DIVISOR: usize = 16;
const DISTANT_STEP_DIVISOR: usize = 3;

/// A connection rests if it moves less than the size of its enlarged buffer in this time.
const REST_TIME: Duration = Duration::from_secs(2);

/// The sizes with which sockets start, and the memory by which they may grow.
#[derive(Clone)]
pub struct SocketBudget {
    start_bytes: usize,
    pool: Arc<Pool>,
}

impl SocketBudget {
    /// Creates a budget for sockets whose receive buffers start with `start_bytes`.
    pub fn new(start_bytes: usize, pool: Arc<Pool>) -> SocketBudget {
        SocketBudget { start_bytes, pool }
    }

    /// Bounds what the connections of a listener can receive before they are accepted, and their unsent data.
    pub fn prepare(&self, listener: &std::net::TcpListener) -> io::Result<()> {
        SocketBuffers::of(listener).prepare_listener(self.start_bytes)
    }

    /// Bounds the buffers of a new connection.
    pub fn bound(&self, stream: TcpStream) -> BoundedSocket {
        let (start_bytes, kernel) = (self.start_bytes, SocketBuffers::of(&stream));
        let send_bytes = if start_bytes < ROOMY_BYTES { start_bytes / 2 } else { start_bytes };
        let is_bounded = SocketBuffers::is_supported(&stream)
            && kernel.set_receive_buffer(start_bytes).is_ok()
            && kernel.set_send_buffer(send_bytes).is_ok();
        let buffers = is_bounded.then(|| Buffers {
            receive: Buffer::new(start_bytes, &self.pool),
            send: Buffer::new(send_bytes, &self.pool),
            sample: (Instant::now(), 0),
            round_trip: None,
            rest_check: None,
        });
        BoundedSocket { stream, buffers }
    }
}

pub struct BoundedSocket {
    stream: TcpStream,
    buffers: Option<Buffers>,
}

struct Buffers {
    receive: Buffer,
    send: Buffer,
    /// The start of the current measurement of the rate of reading, and its bytes so far.
    sample: (Instant, usize),
    round_trip: Option<Duration>,
    /// Set while a buffer is enlarged.
    rest_check: Option<Pin<Box<Sleep>>>,
}

/// One direction of a connection.
struct Buffer {
    start_bytes: usize,
    growth: Charge,
    /// The bytes that have passed since the last check for rest.
    moved_bytes: usize,
}

impl Buffer {
    fn new(start_bytes: usize, pool: &Arc<Pool>) -> Buffer {
        Buffer { start_bytes, growth: pool.charge(0), moved_bytes: 0 }
    }

    fn len_bytes(&self) -> usize {
        self.start_bytes + self.growth.len_bytes()
    }

    fn is_enlarged(&self) -> bool {
        self.growth.len_bytes() > 0
    }

    /// Returns the use of the pool up to which a connection with this round trip may grow, and how much of that is free.
    fn limit_and_free_bytes(&self, round_trip: Duration) -> (usize, usize) {
        let (pool, is_near) = (self.growth.pool(), round_trip < DISTANT_ROUND_TRIP);
        let limit_bytes = pool.limit_bytes() / if is_near { 2 } else { 1 };
        (limit_bytes, limit_bytes.saturating_sub(pool.used_bytes()))
    }

    /// Returns the next size for a buffer that has `len_bytes`. It skips two doublings while that takes little of the free memory.
    fn next_size(&self, len_bytes: usize, round_trip: Duration) -> usize {
        let (_, free_bytes) = self.limit_and_free_bytes(round_trip);
        if 8 * len_bytes <= free_bytes / NEAR_STEP_DIVISOR { 8 * len_bytes } else { 2 * len_bytes }
    }

    /// Takes the memory for a size of `len_bytes`. A step leaves most of what is free to other buffers.
    fn try_grow(&mut self, len_bytes: usize, round_trip: Duration) -> bool {
        let (limit_bytes, free_bytes) = self.limit_and_free_bytes(round_trip);
        let divisor =
            if round_trip < DISTANT_ROUND_TRIP { NEAR_STEP_DIVISOR } else { DISTANT_STEP_DIVISOR };
        (1..=free_bytes / divisor).contains(&len_bytes.saturating_sub(self.len_bytes()))
            && self.growth.grow_within(len_bytes - self.start_bytes, limit_bytes)
    }

    /// Returns whether the buffer has rested since the last call, and `used_bytes` leave its growth unused.
    fn has_rested(&mut self, used_bytes: usize) -> bool {
        let moved_bytes = std::mem::take(&mut self.moved_bytes);
        self.is_enlarged() && moved_bytes < self.len_bytes() && used_bytes <= self.start_bytes
    }
}

impl Buffers {
    fn note_read(&mut self, len_bytes: usize, kernel: &SocketBuffers) -> io::Result<()> {
        self.receive.moved_bytes += len_bytes;
        self.sample.1 += len_bytes;
        let quarters = self.sample.1 / (self.receive.len_bytes() / 4);
        if quarters == 0 {
            return Ok(());
        }
        let (started, _) = std::mem::replace(&mut self.sample, (Instant::now(), 0));
        let round_trip = match self.round_trip {
            Some(round_trip) => round_trip,
            None => *self.round_trip.insert(kernel.round_trip_and_unsent_bytes()?.0),
        };
        let is_limiting =
            quarters > 1 || self.sample.0 - started <= 2 * round_trip.max(MIN_ROUND_TRIP);
        let larger_bytes =
            self.receive.next_size(self.receive.len_bytes(), round_trip).min(MAX_RECEIVE_BYTES);
        if is_limiting && self.receive.try_grow(larger_bytes, round_trip) {
            kernel.enlarge_receive_buffer(larger_bytes)?;
            self.rest_check.get_or_insert_with(|| Box::pin(sleep(REST_TIME)));
        }
        Ok(())
    }

    /// Enlarges a full send buffer if that lets more data be in flight.
    fn note_blocked_write(&mut self, kernel: &SocketBuffers) -> io::Result<()> {
        let (round_trip, unsent_bytes) = kernel.round_trip_and_unsent_bytes()?;
        let (len_bytes, (_, used_bytes)) = (self.send.len_bytes(), kernel.used_bytes()?);
        // The kernel reports a socket as writable only while a third of its buffer is free. One acknowledgement empties a small
        // buffer, often before this check, but the blocked write has then lost its turn on the worker.
        let was_full = len_bytes < ROOMY_BYTES || 3 * used_bytes >= 2 * len_bytes;
        let is_limiting = was_full && 3 * unsent_bytes <= 2 * used_bytes;
        let max_locked_bytes = SocketBuffers::max_send_buffer_bytes().min(TUNED_SEND_BYTES - 1);
        let is_locked = len_bytes < max_locked_bytes;
        let next_bytes =
            self.send.next_size(len_bytes.max(used_bytes), round_trip).min(max_locked_bytes);
        let larger_bytes = if is_locked { next_bytes } else { TUNED_SEND_BYTES };
        if is_limiting && self.send.try_grow(larger_bytes, round_trip) {
            kernel.set_send_buffer(larger_bytes)?;
            if !is_locked {
                kernel.unlock_send_buffer()?;
            }
            self.rest_check.get_or_insert_with(|| Box::pin(sleep(REST_TIME)));
        }
        Ok(())
    }

    /// Returns the growth of the buffers that rest while the pool is short.
    fn poll_rest(&mut self, cx: &mut Context<'_>, kernel: &SocketBuffers) -> io::Result<()> {
        while self.rest_check.as_mut().is_some_and(|check| check.poll_unpin(cx).is_ready()) {
            let pool = self.send.growth.pool();
            let is_short = pool.used_bytes() > pool.limit_bytes() / 4;
            let is_distant = self.round_trip.is_some_and(|it| it >= DISTANT_ROUND_TRIP);
            let (received_bytes, queued_bytes) = kernel.used_bytes()?;
            if self.receive.has_rested(received_bytes) && is_short && is_distant {
                kernel.set_receive_buffer(self.receive.start_bytes)?;
                self.receive.growth.shrink_to(0);
            }
            if self.send.has_rested(queued_bytes) && is_short {
                kernel.set_send_buffer(self.send.start_bytes)?;
                self.send.growth.shrink_to(0);
            }
            let may_shrink = self.send.is_enlarged() || self.receive.is_enlarged() && is_distant;
            self.rest_check = may_shrink.then(|| Box::pin(sleep(REST_TIME)));
        }
        Ok(())
    }
}

impl BoundedSocket {
    /// Returns the connection, for its addresses and options.
    pub fn tcp(&self) -> &TcpStream {
        &self.stream
    }

    /// Writes through `write`, unless the send buffer is so small that each write must be bounded.
    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
        write: impl FnOnce(Pin<&mut TcpStream>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let BoundedSocket { stream, buffers } = self;
        let Some(buffers) = buffers else { return write(Pin::new(stream), cx) };
        let written = if buffers.send.len_bytes() < ROOMY_BYTES {
            poll_send_little(stream, cx, slices)
        } else {
            write(Pin::new(stream), cx)
        };
        if let Poll::Ready(len_bytes) = written? {
            buffers.send.moved_bytes += len_bytes;
            return Poll::Ready(Ok(len_bytes));
        }
        buffers.note_blocked_write(&SocketBuffers::of(stream))?;
        Poll::Pending
    }
}

/// Sends at most [`MAX_SMALL_WRITE_BYTES`], as a packet of its own.
fn poll_send_little(
    stream: &TcpStream,
    cx: &mut Context<'_>,
    slices: &[IoSlice<'_>],
) -> Poll<io::Result<usize>> {
    let (mut parts, mut count, mut left_bytes) = ([IoSlice::new(&[]); 8], 0, MAX_SMALL_WRITE_BYTES);
    for (part, slice) in parts.iter_mut().zip(slices.iter().filter(|it| !it.is_empty())) {
        *part = IoSlice::new(&slice[..slice.len().min(left_bytes)]);
        (count, left_bytes) = (count + 1, left_bytes - part.len());
    }
    loop {
        ready!(stream.poll_write_ready(cx))?;
        let send = || SocketBuffers::of(stream).send_separately(&parts[..count]);
        match stream.try_io(Interest::WRITABLE, send) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => return Poll::Ready(result),
        }
    }
}

impl AsyncRead for BoundedSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (BoundedSocket { stream, buffers }, start) = (self.get_mut(), buffer.filled().len());
        let read = Pin::new(&mut *stream).poll_read(cx, buffer)?;
        match (buffers, SocketBuffers::of(stream)) {
            (Some(buffers), kernel) if read.is_pending() => buffers.poll_rest(cx, &kernel)?,
            (Some(buffers), kernel) => buffers.note_read(buffer.filled().len() - start, &kernel)?,
            (None, _) => {}
        }
        read.map(Ok)
    }
}

impl AsyncWrite for BoundedSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().poll_send(cx, &[IoSlice::new(bytes)], |it, cx| it.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().poll_send(cx, slices, |it, cx| it.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearby_latecomer_grows_beside_many_busy_connections() {
        let pool = Pool::new(12 << 20);
        let grow = |buffer: &mut Buffer| {
            buffer.try_grow(buffer.next_size(buffer.len_bytes(), MIN_ROUND_TRIP), MIN_ROUND_TRIP)
        };
        for count in 1..=40 {
            let mut busy = Vec::from_iter((0..count).map(|_| Buffer::new(16 << 10, &pool)));
            while busy.iter_mut().map(grow).filter(|&has_grown| has_grown).count() > 0 {}
            let mut latecomer = Buffer::new(16 << 10, &pool);
            while grow(&mut latecomer) {}
            assert!(latecomer.len_bytes() >= ROOMY_BYTES, "beside {count}");
            assert!(pool.used_bytes() <= 6 << 20);
        }
    }
}
