//! The reference model, which follows the log of the simulated cluster.
//!
//! The first node to apply an entry defines it, and the model executes it. Every node must then apply the same entry
//! with the model's outcome. The order of the log is also the order in which writes are linearized: each response must
//! be the outcome of a command that was applied during its call, and no command may write without a call.

use std::cell::{Ref, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use conure_node::actors::storage::observer;
use conure_storage::storage::kv::model::{Model, State};
use conure_storage::storage::kv::{Change, ChangeKind, Entry, KvSnapshot, Payload};
use conuredb::types::{
    Command, Modification, Operation, Outcome, PartRefusal, RequestId, Revision,
};

use crate::coverage::Condition;
use crate::deadlines::Deadlines;
use crate::features::Feature;
use crate::report::Findings;
use crate::world::World;

/// Ten times the size of a usual value.
const LARGE_VALUE_BYTES: usize = 4_500;

/// The model and the commands that it has executed. Clones share their state.
#[derive(Clone)]
pub struct Reference(Rc<RefCell<Log>>);

/// Keeps the model following the nodes of this thread until it is dropped.
pub struct Subscription;

impl Drop for Subscription {
    fn drop(&mut self) {
        observer::set(None);
    }
}

/// A write of a client, with all its attempts.
#[derive(Clone)]
pub struct WriteCall {
    pub operation: Operation,
    pub request_id: Option<RequestId>,
    /// The number of commands that were applied before the call.
    position: usize,
    sent_ms: u64,
}

#[derive(Default)]
struct Log {
    model: Model,
    deadlines: Rc<Deadlines>,
    /// The revision before each entry, by log index.
    revisions: BTreeMap<u64, Revision>,
    commands: Vec<AppliedCommand>,
    /// The position in `commands` of the first command of each entry, by log index.
    positions: BTreeMap<u64, usize>,
    changes: Vec<Change>,
    /// The simulated time at which each revision was first applied.
    applied_ms: Vec<u64>,
    /// The start of the call that wrote a revision, if it was acknowledged.
    sent_ms: BTreeMap<Revision, u64>,
    /// The operations of all calls.
    called: Vec<Operation>,
    calls_in_doubt: Vec<WriteCall>,
}

struct AppliedCommand {
    entry: Entry,
    outcome: Outcome,
    /// The revision of its puts and deletes, if it has any.
    written: Option<Revision>,
    /// Whether a response has accounted for it.
    is_claimed: bool,
}

impl Reference {
    /// Starts to follow the nodes, which must all belong to one new cluster.
    pub fn follow(world: &World, findings: &Findings) -> (Reference, Subscription) {
        let log = Rc::new(RefCell::new(Log {
            model: Model::new(u32::MAX.into()),
            deadlines: Rc::new(Deadlines::new(findings)),
            ..Log::default()
        }));
        let (reference, world, findings) =
            (Reference(log.clone()), world.clone(), findings.clone());
        observer::set(Some(Box::new(move |entries, outcomes, state| {
            let log = &mut *log.borrow_mut();
            if let Err(message) = log.observe(entries, outcomes, state, &findings) {
                findings.violation(&world, message);
            }
            log.applied_ms.resize(log.model.states.len(), world.now_ms());
        })));
        (reference, Subscription)
    }

    pub fn model(&self) -> Ref<'_, Model> {
        Ref::map(self.0.borrow(), |log| &log.model)
    }

    pub fn deadlines(&self) -> Rc<Deadlines> {
        self.0.borrow().deadlines.clone()
    }

    /// Returns the revision before the entry at `index` was applied.
    pub fn revision_before(&self, index: u64) -> Revision {
        self.0.borrow().revisions.range(..=index).next_back().map_or(0, |(_, revision)| *revision)
    }

    /// Returns the records at a revision, or an error if the model has not reached it.
    pub fn state_at(&self, revision: Revision) -> Result<Arc<State>, String> {
        let state = self.model().states.get(revision as usize).cloned();
        state.ok_or_else(|| format!("no node has applied revision {revision}"))
    }

    /// Returns all changes, in order.
    pub fn changes(&self) -> Ref<'_, [Change]> {
        Ref::map(self.0.borrow(), |log| &log.changes[..])
    }

    /// Returns the simulated time at which a revision was first applied, or `u64::MAX`.
    pub fn applied_ms(&self, revision: Revision) -> u64 {
        self.0.borrow().applied_ms.get(revision as usize).copied().unwrap_or(u64::MAX)
    }

    /// Returns a simulated time before which a revision did not exist.
    pub fn earliest_ms(&self, revision: Revision) -> u64 {
        self.0.borrow().sent_ms.range(..=revision).map(|(_, ms)| *ms).max().unwrap_or(0)
    }

    /// Begins a call. The request must be sent afterwards.
    pub fn invoke(
        &self,
        operation: Operation,
        request_id: Option<RequestId>,
        sent_ms: u64,
    ) -> WriteCall {
        let mut log = self.0.borrow_mut();
        log.called.push(operation.clone());
        WriteCall { operation, request_id, position: log.commands.len(), sent_ms }
    }

    /// Finds the command of a call that has just returned, and returns its outcome. `fits` compares an outcome with the
    /// response. The error has the outcomes that did not fit.
    pub fn claim(
        &self,
        call: &WriteCall,
        fits: impl Fn(&Outcome) -> bool,
    ) -> Result<Outcome, Vec<Outcome>> {
        let Log { commands, sent_ms, .. } = &mut *self.0.borrow_mut();
        let mut others = Vec::new();
        for command in &mut commands[call.position..] {
            if !command.executes(call) || command.is_claimed && call.request_id.is_none() {
                continue;
            }
            if fits(&command.outcome) {
                command.is_claimed = true;
                sent_ms.extend(command.written.map(|revision| (revision, call.sent_ms)));
                return Ok(command.outcome.clone());
            }
            others.push(command.outcome.clone());
        }
        Err(others)
    }

    /// Ends a call whose outcome is unknown. It may be applied once, at any later time.
    pub fn leave_in_doubt(&self, call: WriteCall) {
        self.0.borrow_mut().calls_in_doubt.push(call);
    }

    /// Checks that no call was applied twice, or although it was refused.
    pub fn check_calls(&self) -> Result<(), String> {
        let Log { commands, called, calls_in_doubt, .. } = &mut *self.0.borrow_mut();
        for (position, applied) in commands.iter().enumerate().filter(|(_, it)| !it.is_claimed) {
            let (Some(revision), Some(command)) = (applied.written, command_of(&applied.entry))
            else {
                continue;
            };
            let explains = |call: &WriteCall| call.position <= position && applied.executes(call);
            if let Some(index) = calls_in_doubt.iter().position(explains) {
                calls_in_doubt.remove(index);
            } else if called.contains(&command.operation) {
                return Err(format!(
                    "the write of revision {revision} was refused, or was applied twice: {command:?}"
                ));
            }
        }
        Ok(())
    }
}

impl Log {
    /// Checks a batch that a node has applied. `state` is the node's state after it.
    fn observe(
        &mut self,
        entries: &[Entry],
        outcomes: &[Outcome],
        state: &KvSnapshot,
        findings: &Findings,
    ) -> Result<(), String> {
        let mut outcomes = outcomes.iter();
        for commands in entries.chunk_by(|one, other| one.id == other.id) {
            let index = commands[0].id.index;
            if self.positions.last_key_value().is_some_and(|(last, _)| index > last + 1) {
                return Err(format!("entry {index} was applied before its predecessor"));
            }
            let first = *self.positions.entry(index).or_insert(self.commands.len());
            for ((position, entry), outcome) in (first..).zip(commands).zip(&mut outcomes) {
                if position == self.commands.len() {
                    self.execute(entry, outcome, state, findings);
                }
                let expected = &self.commands[position];
                if expected.entry != *entry {
                    return Err(format!(
                        "nodes applied different entries at index {index}: {:?} and {entry:?}",
                        expected.entry
                    ));
                }
                if expected.outcome != *outcome {
                    return Err(format!(
                        "the model predicts {:?}, but a node got {outcome:?} for {entry:?}",
                        expected.outcome
                    ));
                }
            }
        }
        Ok(())
    }

    fn execute(
        &mut self,
        entry: &Entry,
        actual: &Outcome,
        state: &KvSnapshot,
        findings: &Findings,
    ) {
        self.revisions.entry(entry.id.index).or_insert(self.model.revision());
        if let Some(Operation::ClockAhead { ms } | Operation::ClockStep { ahead_ms: ms, .. }) =
            command_of(entry).map(|command| &command.operation)
        {
            self.deadlines.note_offset(*ms);
        }
        // The model knows no sizes, so only the node can tell how far its limits have trimmed the history.
        let is_trimmed = matches!(
            actual,
            Outcome::AlreadyCompacted | Outcome::PartRefused(PartRefusal::Trimmed)
        );
        let compacted =
            is_trimmed.then(|| std::mem::replace(&mut self.model.oldest, state.oldest_revision()));
        let outcome = self.model.apply(entry);
        self.model.oldest = compacted.unwrap_or(self.model.oldest);

        let changes = Vec::from_iter(self.model.retained.drain(..));
        record_coverage(entry, &changes, findings);
        let written = changes.iter().find(|it| it.kind != ChangeKind::Expire).map(|it| it.revision);
        self.commands.push(AppliedCommand {
            entry: entry.clone(),
            outcome,
            written,
            is_claimed: false,
        });
        self.changes.extend(changes);
    }
}

impl AppliedCommand {
    fn executes(&self, call: &WriteCall) -> bool {
        let Some(command) = command_of(&self.entry) else { return false };
        let has_same_id = match (&command.request_id, &call.request_id) {
            // The front end puts the name of the user before that of the client.
            (Some(logged), Some(sent)) => {
                logged.sequence == sent.sequence && logged.client.ends_with(&sent.client)
            }
            (logged, sent) => logged == sent,
        };
        has_same_id && command.operation == call.operation
    }
}

fn command_of(entry: &Entry) -> Option<&Command> {
    match &entry.payload {
        Payload::Command(command) | Payload::Judged { command, .. } => Some(command),
        Payload::Blank | Payload::Opening(_) | Payload::Membership { .. } => None,
    }
}

fn record_coverage(entry: &Entry, changes: &[Change], findings: &Findings) {
    let Some(Command { operation, .. }) = command_of(entry) else { return };
    match &entry.payload {
        Payload::Judged { .. } => findings.uses(Feature::Users),
        _ => findings
            .meets_if(Condition::AccessJustEnabled, matches!(operation, Operation::Access(_))),
    }
    let is_touch = matches!(operation, Operation::Modify { modification, .. } if matches!(**modification, Modification::Touch { .. }));
    for Change { kind, record, previous, .. } in
        changes.iter().filter(|_| operation.is_client_operation())
    {
        findings.meets_if(Condition::KeyOverdue, *kind == ChangeKind::Expire);
        findings.meets_if(Condition::JustDeleted, *kind == ChangeKind::Delete);
        findings.meets_if(Condition::KeyTouched, *kind == ChangeKind::Put && is_touch);
        findings.meets_if(Condition::KeyMissing, previous.is_none());
        findings.meets_if(Condition::KeyLeased, previous.iter().any(|it| it.lease().is_some()));
        findings.meets_if(
            Condition::LargeValue,
            record.iter().any(|it| it.value.len() > LARGE_VALUE_BYTES),
        );
    }
}
