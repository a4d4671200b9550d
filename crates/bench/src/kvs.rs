//! `conure-bench kvs`: the convergence time of an eventually consistent store, and its cost.
//!
//! | measurement | scenario |
//! |---|---|
//! | quiet | write at the first of three nodes, then wait for that version at each other node |
//! | spread | write at a fixed rate at random nodes, then wait for each version at a random other node |
//! | digest | one node scans all its keys |
//! | idle | no client requests |
//! | join, catch-up, restore | an additional node joins, misses a few writes, and restarts from an old copy |
//! | paused peers, missed deletions | peers are paused; a node is offline while keys are deleted |

mod catch_up;
mod offline;

use std::fmt::Display;
use std::time::Duration;

use clap::Args;
use conure_harness::random_text;
use serde::Serialize;
use tokio::time::{Instant, sleep, sleep_until};

use crate::cluster::args::{RunArgs, System};
use crate::cluster::conure::{Nodes, get_json};
use crate::cluster::error::{ClientError, ClusterError};
use crate::cluster::http::HttpClient;
use crate::cluster::kvs::{start, wait_until_equal};
use crate::cluster::process::{mean_resident_bytes, total_cpu};
use crate::cluster::{create_temp_dir, run_single_threaded};
use crate::data::Rng;
use crate::stats::percentile;
use crate::table::{format_number, render};

/// The number of writes in the quiet measurement, and the delay between them.
const QUIET_WRITES: usize = 1_000;
const QUIET_INTERVAL: Duration = Duration::from_millis(30);

/// The write rate and duration of the spread measurement.
const SPREAD_WRITES_PER_S: u32 = 200;
const SPREAD_SECONDS: u32 = 10;

const IDLE_DURATION: Duration = Duration::from_secs(10);

/// The number of clients that load keys.
const LOADERS: usize = 64;

const VALUE_BYTES: usize = 150;

#[derive(Args)]
pub struct KvsArgs {
    /// Number of nodes for the spread and idle measurements
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(3..=32))]
    pub nodes: u16,
    /// Number of keys that a joining node must fetch
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1_000..=100_000_000))]
    pub keys: u32,
    #[command(flatten)]
    pub run: RunArgs,
}

/// The results so far.
#[derive(Default, Serialize)]
struct ResultTable {
    results: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    work: String,
    unit: String,
    value: f64,
}

impl ResultTable {
    fn add(&mut self, label: &str, unit: &str, value: f64) {
        eprintln!("{label}: {} {unit}", format_number(value));
        self.results.push(Row { work: label.into(), unit: unit.into(), value });
    }

    fn table(&self) -> String {
        let mut rows = vec![vec!["measurement".into(), "unit".into(), "kvs".into()]];
        let cells = |row: &Row| vec![row.work.clone(), row.unit.clone(), format_number(row.value)];
        rows.extend(self.results.iter().map(cells));
        render(&rows)
    }

    fn add_latencies(&mut self, label: &str, ms: &[f64]) {
        self.add(&format!("{label}, p50"), "ms", percentile(ms, 50.0).unwrap_or_default());
        self.add(&format!("{label}, p99"), "ms", percentile(ms, 99.0).unwrap_or_default());
    }
}

pub fn run(args: &KvsArgs) -> Result<(), ClusterError> {
    run_single_threaded(measure(args))
}

async fn measure(args: &KvsArgs) -> Result<(), ClusterError> {
    let dir = create_temp_dir(&args.run)?;
    let mut results = ResultTable::default();
    {
        let small_cluster = start(3, dir.path()).await?;
        results
            .add_latencies("quiet", &measure_quiet(&small_cluster).await.map_err(request_error)?);
        load(&small_cluster, args.keys).await?;
        wait_until_equal(&small_cluster.addresses).await?;
        let started = Instant::now();
        get_json(&small_cluster.addresses[0], "/members/digest").await.map_err(request_error)?;
        results.add(&format!("digest, {} keys", args.keys), "s", started.elapsed().as_secs_f64());
        catch_up::measure(&small_cluster, args.keys, dir.path(), &mut results).await?;
        offline::measure_paused_peers(&small_cluster, &mut results).await?;
        offline::measure_missed_deletions(&small_cluster, dir.path(), &mut results).await?;
    }
    let large_dir = dir.path().join("many");
    std::fs::create_dir(&large_dir).map_err(ClusterError::io("create a directory"))?;
    let large_cluster = start(args.nodes.into(), &large_dir).await?;
    results.add_latencies(
        "spread",
        &measure_spread(&large_cluster, args.run.seed).await.map_err(request_error)?,
    );
    sleep(IDLE_DURATION / 5).await;
    let before = total_cpu(&large_cluster.processes)?;
    sleep(IDLE_DURATION).await;
    let used = total_cpu(&large_cluster.processes)?.saturating_sub(before);
    results.add(
        "idle, all nodes",
        "% of a core",
        100.0 * used.as_secs_f64() / IDLE_DURATION.as_secs_f64(),
    );
    let resident = mean_resident_bytes(&large_cluster.processes)? as f64 / 1e6;
    results.add("idle, memory of a node", "MB", resident);
    println!("{}", results.table());
    if args.run.json {
        println!("{}", serde_json::json!(results));
    }
    Ok(())
}

fn request_error(source: ClientError) -> ClusterError {
    ClusterError::Request {
        system: System::Kvs,
        operation: "running a measurement",
        key: None,
        source,
    }
}

/// Writes at a node, and returns the version's uuid.
async fn put(node: &mut HttpClient, key: impl Display) -> Result<String, ClientError> {
    let value = format!("{{\"value\":\"{}\"}}", random_text(0, VALUE_BYTES - 12));
    let response = node.send("PUT", &format!("/kv/{key}"), value.as_bytes()).await?;
    let response: serde_json::Value = serde_json::from_slice(&response).unwrap_or_default();
    Ok(response["uuid"].as_str().unwrap_or_default().to_owned())
}

async fn connect(nodes: &Nodes) -> Result<Vec<HttpClient>, ClientError> {
    let mut clients = Vec::new();
    for address in &nodes.addresses {
        clients.push(HttpClient::connect(address).await?);
    }
    Ok(clients)
}

async fn await_version(node: &mut HttpClient, key: &str, uuid: &str) -> Result<(), ClientError> {
    node.send("GET", &format!("/kv/{key}?after={uuid}"), &[]).await.map(drop)
}

/// Measures the milliseconds until all other nodes have each write.
async fn measure_quiet(nodes: &Nodes) -> Result<Vec<f64>, ClientError> {
    let (mut clients, mut latencies) = (connect(nodes).await?, Vec::new());
    for number in 0..QUIET_WRITES {
        let key = format!("quiet/{number}");
        let uuid = put(&mut clients[0], &key).await?;
        let written = Instant::now();
        for node in &mut clients[1..] {
            await_version(node, &key, &uuid).await?;
        }
        latencies.push(written.elapsed().as_secs_f64() * 1e3);
        sleep(QUIET_INTERVAL).await;
    }
    Ok(latencies)
}

/// Measures the milliseconds until a write at a random node reaches a random other node.
async fn measure_spread(nodes: &Nodes, seed: u64) -> Result<Vec<f64>, ClientError> {
    let (mut clients, mut rng, mut latencies) =
        (connect(nodes).await?, Rng::new(seed, 0), Vec::new());
    let started = Instant::now();
    for number in 0..SPREAD_WRITES_PER_S * SPREAD_SECONDS {
        sleep_until(started + Duration::from_secs(1) * number / SPREAD_WRITES_PER_S).await;
        let (from, step) = (rng.below(clients.len()), 1 + rng.below(clients.len() - 1));
        let to = (from + step) % clients.len();
        let key = format!("spread/{}", rng.below(1_000));
        let uuid = put(&mut clients[from], &key).await?;
        let written = Instant::now();
        await_version(&mut clients[to], &key, &uuid).await?;
        latencies.push(written.elapsed().as_secs_f64() * 1e3);
    }
    Ok(latencies)
}

/// Loads the keys in key order, so that a checkpoint writes only new pages.
async fn load(nodes: &Nodes, keys: u32) -> Result<(), ClusterError> {
    run_concurrently(nodes, keys as usize, async |client, number| {
        put(client, loaded_key(number)).await.map(drop)
    })
    .await
}

/// Returns the name of a loaded key. The padding makes key order equal numeric order.
fn loaded_key(number: usize) -> String {
    format!("load/{number:019}")
}

/// Runs `action` for each number in `0..count` at the first node, with concurrent clients.
async fn run_concurrently<F>(nodes: &Nodes, count: usize, action: F) -> Result<(), ClusterError>
where
    F: AsyncFn(&mut HttpClient, usize) -> Result<(), ClientError> + Copy + 'static,
{
    let mut clients = tokio::task::JoinSet::new();
    for first in 0..LOADERS {
        let address = nodes.addresses[0].clone();
        clients.spawn_local(async move {
            let mut client = HttpClient::connect(&address).await?;
            for number in (first..count).step_by(LOADERS) {
                action(&mut client, number).await?;
            }
            Ok::<(), ClientError>(())
        });
    }
    while let Some(result) = clients.join_next().await {
        let result = result.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
        result.map_err(request_error)?;
    }
    Ok(())
}
