//! A seed from the founding of its cluster to the verdict.
//!
//! Three or five nodes found a cluster; clients load it while things go wrong; then all faults end, and within
//! `CONVERGENCE_LIMIT` of simulated time every node has to be a voter, ready, and level with the leader, no record may
//! outlive its deadline, and every watcher has to have caught up. Then everything is read from every node, the
//! nodes' states are compared byte for byte (records, sessions, membership, history), and what clients and watchers
//! saw is held against the history that they share. Some runs go on with a backup that is restored (`restores`).

use std::time::Duration;

use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep};

use super::bounds;
use super::client::{are_well, join, status, view};
use super::faults::{Faults, Plan};
use super::invariants::Invariants;
use super::operator::Operator;
use super::report::{Findings, SeedReport};
use super::restores;
use super::timeline::Timeline;
use super::timeline_recorder::{LEAST_KEPT_BYTES, TimelineRecorder};
use super::watchers::Watchers;
use super::workload::{LONGEST_TTL, Load, Workload};
use super::world::{Listener, World};
use conuredb::actors::messages::Consistency;
use conuredb::env::Random;
use conuredb::storage::backup::Export;
use conuredb::types::Retention;

/// Within this time after the last fault a cluster is well again.
const CONVERGENCE_LIMIT: Duration = Duration::from_secs(10);

/// Load that goes on after the last fault.
const LOAD_AFTER: Duration = Duration::from_millis(500);

/// A founding takes a few elections; one that takes longer is a failure.
const FOUNDING_LIMIT: Duration = Duration::from_secs(30);

/// By so much a record or a lease may outlive its time on a cluster that is well: a look of the leader's, and a write.
const MOST_OVERDUE: Duration = Duration::from_secs(1);

/// How often the last reads are tried: a damaged disk may show itself only then, and records go on expiring.
const VERIFY_ATTEMPTS: u32 = 6;

const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Runs a seed. The trace, told to `listener` line by line, has everything that happened.
pub fn run(seed: u64, listener: Listener) -> SeedReport {
    let (mut report, trace) = World::run_before(listener, seed, |world| async move {
        let findings = Findings::default();
        scenario(&world, &findings).await;
        findings.into_report(seed, world.now_ms())
    });
    let digest = Sha256::digest(trace.as_bytes());
    report.digest = digest.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    report
}

async fn scenario(world: &World, findings: &Findings) {
    let machines = if world.random.below(4) == 0 { 5 } else { 3 };
    let plan = Plan::draw(&*world.random, machines);
    let mut load = draw_load(&*world.random);
    world.note(format_args!("{machines} machines, {load:?}, faults: {}", plan.describe()));
    let operator = Operator::new(world, findings);
    set_up(&operator, machines, load.forgets).await;
    load.forgets |= plan.fills_disks();
    if !converge(&operator, FOUNDING_LIMIT).await {
        return findings.violation(world, "no cluster was founded");
    }
    let workload = Workload::new(world, findings, load, operator.names.clone());
    let names = operator.names.clone();
    let watchers = Watchers::new(world, findings, load, names);
    let timeline_recorder = TimelineRecorder::default();
    let invariants = Invariants::new(&operator, &timeline_recorder, load.watchers);
    let faults = async {
        Faults::new(&operator, plan).run().await;
        sleep(LOAD_AFTER).await;
        workload.stop();
        watchers.stop();
        converge(&operator, CONVERGENCE_LIMIT).await
    };
    let backup = restores::take_backup(&operator);
    let work = futures_util::future::join4(faults, workload.run(), watchers.run(), backup);
    let (is_well, (), (), backup) = invariants.watch_while(work).await;
    if !is_well {
        let what = format!("not well within {CONVERGENCE_LIMIT:?} of the last fault");
        return findings.violation(world, format!("{what}: {}", tell(&operator).await));
    }
    if !end_what_is_due(&operator).await {
        findings.violation(world, "records outlive their deadlines, or the past its retention");
    }
    if let Some(revision) = newest_revision(&operator).await {
        watchers.catch_up(revision, CONVERGENCE_LIMIT).await;
    }
    if let Some(timeline) = verify(&operator, &workload, &timeline_recorder).await {
        bounds::look_at_rest(&operator);
        workload.judge(&timeline, &timeline_recorder);
        watchers.judge(&timeline);
        if let Some(backup) = backup {
            restores::restore_twice(&operator, &backup, &timeline).await;
        }
    }
}

/// Starts all machines for the first time. In half of the runs they found their cluster by a list, in any order of starts, and
/// one of them may not reach the others at first.
async fn set_up(operator: &Operator, machines: usize, forgets: bool) {
    let world = &operator.world;
    let mut names: Vec<String> = (1..=machines).map(|number| format!("n{number}")).collect();
    let by_list = world.random.below(2) == 0;
    if by_list {
        operator.found_by(&names);
        names.rotate_left(world.random.below(machines as u64) as usize);
        if world.random.below(2) == 0 {
            names.reverse();
        }
    }
    let alone = names[world.random.below(machines as u64) as usize].clone();
    let is_parted = by_list && world.random.below(3) == 0;
    if is_parted {
        operator.part(&alone, &names);
    }
    for name in &names {
        operator.set_up(name, draw_retention(&*world.random, forgets)).await;
    }
    if is_parted {
        sleep(Duration::from_millis(world.random.below(4_000))).await;
        world.network.heal();
    }
}

fn draw_load(random: &dyn Random) -> Load {
    Load {
        clients: 2 + random.below(7) as usize,
        groups: 2 + random.below(4) as usize,
        pause: Duration::from_millis(10 + random.below(120)),
        watchers: 1 + random.below(4) as usize,
        has_users: random.below(3) == 0,
        forgets: random.below(3) == 0,
    }
}

/// How much of the past a node is set to keep: so little that some of it goes, and differently from node to node, so that
/// each leader sets another retention. More than happens between two looks of the [`TimelineRecorder`].
fn draw_retention(random: &dyn Random, forgets: bool) -> Retention {
    match forgets {
        false => Retention::default(),
        true => Retention {
            changes: 250 + random.below(500),
            bytes: LEAST_KEPT_BYTES + random.below(1 << 20),
            age_ms: None,
        },
    }
}

/// Waits until all nodes are well, and sees to them meanwhile. A node that is replaced gets the time anew.
async fn converge(operator: &Operator, limit: Duration) -> bool {
    let begun = Instant::now();
    loop {
        operator.tend().await;
        let names = operator.names();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let is_sound = !operator.awaits_repair();
        if is_sound && are_well(&operator.world, &names, names.len()).await && are_level(operator) {
            operator.world.note("all are well");
            return true;
        }
        let since = operator.replaced_at().map_or(begun, |at| at.max(begun));
        if since.elapsed() > limit {
            return false;
        }
        readmit(operator).await;
        sleep(LOOK_EVERY).await;
    }
}

/// Has a node that was removed join again.
async fn readmit(operator: &Operator) {
    let world = &operator.world;
    for name in operator.names() {
        let Some(status) = status(world, &name).await else { continue };
        if !status.not_ready.iter().any(|reason| reason.contains("removed")) {
            continue;
        }
        let others = operator.names();
        for at in others.iter().filter(|at| **at != name) {
            if join(world, at, &name).await.is_ok() {
                world.note(format_args!("{name} joined again"));
                break;
            }
        }
    }
}

/// Whether all nodes have applied the same entries.
fn are_level(operator: &Operator) -> bool {
    let names = operator.names();
    let applied = |name: &String| operator.world.state(name).map(|state| state.applied());
    let first = applied(&names[0]);
    first.is_some() && names.iter().all(|name| applied(name) == first)
}

/// How each node stands, for a message.
async fn tell(operator: &Operator) -> String {
    let mut lines = Vec::new();
    for name in operator.names() {
        lines.push(match status(&operator.world, &name).await {
            None => format!("{name} does not answer"),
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

/// Waits until nothing is left that ends by itself, and the past is kept as the leader is set to. Nobody writes any more: all
/// that has a time to live is gone when the longest has passed.
async fn end_what_is_due(operator: &Operator) -> bool {
    let begun = Instant::now();
    while begun.elapsed() < CONVERGENCE_LIMIT {
        let has_ended = has_ended(operator).await;
        if has_ended == Some(false) && begun.elapsed() > LONGEST_TTL + MOST_OVERDUE {
            return false;
        }
        if has_ended == Some(true) && keeps_what_it_should(operator).await == Some(true) {
            return true;
        }
        operator.tend().await;
        sleep(LOOK_EVERY).await;
    }
    false
}

/// Whether no record and no lease waits for its end.
async fn has_ended(operator: &Operator) -> Option<bool> {
    let world = &operator.world;
    let leader = status(world, &operator.names()[0]).await?.leader?.name;
    Some(world.state(&leader)?.next_deadline_ms().ok()?.is_none())
}

/// Whether the leader's settings of the past are in force, and no more is kept than they allow.
async fn keeps_what_it_should(operator: &Operator) -> Option<bool> {
    let world = &operator.world;
    let leader = status(world, &operator.names()[0]).await?.leader?.name;
    let state = world.state(&leader)?;
    let in_force = state.retention().ok()?;
    let keeps_too_much = state.keeps_too_much(state.clock_ms()).ok()?;
    Some(in_force == operator.retention(&leader) && !keeps_too_much)
}

/// The revision that the cluster has come to.
async fn newest_revision(operator: &Operator) -> Option<u64> {
    for name in operator.names() {
        if let Ok(read) = view(&operator.world, &name, Consistency::Linearizable).await {
            return Some(read.view.revision());
        }
    }
    None
}

/// Reads everything from every node, compares their states, and reads the history that they share. A disk that was
/// damaged may show it only now; then the machine is replaced and all is read again.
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
            world.note(format_args!("states: {hashes:?}"));
            if hashes.iter().any(|(_, hash)| *hash != hashes[0].1) {
                findings.violation(world, format!("nodes differ in state: {hashes:?}"));
            }
            let name = &hashes[0].0;
            timeline_recorder.look(operator);
            if timeline_recorder.has_gap() {
                return None;
            }
            match Timeline::read(&world.state(name)?, &timeline_recorder.deeds()) {
                Ok(timeline) => return Some(timeline),
                Err(error) if error.is_about_storage() => {
                    world.note(format_args!("the history of {name}: {error}"));
                    findings.complain(name, world.starts(name));
                }
                Err(error) => {
                    findings.violation(world, format!("the history of {name}: {error}"));
                    return None;
                }
            }
        }
        timeline_recorder.look(operator);
        operator.tend().await;
        if !converge(operator, CONVERGENCE_LIMIT).await {
            findings.violation(world, format!("not well again: {}", tell(operator).await));
            return None;
        }
    }
    findings.violation(world, "the states of the nodes cannot be read");
    None
}

/// A hash of each node's whole state; `None` when one cannot be read, or they are not level.
fn state_hashes(operator: &Operator) -> Option<Vec<(String, String)>> {
    if !are_level(operator) {
        return None;
    }
    let mut hashes = Vec::new();
    for name in operator.names() {
        let mut export = Export::new(operator.world.state(&name)?);
        let mut hasher = Sha256::new();
        loop {
            match export.next_piece() {
                Ok(Some(piece)) => hasher.update(&piece),
                Ok(None) => break,
                Err(error) => {
                    operator.world.note(format_args!("the state of {name}: {error}"));
                    operator.findings.complain(&name, operator.world.starts(&name));
                    return None;
                }
            }
        }
        let hash = hasher.finalize().iter().take(6).map(|byte| format!("{byte:02x}")).collect();
        hashes.push((name, hash));
    }
    Some(hashes)
}
