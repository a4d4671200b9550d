//! Measurements with an additional node, which joins without data, is offline while a few keys change, and restarts
//! from an old copy of its data.

use std::cell::Cell;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use tokio::time::{Instant, sleep};

use super::{ResultTable, loaded_key, put, request_error};
use crate::cluster::conure::{Nodes, get_json};
use crate::cluster::error::ClusterError;
use crate::cluster::http::HttpClient;
use crate::cluster::kvs::{start_node, wait_until_equal};
use crate::cluster::process::{POLL_INTERVAL, Process, free_ports};

const NAME: &str = "late";

/// The duration of the baseline measurement before the node joins.
const BASELINE_DURATION: Duration = Duration::from_secs(5);

/// The number of keys that change while the node is offline.
const CHANGED_KEYS: usize = 10;

/// The number of the node's own writes that are missing from its old copy.
const LOST_WRITES: usize = 1_000;

/// An upper bound for the HTTP headers of a request and its response.
const HTTP_HEADER_BYTES: f64 = 512.0;

/// The additional node and the nodes that it joins.
struct ExtraNode<'a> {
    dir: &'a Path,
    port: u16,
    others: &'a [String],
    /// The addresses of the other nodes, followed by this node's.
    all: Vec<String>,
}

pub async fn measure(
    nodes: &Nodes,
    keys: u32,
    dir: &Path,
    results: &mut ResultTable,
) -> Result<(), ClusterError> {
    let (port, others) = (free_ports(1)?[0], &nodes.addresses[..]);
    let all = others.iter().cloned().chain([format!("127.0.0.1:{port}")]).collect();
    let extra = ExtraNode { dir, port, others, all };
    extra.measure_join(keys, results).await?;
    extra.measure_catch_up(results).await?;
    extra.measure_restore(results).await
}

impl ExtraNode<'_> {
    fn address(&self) -> &str {
        &self.all[self.others.len()]
    }

    /// Starts the node, and waits until it accepts writes.
    async fn start(&self) -> Result<Process, ClusterError> {
        let mut node = start_node(NAME, self.dir, self.port, &self.others[..1])?;
        while get_json(self.address(), "/health").await.map_or(true, |it| it["mode"] != "normal") {
            node.ensure_running()?;
            sleep(POLL_INTERVAL).await;
        }
        Ok(node)
    }

    /// Measures the initial sync of all keys while a client writes at another node.
    async fn measure_join(&self, keys: u32, results: &mut ResultTable) -> Result<(), ClusterError> {
        let (before, ()) = self.run_with_writes(sleep(BASELINE_DURATION)).await?;
        let started = Instant::now();
        let (during, node) = self.run_with_writes(self.start()).await?;
        let _node = node?;
        results.add(&format!("join, {keys} keys"), "s", started.elapsed().as_secs_f64());
        results.add_latencies("writes at another node, before the join", &before);
        results.add_latencies("writes at another node, during the join", &during);
        wait_until_equal(&self.all).await
    }

    /// Runs `task` while one client writes. Returns the write latencies in milliseconds and the result of `task`.
    async fn run_with_writes<T>(
        &self,
        task: impl Future<Output = T>,
    ) -> Result<(Vec<f64>, T), ClusterError> {
        let is_done = Cell::new(false);
        let writing = async {
            let (mut client, mut latencies) =
                (HttpClient::connect(&self.others[1]).await?, Vec::new());
            while !is_done.get() {
                let started = Instant::now();
                put(&mut client, format_args!("beside/{}", latencies.len() % 1_000)).await?;
                latencies.push(started.elapsed().as_secs_f64() * 1e3);
            }
            Ok(latencies)
        };
        let working = async {
            let output = task.await;
            is_done.set(true);
            output
        };
        let (latencies, output) = tokio::join!(writing, working);
        Ok((latencies.map_err(request_error)?, output))
    }

    async fn measure_catch_up(&self, results: &mut ResultTable) -> Result<(), ClusterError> {
        let mut client = HttpClient::connect(&self.others[0]).await.map_err(request_error)?;
        for number in 0..CHANGED_KEYS {
            put(&mut client, loaded_key(number)).await.map_err(request_error)?;
        }
        wait_until_equal(self.others).await?;
        let (before, started) = (traffic_bytes(self.others).await?, Instant::now());
        let _node = self.start().await?;
        wait_until_equal(&self.all).await?;
        let elapsed = started.elapsed().as_secs_f64();
        let traffic = traffic_bytes(&self.all).await? - before;
        results.add(&format!("convergence of {CHANGED_KEYS} changed keys"), "s", elapsed);
        let label = format!("peer traffic for {CHANGED_KEYS} changed keys");
        results.add(&label, "KiB", traffic / 1024.0);
        Ok(())
    }

    async fn measure_restore(&self, results: &mut ResultTable) -> Result<(), ClusterError> {
        let (data, copy) = (self.dir.join("data").join(NAME), self.dir.join("copy"));
        copy_directory(&data, &copy).map_err(ClusterError::io("copy a node's directory"))?;
        let node = self.start().await?;
        let mut client = HttpClient::connect(self.address()).await.map_err(request_error)?;
        for number in 0..LOST_WRITES {
            put(&mut client, format_args!("lost/{number}")).await.map_err(request_error)?;
        }
        wait_until_equal(&self.all).await?;
        drop((client, node));
        let restored = fs::remove_dir_all(&data).and_then(|()| fs::rename(&copy, &data));
        restored.map_err(ClusterError::io("restore a node's directory"))?;
        let started = Instant::now();
        let _node = self.start().await?;
        wait_until_equal(&self.all).await?;
        let label = format!("convergence of a restored copy missing {LOST_WRITES} local writes");
        results.add(&label, "s", started.elapsed().as_secs_f64());
        Ok(())
    }
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    let status = Command::new("cp").arg("--archive").args([from, to]).status()?;
    status.success().ok_or_else(|| io::Error::other(format!("cp: {status}")))
}

/// Returns the bytes of peer requests, responses and their HTTP headers since these nodes started, including
/// heartbeats.
async fn traffic_bytes(addresses: &[String]) -> Result<f64, ClusterError> {
    const COUNTERS: [(&str, f64); 3] = [
        ("conuredb_replica_sent_bytes_total ", 1.0),
        ("conuredb_replica_received_bytes_total ", 1.0),
        (
            r#"conuredb_http_requests_total{route="members",method="POST",status="200"} "#,
            HTTP_HEADER_BYTES,
        ),
    ];
    let mut sum = 0.0;
    for address in addresses {
        let mut client = HttpClient::connect(address).await.map_err(request_error)?;
        let metrics = client.fetch("/metrics").await.map_err(request_error)?;
        let text = String::from_utf8_lossy(&metrics.body);
        for (name, bytes) in COUNTERS {
            let count = text.lines().find_map(|line| line.strip_prefix(name)?.parse::<f64>().ok());
            sum += bytes * count.unwrap_or_default();
        }
    }
    Ok(sum)
}
