//! The worker process, which runs seeds and prints a line of JSON for each.
//!
//! Any panic fails the seed. The panic hook prints the seed's report and exits the process, even in builds where panics
//! unwind and a task's panic would be caught. The pool then continues with the next seed in a new process.

use std::io::Write;
use std::sync::atomic::{AtomicU64, Ordering};

use conure_simulation::report::SeedReport;
use conure_simulation::world::TraceListener;
use conure_simulation::{backups, replicas, scenario};

use crate::cli::WorkerArgs;
use crate::planted::plant_by_name;

/// The seed currently running.
static SEED: AtomicU64 = AtomicU64::new(0);

/// The exit code after a panic.
const PANIC_EXIT_CODE: i32 = 101;

/// The system that a seed simulates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// A Raft cluster.
    Cluster,
    /// Nodes of an eventually consistent store.
    Replicas,
    /// A Raft cluster with a continuous backup.
    Backups,
}

impl Scenario {
    pub fn run(self, seed: u64, listener: TraceListener) -> SeedReport {
        match self {
            Scenario::Cluster => scenario::run(seed, listener),
            Scenario::Backups => backups::run(seed, listener),
            Scenario::Replicas => replicas::run(seed, listener),
        }
    }

    /// Returns the subcommand that selects this scenario.
    pub fn command(self) -> &'static str {
        match self {
            Scenario::Cluster => "",
            Scenario::Backups => "backups ",
            Scenario::Replicas => "replicas ",
        }
    }
}

pub fn run(args: &WorkerArgs) -> bool {
    if let Some(name) = &args.plant
        && let Err(error) = plant_by_name(name)
    {
        eprintln!("conure-sim: {error}");
        return false;
    }
    std::panic::set_hook(Box::new(|panic| {
        let backtrace = match std::env::var_os("RUST_BACKTRACE") {
            Some(_) => format!("\n{}", std::backtrace::Backtrace::force_capture()),
            None => String::new(),
        };
        let report =
            SeedReport::aborted(SEED.load(Ordering::Relaxed), format!("{panic}{backtrace}"));
        print(&report);
        std::process::exit(PANIC_EXIT_CODE);
    }));
    let scenario = if args.replicas {
        Scenario::Replicas
    } else if args.backups {
        Scenario::Backups
    } else {
        Scenario::Cluster
    };
    for seed in (args.from..args.end).step_by(args.step.get() as usize) {
        SEED.store(seed, Ordering::Relaxed);
        print(&scenario.run(seed, |_| {}));
    }
    true
}

fn print(report: &SeedReport) {
    let line = serde_json::to_string(report).expect("failed to serialize the report");
    let mut out = std::io::stdout().lock();
    // If the parent has closed the pipe, no one needs the remaining results.
    if writeln!(out, "{line}").and_then(|()| out.flush()).is_err() {
        std::process::exit(1);
    }
}
