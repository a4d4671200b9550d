//! The reference model of the state machine, for tests and the simulator.
//!
//! It keeps one map per revision, and predicts the outcome of each entry at every protocol level. It interprets each
//! [`Operation`] directly, so that it shares no mistake with the plan and its evaluator.
//!
//! ```text
//! writes    the operations that write keys, and the rule for overdue keys
//! leases    leases, their owners and their clock; expiry
//! history   retention and compaction
//! quotas    the limits on prefixes
//! matrix    every guard and every effect for one key
//! commands  random logs
//! levels    the operations that each level has
//! ```
//!
//! # Limitations
//!
//! The model has no eventually consistent store (`conure-sim rules` checks that), and no limits on sizes or counts
//! except the number of retained changes.

#[cfg(test)]
pub(crate) mod commands;
mod history;
mod leases;
#[cfg(test)]
mod levels;
pub mod matrix;
mod quotas;
mod writes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use self::history::ResponseMark;
use self::leases::Leases;
use super::outcome::{Session, decode_session, encode_session};
use super::{Change, ChangeId, ChangeKind, Entry, Payload};
use crate::storage::migrate::FIRST_LEVEL;
use crate::types::*;

/// The records at one revision.
pub type State = BTreeMap<Vec<u8>, Record>;

/// Every state that the store has had, and the changes that it should still retain.
#[derive(Clone, Debug, Default)]
pub struct Model {
    /// The state at each revision, starting with the empty store.
    pub states: Vec<Arc<State>>,
    pub retained: VecDeque<Change>,
    /// The last revision that has lost changes.
    pub trimmed: Revision,
    /// The oldest revision that can be read.
    pub oldest: Revision,
    pub clock_ms: u64,
    pub level: Level,
    pub alarms: BTreeSet<Alarm>,
    pub quotas: BTreeMap<Bytes, QuotaLimits>,
    /// The state that each part of the last command saw, if that was a nested transaction.
    pub part_states: Vec<(ChangeId, Arc<State>)>,
    /// Whether the response to that transaction is read from history.
    pub response_reads_history: bool,
    /// The records, including the writes of the command in progress.
    records: Arc<State>,
    max_retained: u64,
    /// Whether compacted changes remain for the next `Operation::Retain` to remove.
    has_compacted_changes: bool,
    response_marks: Vec<ResponseMark>,
    last_id: Option<LogId>,
    revision_before_entry: Revision,
    leases: Leases,
    access: Access,
    caller: Option<Caller>,
    clock_ahead_ms: i64,
    last_writes: BTreeMap<String, LastWrite>,
}

/// The newest write of a client.
#[derive(Clone, Debug)]
struct LastWrite {
    /// The log index of the write.
    index: u64,
    sequence: u64,
    /// Not recorded at the first protocol level.
    operation: Option<Operation>,
    outcome: Outcome,
}

impl Model {
    /// Creates the model of an empty store that retains this many changes.
    pub fn new(max_retained: u64) -> Model {
        Model { states: vec![Arc::default()], max_retained, level: FIRST_LEVEL, ..Model::default() }
    }

    pub fn current(&self) -> &State {
        &self.records
    }

    pub fn revision(&self) -> Revision {
        self.states.len() as u64 - 1
    }

    /// Applies an entry, and returns the outcome that the store must report.
    ///
    /// # Panics
    /// If the entry is a replication step.
    pub fn apply(&mut self, entry: &Entry) -> Outcome {
        self.part_states.clear();
        if self.last_id.replace(entry.id) != Some(entry.id) {
            self.revision_before_entry = self.revision();
        }
        let (command, caller, is_authorized) = match &entry.payload {
            Payload::Blank | Payload::Opening(_) => return self.stop_lease_clock(),
            Payload::Membership { .. } => return Outcome::None,
            Payload::Command(command) => {
                (command, None, self.access.is_open() || !command.operation.is_client_operation())
            }
            Payload::Judged { epoch, caller, command } => {
                (command, Some(caller), *epoch == self.access.epoch)
            }
        };
        self.advance_clocks(command.time_ms);
        self.caller = caller.cloned();
        if !is_authorized {
            return Outcome::Outdated;
        }
        if let Some(outcome) = self.replay(command) {
            return outcome;
        }
        let (base, operation) = (self.revision(), &command.operation);
        let response_marks = self.response_marks.len();
        let mut outcome = self.execute(operation, entry.id.index).unwrap_or_else(|refusal| refusal);
        if self.end_revision() > base
            && let Some(exceeded) = self.exceeded_quota()
        {
            self.undo_last_revision();
            self.response_marks.truncate(response_marks);
            outcome = Outcome::QuotaExceeded(Box::new(exceeded));
        }
        self.trim(base, matches!(operation, Operation::Retain(_)));
        if let Some(RequestId { client, sequence }) = command.request_id.clone() {
            let operation = (self.level > FIRST_LEVEL).then(|| operation.clone());
            let (index, outcome) = (entry.id.index, as_stored(&outcome));
            self.last_writes.insert(client, LastWrite { index, sequence, operation, outcome });
        }
        outcome
    }

    /// Returns the outcome of a command whose request id is not new.
    fn replay(&self, command: &Command) -> Option<Outcome> {
        let id = command.request_id.as_ref()?;
        let own = self.last_writes.get(&id.client);
        let anonymous = id.client_without_user().and_then(|client| self.last_writes.get(client));
        let anonymous = anonymous.filter(|last| {
            let is_same_write = last.operation.as_ref() == Some(&command.operation);
            self.level >= 11
                && own.is_none_or(|own| own.index < last.index)
                && (last.sequence != id.sequence || is_same_write)
        });
        let last = own.into_iter().chain(anonymous).find(|last| last.sequence >= id.sequence)?;
        Some(if last.sequence > id.sequence {
            Outcome::Superseded { last_sequence: last.sequence }
        } else if last.operation.as_ref().is_some_and(|first| *first != command.operation) {
            Outcome::KeyReused
        } else {
            last.outcome.clone()
        })
    }

    /// Executes an operation. The error is its refusal.
    fn execute(&mut self, operation: &Operation, index: u64) -> Result<Outcome, Outcome> {
        match operation {
            Operation::Put { key, value, condition, lifetime } => {
                self.put(key, value, *condition, Some(*lifetime))
            }
            Operation::PutKeepingExpiry { key, value, condition } => {
                self.put(key, value, *condition, None)
            }
            Operation::Delete { key, condition } => self.delete(key, *condition),
            Operation::DeleteRange { range } => Ok(self.delete_up_to(range, u64::MAX)),
            Operation::DeleteRangeUpTo { range, limit } => Ok(self.delete_up_to(range, *limit)),
            Operation::Modify { key, condition, modification } => {
                self.modify(key, *condition, modification)
            }
            Operation::Txn(txn) => self.transact(&ExtendedTxn::keeping_expiry(txn.clone(), [])),
            Operation::TxnKeepingExpiry { txn, puts } => {
                self.transact(&ExtendedTxn::keeping_expiry(txn.clone(), puts.clone()))
            }
            Operation::ExtendedTxn(txn) => self.transact(txn),
            Operation::Nested(part) => self.transact_nested(part),
            Operation::Expire => Ok(self.expire(0)),
            Operation::ExpireWithGrace { grace_ms } => Ok(self.expire(*grace_ms)),
            Operation::LeaseGrant { ttl_ms } => self.grant(self.new_lease_id(index), *ttl_ms),
            Operation::LeaseGrantAs { id, ttl_ms } => self.grant(*id, *ttl_ms),
            Operation::LeaseKeepAlive { id } => self.renew(*id),
            Operation::LeaseKeepAliveBatch { ids } => {
                let outcomes =
                    ids.iter().map(|id| self.renew(*id).unwrap_or_else(|refusal| refusal));
                Ok(Outcome::Renewals(
                    outcomes.filter_map(|it| Renewal::from_outcome(&it)).collect(),
                ))
            }
            Operation::LeaseRevoke { id } => self.revoke(*id),
            Operation::RewindLeaseClock { lease_ms } => Ok(self.rewind_lease_clock(*lease_ms)),
            Operation::Compact { revision } => Ok(self.compact(*revision)),
            Operation::Retain(retention) => {
                self.max_retained = retention.changes;
                Ok(Outcome::None)
            }
            Operation::Raise { level } => {
                self.level = self.level.max(*level);
                if self.level > FIRST_LEVEL && self.revision() == 0 {
                    self.states.push(Arc::default());
                }
                Ok(Outcome::None)
            }
            Operation::Access(change) => self.change_access(change),
            Operation::SetAlarm { alarm, is_on } => {
                let was_on = self.alarms.remove(alarm);
                self.alarms.extend(is_on.then_some(*alarm));
                if *is_on || was_on { Ok(Outcome::None) } else { Err(self.condition_failed(None)) }
            }
            Operation::SetQuota { prefix, limits } => self.set_quota(prefix, *limits),
            Operation::ClockAhead { ms } | Operation::ClockStep { ahead_ms: ms, .. } => {
                self.clock_ahead_ms = *ms;
                Ok(Outcome::None)
            }
            Operation::Judged(_) => Err(Outcome::Outdated),
            Operation::Tick
            | Operation::BoundHistory(_)
            | Operation::ClockBound { .. }
            | Operation::DecideRecovery { .. }
            | Operation::RecordFork { .. }
            | Operation::SetMemberQuota { .. }
            | Operation::RecordTokenUse { .. }
            | Operation::EtcdUrl { .. }
            | Operation::RetireName { .. }
            | Operation::SetMemberAttribute { .. } => Ok(Outcome::None),
            Operation::Replica(_) => panic!("the model has no eventually consistent store"),
        }
    }

    fn get(&self, key: &Key) -> Option<&Record> {
        self.records.get(key.as_bytes())
    }

    /// Returns the keys that satisfy `predicate`, in order.
    fn keys_where(&self, predicate: impl Fn(&[u8], &Record) -> bool) -> Vec<Key> {
        let found = self.records.iter().filter(|(key, record)| predicate(key, record));
        found.map(|(key, _)| Key::new(key.clone()).expect("stored keys are valid")).collect()
    }

    fn store(&mut self, key: &Key, value: Bytes, end: Expiry) -> Record {
        let (revision, previous) = (self.revision() + 1, self.get(key).cloned());
        let record = Record {
            create_revision: previous.as_ref().map_or(revision, |record| record.create_revision),
            mod_revision: revision,
            version: previous.as_ref().map_or(1, |record| record.version + 1),
            end,
            value,
            authorship: self.authorship(ChangeKind::Put),
        };
        Arc::make_mut(&mut self.records).insert(key.as_bytes().to_vec(), record.clone());
        let (key, kind) = (key.clone(), ChangeKind::Put);
        self.retained.push_back(Change {
            revision,
            key,
            kind,
            record: Some(record.clone()),
            previous,
            authorship: record.authorship.clone(),
        });
        without_authorship(record)
    }

    fn authorship(&self, kind: ChangeKind) -> Authorship {
        if self.level < 14 {
            return Authorship::default();
        }
        let caller = self.caller.as_ref().filter(|_| kind != ChangeKind::Expire);
        Authorship {
            time_ms: Some(self.clock_ms.saturating_sub_signed(self.clock_ahead_ms)),
            user: caller.map(|caller| caller.user.as_str().into()),
        }
    }

    /// Removes existing keys, and returns their number.
    fn remove(&mut self, keys: Vec<Key>, kind: ChangeKind) -> u64 {
        let (revision, count) = (self.revision() + 1, keys.len() as u64);
        for key in keys {
            let previous = Arc::make_mut(&mut self.records).remove(key.as_bytes());
            let authorship = self.authorship(kind);
            self.retained.push_back(Change {
                revision,
                key,
                kind,
                record: None,
                previous,
                authorship,
            });
        }
        count
    }

    /// Makes the writes so far a revision, if there are any. Returns the current revision.
    fn end_revision(&mut self) -> Revision {
        // A key that is put and deleted leaves the records as they were.
        let has_changes = self.retained.back().is_some_and(|it| it.revision > self.revision());
        if has_changes || self.states.last() != Some(&self.records) {
            self.states.push(self.records.clone());
        }
        self.revision()
    }

    fn condition_failed(&self, current: Option<Revision>) -> Outcome {
        Outcome::ConditionFailed { current, revision: self.revision() }
    }
}

/// Returns a record as the outcome of a write has it.
fn without_authorship(record: Record) -> Record {
    Record { authorship: Authorship::default(), ..record }
}

/// Returns the part of an outcome that a session keeps.
fn as_stored(outcome: &Outcome) -> Outcome {
    let session = Session { sequence: 0, used_at: 0, digest: None, outcome: outcome.clone() };
    decode_session(&encode_session(&session).into()).expect("it was just encoded").outcome
}
