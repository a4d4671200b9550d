//! Process, memory and socket calls of Linux.

mod cgroup;
mod descendants;
mod gateways;
mod resources;
mod sockets;

use std::ffi::{CStr, c_void};
use std::fs::File;
use std::io;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use rustix::{fs, mm};
use socket2::SockRef;

/// The signals that only this system has, and that do not concern a program: SIGPWR and the real-time signals.
pub(super) const EXTRA_SIGNALS: [std::ops::RangeInclusive<i32>; 2] = [30..=30, 34..=64];

pub use self::descendants::{adopt_descendants, descendants};
pub use self::gateways::container_gateways;
pub use self::resources::{memory_bytes, process_sample};
pub use self::sockets::SocketBuffers;

/// Returns the address of a Unix socket that needs no file.
pub fn abstract_socket(name: &str) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// Returns the id of this process's PID namespace.
pub fn pid_namespace() -> Option<u64> {
    Some(std::fs::metadata("/proc/self/ns/pid").ok()?.ino())
}

/// Returns a path that starts this program, even if its file has been replaced.
pub fn own_executable() -> io::Result<PathBuf> {
    Ok("/proc/self/exe".into())
}

/// Names the current thread. The name is only for diagnostics, so a failure is ignored.
pub(crate) fn set_thread_name(name: &CStr) {
    let _ = rustix::thread::set_name(name);
}

/// Makes the kernel close accepted connections whose data stays unacknowledged, or blocked by a full receive window. This
/// disconnects clients that have vanished or stopped reading.
pub fn set_stall_timeout(listener: &TcpListener, timeout: Duration) -> io::Result<()> {
    SockRef::from(listener).set_tcp_user_timeout(Some(timeout))
}

/// Fails if a listener on `address` would share its port with another. On Linux, `bind` itself refuses that.
pub fn refuse_shared_port(_address: std::net::SocketAddr) -> io::Result<()> {
    Ok(())
}

/// Starts the writeback of a file's dirty pages. It has no effect on a pipe.
pub fn start_writeback(file: &File) {
    let _ = fs::fadvise(file, 0, None, fs::Advice::DontNeed);
}

/// Resizes a mapping without copying it, and returns its new address.
///
/// # Safety
///
/// `start` and `len_bytes` must be those of an anonymous mapping, which nothing else refers to.
pub unsafe fn resize_mapping(
    start: *mut u8,
    len_bytes: usize,
    new_len_bytes: usize,
) -> Option<*mut u8> {
    // SAFETY: the caller's promise.
    let moved =
        unsafe { mm::mremap(start.cast(), len_bytes, new_len_bytes, mm::MremapFlags::MAYMOVE) };
    moved.ok().map(<*mut c_void>::cast)
}

/// Asks for small pages in a range of memory. A failure only leaves huge pages enabled.
#[expect(clippy::not_unsafe_ptr_arg_deref, reason = "the pointer is only an address")]
pub fn avoid_huge_pages(start: *mut c_void, len_bytes: usize) {
    // SAFETY: the advice changes neither contents nor access permissions, whatever is mapped in the range.
    let _ = unsafe { mm::madvise(start, len_bytes, mm::Advice::LinuxNoHugepage) };
}
