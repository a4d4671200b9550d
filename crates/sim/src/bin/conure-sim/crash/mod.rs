//! `conure-sim crash` and `conure-sim flips`: power failures and media corruption in a node's files.
//!
//! Workloads are numbered and rotate through three kinds: `store`, `log` and `node`. A workload is fully determined by
//! its number.
//!
//! ```text
//! store    the B-tree file: commits, checkpoints, compaction
//! log      the Raft log: segment rolls, purges, truncations, votes
//! node     both together, as a node uses them
//! trace    a disk that records its I/O calls, and the replay of those calls
//! images   generates crash images, and checks the states recovered from them
//! flips    single-bit corruption
//! ```
//!
//! Not covered here: full disks, and errors of single I/O calls. The tests of the storage layer inject such errors at
//! every call.

mod flips;
mod images;
mod log;
mod node;
mod store;
mod trace;

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;

use self::images::{BadImage, Failure, ImageObserver, ImageSeed, Subject, Workload};

pub use self::flips::{FlipsArgs, flip};

#[derive(Args)]
pub struct CrashArgs {
    /// Number of crash images to generate and check
    #[arg(long, default_value_t = 50_000, value_name = "N")]
    images: u64,
    /// Number of the first workload
    #[arg(long, default_value_t = 0, value_name = "S")]
    from: u64,
    /// Checks only this image, and prints the disk calls before its power cut
    #[arg(long, value_name = "N", conflicts_with_all = ["images", "from"])]
    seed: Option<u64>,
    /// Ends the output with one line of JSON
    #[arg(long)]
    json: bool,
}

/// The totals; printed as the last line with `--json`.
#[derive(Serialize)]
struct Report {
    images: u64,
    bad: u64,
}

/// The maximum number of bad images that are reported individually.
const MAX_REPORTED: usize = 20;

/// The seed of the current image plus one, or 0 between images. Read by the panic hook.
static CURRENT_IMAGE: AtomicU64 = AtomicU64::new(0);

pub fn run(args: &CrashArgs) -> ExitCode {
    install_panic_hook();
    let only = args.seed.map(ImageSeed::new);
    let mut run_state = CrashRun { target_count: args.images, only, ..CrashRun::default() };
    let started_at = Instant::now();
    let mut workload = only.map_or(args.from, |only| only.workload);
    while !run_state.is_done() {
        let before = run_state.checked;
        if let Err(error) = check_workload(workload, &mut run_state) {
            eprintln!("conure-sim: workload {workload} failed before any power cut: {error}");
            return ExitCode::FAILURE;
        }
        if only.is_some() && run_state.checked == before {
            eprintln!("conure-sim: no image has this seed");
            return ExitCode::from(2);
        }
        workload += 1;
    }
    println!(
        "{} images of {} workloads in {:.1} s: {} bad",
        run_state.checked,
        workload - only.map_or(args.from, |only| only.workload),
        started_at.elapsed().as_secs_f64(),
        run_state.bad
    );
    if args.json {
        let report = Report { images: run_state.checked, bad: run_state.bad };
        println!("{}", serde_json::to_string(&report).expect("failed to serialize the report"));
    }
    if run_state.bad == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Checks the images of a workload, whose number selects its kind.
fn check_workload(workload: u64, run_state: &mut CrashRun) -> Result<(), Failure> {
    match workload % 3 {
        0 => check_subject::<store::StoreFile>(workload, run_state),
        1 => check_subject::<log::RaftLog>(workload, run_state),
        _ => check_subject::<node::Node>(workload, run_state),
    }
}

fn check_subject<S: Subject>(workload: u64, run_state: &mut CrashRun) -> Result<(), Failure>
where
    S::State: Default,
{
    Workload::<S>::record(workload)?.check_images(run_state)
}

/// Installs a panic hook that prints the seed of the current image, because a panic ends the run.
fn install_panic_hook() {
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if let Some(seed) = CURRENT_IMAGE.load(Ordering::Relaxed).checked_sub(1) {
            eprintln!(
                "image {seed} caused a panic; replay it with: conure-sim crash --seed {seed}"
            );
        }
        previous_hook(info);
    }));
}

/// The interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_mins(1);

#[derive(Default)]
struct CrashRun {
    target_count: u64,
    only: Option<ImageSeed>,
    checked: u64,
    bad: u64,
    last_progress_at: Option<Instant>,
}

impl CrashRun {
    fn is_done(&self) -> bool {
        match self.only {
            Some(_) => self.checked > 0,
            None => self.checked >= self.target_count,
        }
    }
}

impl ImageObserver for CrashRun {
    fn wants(&mut self, seed: ImageSeed) -> bool {
        let wants = !self.is_done() && self.only.is_none_or(|only| only == seed);
        if wants {
            CURRENT_IMAGE.store(seed.number() + 1, Ordering::Relaxed);
        }
        wants
    }

    fn on_result(
        &mut self,
        seed: ImageSeed,
        describe: &dyn Fn() -> String,
        result: Result<(), BadImage>,
    ) {
        CURRENT_IMAGE.store(0, Ordering::Relaxed);
        self.checked += 1;
        if self.only.is_some() {
            println!("image {seed} of workload {}, after\n{}", seed.workload, describe());
        }
        let last_progress_at = self.last_progress_at.get_or_insert_with(Instant::now);
        if last_progress_at.elapsed() >= PROGRESS_INTERVAL {
            println!("{} of {} images, {} bad", self.checked, self.target_count, self.bad);
            *last_progress_at = Instant::now();
        }
        if let Err(BadImage { seed, problem }) = result {
            self.bad += 1;
            if self.bad as usize <= MAX_REPORTED {
                println!(
                    "image {seed} failed its checks: {problem}\n  replay it with: conure-sim crash --seed {seed}"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_seed_round_trips() {
        for number in [0, 7, 16, 1 << 24, 123_456_789_012] {
            assert_eq!(ImageSeed::new(number).number(), number);
        }
    }

    /// Runs the first workload of each kind with its fsyncs removed.
    #[test]
    fn missing_fsyncs_are_detected() {
        fn count_bad_images<S: Subject>(number: u64) -> u64
        where
            S::State: Default,
        {
            let mut run_state = CrashRun { target_count: 300, ..CrashRun::default() };
            let mut workload = Workload::<S>::record(number).unwrap();
            workload.remove_syncs();
            workload.check_images(&mut run_state).unwrap();
            run_state.bad
        }
        assert!(count_bad_images::<store::StoreFile>(0) > 0);
        assert!(count_bad_images::<log::RaftLog>(1) > 0);
        assert!(count_bad_images::<node::Node>(2) > 0);
    }
}
