//! Adds, guarded adds and touches on contended counters, and their check.
//!
//! The values of a counter repeat, so they cannot identify their writes. But every response has a revision, which fixes its place
//! in the timeline. The calls are linearizable if each response is what a model predicts there, no call takes effect before
//! a revision that was observed when it began, and every put belongs to exactly one call. A call expires an overdue
//! counter in an earlier revision, so the timeline alone determines what its guard and its sum see.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use conuredb::storage::kv::ChangeKind;
use conuredb::types::{
    Compare, Condition, Expiry, ExtendedOp, ExtendedTxn, Increment, Key, Modification,
    ModifyRefusal, Operand, Operation, Outcome, Relation, RequestId, Revision, TxnResult,
    parse_counter,
};
use futures_util::future::join_all;
use tokio::time::sleep;

use super::Workload;
use crate::client::key_of;
use crate::group::Observer;
use crate::timeline::{RecordInfo, Timeline};
use crate::timeline_recorder::TimelineRecorder;
use crate::values::FIRST_COUNTER;

const CLIENTS: std::ops::Range<usize> = 100..102;
const KEYS: [&str; 2] = ["n/0", "n/1"];
/// The bounds of every add are 0 and this.
const MAX_VALUE: i64 = 5;
/// The TTL of a touch, and of the first key when an add creates it.
const TTL_MS: u64 = 900;
/// The longest pause of a client, as a multiple of that of the other clients.
const DELAY_FACTOR: u64 = 4;

/// A write. Its numbers are an index into [`KEYS`], and an amount.
#[derive(Clone, Copy, Debug)]
enum Action {
    Add(usize, i64),
    AddIf(usize, i64, Guard),
    /// Adds to this key and subtracts from the other, in one transaction.
    Transfer(usize, i64),
    Touch(usize),
}

/// The condition of an add, or the comparison of its transaction.
#[derive(Clone, Copy, Debug)]
enum Guard {
    Present,
    Absent,
    AtLeast(i64),
}

/// A write that may have been applied.
#[derive(Debug)]
pub(super) struct Call {
    action: Action,
    started_ms: u64,
    /// The newest revision that had been observed by then.
    newest: Revision,
    response: Option<(Revision, Result<Vec<i64>, Refusal>)>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Refusal {
    GuardFailed,
    NoKey,
    OutOfBounds { index: usize, current: i64 },
}

/// A key, its new value, and whether it expires.
type Put = (Key, i64, bool);

pub(super) fn is_counter(key: &Key) -> bool {
    KEYS.iter().any(|name| name.as_bytes() == key.as_bytes())
}

impl Workload {
    pub(super) async fn run_counter_clients(&self) {
        let run = async |client| {
            while !self.state.borrow().is_stopped {
                self.modify_counter(client).await;
                let max_delay_us = DELAY_FACTOR * self.options.max_delay.as_micros() as u64;
                sleep(Duration::from_micros(self.world.random.below(max_delay_us))).await;
            }
        };
        join_all(CLIENTS.map(run)).await;
    }

    pub(super) fn check_counters(&self, timeline: &Timeline, recorder: &TimelineRecorder) {
        let calls = &self.state.borrow().counter_calls;
        self.findings.checked(calls.len() as u64);
        if let Err(message) = attribute(calls, timeline)
            .and_then(|writers| check_expiries(&writers, timeline, recorder))
        {
            self.violation(message);
        }
    }

    async fn modify_counter(&self, client: usize) {
        let (slot, amount) = (self.below(KEYS.len()), [-2, -1, 1, 2][self.below(4)]);
        let action = match self.below(10) {
            0 => Action::Touch(slot),
            1 | 2 => Action::Transfer(slot, amount),
            3 => Action::AddIf(slot, amount, Guard::Present),
            4 => Action::AddIf(slot, amount, Guard::Absent),
            5 | 6 => Action::AddIf(slot, amount, Guard::AtLeast(self.below(4) as i64)),
            _ => Action::Add(slot, amount),
        };
        let (started_ms, newest) = (self.world.now_ms(), self.history.borrow().newest_revision);
        let request_id = match self.below(3) {
            0 => None,
            1 => Some(self.request_id(client)),
            _ => Some(RequestId::opaque(format!("{:?}", self.request_id(client)).as_bytes())),
        };
        let sent = self
            .send(
                client,
                &self.random_node(),
                &format!("{action:?}"),
                action.operation(),
                request_id,
            )
            .await;
        let response = match sent {
            Ok(Some(outcome)) if let Some(response) = to_response(&outcome) => {
                self.findings.record_coverage(if response.1.is_ok() {
                    "counter_modified"
                } else {
                    "counter_refused"
                });
                let history = &mut *self.history.borrow_mut();
                history.newest_revision = history.newest_revision.max(response.0);
                Some(response)
            }
            Ok(Some(outcome)) => return self.violation(format!("{action:?} returned {outcome:?}")),
            Ok(None) => None,
            Err(_) => return,
        };
        self.state.borrow_mut().counter_calls.push(Call { action, started_ms, newest, response });
    }
}

impl Action {
    fn adds(self) -> Vec<(usize, i64)> {
        match self {
            Action::Add(slot, amount) | Action::AddIf(slot, amount, _) => vec![(slot, amount)],
            Action::Transfer(slot, amount) => vec![(slot, amount), (1 - slot, -amount)],
            Action::Touch(_) => Vec::new(),
        }
    }

    fn operation(self) -> Operation {
        let increment = |slot, amount| {
            let bounded = Increment::by(amount).at_least(0).at_most(MAX_VALUE);
            if slot == 0 { bounded.with_ttl(Duration::from_millis(TTL_MS)) } else { bounded }
        };
        let modify = |slot: usize, condition, modification| Operation::Modify {
            key: key_of(KEYS[slot]),
            condition,
            modification: Box::new(modification),
        };
        let add_if = |slot, amount, condition| {
            modify(slot, condition, Modification::Add(increment(slot, amount)))
        };
        let compare = match self {
            Action::Touch(slot) => {
                return modify(slot, Condition::None, Modification::Touch { ttl_ms: TTL_MS });
            }
            Action::Add(slot, amount) => return add_if(slot, amount, Condition::None),
            Action::AddIf(slot, amount, Guard::Present) => {
                return add_if(slot, amount, Condition::Present);
            }
            Action::AddIf(slot, amount, Guard::Absent) => {
                return add_if(slot, amount, Condition::Absent);
            }
            Action::AddIf(slot, _, Guard::AtLeast(min)) => {
                // Counters have one digit, so their byte order is their numeric order.
                let to = Operand::Value(min.to_string().into());
                vec![Compare { key: key_of(KEYS[slot]), is: Relation::GreaterOrEqual, to }]
            }
            Action::Transfer(..) => Vec::new(),
        };
        let add = |(slot, amount)| ExtendedOp::Add {
            key: key_of(KEYS[slot]),
            increment: increment(slot, amount),
        };
        let txn = ExtendedTxn::new(compare, self.adds().into_iter().map(add).collect(), Vec::new());
        Operation::ExtendedTxn(txn.expect("the keys differ"))
    }

    /// Returns the effect of this action on the state at `revision`.
    fn predict(self, timeline: &Timeline, revision: Revision) -> Result<Vec<Put>, Refusal> {
        let read = |slot: usize| timeline.record_at(&key_of(KEYS[slot]), revision).map(summarize);
        if let Action::AddIf(slot, _, guard) = self {
            match (guard, read(slot)) {
                (Guard::Present, Some(_)) | (Guard::Absent, None) => {}
                (Guard::AtLeast(min), Some((value, _))) if value >= min => {}
                _ => return Err(Refusal::GuardFailed),
            }
        }
        if let Action::Touch(slot) = self {
            return read(slot)
                .map(|(value, _)| vec![(key_of(KEYS[slot]), value, true)])
                .ok_or(Refusal::NoKey);
        }
        let add = |(index, (slot, amount)): (usize, (usize, i64))| {
            let (value, expires) = read(slot).unwrap_or((0, slot == 0));
            (0..=MAX_VALUE)
                .contains(&(value + amount))
                .then(|| (key_of(KEYS[slot]), value + amount, expires))
                .ok_or(Refusal::OutOfBounds { index, current: value })
        };
        self.adds().into_iter().enumerate().map(add).collect()
    }
}

fn to_response(outcome: &Outcome) -> Option<(Revision, Result<Vec<i64>, Refusal>)> {
    Some(match outcome {
        Outcome::Modified(it) => {
            (it.record.mod_revision, Ok(vec![parse_counter(&it.record.value)?]))
        }
        Outcome::ConditionFailed { revision, .. }
        | Outcome::Txn { succeeded: false, revision, .. } => (*revision, Err(Refusal::GuardFailed)),
        Outcome::Txn { revision, results, .. } => {
            let sum = |result: &TxnResult| {
                if let TxnResult::Added { value, .. } = result { Some(*value) } else { None }
            };
            (*revision, Ok(results.iter().map(sum).collect::<Option<_>>()?))
        }
        Outcome::NotModified { cause: ModifyRefusal::NoKey, index: 0, revision } => {
            (*revision, Err(Refusal::NoKey))
        }
        Outcome::NotModified {
            cause: ModifyRefusal::OutOfBounds { current, .. },
            index,
            revision,
        } => (*revision, Err(Refusal::OutOfBounds { index: *index, current: *current })),
        _ => return None,
    })
}

fn summarize(record: RecordInfo) -> (i64, bool) {
    (record.value.wrapping_sub(FIRST_COUNTER) as i64, record.expiry != Expiry::Never)
}

fn puts_at(timeline: &Timeline, revision: Revision) -> Vec<Put> {
    let changes = timeline.changes_at(revision).iter();
    changes
        .filter_map(|change| {
            change
                .record
                .map(summarize)
                .map(|(value, expires)| (change.key.clone(), value, expires))
        })
        .collect()
}

/// Checks the responses, and that calls without one account for all other puts. Returns the acknowledged writes by revision.
fn attribute<'a>(
    calls: &'a [Call],
    timeline: &Timeline,
) -> Result<BTreeMap<Revision, &'a Call>, String> {
    let explains = |call: &Call, revision| {
        revision > call.newest
            && call.action.predict(timeline, revision - 1) == Ok(puts_at(timeline, revision))
    };
    let (mut writers, mut unknown) = (BTreeMap::new(), Vec::new());
    for call in calls {
        let is_right = match &call.response {
            Some((revision, Ok(values))) => {
                explains(call, *revision)
                    && puts_at(timeline, *revision).iter().map(|put| &put.1).eq(values)
                    && writers.insert(*revision, call).is_none()
            }
            Some((revision, Err(refusal))) => {
                *revision >= call.newest
                    && call.action.predict(timeline, *revision) == Err(*refusal)
            }
            None => {
                unknown.push(call);
                true
            }
        };
        if !is_right {
            return Err(format!("{call:?} does not match the history of the counters"));
        }
    }

    let puts = timeline
        .changes()
        .iter()
        .filter(|change| is_counter(&change.key) && change.record.is_some());
    let revisions: BTreeSet<Revision> = puts
        .map(|change| change.revision)
        .filter(|revision| !writers.contains_key(revision))
        .collect();
    let (mut assigned, fits) =
        (vec![None; unknown.len()], |call: usize, revision| explains(unknown[call], revision));
    match revisions
        .into_iter()
        .find(|revision| !assign(*revision, &fits, &mut assigned, &mut BTreeSet::new()))
    {
        Some(revision) => Err(format!("no call accounts for {:?}", timeline.changes_at(revision))),
        None => Ok(writers),
    }
}

/// Extends a bipartite matching of calls to revisions along an augmenting path.
fn assign(
    revision: Revision,
    fits: &impl Fn(usize, Revision) -> bool,
    assigned: &mut [Option<Revision>],
    tried: &mut BTreeSet<usize>,
) -> bool {
    let found = (0..assigned.len()).find(|&call| {
        fits(call, revision)
            && tried.insert(call)
            && assigned[call].is_none_or(|other| assign(other, fits, assigned, tried))
    });
    found.inspect(|&call| assigned[call] = Some(revision)).is_some()
}

/// Checks that no counter expired within the TTL of its creation or its last touch.
fn check_expiries(
    writers: &BTreeMap<Revision, &Call>,
    timeline: &Timeline,
    recorder: &TimelineRecorder,
) -> Result<(), String> {
    for key in &KEYS.map(key_of) {
        let mut earliest_ms = 0;
        for change in timeline.changes_of_key(key, Revision::MAX) {
            if change.kind == ChangeKind::Delete
                || change.record.is_none() && recorder.seen_ms(change.revision) < earliest_ms
            {
                return Err(format!(
                    "a counter was deleted, or expired before {earliest_ms} ms: {change:?}"
                ));
            }
            if let Some(call) = writers.get(&change.revision)
                && (change.previous.is_none() || matches!(call.action, Action::Touch(_)))
            {
                earliest_ms = call.started_ms + TTL_MS;
            }
        }
    }
    Ok(())
}
