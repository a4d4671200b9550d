//! The *floor*: an approximate lower bound for the latency of one client's durable put on this machine. Its nodes do
//! nothing but exchange the messages and perform the fsyncs that such a put needs.
//!
//! The leader forwards each request unchanged, and each node writes it over preallocated zeros and syncs. The leader
//! responds once a majority has synced, which consists of the leader and the first followers in its list. One thread
//! does all of this for a request, with blocking I/O. There is no consensus, checksum or tree; values are kept in
//! memory so that the benchmark can verify them.
//!
//! The bound is not strict: the majority is always the same nodes, whereas Raft uses the fastest ones.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use clap::Args;

use super::args::System;
use super::conure::Nodes;
use super::error::ClusterError;
use super::process::{Process, free_ports, wait_ready};

/// The size of a node's log, which wraps around. Like a real log segment, it is preallocated with zeros, one chunk at a
/// time.
const LOG_BYTES: u64 = 16 << 20;
const CHUNK_BYTES: usize = 256 << 10;

/// The complete response to a put.
const PUT_RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";

#[derive(Args)]
pub struct FloorArgs {
    log: PathBuf,
    address: String,
    followers: Vec<String>,
}

/// Starts `count` nodes. Clients connect only to the leader.
pub async fn start(count: usize, dir: &Path) -> Result<Nodes, ClusterError> {
    let program = std::env::current_exe().map_err(ClusterError::io("find this executable"))?;
    let mut addresses: Vec<String> =
        free_ports(count)?.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let mut processes = Vec::new();
    for (index, address) in addresses.iter().enumerate() {
        let name = format!("floor{}", index + 1);
        let mut arguments = vec!["floor".to_owned(), format!("{name}.seg"), address.clone()];
        if index == 0 {
            arguments.extend_from_slice(&addresses[1..]);
        }
        processes.push(Process::start(&program, name, dir, &arguments)?);
    }
    let listens =
        |address| TcpStream::connect(address).map(drop).map_err(|error| error.to_string());
    let all_listen = async || addresses.iter().try_for_each(listens);
    wait_ready(System::Floor, &mut processes, all_listen).await?;
    addresses.truncate(1);
    Ok(Nodes { processes, addresses })
}

/// Runs a node until it is killed.
pub fn serve(args: &FloorArgs) -> io::Result<()> {
    let mut log = File::create(&args.log)?;
    for _ in 0..LOG_BYTES / CHUNK_BYTES as u64 {
        log.write_all(&vec![0; CHUNK_BYTES])?;
    }
    log.sync_all()?;
    let node = &Node { log, followers: &args.followers, state: Mutex::default() };
    let listener = TcpListener::bind(&args.address)?;
    std::thread::scope(|threads| {
        loop {
            let (stream, _) = listener.accept()?;
            // The client sees a failure as a closed connection.
            threads.spawn(move || {
                node.serve_connection(&stream).inspect_err(|error| eprintln!("{error}"))
            });
        }
    })
}

struct Node<'a> {
    log: File,
    followers: &'a [String],
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    position: u64,
    /// The values by request target.
    values: HashMap<String, Vec<u8>>,
    /// The connection to each follower, and whether its response to the last put is outstanding.
    followers: Vec<(TcpStream, bool)>,
}

impl Node<'_> {
    fn serve_connection(&self, mut stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut reader = BufReader::new(stream);
        while let Some((header, body)) = read_request(&mut reader)? {
            let target = header.split(' ').nth(1).unwrap_or_default();
            if header.starts_with("PUT ") {
                self.make_durable(&[header.as_bytes(), &body].concat())?;
                self.state().values.insert(target.to_owned(), body);
                stream.write_all(PUT_RESPONSE)?;
                continue;
            }
            let found = self.state().values.get(target).cloned();
            let status = if found.is_some() { "200 OK" } else { "404 Not Found" };
            let value = found.unwrap_or_default();
            let header = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n", value.len());
            stream.write_all(&[header.as_bytes(), &value].concat())?;
        }
        Ok(())
    }

    fn make_durable(&self, request: &[u8]) -> io::Result<()> {
        let state = &mut *self.state();
        for address in &self.followers[state.followers.len()..] {
            let follower = TcpStream::connect(address)?;
            follower.set_nodelay(true)?;
            state.followers.push((follower, false));
        }
        for (follower, is_pending) in &mut state.followers {
            await_response(follower, is_pending)?;
            follower.write_all(request)?;
            *is_pending = true;
        }
        if state.position + request.len() as u64 > LOG_BYTES {
            state.position = 0;
        }
        self.log.write_all_at(request, state.position)?;
        self.log.sync_data()?;
        state.position += request.len() as u64;
        let mut quorum = state.followers.iter_mut().take(self.followers.len().div_ceil(2));
        quorum.try_for_each(|(follower, is_pending)| await_response(follower, is_pending))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn await_response(follower: &mut TcpStream, is_pending: &mut bool) -> io::Result<()> {
    match std::mem::take(is_pending) {
        true => follower.read_exact(&mut [0; PUT_RESPONSE.len()]),
        false => Ok(()),
    }
}

/// Reads the header and body of a request from the benchmark's client. Returns `None` at EOF.
fn read_request(reader: &mut impl BufRead) -> io::Result<Option<(String, Vec<u8>)>> {
    let mut header = String::new();
    while !header.ends_with("\r\n\r\n") {
        if reader.read_line(&mut header)? == 0 {
            return Ok(None);
        }
    }
    let content_length = header.lines().find_map(|line| line.strip_prefix("Content-Length: "));
    let mut body = vec![0; content_length.map_or(Ok(0), str::parse).map_err(io::Error::other)?];
    reader.read_exact(&mut body)?;
    Ok(Some((header, body)))
}
