//! The violations, faults and totals of a run.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use serde::Serialize;

use crate::kinds::Kind;

/// The results of a run, shared by all checkers.
pub struct Findings {
    started_at: Instant,
    totals: Mutex<Totals>,
}

/// The totals, as `--json` prints them.
#[derive(Default, Serialize, Clone)]
pub struct Totals {
    pub seed: u64,
    pub nodes: u64,
    pub seconds: u64,
    pub faults: u64,
    pub faults_by_kind: BTreeMap<&'static str, u64>,
    /// The fault kinds that this machine does not support, each with the reason.
    pub skipped: BTreeMap<&'static str, String>,
    pub checked_ops: u64,
    pub acknowledged_writes: u64,
    pub undecided: u64,
    pub violations: u64,
    pub lost: u64,
    pub duplicated: u64,
}

impl Findings {
    pub fn new(seed: u64, nodes: u64) -> Findings {
        let totals = Totals { seed, nodes, ..Totals::default() };
        Findings { started_at: Instant::now(), totals: Mutex::new(totals) }
    }

    fn totals(&self) -> MutexGuard<'_, Totals> {
        self.totals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Prints a progress line with the elapsed time.
    pub fn log(&self, message: impl Display) {
        println!("{:8.1} s  {message}", self.started_at.elapsed().as_secs_f64());
    }

    pub fn violation(&self, message: impl Display) {
        self.log(format_args!("VIOLATION: {message}"));
        self.totals().violations += 1;
    }

    /// Records the loss of an acknowledged write.
    pub fn lost(&self, message: impl Display) {
        self.log(format_args!("LOST: {message}"));
        self.totals().lost += 1;
    }

    /// Records a write that was applied twice.
    pub fn duplicated(&self, message: impl Display) {
        self.log(format_args!("DUPLICATED: {message}"));
        self.totals().duplicated += 1;
    }

    /// Records a history that was too complex for the linearizability checker.
    pub fn undecided(&self, key: &str) {
        self.log(format_args!("UNDECIDED: {key}"));
        self.totals().undecided += 1;
    }

    pub fn checked(&self, ops: u64) {
        self.totals().checked_ops += ops;
    }

    pub fn acknowledged(&self, writes: u64) {
        self.totals().acknowledged_writes += writes;
    }

    pub fn fault(&self, kind: Kind) {
        let mut totals = self.totals();
        totals.faults += 1;
        *totals.faults_by_kind.entry(kind.name()).or_default() += 1;
    }

    pub fn skipped(&self, kind: Kind, missing: String) {
        self.log(format_args!("skipping {}: {missing}", kind.name()));
        self.totals().skipped.insert(kind.name(), missing);
    }

    pub fn summary(&self) -> Totals {
        Totals { seconds: self.started_at.elapsed().as_secs(), ..self.totals().clone() }
    }
}

impl Totals {
    pub fn failed(&self) -> bool {
        self.undecided + self.violations + self.lost + self.duplicated > 0
    }
}
