//! The run of one seed, from cluster bootstrap to verdict.
//!
//! Three or five nodes bootstrap a cluster, and clients load it while faults are injected. Then all faults end. Within
//! `CONVERGENCE_TIMEOUT` of simulated time every node must be a ready voter that has caught up with the leader, no record
//! may outlive its deadline, and every watcher must have caught up.
//!
//! Finally, all data is read from every node, the nodes' states are compared byte for byte (records, sessions,
//! membership, history), and the observations of clients and watchers are checked against the timeline, which is the
//! store's change history. Some runs have slow links (`slow_links`), and some continue by restoring a backup (`restores`).

use std::collections::BTreeSet;
use std::time::Duration;

use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep};

use super::bounds;
use super::checkpoints;
use super::client::{are_healthy, join, status, view};
use super::environment::etcd_url;
use super::faults::{Faults, Plan};
use super::invariants::Invariants;
use super::operator::Operator;
use super::report::{Findings, SeedReport};
use super::slow_links::{self, adjust_deadline};
use super::timeline::Timeline;
use super::timeline_recorder::{MIN_RETENTION_BYTES, TimelineRecorder};
use super::watchers::Watchers;
use super::workload::{MAX_TTL, Workload, WorkloadOptions};
use super::world::{TraceListener, World};
use super::{recovery, restores};
use conuredb::actors::messages::Consistency;
use conuredb::env::Random;
use conuredb::knobs::{self, Knobs};
use conuredb::storage::backup::Export;
use conuredb::types::Retention;

/// The time after the last fault within which the cluster must be healthy again.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// The time for which the load continues after the last fault.
const LOAD_AFTER_FAULTS: Duration = Duration::from_millis(500);

/// The timeout of the bootstrap, which should take only a few elections.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);

/// The time by which a record or lease may outlive its TTL in a healthy cluster: one expiry check by the leader, and
/// one write.
const MAX_EXPIRY_DELAY: Duration = Duration::from_secs(1);

/// The number of attempts at the final reads. An attempt can fail because it is the first to find corruption, or
/// because records are still expiring.
const VERIFY_ATTEMPTS: u32 = 6;

/// The fragment size of etcd watch responses, so small that two or three events fill a fragment.
const FRAGMENT_BYTES: usize = 1_500;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs a seed. `listener` receives each line of the trace.
pub fn run(seed: u64, listener: TraceListener) -> SeedReport {
    let (report, trace) = World::run_with_listener(listener, seed, |world| async move {
        let findings = Findings::default();
        scenario(&world, &findings).await;
        findings.into_report(seed, world.now_ms())
    });
    report.with_digest(&trace)
}

async fn scenario(world: &World, findings: &Findings) {
    let machines = if world.random.below(4) == 0 { 5 } else { 3 };
    let plan = Plan::generate(&*world.random, machines);
    let mut load = random_load(&*world.random);
    let knobs = Knobs {
        fragment_bytes: Some(FRAGMENT_BYTES),
        hashes_inline: true,
        ..checkpoints::choose_knobs(&*world.random)
    };
    knobs::set(knobs);
    world.trace(format_args!(
        "{machines} machines, {load:?}, {knobs:?}, faults: {}",
        plan.describe()
    ));
    let operator = Operator::new(world, findings);
    set_up(&operator, machines, load.trims_history).await;
    load.trims_history |= plan.fills_disks();
    if !converge(&operator, BOOTSTRAP_TIMEOUT).await {
        return findings.violation(world, "the cluster failed to bootstrap");
    }
    slow_links::check_leader_is_stable(&operator).await;
    let workload = Workload::new(world, findings, load, operator.names.clone());
    let names = operator.names.clone();
    let watchers = Watchers::new(world, findings, load, names);
    let timeline_recorder = TimelineRecorder::default();
    let invariants = Invariants::new(&operator, &timeline_recorder, load.max_watches());
    let faults = async {
        Faults::new(&operator, plan).run().await;
        sleep(LOAD_AFTER_FAULTS).await;
        workload.stop();
        watchers.stop();
        converge(&operator, CONVERGENCE_TIMEOUT).await
    };
    let backup = restores::take_backup(&operator);
    let work = futures_util::future::join4(faults, workload.run(), watchers.run(), backup);
    let (is_healthy, (), (), backup) = invariants.check_while(work).await;
    if !is_healthy {
        let timeout = adjust_deadline(world, CONVERGENCE_TIMEOUT);
        let message = format!("the cluster is not healthy {timeout:?} after the last fault");
        return findings
            .violation(world, format!("{message}: {}", describe_nodes(&operator).await));
    }
    if !wait_for_expiry_and_trimming(&operator).await {
        findings.violation(
            world,
            "records outlived their TTLs, or the history exceeds its retention limits",
        );
    }
    if let Some(revision) = newest_revision(&operator).await {
        watchers.catch_up(revision, CONVERGENCE_TIMEOUT).await;
        workload.catch_up_etcd_watches(revision, CONVERGENCE_TIMEOUT).await;
    }
    check_etcd_urls(&operator).await;
    if let Some(timeline) = verify(&operator, &workload, &timeline_recorder).await {
        bounds::check_idle(&operator);
        workload.verify(&timeline, &timeline_recorder);
        watchers.verify(&timeline);
        checkpoints::check_postponed(&operator, &timeline).await;
        if let Some(backup) = backup {
            restores::restore_twice(&operator, &backup, &timeline).await;
        } else if let Err(message) = recovery::recover_and_return(&operator).await {
            findings.violation(world, message);
        }
    }
}

/// Starts all machines for the first time. In half of the runs they bootstrap from a member list, in varying start
/// order, and one of them may be partitioned at first.
async fn set_up(operator: &Operator, machines: usize, trims_history: bool) {
    let world = &operator.world;
    let mut names: Vec<String> = (1..=machines).map(|number| format!("n{number}")).collect();
    slow_links::choose_distances(world, &names);
    let uses_member_list = world.random.below(2) == 0;
    if uses_member_list {
        operator.set_initial_cluster(&names);
        names.rotate_left(world.random.below(machines as u64) as usize);
        if world.random.below(2) == 0 {
            names.reverse();
        }
    }
    let isolated = names[world.random.below(machines as u64) as usize].clone();
    let is_partitioned = uses_member_list && world.random.below(3) == 0;
    if is_partitioned {
        operator.isolate(&isolated, &names);
    }
    for name in &names {
        operator.set_up(name, random_retention(&*world.random, trims_history)).await;
    }
    if is_partitioned {
        sleep(Duration::from_millis(world.random.below(4_000))).await;
        world.network.heal();
    }
}

fn random_load(random: &dyn Random) -> WorkloadOptions {
    WorkloadOptions {
        clients: 2 + random.below(7) as usize,
        groups: 2 + random.below(4) as usize,
        max_delay: Duration::from_millis(10 + random.below(120)),
        watchers: 1 + random.below(4) as usize,
        has_users: random.below(3) == 0,
        has_etcd: random.below(2) == 0,
        trims_history: random.below(3) == 0,
    }
}

/// Chooses a node's history retention. With `trims_history` it is small enough to cause trimming, and differs between
/// nodes, so that each new leader changes the retention in effect. It always exceeds what is written between two polls
/// of the [`TimelineRecorder`].
fn random_retention(random: &dyn Random, trims_history: bool) -> Retention {
    match trims_history {
        false => Retention::default(),
        true => Retention {
            changes: 250 + random.below(500),
            bytes: MIN_RETENTION_BYTES + random.below(1 << 20),
            age_ms: None,
        },
    }
}

/// Waits until all nodes are healthy, restarting them as needed. Replacing a node restarts the timeout.
async fn converge(operator: &Operator, timeout: Duration) -> bool {
    let timeout = adjust_deadline(&operator.world, timeout);
    let started_at = Instant::now();
    loop {
        operator.supervise().await;
        let names = operator.names();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let is_intact = !operator.awaits_repair();
        if is_intact
            && are_healthy(&operator.world, &names, names.len()).await
            && are_caught_up(operator)
        {
            operator.world.trace("all nodes are healthy");
            return true;
        }
        let since = operator.replaced_at().map_or(started_at, |at| at.max(started_at));
        if since.elapsed() > timeout {
            return false;
        }
        readmit(operator).await;
        sleep(POLL_INTERVAL).await;
    }
}

/// Adds removed nodes to the cluster again. Also repeats an interrupted join of the bootstrap node, which has no seeds
/// until it is restarted.
async fn readmit(operator: &Operator) {
    let world = &operator.world;
    for name in operator.names() {
        let Some(status) = status(world, &name).await else { continue };
        let reports = |text| status.not_ready.iter().any(|reason| reason.contains(text));
        let has_no_seeds = name == operator.names()[0] && world.start_count(&name) == 1;
        let is_half_joined =
            status.cluster_id.is_some() && reports("not yet received a membership");
        if !(reports("removed") || has_no_seeds && is_half_joined) {
            continue;
        }
        let others = operator.names();
        for via in others.iter().filter(|via| **via != name) {
            if join(world, via, &name).await.is_ok() {
                world.trace(format_args!("{name} joined again"));
                break;
            }
        }
    }
}

/// Whether all nodes have applied the same entries.
fn are_caught_up(operator: &Operator) -> bool {
    let names = operator.names();
    let applied = |name: &String| operator.world.state(name).map(|state| state.applied());
    let first = applied(&names[0]);
    first.is_some() && names.iter().all(|name| applied(name) == first)
}

/// Describes the status of each node, for a failure message.
async fn describe_nodes(operator: &Operator) -> String {
    let mut lines = Vec::new();
    for name in operator.names() {
        lines.push(match status(&operator.world, &name).await {
            None => format!("{name} does not respond"),
            Some(status) => format!(
                "{name}: {:?} in term {}, leader {}, applied {} of {}, {} members, {}",
                status.role,
                status.term,
                status.leader.map_or("unknown".into(), |leader| leader.name),
                status.applied_index,
                status.commit_index,
                status.member_count,
                status.not_ready.join(", ")
            ),
        });
    }
    lines.join("; ")
}

/// Waits until all TTLs have expired and the history matches the leader's retention. Writes have stopped, so everything
/// with a TTL must be gone after the longest one.
async fn wait_for_expiry_and_trimming(operator: &Operator) -> bool {
    let started_at = Instant::now();
    let max_delay = adjust_deadline(&operator.world, MAX_EXPIRY_DELAY);
    while started_at.elapsed() < adjust_deadline(&operator.world, CONVERGENCE_TIMEOUT) {
        let has_all_expired = has_all_expired(operator).await;
        if has_all_expired == Some(false) && started_at.elapsed() > MAX_TTL + max_delay {
            return false;
        }
        if has_all_expired == Some(true) && is_within_retention(operator).await == Some(true) {
            return true;
        }
        operator.supervise().await;
        sleep(POLL_INTERVAL).await;
    }
    false
}

/// Returns whether no record or lease is still due to expire.
async fn has_all_expired(operator: &Operator) -> Option<bool> {
    let world = &operator.world;
    let leader = status(world, &operator.names()[0]).await?.leader?.name;
    Some(world.state(&leader)?.next_deadline_ms().ok()?.is_none())
}

/// Returns whether the leader's retention settings are in effect and the history is within them.
async fn is_within_retention(operator: &Operator) -> Option<bool> {
    let world = &operator.world;
    let leader = status(world, &operator.names()[0]).await?.leader?.name;
    let state = world.state(&leader)?;
    let effective = state.retention().ok()?;
    let exceeds_retention = state.needs_trimming(state.clock_ms()).ok()?;
    Some(effective == operator.retention(&leader) && !exceeds_retention)
}

/// Requires that every node learns the current etcd URL of every member, and keeps no other.
async fn check_etcd_urls(operator: &Operator) {
    let (world, started_at) = (&operator.world, Instant::now());
    loop {
        let names = operator.names();
        let expected: BTreeSet<_> =
            names.iter().map(|it| etcd_url(it, world.start_count(it))).collect();
        let has_all_urls = |name: &String| {
            let state = world.gateway(name).map(|gateway| gateway.etcd.borrow().clone());
            state.is_some_and(|state| expected == state.urls.values().cloned().collect())
        };
        let Some(name) = names.iter().find(|name| !has_all_urls(name)) else { return };
        if started_at.elapsed() > CONVERGENCE_TIMEOUT {
            let problem = format!("{name} does not list the members' etcd URLs {expected:?}");
            return operator.findings.violation(world, problem);
        }
        operator.supervise().await;
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the current revision of the cluster.
async fn newest_revision(operator: &Operator) -> Option<u64> {
    for name in operator.names() {
        if let Ok(read) = view(&operator.world, &name, Consistency::Linearizable).await {
            return Some(read.view.revision());
        }
    }
    None
}

/// Reads all data from every node, compares their states, and returns their common timeline. If corruption only
/// surfaces now, the machine is replaced and the reads are repeated.
async fn verify(
    operator: &Operator,
    workload: &Workload,
    timeline_recorder: &TimelineRecorder,
) -> Option<Timeline> {
    let findings = &operator.findings;
    let world = &operator.world;
    for _ in 0..VERIFY_ATTEMPTS {
        let mut all_read = true;
        for name in operator.names() {
            all_read &= workload.read_all(&name).await;
        }
        if all_read && let Some(hashes) = state_hashes(operator) {
            world.trace(format_args!("states: {hashes:?}"));
            if hashes.iter().any(|(_, hash)| *hash != hashes[0].1) {
                findings.violation(world, format!("nodes differ in state: {hashes:?}"));
            }
            let name = &hashes[0].0;
            timeline_recorder.poll(operator);
            if timeline_recorder.has_gap() {
                return None;
            }
            match Timeline::read(&world.state(name)?, &timeline_recorder.changes()) {
                Ok(timeline) => return Some(timeline),
                Err(error) if error.is_storage_error() => {
                    world.trace(format_args!("failed to read the history of {name}: {error}"));
                    findings.record_storage_error(name, world.start_count(name));
                }
                Err(error) => {
                    findings.violation(world, format!("invalid history on {name}: {error}"));
                    return None;
                }
            }
        }
        timeline_recorder.poll(operator);
        operator.supervise().await;
        if !converge(operator, CONVERGENCE_TIMEOUT).await {
            findings.violation(
                world,
                format!(
                    "the cluster did not become healthy again: {}",
                    describe_nodes(operator).await
                ),
            );
            return None;
        }
    }
    findings.violation(world, "failed to read the final states of the nodes");
    None
}

/// Hashes the whole state of each node. Returns `None` if one is unreadable or their applied indexes differ.
fn state_hashes(operator: &Operator) -> Option<Vec<(String, String)>> {
    if !are_caught_up(operator) {
        return None;
    }
    let mut hashes = Vec::new();
    for name in operator.names() {
        let mut export = Export::new(operator.world.state(&name)?);
        let mut hasher = Sha256::new();
        loop {
            match export.next_chunk() {
                Ok(Some(chunk)) => hasher.update(&chunk),
                Ok(None) => break,
                Err(error) => {
                    operator
                        .world
                        .trace(format_args!("failed to read the state of {name}: {error}"));
                    operator
                        .findings
                        .record_storage_error(&name, operator.world.start_count(&name));
                    return None;
                }
            }
        }
        let hash = hasher.finalize().iter().take(6).map(|byte| format!("{byte:02x}")).collect();
        hashes.push((name, hash));
    }
    Some(hashes)
}
