//! The causes for which a member may have been removed since the cluster was last healthy. Any other removal is a violation.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use tokio::time::{Duration, Instant};

use super::Operator;
use crate::exemptions::{DEAD_MEMBER, REQUESTED_REMOVAL};

#[derive(Default)]
pub(super) struct Removals(RefCell<Causes>);

#[derive(Default)]
struct Causes {
    requested: BTreeSet<String>,
    /// The total time for which each member had a fault that can keep it from responding.
    fault_times: BTreeMap<String, Duration>,
    observed_at: Option<Instant>,
}

impl Operator {
    /// Records that any member may have been removed: as dead while it had stopped, or in a history that it has forgotten.
    pub fn expect_removals(&self) {
        self.names().iter().for_each(|name| self.removals.note_request(name));
    }
}

impl Removals {
    pub fn note_request(&self, name: &str) {
        self.0.borrow_mut().requested.insert(name.to_owned());
    }

    pub fn forget(&self) {
        self.0.take();
    }

    pub fn observe_faults(&self, operator: &Operator) {
        if operator.remove_dead_after().is_none() {
            return;
        }
        let (world, causes) = (&operator.world, &mut *self.0.borrow_mut());
        let elapsed =
            causes.observed_at.replace(Instant::now()).map_or(Duration::ZERO, |at| at.elapsed());
        let links = world.network.faults();
        let has_fault = |name: &String| {
            !world.is_running(name)
                || world.is_paused(name)
                || world.is_log_stalled(name)
                || operator.lacks_space(name)
                || operator.with_machine(name, |machine| machine.corrupted_id.is_some())
                || links.iter().any(|(_, (from, to))| from == name || to == name)
        };
        for name in operator.machines().into_iter().filter(has_fault) {
            *causes.fault_times.entry(name).or_default() += elapsed;
        }
    }

    pub fn check(&self, operator: &Operator, name: &str) -> Result<(), String> {
        let (findings, causes) = (&operator.findings, self.0.borrow());
        let fault_time = causes.fault_times.get(name).copied().unwrap_or_default();
        // The rest of the time is for timeouts and the backoff before the next connection.
        let was_dead = operator.remove_dead_after().is_some_and(|limit| fault_time >= limit / 2);
        if findings.exempts(REQUESTED_REMOVAL, causes.requested.contains(name))
            || findings.exempts(DEAD_MEMBER, was_dead)
        {
            return Ok(());
        }
        Err(format!("{name} was removed without a request, after {fault_time:?} of faults"))
    }
}
