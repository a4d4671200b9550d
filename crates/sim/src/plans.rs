//! Generation of random client actions. A write to a key group is generated in two forms: as an action of the
//! linearizability model, and as an operation for the store.
//!
//! Simulated clients and clients of real nodes share this module and [`super::recorder`]. Each kind of client sends the
//! operations in its own way.

use bytes::Bytes;

use super::group::Keys;
use super::history::{Action, Check, MAX_SLOTS, ObservedRecord, Slot, Step, ValueId};
use super::values::body;
use conuredb::types::{
    Compare, Condition, Key, KeyRange, Lifetime, Operand, Operation, Relation, Txn, TxnError, TxnOp,
};

/// The next action of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientAction {
    Write(Write),
    Read,
    ReadStale,
    ReadAtRevision,
    ReadHistory,
    /// A put of a write-once key, which no other write touches.
    PutOnce,
    Compact,
    Lease,
    ChangePermissions,
    WriteAsUser,
    Alarm,
}

const ACTION_WEIGHTS: [(usize, ClientAction); 15] = [
    (18, ClientAction::Write(Write::Put)),
    (5, ClientAction::Write(Write::Create)),
    (10, ClientAction::Write(Write::CompareAndSwap)),
    (6, ClientAction::Write(Write::Delete)),
    (18, ClientAction::Write(Write::Transact)),
    (20, ClientAction::Read),
    (8, ClientAction::ReadStale),
    (5, ClientAction::ReadAtRevision),
    (2, ClientAction::ReadHistory),
    (16, ClientAction::PutOnce),
    (1, ClientAction::Compact),
    (14, ClientAction::Lease),
    (2, ClientAction::ChangePermissions),
    (6, ClientAction::WriteAsUser),
    (1, ClientAction::Alarm),
];

/// A kind of write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Write {
    Put,
    /// Puts a key that is absent.
    Create,
    /// Puts or deletes a key if it is unchanged since the client last saw it.
    CompareAndSwap,
    Delete,
    Transact,
}

/// A planned write of contended keys, as the model's action and as the equivalent store operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    pub action: Action,
    pub operation: Operation,
}

/// A client for which writes are generated.
pub trait Writer {
    /// Returns a random number below `bound`.
    fn below(&mut self, bound: usize) -> usize;
    /// Returns the client's latest observation of a key.
    fn last_observed(&self, slot: Slot) -> Option<ObservedRecord>;
    /// Allocates a new value for a key.
    fn new_value(&mut self, slot: Slot) -> ValueId;
    /// Returns the lifetime of a value.
    fn lifetime(&self, _: ValueId) -> Lifetime {
        Lifetime::Unbounded
    }
}

/// Makes a weighted random choice. `below` returns a random number below its argument.
pub fn choose<T>(choices: &[(usize, T)], below: impl FnOnce(usize) -> usize) -> &T {
    let mut remaining = below(choices.iter().map(|(weight, _)| weight).sum());
    let chosen = choices.iter().find(|(weight, _)| match remaining.checked_sub(*weight) {
        Some(rest) => {
            remaining = rest;
            false
        }
        None => true,
    });
    &chosen.expect("the random number is below the total weight").1
}

/// Chooses a client's next action. `below` returns a random number below its argument.
pub fn random_action(below: impl FnOnce(usize) -> usize) -> ClientAction {
    *choose(&ACTION_WEIGHTS, below)
}

/// Returns the put of a write-once key.
pub fn put_once(key: Key, value: ValueId) -> Operation {
    let (value, condition) = (Bytes::from(body(value)), Condition::None);
    Operation::Put { key, value, condition, lifetime: Lifetime::Unbounded }
}

/// Generates a read of one key or of the whole group.
pub fn random_read(slots: usize, mut below: impl FnMut(usize) -> usize) -> Step {
    match below(3) {
        0 => Step::GetAll,
        _ => Step::Get(below(slots)),
    }
}

impl Plan {
    pub fn generate(write: Write, keys: &Keys, writer: &mut impl Writer) -> Plan {
        let slot = writer.below(keys.slots);
        let condition = match write {
            Write::Put | Write::Delete => Condition::None,
            Write::Create => Condition::Absent,
            Write::CompareAndSwap => writer
                .last_observed(slot)
                .map_or(Condition::Absent, |it| Condition::ModRevision(it.revision)),
            Write::Transact => {
                let action = random_txn(keys.slots, writer);
                let txn = to_txn(&action, keys, writer).expect("a branch writes each key once");
                return Plan { action, operation: Operation::Txn(txn) };
            }
        };
        let deletes =
            write == Write::Delete || write == Write::CompareAndSwap && writer.below(4) == 0;
        let key = keys.key(slot);
        let (step, operation) = if deletes {
            (Step::Delete(slot), Operation::Delete { key, condition })
        } else {
            let value = writer.new_value(slot);
            let (lifetime, bytes) = (writer.lifetime(value), Bytes::from(body(value)));
            (Step::Put(slot, value), Operation::Put { key, value: bytes, condition, lifetime })
        };
        let checks = match condition {
            Condition::None => Vec::new(),
            condition => vec![(slot, Check::Condition(condition))],
        };
        Plan { action: Action { checks, ..Action::single(step) }, operation }
    }
}

/// Generates a transaction with up to two checks. It writes most keys on success, and at most one on failure.
fn random_txn(slots: usize, writer: &mut impl Writer) -> Action {
    let checks = (0..writer.below(3)).map(|_| random_check(slots, writer)).collect();
    let first = writer.below(slots);
    let mut success: Vec<Step> = (0..slots)
        .map(|nth| (first + nth) % slots)
        .map(|slot| match writer.below(6) {
            0 => Step::Get(slot),
            1 => Step::Delete(slot),
            _ => Step::Put(slot, writer.new_value(slot)),
        })
        .collect();
    if writer.below(3) == 0 {
        success.insert(writer.below(success.len() + 1), Step::GetAll);
    }
    let failure = match writer.below(4) {
        0 => vec![],
        1 => vec![Step::Put(first, writer.new_value(first)), Step::GetAll],
        2 => vec![Step::Delete(first)],
        _ => vec![Step::GetAll],
    };
    Action { checks, success, failure }
}

fn random_check(slots: usize, writer: &mut impl Writer) -> (Slot, Check) {
    let slot = writer.below(slots);
    let check = match (writer.below(5), writer.last_observed(slot)) {
        (0, _) => Check::Condition(Condition::Present),
        (1, _) | (2 | 3, None) => Check::Condition(Condition::Absent),
        (2, Some(known)) => Check::Condition(Condition::ModRevision(known.revision)),
        (3, Some(known)) => Check::Value(known.value),
        _ => Check::VersionBelow(1 + writer.below(4) as u64),
    };
    (slot, check)
}

/// Converts a model action to a store transaction.
fn to_txn(action: &Action, keys: &Keys, writer: &impl Writer) -> Result<Txn, TxnError> {
    let compare = |(slot, check): &(Slot, Check)| {
        let (is, to) = match *check {
            Check::Condition(Condition::Absent) => (Relation::Equal, Operand::Exists(false)),
            Check::Condition(Condition::ModRevision(revision)) => {
                (Relation::Equal, Operand::ModRevision(revision))
            }
            Check::Condition(Condition::Present | Condition::None) => {
                (Relation::Equal, Operand::Exists(true))
            }
            Check::VersionBelow(bound) => (Relation::Less, Operand::Version(bound)),
            Check::Value(value) => (Relation::Equal, Operand::Value(Bytes::from(body(value)))),
        };
        Compare { key: keys.key(*slot), is, to }
    };
    let to_op = |step: &Step| match *step {
        Step::Get(slot) => TxnOp::Get { key: keys.key(slot) },
        Step::GetAll => {
            TxnOp::Range { range: keys.range(), limit: MAX_SLOTS, reverse: false, keys_only: false }
        }
        Step::Put(slot, value) => TxnOp::Put {
            key: keys.key(slot),
            value: Bytes::from(body(value)),
            lifetime: writer.lifetime(value),
        },
        Step::Delete(slot) => TxnOp::Delete { range: KeyRange::only(&keys.key(slot)) },
    };
    Txn::new(
        action.checks.iter().map(compare).collect(),
        action.success.iter().map(to_op).collect(),
        action.failure.iter().map(to_op).collect(),
    )
}
