//! The recording and checking of client operations, shared by the simulator and the soak test.
//!
//! A workload generates an operation with [`super::plans`], sends it over its own transport, and passes the result to
//! its [`Recorder`]. Checked as results arrive:
//!
//! * A linearizable read or a transaction sees a revision at least as new as any that was observed before it began.
//! * An acknowledged write gets a strictly newer revision, which no other write has.
//! * The stale reads of one client during one run of a node never go back in revision.
//! * A key has one record per revision, and a read returns no record of a later revision than its own.
//! * A write-once key is in its first version.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::DerefMut;

use super::group::{self, Group, Observer};
use super::history::{Action, Call, Response, Revisions, Step, StepResult, ValueId};
use super::linearizable::{self, Verdict};
use super::values::body;
use conuredb::types::{Outcome, Revision};

/// The operations of all clients of a workload.
#[derive(Default)]
pub struct ClientHistory {
    pub groups: Vec<Group>,
    /// The write-once keys whose write was acknowledged.
    pub write_once: BTreeMap<String, ValueId>,
    /// The write-once keys whose write has an unknown outcome.
    pub in_doubt: BTreeMap<String, ValueId>,
    /// The values of writes that definitely had no effect.
    pub refused: BTreeSet<ValueId>,
    /// The keys that each acknowledged write put or deleted.
    pub acknowledged: BTreeMap<Revision, BTreeSet<String>>,
    /// The newest revision that any client has observed.
    pub newest_revision: Revision,
    /// The number of recorded operations.
    pub operations: u64,
    /// The logical clock that orders invocations and responses.
    events: u64,
    /// The revision of the last stale read on each connection: a combination of client, node and run of that node.
    stale_reads: BTreeMap<String, Revision>,
}

impl ClientHistory {
    pub fn new(groups: Vec<Group>) -> ClientHistory {
        ClientHistory { groups, ..ClientHistory::default() }
    }
}

/// The result of sending a write, after all retries.
pub enum SendResult {
    Completed(Outcome),
    /// The write definitely had no effect, so no read may ever observe it.
    Refused,
    Unknown,
}

/// A call on a key group that has begun but not yet ended.
pub struct Invocation {
    /// The client and node of the call, for diagnostics.
    pub caller: String,
    /// The client that bases its later conditional writes on the response. `None` for a final read.
    client: Option<usize>,
    group: usize,
    invoked: u64,
    /// The newest revision that any client had observed when the call began.
    newest: Revision,
}

/// A completed read of one key or of a whole group.
#[derive(Clone, Copy)]
pub struct Read {
    pub step: Step,
    pub result: StepResult,
    /// The revision that was read, if the transport reports it.
    pub revision: Option<Revision>,
}

/// A workload that records its operations in a [`ClientHistory`].
pub trait Recorder: Observer + Sized {
    /// Locks the history. The `check_` methods do not lock it, so the caller may hold the lock.
    fn history(&self) -> impl DerefMut<Target = ClientHistory>;

    /// Reports a write that was applied twice.
    fn duplicated(&self, message: String);

    /// Reports a group whose history is too complex for the linearizability checker.
    fn undecided(&self, prefix: &str);

    /// Receives every read whose revision is known, for further checks.
    fn on_read(&self, _caller: &str, _group: usize, _: Step, _: StepResult, _: Revision) {}

    fn next_event(&self) -> u64 {
        let mut history = self.history();
        history.events += 1;
        history.events
    }

    /// Records that a client has seen this revision.
    fn observe_revision(&self, revision: Revision) {
        let mut history = self.history();
        history.newest_revision = history.newest_revision.max(revision);
    }

    /// Begins a call. The request must be sent afterwards.
    fn invoke(&self, caller: String, client: Option<usize>, group: usize) -> Invocation {
        let newest = self.history().newest_revision;
        Invocation { caller, client, group, invoked: self.next_event(), newest }
    }

    /// Releases the room in the group's call history that [`Group::reserve_call`] reserved.
    fn end_call(&self, group: usize) {
        self.history().groups[group].pending_calls -= 1;
    }

    /// Checks and records a write of contended keys that has just ended.
    fn record_write(&self, invocation: Invocation, action: Action, sent: SendResult) {
        let Invocation { caller, client, group, invoked, newest } = invocation;
        let returned = self.next_event();
        let keys = self.history().groups[group].keys.clone();
        let outcome = match sent {
            SendResult::Completed(outcome) => Some(outcome),
            SendResult::Unknown => None,
            SendResult::Refused => return self.history().refused.extend(action.puts()),
        };
        let txn_revision = match &outcome {
            Some(Outcome::Txn { revision, .. }) => Some(*revision),
            _ => None,
        };
        let response = outcome.and_then(|it| group::to_response(&keys, &action, it, self));
        let call = Call { caller, action, invoked, returned: response.map(|it| (returned, it)) };
        let context = format!("{} on {}", call.caller, keys.prefix);
        if let Some(revision) = call.revision() {
            let written = call.changes().map(|(slot, _)| keys.key(slot).to_string());
            record_acknowledged(self, &context, revision, newest, written.collect());
        } else if let Some(revision) = txn_revision {
            // The transaction wrote nothing, so all its reads saw the state at `revision`.
            check_not_stale(self, &context, revision, newest);
            for (step, result) in call.executed_steps() {
                self.on_read(&call.caller, group, step, result, revision);
            }
        }
        if let Some(client) = client {
            let checked = self.history().groups[group].observe_response(client, &call);
            checked.unwrap_or_else(|message| self.violation(message));
        }
        record_call(self, group, call);
    }

    /// Checks and records the put of a write-once key. `newest` is the newest revision observed before it was sent.
    fn record_put_once(&self, name: String, value: ValueId, newest: Revision, sent: SendResult) {
        self.history().operations += 1;
        match sent {
            SendResult::Completed(Outcome::Put { version, revision, .. }) => {
                if version != 1 {
                    self.duplicated(format!("write-once key {name} has version {version}"));
                }
                record_acknowledged(self, &name, revision, newest, [name.clone()].into());
                self.history().write_once.insert(name, value);
            }
            SendResult::Completed(outcome) => {
                self.violation(format!("{name}: a put returned {outcome:?}"));
            }
            SendResult::Refused => {
                self.history().refused.insert(value);
            }
            SendResult::Unknown => {
                self.history().in_doubt.insert(name, value);
            }
        }
    }

    /// Checks and records a linearizable read that has just completed.
    fn record_read(&self, invocation: Invocation, read: Read) {
        let Invocation { caller, client, group, invoked, newest } = invocation;
        let returned = self.next_event();
        if let Some(revision) = read.revision {
            check_not_stale(self, &caller, revision, newest);
            self.observe_revision(revision);
        }
        self.observe_read(&caller, client, group, read);
        let response =
            Response::Done { succeeded: true, revision: None, results: vec![read.result] };
        let (action, returned) = (Action::single(read.step), Some((returned, response)));
        record_call(self, group, Call { caller, action, invoked, returned });
    }

    /// Checks and records a stale read. `connection` names the client, the node and the node's run when the
    /// read began, and `is_same_run` is whether that run is known to have served it.
    fn record_stale_read(&self, connection: &str, is_same_run: bool, group: usize, read: Read) {
        self.history().operations += 1;
        if let Some(revision) = read.revision {
            let previous = self.history().stale_reads.insert(connection.to_owned(), revision);
            if let Some(previous) = previous.filter(|it| is_same_run && revision < *it) {
                self.violation(format!(
                    "stale reads of {connection} went back from revision {previous} to {revision}"
                ));
            }
        }
        self.observe_read(connection, None, group, read);
    }

    /// Checks the records of any read against earlier observations. Pass no client for a read that may be stale.
    fn observe_read(&self, caller: &str, client: Option<usize>, group: usize, read: Read) {
        let Read { step, result, revision } = read;
        let checked = self.history().groups[group].observe_read(client, step, result);
        checked.unwrap_or_else(|message| self.violation(message));
        let Some(revision) = revision else { return };
        let keys = self.history().groups[group].keys.clone();
        for (slot, seen) in step.observed_records(result, keys.slots) {
            if let Some(seen) = seen.filter(|seen| seen.revision > revision) {
                self.violation(format!(
                    "{caller} read {} at revision {revision}, and got a record of the later revision {}",
                    keys.key(slot),
                    seen.revision
                ));
            }
        }
        self.on_read(caller, group, step, result, revision);
    }

    /// Checks the final version and bytes of a write-once key at a node.
    fn check_write_once(&self, key: &str, value: ValueId, node: &str, version: u64, bytes: &[u8]) {
        if version != 1 {
            self.duplicated(format!("write-once key {key} has version {version} at {node}"));
        }
        if bytes != body(value) {
            self.violation(format!("{key} at {node} has bytes that no client wrote"));
        }
    }

    /// Checks that the calls on the group with this prefix are linearizable.
    fn check_linearizable(&self, prefix: &str, calls: &[Call], revisions: &Revisions) {
        match linearizable::check(calls, revisions) {
            Verdict::Linearizable => {}
            Verdict::Violation(explanation) => {
                self.violation(format!("{prefix} is not linearizable: {explanation}"));
            }
            Verdict::Undecided => self.undecided(prefix),
        }
    }
}

/// Records an acknowledged write, and checks that its revision is unique and newer than `newest`.
fn record_acknowledged(
    recorder: &impl Recorder,
    context: &str,
    revision: Revision,
    newest: Revision,
    written: BTreeSet<String>,
) {
    if revision <= newest {
        recorder.violation(format!(
            "{context}: a write got revision {revision} after revision {newest} was observed"
        ));
    }
    recorder.observe_revision(revision);
    let others = recorder.history().acknowledged.insert(revision, written);
    if let Some(others) = others {
        recorder.violation(format!(
            "{context}: revision {revision} was already acknowledged for {others:?}"
        ));
    }
}

fn check_not_stale(recorder: &impl Recorder, context: &str, revision: Revision, newest: Revision) {
    if revision < newest {
        recorder.violation(format!(
            "{context}: a linearizable read saw revision {revision} after revision {newest} was observed"
        ));
    }
}

/// Adds a call to its group. A call without a response may take effect at any later time.
fn record_call(recorder: &impl Recorder, group: usize, call: Call) {
    let mut history = recorder.history();
    history.operations += 1;
    history.groups[group].calls.push(call);
}
