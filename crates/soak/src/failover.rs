//! Measurement of write downtime when the leader is killed, hangs, receives SIGTERM, or transfers leadership.
//!
//! The nodes run with their default settings. Each follower has a client that writes continuously, one write at a time
//! and without retries. For a kill, the result is the time until every surviving node has acknowledged a write that was
//! sent after the kill. For the other cases, it is the highest write latency.
//!
//! Any result other than 200 counts as an error. Writes that are in flight when the leader fails may have an unknown
//! outcome, so errors are tolerated there. In the other cases a leader change must be invisible to a follower's client,
//! and an error fails the run.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use conure_harness::incompressible;
use conure_harness::{DEFAULT_TIMEOUT, until};
use reqwest::Method;
use rustix::process::Signal;
use serde::Serialize;
use serde_json::json;
use tokio::task::JoinSet;

use crate::Failure;
use crate::cli::{CommonArgs, FailoverArgs};
use crate::fleet::{FaultEnvironment, Fleet};
use crate::http::Http;

/// The request timeout. It exceeds the node's write timeout, so that the node's own error is received.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The number of successful writes per client before and after the leader change.
const STEADY_WRITES: usize = 20;

/// The flag that enables lease reads.
const LEASE_FLAG: &str = "--set=raft.lease_clock_drift=50ms";

/// The results for one kind of leader change.
#[derive(Serialize)]
struct Summary {
    count: usize,
    median_ms: f64,
    max_ms: f64,
    errors: u64,
}

#[derive(Clone, Copy)]
enum LeaderChange {
    Kill,
    Hang,
    Terminate,
    Transfer,
}

impl LeaderChange {
    const ALL: [(LeaderChange, &'static str); 4] = [
        (LeaderChange::Kill, "kills"),
        (LeaderChange::Hang, "hangs"),
        (LeaderChange::Terminate, "terminations"),
        (LeaderChange::Transfer, "transfers"),
    ];
}

/// Runs the measurement. Returns whether there were no client errors, except after kills and hangs.
pub async fn run(common: &CommonArgs, args: &FailoverArgs) -> Result<bool, Failure> {
    let count = usize::from(common.nodes);
    let flags: &[&str] = if args.lease { &[LEASE_FLAG] } else { &[] };
    let mut fleet =
        Fleet::bootstrap(&common.program()?, count, flags, FaultEnvironment::default(), None)
            .await?;
    request_values(&fleet, args.resident_mib, Method::PUT).await?;
    let mut results = serde_json::Map::new();
    let mut errors = 0;
    for (change, name) in LeaderChange::ALL {
        let mut times = Vec::new();
        let mut failed = 0;
        for _ in 0..args.kills {
            if matches!(change, LeaderChange::Kill) {
                request_values(&fleet, args.resident_mib, Method::GET).await?;
            }
            let (time, errors) = measure_once(&mut fleet, change).await?;
            times.push(time);
            failed += errors;
        }
        let summary = summarize(times, failed);
        println!(
            "{:>3} {name:<12}  write downtime {:6.0} ms (median), {:6.0} ms (max); {} client errors",
            summary.count, summary.median_ms, summary.max_ms, summary.errors
        );
        if !matches!(change, LeaderChange::Kill | LeaderChange::Hang) {
            errors += failed;
        }
        results.insert(name.to_owned(), json!(summary));
    }
    if common.json {
        println!("{}", json!({ "nodes": count, "failover": results }));
    }
    Ok(errors == 0)
}

/// Sends a request for each of `count` values of 1 MiB to the leader: `PUT` stores them, and `GET` loads them into the
/// leader's memory.
async fn request_values(fleet: &Fleet, count: u32, method: Method) -> Result<(), Failure> {
    let (leader, value) = (fleet.leader().await?, Bytes::from(incompressible(7, 1 << 20)));
    for number in 0..count {
        let url = format!("{}/kv/resident/{number}", fleet.nodes[leader].url());
        let reply = fleet.http.send(method.clone(), url, &[], value.clone()).await;
        if !reply.is_ok_and(|reply| reply.status == 200) {
            return Err(format!("the leader failed a {method} of value {number}").into());
        }
    }
    Ok(())
}

fn summarize(mut times: Vec<Duration>, errors: u64) -> Summary {
    times.sort_unstable();
    let ms = |time: Option<&Duration>| time.map_or(0.0, |time| time.as_secs_f64() * 1_000.0);
    let (count, middle) = (times.len(), times.len() / 2);
    Summary { count, median_ms: ms(times.get(middle)), max_ms: ms(times.last()), errors }
}

/// Causes one leader change. Returns the write downtime and the number of failed writes.
async fn measure_once(fleet: &mut Fleet, change: LeaderChange) -> Result<(Duration, u64), Failure> {
    let leader = fleet.leader().await?;
    let next = fleet.others(leader).next().ok_or("the cluster has only one node")?;
    let writers = Writers::start(fleet, leader)?;
    writers.wait_for_progress().await?;
    let changed_at = Instant::now();
    match change {
        LeaderChange::Kill => fleet.nodes[leader].kill()?,
        LeaderChange::Hang => fleet.nodes[leader].signal(Signal::STOP)?,
        LeaderChange::Terminate => drop(fleet.nodes[leader].terminate().await?),
        LeaderChange::Transfer => {
            let url = format!("{}/transfer", fleet.nodes[leader].url());
            until("the leadership transfer", DEFAULT_TIMEOUT, async || {
                let moved = fleet.http.post(url.clone(), json!({ "ID": fleet.name(next) })).await;
                moved.is_ok_and(|reply| reply.status == 200).then_some(())
            })
            .await?;
        }
    }
    writers.wait_for_progress().await?;
    let histories = writers.stop().await;
    let (mut downtime, mut errors) = (Duration::ZERO, 0);
    for writes in histories {
        errors += writes.iter().filter(|write| !write.succeeded).count() as u64;
        let waited = match change {
            LeaderChange::Kill => {
                let first =
                    writes.iter().find(|write| write.succeeded && write.sent_at >= changed_at);
                first.map(|write| write.completed_at - changed_at)
            }
            _ => writes.iter().map(|write| write.completed_at - write.sent_at).max(),
        };
        downtime = downtime.max(waited.ok_or("a client completed no write")?);
    }
    if matches!(change, LeaderChange::Hang) {
        fleet.nodes[leader].signal(Signal::CONT)?;
    }
    if !fleet.nodes[leader].is_running() {
        fleet.start(leader).await?;
    }
    fleet.wait_until_healthy().await?;
    Ok((downtime, errors))
}

struct Write {
    sent_at: Instant,
    completed_at: Instant,
    succeeded: bool,
}

/// One writing client per follower, with the results of its writes.
struct Writers {
    running: JoinSet<Vec<Write>>,
    is_stopped: Arc<AtomicBool>,
    successes: Arc<std::sync::Mutex<Vec<usize>>>,
}

impl Writers {
    fn start(fleet: &Fleet, leader: usize) -> Result<Writers, Failure> {
        let (is_stopped, successes) =
            (Arc::<AtomicBool>::default(), Arc::<std::sync::Mutex<Vec<usize>>>::default());
        let mut running = JoinSet::new();
        for (number, node) in fleet.others(leader).enumerate() {
            successes.lock().map_err(|_| "a client panicked")?.push(0);
            let (is_stopped, successes) = (is_stopped.clone(), successes.clone());
            let (http, url) = (
                Http::new(REQUEST_TIMEOUT)?,
                format!("{}/kv/failover/{node}", fleet.nodes[node].url()),
            );
            running.spawn(async move {
                let mut writes = Vec::new();
                while !is_stopped.load(Ordering::SeqCst) {
                    let sent_at = Instant::now();
                    let reply =
                        http.send(Method::PUT, url.clone(), &[], Bytes::from_static(b"v")).await;
                    let succeeded = reply.is_ok_and(|reply| reply.status == 200);
                    writes.push(Write { sent_at, completed_at: Instant::now(), succeeded });
                    if let (true, Ok(mut successes)) = (succeeded, successes.lock()) {
                        successes[number] += 1;
                    }
                }
                writes
            });
        }
        Ok(Writers { running, is_stopped, successes })
    }

    /// Waits until each client has completed `STEADY_WRITES` more successful writes.
    async fn wait_for_progress(&self) -> Result<(), Failure> {
        let counts =
            || self.successes.lock().map(|successes| successes.clone()).unwrap_or_default();
        let before = counts();
        let enough =
            || counts().iter().zip(&before).all(|(now, before)| now - before >= STEADY_WRITES);
        Ok(until("writes to succeed", DEFAULT_TIMEOUT, async || enough().then_some(())).await?)
    }

    async fn stop(self) -> Vec<Vec<Write>> {
        self.is_stopped.store(true, Ordering::SeqCst);
        self.running.join_all().await
    }
}
