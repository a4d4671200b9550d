//! A run of many seeds. Prints progress every minute, failures immediately, and totals at the end.

use std::io;
use std::time::{Duration, Instant};

use conure_simulation::report::{SeedReport, Totals};

use crate::cli::RunArgs;
use crate::pool::{Pool, PoolOptions};
use crate::worker::Scenario;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);

/// Runs the seeds, and returns whether all passed.
pub fn run(args: &RunArgs, scenario: Scenario) -> io::Result<bool> {
    let started_at = Instant::now();
    let (from, end) = (args.from, args.from + args.seeds);
    let options =
        PoolOptions { from, end, jobs: args.jobs.count(), plant: args.plant.clone(), scenario };
    let mut pool = Pool::start(options)?;
    let mut totals = Totals::default();
    let mut failed = Vec::new();
    let mut next_progress_at = started_at + PROGRESS_INTERVAL;
    while let Some(next) = pool.next(next_progress_at)? {
        if let Ok(report) = next {
            totals.add(&report);
            if report.failed() {
                print_failure(&report, scenario, args.plant.as_deref());
                failed.push(report.seed);
            }
        }
        if Instant::now() >= next_progress_at {
            next_progress_at += PROGRESS_INTERVAL;
            println!("{} of {} seeds, {}", totals.seeds, args.seeds, format_totals(&totals));
        }
    }
    summarize(&totals, started_at.elapsed(), &mut failed);
    if args.json {
        println!("{}", serde_json::to_string(&totals).expect("failed to serialize the totals"));
    }
    Ok(!totals.failed())
}

/// Prints a failed seed and the command that replays it.
fn print_failure(report: &SeedReport, scenario: Scenario, plant: Option<&str>) {
    println!("seed {} FAILED: {}", report.seed, report.summary());
    println!("  replay it with: {}", replay_command(report.seed, scenario, plant));
}

fn replay_command(seed: u64, scenario: Scenario, plant: Option<&str>) -> String {
    let (features, plant) = match plant {
        Some(name) => (" --features planted-bugs", format!(" --plant {name}")),
        None => ("", String::new()),
    };
    let command = scenario.command();
    format!("cargo run --release -p conure-sim{features} -- {command}--seed {seed}{plant} --trace")
}

fn format_totals(totals: &Totals) -> String {
    format!(
        "{:.2} simulated hours, {} faults, {} checked operations; {} undecided, {} violations, {} lost, {} duplicated",
        totals.simulated_hours,
        totals.faults,
        totals.checked_ops,
        totals.undecided,
        totals.violations,
        totals.lost,
        totals.duplicated
    )
}

fn summarize(totals: &Totals, elapsed: Duration, failed: &mut [u64]) {
    println!("{} seeds in {:.0} s: {}", totals.seeds, elapsed.as_secs_f64(), format_totals(totals));
    for (kind, count) in &totals.faults_by_kind {
        println!("  {count:>8} {kind}");
    }
    if !totals.covered.is_empty() {
        println!("covered:");
    }
    for (situation, count) in &totals.covered {
        println!("  {count:>8} {situation}");
    }
    failed.sort_unstable();
    if !failed.is_empty() {
        println!("failed seeds: {failed:?}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_command_enables_the_planted_bug() {
        assert_eq!(
            replay_command(7, Scenario::Cluster, None),
            "cargo run --release -p conure-sim -- --seed 7 --trace"
        );
        assert_eq!(
            replay_command(7, Scenario::Replicas, Some("bug")),
            "cargo run --release -p conure-sim --features planted-bugs -- replicas --seed 7 --plant bug --trace"
        );
    }
}
