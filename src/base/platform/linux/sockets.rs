//! The kernel's buffers of a TCP socket, on Linux.
//!
//! All sizes are those that the kernel accounts for, of which about half is payload. The kernel tunes a buffer by itself unless that
//! is *locked*. `SO_RCVBUF` and `SO_SNDBUF` lock it, but cannot exceed `net.core.rmem_max` and `wmem_max`, which on most machines
//! allow a tenth of what a distant client needs. `SO_BUF_LOCK` (Linux 5.15) lifts the lock again.

use std::ffi::c_int;
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::LazyLock;
use std::time::Duration;

use libc::{IPPROTO_TCP, SO_BUF_LOCK, SO_MEMINFO, SO_RCVLOWAT, SOL_SOCKET, TCP_INFO, socklen_t};
use socket2::{Domain, SockRef, Socket, Type};

/// The bits of `SO_BUF_LOCK`.
const SEND_LOCK: u32 = 1;
const RECEIVE_LOCK: u32 = 2;

/// The indexes of fields in `SO_MEMINFO`.
const RMEM_ALLOC: usize = 0;
const WMEM_QUEUED: usize = 5;

/// The indexes of fields in `struct tcp_info`, in words of 32 bits.
const NOTSENT_BYTES: usize = 36;
const MIN_RTT: usize = 37;

/// The largest send buffer that the default of `net.core.wmem_max` allows before Linux 6.18.
const DEFAULT_MAX_SEND_BYTES: usize = 416 << 10;

/// The largest value of `TCP_MAXSEG`.
const MAX_SEGMENT_BYTES: usize = 32_767;

/// The most that TCP's options take from a segment.
const MAX_TCP_OPTION_BYTES: usize = 40;

/// The buffers of a socket whose kernel lets them be both bounded and enlarged.
pub struct SocketBuffers<'a>(SockRef<'a>);

impl<'a> SocketBuffers<'a> {
    pub fn is_supported(socket: &impl AsFd) -> bool {
        SocketBuffers::of(socket).get::<1>(SOL_SOCKET, SO_BUF_LOCK).is_ok()
    }

    pub fn of(socket: &'a impl AsFd) -> SocketBuffers<'a> {
        SocketBuffers(SockRef::from(socket))
    }

    /// Makes the connections of a listener start with a receive buffer of `len_bytes`, and queue as much unsent data.
    pub fn prepare_listener(&self, len_bytes: usize) -> io::Result<()> {
        self.0.set_tcp_notsent_lowat(len_bytes as u32)?;
        if !SocketBuffers::is_supported(&*self.0) {
            return Ok(());
        }
        self.set_receive_buffer(len_bytes)?;
        // With the lock, the handshake would choose a window scale that allows no larger buffer later.
        self.unlock(RECEIVE_LOCK)?;
        // A buffer must hold several segments, or TCP waits for its timers. On loopback they have 64 KiB.
        // The usual write is a quarter of the buffer, and must not need a second segment.
        let segment_bytes = len_bytes / 4 + MAX_TCP_OPTION_BYTES;
        if segment_bytes <= MAX_SEGMENT_BYTES {
            self.0.set_tcp_mss(segment_bytes as u32)?;
        }
        Ok(())
    }

    /// Locks the receive buffer at a size that the system allows.
    pub fn set_receive_buffer(&self, len_bytes: usize) -> io::Result<()> {
        self.0.set_recv_buffer_size(len_bytes / 2)
    }

    /// Locks the receive buffer at a larger size, up to that which the kernel's own tuning may reach.
    pub fn enlarge_receive_buffer(&self, len_bytes: usize) -> io::Result<()> {
        // The kernel enlarges a buffer that is not locked, and its window, until the low-water mark fits.
        self.unlock(RECEIVE_LOCK)?;
        let enlarged = self.set(SO_RCVLOWAT, (len_bytes / 2) as u32);
        self.set(SO_RCVLOWAT, 1)?;
        self.set(SO_BUF_LOCK, self.locks()? | RECEIVE_LOCK).and(enlarged)
    }

    /// Locks the send buffer at a size that the system allows.
    pub fn set_send_buffer(&self, len_bytes: usize) -> io::Result<()> {
        self.0.set_send_buffer_size(len_bytes / 2)
    }

    /// Returns the largest size that [`SocketBuffers::set_send_buffer`] can set.
    pub fn max_send_buffer_bytes() -> usize {
        static MAX_BYTES: LazyLock<io::Result<usize>> = LazyLock::new(|| {
            let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
            socket.set_send_buffer_size(1 << 29).and_then(|()| socket.send_buffer_size())
        });
        *MAX_BYTES.as_ref().unwrap_or(&DEFAULT_MAX_SEND_BYTES)
    }

    /// Lets the kernel tune the send buffer.
    pub fn unlock_send_buffer(&self) -> io::Result<()> {
        self.unlock(SEND_LOCK)
    }

    /// Returns the memory in use in the receive buffer and in the send buffer.
    pub fn used_bytes(&self) -> io::Result<(usize, usize)> {
        let memory = self.get::<{ WMEM_QUEUED + 1 }>(SOL_SOCKET, SO_MEMINFO)?;
        Ok((memory[RMEM_ALLOC] as usize, memory[WMEM_QUEUED] as usize))
    }

    /// Returns the shortest round trip, and the bytes in the send buffer that are not in flight yet.
    pub fn round_trip_and_unsent_bytes(&self) -> io::Result<(Duration, usize)> {
        let info = self.get::<{ MIN_RTT + 1 }>(IPPROTO_TCP, TCP_INFO)?;
        // The greatest value stands for no sample.
        let micros = if info[MIN_RTT] == u32::MAX { 0 } else { info[MIN_RTT] };
        Ok((Duration::from_micros(micros.into()), info[NOTSENT_BYTES] as usize))
    }

    /// Sends data to which later calls append nothing. The kernel checks its limits only when it starts a packet, and would
    /// otherwise fill the last one to 64 KiB.
    pub fn send_separately(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let flags = libc::MSG_EOR | libc::MSG_NOSIGNAL;
        match slices {
            [bytes] => self.0.send_with_flags(bytes, flags),
            _ => self.0.send_vectored_with_flags(slices, flags),
        }
    }

    fn locks(&self) -> io::Result<u32> {
        self.get(SOL_SOCKET, SO_BUF_LOCK).map(|[locks]| locks)
    }

    fn unlock(&self, lock: u32) -> io::Result<()> {
        self.set(SO_BUF_LOCK, self.locks()? & !lock)
    }

    /// Reads the first words of an option.
    fn get<const WORDS: usize>(&self, level: c_int, name: c_int) -> io::Result<[u32; WORDS]> {
        let (mut value, mut len) = ([0; WORDS], size_of::<[u32; WORDS]>() as socklen_t);
        let (socket, start) = (self.0.as_raw_fd(), value.as_mut_ptr().cast());
        // SAFETY: the kernel writes at most `len` bytes, and any bytes are valid words.
        let result = unsafe { libc::getsockopt(socket, level, name, start, &raw mut len) };
        (result == 0).ok_or_else(io::Error::last_os_error).map(|()| value)
    }

    fn set(&self, name: c_int, value: u32) -> io::Result<()> {
        let (start, len) = ((&raw const value).cast(), size_of::<u32>() as socklen_t);
        // SAFETY: the kernel reads `len` bytes, which are those of `value`.
        let result = unsafe { libc::setsockopt(self.0.as_raw_fd(), SOL_SOCKET, name, start, len) };
        (result == 0).ok_or_else(io::Error::last_os_error)
    }
}
