//! Key groups. A key group is a set of up to three keys that clients contend for and that transactions write together.
//! It is the unit that is checked for linearizability.
//!
//! This module holds the client calls on a group and the records that clients observed, and converts the store's
//! outcomes to the responses of the checker's model.

use super::history::{
    Action, Call, GroupObservations, MAX_SLOTS, ObservedRecord, Response, Slot, Step, StepResult,
};
use conuredb::types::{Key, KeyRange, Outcome, Record, TxnResult};

/// The keys of a group. Each is the prefix followed by a slot number.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Keys {
    pub prefix: String,
    pub slots: usize,
}

impl Keys {
    /// Creates the keys of group `number`, which determines the size of the group.
    pub fn new(prefix: String, number: usize) -> Keys {
        Keys { prefix, slots: MAX_SLOTS - number % MAX_SLOTS }
    }

    pub fn key(&self, slot: Slot) -> Key {
        Key::new(format!("{}{slot}", self.prefix)).expect("a group's keys are short and not empty")
    }

    /// Returns the range that covers all keys of the group.
    pub fn range(&self) -> KeyRange {
        KeyRange::prefix(self.prefix.clone())
    }

    fn slot(&self, key: &Key) -> Option<Slot> {
        let number = key.as_bytes().strip_prefix(self.prefix.as_bytes())?;
        (0..self.slots).find(|slot| slot.to_string().as_bytes() == number)
    }
}

/// A key group, and all client calls on it.
#[derive(Debug, Default)]
pub struct Group {
    pub keys: Keys,
    pub calls: Vec<Call>,
    /// The number of calls still to be recorded: those in flight, and one for each value with a TTL, because the
    /// checker models its expiry as a call.
    pub pending_calls: usize,
    pub observations: GroupObservations,
}

impl Group {
    pub fn new(keys: Keys) -> Group {
        Group { keys, ..Group::default() }
    }

    /// Reserves room for another call. Returns `false` if there are already `max_calls`.
    pub fn reserve_call(&mut self, max_calls: usize) -> bool {
        let has_capacity = self.calls.len() + self.pending_calls < max_calls;
        self.pending_calls += usize::from(has_capacity);
        has_capacity
    }

    /// Records an observed record, or its absence. Fails if it contradicts an earlier observation.
    pub fn observe(
        &mut self,
        client: Option<usize>,
        slot: Slot,
        seen: Option<ObservedRecord>,
    ) -> Result<(), String> {
        let prefix = &self.keys.prefix;
        self.observations
            .observe(client, slot, seen)
            .map_err(|message| format!("{prefix}{slot}: {message}"))
    }

    /// Records the result of a read.
    pub fn observe_read(
        &mut self,
        client: Option<usize>,
        step: Step,
        result: StepResult,
    ) -> Result<(), String> {
        let mut observed = step.observed_records(result, self.keys.slots).into_iter();
        observed.try_for_each(|(slot, seen)| self.observe(client, slot, seen))
    }

    /// Updates the client's observations from the response to a call. Fails if the response contradicts an earlier
    /// observation.
    pub fn observe_response(&mut self, client: usize, call: &Call) -> Result<(), String> {
        let revision = match call.response() {
            None => return Ok(()),
            Some(Response::Done { revision, .. }) => *revision,
            Some(Response::ConditionFailed { .. }) => {
                self.observations.clear_last(client, call.action.checks[0].0);
                return Ok(());
            }
        };
        for (step, result) in call.executed_steps() {
            match (step, result, revision) {
                (Step::Put(slot, value), StepResult::Put { version }, Some(revision)) => {
                    let seen = ObservedRecord { value, version, revision };
                    self.observe(Some(client), slot, Some(seen))?;
                }
                (Step::Delete(slot), ..) => self.observations.clear_last(client, slot),
                _ => self.observe_read(Some(client), step, result)?,
            }
        }
        Ok(())
    }
}

/// An observer that traces records to the writes that produced them, and reports violations.
pub trait Observer {
    /// Identifies the write that produced a record. Reports a violation and returns `None` if there was no such write.
    fn identify(&self, key: &Key, record: &Record) -> Option<ObservedRecord>;
    fn violation(&self, message: String);
}

/// Arranges the records of a group by slot.
pub fn scan_result(keys: &Keys, items: &[(Key, Record)], observer: &impl Observer) -> StepResult {
    let mut all = [None; MAX_SLOTS];
    for (key, record) in items {
        match keys.slot(key) {
            Some(slot) => all[slot] = observer.identify(key, record),
            None => observer.violation(format!("{key} does not belong to the group")),
        }
    }
    StepResult::All(all)
}

/// Converts an outcome to the model's response. Reports a violation and returns `None` if it does not match the action.
pub fn to_response(
    keys: &Keys,
    action: &Action,
    outcome: Outcome,
    observer: &impl Observer,
) -> Option<Response> {
    let done =
        |revision, result| Response::Done { succeeded: true, revision, results: vec![result] };
    Some(match outcome {
        Outcome::Put { revision, version, .. } => done(Some(revision), StepResult::Put { version }),
        Outcome::Deleted { count, revision } => {
            done((count > 0).then_some(revision), StepResult::Deleted(count > 0))
        }
        Outcome::ConditionFailed { current, .. } => Response::ConditionFailed { current },
        Outcome::Txn { succeeded, revision, results } => {
            let steps = action.branch(succeeded);
            let step_results =
                steps.iter().zip(&results).map(|(step, it)| step_result(keys, *step, it, observer));
            let step_results: Option<Vec<StepResult>> = step_results.collect();
            let Some(step_results) = step_results.filter(|_| steps.len() == results.len()) else {
                let prefix = &keys.prefix;
                observer
                    .violation(format!("{prefix}: results {results:?} do not match {action:?}"));
                return None;
            };
            let wrote =
                |it: &StepResult| matches!(it, StepResult::Put { .. } | StepResult::Deleted(true));
            let revision = step_results.iter().any(wrote).then_some(revision);
            Response::Done { succeeded, revision, results: step_results }
        }
        other => {
            let prefix = &keys.prefix;
            observer.violation(format!("{prefix}: outcome {other:?} does not match {action:?}"));
            return None;
        }
    })
}

/// Converts a transaction result to the model's form. Returns `None` if it does not match the step.
fn step_result(
    keys: &Keys,
    step: Step,
    result: &TxnResult,
    observer: &impl Observer,
) -> Option<StepResult> {
    match (step, result) {
        (Step::Put(..), TxnResult::Put { version, .. }) => {
            Some(StepResult::Put { version: *version })
        }
        (Step::Delete(_), TxnResult::Deleted { count }) => Some(StepResult::Deleted(*count > 0)),
        (Step::Get(_) | Step::GetAll, TxnResult::Forgotten) => Some(StepResult::Omitted),
        (Step::Get(_), TxnResult::Found { items, has_more: false }) => {
            let item = items.first();
            Some(StepResult::Record(item.and_then(|(key, record)| observer.identify(key, record))))
        }
        (Step::GetAll, TxnResult::Found { items, has_more: false }) => {
            Some(scan_result(keys, items, observer))
        }
        _ => None,
    }
}
