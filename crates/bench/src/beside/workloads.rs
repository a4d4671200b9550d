//! The background workloads. Each starts before the clients are measured, and is stopped and verified afterwards.

use std::cell::Cell;
use std::fs;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::args::{BesideArgs, Workload};
use super::body::Body;
use super::watch::Watchers;
use crate::cluster::client::RunningSystem;
use crate::cluster::conure;
use crate::cluster::error::{ClientError, ClusterError};
use crate::cluster::http::HttpClient;
use crate::cluster::keys::Keys;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The time that a workload may take to finish on a busy machine.
const WORKLOAD_TIMEOUT: Duration = Duration::from_mins(10);

/// The number of temporary keys per transaction.
const KEYS_PER_TXN: usize = 100;

/// The prefix of the temporary keys, which are written only to be deleted, and the number of them per preloaded key.
const TEMP_PREFIX: &str = "doomed-";
const TEMP_KEYS_PER_KEY: usize = 2;

/// A running workload.
pub struct BackgroundWorkload {
    workload: Workload,
    started: Instant,
    resident_before: Vec<u64>,
    stop: Rc<Cell<bool>>,
    activity: Activity,
}

enum Activity {
    Watching(Watchers),
    Task(JoinHandle<Result<WorkDone, ClusterError>>),
}

/// The amount of work, in the workload's unit, and its duration.
struct WorkDone {
    amount: f64,
    elapsed: Duration,
}

/// The result of a workload.
#[derive(Clone, Copy)]
pub struct WorkloadResult {
    pub rate_per_s: f64,
    /// The largest memory growth of any node.
    pub memory_growth_bytes: f64,
}

impl BackgroundWorkload {
    /// Starts a workload, which is running when this returns.
    pub async fn start(
        workload: Workload,
        args: &BesideArgs,
        running: &RunningSystem,
        keys: &Rc<Keys>,
        dir: &Path,
    ) -> Result<BackgroundWorkload, ClusterError> {
        let leader = running.addresses()[0].clone();
        if workload == Workload::Compact {
            fragment_file(&leader, keys).await.map_err(workload_error(workload))?;
        }
        let mut resident_before = Vec::new();
        for process in running.processes() {
            resident_before.push(process.resident_bytes()?);
            process.reset_peak()?;
        }
        let stop = Rc::new(Cell::new(false));
        let stop_signal = stop.clone();
        let started = Instant::now();
        let activity = match workload {
            Workload::Watch => {
                let count = args.watchers as usize;
                Activity::Watching(Watchers::start(count, running, keys).await?)
            }
            Workload::Stream => spawn(workload, stream(leader, keys.len(), stop_signal)),
            Workload::Backup => spawn(workload, backup(leader, stop_signal)),
            Workload::Compact => spawn(workload, compact(leader)),
            Workload::Join => {
                Activity::Task(tokio::task::spawn_local(join(leader, dir.to_owned(), stop_signal)))
            }
        };
        Ok(BackgroundWorkload { workload, started, resident_before, stop, activity })
    }

    /// Stops the workload, waits for it to finish, and verifies it.
    pub async fn finish(
        self,
        running: &RunningSystem,
        keys: &Keys,
    ) -> Result<WorkloadResult, ClusterError> {
        self.stop.set(true);
        let amount = match self.activity {
            Activity::Watching(watchers) => {
                let events = watchers.finish(keys).await?;
                WorkDone { amount: events as f64, elapsed: self.started.elapsed() }
            }
            Activity::Task(task) => match tokio::time::timeout(WORKLOAD_TIMEOUT, task).await {
                Err(_) => {
                    let reason = format!("timed out after {WORKLOAD_TIMEOUT:?}");
                    return Err(ClusterError::Background {
                        workload: self.workload.name(),
                        reason,
                    });
                }
                Ok(Err(join_error)) => std::panic::resume_unwind(join_error.into_panic()),
                Ok(Ok(done)) => done?,
            },
        };
        let mut memory_growth_bytes = 0;
        for (process, before) in running.processes().iter().zip(self.resident_before) {
            memory_growth_bytes =
                memory_growth_bytes.max(process.peak_bytes()?.saturating_sub(before));
        }
        let rate_per_s = amount.amount / amount.elapsed.as_secs_f64().max(1e-3);
        Ok(WorkloadResult { rate_per_s, memory_growth_bytes: memory_growth_bytes as f64 })
    }
}

fn spawn(
    workload: Workload,
    activity: impl Future<Output = Result<WorkDone, ClientError>> + 'static,
) -> Activity {
    Activity::Task(tokio::task::spawn_local(async move {
        activity.await.map_err(workload_error(workload))
    }))
}

fn workload_error(workload: Workload) -> impl FnOnce(ClientError) -> ClusterError {
    move |error| ClusterError::Background { workload: workload.name(), reason: error.to_string() }
}

/// Streams all keys repeatedly until `stop` is set, and checks their number each time.
async fn stream(
    address: String,
    keys: usize,
    stop: Rc<Cell<bool>>,
) -> Result<WorkDone, ClientError> {
    let (started, mut amount) = (Instant::now(), 0);
    while !stop.get() {
        let mut body = Body::open(&address, "/kv?prefix=bench-", "application/x-ndjson").await?;
        let mut lines = 0;
        while let Some(chunk) = body.next().await? {
            lines += chunk.iter().filter(|&&byte| byte == b'\n').count();
        }
        if lines != keys {
            return Err(body.content_error(&format!("got {lines} lines for {keys} keys")));
        }
        amount += lines;
    }
    Ok(WorkDone { amount: amount as f64, elapsed: started.elapsed() })
}

/// Takes backups until `stop` is set. A truncated body is an error.
async fn backup(address: String, stop: Rc<Cell<bool>>) -> Result<WorkDone, ClientError> {
    let (started, mut amount) = (Instant::now(), 0);
    while !stop.get() {
        let mut body = Body::open(&address, "/backup", "*/*").await?;
        while let Some(chunk) = body.next().await? {
            amount += chunk.len();
        }
    }
    Ok(WorkDone { amount: amount as f64 / 1e6, elapsed: started.elapsed() })
}

/// Writes and then deletes temporary keys, which leaves the file mostly empty.
async fn fragment_file(address: &str, keys: &Keys) -> Result<(), ClientError> {
    let mut client = HttpClient::connect(address).await?;
    // A value that compresses would leave a file with little to reclaim.
    let value = STANDARD.encode(keys.next_value(0));
    for first in (0..keys.len() * TEMP_KEYS_PER_KEY).step_by(KEYS_PER_TXN) {
        let numbers = first..first + KEYS_PER_TXN;
        let put = |number| serde_json::json!({ "op": "put", "key": format!("{TEMP_PREFIX}{number:010}"), "value_base64": value });
        let txn = serde_json::json!({ "success": numbers.map(put).collect::<Vec<Value>>() });
        client.send("POST", "/txn", txn.to_string().as_bytes()).await?;
    }
    client.send("DELETE", &format!("/kv?prefix={TEMP_PREFIX}"), b"").await?;
    Ok(())
}

/// Compacts a node's file once. There must have been a write since the deletes of `fragment_file`, because the deleted
/// pages become free only when their last reader has finished.
async fn compact(address: String) -> Result<WorkDone, ClientError> {
    let before = json_number(&conure::get_json(&address, "/status").await?, "db_bytes");
    let started = Instant::now();
    HttpClient::connect(&address).await?.send("POST", "/compact", b"").await?;
    loop {
        sleep(POLL_INTERVAL).await;
        let status = conure::get_json(&address, "/status").await?;
        if status["compacting"] == false {
            let reclaimed = before - json_number(&status, "db_bytes");
            return Ok(WorkDone { amount: reclaimed / 1e6, elapsed: started.elapsed() });
        }
    }
}

fn json_number(document: &Value, name: &str) -> f64 {
    document[name].as_f64().unwrap_or(0.0)
}

/// Repeatedly adds a new node, waits until it is a voter and removes it, until `stop` is set.
async fn join(
    leader: String,
    dir: std::path::PathBuf,
    stop: Rc<Cell<bool>>,
) -> Result<WorkDone, ClusterError> {
    let (mut joined, mut elapsed) = (0, Duration::ZERO);
    while !stop.get() {
        let name = format!("joiner{joined}");
        let started = Instant::now();
        let (mut node, address) = conure::start_joining_node(&name, &dir, &leader)?;
        while !is_voter(&leader, &name, &address).await {
            node.ensure_running()?;
            sleep(POLL_INTERVAL).await;
        }
        elapsed += started.elapsed();
        joined += 1;
        let request = serde_json::json!({ "ID": name }).to_string();
        let client = HttpClient::connect(&leader).await;
        let removed = match client {
            Ok(mut client) => client.send("POST", "/remove", request.as_bytes()).await,
            Err(error) => Err(error),
        };
        removed.map_err(workload_error(Workload::Join))?;
        drop(node);
        fs::remove_dir_all(dir.join(&name)).map_err(ClusterError::io("remove a node's files"))?;
    }
    Ok(WorkDone { amount: f64::from(joined), elapsed })
}

/// Returns whether a node is a voter and reports itself ready.
async fn is_voter(leader: &str, name: &str, address: &str) -> bool {
    let Ok(config) = conure::get_json(leader, "/raft/config").await else { return false };
    let servers = config["servers"].as_array().map_or(&[][..], Vec::as_slice);
    let is_this_voter = |server: &Value| server["id"] == name && server["suffrage"] == "voter";
    let Ok(mut client) = HttpClient::connect(address).await else { return false };
    servers.iter().any(is_this_voter)
        && client.fetch("/readyz").await.is_ok_and(|ready| ready.status == 200)
}
