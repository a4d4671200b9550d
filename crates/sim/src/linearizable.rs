//! Linearizability checker for the calls on a group of keys: Wing and Gong's search, with Lowe's memoization of
//! dead-end states.
//!
//! The model has one record per key, which is either absent or a value with a version. A call takes effect on all its
//! keys at one instant between its invocation and its response, so a partially visible transaction is a violation. A
//! call without a response may take effect at any time after its invocation, or never.
//!
//! Every acknowledged write reports its revision, and revisions only increase, so among the writes with a known
//! revision only the one with the lowest is tried next. The search thus only has to place the writes without a
//! response, and reaches a verdict for histories of a few hundred calls.
//!
//! A call that leaves the current state unchanged is linearized as soon as its response matches that state. This needs
//! no backtracking: any valid order that has the call later remains valid if the call is moved to this point.
//!
//! An expiry is modelled as a delete call that is in flight for the whole run, with the revision from the store's
//! change history. The caller of [`check`] adds these calls.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashSet};

use super::history::{
    Action, Call, Check, MAX_SLOTS, Response, Revisions, Slot, Step, StepResult, ValueId,
};
use conuredb::types::{Condition, Revision};

/// The maximum number of calls in a history.
pub const MAX_CALLS: usize = 512;

/// The number of dead-end states after which the search is abandoned. A simulated history needs only a few states per
/// call.
const MAX_STATES: usize = 400_000;

/// The result of the search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    /// No order explains the responses. The text describes the longest valid prefix.
    Violation(String),
    /// The search was abandoned, which fails the run.
    Undecided,
}

/// A record: its value and version, `None` when it is absent.
type KeyState = Option<(ValueId, u64)>;

/// The records of the group.
type State = [KeyState; MAX_SLOTS];

/// A set of calls.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct CallSet([u64; MAX_CALLS / 64]);

impl CallSet {
    fn contains(&self, index: usize) -> bool {
        self.0[index / 64] >> (index % 64) & 1 == 1
    }

    fn with(mut self, index: usize) -> CallSet {
        self.0[index / 64] |= 1 << (index % 64);
        self
    }

    fn len(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }
}

/// Checks the calls on one group of keys, at most [`MAX_CALLS`] of them. `revisions` must contain all observations of
/// the group.
pub fn check(calls: &[Call], revisions: &Revisions) -> Verdict {
    assert!(calls.len() <= MAX_CALLS, "{} calls exceed the limit of {MAX_CALLS}", calls.len());
    let mut calls: Vec<&Call> = calls.iter().collect();
    calls.sort_by_key(|call| call.invoked);
    let revision_of = revisions.by_value();
    let write_revisions = calls.iter().map(|call| write_revision(call, &revision_of)).collect();
    let classes = equivalence_classes(&calls);
    let best = (CallSet::default(), State::default());
    let mut search =
        Search { calls, revision_of, write_revisions, classes, dead_ends: HashSet::new(), best };
    match search.solve(CallSet::default(), State::default()) {
        Some(true) => Verdict::Linearizable,
        Some(false) => Verdict::Violation(search.explain()),
        None => Verdict::Undecided,
    }
}

/// Returns the revision that a call created, if it is known.
fn write_revision(call: &Call, revision_of: &BTreeMap<ValueId, Revision>) -> Option<Revision> {
    match call.response() {
        Some(Response::Done { revision, .. }) => *revision,
        Some(Response::ConditionFailed { .. }) => None,
        None => call.action.puts().find_map(|value| revision_of.get(&value).copied()),
    }
}

/// Assigns each call an equivalence class by its action, ignoring the values that it puts.
fn equivalence_classes(calls: &[&Call]) -> Vec<usize> {
    let without_values = |steps: &[Step]| -> Vec<Step> {
        let step = |step: &Step| match step {
            Step::Put(slot, _) => Step::Put(*slot, 0),
            other => *other,
        };
        steps.iter().map(step).collect()
    };
    let mut known: Vec<Action> = Vec::new();
    let class = |call: &&Call| {
        let Action { checks, success, failure } = &call.action;
        let (success, failure) = (without_values(success), without_values(failure));
        let action = Action { checks: checks.clone(), success, failure };
        known.iter().position(|it| *it == action).unwrap_or_else(|| {
            known.push(action);
            known.len() - 1
        })
    };
    calls.iter().map(class).collect()
}

struct Search<'a> {
    /// Sorted by invocation time.
    calls: Vec<&'a Call>,
    revision_of: BTreeMap<ValueId, Revision>,
    write_revisions: Vec<Option<Revision>>,
    classes: Vec<usize>,
    /// The search states from which no order can be completed.
    dead_ends: HashSet<(CallSet, State)>,
    /// The longest valid prefix found, and the state after it.
    best: (CallSet, State),
}

impl Search<'_> {
    /// Returns whether the calls outside `done` can be linearized from `state`, or `None` if the search exceeds its
    /// limit.
    fn solve(&mut self, done: CallSet, state: State) -> Option<bool> {
        let done = self.linearize_no_ops(done, state);
        if done.len() > self.best.0.len() {
            self.best = (done, state);
        }
        if self.remaining(done).all(|index| self.calls[index].returned.is_none()) {
            return Some(true);
        }
        if self.dead_ends.contains(&(done, state)) {
            return Some(false);
        }
        if self.dead_ends.len() >= MAX_STATES {
            return None;
        }
        for (index, next) in self.choices(done, state) {
            match self.solve(done.with(index), next) {
                Some(false) => {}
                decided => return decided,
            }
        }
        self.dead_ends.insert((done, state));
        Some(false)
    }

    fn remaining(&self, done: CallSet) -> impl Iterator<Item = usize> + '_ {
        (0..self.calls.len()).filter(move |index| !done.contains(*index))
    }

    /// Returns the calls that may come next: those invoked before any remaining call returned.
    fn candidates(&self, done: CallSet) -> Vec<usize> {
        let returned_at = |index: usize| self.calls[index].returned.as_ref().map(|(at, _)| *at);
        let first_return = self.remaining(done).filter_map(returned_at).min().unwrap_or(u64::MAX);
        self.remaining(done).filter(|index| self.calls[*index].invoked < first_return).collect()
    }

    /// Linearizes all completed calls that may come next, whose responses match `state`, and that change nothing.
    fn linearize_no_ops(&self, mut done: CallSet, state: State) -> CallSet {
        loop {
            let before = done;
            for index in self.candidates(done) {
                let call = self.calls[index];
                if call.returned.is_some() && self.apply(call, state) == Some(state) {
                    done = done.with(index);
                }
            }
            if done == before {
                return done;
            }
        }
    }

    /// Returns the calls that may come next and change a record, each with its resulting state. Calls with a response
    /// come first.
    fn choices(&self, done: CallSet, state: State) -> Vec<(usize, State)> {
        let next_revision =
            self.remaining(done).filter_map(|index| self.write_revisions[index]).min();
        let mut choices = Vec::new();
        // Writes that got no response and were never observed are interchangeable within their equivalence class, so
        // only the earliest is tried.
        let mut tried: Vec<usize> = Vec::new();
        for index in self.candidates(done) {
            let call = self.calls[index];
            if self.write_revisions[index].is_some() && self.write_revisions[index] != next_revision
            {
                continue;
            }
            if call.returned.is_none() && self.write_revisions[index].is_none() {
                let class = self.classes[index];
                if tried.contains(&class) {
                    continue;
                }
                tried.push(class);
            }
            if let Some(next) = self.apply(call, state)
                && next != state
            {
                choices.push((index, next));
            }
        }
        choices.sort_by_key(|(index, _)| self.calls[*index].returned.is_none());
        choices
    }

    /// Returns the state after a call, or `None` if its response contradicts `state`. A call without a response is
    /// consistent with any state.
    fn apply(&self, call: &Call, state: State) -> Option<State> {
        let Action { checks, .. } = &call.action;
        let succeeds = checks.iter().all(|(slot, check)| self.holds(*check, state[*slot]));
        let results = match call.response() {
            None => None,
            Some(Response::ConditionFailed { current }) => {
                let (slot, _) = checks.first()?;
                let fits = !succeeds && self.matches_reported_revision(*current, state[*slot]);
                return fits.then_some(state);
            }
            Some(Response::Done { succeeded, .. }) if *succeeded != succeeds => return None,
            Some(Response::Done { results, .. }) => Some(results),
        };
        let mut after = state;
        for (at, step) in call.action.branch(succeeds).iter().enumerate() {
            let result = results.map(|result| result[at]);
            if !apply_step(*step, result, &mut after) {
                return None;
            }
        }
        Some(after)
    }

    fn holds(&self, check: Check, record: KeyState) -> bool {
        match check {
            Check::Condition(condition) => self.meets(condition, record),
            Check::VersionBelow(bound) => record.map_or(0, |(_, version)| version) < bound,
            Check::Value(value) => record.is_some_and(|(current, _)| current == value),
        }
    }

    fn meets(&self, condition: Condition, record: KeyState) -> bool {
        // Clients take their conditions from observed revisions, so a value whose revision was never observed gets one
        // that no condition names.
        let unseen = Revision::MAX;
        let revision =
            record.map(|(value, _)| self.revision_of.get(&value).copied().unwrap_or(unseen));
        condition.holds(revision)
    }

    /// Returns whether the revision that a failed condition reported matches the record.
    fn matches_reported_revision(&self, current: Option<Revision>, record: KeyState) -> bool {
        match (current, record) {
            (None, None) => true,
            (Some(current), Some((value, _))) => {
                self.revision_of.get(&value).is_none_or(|revision| *revision == current)
            }
            _ => false,
        }
    }

    /// Describes the longest valid prefix, and the calls that cannot follow it.
    fn explain(&self) -> String {
        let (done, state) = self.best;
        let key = |(slot, record): (Slot, &KeyState)| match record {
            None => format!("key {slot} is absent"),
            Some((value, version)) => format!("key {slot} has value {value} at version {version}"),
        };
        let state: Vec<String> = state.iter().enumerate().map(key).collect();
        let stuck: Vec<String> = self
            .candidates(done)
            .into_iter()
            .filter(|index| self.calls[*index].returned.is_some())
            .map(|index| format!("{:?}", self.calls[index]))
            .collect();
        format!(
            "after {} of {} calls, {}, and none of these calls can come next: {}",
            done.len(),
            self.calls.len(),
            state.join(", "),
            stuck.join("; ")
        )
    }
}

/// Applies a step, and returns whether its reported result is consistent with `state`.
fn apply_step(step: Step, result: Option<StepResult>, state: &mut State) -> bool {
    let result = match result {
        Some(StepResult::Omitted) => None,
        result => result,
    };
    match step {
        Step::Get(slot) => match result {
            Some(StepResult::Record(seen)) => {
                seen.map(|seen| (seen.value, seen.version)) == state[slot]
            }
            result => result.is_none(),
        },
        Step::GetAll => match result {
            Some(StepResult::All(all)) => {
                all.map(|seen| seen.map(|seen| (seen.value, seen.version))) == *state
            }
            result => result.is_none(),
        },
        Step::Put(slot, value) => {
            let version = state[slot].map_or(1, |(_, version)| version + 1);
            state[slot] = Some((value, version));
            result.is_none_or(|result| result == StepResult::Put { version })
        }
        Step::Delete(slot) => {
            let existed = state[slot].take().is_some();
            result.is_none_or(|result| result == StepResult::Deleted(existed))
        }
    }
}
