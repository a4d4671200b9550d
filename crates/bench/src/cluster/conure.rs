//! A ConureDB cluster: `conure-db` processes found beside this executable, or nodes that run already.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::args::{System, Via};
use super::error::{ClientError, ClusterError};
use super::http::HttpClient;
use super::process::{Process, free_ports, wait_ready};
use super::{etcd, grpc, guarded};

/// What runs, and where it answers: the leader first.
pub struct Nodes {
    pub processes: Vec<Process>,
    pub addresses: Vec<String>,
}

/// Starts a cluster of `count` nodes, with these settings beside the defaults, for clients that ask them `via` this.
pub async fn start(
    count: usize,
    dir: &Path,
    via: Via,
    settings: &[&str],
) -> Result<Nodes, ClusterError> {
    start_program(&program()?, count, dir, via, settings).await
}

/// The same with this build of `conure-db`.
pub async fn start_program(
    program: &Path,
    count: usize,
    dir: &Path,
    via: Via,
    settings: &[&str],
) -> Result<Nodes, ClusterError> {
    let ports = free_ports(4 * count)?;
    let [raft_ports, http_ports, https_ports, etcd_ports] =
        std::array::from_fn(|kind| &ports[kind * count..][..count]);
    let names: Vec<String> = (1..=count).map(|number| format!("node{number}")).collect();
    let has_tls = via == Via::Https;
    let certificates = has_tls.then(|| guarded::certificates(&names, dir)).transpose()?;
    let mut processes = Vec::new();
    for (index, (raft, http)) in raft_ports.iter().zip(http_ports).enumerate() {
        let seed = format!("127.0.0.1:{}", http_ports[0]);
        let seed = (index > 0).then_some(&*seed);
        let name = names[index].clone();
        let mut more = vec![format!("--etcd-addr=127.0.0.1:{}", etcd_ports[index])];
        more.extend(settings.iter().map(|setting| format!("--set={setting}")));
        if let Some(made) = &certificates {
            let (host, port) = (guarded::HOST, https_ports[index]);
            more.push(format!("--tls-dir={}", made.join(&name).display()));
            more.push(format!("--https-addr={host}:{port}"));
        }
        processes.push(start_node(program, name, dir, (*raft, *http), seed, more)?);
    }
    let addresses: Vec<String> =
        http_ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    wait_ready(System::Conure, &mut processes, async || all_ready(&addresses).await).await?;
    let addresses = leader_first(addresses).await?;
    let served = |scheme: &str, ports: &[u16]| {
        let at = |address: &String| {
            let at = http_ports.iter().position(|port| address.ends_with(&format!(":{port}")));
            format!("{scheme}127.0.0.1:{}", ports[at.unwrap_or_default()])
        };
        addresses.iter().map(at).collect()
    };
    let mut addresses: Vec<String> = match via {
        Via::Http => addresses,
        Via::Https => served("https://", https_ports),
        Via::Grpc => served(grpc::SCHEME, etcd_ports),
    };
    if via == Via::Grpc {
        let look = async || etcd::leader_first(&mut addresses).await;
        wait_ready(System::Conure, &mut processes, look).await?;
    }
    Ok(Nodes { addresses, processes })
}

/// Starts another node, which joins those at `seed`; says where it answers.
pub fn start_another(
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
    more: Vec<String>,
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
    arguments.extend(more);
    arguments.extend(seed.map(|seed| format!("--seeds=http://{seed}")));
    Process::start(program, name, dir, &arguments)
}

/// Takes nodes that run already.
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
    let own = std::env::current_exe().map_err(ClusterError::io("find this executable"))?;
    let program = own.with_file_name("conure-db");
    match program.is_file() {
        true => Ok(program),
        false => Err(ClusterError::NotInstalled {
            program: "conure-db beside conure-bench",
            remedy: "build both: `cargo build --release -p conuredb -p conure-bench`",
        }),
    }
}

pub async fn page(address: &str, target: &str) -> Result<Value, ClientError> {
    let mut client = HttpClient::connect(address).await?;
    let answer = client.page(target).await?;
    match serde_json::from_slice(&answer.body) {
        Ok(document) if answer.status == 200 => Ok(document),
        _ => Err(ClientError::Refused {
            address: address.to_owned(),
            status: answer.status,
            said: String::from_utf8_lossy(&answer.body).into_owned(),
        }),
    }
}

/// Every node knows every other as a voter, and is ready.
async fn all_ready(addresses: &[String]) -> Result<(), String> {
    for address in addresses {
        let config = page(address, "/raft/config").await.map_err(|error| error.to_string())?;
        let servers = config["servers"].as_array().map_or(&[][..], Vec::as_slice);
        let voters = servers.iter().filter(|server| server["suffrage"] == "voter").count();
        if voters < addresses.len() {
            return Err(format!("{address} knows of {voters} voters"));
        }
        let mut client = HttpClient::connect(address).await.map_err(|error| error.to_string())?;
        let ready = client.page("/readyz").await.map_err(|error| error.to_string())?;
        if ready.status != 200 {
            return Err(format!("{address}: {}", String::from_utf8_lossy(&ready.body)));
        }
    }
    Ok(())
}

/// The same nodes, the one that leads in front.
async fn leader_first(mut addresses: Vec<String>) -> Result<Vec<String>, ClusterError> {
    let mut why = "none of them leads".to_owned();
    for (index, address) in addresses.iter().enumerate() {
        match page(address, "/status").await {
            Ok(status) if status["is_leader"] == true => {
                addresses.swap(0, index);
                return Ok(addresses);
            }
            Ok(_) => {}
            Err(error) => why = error.to_string(),
        }
    }
    Err(no_leader(format!("no leader among {}: {why}", addresses.join(", "))))
}

/// Nodes that should be there already cannot be measured.
fn no_leader(what: String) -> ClusterError {
    let (system, waited) = (System::Conure, std::time::Duration::ZERO);
    ClusterError::NotReady { system, waited, what, said: String::new() }
}
