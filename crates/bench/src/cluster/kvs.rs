//! Nodes of an eventually consistent store: `conure-db kvs`, each with its configuration file.

use std::fs;
use std::path::Path;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::args::System;
use super::conure::{Nodes, get_json, program};
use super::error::ClusterError;
use super::process::{POLL_INTERVAL, Process, START_TIMEOUT, free_ports, wait_ready};

/// Starts `count` nodes. The first has no seeds, and is the seed of the others.
pub async fn start(count: usize, dir: &Path) -> Result<Nodes, ClusterError> {
    let ports = free_ports(count)?;
    let addresses: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let mut processes = Vec::new();
    for (index, port) in ports.iter().enumerate() {
        let name = format!("kvs{}", index + 1);
        processes.push(start_node(&name, dir, *port, &addresses[..index.min(1)])?);
    }
    let all_ready = async || {
        for address in &addresses {
            let health = get_json(address, "/health").await.map_err(|error| error.to_string())?;
            if health["member_count"] != count || health["mode"] != "normal" {
                return Err(format!("{address}: {health}"));
            }
        }
        Ok(())
    };
    wait_ready(System::Kvs, &mut processes, all_ready).await?;
    Ok(Nodes { processes, addresses })
}

/// Starts or restarts a node.
pub fn start_node(
    name: &str,
    dir: &Path,
    port: u16,
    seeds: &[String],
) -> Result<Process, ClusterError> {
    let file = dir.join(format!("{name}.yaml"));
    let text = format!("node_id: {name:?}\nport: {port}\nlog_level: warn\nseed_nodes: {seeds:?}\n");
    fs::write(&file, text).map_err(ClusterError::io("write a node's configuration"))?;
    Process::start(&program()?, name.into(), dir, &[Path::new("kvs"), &file])
}

/// Returns the digest of a node's data, or null while the node does not answer for the store.
async fn digest_of_member(address: &str) -> Value {
    let health = get_json(address, "/health").await.unwrap_or_default();
    if health["mode"] != "normal" || health["status"] != "ok" {
        return Value::Null;
    }
    get_json(address, "/members/digest").await.unwrap_or_default()
}

/// Waits until all nodes have the same data and serve it. A new node has the data before it becomes a member.
pub async fn wait_until_equal(addresses: &[String]) -> Result<(), ClusterError> {
    let started = Instant::now();
    loop {
        let mut digests: Vec<Value> = Vec::new();
        for address in addresses {
            digests.push(digest_of_member(address).await);
        }
        if !digests[0].is_null() && digests.iter().all(|digest| *digest == digests[0]) {
            return Ok(());
        }
        if started.elapsed() > START_TIMEOUT {
            let (system, waited) = (System::Kvs, START_TIMEOUT);
            let reason = format!("the nodes have not converged; their digests are {digests:?}");
            return Err(ClusterError::NotReady { system, waited, reason, log_tail: String::new() });
        }
        sleep(POLL_INTERVAL).await;
    }
}
