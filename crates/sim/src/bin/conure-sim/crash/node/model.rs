//! The model of a node's log and state machine, with which recovered states are compared.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use conuredb::types::{
    Alarm, KeyRange, LeaseId, LogId, Operation, RangeCompare, Revision, TxnPart,
};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    pub(super) vote: Option<Bytes>,
    pub(super) last: Option<LogId>,
    pub(super) revision: Revision,
    pub(super) records: Records,
    /// The oldest revision that can be read.
    pub(super) oldest: Revision,
    pub(super) leases: BTreeSet<LeaseId>,
    pub(super) alarms: BTreeSet<Alarm>,
}

/// The revision and the value of each key.
pub(super) type Records = BTreeMap<Bytes, (Revision, Bytes)>;

impl State {
    /// Applies an operation to this model of the state machine.
    pub(super) fn apply(&mut self, operation: &Operation) {
        let revision = self.revision + 1;
        let has_changed = match operation {
            Operation::Put { key, value, .. } => {
                self.records.insert(key.clone().into_bytes(), (revision, value.clone()));
                true
            }
            Operation::Delete { key, .. } => self.records.remove(key.as_bytes()).is_some(),
            Operation::DeleteRange { range } => self.delete_range(range),
            Operation::DeleteRangeUpTo { range, limit } => {
                let end =
                    self.records.keys().filter(|key| range.contains(key)).nth(*limit as usize);
                self.delete_range(&KeyRange {
                    end: end.or(range.end.as_ref()).cloned(),
                    ..range.clone()
                })
            }
            // An unwritten store moves to revision 1.
            Operation::Raise { .. } => self.revision == 0,
            Operation::Nested(op) => self.apply_txn_op(op, &self.records.clone()),
            Operation::Compact { revision } => {
                if *revision <= self.revision {
                    self.oldest = self.oldest.max(*revision);
                }
                false
            }
            Operation::LeaseGrantAs { id, .. } => {
                self.leases.insert(*id);
                false
            }
            Operation::SetAlarm { alarm, is_on } => {
                self.alarms.remove(alarm);
                self.alarms.extend(is_on.then_some(*alarm));
                false
            }
            Operation::Txn(_)
            | Operation::Expire
            | Operation::Retain(_)
            | Operation::BoundHistory(_)
            | Operation::LeaseGrant { .. }
            | Operation::LeaseKeepAlive { .. }
            | Operation::LeaseKeepAliveBatch { .. }
            | Operation::LeaseRevoke { .. }
            | Operation::ClockAhead { .. }
            | Operation::ClockStep { .. }
            | Operation::PutKeepingExpiry { .. }
            | Operation::TxnKeepingExpiry { .. }
            | Operation::ExtendedTxn(_)
            | Operation::Modify { .. }
            | Operation::Tick
            | Operation::ExpireWithGrace { .. }
            | Operation::RewindLeaseClock { .. }
            | Operation::RetireName { .. }
            | Operation::SetMemberAttribute { .. }
            | Operation::Replica(_)
            | Operation::Access(_)
            | Operation::Judged(_)
            | Operation::EtcdUrl { .. } => {
                unreachable!("the workload does not generate this operation")
            }
        };
        self.revision += u64::from(has_changed);
    }

    /// Applies one operation of a nested transaction, and returns whether it changed a key. `before` holds the records
    /// before the transaction. Each comparison that the workload generates tests whether a range had a key in `before`.
    fn apply_txn_op(&mut self, op: &TxnPart, before: &Records) -> bool {
        match op {
            TxnPart::Put { key, value, .. } => {
                let record = (self.revision + 1, value.clone().unwrap_or_default());
                self.records.insert(key.clone().into_bytes(), record);
                true
            }
            TxnPart::Delete { range, .. } => self.delete_range(range),
            TxnPart::Read { .. } => false,
            TxnPart::Txn(txn) => {
                let exists = |it: &RangeCompare| before.keys().any(|key| it.range.contains(key));
                let mut has_changed = false;
                for op in txn.branch(txn.compare.iter().all(exists)) {
                    has_changed |= self.apply_txn_op(op, before);
                }
                has_changed
            }
        }
    }

    fn delete_range(&mut self, range: &KeyRange) -> bool {
        let before = self.records.len();
        self.records.retain(|key, _| !range.contains(key));
        self.records.len() < before
    }
}
