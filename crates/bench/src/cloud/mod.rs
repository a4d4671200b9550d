//! `conure-bench cloud`: load and recovery on volumes that limit requests and bandwidth.
//!
//! ```text
//! args     the flags
//! volume   a file system with the limits of a cloud volume
//! members  the processes of a cluster, and an operator's procedures
//! load     the requests of the clients
//! ```

pub mod args;
mod load;
mod members;
mod volume;

use std::cell::Cell;
use std::time::Duration;

use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep};

use self::args::CloudArgs;
use self::load::Load;
use self::members::Members;
use crate::cluster::args::System;
use crate::cluster::error::{ClientError, ClusterError};
use crate::cluster::grpc::Connection;
use crate::cluster::{self, etcd};
use crate::stats::{median, percentile};
use crate::table::{self, format_number};

/// The longest pause after the keys are loaded, in which both systems write them out.
const MAX_SETTLE_SECONDS: u64 = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Phase {
    Steady,
    Flood,
    Restart,
    List,
    Snapshot,
    Replace,
}

const PHASES: [Phase; 6] =
    [Phase::Steady, Phase::Flood, Phase::Restart, Phase::List, Phase::Snapshot, Phase::Replace];

/// The result of a phase on a system, in one round or in all.
#[derive(Serialize)]
struct Row {
    phase: Phase,
    system: &'static str,
    seconds: f64,
    puts_per_s: f64,
    put_p99_ms: Option<f64>,
    disk_requests: f64,
    errors: u64,
}

/// Runs the rounds and prints the results.
pub fn run(args: &CloudArgs) -> Result<(), ClusterError> {
    members::require_etcdctl()?;
    cluster::run_single_threaded(measure(args))
}

async fn measure(args: &CloudArgs) -> Result<(), ClusterError> {
    let (systems, mut rounds) = (etcd::systems(args.vs), Vec::new());
    let etcd_version = etcd::version(&systems)?;
    for &system in (0..args.rounds).flat_map(|_| &systems) {
        rounds.extend(round(system, args).await?);
    }
    let pairs =
        PHASES.iter().flat_map(|phase| systems.iter().map(|system| (*phase, system.name())));
    let rows =
        Vec::from_iter(pairs.filter_map(|(phase, system)| Row::of_rounds(&rounds, phase, system)));
    let header = ["phase", "system", "seconds", "puts/s", "put p99, ms", "disk requests", "errors"];
    let mut lines = vec![header.map(String::from).to_vec()];
    lines.extend(rows.iter().map(Row::cells));
    println!("{}", table::render(&lines));
    if args.run.json {
        println!("{}", json!({ "etcd_version": etcd_version, "results": rows }));
    }
    Ok(())
}

async fn round(system: System, args: &CloudArgs) -> Result<Vec<Row>, ClusterError> {
    let dir = cluster::create_temp_dir(&args.run)?;
    let (mut members, load) = (Members::start(system, args, dir.path())?, Load::new(args));
    eprintln!("{system}: loading {} keys", args.keys);
    let connection = connect(system, &members.leader().await?).await?;
    load.fill(&connection).await.map_err(failed(system, "loading the keys"))?;
    sleep(Duration::from_secs(args.seconds.min(MAX_SETTLE_SECONDS))).await;
    members.volumes.iter().for_each(|volume| volume.budget.enforce(true));
    let mut rows = Vec::new();
    for phase in PHASES {
        let requests_before = members.disk_requests();
        load.puts.take();
        let seconds = run_phase(phase, &mut members, &load, args).await?.as_secs_f64();
        let row = Row {
            phase,
            system: system.name(),
            seconds,
            puts_per_s: load.puts.get() as f64 / seconds,
            put_p99_ms: percentile(&load.probe_ms.take(), 99.0),
            disk_requests: members.disk_requests() - requests_before,
            errors: load.errors.take(),
        };
        eprintln!("{}", row.cells().join("  "));
        rows.push(row);
    }
    Ok(rows)
}

/// Runs a phase beside the load and the probe that belong to it, and returns its duration.
async fn run_phase(
    phase: Phase,
    members: &mut Members,
    load: &Load,
    args: &CloudArgs,
) -> Result<Duration, ClusterError> {
    let (system, leader) = (members.system, members.leader().await?);
    let open = || connect(system, &leader);
    let (worker, writer, prober) = tokio::try_join!(open(), open(), open())?;
    let has_probe = Cell::new(phase != Phase::Restart);
    let has_steady_load = Cell::new(has_probe.get() && phase != Phase::Flood);
    if phase == Phase::Restart {
        members.crash()?;
    }
    let work = async {
        let started = Instant::now();
        match phase {
            Phase::Steady => sleep(Duration::from_secs(args.seconds)).await,
            Phase::Flood => load.flood(&worker).await,
            Phase::Restart => members.restart().await?,
            Phase::List => load.list(&worker).await.map_err(failed(system, "listing the keys"))?,
            Phase::Snapshot => members.save_snapshot(&leader).await?,
            Phase::Replace => members.replace_follower(&leader).await?,
        }
        has_probe.set(false);
        has_steady_load.set(false);
        Ok(started.elapsed())
    };
    let clients = async {
        Ok(tokio::join!(load.steady(&writer, &has_steady_load), load.probe(&prober, &has_probe)))
    };
    tokio::try_join!(work, clients).map(|(elapsed, _)| elapsed)
}

async fn connect(system: System, address: &str) -> Result<Connection, ClusterError> {
    Connection::open(address).await.map_err(failed(system, "connecting"))
}

fn failed(system: System, operation: &'static str) -> impl FnOnce(ClientError) -> ClusterError {
    move |source| ClusterError::Request { system, operation, key: None, source }
}

impl Row {
    /// Returns the medians of a phase on a system, and the sum of its errors.
    fn of_rounds(rounds: &[Row], phase: Phase, system: &'static str) -> Option<Row> {
        let rows = || rounds.iter().filter(|row| (row.phase, row.system) == (phase, system));
        let median_of =
            |field: fn(&Row) -> Option<f64>| median(&Vec::from_iter(rows().filter_map(field)));
        Some(Row {
            phase,
            system,
            seconds: median_of(|row| Some(row.seconds))?,
            puts_per_s: median_of(|row| Some(row.puts_per_s))?,
            put_p99_ms: median_of(|row| row.put_p99_ms),
            disk_requests: median_of(|row| Some(row.disk_requests))?,
            errors: rows().map(|row| row.errors).sum(),
        })
    }

    fn cells(&self) -> Vec<String> {
        vec![
            format!("{:?}", self.phase).to_lowercase(),
            self.system.to_owned(),
            format_number(self.seconds),
            format_number(self.puts_per_s),
            self.put_p99_ms.map_or("-".into(), format_number),
            format_number(self.disk_requests),
            self.errors.to_string(),
        ]
    }
}
