//! Determinism check: each seed runs twice, in different processes, and the traces are compared.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use crate::cli::{RepeatArgs, Selection};
use crate::pool::{Pool, PoolOptions};
use crate::worker::Scenario;

pub const REPORT_TIMEOUT: Duration = Duration::from_hours(1);

/// Runs the seeds twice, and returns whether every trace was reproduced.
pub fn run(args: &RepeatArgs) -> io::Result<bool> {
    let end = args.from + args.seeds;
    let scenario = Scenario::Cluster(Selection::default());
    let options =
        PoolOptions { from: args.from, end, jobs: args.jobs.count(), plant: None, scenario };
    let (first, second) = (digests(options.clone())?, digests(options)?);
    let diverged: Vec<u64> = (args.from..end)
        .filter(|seed| first.get(seed).is_none_or(|digest| second.get(seed) != Some(digest)))
        .collect();
    match diverged.is_empty() {
        true => println!("{} seeds produced the same trace twice", args.seeds),
        false => println!("these seeds produced different traces: {diverged:?}"),
    }
    if args.json {
        println!("{{\"seeds\":{},\"differ\":{}}}", args.seeds, diverged.len());
    }
    Ok(diverged.is_empty())
}

fn digests(options: PoolOptions) -> io::Result<BTreeMap<u64, String>> {
    let mut pool = Pool::start(options)?;
    let mut digests = BTreeMap::new();
    while let Some(next) = pool.next(Instant::now() + REPORT_TIMEOUT)? {
        let Ok(report) = next else { continue };
        // A seed that panicked has no trace to compare.
        if !report.digest.is_empty() {
            digests.insert(report.seed, report.digest);
        }
    }
    Ok(digests)
}
