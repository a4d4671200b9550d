//! The counterparts of the calls in `linux.rs` for any Unix system. Hints do nothing.

mod descendants;
mod sockets;

use std::ffi::{CStr, c_void};
use std::fs::File;
use std::io;
use std::net::{self, Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use sysinfo::{Pid, Process, ProcessRefreshKind, ProcessesToUpdate, System};

pub use self::descendants::{adopt_descendants, descendants};
pub use self::sockets::SocketBuffers;
use crate::metrics::Sample;

/// The signals that only this system has, and that do not concern a program.
pub(super) const EXTRA_SIGNALS: [std::ops::RangeInclusive<i32>; 0] = [];

/// The kernel answers a connection on loopback at once.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

pub fn abstract_socket(_name: &str) -> io::Result<SocketAddr> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "abstract sockets exist only on Linux"))
}

/// Containers exist only on Linux.
pub fn container_gateways() -> io::Result<Vec<net::IpAddr>> {
    Ok(Vec::new())
}

pub fn pid_namespace() -> Option<u64> {
    None
}

pub fn own_executable() -> io::Result<PathBuf> {
    std::env::current_exe()
}

pub(crate) fn set_thread_name(_name: &CStr) {}

/// Does nothing: macOS has no timeout that accepted connections inherit.
pub fn set_stall_timeout(_listener: &TcpListener, _timeout: Duration) -> io::Result<()> {
    Ok(())
}

/// With `SO_REUSEADDR`, macOS lets a wildcard and a loopback listener share a port, and the latter gets all local clients.
pub fn refuse_shared_port(mut address: net::SocketAddr) -> io::Result<()> {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    if address.port() != 0
        && address.ip().is_loopback()
        && TcpStream::connect_timeout(&address, PROBE_TIMEOUT).is_ok()
    {
        return Err(Errno::ADDRINUSE.into());
    }
    Ok(())
}

pub fn start_writeback(_file: &File) {}

/// Returns `None`: only Linux can resize a mapping.
pub fn resize_mapping(
    _start: *mut u8,
    _len_bytes: usize,
    _new_len_bytes: usize,
) -> Option<*mut u8> {
    None
}

pub fn avoid_huge_pages(_start: *mut c_void, _len_bytes: usize) {}

pub fn memory_bytes() -> Option<u64> {
    let mut system = System::new().ok()?;
    system.refresh_memory();
    Some(system.total_memory()).filter(|bytes| *bytes > 0)
}

/// Returns the process metrics, except for the number of threads.
pub fn process_sample() -> Sample {
    let Ok(mut system) = System::new() else { return Sample::default() };
    let details = ProcessRefreshKind::nothing().without_tasks().with_cpu().with_memory();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[own_pid()]), false, details);
    let process = system.process(own_pid());
    Sample {
        cpu_seconds: process
            .map(|it| Duration::from_millis(it.accumulated_cpu_time()).as_secs_f64()),
        resident_bytes: process.map(Process::memory),
        virtual_bytes: process.map(Process::virtual_memory),
        open_fds: process.and_then(Process::open_files).map(|count| count as u64),
        max_fds: getrlimit(Resource::Nofile).current,
        ..Sample::default()
    }
}

fn own_pid() -> Pid {
    Pid::from_u32(std::process::id())
}
