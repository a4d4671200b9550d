//! The results of one seed, and totals over many.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::coverage::{Condition, Coverage};
use super::exemptions::Exemption;
use super::features::Feature;
use super::world::World;
use conure_storage::knobs;

/// A longer description of a violation consists mostly of values.
const MAX_MESSAGE_CHARS: usize = 2_000;

/// The findings of a run so far, shared by all checkers.
#[derive(Clone, Default)]
pub struct Findings(Rc<RefCell<FindingsState>>);

#[derive(Default)]
struct FindingsState {
    violations: Vec<String>,
    lost: u64,
    duplicated: u64,
    undecided: u64,
    checked_ops: u64,
    faults: BTreeMap<&'static str, u64>,
    covered: BTreeMap<&'static str, u64>,
    coverage: Coverage,
    /// Nodes that refused a read with a storage error, each with its start count at that time.
    storage_errors: BTreeSet<(String, u64)>,
}

impl Findings {
    /// Records the violation of a guarantee.
    pub fn violation(&self, world: &World, message: impl std::fmt::Display) {
        let message = format!("{:.MAX_MESSAGE_CHARS$}", message.to_string());
        world.trace(format_args!("VIOLATION: {message}"));
        self.0.borrow_mut().violations.push(message);
    }

    pub(crate) fn has_violations(&self) -> bool {
        !self.0.borrow().violations.is_empty()
    }

    /// Records that a feature is in use now.
    pub(crate) fn uses(&self, feature: Feature) {
        self.0.borrow_mut().coverage.current_slot().features.insert(feature);
    }

    /// Records that a condition holds now.
    pub(crate) fn meets(&self, condition: Condition) {
        self.0.borrow_mut().coverage.current_slot().conditions.insert(condition);
    }

    pub(crate) fn meets_if(&self, condition: Condition, holds: bool) {
        if holds {
            self.meets(condition);
        }
    }

    /// Records the loss of an acknowledged write.
    pub fn lost(&self, world: &World, message: impl std::fmt::Display) {
        world.trace(format_args!("LOST: {message}"));
        self.0.borrow_mut().lost += 1;
    }

    /// Records a write that was applied twice.
    pub fn duplicated(&self, world: &World, message: impl std::fmt::Display) {
        world.trace(format_args!("DUPLICATED: {message}"));
        self.0.borrow_mut().duplicated += 1;
    }

    /// Records a history that the linearizability checker could not decide.
    pub fn undecided(&self, world: &World, key: &str) {
        world.trace(format_args!("UNDECIDED: {key}"));
        self.0.borrow_mut().undecided += 1;
    }

    pub fn checked(&self, ops: u64) {
        self.0.borrow_mut().checked_ops += ops;
    }

    pub fn record_fault(&self, kind: &'static str) {
        *self.0.borrow_mut().faults.entry(kind).or_default() += 1;
    }

    /// Counts one occurrence of a situation that the workload is meant to reach.
    pub fn record_coverage(&self, situation: &'static str) {
        *self.0.borrow_mut().covered.entry(situation).or_default() += 1;
    }

    /// Counts an exemption if it applies, and returns whether it does.
    pub(crate) fn exempts(&self, exemption: Exemption, applies: bool) -> bool {
        if applies {
            self.record_coverage(exemption.name);
        }
        applies
    }

    pub(crate) fn has_had_fault(&self, kind: &str) -> bool {
        self.0.borrow().faults.contains_key(kind)
    }

    /// Records that a node refused a read with a storage error.
    pub fn record_storage_error(&self, node: &str, start_count: u64) {
        self.0.borrow_mut().storage_errors.insert((node.to_string(), start_count));
    }

    pub fn has_storage_error(&self, node: &str, start_count: u64) -> bool {
        self.0.borrow().storage_errors.contains(&(node.to_string(), start_count))
    }

    /// Clears the storage errors of a node that has become a new incarnation.
    pub fn clear_storage_errors(&self, node: &str) {
        self.0.borrow_mut().storage_errors.retain(|(name, _)| name != node);
    }

    pub fn into_report(self, seed: u64, simulated_ms: u64) -> SeedReport {
        let state = self.0.borrow();
        let covered = state.covered.clone().into_iter().chain(knobs::probes());
        SeedReport {
            seed,
            simulated_ms,
            faults_by_kind: state.faults.iter().map(|(kind, n)| (kind.to_string(), *n)).collect(),
            covered: covered.map(|(situation, n)| (situation.to_owned(), n)).collect(),
            pairs: state.coverage.pairs(),
            checked_ops: state.checked_ops,
            undecided: state.undecided,
            lost: state.lost,
            duplicated: state.duplicated,
            violations: state.violations.clone(),
            digest: String::new(),
        }
    }
}

/// The results of one seed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedReport {
    pub seed: u64,
    pub simulated_ms: u64,
    pub faults_by_kind: BTreeMap<String, u64>,
    /// The number of times that the run reached each situation that it is meant to cover.
    pub covered: BTreeMap<String, u64>,
    /// The pairs of a feature and a condition that occurred together.
    #[serde(default)]
    pub pairs: Vec<String>,
    pub checked_ops: u64,
    pub undecided: u64,
    pub lost: u64,
    pub duplicated: u64,
    /// A description of each violation.
    pub violations: Vec<String>,
    /// A hash of the trace, equal for all runs of a seed.
    pub digest: String,
}

impl SeedReport {
    /// Adds the digest of the run's trace.
    pub fn with_digest(self, trace: &str) -> SeedReport {
        let digest =
            Sha256::digest(trace).iter().take(8).map(|byte| format!("{byte:02x}")).collect();
        SeedReport { digest, ..self }
    }

    /// Creates the report of a run that died without producing one.
    pub fn aborted(seed: u64, reason: String) -> SeedReport {
        let mut report = Findings::default().into_report(seed, 0);
        report.violations.push(reason);
        report
    }

    pub fn failed(&self) -> bool {
        !self.violations.is_empty() || self.undecided + self.lost + self.duplicated > 0
    }

    /// Summarizes the failures in one line.
    pub fn summary(&self) -> String {
        let mut parts = Vec::new();
        for (count, label) in [
            (self.lost, "acknowledged writes lost"),
            (self.duplicated, "writes applied twice"),
            (self.undecided, "histories undecided"),
        ] {
            if count > 0 {
                parts.push(format!("{count} {label}"));
            }
        }
        parts.extend(self.violations.iter().cloned());
        parts.join("; ")
    }
}

/// The totals over all seeds, as printed by `--json`.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Totals {
    pub seeds: u64,
    pub simulated_hours: f64,
    pub faults: u64,
    pub faults_by_kind: BTreeMap<String, u64>,
    pub covered: BTreeMap<String, u64>,
    pub checked_ops: u64,
    pub undecided: u64,
    pub violations: u64,
    pub lost: u64,
    pub duplicated: u64,
    /// The number of seeds that had each pair of a feature and a condition.
    #[serde(skip)]
    pub pairs: BTreeMap<String, u64>,
    #[serde(skip)]
    simulated_ms: u64,
}

impl Totals {
    pub fn add(&mut self, seed: &SeedReport) {
        self.seeds += 1;
        self.simulated_ms += seed.simulated_ms;
        self.simulated_hours = (self.simulated_ms as f64 / 3_600.0).round() / 1_000.0;
        for (kind, count) in &seed.faults_by_kind {
            self.faults += count;
            *self.faults_by_kind.entry(kind.clone()).or_default() += count;
        }
        for (situation, count) in &seed.covered {
            *self.covered.entry(situation.clone()).or_default() += count;
        }
        for pair in &seed.pairs {
            *self.pairs.entry(pair.clone()).or_default() += 1;
        }
        self.checked_ops += seed.checked_ops;
        self.undecided += seed.undecided;
        self.violations += seed.violations.len() as u64;
        self.lost += seed.lost;
        self.duplicated += seed.duplicated;
    }

    pub fn failed(&self) -> bool {
        self.undecided + self.violations + self.lost + self.duplicated > 0
    }
}
