//! Scripted histories, both linearizable and not.

use super::super::history::ObservedRecord;
use super::*;

/// A history builder. Each call takes its invocation and return times. Single-key calls use key 0.
#[derive(Default)]
struct Script(Vec<Call>, Revisions);

fn put_response(revision: u64, version: u64) -> Response {
    done(true, Some(revision), vec![StepResult::Put { version }])
}

fn done(succeeded: bool, revision: Option<u64>, results: Vec<StepResult>) -> Response {
    Response::Done { succeeded, revision, results }
}

impl Script {
    fn call(mut self, from: u64, action: Action, returned: Option<(u64, Response)>) -> Script {
        self.0.push(Call { caller: "test".into(), action, invoked: from, returned });
        self
    }

    fn observe(mut self, slot: Slot, value: ValueId, revision: u64, version: u64) -> Script {
        self.1.observe(slot, ObservedRecord { value, version, revision }).unwrap();
        self
    }

    fn put(self, from: u64, to: u64, value: ValueId, revision: u64, version: u64) -> Script {
        let action = Action::single(Step::Put(0, value));
        let script = self.observe(0, value, revision, version);
        script.call(from, action, Some((to, put_response(revision, version))))
    }

    fn put_without_response(self, from: u64, value: ValueId) -> Script {
        self.call(from, Action::single(Step::Put(0, value)), None)
    }

    fn put_if(self, from: u64, to: u64, condition: Condition, response: Response) -> Script {
        let checks = vec![(0, Check::Condition(condition))];
        let action = Action { checks, ..Action::single(Step::Put(0, 99)) };
        self.call(from, action, Some((to, response)))
    }

    fn read(self, from: u64, to: u64, seen: Option<(ValueId, u64, u64)>) -> Script {
        let script = match seen {
            Some((value, revision, version)) => self.observe(0, value, revision, version),
            None => self,
        };
        let seen =
            seen.map(|(value, revision, version)| ObservedRecord { value, version, revision });
        let response = done(true, None, vec![StepResult::Record(seen)]);
        script.call(from, Action::single(Step::Get(0)), Some((to, response)))
    }

    /// Adds a delete, with its revision if the key existed.
    fn delete(self, from: u64, to: u64, revision: Option<u64>) -> Script {
        let response = done(true, revision, vec![StepResult::Deleted(revision.is_some())]);
        self.call(from, Action::single(Step::Delete(0)), Some((to, response)))
    }

    /// Adds a transaction that puts keys 0 and 1 if key 0 has `value`, and otherwise reads key 0.
    fn put_both_if(self, from: u64, to: u64, value: ValueId, response: Response) -> Script {
        let success = vec![Step::Put(0, 50), Step::Put(1, 51)];
        let checks = vec![(0, Check::Value(value))];
        let action = Action { checks, success, failure: vec![Step::Get(0)] };
        self.call(from, action, Some((to, response)))
    }

    fn scan(self, from: u64, to: u64, all: [Option<(ValueId, u64, u64)>; MAX_SLOTS]) -> Script {
        let seen = |(value, revision, version)| ObservedRecord { value, version, revision };
        let result = StepResult::All(all.map(|record| record.map(seen)));
        let response = done(true, None, vec![result]);
        self.call(from, Action::single(Step::GetAll), Some((to, response)))
    }

    /// Adds an expiry of key 0, as taken from the timeline.
    fn expiry(self, revision: u64) -> Script {
        self.delete(0, u64::MAX, Some(revision))
    }

    fn verdict(&self) -> Verdict {
        check(&self.0, &self.1)
    }

    fn is_linearizable(&self) -> bool {
        match self.verdict() {
            Verdict::Linearizable => true,
            Verdict::Violation(_) => false,
            Verdict::Undecided => panic!("undecided"),
        }
    }
}

#[test]
fn concurrent_calls_linearize_in_either_order() {
    for seen in [None, Some((1, 10, 1))] {
        let script = Script::default().put(1, 4, 1, 10, 1).read(2, 3, seen);
        assert!(script.is_linearizable(), "{seen:?}");
    }
    let script = Script::default()
        .put(1, 9, 1, 10, 1)
        .put(2, 8, 2, 11, 2)
        .read(3, 4, Some((1, 10, 1)))
        .read(5, 6, Some((2, 11, 2)))
        .delete(10, 11, Some(12))
        .delete(12, 13, None)
        .put(14, 15, 3, 13, 1);
    assert!(script.is_linearizable());
}

#[test]
fn stale_read_is_detected() {
    let script =
        Script::default().put(1, 2, 1, 10, 1).put(3, 4, 2, 11, 2).read(5, 6, Some((1, 10, 1)));
    assert!(!script.is_linearizable());
}

#[test]
fn non_monotonic_read_is_detected() {
    let script = Script::default()
        .put(1, 2, 1, 10, 1)
        .put(3, 20, 2, 11, 2)
        .read(5, 6, Some((2, 11, 2)))
        .read(7, 8, Some((1, 10, 1)));
    assert!(!script.is_linearizable());
}

#[test]
fn lost_write_is_detected() {
    assert!(!Script::default().put(1, 2, 1, 10, 1).read(3, 4, None).is_linearizable());
    let repeated_version = Script::default()
        .put(1, 2, 1, 10, 1)
        .put(3, 4, 2, 11, 2)
        .put(5, 6, 3, 12, 2)
        .read(7, 8, Some((3, 12, 2)));
    assert!(!repeated_version.is_linearizable(), "a version is missing");
}

#[test]
fn duplicate_write_is_detected() {
    let by_version = Script::default().put(1, 2, 1, 10, 1).read(3, 4, Some((1, 11, 2)));
    assert!(!by_version.is_linearizable());
    let by_value = Script::default()
        .put(1, 2, 1, 10, 1)
        .put(3, 4, 2, 11, 2)
        .read(5, 6, Some((2, 11, 2)))
        .read(7, 8, Some((1, 10, 1)));
    assert!(!by_value.is_linearizable());
}

#[test]
fn write_with_unknown_outcome_applies_at_most_once() {
    let never = Script::default().put(1, 2, 1, 10, 1).put_without_response(3, 2).read(
        4,
        5,
        Some((1, 10, 1)),
    );
    assert!(never.is_linearizable());
    let late = Script::default()
        .put_without_response(1, 2)
        .put(3, 4, 1, 10, 1)
        .read(5, 6, Some((1, 10, 1)))
        .read(7, 8, Some((2, 11, 2)));
    assert!(late.is_linearizable());
    let twice = Script::default()
        .put_without_response(1, 2)
        .read(3, 4, Some((2, 9, 1)))
        .put(5, 6, 1, 10, 2)
        .read(7, 8, Some((2, 11, 3)));
    assert!(!twice.is_linearizable());
    let early = Script::default().read(1, 2, Some((2, 9, 1))).put_without_response(3, 2);
    assert!(!early.is_linearizable(), "the value was read before its write was invoked");
}

#[test]
fn unobserved_writes_explain_version_gaps() {
    let script =
        Script::default().put_without_response(1, 7).put_without_response(2, 8).put(3, 4, 1, 10, 3);
    assert!(script.is_linearizable(), "two unobserved writes explain the version");
    let script = Script::default().put_without_response(1, 7).put(3, 4, 1, 10, 3);
    assert!(!script.is_linearizable(), "one unobserved write cannot explain the version");
}

#[test]
fn conditions_are_evaluated_at_the_linearization_point() {
    let put = || Script::default().put(1, 2, 1, 10, 1);
    let (absent, at) = (Condition::Absent, Condition::ModRevision);
    let refused = |current| Response::ConditionFailed { current };
    assert!(put().put_if(3, 4, absent, refused(Some(10))).is_linearizable());
    assert!(!put().put_if(3, 4, absent, put_response(11, 2)).is_linearizable());
    assert!(put().put_if(3, 4, at(10), put_response(11, 2)).is_linearizable());
    assert!(!put().put_if(3, 4, at(10), refused(Some(10))).is_linearizable());
    let replaced = put().put(3, 4, 2, 11, 2);
    assert!(!replaced.put_if(5, 6, at(10), put_response(12, 3)).is_linearizable());
}

#[test]
fn revisions_out_of_real_time_order_are_detected() {
    assert!(!Script::default().put(1, 2, 1, 11, 1).put(3, 4, 2, 10, 2).is_linearizable());
}

#[test]
fn a_revision_has_one_value() {
    let mut revisions = Revisions::default();
    let seen = ObservedRecord { value: 1, version: 1, revision: 5 };
    assert!(revisions.observe(0, seen).is_ok() && revisions.observe(0, seen).is_ok());
    assert!(revisions.observe(0, ObservedRecord { value: 2, ..seen }).is_err());
    assert!(revisions.observe(0, ObservedRecord { version: 2, ..seen }).is_err());
}

/// The checker decides a history of maximum length with many writes that have no response.
#[test]
fn the_longest_history_is_decided() {
    let mut script = Script::default();
    let mut version = 0;
    for number in 0..MAX_CALLS as u64 / 4 {
        let at = number * 10;
        version += 2;
        // One of the two puts without a response took effect, unobserved, before the acknowledged one.
        script = script
            .put_without_response(at, 10_000 + number)
            .put_without_response(at + 1, 20_000 + number);
        script = script.put(at + 2, at + 3, number, 1_000 + number, version);
        script = script.read(at + 4, at + 5, Some((number, 1_000 + number, version)));
    }
    assert!(script.is_linearizable());
    let end = 10 * MAX_CALLS as u64;
    script.0.pop();
    assert!(!script.read(end, end + 1, Some((0, 1_000, 2))).is_linearizable());
}

#[test]
fn transaction_is_visible_atomically() {
    let both = || {
        let response = done(
            true,
            Some(11),
            vec![StepResult::Put { version: 2 }, StepResult::Put { version: 1 }],
        );
        let script = Script::default().put(1, 2, 1, 10, 1).put_both_if(3, 9, 1, response);
        script.observe(0, 50, 11, 2).observe(1, 51, 11, 1)
    };
    let (before, first, second) = (Some((1, 10, 1)), Some((50, 11, 2)), Some((51, 11, 1)));
    assert!(both().scan(4, 5, [before, None, None]).is_linearizable());
    assert!(both().scan(4, 5, [first, second, None]).is_linearizable());
    assert!(
        !both().scan(4, 5, [first, None, None]).is_linearizable(),
        "only the first key of the transaction is visible"
    );
    assert!(
        !both().scan(4, 5, [before, second, None]).is_linearizable(),
        "only the second key of the transaction is visible"
    );
    assert!(
        !both().scan(10, 11, [before, None, None]).is_linearizable(),
        "the transaction was acknowledged before the scan"
    );
}

#[test]
fn transaction_branch_depends_on_preceding_state() {
    let put = || Script::default().put(1, 2, 1, 10, 1);
    let seen = |value, revision| ObservedRecord { value, version: 1, revision };
    let failed = |seen| done(false, None, vec![StepResult::Record(Some(seen))]);
    assert!(put().put_both_if(3, 4, 7, failed(seen(1, 10))).is_linearizable());
    assert!(!put().put_both_if(3, 4, 1, failed(seen(1, 10))).is_linearizable(), "the check held");
    let succeeded =
        done(true, Some(11), vec![StepResult::Put { version: 2 }, StepResult::Put { version: 1 }]);
    assert!(!put().put_both_if(3, 4, 7, succeeded).is_linearizable(), "the check did not hold");
    let omitted = done(false, None, vec![StepResult::Omitted]);
    assert!(put().put_both_if(3, 4, 7, omitted).is_linearizable());
}

#[test]
fn record_disappears_only_at_its_expiry_revision() {
    let put = || Script::default().put(1, 2, 1, 10, 1);
    assert!(put().expiry(11).read(3, 4, Some((1, 10, 1))).read(5, 6, None).is_linearizable());
    assert!(!put().read(3, 4, None).is_linearizable(), "it was hidden without an expiry");
    let recreated = || put().expiry(11).put(3, 4, 2, 12, 1);
    assert!(recreated().is_linearizable());
    assert!(
        !recreated().read(5, 6, None).is_linearizable(),
        "the expiry applies to the previous record"
    );
}
