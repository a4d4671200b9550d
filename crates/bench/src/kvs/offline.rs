//! Measurements with unreachable nodes, which are paused or are offline while keys are deleted.

use std::path::Path;

use rustix::process::Signal;
use tokio::time::Instant;

use super::{ResultTable, put, request_error, run_concurrently};
use crate::cluster::conure::{Nodes, get_json};
use crate::cluster::error::ClusterError;
use crate::cluster::http::HttpClient;
use crate::cluster::kvs::{start_node, wait_until_equal};
use crate::cluster::process::{Process, free_ports};

/// The number of writes per phase. `PHASES` phases run with the other nodes running, and as many with them paused.
const WRITES_PER_PHASE: usize = 300;
const PHASES: usize = 6;

/// The number of keys that are deleted while a node is offline, and the number of writes that follow. Together they
/// exceed the history that a node keeps for its peers, so that the returning node can find the deletions only by
/// comparing all keys.
const DELETED_KEYS: usize = 100_000;
const LATER_WRITES: usize = 70_000;

/// Measures one client's write latency at the first node, with the other nodes running and paused.
pub async fn measure_paused_peers(
    nodes: &Nodes,
    results: &mut ResultTable,
) -> Result<(), ClusterError> {
    let mut client = HttpClient::connect(&nodes.addresses[0]).await.map_err(request_error)?;
    let mut latencies = [Vec::new(), Vec::new()];
    for phase in 0..2 * PHASES {
        let are_stopped = phase % 2 == 1;
        let signal = if are_stopped { Signal::STOP } else { Signal::CONT };
        nodes.processes[1..].iter().try_for_each(|process| process.signal(signal))?;
        for number in 0..WRITES_PER_PHASE {
            let started = Instant::now();
            put(&mut client, format_args!("alone/{number}")).await.map_err(request_error)?;
            latencies[usize::from(are_stopped)].push(started.elapsed().as_secs_f64() * 1e3);
        }
    }
    nodes.processes[1..].iter().try_for_each(|process| process.signal(Signal::CONT))?;
    let [running, stopped] = latencies;
    results.add_latencies("one client", &running);
    results.add_latencies("one client, both peers paused", &stopped);
    Ok(())
}

/// Measures the convergence of a node that was offline while keys were deleted, after further writes have trimmed the
/// deletions from the history.
pub async fn measure_missed_deletions(
    nodes: &Nodes,
    dir: &Path,
    results: &mut ResultTable,
) -> Result<(), ClusterError> {
    let port = free_ports(1)?[0];
    let address = format!("127.0.0.1:{port}");
    let start = || start_node("away", dir, port, &nodes.addresses[..1]);
    let all: Vec<String> = nodes.addresses.iter().chain([&address]).cloned().collect();
    run_concurrently(nodes, DELETED_KEYS, async |client, number| {
        put(client, format_args!("gone/{number}")).await.map(drop)
    })
    .await?;
    let node: Process = start()?;
    wait_until_equal(&all).await?;
    drop(node);
    run_concurrently(nodes, DELETED_KEYS, async |client, number| {
        client.send("DELETE", &format!("/kv/gone/{number}"), &[]).await.map(drop)
    })
    .await?;
    run_concurrently(nodes, LATER_WRITES, async |client, number| {
        put(client, format_args!("since/{}", number % 1_000)).await.map(drop)
    })
    .await?;
    let (_node, started) = (start()?, Instant::now());
    wait_until_equal(&all).await?;
    let elapsed = started.elapsed().as_secs_f64();
    results.add(&format!("convergence after missing {DELETED_KEYS} deletions"), "s", elapsed);
    let mut resurrected = 0;
    for address in &all {
        let found = get_json(address, "/kv?prefix=gone/&limit=1000&keys_only=true").await;
        let found = found.map_err(request_error)?;
        resurrected += found["items"].as_array().map_or(0, Vec::len);
    }
    results.add("resurrected keys", "keys", resurrected as f64);
    Ok(())
}
