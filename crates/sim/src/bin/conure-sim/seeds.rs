//! A run of many seeds. Prints progress every minute, failures immediately, and totals at the end.

use std::io;
use std::time::{Duration, Instant};

use conure_simulation::report::Totals;
use conure_simulation::{coverage, exemptions};

use crate::cli::RunArgs;
use crate::failure;
use crate::pool::{Pool, PoolOptions};
use crate::worker::Scenario;

const PROGRESS_INTERVAL: Duration = Duration::from_mins(1);

/// The number of seeds in which every possible pair of a feature and a condition must occur.
const LONG_RUN_SEEDS: u64 = 2_000;

/// Runs the seeds, and returns whether all passed.
pub fn run(args: &RunArgs, scenario: &Scenario) -> io::Result<bool> {
    let started_at = Instant::now();
    let (from, end) = (args.from, args.from + args.seeds);
    let options = PoolOptions {
        from,
        end,
        jobs: args.jobs.count(),
        plant: args.plant.clone(),
        scenario: scenario.clone(),
    };
    let mut pool = Pool::start(options)?;
    let mut totals = Totals::default();
    let mut failed = Vec::new();
    let mut next_progress_at = started_at + PROGRESS_INTERVAL;
    while let Some(next) = pool.next(next_progress_at)? {
        if let Ok(report) = next {
            totals.add(&report);
            if report.failed() {
                println!("seed {} FAILED: {}", report.seed, report.summary());
                failure::explain(
                    report.seed,
                    scenario,
                    args.plant.as_deref(),
                    failed.len() < args.shrink,
                )?;
                failed.push(report.seed);
            }
        }
        if Instant::now() >= next_progress_at {
            next_progress_at += PROGRESS_INTERVAL;
            println!("{} of {} seeds, {}", totals.seeds, args.seeds, format_totals(&totals));
        }
    }
    summarize(&totals, started_at.elapsed(), &mut failed);
    let is_long = args.seeds >= LONG_RUN_SEEDS
        && matches!(scenario, Scenario::Cluster(selection) if selection.arguments().is_empty());
    let lacks_pairs = (args.pairs || is_long) && !check_pairs(&totals);
    if args.json {
        println!("{}", serde_json::to_string(&totals).expect("failed to serialize the totals"));
    }
    Ok(!totals.failed() && !lacks_pairs)
}

/// Prints the number of seeds that had each pair, and returns whether all possible pairs occurred.
fn check_pairs(totals: &Totals) -> bool {
    println!("{}", coverage::table(&totals.pairs));
    let empty = coverage::empty_pairs(&totals.pairs);
    if !empty.is_empty() {
        println!(
            "FAILED: {} pairs never occurred, such as {}; the table shows them as 0",
            empty.len(),
            empty[0]
        );
    }
    empty.is_empty()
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
    let mut exempted = String::new();
    for (situation, count) in &totals.covered {
        match exemptions::ALL.iter().find(|exemption| exemption.name == situation) {
            Some(exemption) => {
                exempted += &format!("\n  {count:>8} {situation} (docs/{})", exemption.manual)
            }
            None => println!("  {count:>8} {situation}"),
        }
    }
    if !exempted.is_empty() {
        println!("allowed by the manual:{exempted}");
    }
    failed.sort_unstable();
    if !failed.is_empty() {
        println!("failed seeds: {failed:?}");
    }
}
