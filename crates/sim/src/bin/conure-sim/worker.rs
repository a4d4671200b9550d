//! The worker process, which runs one seed and prints its report as a line of JSON.
//!
//! Any panic fails the seed. The panic hook prints the seed's report and exits the process, even in builds where panics
//! unwind and a task's panic would be caught.

use std::io::Write;

use conure_simulation::report::SeedReport;
use conure_simulation::world::TraceListener;
use conure_simulation::{replicas, scenario};

use crate::cli::{Selection, WorkerArgs};
use crate::planted::plant_by_name;

/// The exit code after a panic.
const PANIC_EXIT_CODE: i32 = 101;

/// The system that a seed simulates.
#[derive(Clone)]
pub enum Scenario {
    /// A Raft cluster.
    Cluster(Selection),
    /// Nodes of an eventually consistent store.
    Replicas,
}

impl Scenario {
    pub fn run(&self, seed: u64, listener: TraceListener) -> SeedReport {
        match self {
            Scenario::Cluster(selection) => {
                scenario::run_with(seed, &selection.overrides(), listener)
            }
            Scenario::Replicas => replicas::run(seed, listener),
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
    let seed = args.seed;
    std::panic::set_hook(Box::new(move |panic| {
        let backtrace = match std::env::var_os("RUST_BACKTRACE") {
            Some(_) => format!("\n{}", std::backtrace::Backtrace::force_capture()),
            None => String::new(),
        };
        let report = SeedReport::aborted(seed, format!("{panic}{backtrace}"));
        print(&report);
        std::process::exit(PANIC_EXIT_CODE);
    }));
    let scenario =
        if args.replicas { Scenario::Replicas } else { Scenario::Cluster(args.selection.clone()) };
    print(&scenario.run(seed, |_| {}));
    true
}

fn print(report: &SeedReport) {
    let line = serde_json::to_string(report).expect("failed to serialize the report");
    let mut out = std::io::stdout().lock();
    // If the parent has closed the pipe, no one needs the result.
    if writeln!(out, "{line}").and_then(|()| out.flush()).is_err() {
        std::process::exit(1);
    }
}
