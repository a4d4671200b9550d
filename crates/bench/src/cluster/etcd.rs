//! An etcd cluster, run from the `etcd` binary in `PATH` with default settings except for the quota.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::ValueEnum;
use tokio::time::timeout;

use super::args::System;
use super::conure::Nodes;
use super::error::ClusterError;
use super::grpc::{Connection, SCHEME};
use super::process::{Process, free_ports, wait_ready};
use super::slow_link;

/// The timeout of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The backend quota. etcd refuses writes beyond it, and the default is only 2 GiB.
const QUOTA_BYTES: u64 = 64 << 30;

/// The value of `--vs` in a benchmark that compares only with etcd.
#[derive(Clone, Copy, ValueEnum)]
pub enum Peer {
    /// etcd, run from the binary in PATH
    Etcd,
}

/// Returns the systems to measure, ConureDB first.
pub fn systems(peer: Option<Peer>) -> Vec<System> {
    [System::Conure].into_iter().chain(peer.map(|Peer::Etcd| System::Etcd)).collect()
}

/// Starts a cluster of `count` nodes with this round-trip time between them.
pub async fn start(count: usize, dir: &Path, round_trip: Duration) -> Result<Nodes, ClusterError> {
    let program = program()?;
    let ports = free_ports(2 * count)?;
    let (peer_ports, client_ports) = ports.split_at(count);
    let advertised = peer_ports.iter().map(|port| slow_link::advertised_port(*port, round_trip));
    let advertised: Vec<u16> = advertised.collect::<Result<_, _>>()?;
    let mut processes = Vec::new();
    for (index, (peer, client)) in peer_ports.iter().zip(client_ports).enumerate() {
        let arguments = flags(index, dir, (*peer, *client), &advertised, "new");
        processes.push(Process::start(&program, name(index), dir, &arguments)?);
    }
    let mut addresses: Vec<String> =
        client_ports.iter().map(|port| format!("{SCHEME}127.0.0.1:{port}")).collect();
    wait_ready(System::Etcd, &mut processes, async || leader_first(&mut addresses).await).await?;
    Ok(Nodes { processes, addresses })
}

pub fn name(index: usize) -> String {
    format!("etcd{}", index + 1)
}

pub fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

/// Returns the flags of a member. `advertised` has the peer port of each member, and `state` is `new` or `existing`.
pub fn flags(
    index: usize,
    dir: &Path,
    (peer, client): (u16, u16),
    advertised: &[u16],
    state: &str,
) -> Vec<String> {
    let members = advertised
        .iter()
        .enumerate()
        .map(|(index, port)| format!("{}={}", name(index), url(*port)));
    [
        ("name", name(index)),
        ("data-dir", dir.join(name(index)).display().to_string()),
        ("listen-peer-urls", url(peer)),
        ("initial-advertise-peer-urls", url(advertised[index])),
        ("listen-client-urls", url(client)),
        ("advertise-client-urls", url(client)),
        ("initial-cluster", Vec::from_iter(members).join(",")),
        ("initial-cluster-state", state.to_owned()),
        ("quota-backend-bytes", QUOTA_BYTES.to_string()),
        ("logger", "zap".to_owned()),
        ("log-level", "warn".to_owned()),
    ]
    .map(|(flag, value)| format!("--{flag}={value}"))
    .into()
}

/// Moves the leader's address to the front. Fails unless all nodes respond and know a leader.
pub async fn leader_first(addresses: &mut [String]) -> Result<(), String> {
    let mut leader = None;
    for (index, address) in addresses.iter().enumerate() {
        let request = async { Connection::open(address).await?.status().await };
        let response = timeout(STATUS_TIMEOUT, request).await;
        let response =
            response.map_err(|_| format!("the status request to {address} timed out"))?;
        let status = response.map_err(|error| error.to_string())?;
        match (status.header, status.leader) {
            (_, 0) => return Err(format!("{address} has no leader")),
            (Some(header), leader_id) if header.member_id == leader_id => leader = Some(index),
            _ => {}
        }
    }
    addresses.swap(0, leader.ok_or("none of the nodes is the leader")?);
    Ok(())
}

/// Returns the version of the `etcd` binary, if etcd is among `systems`.
pub fn version(systems: &[System]) -> Result<Option<String>, ClusterError> {
    if !systems.contains(&System::Etcd) {
        return Ok(None);
    }
    let output = Command::new(program()?).arg("--version").output();
    let output = output.map_err(ClusterError::io("run `etcd --version`"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    Ok(Some(version.unwrap_or("unknown").to_owned()))
}

pub fn program() -> Result<PathBuf, ClusterError> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|dir| dir.join("etcd")).find(|it| it.is_file());
    found.ok_or(ClusterError::NotInstalled {
        program: "etcd in PATH",
        remedy: "install it (`export PATH=$(tests/conformance/etcd.sh):$PATH`), or omit --vs",
    })
}
