//! A log line for gRPC clients, such as `etcdctl`, that connect to the HTTP port.
//!
//! This port does not speak HTTP/2, so such a client cannot be sent an explanation; it only reports a timeout.

use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};

use actix_web::rt::net::TcpStream;

/// The first bytes of an HTTP/2 connection.
const PREFACE: [u8; 14] = *b"PRI * HTTP/2.0";

/// Logs the first HTTP/2 connection of a socket.
#[derive(Default)]
pub(crate) struct Detector {
    has_logged: AtomicBool,
}

impl Detector {
    /// Checks whether a new connection starts with the HTTP/2 preface. It sees only the bytes that have already
    /// arrived, so it may miss a connection, but gRPC clients reconnect.
    pub(crate) fn check(&self, stream: &TcpStream) {
        if self.has_logged.load(Ordering::Relaxed) || !starts_with_preface(stream) {
            return;
        }
        self.has_logged.store(true, Ordering::Relaxed);
        if let (Ok(client), Ok(local)) = (stream.peer_addr(), stream.local_addr()) {
            log::warn!(
                "an HTTP/2 client at {client} connected to the HTTP API on {local}, which speaks HTTP/1.1; \
                 etcdctl and other gRPC clients must connect to etcd_addr (port 2379 by default)"
            );
        }
    }
}

fn starts_with_preface(stream: &TcpStream) -> bool {
    // tokio's `peek` would wait for a readiness event, so peek through a duplicate of the socket, which is
    // non-blocking like the original.
    let Ok(duplicate) = stream.as_fd().try_clone_to_owned() else { return false };
    let mut first = [0; PREFACE.len()];
    std::net::TcpStream::from(duplicate).peek(&mut first).is_ok() && first == PREFACE
}
