//! A ConureDB cluster: either `conure-db` processes from the directory of this executable, or nodes that are already
//! running.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use super::args::{System, Via};
use super::error::{ClientError, ClusterError};
use super::http::HttpClient;
use super::process::{Process, free_ports, wait_ready};
use super::{etcd, grpc, security, slow_link};

/// The processes of a cluster and their client addresses, the leader's address first.
pub struct Nodes {
    pub processes: Vec<Process>,
    pub addresses: Vec<String>,
}

/// Starts a cluster of `count` nodes with the given non-default settings, for clients that use the protocol `via`.
pub async fn start(
    count: usize,
    dir: &Path,
    via: Via,
    settings: &[&str],
) -> Result<Nodes, ClusterError> {
    start_program(&program()?, count, dir, via, settings, Duration::ZERO).await
}

/// Starts a cluster like `start`, with the given `conure-db` binary and round-trip time between its nodes.
pub async fn start_program(
    program: &Path,
    count: usize,
    dir: &Path,
    via: Via,
    settings: &[&str],
    round_trip: Duration,
) -> Result<Nodes, ClusterError> {
    let ports = free_ports(4 * count)?;
    let [raft_ports, http_ports, https_ports, etcd_ports] =
        std::array::from_fn(|kind| &ports[kind * count..][..count]);
    let names: Vec<String> = (1..=count).map(|number| format!("node{number}")).collect();
    let has_tls = via == Via::Https;
    let certificates = has_tls.then(|| security::create_certificates(&names, dir)).transpose()?;
    let mut processes = Vec::new();
    for (index, (raft, http)) in raft_ports.iter().zip(http_ports).enumerate() {
        let seed = format!("127.0.0.1:{}", http_ports[0]);
        let seed = (index > 0).then_some(&*seed);
        let name = names[index].clone();
        let mut extra_flags = vec![format!("--etcd-addr=127.0.0.1:{}", etcd_ports[index])];
        let advertised = slow_link::advertised_port(*raft, round_trip)?;
        extra_flags.push(format!("--raft-advertise-addr=127.0.0.1:{advertised}"));
        extra_flags.extend(settings.iter().map(|setting| format!("--set={setting}")));
        if let Some(certs_dir) = &certificates {
            let (host, port) = (security::HOST, https_ports[index]);
            extra_flags.push(format!("--tls-dir={}", certs_dir.join(&name).display()));
            extra_flags.push(format!("--https-addr={host}:{port}"));
        }
        processes.push(start_node(program, name, dir, (*raft, *http), seed, extra_flags)?);
    }
    let addresses: Vec<String> =
        http_ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    wait_ready(System::Conure, &mut processes, async || all_ready(&addresses).await).await?;
    let addresses = leader_first(addresses).await?;
    let with_ports = |scheme: &str, ports: &[u16]| {
        let to_address = |address: &String| {
            let position =
                http_ports.iter().position(|port| address.ends_with(&format!(":{port}")));
            format!("{scheme}127.0.0.1:{}", ports[position.unwrap_or_default()])
        };
        addresses.iter().map(to_address).collect()
    };
    let mut addresses: Vec<String> = match via {
        Via::Http => addresses,
        Via::Https => with_ports("https://", https_ports),
        Via::Grpc => with_ports(grpc::SCHEME, etcd_ports),
    };
    if via == Via::Grpc {
        let probe = async || etcd::leader_first(&mut addresses).await;
        wait_ready(System::Conure, &mut processes, probe).await?;
    }
    Ok(Nodes { addresses, processes })
}

/// Starts an additional node that joins through `seed`. Returns it with its HTTP address.
pub fn start_joining_node(
    name: &str,
    dir: &Path,
    seed: &str,
) -> Result<(Process, String), ClusterError> {
    let ports = free_ports(2)?;
    let node =
        start_node(&program()?, name.into(), dir, (ports[0], ports[1]), Some(seed), Vec::new())?;
    Ok((node, format!("127.0.0.1:{}", ports[1])))
}

fn start_node(
    program: &Path,
    name: String,
    dir: &Path,
    (raft, http): (u16, u16),
    seed: Option<&str>,
    extra_flags: Vec<String>,
) -> Result<Process, ClusterError> {
    let mut arguments: Vec<String> = [
        ("node-id", name.clone()),
        ("data-dir", dir.join(&name).display().to_string()),
        ("raft-addr", format!("127.0.0.1:{raft}")),
        ("http-addr", format!("127.0.0.1:{http}")),
        ("log-level", "warn".to_owned()),
    ]
    .map(|(flag, value)| format!("--{flag}={value}"))
    .into();
    arguments.extend(extra_flags);
    arguments.extend(seed.map(|seed| format!("--seeds=http://{seed}")));
    Process::start(program, name, dir, &arguments)
}

/// Attaches to nodes that are already running.
pub async fn attach(urls: &[String], via: Via) -> Result<Nodes, ClusterError> {
    let address = |url: &String| {
        let rest = url.trim_start_matches(grpc::SCHEME).trim_start_matches("http://");
        rest.trim_end_matches('/').to_owned()
    };
    let mut addresses: Vec<String> = urls.iter().map(address).collect();
    if via == Via::Grpc {
        addresses.iter_mut().for_each(|address| address.insert_str(0, grpc::SCHEME));
        etcd::leader_first(&mut addresses).await.map_err(no_leader)?;
    } else {
        addresses = leader_first(addresses).await?;
    }
    Ok(Nodes { addresses, processes: Vec::new() })
}

pub fn program() -> Result<PathBuf, ClusterError> {
    let current_exe = std::env::current_exe().map_err(ClusterError::io("find this executable"))?;
    let program = current_exe.with_file_name("conure-db");
    match program.is_file() {
        true => Ok(program),
        false => Err(ClusterError::NotInstalled {
            program: "conure-db in the directory of conure-bench",
            remedy: "build both with `cargo build --release -p conuredb -p conure-bench`",
        }),
    }
}

pub async fn get_json(address: &str, target: &str) -> Result<Value, ClientError> {
    let mut client = HttpClient::connect(address).await?;
    let response = client.fetch(target).await?;
    match serde_json::from_slice(&response.body) {
        Ok(document) if response.status == 200 => Ok(document),
        _ => Err(ClientError::UnexpectedResponse {
            address: address.to_owned(),
            status: response.status,
            body: String::from_utf8_lossy(&response.body).into_owned(),
        }),
    }
}

/// Checks that every node is ready and sees all nodes as voters.
async fn all_ready(addresses: &[String]) -> Result<(), String> {
    for address in addresses {
        let config = get_json(address, "/raft/config").await.map_err(|error| error.to_string())?;
        let servers = config["servers"].as_array().map_or(&[][..], Vec::as_slice);
        let voters = servers.iter().filter(|server| server["suffrage"] == "voter").count();
        if voters < addresses.len() {
            return Err(format!("{address} reports only {voters} voters"));
        }
        let mut client = HttpClient::connect(address).await.map_err(|error| error.to_string())?;
        let ready = client.fetch("/readyz").await.map_err(|error| error.to_string())?;
        if ready.status != 200 {
            return Err(format!("{address}: {}", String::from_utf8_lossy(&ready.body)));
        }
    }
    Ok(())
}

/// Moves the leader's address to the front.
async fn leader_first(mut addresses: Vec<String>) -> Result<Vec<String>, ClusterError> {
    let mut cause = "all are followers or candidates".to_owned();
    for (index, address) in addresses.iter().enumerate() {
        match get_json(address, "/status").await {
            Ok(status) if status["is_leader"] == true => {
                addresses.swap(0, index);
                return Ok(addresses);
            }
            Ok(_) => {}
            Err(error) => cause = error.to_string(),
        }
    }
    Err(no_leader(format!("no leader among {}: {cause}", addresses.join(", "))))
}

/// Returns the error for running nodes among which no leader was found.
fn no_leader(reason: String) -> ClusterError {
    let (system, waited) = (System::Conure, Duration::ZERO);
    ClusterError::NotReady { system, waited, reason, log_tail: String::new() }
}
