//! A single seed, run with human-readable output.

use std::io::{self, Write};

use crate::cli::RunArgs;
use crate::failure;
use crate::worker::Scenario;

/// Runs a seed, and returns whether it passed.
pub fn run(seed: u64, args: &RunArgs, scenario: &Scenario) -> io::Result<bool> {
    let report = scenario.run(seed, if args.trace { print_trace } else { |_| {} });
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

/// Ends the process if the reader has gone, as `head` does.
fn print_trace(line: &str) {
    if io::stdout().write_all(line.as_bytes()).is_err() {
        std::process::exit(2);
    }
}
