//! The final reads of a run, and the checks of all client observations.

use std::collections::{BTreeMap, BTreeSet};

use super::super::client::{key_of, view};
use super::super::group::Observer;
use super::super::history::{Action, Call, Response, Step, StepResult, ValueId};
use super::super::recorder::Recorder;
use super::super::timeline::{KeyChange, Timeline};
use super::matrix;
use super::{Ttl, Workload};
use crate::totals;
use conure_node::actors::messages::{ChangeKind, Consistency};
use conuredb::types::{KeyRange, Revision};

impl Workload {
    /// Reads all data from a healthy node. Returns `false` if it refused a read.
    pub async fn read_all(&self, node: &str) -> bool {
        for group in 0..self.options.groups {
            if !self.read_group("final read", None, node, group, Step::GetAll).await {
                return false;
            }
        }
        let start_count = self.world.start_count(node);
        let view = match view(&self.world, node, Consistency::Linearizable).await {
            Ok(view) => view.view,
            Err(error) => {
                self.record_read_error(node, start_count, &error);
                return false;
            }
        };
        for state in view.at(view.revision().saturating_sub(20)).iter().chain([&view]) {
            match totals::mismatch(&**state, &KeyRange::default()) {
                Ok(None) => {}
                Ok(Some(message)) => self.violation(format!("{node}: {message}")),
                Err(error) => {
                    self.record_read_error(node, start_count, &error);
                    return false;
                }
            }
        }
        for (key, value) in &self.history.borrow().write_once {
            match view.get(&key_of(key)) {
                Ok(None) => self.findings.lost(&self.world, format!("{key}, at {node}")),
                Ok(Some(record)) => {
                    self.check_write_once(key, *value, node, record.version, &record.value)
                }
                Err(error) => {
                    self.record_read_error(node, start_count, &error);
                    return false;
                }
            }
        }
        true
    }

    /// Checks the clients' observations against the timeline, and for linearizability.
    pub fn verify(&self, timeline: &Timeline) {
        if let Err(message) = timeline.check().and_then(|()| self.reference.check_calls()) {
            self.violation(message);
        }
        self.check_values(timeline);
        self.check_reads(timeline);
        self.check_expiries(timeline);
        self.check_leases(timeline);
        self.check_permissions(timeline);
        self.check_etcd(timeline);
        self.check_revocations(timeline);
        for group in 0..self.options.groups {
            self.check_responses(timeline, group);
            self.check_group(timeline, group);
        }
    }

    /// Checks that every value appears once, under its own key and with its requested expiry.
    fn check_values(&self, timeline: &Timeline) {
        let state = self.state.borrow();
        let mut put = BTreeSet::new();
        for change in timeline
            .changes()
            .iter()
            .filter(|change| !change.key.as_bytes().starts_with(matrix::PREFIX.as_bytes()))
        {
            let Some(record) = change.record else { continue };
            if state.values.get(record.value as usize) != Some(&change.key) {
                self.violation(format!(
                    "value {} is stored under the wrong key {}",
                    record.value, change.key
                ));
            }
            if !put.insert(record.value) {
                let message = format!("value {} was applied twice: {change:?}", record.value);
                self.findings.duplicated(&self.world, message);
            }
            let has_ttl = state.ttls.contains_key(&record.value);
            let lease = state.leased.get(&record.value).copied();
            if record.expiry.at_ms().is_some() != has_ttl || record.expiry.lease() != lease {
                self.violation(format!("the expiry differs from the requested one: {change:?}"));
            }
        }
    }

    /// Checks that every read at a revision matches the timeline at that revision.
    fn check_reads(&self, timeline: &Timeline) {
        let state = self.state.borrow();
        for observation in &state.key_observations {
            let record = timeline.record_at(&observation.key, observation.revision);
            if record.map(|record| record.to_observed()) != observation.seen {
                self.violation(format!(
                    "{} observed {:?} for {} at revision {}, but the history has {record:?}",
                    observation.caller, observation.seen, observation.key, observation.revision
                ));
            }
        }
        for read in &state.history_reads {
            // Each change stores the record that it replaced, so a history read also returns the newest trimmed
            // version, unless that version is a deletion.
            let mut is_retained = true;
            let changes =
                timeline.changes_of_key(&read.key, read.revision).rev().take_while(|change| {
                    let was_retained =
                        std::mem::replace(&mut is_retained, change.revision > read.retained_after);
                    was_retained && (is_retained || change.record.is_some())
                });
            if !changes.map(|it| (it.revision, it.kind, it.record)).eq(read.versions.clone()) {
                self.violation(format!(
                    "{} received a wrong history of {} up to revision {}",
                    read.caller, read.key, read.revision
                ));
            }
        }
        self.findings.checked((state.key_observations.len() + state.history_reads.len()) as u64);
    }

    /// Checks that no record expired before its TTL had passed.
    fn check_expiries(&self, timeline: &Timeline) {
        let state = self.state.borrow();
        for change in timeline.changes().iter().filter(|change| change.kind == ChangeKind::Expire) {
            let ttl = change.previous.and_then(|previous| state.ttls.get(&previous.value));
            let Some(Ttl { earliest_expiry_ms, .. }) = ttl else { continue };
            self.findings.checked(1);
            let seen_ms = self.reference.applied_ms(change.revision);
            if seen_ms < *earliest_expiry_ms {
                self.violation(format!("a record expired at {seen_ms} ms, before its earliest expiry at {earliest_expiry_ms} ms: {change:?}"));
            }
        }
    }

    /// Checks that every acknowledged write accounts for exactly the changes of its revision, and that a write without
    /// a response was applied entirely or not at all.
    fn check_responses(&self, timeline: &Timeline, group: usize) {
        let history = self.history.borrow();
        let by_value = revisions_by_value(timeline);
        let group = &history.groups[group];
        for call in &group.calls {
            if call.response().is_none() {
                self.check_unacknowledged(call, &by_value);
            }
            let Some(revision) = call.revision() else { continue };
            let expected = call.changes().map(|(slot, value)| {
                let kind = if value.is_some() { ChangeKind::Put } else { ChangeKind::Delete };
                (group.keys.key(slot), kind, value)
            });
            let changes = timeline.changes_at(revision);
            let summarize = |change: &KeyChange| {
                (change.key.clone(), change.kind, change.record.map(|it| it.value))
            };
            if !changes.iter().map(summarize).eq(expected) {
                self.violation(format!("the changes of revision {revision} are {changes:?}, which do not match the response to {call:?}"));
            }
        }
    }

    fn check_unacknowledged(&self, call: &Call, by_value: &BTreeMap<ValueId, Revision>) {
        let revisions = |steps: &[Step]| -> Vec<Option<Revision>> {
            let puts = steps.iter().filter_map(|step| match step {
                Step::Put(_, value) => Some(by_value.get(value).copied()),
                _ => None,
            });
            puts.collect()
        };
        let Action { success, failure, .. } = &call.action;
        let (success_revisions, failure_revisions) = (revisions(success), revisions(failure));
        let is_atomic =
            |branch: &[Option<Revision>]| branch.windows(2).all(|pair| pair[0] == pair[1]);
        let is_applied = |branch: &[Option<Revision>]| branch.iter().any(Option::is_some);
        if !is_atomic(&success_revisions)
            || !is_atomic(&failure_revisions)
            || is_applied(&success_revisions) && is_applied(&failure_revisions)
        {
            self.violation(format!("{call:?} was not applied atomically: success branch {success_revisions:?}, failure branch {failure_revisions:?}"));
        }
    }

    /// Checks the calls on one key group for linearizability.
    fn check_group(&self, timeline: &Timeline, group: usize) {
        let mut history = self.history.borrow_mut();
        let group = &mut history.groups[group];
        let mut calls = std::mem::take(&mut group.calls);
        self.findings.checked(calls.len() as u64);
        let by_value = revisions_by_value(timeline);
        // Drop calls without a response that cannot have had an effect: the timeline has none of their puts, and
        // neither branch deletes without also putting.
        let puts = |steps: &[Step]| steps.iter().any(|step| matches!(step, Step::Put(..)));
        let deletes = |steps: &[Step]| steps.iter().any(|step| matches!(step, Step::Delete(_)));
        let is_detectable_by_puts = |steps: &[Step]| puts(steps) || !deletes(steps);
        calls.retain(|call| {
            let Action { success, failure, .. } = &call.action;
            let is_in_history = call.action.puts().any(|value| by_value.contains_key(&value));
            call.returned.is_some()
                || is_in_history
                || !(is_detectable_by_puts(success) && is_detectable_by_puts(failure))
        });
        for slot in 0..group.keys.slots {
            let key = group.keys.key(slot);
            for change in timeline.changes_of_key(&key, Revision::MAX) {
                if let Some(record) = change.record
                    && let Err(message) =
                        group.observations.revisions.observe(slot, record.to_observed())
                {
                    self.violation(format!("{key}: {message}"));
                }
            }
        }
        calls.extend(expiries(timeline, &group.keys.prefix));
        self.check_linearizable(&group.keys.prefix, &calls, &group.observations.revisions);
    }
}

/// Returns the revision of each value.
pub(super) fn revisions_by_value(timeline: &Timeline) -> BTreeMap<ValueId, Revision> {
    let put = |change: &KeyChange| Some((change.record?.value, change.revision));
    timeline.changes().iter().filter_map(put).collect()
}

/// Returns the expiries in a key group as calls for the linearizability checker.
fn expiries(timeline: &Timeline, prefix: &str) -> Vec<Call> {
    let mut deletes: BTreeMap<Revision, Vec<Step>> = BTreeMap::new();
    for change in timeline.changes().iter().filter(|change| change.kind == ChangeKind::Expire) {
        let slot = change.key.as_bytes().strip_prefix(prefix.as_bytes());
        if let Some([digit]) = slot {
            let slot = usize::from(digit.wrapping_sub(b'0'));
            deletes.entry(change.revision).or_default().push(Step::Delete(slot));
        }
    }
    let call = |(revision, success): (Revision, Vec<Step>)| {
        let results = vec![StepResult::Deleted(true); success.len()];
        let response = Response::Done { succeeded: true, revision: Some(revision), results };
        Call {
            caller: "expiry".into(),
            action: Action { success, ..Action::default() },
            invoked: 0,
            returned: Some((u64::MAX, response)),
        }
    };
    deletes.into_iter().map(call).collect()
}
