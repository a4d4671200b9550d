//! The main loop of the soak test.
//!
//! In each round, clients run while faults are injected and repaired one at a time, and then the histories are checked.
//! Rounds are short enough for their histories to fit easily in memory. All rounds use the same cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use conure_harness::POLL_INTERVAL;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::Failure;
use crate::applications::Applications;
use crate::cli::{CommonArgs, SoakArgs};
use crate::disaster;
use crate::disks::Disk;
use crate::faults::Faults;
use crate::findings::Findings;
use crate::fleet::{FaultEnvironment, Fleet};
use crate::kinds::{Deck, Kind};
use crate::network::Network;
use crate::security::Security;
use crate::tools::Tools;
use crate::upgrade::Upgrade;
use crate::verify::verify_round;
use crate::watchers::Watchers;
use crate::workload::Workload;

/// The number of faults per round.
const ROUND_FAULTS: u64 = 20;

/// The minimum number of operations per round in a run that is limited only by time.
const ROUND_OPS: u64 = 15_000;

/// The time that clients may make no progress while all nodes are healthy.
const PROGRESS_TIMEOUT: Duration = Duration::from_mins(1);

/// The settings of the nodes:
///
/// * A checkpoint every few thousand writes and a short log, so that a returning node sometimes needs a snapshot.
/// * Segments that fit on a small disk.
/// * Timeouts that avoid spurious elections on a busy machine.
const FLAGS: &[&str] = &[
    "--set=raft.checkpoint_log_bytes=1MiB",
    "--set=raft.keep_log_entries=200",
    "--set=storage.log_segment_bytes=12MiB",
    "--set=raft.heartbeat_interval=300ms",
    "--set=raft.election_timeout_min=1000ms",
    "--set=raft.election_timeout_max=2000ms",
];

/// The limits at which a run stops.
struct Goal {
    faults: u64,
    ops: u64,
    duration: Option<Duration>,
    started_at: Instant,
}

impl Goal {
    fn rounds(&self) -> u64 {
        match self.duration {
            Some(_) => u64::MAX,
            None => self.faults.div_ceil(ROUND_FAULTS).max(1),
        }
    }

    fn is_expired(&self) -> bool {
        self.duration.is_some_and(|duration| self.started_at.elapsed() > duration)
    }

    /// Returns the fraction of the run that has passed after this many faults.
    fn progress(&self, faults: u64) -> f64 {
        match self.duration {
            Some(duration) => self.started_at.elapsed().div_duration_f64(duration),
            None => faults as f64 / self.faults as f64,
        }
    }

    /// Returns the numbers of faults and operations for `round`.
    fn round_quota(&self, round: u64) -> (u64, u64) {
        if self.duration.is_some() {
            return (ROUND_FAULTS, ROUND_OPS);
        }
        let part = |all: u64| all * (round + 1) / self.rounds() - all * round / self.rounds();
        (part(self.faults), part(self.ops))
    }
}

/// Runs the soak test. Returns whether it passed.
pub async fn run(common: &CommonArgs, args: &SoakArgs) -> Result<bool, Failure> {
    let seed = args.seed.unwrap_or_else(rand::random);
    let count = usize::from(common.nodes);
    let findings = Arc::new(Findings::new(seed, count as u64));
    findings.log(format_args!("seed {seed}, {count} nodes, {} clients", args.clients));
    let tools = Tools::detect();
    let kinds = supported_kinds(args, &tools, &findings);
    if kinds.is_empty() {
        return Err(
            "none of these kinds of faults can be injected; choose others with --kinds".into()
        );
    }
    let mut env = FaultEnvironment {
        network: Some(Network::open(count).await?),
        ..FaultEnvironment::default()
    };
    if kinds.iter().any(|kind| kind.needs_disks()) {
        env.disks = (0..count).map(|_| Disk::create()).collect::<Result<_, _>>()?;
    }
    let libfaketime =
        tools.libfaketime.as_deref().ok().filter(|_| kinds.contains(&Kind::ClockJump));
    let mut backup_dir = tempfile::tempdir()?;
    let backup_flags =
        disaster::flags(backup_dir.path(), args.production || seed.is_multiple_of(2))?;
    let upgrade = Upgrade {
        program: common.program()?,
        old_nodes: args.upgrade_from.as_ref().map_or(0, |_| count),
    };
    let program = args.upgrade_from.as_ref().unwrap_or(&upgrade.program);
    env.security =
        args.production.then(|| Security::create(program, backup_dir.path(), count)).transpose()?;
    let flags =
        Vec::from_iter(FLAGS.iter().copied().chain(backup_flags.iter().map(String::as_str)));
    let mut fleet = Fleet::bootstrap(program, count, &flags, env, libfaketime).await?;
    findings.log(format_args!("{count} voters, {} kinds of faults", kinds.len()));

    let goal = Goal {
        faults: args.faults,
        ops: args.ops,
        duration: args.duration(),
        started_at: Instant::now(),
    };
    let mut soak = Soak {
        args,
        fleet: &mut fleet,
        findings: &findings,
        goal,
        upgrade,
        deck: Deck::new(kinds),
        rng: StdRng::seed_from_u64(seed),
    };
    // A cluster that does not recover is a violation, not an error of this tool.
    if let Err(error) = soak.run(&backup_flags).await {
        findings.violation(error);
    }
    let totals = findings.summary();
    if totals.failed() {
        println!("{}\nlogs and data are kept in {}", fleet.log_tails(), fleet.keep());
        backup_dir.disable_cleanup(true);
        println!("the backup and the key are kept in {}", backup_dir.path().display());
    }
    let faults: Vec<String> =
        totals.faults_by_kind.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
    findings.log(format_args!("{} faults: {}", totals.faults, faults.join(", ")));
    findings.log(format_args!(
        "{} operations checked, {} writes acknowledged; {} violations, {} lost, {} duplicated, {} undecided",
        totals.checked_ops, totals.acknowledged_writes, totals.violations, totals.lost, totals.duplicated, totals.undecided
    ));
    if common.json {
        println!("{}", serde_json::to_string(&totals)?);
    }
    Ok(!totals.failed())
}

/// Returns the requested fault kinds that this machine supports.
fn supported_kinds(args: &SoakArgs, tools: &Tools, findings: &Findings) -> Vec<Kind> {
    use clap::ValueEnum;
    let requested = match args.kinds.is_empty() {
        true => Kind::value_variants(),
        false => &args.kinds,
    };
    let mut supported = Vec::new();
    for kind in requested {
        match kind.missing_prerequisite(tools) {
            None if args.production && *kind == Kind::MisroutedClusters => {
                findings.skipped(*kind, "it needs a cluster without TLS".to_owned())
            }
            None => supported.push(*kind),
            Some(missing) => findings.skipped(*kind, missing),
        }
    }
    supported
}

/// A run on a cluster that has started.
struct Soak<'a> {
    args: &'a SoakArgs,
    fleet: &'a mut Fleet,
    findings: &'a Arc<Findings>,
    goal: Goal,
    upgrade: Upgrade,
    deck: Deck,
    rng: StdRng,
}

impl Soak<'_> {
    async fn run(&mut self, backup_flags: &[String]) -> Result<(), Failure> {
        let mut round = 0;
        while round < self.goal.rounds() && !self.goal.is_expired() {
            self.run_round(round).await?;
            round += 1;
        }
        if self.findings.summary().failed() {
            return Ok(());
        }
        if self.args.upgrade_from.is_some() {
            self.upgrade.finish(self.fleet, self.findings).await?;
        }
        disaster::kill_and_restore(self.fleet, backup_flags, self.findings).await
    }

    async fn run_round(&mut self, round: u64) -> Result<(), Failure> {
        let workload = Arc::new(Workload::new(self.fleet, self.findings, round));
        let watchers = Watchers::start(self.fleet, &workload.prefix).await?;
        let clients = workload.start(usize::from(self.args.clients), self.rng.random())?;
        let applications = self
            .args
            .production
            .then(|| Applications::start(self.fleet, self.findings, round))
            .transpose()?;
        let injected = self.inject_faults(&workload, round).await;
        workload.stop(clients).await;
        injected?;
        if let Some((applications, running)) = applications {
            applications.verify(running, self.fleet).await?;
        }
        verify_round(self.fleet, &workload, &watchers, self.findings).await
    }

    /// Injects the faults of a round, spread evenly over its operations.
    async fn inject_faults(&mut self, workload: &Arc<Workload>, round: u64) -> Result<(), Failure> {
        let Soak { fleet, findings, goal, upgrade, deck, rng, .. } = self;
        let (faults, ops) = goal.round_quota(round);
        for number in 0..faults {
            wait_for_operations(workload, ops * number / faults).await?;
            let Some(kind) = deck.draw(rng) else { break };
            if goal.is_expired() {
                return upgrade.advance(fleet, findings, 1.0).await;
            }
            upgrade.advance(fleet, findings, goal.progress(findings.summary().faults)).await?;
            let kind = if upgrade.forbids(kind) { Kind::Terminate } else { kind };
            let started_at = Instant::now();
            let description = Faults { fleet, findings, workload, rng }.inject(kind).await;
            let description = description.map_err(|error| format!("{}: {error}", kind.name()))?;
            let fault_duration = started_at.elapsed();
            fleet
                .wait_until_healthy()
                .await
                .map_err(|error| format!("after {} {description}: {error}", kind.name()))?;
            findings.fault(kind);
            let seconds = (
                fault_duration.as_secs_f64(),
                (started_at.elapsed() - fault_duration).as_secs_f64(),
            );
            findings.log(format_args!(
                "{} {description}: lasted {:.1} s, all nodes healthy {:.1} s later",
                kind.name(),
                seconds.0,
                seconds.1
            ));
        }
        if round + 1 == goal.rounds() {
            upgrade.advance(fleet, findings, 1.0).await?;
        }
        wait_for_operations(workload, ops).await
    }
}

/// Waits until the clients have completed `ops` operations. A stall while all nodes are healthy is an error.
async fn wait_for_operations(workload: &Workload, ops: u64) -> Result<(), Failure> {
    let (mut completed, mut last_progress_at) = (workload.operations(), Instant::now());
    while completed < ops {
        tokio::time::sleep(POLL_INTERVAL).await;
        let current = workload.operations();
        if current > completed {
            (completed, last_progress_at) = (current, Instant::now());
        } else if last_progress_at.elapsed() > PROGRESS_TIMEOUT {
            return Err(format!(
                "all nodes are healthy, but no client completed an operation for {PROGRESS_TIMEOUT:?}"
            )
            .into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_share_all_faults_and_operations() {
        for (faults, ops) in [(60, 50_000), (7, 1_000), (0, 10), (41, 3)] {
            let goal = Goal { faults, ops, duration: None, started_at: Instant::now() };
            let shares: Vec<(u64, u64)> =
                (0..goal.rounds()).map(|round| goal.round_quota(round)).collect();
            assert_eq!(shares.iter().map(|share| share.0).sum::<u64>(), faults);
            assert_eq!(shares.iter().map(|share| share.1).sum::<u64>(), ops);
            assert!(shares.iter().all(|share| share.0 <= ROUND_FAULTS));
        }
    }
}
