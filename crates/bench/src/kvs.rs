//! `conure-bench kvs`: how soon the nodes of an eventually consistent store agree, and what that costs.
//!
//! | figure | what happens |
//! |---|---|
//! | quiet | a write at the first of three nodes; then each other is asked for that version |
//! | spread | so many writes a second at random nodes; then a random other one is asked |
//! | digest | one node walks over all its keys |
//! | idle | nobody asks anything |
//! | join, differences, put back | see `late` |
//! | stopped, deleted | see `away` |

mod away;
mod late;

use std::fmt::Display;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep, sleep_until};

use crate::cluster::args::{RunArgs, System};
use crate::cluster::conure::{Nodes, page};
use crate::cluster::error::{ClientError, ClusterError};
use crate::cluster::http::HttpClient;
use crate::cluster::kvs::{start, wait_until_equal};
use crate::cluster::process::{mean_resident_bytes, total_cpu};
use crate::cluster::{directory, on_one_thread};
use crate::data::Rng;
use crate::stats::percentile;
use crate::table::{draw, figure};

/// Writes of the quiet figure, and the pause between two.
const QUIET_WRITES: usize = 1_000;
const QUIET_PAUSE: Duration = Duration::from_millis(30);

/// Writes a second at random nodes, and for how long.
const SPREAD_PER_S: u32 = 200;
const SPREAD_SECONDS: u32 = 10;

const IDLE: Duration = Duration::from_secs(10);

/// Clients that load keys.
const LOADERS: usize = 64;

const VALUE_BYTES: usize = 150;

#[derive(Args)]
pub struct KvsArgs {
    /// Nodes of the figures that are about many
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(3..=32))]
    pub nodes: u16,
    /// Keys that a new node gets
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1_000..=100_000_000))]
    pub keys: u32,
    #[command(flatten)]
    pub run: RunArgs,
}

/// The figures, as they come.
struct Figures(Vec<Vec<String>>);

impl Figures {
    fn add(&mut self, what: &str, unit: &str, value: f64) {
        eprintln!("{what}: {} {unit}", figure(value));
        self.0.push(vec![what.into(), unit.into(), figure(value)]);
    }

    fn add_times(&mut self, what: &str, ms: &[f64]) {
        self.add(&format!("{what}, p50"), "ms", percentile(ms, 50.0).unwrap_or_default());
        self.add(&format!("{what}, p99"), "ms", percentile(ms, 99.0).unwrap_or_default());
    }
}

pub fn run(args: &KvsArgs) -> Result<(), ClusterError> {
    on_one_thread(measure(args))
}

async fn measure(args: &KvsArgs) -> Result<(), ClusterError> {
    let dir = directory(&args.run)?;
    let mut figures = Figures(vec![vec!["figure".into(), "unit".into(), "kvs".into()]]);
    {
        let few = start(3, dir.path()).await?;
        figures.add_times("quiet", &quiet(&few).await.map_err(failed)?);
        load(&few, args.keys).await?;
        wait_until_equal(&few.addresses).await?;
        let begun = Instant::now();
        page(&few.addresses[0], "/members/digest").await.map_err(failed)?;
        figures.add(&format!("digest, {} keys", args.keys), "s", begun.elapsed().as_secs_f64());
        late::measure(&few, args.keys, dir.path(), &mut figures).await?;
        away::stopped(&few, &mut figures).await?;
        away::deleted(&few, dir.path(), &mut figures).await?;
    }
    let many_dir = dir.path().join("many");
    std::fs::create_dir(&many_dir).map_err(ClusterError::io("make a directory"))?;
    let many = start(args.nodes.into(), &many_dir).await?;
    figures.add_times("spread", &spread(&many, args.run.seed).await.map_err(failed)?);
    sleep(IDLE / 5).await;
    let before = total_cpu(&many.processes)?;
    sleep(IDLE).await;
    let used = total_cpu(&many.processes)?.saturating_sub(before);
    figures.add("idle, all nodes", "% of a core", 100.0 * used.as_secs_f64() / IDLE.as_secs_f64());
    let resident = mean_resident_bytes(&many.processes)? as f64 / 1e6;
    figures.add("idle, memory of a node", "MB", resident);
    println!("{}", draw(&figures.0));
    Ok(())
}

fn failed(source: ClientError) -> ClusterError {
    ClusterError::Request { system: System::Kvs, doing: "measuring", key: "(any)".into(), source }
}

/// Writes at a node, and returns the version's uuid.
async fn put(node: &mut HttpClient, key: impl Display) -> Result<String, ClientError> {
    let value = format!("{{\"value\":\"{}\"}}", "v".repeat(VALUE_BYTES - 12));
    let told = node.send("PUT", &format!("/kv/{key}"), value.as_bytes()).await?;
    let told: serde_json::Value = serde_json::from_slice(&told).unwrap_or_default();
    Ok(told["uuid"].as_str().unwrap_or_default().to_owned())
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

/// Until the others have a write, in milliseconds.
async fn quiet(nodes: &Nodes) -> Result<Vec<f64>, ClientError> {
    let (mut clients, mut times) = (connect(nodes).await?, Vec::new());
    for number in 0..QUIET_WRITES {
        let key = format!("quiet/{number}");
        let uuid = put(&mut clients[0], &key).await?;
        let written = Instant::now();
        for node in &mut clients[1..] {
            await_version(node, &key, &uuid).await?;
        }
        times.push(written.elapsed().as_secs_f64() * 1e3);
        sleep(QUIET_PAUSE).await;
    }
    Ok(times)
}

/// The same for writes at random nodes, each asked for at another one.
async fn spread(nodes: &Nodes, seed: u64) -> Result<Vec<f64>, ClientError> {
    let (mut clients, mut rng, mut times) = (connect(nodes).await?, Rng::new(seed, 0), Vec::new());
    let begun = Instant::now();
    for number in 0..SPREAD_PER_S * SPREAD_SECONDS {
        sleep_until(begun + Duration::from_secs(1) * number / SPREAD_PER_S).await;
        let (from, step) = (rng.below(clients.len()), 1 + rng.below(clients.len() - 1));
        let to = (from + step) % clients.len();
        let key = format!("spread/{}", rng.below(1_000));
        let uuid = put(&mut clients[from], &key).await?;
        let written = Instant::now();
        await_version(&mut clients[to], &key, &uuid).await?;
        times.push(written.elapsed().as_secs_f64() * 1e3);
    }
    Ok(times)
}

/// In the order of the keys, so that a checkpoint writes only what is new.
async fn load(nodes: &Nodes, keys: u32) -> Result<(), ClusterError> {
    at_once(nodes, keys as usize, async |client, number| {
        put(client, format_args!("load/{number:019}")).await.map(drop)
    })
    .await
}

/// Does something for so many numbers at the first node, by many clients.
async fn at_once<F>(nodes: &Nodes, count: usize, act: F) -> Result<(), ClusterError>
where
    F: AsyncFn(&mut HttpClient, usize) -> Result<(), ClientError> + Copy + 'static,
{
    let mut clients = tokio::task::JoinSet::new();
    for first in 0..LOADERS {
        let address = nodes.addresses[0].clone();
        clients.spawn_local(async move {
            let mut client = HttpClient::connect(&address).await?;
            for number in (first..count).step_by(LOADERS) {
                act(&mut client, number).await?;
            }
            Ok::<(), ClientError>(())
        });
    }
    while let Some(ended) = clients.join_next().await {
        ended.unwrap_or(Ok(())).map_err(failed)?;
    }
    Ok(())
}
