//! `conure-bench neighbors`: what a quiet user sees while a noisy one overloads the cluster.
//!
//! ```text
//! args    the flags
//! users   the users and their logins
//! noisy   the loads of the noisy user
//! quiet   the requests of the quiet user
//! ```

pub mod args;
mod noisy;
mod quiet;
mod users;

use std::path::Path;
use std::time::Duration;

use conuredb::client::Top;
use serde::Serialize;
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use self::args::{NeighborsArgs, Peer};
use self::noisy::{Load, NoisyUser};
use self::quiet::Experience;
use crate::cluster::args::{System, Via};
use crate::cluster::error::{ClientError, ClusterError};
use crate::cluster::{self, conure, etcd};
use crate::stats::median;
use crate::table::{self, format_number};

const NODES: usize = 3;

/// The result of one round, or of all rounds of a load on a system.
#[derive(Serialize)]
struct Row {
    load: String,
    system: &'static str,
    /// The p99 of the quiet user's puts, gets and renewals.
    p99_ms: Vec<f64>,
    errors: u64,
    lost_leases: u64,
    noisy_per_s: f64,
    noisy_errors: u64,
    /// The first user and the first prefix of `top --by`, in the last round.
    top: Vec<String>,
}

/// Runs the rounds and prints the results.
pub fn run(args: &NeighborsArgs) -> Result<(), ClusterError> {
    if args.via != Via::Grpc && args.vs == Some(Peer::Etcd) {
        return Err(ClusterError::Usage { reason: "--vs etcd requires --via grpc" });
    }
    if args.loads.iter().any(|load| !load.works_via(args.via)) {
        let reason = "sorted-lists, range-compares and lists-in-writes require --via grpc";
        return Err(ClusterError::Usage { reason });
    }
    cluster::run_single_threaded(measure(args))
}

async fn measure(args: &NeighborsArgs) -> Result<(), ClusterError> {
    let (systems, mut rows) = (args.systems(), Vec::new());
    let etcd_version = etcd::version(&systems)?;
    for load in args.loads() {
        let mut rounds = Vec::from_iter(systems.iter().map(|_| Vec::new()));
        for _ in 0..args.rounds {
            for (system, rounds) in systems.iter().zip(&mut rounds) {
                let dir = cluster::create_temp_dir(&args.run)?;
                let row = round(*system, load, args, dir.path()).await?;
                eprintln!("{}", row.cells().join("  "));
                rounds.push(row);
            }
        }
        rows.extend(rounds.into_iter().filter_map(Row::of_rounds));
    }
    let header = [
        "load",
        "system",
        "put p99, ms",
        "get",
        "renewal",
        "errors",
        "lost leases",
        "noisy/s",
        "noisy errors",
        "top --by",
    ];
    let lines = [header.map(String::from).to_vec()].into_iter().chain(rows.iter().map(Row::cells));
    println!("{}", table::render(&Vec::from_iter(lines)));
    if args.run.json {
        println!("{}", json!({ "etcd_version": etcd_version, "results": rows }));
    }
    Ok(())
}

async fn round(
    system: System,
    load: Load,
    args: &NeighborsArgs,
    dir: &Path,
) -> Result<Row, ClusterError> {
    let nodes = match (system, &args.twin) {
        (System::Etcd, _) => etcd::start(NODES, dir, Duration::ZERO).await?,
        (System::Twin, Some(program)) => {
            conure::start_program(program, NODES, dir, args.via, &[], Duration::ZERO).await?
        }
        _ => conure::start(NODES, dir, args.via, &[]).await?,
    };
    let failed =
        |operation| move |source| ClusterError::Request { system, operation, key: None, source };
    let address = &nodes.addresses[usize::from(args.follower)];
    let log_in = async |name| match args.open {
        true => Ok(address.clone()),
        false => users::log_in(address, name).await.map_err(failed("logging in")),
    };
    if !args.open {
        users::create(&nodes.addresses[0]).await.map_err(failed("creating the users"))?;
    }
    let noisy_address = log_in(users::NOISY).await?;
    let noisy = NoisyUser::prepare(&noisy_address, load, args.keys, args.run.seed).await;
    let noisy = noisy.map_err(failed("loading the keys"))?;
    let duration = Duration::from_secs(args.seconds);
    let quiet = start_quiet_user(log_in(users::QUIET).await?, duration).await?;
    let top = async |by| {
        let first = timeout(duration, first_of_top(address, by, duration / 2)).await;
        first.ok()?.ok()?
    };
    let tops = async {
        if system == System::Etcd { (None, None) } else { tokio::join!(top("user"), top("prefix")) }
    };
    let ((succeeded, noisy_errors), (user, prefix)) =
        tokio::join!(noisy.run(Instant::now() + duration), tops);
    let quiet = quiet.await.map_err(|_| ClusterError::Background {
        workload: "quiet user",
        reason: "its thread panicked".to_owned(),
    });
    let quiet = quiet?.map_err(failed("running the quiet user"))?;
    Ok(Row {
        load: load.name(),
        system: system.name(),
        p99_ms: quiet.p99_ms,
        errors: quiet.errors,
        lost_leases: quiet.has_lost_lease.into(),
        noisy_per_s: succeeded as f64 / duration.as_secs_f64(),
        noisy_errors,
        top: user.into_iter().chain(prefix).collect(),
    })
}

/// Starts the quiet user in a thread of its own, so that the noisy one cannot delay it within this process.
async fn start_quiet_user(
    address: String,
    duration: Duration,
) -> Result<oneshot::Receiver<Result<Experience, ClientError>>, ClusterError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(ClusterError::io("start a runtime"))?;
    let ((on_start, started), (on_end, ended)) = (oneshot::channel::<()>(), oneshot::channel());
    std::thread::spawn(move || {
        drop(on_end.send(runtime.block_on(quiet::run(&address, duration, || drop(on_start)))));
    });
    let _ = started.await;
    Ok(ended)
}

/// Returns the name that leads a sample of the cluster's load.
async fn first_of_top(
    address: &str,
    by: &str,
    duration: Duration,
) -> Result<Option<String>, ClientError> {
    let duration_ms = duration.min(Top::MAX_DURATION).as_millis();
    let target = format!("/cluster/top?by={by}&duration={duration_ms}ms");
    let document = users::admin_client(address).await?.send("GET", &target, b"").await?;
    let top: Top = serde_json::from_slice(&document).unwrap_or_default();
    Ok(top.entries.into_iter().next().map(|entry| entry.name))
}

impl Row {
    /// Returns the medians of the latencies and rates, and the sums of the failures.
    fn of_rounds(mut rounds: Vec<Row>) -> Option<Row> {
        let median_of =
            |field: &dyn Fn(&Row) -> f64| median(&Vec::from_iter(rounds.iter().map(field)));
        let sum_of = |field: fn(&Row) -> u64| rounds.iter().map(field).sum();
        let probes = 0..rounds.first()?.p99_ms.len();
        Some(Row {
            p99_ms: probes.filter_map(|probe| median_of(&|row| row.p99_ms[probe])).collect(),
            errors: sum_of(|row| row.errors),
            lost_leases: sum_of(|row| row.lost_leases),
            noisy_per_s: median_of(&|row| row.noisy_per_s)?,
            noisy_errors: sum_of(|row| row.noisy_errors),
            ..rounds.pop()?
        })
    }

    fn cells(&self) -> Vec<String> {
        let mut cells = vec![self.load.clone(), self.system.to_owned()];
        cells.extend(self.p99_ms.iter().copied().map(format_number));
        cells.extend([self.errors.to_string(), self.lost_leases.to_string()]);
        cells.extend([format_number(self.noisy_per_s), self.noisy_errors.to_string()]);
        cells.push(self.top.join(" "));
        cells
    }
}
