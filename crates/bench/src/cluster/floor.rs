//! About the least that a durable put of one client takes on this machine: nodes that do nothing but its messages and flushes.
//!
//! The leader passes a request on as it came, and each node writes it over zeros and syncs. The answer leaves when the leader and
//! the first followers, a majority, have done so. One thread does all of it, and blocks. There is no consensus, no checksum and no tree;
//! values stay in memory, so that the benchmark can check them.
//!
//! Left out: the majority is always the same, where Raft takes the fastest one. So this is no strict bound.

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

/// A node's log, which begins again at its end. It is written as a node's segments are, a piece of zeros at a time.
const LOG_BYTES: u64 = 16 << 20;
const PIECE_BYTES: usize = 256 << 10;

/// The whole answer to a put.
const STORED: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";

#[derive(Args)]
pub struct FloorArgs {
    log: PathBuf,
    address: String,
    followers: Vec<String>,
}

/// Starts so many nodes. Clients ask the leader alone.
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
    let listens = |address| TcpStream::connect(address).map(drop).map_err(|why| why.to_string());
    let all_listen = async || addresses.iter().try_for_each(listens);
    wait_ready(System::Floor, &mut processes, all_listen).await?;
    addresses.truncate(1);
    Ok(Nodes { processes, addresses })
}

/// Runs a node until it is killed.
pub fn serve(args: &FloorArgs) -> io::Result<()> {
    let mut log = File::create(&args.log)?;
    for _ in 0..LOG_BYTES / PIECE_BYTES as u64 {
        log.write_all(&vec![0; PIECE_BYTES])?;
    }
    log.sync_all()?;
    let node = &Node { log, followers: &args.followers, state: Mutex::default() };
    let listener = TcpListener::bind(&args.address)?;
    std::thread::scope(|threads| {
        loop {
            let (stream, _) = listener.accept()?;
            // Its client learns of a failure by the end of the connection.
            threads.spawn(move || node.converse(&stream).inspect_err(|why| eprintln!("{why}")));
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
    /// By the target of their requests.
    values: HashMap<String, Vec<u8>>,
    /// Each with whether it still owes the answer to the last put.
    followers: Vec<(TcpStream, bool)>,
}

impl Node<'_> {
    fn converse(&self, mut stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut reader = BufReader::new(stream);
        while let Some((head, body)) = read_request(&mut reader)? {
            let target = head.split(' ').nth(1).unwrap_or_default();
            if head.starts_with("PUT ") {
                self.make_durable(&[head.as_bytes(), &body].concat())?;
                self.state().values.insert(target.to_owned(), body);
                stream.write_all(STORED)?;
                continue;
            }
            let found = self.state().values.get(target).cloned();
            let status = if found.is_some() { "200 OK" } else { "404 Not Found" };
            let value = found.unwrap_or_default();
            let head = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n", value.len());
            stream.write_all(&[head.as_bytes(), &value].concat())?;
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
        for (follower, owes) in &mut state.followers {
            await_answer(follower, owes)?;
            follower.write_all(request)?;
            *owes = true;
        }
        if state.position + request.len() as u64 > LOG_BYTES {
            state.position = 0;
        }
        self.log.write_all_at(request, state.position)?;
        self.log.sync_data()?;
        state.position += request.len() as u64;
        let mut needed = state.followers.iter_mut().take(self.followers.len().div_ceil(2));
        needed.try_for_each(|(follower, owes)| await_answer(follower, owes))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn await_answer(follower: &mut TcpStream, owes: &mut bool) -> io::Result<()> {
    match std::mem::take(owes) {
        true => follower.read_exact(&mut [0; STORED.len()]),
        false => Ok(()),
    }
}

/// The head and the body of a request as the benchmark's client writes it; `None` when that has left.
fn read_request(reader: &mut impl BufRead) -> io::Result<Option<(String, Vec<u8>)>> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Ok(None);
        }
    }
    let announced = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));
    let mut body = vec![0; announced.map_or(Ok(0), str::parse).map_err(io::Error::other)?];
    reader.read_exact(&mut body)?;
    Ok(Some((head, body)))
}
