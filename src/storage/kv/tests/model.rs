//! Model-based test of the store. The model keeps one map per revision.
//!
//! ```text
//! generators  generators of transitions
//! machine     the test, which applies them to the store and the model
//! leases      the model of leases
//! nested      the model of nested transactions
//! checks      comparisons of the store with the model
//! ```

mod checks;
mod generators;
mod leases;
mod machine;
mod nested;

use std::collections::{BTreeMap, VecDeque};

use self::checks::collect_records;
use self::leases::{Leases, RemovalCause, expiry_for};
use self::nested::IntermediateStates;
use super::*;
use crate::storage::kv::{Change, ChangeKind};

type State = BTreeMap<Vec<u8>, Record>;

/// Every state that the store has had, and the changes that it should still retain.
#[derive(Clone, Debug)]
struct Model {
    /// The state at each revision, starting with the empty store.
    states: Vec<State>,
    retained: VecDeque<Change>,
    max_retained: u64,
    trimmed: Revision,
    /// The oldest revision that can be read.
    oldest: Revision,
    /// Whether compacted changes remain for the next `Operation::Retain` to remove.
    has_compacted_changes: bool,
    /// The revision of the first oversized transaction, which is kept for its response. The model's clock never
    /// advances far enough for it to be released.
    kept_for_response_from: Option<Revision>,
    clock_ms: u64,
    level: Level,
    leases: Leases,
    intermediate_states: IntermediateStates,
}

impl Model {
    fn new(max_retained: u64) -> Model {
        Model {
            states: vec![State::new()],
            retained: VecDeque::new(),
            max_retained,
            trimmed: 0,
            oldest: 0,
            has_compacted_changes: false,
            kept_for_response_from: None,
            clock_ms: 0,
            level: FIRST_LEVEL,
            leases: Leases::default(),
            intermediate_states: IntermediateStates::default(),
        }
    }

    fn retention(&self) -> Retention {
        Retention { changes: self.max_retained, bytes: u64::MAX, age_ms: None }
    }

    fn current(&self) -> &State {
        self.states.last().expect("there is always a state")
    }

    fn revision(&self) -> Revision {
        self.states.len() as u64 - 1
    }

    /// Applies the operation at log index `index`. Returns the outcome of a transaction, a compaction or a lease
    /// operation.
    fn apply(&mut self, operation: &Operation, time_ms: u64, index: u64) -> Option<Outcome> {
        let base = self.revision();
        let outcome = self.execute(operation, time_ms, index);
        self.trim(base, if matches!(operation, Operation::Retain(_)) { 4_096 } else { 0 });
        outcome
    }

    fn execute(&mut self, operation: &Operation, time_ms: u64, index: u64) -> Option<Outcome> {
        self.clock_ms = self.clock_ms.max(time_ms);
        self.intermediate_states = IntermediateStates::default();
        if let Some(outcome) = self.apply_to_leases(operation, index) {
            return Some(outcome);
        }
        match operation {
            Operation::Raise { level } => {
                self.level = *level;
                if self.revision() == 0 {
                    self.states.push(State::new());
                }
            }
            Operation::Compact { revision } => return Some(self.compact(*revision)),
            _ => {}
        }
        if let Operation::Nested(txn) = operation {
            return Some(self.transact_nested(txn));
        }
        let revision = self.revision() + 1;
        let mut states = vec![self.current().clone()];
        let mut txn_outcome = None;
        match operation {
            Operation::Txn(txn) => {
                let record = |key: &Key| self.current().get(key.as_bytes());
                let succeeded = txn.compare().iter().all(|it| it.holds(record(&it.key)));
                let puts = txn.branch(succeeded).iter().filter_map(|operation| match operation {
                    TxnOp::Put { lifetime, .. } => Some(*lifetime),
                    _ => None,
                });
                if let Some(refusal) = self.leases.check_leases(puts) {
                    return Some(refusal);
                }
                let mut results = Vec::new();
                for operation in txn.branch(succeeded) {
                    let mut next = states[results.len()].clone();
                    results.push(txn_operation(operation, &mut next, revision, self.clock_ms));
                    states.push(next);
                }
                txn_outcome = Some((succeeded, results));
            }
            single => states.push(self.state_after(single, revision)),
        }
        self.record_command(states, revision, RemovalCause::Deleted);
        let (succeeded, results) = txn_outcome?;
        Some(Outcome::Txn { succeeded, revision: self.revision(), results })
    }

    /// Returns the state after an operation other than a transaction.
    fn state_after(&self, operation: &Operation, revision: Revision) -> State {
        let mut next = self.current().clone();
        let revision_of = |key: &Key| self.current().get(key.as_bytes()).map(|it| it.mod_revision);
        match operation {
            Operation::Put { key, value, condition, lifetime }
                if condition.holds(revision_of(key)) =>
            {
                put_into(&mut next, key, value, revision, expiry_for(*lifetime, self.clock_ms));
            }
            Operation::Delete { key, condition } if condition.holds(revision_of(key)) => {
                next.remove(key.as_bytes());
            }
            Operation::DeleteRange { range } => next.retain(|key, _| !range.contains(key)),
            Operation::DeleteRangeUpTo { range, limit } => {
                let keys = self.current().keys().filter(|key| range.contains(key));
                keys.take(*limit as usize).for_each(|key| drop(next.remove(key)));
            }
            _ => {}
        }
        next
    }

    /// Records one command, given the initial state and the state after each of its operations.
    fn record_command(&mut self, states: Vec<State>, revision: Revision, cause: RemovalCause) {
        let last = states.last().expect("the initial state is always present").clone();
        if last == *self.current() {
            return;
        }
        for pair in states.windows(2) {
            let mut changes = differences(&pair[0], &pair[1], revision, cause.kind());
            if let RemovalCause::Expired { due } = &cause {
                let position = |it: &Change| {
                    let end = it.previous.as_ref().map(|it| it.end);
                    due.iter().position(|due| Some(*due) == end)
                };
                changes.sort_by_key(position); // stable, so ties stay in key order
            }
            let deleted = changes.iter().filter(|it| it.kind != ChangeKind::Put).count();
            if matches!(cause, RemovalCause::Deleted)
                && deleted as u64 > self.max_retained
                && self.level < HISTORY_LEVEL
            {
                self.retained.clear();
                self.trim_to(revision);
            } else {
                self.retained.extend(changes);
            }
        }
        self.states.push(last);
    }

    /// Trims after a command that began at revision `base`. Its budget is twice the changes that it added, plus a fixed
    /// allowance, plus `extra`.
    fn trim(&mut self, base: Revision, extra: usize) {
        let protected = match self.level {
            ..HISTORY_LEVEL => Revision::MAX,
            _ => self.kept_for_response_from.unwrap_or(Revision::MAX).min(base + 1),
        };
        let clears_leftover = extra > 0 && self.has_compacted_changes;
        let compacted = if clears_leftover { self.trimmed } else { 0 };
        let added = self.retained.iter().filter(|change| change.revision > base).count();
        let allowance =
            if self.level < HISTORY_LEVEL { 2 * (self.max_retained / 256) } else { 512 };
        for _ in 0..2 * added + allowance as usize + extra {
            let Some(oldest) = self.retained.front().map(|change| change.revision) else { break };
            if oldest >= protected
                || oldest > compacted && self.retained.len() as u64 <= self.max_retained
            {
                break;
            }
            self.retained.pop_front();
            self.trim_to(oldest);
        }
        if clears_leftover && self.retained.front().is_none_or(|change| change.revision > compacted)
        {
            self.has_compacted_changes = false;
        }
    }

    fn trim_to(&mut self, revision: Revision) {
        if revision > self.trimmed {
            (self.trimmed, self.oldest, self.has_compacted_changes) = (revision, revision, false);
        }
    }

    /// Makes `revision` the oldest readable revision.
    fn compact(&mut self, revision: Revision) -> Outcome {
        if revision == 0 && self.oldest == 0 {
            return Outcome::Compacted { revision: self.revision() };
        }
        if revision <= self.oldest {
            return Outcome::AlreadyCompacted;
        }
        if revision > self.revision() {
            return Outcome::RevisionToCome;
        }
        (self.trimmed, self.oldest, self.has_compacted_changes) = (revision - 1, revision, true);
        Outcome::Compacted { revision: self.revision() }
    }

    /// Counts the keys whose last retained change is a delete or an expiry.
    fn tombstones(&self) -> usize {
        let last: BTreeMap<_, _> = self.retained.iter().map(|it| (&it.key, it.kind)).collect();
        last.values().filter(|&&kind| kind != ChangeKind::Put).count()
    }
}

fn differences(
    before: &State,
    after: &State,
    revision: Revision,
    removal_kind: ChangeKind,
) -> Vec<Change> {
    let key = |key: &Vec<u8>| Key::new(key.clone()).unwrap();
    let removed = before.iter().filter(|(key, _)| !after.contains_key(*key));
    let removed = removed.map(|(removed, record)| Change {
        revision,
        key: key(removed),
        kind: removal_kind,
        record: None,
        previous: Some(record.clone()),
    });
    let put = after.iter().filter(|(key, record)| before.get(*key) != Some(record));
    let put = put.map(|(put, record)| Change {
        revision,
        key: key(put),
        kind: ChangeKind::Put,
        record: Some(record.clone()),
        previous: before.get(put).cloned(),
    });
    removed.chain(put).collect()
}

fn put_into(
    state: &mut State,
    key: &Key,
    value: &Bytes,
    revision: Revision,
    end: Expiry,
) -> TxnResult {
    let before = state.get(key.as_bytes());
    let record = Record {
        create_revision: before.map_or(revision, |record| record.create_revision),
        mod_revision: revision,
        version: before.map_or(1, |record| record.version + 1),
        end,
        value: value.clone(),
    };
    let result =
        TxnResult::Put { create_revision: record.create_revision, version: record.version };
    state.insert(key.as_bytes().to_vec(), record);
    result
}

fn txn_operation(
    operation: &TxnOp,
    state: &mut State,
    revision: Revision,
    clock_ms: u64,
) -> TxnResult {
    let found = |range: &KeyRange, limit: usize, reverse: bool, keys_only: bool| {
        let within = state.iter().filter(|(key, _)| range.contains(key));
        let mut items: Vec<(Key, Record)> = within
            .map(|(key, record)| {
                let value = if keys_only { Bytes::new() } else { record.value.clone() };
                (Key::new(key.clone()).unwrap(), Record { value, ..record.clone() })
            })
            .collect();
        if reverse {
            items.reverse();
        }
        let has_more = items.len() > limit;
        items.truncate(limit);
        TxnResult::Found { items, has_more }
    };
    match operation {
        TxnOp::Put { key, value, lifetime } => {
            put_into(state, key, value, revision, expiry_for(*lifetime, clock_ms))
        }
        TxnOp::Get { key } => found(&KeyRange::only(key), 1, false, false),
        TxnOp::Range { range, limit, reverse, keys_only } => {
            found(range, *limit, *reverse, *keys_only)
        }
        TxnOp::Delete { range } => {
            let before = state.len();
            state.retain(|key, _| !range.contains(key));
            TxnResult::Deleted { count: (before - state.len()) as u64 }
        }
    }
}
