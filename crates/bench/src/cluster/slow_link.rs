//! A TCP proxy that delays both directions. Nodes advertise its port to their peers, so it needs no privileges.
//!
//! It models latency only: no loss, no bandwidth limit, and no congestion window.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use super::delay::DelayLine;
use super::error::ClusterError;

const BUFFER_BYTES: usize = 64 * 1024;

/// Returns the port at which peers reach the loopback port `port` with this round-trip time. The proxy runs until the
/// process exits.
pub fn advertised_port(port: u16, round_trip: Duration) -> Result<u16, ClusterError> {
    if round_trip.is_zero() {
        return Ok(port);
    }
    let start = || {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let advertised = listener.local_addr()?.port();
        thread::spawn(move || {
            for caller in listener.incoming().flatten() {
                // If the node is not up yet, the caller sees its connection closed and retries.
                let _ = connect(caller, port, round_trip / 2);
            }
        });
        Ok(advertised)
    };
    start().map_err(ClusterError::io("start the proxy for --rtt-ms"))
}

fn connect(caller: TcpStream, port: u16, delay: Duration) -> io::Result<()> {
    let node = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    forward(caller.try_clone()?, node.try_clone()?, delay)?;
    forward(node, caller, delay)
}

fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    // An empty chunk is the end of the stream.
    let line = DelayLine::new(delay, move |chunk: Vec<u8>| {
        if chunk.is_empty() || to.write_all(&chunk).is_err() {
            let _ = to.shutdown(Shutdown::Write);
        }
    });
    thread::spawn(move || {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            line.push(buffer[..len].to_vec());
        }
        line.push(Vec::new());
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn bytes_and_the_end_of_the_stream_arrive_after_the_delay() {
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let round_trip = Duration::from_millis(40);
        let port = advertised_port(server.local_addr().unwrap().port(), round_trip).unwrap();
        thread::spawn(move || {
            let (stream, _) = server.accept().unwrap();
            io::copy(&mut &stream, &mut &stream).unwrap();
        });
        let (mut client, started) =
            (TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap(), Instant::now());
        client.write_all(b"echo").unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        assert_eq!(io::read_to_string(client).unwrap(), "echo");
        assert!(started.elapsed() >= round_trip);
    }
}
