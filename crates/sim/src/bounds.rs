//! Resource bounds that hold on every node under all faults: memory, queues, connections and files.
//!
//! The checks use quantities that the nodes bound or count themselves. Some bounds are settings, which are small in
//! simulation. Others detect leaks, such as a watch that is still counted after its client has disconnected, or the
//! file of an abandoned snapshot.

use std::collections::BTreeMap;
use std::time::Duration;

use conure_storage::storage::disk::MemDisk;
use tokio::time::{Instant, sleep};

use super::environment::options;
use super::operator::Operator;

/// Connections from a node to each peer: one per class of traffic (lane), one for monitoring, one to identify the peer, and one on which a
/// node without a leader compares its history.
const CONNECTIONS_PER_PEER: u64 = 7;

/// Each request queue of a node (to peers, from peers, for the Raft actor, for the log) may hold this many requests per
/// peer, plus `QUEUE_MARGIN` for up to eight clients. A connection may take seven seconds to fail, and abandoned
/// heartbeats stay queued until then, so this is about twice the number of heartbeats in seven seconds. A queue that
/// grows without bound still exceeds it.
const MAX_QUEUED_PER_PEER: u64 = 150;
const QUEUE_MARGIN: u64 = 64;

/// The bound on each request queue in an idle cluster, which has only heartbeats, autopilot reads, and checks of expiry
/// and health.
const MAX_QUEUED_PER_IDLE_PEER: u64 = 20;

/// The bound on live tasks per machine. It covers openraft's tasks, one per request in progress and one per direction
/// of a connection, including tasks of previous starts that have not exited yet. This is far above what a run needs,
/// and detects leaks of tasks that nothing else counts.
const TASKS_PER_MACHINE: usize = 1_000;

/// Log segments allowed in addition to those that a purge leaves: the active one, and spares.
const EXTRA_SEGMENTS: u64 = 8;

/// The log is purged when it reaches this multiple of `checkpoint_bytes`.
const LOG_FACTOR: u64 = 3;

/// The time within which a log must return to its bound. Every node keeps the entries that the backup lacks, and after an outage
/// of the location, the leader may still be uploading them.
const PURGE_TIMEOUT: Duration = Duration::from_mins(1);
const PURGE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The bound on snapshots that are being received or waiting to be installed.
const MAX_INCOMING_SNAPSHOTS: usize = 2;

/// Checks the bounds on all running nodes.
pub fn check(operator: &Operator, watchers: usize) {
    let peers = operator.machines().len() as u64 - 1;
    check_limits(operator, watchers, MAX_QUEUED_PER_PEER * peers + QUEUE_MARGIN);
}

fn check_limits(operator: &Operator, watchers: usize, max_queued: u64) {
    let world = &operator.world;
    let names = operator.machines();
    let report = |message: String| operator.findings.violation(world, message);
    let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
    if tasks > names.len() * TASKS_PER_MACHINE {
        report(format!("{tasks} tasks are alive on {} machines", names.len()));
    }
    for name in &names {
        let Some(usage) = world.resource_usage(name) else { continue };
        let max_staged = options(name, &[]).log.max_staged_bytes;
        if usage.staged_log_bytes > max_staged {
            report(format!(
                "{} bytes are staged for the log of {name}, which exceeds the limit",
                usage.staged_log_bytes
            ));
        }
        if usage.peer_connections > CONNECTIONS_PER_PEER * (names.len() as u64 - 1) {
            report(format!(
                "{name} has {} peer connections, which exceeds the limit",
                usage.peer_connections
            ));
        }
        if usage.watchers > watchers as u64 {
            report(format!(
                "{name} counts {} watchers, but at most {watchers} exist",
                usage.watchers
            ));
        }
        for (queue, queued) in usage.queues {
            if queued > max_queued {
                report(format!(
                    "{queued} requests are queued {queue} on {name}, which exceeds the limit"
                ));
            }
        }
    }
}

/// Checks the tighter bounds of a healthy, idle cluster.
pub async fn check_idle(operator: &Operator) {
    let peers = operator.machines().len() as u64 - 1;
    check_limits(operator, 0, MAX_QUEUED_PER_IDLE_PEER * peers.max(2));
    let world = &operator.world;
    let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
    world.trace(format_args!("{tasks} tasks are alive"));
    let deadline = Instant::now() + PURGE_TIMEOUT;
    for name in operator.names() {
        while let Some(message) = excess_files(operator, &name) {
            if Instant::now() >= deadline {
                return operator.findings.violation(world, message);
            }
            world.trace(format_args!("{message}; waiting for a purge"));
            sleep(PURGE_POLL_INTERVAL).await;
        }
    }
}

/// Describes the files of a node if they exceed their bounds.
fn excess_files(operator: &Operator, name: &str) -> Option<String> {
    let options = options(name, &[]);
    let max_log_bytes =
        options.timing.checkpoint_bytes * LOG_FACTOR + options.log.segment_bytes * EXTRA_SEGMENTS;
    let files = BTreeMap::from_iter(operator.world.disks(name).iter().flat_map(MemDisk::contents));
    let log_files = files.iter().filter(|(file, _)| file.starts_with("log-"));
    let log_bytes: u64 = log_files.map(|(_, content)| content.len() as u64).sum();
    let incoming: Vec<_> = files.keys().filter(|file| file.starts_with("incoming-")).collect();
    (log_bytes > max_log_bytes || incoming.len() > MAX_INCOMING_SNAPSHOTS).then(|| {
        format!("{name} exceeds its file limits: {log_bytes} bytes of log, incoming snapshots {incoming:?}")
    })
}
