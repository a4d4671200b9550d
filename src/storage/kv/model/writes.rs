//! The model of the operations that write keys. The error of each function is the refusal of its command.

use bytes::Bytes;

use super::{Model, without_authorship};
use crate::storage::kv::outcome::MAX_SESSION_READ_BYTES;
use crate::storage::kv::{ChangeId, ChangeKind};
use crate::types::*;

impl Model {
    /// Applies a put. Without a lifetime, the key keeps its expiry.
    pub(super) fn put(
        &mut self,
        key: &Key,
        value: &Bytes,
        condition: Condition,
        lifetime: Option<Lifetime>,
    ) -> Result<Outcome, Outcome> {
        if condition != Condition::None || lifetime.is_none() {
            self.expire_overdue(&[KeyRange::only(key)]);
        }
        self.check_lifetime(lifetime)?;
        self.check_condition(key, condition)?;
        Ok(put_outcome(self.store(key, value.clone(), self.expiry(key, lifetime))))
    }

    pub(super) fn delete(&mut self, key: &Key, condition: Condition) -> Result<Outcome, Outcome> {
        self.expire_overdue(&[KeyRange::only(key)]);
        self.check_condition(key, condition)?;
        Ok(self.delete_up_to(&KeyRange::only(key), 1))
    }

    pub(super) fn delete_up_to(&mut self, range: &KeyRange, limit: u64) -> Outcome {
        self.expire_overdue(std::slice::from_ref(range));
        let (count, revision) = (self.remove_range(range, limit), self.end_revision());
        if self.keys_in(range).is_empty() {
            Outcome::Deleted { count, revision }
        } else {
            Outcome::PartlyDeleted { count, revision }
        }
    }

    pub(super) fn modify(
        &mut self,
        key: &Key,
        condition: Condition,
        modification: &Modification,
    ) -> Result<Outcome, Outcome> {
        self.expire_overdue(&[key, modification.target().unwrap_or(key)].map(KeyRange::only));
        let (value, end) = match modification {
            Modification::Add(increment) => {
                self.check_condition(key, condition)?;
                let (sum, end) = self.sum(key, increment, 0)?;
                (sum.to_string().into(), end)
            }
            Modification::Touch { ttl_ms } => {
                let record = self.source(key, condition)?;
                if let Some(id) = record.lease() {
                    return Err(self.not_modified(ModifyRefusal::Leased(id), 0));
                }
                (record.value, Expiry::At { ms: self.clock_ms + ttl_ms })
            }
            Modification::Copy { to, overwrites, is_rename } => {
                let record = self.source(key, condition)?;
                if to == key || !overwrites && self.get(to).is_some() {
                    return Err(self.not_modified(ModifyRefusal::TargetExists, 0));
                }
                self.check_lifetime(record.lease().map(Lifetime::Lease))?;
                if *is_rename {
                    self.remove(vec![key.clone()], ChangeKind::Delete);
                }
                return Ok(put_outcome(self.store(to, record.value, record.end)));
            }
        };
        let mut record = self.store(key, value, end);
        let has_value = record.value.len() <= MAX_SESSION_READ_BYTES;
        if !has_value {
            record.value.clear();
        }
        Ok(Outcome::Modified(Box::new(Modified {
            ttl_ms: self.time_left_ms(&record),
            has_value,
            record,
        })))
    }

    pub(super) fn transact(&mut self, extended: &ExtendedTxn) -> Result<Outcome, Outcome> {
        let ExtendedTxn { txn, rules, .. } = extended;
        let used = txn.operations().enumerate().filter_map(|(index, operation)| match operation {
            TxnOp::Put { key, .. } => rules.contains_key(&index).then(|| KeyRange::only(key)),
            TxnOp::Get { key } => Some(KeyRange::only(key)),
            TxnOp::Range { range, .. } | TxnOp::Delete { range } => Some(range.clone()),
        });
        let compared = txn.compare().iter().map(|compare| KeyRange::only(&compare.key));
        self.expire_overdue(&compared.chain(used).collect::<Vec<_>>());

        let succeeded = txn.compare().iter().all(|compare| compare.holds(self.get(&compare.key)));
        let first_index = if succeeded { 0 } else { txn.branch(true).len() };
        for operation in txn.branch(succeeded) {
            if let TxnOp::Put { lifetime, .. } = operation {
                self.check_lifetime(Some(*lifetime))?;
            }
        }
        // Work on a copy, which a refused add discards.
        let mut next = self.clone();
        let results = (first_index..)
            .zip(txn.branch(succeeded))
            .map(|(index, operation)| next.execute_op(operation, rules.get(&index), index))
            .collect::<Result<_, _>>()?;
        *self = next;
        Ok(Outcome::Txn { succeeded, revision: self.end_revision(), results })
    }

    pub(super) fn transact_nested(&mut self, txn: &TxnPart) -> Result<Outcome, Outcome> {
        self.expire_overdue(&dependencies(txn));
        let mut path = TxnPath { before: self.revision(), ..TxnPath::default() };
        let parts = self.choose_path(txn, &mut path.succeeded);
        self.check_parts(&parts)?;
        for part in parts {
            let ordinal = path.changed.iter().sum::<u64>() as u32;
            self.part_states
                .push((ChangeId { revision: path.before + 1, ordinal }, self.records.clone()));
            path.changed.push(match part {
                TxnPart::Put { key, value, lifetime, .. } => {
                    let value =
                        value.as_ref().unwrap_or_else(|| &self.records[key.as_bytes()].value);
                    self.store(key, value.clone(), self.expiry(key, *lifetime));
                    1
                }
                TxnPart::Delete { range, .. } => self.remove_range(range, u64::MAX),
                TxnPart::Read { .. } | TxnPart::Txn(_) => 0,
            });
        }
        Ok(Outcome::Nested(path))
    }

    pub(super) fn is_overdue(&self, record: &Record) -> bool {
        self.time_left_ms(record) == Some(0)
    }

    /// Applies the rule for overdue keys to the ranges that a command depends on.
    fn expire_overdue(&mut self, ranges: &[KeyRange]) {
        if self.level >= 11 {
            let is_named = |key: &[u8]| ranges.iter().any(|range| range.contains(key));
            let keys = self.keys_where(|key, record| is_named(key) && self.is_overdue(record));
            self.remove(keys, ChangeKind::Expire);
            self.end_revision();
        }
    }

    /// Returns the record that a touch or a copy reads. These expire an overdue key at level 10 too.
    fn source(&mut self, key: &Key, condition: Condition) -> Result<Record, Outcome> {
        if self.get(key).is_some_and(|record| self.is_overdue(record)) {
            self.remove(vec![key.clone()], ChangeKind::Expire);
            self.end_revision();
        }
        let record = self.get(key).ok_or(self.not_modified(ModifyRefusal::NoKey, 0))?;
        self.check_condition(key, condition).map(|()| record.clone())
    }

    fn sum(
        &self,
        key: &Key,
        increment: &Increment,
        index: usize,
    ) -> Result<(i64, Expiry), Outcome> {
        let refusal = |cause| self.not_modified(cause, index);
        // The fault of level 10: the sum ignores an overdue record, which its guard has seen.
        let record = self.get(key).filter(|record| self.level >= 11 || !self.is_overdue(record));
        let (current, end) = match record {
            Some(record) => (
                parse_counter(&record.value).ok_or(refusal(ModifyRefusal::NotAnInteger))?,
                record.end,
            ),
            None => (
                0,
                increment.ttl_ms.map_or(Expiry::Never, |ms| Expiry::At { ms: self.clock_ms + ms }),
            ),
        };
        let sum = current
            .checked_add(increment.delta)
            .ok_or(refusal(ModifyRefusal::Overflow { current }))?;
        if (increment.min.unwrap_or(i64::MIN)..=increment.max.unwrap_or(i64::MAX)).contains(&sum) {
            return Ok((sum, end));
        }
        let ttl_ms = record.and_then(|record| self.time_left_ms(record));
        Err(refusal(ModifyRefusal::OutOfBounds { current, ttl_ms }))
    }

    fn execute_op(
        &mut self,
        operation: &TxnOp,
        rule: Option<&PutRule>,
        index: usize,
    ) -> Result<TxnResult, Outcome> {
        Ok(match operation {
            TxnOp::Put { key, .. } if let Some(PutRule::Add(increment)) = rule => {
                let (value, end) = self.sum(key, increment, index)?;
                let Record { create_revision, version, .. } =
                    self.store(key, value.to_string().into(), end);
                TxnResult::Added { value, create_revision, version }
            }
            TxnOp::Put { key, value, lifetime } => {
                let end = self.expiry(key, rule.is_none().then_some(*lifetime));
                let Record { create_revision, version, .. } = self.store(key, value.clone(), end);
                TxnResult::Put { create_revision, version }
            }
            TxnOp::Get { key } => self.read(&KeyRange::only(key), 1, false, false),
            TxnOp::Range { range, limit, reverse, keys_only } => {
                self.read(range, *limit, *reverse, *keys_only)
            }
            TxnOp::Delete { range } => {
                TxnResult::Deleted { count: self.remove_range(range, u64::MAX) }
            }
        })
    }

    fn read(&self, range: &KeyRange, limit: usize, reverse: bool, keys_only: bool) -> TxnResult {
        let mut keys = self.keys_in(range);
        if reverse {
            keys.reverse();
        }
        let item = |key: &Key| {
            let record = without_authorship(self.records[key.as_bytes()].clone());
            (key.clone(), if keys_only { Record { value: Bytes::new(), ..record } } else { record })
        };
        TxnResult::Found {
            items: keys.iter().take(limit).map(item).collect(),
            has_more: keys.len() > limit,
        }
    }

    fn choose_path<'a>(&self, part: &'a TxnPart, branches: &mut Vec<bool>) -> Vec<&'a TxnPart> {
        let TxnPart::Txn(txn) = part else { return vec![part] };
        let succeeded = txn.compare.iter().all(|compare| match &self.keys_in(&compare.range)[..] {
            [] => compare.holds(None),
            keys => keys.iter().all(|key| compare.holds(self.get(key))),
        });
        branches.push(succeeded);
        txn.branch(succeeded).iter().flat_map(|part| self.choose_path(part, branches)).collect()
    }

    fn check_parts(&mut self, parts: &[&TxnPart]) -> Result<(), Outcome> {
        let refused = |reason| Err(Outcome::PartRefused(reason));
        let mut changes = 0;
        for part in parts {
            let TxnPart::Put { key, value, lifetime, .. } = part else { continue };
            if (value.is_none() || lifetime.is_none()) && self.get(key).is_none() {
                return refused(PartRefusal::NoKey);
            }
            let kept_lease = self.get(key).and_then(Record::lease).filter(|_| self.level < 11);
            self.check_lifetime(lifetime.or(kept_lease.map(Lifetime::Lease)))?;
            changes += 1;
        }
        for part in parts {
            match part {
                TxnPart::Read { revision: Some(past), .. } if *past < self.oldest => {
                    return refused(PartRefusal::Trimmed);
                }
                TxnPart::Read { revision: Some(future), .. } if *future > self.revision() => {
                    return refused(PartRefusal::Future);
                }
                TxnPart::Delete { range, .. } => changes += self.keys_in(range).len() as u64,
                _ => {}
            }
        }
        self.response_reads_history = parts.iter().any(|part| part.is_read());
        if self.response_reads_history { self.keep_for_response(changes) } else { Ok(()) }
    }

    fn check_condition(&self, key: &Key, condition: Condition) -> Result<(), Outcome> {
        let current = self.get(key).map(|record| record.mod_revision);
        if condition.holds(current) { Ok(()) } else { Err(self.condition_failed(current)) }
    }

    fn check_lifetime(&self, lifetime: Option<Lifetime>) -> Result<(), Outcome> {
        if let Some(Lifetime::Lease(id)) = lifetime { self.check_lease(id) } else { Ok(()) }
    }

    fn expiry(&self, key: &Key, lifetime: Option<Lifetime>) -> Expiry {
        match lifetime {
            None => self.get(key).map_or(Expiry::Never, |record| record.end),
            Some(Lifetime::Unbounded) => Expiry::Never,
            Some(Lifetime::Ttl { ms }) => Expiry::At { ms: self.clock_ms + ms },
            Some(Lifetime::Lease(id)) => Expiry::WithLease(id),
        }
    }

    fn remove_range(&mut self, range: &KeyRange, limit: u64) -> u64 {
        let keys = self.keys_in(range).into_iter().take(limit as usize).collect();
        let count = self.remove(keys, ChangeKind::Delete);
        self.discard_if_exceeded_by(count);
        count
    }

    fn keys_in(&self, range: &KeyRange) -> Vec<Key> {
        self.keys_where(|key, _| range.contains(key))
    }

    fn time_left_ms(&self, record: &Record) -> Option<u64> {
        record.expires_at_ms().map(|ms| ms.saturating_sub(self.clock_ms))
    }

    fn not_modified(&self, cause: ModifyRefusal, index: usize) -> Outcome {
        Outcome::NotModified { cause, index, revision: self.revision() }
    }
}

fn put_outcome(record: Record) -> Outcome {
    let Record { mod_revision: revision, create_revision, version, .. } = record;
    Outcome::Put { revision, create_revision, version }
}

/// Returns the ranges that any branch of a nested transaction depends on.
fn dependencies(part: &TxnPart) -> Vec<KeyRange> {
    match part {
        TxnPart::Put { value: Some(_), lifetime: Some(_), with_previous: false, .. } => Vec::new(),
        TxnPart::Put { key, .. } => vec![KeyRange::only(key)],
        TxnPart::Delete { range, .. } | TxnPart::Read { range, .. } => vec![range.clone()],
        TxnPart::Txn(txn) => {
            let compared = txn.compare.iter().map(|compare| compare.range.clone());
            compared.chain(txn.success.iter().chain(&txn.failure).flat_map(dependencies)).collect()
        }
    }
}
