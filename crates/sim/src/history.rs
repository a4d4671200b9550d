//! The call history of one key group: the clients' requests and responses on keys that transactions write together. The
//! store's own change history is in `timeline`.
//!
//! Every call is modelled as a small transaction: checks, followed by the steps of one of two branches. A put is a
//! branch with one step, a conditional put adds a check, and a read is a step that changes nothing. A single model can
//! thus check that every kind of call is atomic.
//!
//! Timestamps are event sequence numbers, because many events share one simulated instant and their order matters.

use std::collections::BTreeMap;

use conuredb::types::{Condition, Revision};

/// The identifier of a written value, unique per write.
pub type ValueId = u64;

/// The index of a key in its group.
pub type Slot = usize;

/// The maximum number of keys in a group.
pub const MAX_SLOTS: usize = 3;

/// A call on the keys of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// The client and node of the call, for diagnostics.
    pub caller: String,
    pub action: Action,
    /// The timestamp of the invocation.
    pub invoked: u64,
    /// The timestamp and content of the response. `None` if there was none: the call may take effect at any later time,
    /// or never.
    pub returned: Option<(u64, Response)>,
}

/// An atomic action: `success` if all checks hold on the preceding state, otherwise `failure`. Each step sees the
/// effects of the steps before it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Action {
    pub checks: Vec<(Slot, Check)>,
    pub success: Vec<Step>,
    pub failure: Vec<Step>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    Condition(Condition),
    /// The key's version is below this number. Absent keys have version 0.
    VersionBelow(u64),
    Value(ValueId),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Get(Slot),
    /// A scan of all keys of the group.
    GetAll,
    Put(Slot, ValueId),
    Delete(Slot),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    Done {
        succeeded: bool,
        /// The revision of the write, if anything was written.
        revision: Option<Revision>,
        /// The result of each step of the executed branch.
        results: Vec<StepResult>,
    },
    /// The condition of a single write (its first check) failed. `current` is the key's revision, if the key exists.
    ConditionFailed { current: Option<Revision> },
}

/// The result of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepResult {
    Record(Option<ObservedRecord>),
    All([Option<ObservedRecord>; MAX_SLOTS]),
    Put {
        version: u64,
    },
    /// Whether the key existed.
    Deleted(bool),
    /// The result is no longer available: the call was a retry, and the session did not keep the large read results of
    /// the first attempt.
    Omitted,
}

/// A record as returned by a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObservedRecord {
    pub value: ValueId,
    pub version: u64,
    pub revision: Revision,
}

impl Action {
    /// Creates an action with one step and no checks.
    pub fn single(step: Step) -> Action {
        Action { success: vec![step], ..Action::default() }
    }

    pub fn branch(&self, succeeds: bool) -> &[Step] {
        if succeeds { &self.success } else { &self.failure }
    }

    /// Returns the values that either branch puts.
    pub fn puts(&self) -> impl Iterator<Item = ValueId> + '_ {
        self.success.iter().chain(&self.failure).filter_map(|step| match step {
            Step::Put(_, value) => Some(*value),
            _ => None,
        })
    }
}

impl Step {
    /// Returns the records that a read of a group of `slots` keys observed, by slot. Empty if the step is not a read.
    pub fn observed_records(
        self,
        result: StepResult,
        slots: usize,
    ) -> Vec<(Slot, Option<ObservedRecord>)> {
        match (self, result) {
            (Step::Get(slot), StepResult::Record(seen)) => vec![(slot, seen)],
            (Step::GetAll, StepResult::All(all)) => {
                all.into_iter().enumerate().take(slots).collect()
            }
            _ => Vec::new(),
        }
    }
}

impl Call {
    pub fn response(&self) -> Option<&Response> {
        self.returned.as_ref().map(|(_, response)| response)
    }

    /// Returns the revision of the call's write, if it is known to have written.
    pub fn revision(&self) -> Option<Revision> {
        match self.response() {
            Some(Response::Done { revision, .. }) => *revision,
            _ => None,
        }
    }

    /// Returns the keys that the call is known to have changed, each with its new value, or `None` if it was deleted.
    pub fn changes(&self) -> impl Iterator<Item = (Slot, Option<ValueId>)> + '_ {
        self.executed_steps().filter_map(|(step, result)| match (step, result) {
            (Step::Put(slot, value), _) => Some((slot, Some(value))),
            (Step::Delete(slot), StepResult::Deleted(true)) => Some((slot, None)),
            _ => None,
        })
    }

    /// Returns the executed steps with their results. Empty if the call's condition failed or it had no response.
    pub fn executed_steps(&self) -> impl Iterator<Item = (Step, StepResult)> + '_ {
        let executed = match self.response() {
            Some(Response::Done { succeeded, results, .. }) => Some((*succeeded, results)),
            _ => None,
        };
        executed.into_iter().flat_map(|(succeeded, results)| {
            self.action.branch(succeeded).iter().copied().zip(results.iter().copied())
        })
    }
}

/// The value and version of each observed revision of each key in a group. All observations of one revision of a key
/// must agree.
#[derive(Debug, Default)]
pub struct Revisions {
    seen: BTreeMap<(Revision, Slot), (ValueId, u64)>,
}

impl Revisions {
    /// Records an observation. Fails if it contradicts an earlier one.
    pub fn observe(&mut self, slot: Slot, seen: ObservedRecord) -> Result<(), String> {
        let observed = (seen.value, seen.version);
        let known = *self.seen.entry((seen.revision, slot)).or_insert(observed);
        if known != observed {
            return Err(format!(
                "revision {} was observed as value {} at version {}, but earlier as value {} at version {}",
                seen.revision, observed.0, observed.1, known.0, known.1
            ));
        }
        Ok(())
    }

    /// Returns the revision of each observed value.
    pub fn by_value(&self) -> BTreeMap<ValueId, Revision> {
        self.seen.iter().map(|((revision, _), (value, _))| (*value, *revision)).collect()
    }
}

/// The clients' observations of the keys of a group.
#[derive(Debug, Default)]
pub struct GroupObservations {
    pub revisions: Revisions,
    /// The latest observation per client and key.
    last: BTreeMap<(usize, Slot), ObservedRecord>,
}

impl GroupObservations {
    /// Stores `seen`, a record or its absence, as a client's latest observation of a key. Pass no client for a record
    /// that may be stale. Fails if it contradicts an earlier observation.
    pub fn observe(
        &mut self,
        client: Option<usize>,
        slot: Slot,
        seen: Option<ObservedRecord>,
    ) -> Result<(), String> {
        if let Some(client) = client {
            match seen {
                Some(seen) => self.last.insert((client, slot), seen),
                None => self.last.remove(&(client, slot)),
            };
        }
        seen.map_or(Ok(()), |seen| self.revisions.observe(slot, seen))
    }

    pub fn last(&self, client: usize, slot: Slot) -> Option<ObservedRecord> {
        self.last.get(&(client, slot)).copied()
    }

    pub fn clear_last(&mut self, client: usize, slot: Slot) {
        self.last.remove(&(client, slot));
    }
}
