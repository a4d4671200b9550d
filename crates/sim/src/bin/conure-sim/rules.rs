//! `conure-sim rules`: checks the replication rules of the eventually consistent store on map-based model nodes.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use clap::{Args, ValueEnum};
use conure_simulation::rules::{self, BrokenRule, Faults, RunOptions};

use crate::cli::Jobs;

/// The number of failures after which a run stops.
const MAX_FAILURES: u64 = 5;

/// The number of consecutive seeds per fault profile in the search for a broken rule.
const SEEDS_PER_BATCH: u64 = 200;

#[derive(Args)]
pub struct RulesArgs {
    /// Number of seeds to run with each fault profile
    #[arg(long, default_value_t = 10_000, value_name = "N")]
    seeds: u64,
    /// First seed to run
    #[arg(long, default_value_t = 0, value_name = "S")]
    from: u64,
    /// Runs only this seed, and prints its trace
    #[arg(long, value_name = "N", conflicts_with_all = ["seeds", "from", "prove"], requires = "faults")]
    seed: Option<u64>,
    /// Fault profile to run (default: each in turn)
    #[arg(long, value_name = "KIND")]
    faults: Option<Faults>,
    /// Deliberately breaks this rule
    #[arg(long = "break", value_name = "RULE", conflicts_with = "prove")]
    broken: Option<BrokenRule>,
    /// Breaks each rule in turn and checks that the model detects it
    #[arg(long)]
    prove: bool,
    /// Runs the real state machine alongside the model and compares them
    #[arg(long)]
    stores: bool,
    #[command(flatten)]
    jobs: Jobs,
}

/// Returns whether the rules hold or, with `--prove`, whether every broken rule was detected.
pub fn run(args: &RulesArgs) -> io::Result<bool> {
    let profiles =
        || Faults::value_variants().iter().filter(|kind| args.faults.is_none_or(|it| it == **kind));
    let seeds = args.from..args.from + args.seeds;
    if args.prove {
        let found = BrokenRule::value_variants().iter().filter(|broken| {
            // Alternate between the fault profiles, because some broken rules are detected under only one.
            let batches = seeds.clone().step_by(SEEDS_PER_BATCH as usize);
            let mut batches =
                batches.flat_map(|from| profiles().map(move |faults| (from, *faults)));
            let failure = batches.find_map(|(from, faults)| {
                let options =
                    RunOptions { faults, broken: Some(**broken), ..RunOptions::default() };
                find_failures(options, from..seeds.end.min(from + SEEDS_PER_BATCH), &args.jobs, 1)
                    .into_iter()
                    .next()
            });
            match &failure {
                Some((seed, reason)) => {
                    println!("found  {broken:?} by seed {seed}: {}", truncate(reason))
                }
                None => println!("MISSED {broken:?}"),
            }
            failure.is_some()
        });
        let (found, total) = (found.count(), BrokenRule::value_variants().len());
        println!("{found} of {total} broken rules were found");
        return Ok(found == total);
    }
    let mut passed = true;
    for faults in profiles() {
        let (prints_steps, has_stores) = (args.seed.is_some(), args.stores);
        let options = RunOptions { faults: *faults, broken: args.broken, has_stores, prints_steps };
        let failures = match args.seed {
            Some(seed) => {
                rules::run(seed, options).err().map(|reason| (seed, reason)).into_iter().collect()
            }
            None => find_failures(options, seeds.clone(), &args.jobs, MAX_FAILURES),
        };
        for (seed, reason) in &failures {
            println!("{faults:?}, seed {seed}: {}", truncate(reason));
        }
        let seeds = if args.seed.is_some() { 1 } else { args.seeds };
        println!("{faults:?}: {seeds} seeds, {} failed", failures.len());
        passed &= failures.is_empty();
    }
    Ok(passed)
}

/// Returns the failing seeds with their errors, and stops after `max_failures` failures.
fn find_failures(
    options: RunOptions,
    seeds: Range<u64>,
    jobs: &Jobs,
    max_failures: u64,
) -> Vec<(u64, String)> {
    let (next, failed) = (AtomicU64::new(seeds.start), AtomicU64::new(0));
    let work = || {
        let mut failures = Vec::new();
        while failed.load(Ordering::Relaxed) < max_failures {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                break;
            }
            if let Err(reason) = rules::run(seed, options) {
                failed.fetch_add(1, Ordering::Relaxed);
                failures.push((seed, reason));
            }
        }
        failures
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs.count()).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().expect("a worker thread panicked"))
            .collect()
    })
}

fn truncate(reason: &str) -> String {
    reason.chars().take(240).collect()
}
