//! A single seed, run with human-readable output.

use std::io;

use crate::cli::RunArgs;
use crate::failure;
use crate::worker::Scenario;

/// Runs a seed, and returns whether it passed.
pub fn run(seed: u64, args: &RunArgs, scenario: &Scenario) -> io::Result<bool> {
    let report = scenario.run(seed, if args.trace { |line| print!("{line}") } else { |_| {} });
    let seconds = report.simulated_ms as f64 / 1_000.0;
    let faults: u64 = report.faults_by_kind.values().sum();
    println!(
        "seed {seed}: {seconds:.1} simulated seconds, {faults} faults, {} checked operations, trace {}",
        report.checked_ops, report.digest
    );
    if report.failed() {
        println!("FAILED: {}", report.summary());
        failure::explain(seed, scenario, args.plant.as_deref(), args.shrink > 0 && !args.trace)?;
    } else {
        println!("no violations found");
    }
    Ok(!report.failed())
}
