//! Adds and touches on contended counters, and their check.
//!
//! The values of a counter repeat, so they cannot identify their writes. But every response has a revision, which fixes its place
//! in the timeline. The calls are linearizable if each response is what a model predicts there, no call takes effect before
//! a revision that was observed when it began, and every put belongs to exactly one call.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use conuredb::storage::kv::ChangeKind;
use conuredb::types::{
    Condition, Expiry, ExtendedOp, ExtendedTxn, Increment, Key, Modification, ModifyRefusal,
    Operation, Outcome, Revision, TxnResult, parse_counter,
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
    /// Adds to this key and subtracts from the other, in one transaction.
    Transfer(usize, i64),
    Touch(usize),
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

/// The index of the operation that failed, and the value of its key.
type Refusal = (usize, Option<i64>);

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
        let action = match self.below(6) {
            0 => Action::Touch(slot),
            1 | 2 => Action::Transfer(slot, amount),
            _ => Action::Add(slot, amount),
        };
        let (started_ms, newest) = (self.world.now_ms(), self.history.borrow().newest_revision);
        let request_id = (self.below(3) > 0).then(|| self.request_id(client));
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
            Action::Add(slot, amount) => vec![(slot, amount)],
            Action::Transfer(slot, amount) => vec![(slot, amount), (1 - slot, -amount)],
            Action::Touch(_) => Vec::new(),
        }
    }

    fn operation(self) -> Operation {
        let increment = |slot, amount| {
            let bounded = Increment::by(amount).at_least(0).at_most(MAX_VALUE);
            if slot == 0 { bounded.with_ttl(Duration::from_millis(TTL_MS)) } else { bounded }
        };
        let (slot, modification) = match self {
            Action::Add(slot, amount) => (slot, Modification::Add(increment(slot, amount))),
            Action::Touch(slot) => (slot, Modification::Touch { ttl_ms: TTL_MS }),
            Action::Transfer(..) => {
                let add = |(slot, amount)| ExtendedOp::Add {
                    key: key_of(KEYS[slot]),
                    increment: increment(slot, amount),
                };
                let txn = ExtendedTxn::new(
                    Vec::new(),
                    self.adds().into_iter().map(add).collect(),
                    Vec::new(),
                );
                return Operation::ExtendedTxn(txn.expect("the keys differ"));
            }
        };
        Operation::Modify {
            key: key_of(KEYS[slot]),
            condition: Condition::None,
            modification: Box::new(modification),
        }
    }

    /// Returns whether this action can have `effect` on the state at `revision`, in which any key with a TTL may be overdue.
    fn can_have(
        self,
        effect: &Result<Vec<Put>, Refusal>,
        timeline: &Timeline,
        revision: Revision,
    ) -> bool {
        // A touch of an overdue key expires it, so the timeline shows that.
        let sets = if matches!(self, Action::Touch(_)) { 1 } else { 1 << KEYS.len() };
        (0..sets).any(|overdue| self.predict(timeline, revision, overdue) == *effect)
    }

    /// Returns the effect of this action. `overdue` has a bit for each key.
    fn predict(
        self,
        timeline: &Timeline,
        revision: Revision,
        overdue: usize,
    ) -> Result<Vec<Put>, Refusal> {
        let read = |slot: usize| {
            timeline
                .record_at(&key_of(KEYS[slot]), revision)
                .map(summarize)
                .filter(|(_, expires)| !expires || overdue >> slot & 1 == 0)
        };
        if let Action::Touch(slot) = self {
            return read(slot)
                .map(|(value, _)| vec![(key_of(KEYS[slot]), value, true)])
                .ok_or((0, None));
        }
        let add = |(index, (slot, amount)): (usize, (usize, i64))| {
            let (value, expires) = read(slot).unwrap_or((0, slot == 0));
            (0..=MAX_VALUE)
                .contains(&(value + amount))
                .then(|| (key_of(KEYS[slot]), value + amount, expires))
                .ok_or((index, Some(value)))
        };
        self.adds().into_iter().enumerate().map(add).collect()
    }
}

fn to_response(outcome: &Outcome) -> Option<(Revision, Result<Vec<i64>, Refusal>)> {
    Some(match outcome {
        Outcome::Modified(it) => {
            (it.record.mod_revision, Ok(vec![parse_counter(&it.record.value)?]))
        }
        Outcome::Txn { revision, results, .. } => {
            let sum = |result: &TxnResult| {
                if let TxnResult::Added { value, .. } = result { Some(*value) } else { None }
            };
            (*revision, Ok(results.iter().map(sum).collect::<Option<_>>()?))
        }
        Outcome::NotModified { cause: ModifyRefusal::NoKey, index, revision } => {
            (*revision, Err((*index, None)))
        }
        Outcome::NotModified {
            cause: ModifyRefusal::OutOfBounds { current, .. },
            index,
            revision,
        } => (*revision, Err((*index, Some(*current)))),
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
            && call.action.can_have(&Ok(puts_at(timeline, revision)), timeline, revision - 1)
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
                    && call.action.can_have(&Err(*refusal), timeline, *revision)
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

/// Checks that no counter expired or started again within the TTL of its creation or its last touch.
fn check_expiries(
    writers: &BTreeMap<Revision, &Call>,
    timeline: &Timeline,
    recorder: &TimelineRecorder,
) -> Result<(), String> {
    for (slot, key) in KEYS.map(key_of).iter().enumerate() {
        let mut earliest_ms = 0;
        for change in timeline.changes_of_key(key, Revision::MAX) {
            let (call, puts) =
                (writers.get(&change.revision), Ok(puts_at(timeline, change.revision)));
            let continues = |call: &&Call| {
                [0, 1 << (1 - slot)].into_iter().any(|overdue| {
                    call.action.predict(timeline, change.revision - 1, overdue) == puts
                })
            };
            let has_ended = change.record.is_none() || !call.is_none_or(continues);
            if change.kind == ChangeKind::Delete
                || has_ended && recorder.seen_ms(change.revision) < earliest_ms
            {
                return Err(format!(
                    "a counter was deleted, or expired before {earliest_ms} ms: {change:?}"
                ));
            }
            if let Some(call) = call
                && (has_ended
                    || change.previous.is_none()
                    || matches!(call.action, Action::Touch(_)))
            {
                earliest_ms = call.started_ms + TTL_MS;
            }
        }
    }
    Ok(())
}
