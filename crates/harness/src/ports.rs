//! Allocation and reservation of ephemeral ports.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Mutex, PoisonError};

use tokio::net::TcpSocket;

/// The number of most recently allocated ports that stay reserved. Each takes a file descriptor.
const MAX_RESERVED_PORTS: usize = 1_024;

/// Returns a free port that this process has not handed out before.
///
/// The port stays bound to a socket that does not listen. A server that sets `SO_REUSEADDR` can listen on it, but Linux
/// assigns it to no other listener or outgoing connection, even while that server is down. macOS would refuse the
/// server too, so there the port is not reserved.
pub fn free_port() -> io::Result<u16> {
    static ALLOCATED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    static RESERVED: Mutex<VecDeque<TcpSocket>> = Mutex::new(VecDeque::new());
    raise_file_limit();
    loop {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let port = socket.local_addr()?.port();
        if ALLOCATED.lock().unwrap_or_else(PoisonError::into_inner).insert(port) {
            if cfg!(target_os = "linux") {
                let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
                reserved.truncate(MAX_RESERVED_PORTS - 1);
                reserved.push_front(socket);
            }
            return Ok(port);
        }
    }
}

/// Raises this process's limit on open files. Parallel tests exceed the 256 that macOS allows by default.
pub(crate) fn raise_file_limit() {
    let _ = rlimit::increase_nofile_limit(u64::MAX);
}
