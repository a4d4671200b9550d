//! The continuous backup in the simulation.
//!
//! ```text
//! bucket     the simulated location and its faults
//! oracle     the backup of a random run, and the checks of its invariants
//! progress   the wait for a backup that is slow
//! restores   restores from the location
//! scripts    sequences of faults that are too rare to occur at random
//! fixture    the cluster of those scripts and of the tests
//! ```

pub mod bucket;
mod damages;
mod fixture;
pub(crate) mod oracle;
pub(crate) mod progress;
pub(crate) mod restores;
pub(crate) mod scripts;
#[cfg(test)]
mod tests;
mod times;

use crate::features::{Feature, Overrides};
use crate::report::SeedReport;
use crate::scenario;
use crate::world::TraceListener;

/// Values of `conuredb_backup_state`.
const OK: u64 = 2;
const BEHIND: u64 = 4;
const REFUSED: u64 = 5;
const SHARED: u64 = 6;

/// Runs a seed of [`scenario`] with a continuous backup. `listener` receives each line of the trace.
pub fn run(seed: u64, listener: TraceListener) -> SeedReport {
    let overrides =
        Overrides { with: vec![Feature::Backup.name().to_owned()], without: Vec::new() };
    scenario::run_with(seed, &overrides, listener)
}
