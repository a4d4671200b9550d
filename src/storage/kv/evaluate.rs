//! The evaluator of plans, which applies every write of keys in three phases:
//!
//! 1. **Resolve.** The guards select a *path* of steps, and each step looks up the record that it depends on, once. Its
//!    condition and its effect both use that record.
//! 2. **Validate.** If any step cannot be executed, nothing is written. The order of the refusals is part of the
//!    replicated behaviour.
//! 3. **Write.** The steps run in order, in one revision. No step writes a key whose record a later put depends on,
//!    so the records that the puts have looked up stay current.

use bytes::Bytes;

use super::batch::Batch;
use super::change::ChangeKind;
use super::outcome::MAX_SESSION_READ_BYTES;
use super::quotas::Effect;
use super::range_delete::WriteSize;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::error::StorageError;
use crate::storage::store::txn::PREFETCH_KEYS;
use crate::types::plan::{NewExpiry, NewValue, Put, Reply, Step};
use crate::types::{
    Condition, Expiry, Increment, KeyRange, Lifetime, MAX_TXN_RESULT_BYTES, Modified,
    ModifyRefusal, Outcome, PartRefusal, Plan, Record, TxnPath, TxnResult, parse_counter,
};

/// The branches chosen, and the steps to execute in order.
#[derive(Default)]
struct Path<'p> {
    succeeded: Vec<bool>,
    steps: Vec<Resolved<'p>>,
}

struct Resolved<'p> {
    step: &'p Step<'p>,
    /// Its position among the steps of both branches of its transaction.
    index: usize,
    condition: Condition,
    /// The record that it depends on. Values may be large, so they are read only when they are copied.
    source: Option<Record>,
    sum: Option<Result<i64, ModifyRefusal>>,
}

impl Resolved<'_> {
    fn put(&self) -> Option<&Put<'_>> {
        if let Step::Put(put) = self.step { Some(put) } else { None }
    }

    fn source_lease(&self) -> Option<Lifetime> {
        self.source.as_ref()?.lease().map(Lifetime::Lease)
    }
}

enum StepResult {
    Stored(Record),
    Deleted { count: u64, has_more: bool },
    Read(TxnResult),
}

impl Batch<'_> {
    /// Evaluates a plan whose overdue keys have been expired.
    pub(super) fn evaluate(&mut self, plan: &Plan<'_>) -> Result<Outcome, StorageError> {
        let mut path = Path::default();
        self.resolve(&plan.root, 0, &mut path)?;
        let Path { succeeded, steps } = path;
        if let Some(refusal) = self.validate(&steps, plan.reply)? {
            return Ok(refusal);
        }
        let (before, mut read_budget) = (self.metadata.revision, MAX_TXN_RESULT_BYTES);
        let (mut results, mut changed) = (Vec::new(), Vec::new());
        for window in steps.chunks(PREFETCH_KEYS) {
            if window.len() > 1 {
                self.prefetch_keys(window.iter().filter_map(|it| Some(it.put()?.key.as_bytes())))?;
            }
            for step in window {
                if planted(PlantedBug::TxnAppliesHalf)
                    && step.put().is_some()
                    && !results.is_empty()
                {
                    results.push(TxnResult::Put { create_revision: before + 1, version: 1 });
                    continue;
                }
                let result = self.execute(step, &mut read_budget)?;
                match plan.reply {
                    Reply::Single => return Ok(self.single_outcome(step, result)),
                    Reply::Results => results.push(result.into_txn_result(step)),
                    Reply::Path => changed.push(result.changed_keys()),
                }
            }
        }
        self.copied_bytes += MAX_TXN_RESULT_BYTES - read_budget;
        Ok(if plan.reply == Reply::Path {
            Outcome::Nested(TxnPath { before, succeeded, changed })
        } else {
            Outcome::Txn { succeeded: succeeded[0], revision: self.metadata.revision, results }
        })
    }

    fn resolve<'p>(
        &self,
        step: &'p Step<'p>,
        index: usize,
        path: &mut Path<'p>,
    ) -> Result<(), StorageError> {
        let (condition, source, sum) = match step {
            Step::Branch { guards, success, failure } => {
                let succeeded = self.all_hold(guards)?
                    || planted(PlantedBug::InnerCompareIgnored) && !path.succeeded.is_empty();
                path.succeeded.push(succeeded);
                let (first, steps) =
                    if succeeded { (0, success) } else { (success.len(), failure) };
                path.steps.reserve(steps.len());
                return (first..)
                    .zip(steps)
                    .try_for_each(|(index, step)| self.resolve(step, index, path));
            }
            Step::Put(put) if let NewValue::Sum(increment) = put.value => {
                let source = self.live_record(put.key.as_bytes())?;
                let sum = self.sum(self.counter(&source), increment);
                (put.condition, source.map(|it| Record { value: Bytes::new(), ..it }), Some(sum))
            }
            Step::Put(put) if !put.is_blind() => {
                (put.condition, self.live_head(put.source_key().as_bytes())?, None)
            }
            Step::Delete { key, condition } => (*condition, self.live_head(key.as_bytes())?, None),
            Step::Put(_) | Step::DeleteRange { .. } | Step::Read(_) | Step::DeferredRead { .. } => {
                (Condition::None, None, None)
            }
        };
        path.steps.push(Resolved { step, index, condition, source, sum });
        Ok(())
    }

    fn sum(&self, record: Option<&Record>, increment: &Increment) -> Result<i64, ModifyRefusal> {
        let current = record.map_or(Some(0), |record| parse_counter(&record.value));
        let current = current.ok_or(ModifyRefusal::NotAnInteger)?;
        let sum =
            current.checked_add(increment.delta).ok_or(ModifyRefusal::Overflow { current })?;
        if increment.min.is_some_and(|min| sum < min) || increment.max.is_some_and(|max| sum > max)
        {
            let ttl_ms = record.and_then(|record| self.time_left_ms(record));
            return Err(ModifyRefusal::OutOfBounds { current, ttl_ms });
        }
        Ok(sum)
    }

    /// Returns the first refusal. Missing keys and leases come before all others, as clients of etcd expect.
    fn validate(
        &mut self,
        steps: &[Resolved<'_>],
        reply: Reply,
    ) -> Result<Option<Outcome>, StorageError> {
        let lacks_source =
            |it: &Resolved<'_>| it.source.is_none() && it.put().is_some_and(Put::needs_source);
        let checks_kept_lease = reply == Reply::Path && self.metadata.rules().checks_kept_lease;
        let lifetimes = steps.iter().take_while(|it| !lacks_source(it)).filter_map(|step| {
            let put = step.put()?;
            let is_kept = checks_kept_lease && put.expiry == NewExpiry::Kept;
            Some((put.key, if is_kept { step.source_lease()? } else { put.lifetime }))
        });
        if let Some(refusal) = self.check_leases(lifetimes)? {
            return Ok(Some(refusal));
        }
        if let Some(step) = steps.iter().find(|it| lacks_source(it)) {
            return Ok(match reply {
                Reply::Path => Some(Outcome::PartRefused(PartRefusal::NoKey)),
                Reply::Single | Reply::Results => self.not_modified(step, ModifyRefusal::NoKey),
            });
        }
        for step in steps {
            if let Some(refusal) = self.check_step(step)? {
                return Ok(Some(refusal));
            }
        }
        if self.has_quotas() {
            let effects = self.effects(steps)?;
            if let Some(refusal) = self.check_quotas(&effects)? {
                return Ok(Some(refusal));
            }
        }
        self.reserve_history(steps)
    }

    /// Returns the effects of valid steps on the size of the store. The limit of a delete does not matter, because no put shares its plan.
    fn effects<'p>(&mut self, steps: &[Resolved<'p>]) -> Result<Vec<Effect<'p>>, StorageError> {
        let mut effects = Vec::with_capacity(steps.len());
        for resolved in steps {
            match resolved.step {
                Step::Put(put) => {
                    let source = put.source_key();
                    let value_len = match (put.value, resolved.sum) {
                        (NewValue::Given(value), _) => value.len(),
                        (_, Some(Ok(sum))) => sum.to_string().len(),
                        _ => {
                            let with_key = self.usage_of(&KeyRange::only(source))?.bytes;
                            with_key as usize - source.as_bytes().len()
                        }
                    };
                    if let NewValue::Copied { is_rename: true, .. } = put.value {
                        effects.push(Effect::Delete(KeyRange::only(source)));
                    }
                    effects.push(Effect::Put { key: put.key, value_len });
                }
                Step::Delete { key, .. } => effects.push(Effect::Delete(KeyRange::only(key))),
                Step::DeleteRange { range, .. } => effects.push(Effect::Delete((*range).clone())),
                Step::Read(_) | Step::DeferredRead { .. } | Step::Branch { .. } => {}
            }
        }
        Ok(effects)
    }

    fn check_step(&self, step: &Resolved<'_>) -> Result<Option<Outcome>, StorageError> {
        let current = step.source.as_ref().map(|record| record.mod_revision);
        let revision = self.metadata.revision;
        if !step.condition.holds(current) {
            return Ok(Some(Outcome::ConditionFailed { current, revision }));
        }
        Ok(match *step.step {
            Step::Put(_) if let Some(Err(cause)) = step.sum => self.not_modified(step, cause),
            Step::Put(Put { expiry: NewExpiry::Renewed, .. })
                if let Some(Lifetime::Lease(id)) = step.source_lease() =>
            {
                self.not_modified(step, ModifyRefusal::Leased(id))
            }
            Step::Put(ref put)
                if let NewValue::Copied { from, overwrites, is_rename } = put.value =>
            {
                if put.key == from || !overwrites && self.live_head(put.key.as_bytes())?.is_some() {
                    return Ok(self.not_modified(step, ModifyRefusal::TargetExists));
                }
                // The original already belongs to the lease, so a rename cannot exceed its limit on keys.
                let attached = if is_rename { from } else { put.key };
                self.check_leases(step.source_lease().map(|lease| (attached, lease)).into_iter())?
            }
            Step::DeferredRead { revision: Some(past), .. } if past < self.metadata.oldest() => {
                Some(Outcome::PartRefused(PartRefusal::Trimmed))
            }
            Step::DeferredRead { revision: Some(future), .. } if future > revision => {
                Some(Outcome::PartRefused(PartRefusal::Future))
            }
            _ => None,
        })
    }

    /// Keeps the changes of `steps` if their response is read from history, or returns the refusal.
    fn reserve_history(&mut self, steps: &[Resolved<'_>]) -> Result<Option<Outcome>, StorageError> {
        let reads_history = |it: &Resolved<'_>| match *it.step {
            Step::Put(Put { with_previous, .. }) | Step::DeleteRange { with_previous, .. } => {
                with_previous
            }
            Step::DeferredRead { .. } => true,
            Step::Delete { .. } | Step::Read(_) | Step::Branch { .. } => false,
        };
        if !steps.iter().any(reads_history) {
            return Ok(None);
        }
        let (mut uses, mut total) = (Vec::new(), WriteSize::default());
        steps.iter().for_each(|it| it.step.visit_footprint(&mut |used| uses.push(used)));
        for used in uses.iter().filter(|used| used.writes) {
            let size = self.measure_range(&used.keys.to_range())?;
            total.count += size.count.max(used.is_put.into());
            total.change_bytes += size.change_bytes;
            total.disk_bytes += size.disk_bytes;
        }
        if !self.policy.can_record(&total, self.metadata.rules()) {
            return Ok(Some(Outcome::PartRefused(PartRefusal::TooLarge)));
        }
        if self.policy.is_exceeded_by(&total, self.metadata.rules()) {
            self.keep_for_response()?;
        }
        Ok(None)
    }

    fn execute(
        &mut self,
        step: &Resolved<'_>,
        read_budget: &mut usize,
    ) -> Result<StepResult, StorageError> {
        Ok(match step.step {
            Step::Put(put) => StepResult::Stored(self.execute_put(put, step)?),
            Step::Delete { key, .. } => {
                StepResult::Deleted { count: self.delete(key)?.into(), has_more: false }
            }
            Step::DeleteRange { range, limit, .. } => {
                let first_keys = self.limit_range(range, *limit)?;
                let count = self.delete_range(first_keys.as_ref().unwrap_or(range))?;
                StepResult::Deleted { count, has_more: first_keys.is_some() }
            }
            Step::Read(request) => StepResult::Read(self.read(request, read_budget)?),
            Step::DeferredRead { .. } | Step::Branch { .. } => {
                StepResult::Read(TxnResult::Forgotten)
            }
        })
    }

    /// Executes a put, and returns the new record. It has its value only if that was derived.
    fn execute_put(&mut self, put: &Put<'_>, step: &Resolved<'_>) -> Result<Record, StorageError> {
        let source =
            if step.sum.is_some() { self.counter(&step.source) } else { step.source.as_ref() };
        let expiry = match (put.expiry, source) {
            (NewExpiry::Given | NewExpiry::Renewed, _) => self.expiry_for(put.lifetime),
            (_, Some(source)) => source.end,
            (NewExpiry::KeptOr { ttl_ms: Some(ms) }, None) => self.expiry_for(Lifetime::Ttl { ms }),
            (_, None) => Expiry::Never,
        };
        let value = match (put.value, step.sum) {
            (NewValue::Given(value), _) => return self.put(put.key, value, expiry),
            (_, Some(Ok(sum))) => sum.to_string().into(),
            _ => self
                .live_record(put.source_key().as_bytes())?
                .map_or_else(Bytes::new, |it| it.value),
        };
        if let NewValue::Copied { from, is_rename: true, .. } = put.value {
            self.replace_with_tombstone(ChangeKind::Delete, from.as_bytes())?;
        }
        self.copied_bytes += value.len();
        self.put(put.key, &value, expiry).map(|record| Record { value, ..record })
    }

    fn single_outcome(&self, step: &Resolved<'_>, result: StepResult) -> Outcome {
        let revision = self.metadata.revision;
        let returns_record =
            step.put().is_some_and(|put| matches!(put.value, NewValue::Sum(_) | NewValue::Kept));
        match result {
            StepResult::Stored(mut record) if returns_record => {
                let has_value = record.value.len() <= MAX_SESSION_READ_BYTES;
                if !has_value {
                    record.value = Bytes::new();
                }
                let ttl_ms = self.time_left_ms(&record);
                Outcome::Modified(Box::new(Modified { record, has_value, ttl_ms }))
            }
            StepResult::Stored(Record { create_revision, version, .. }) => {
                Outcome::Put { revision, create_revision, version }
            }
            StepResult::Deleted { count, has_more: false } => Outcome::Deleted { count, revision },
            StepResult::Deleted { count, .. } => Outcome::PartlyDeleted { count, revision },
            StepResult::Read(_) => unreachable!("only transactions have reads"),
        }
    }

    fn not_modified(&self, step: &Resolved<'_>, cause: ModifyRefusal) -> Option<Outcome> {
        Some(Outcome::NotModified { cause, index: step.index, revision: self.metadata.revision })
    }
}

impl StepResult {
    fn into_txn_result(self, step: &Resolved<'_>) -> TxnResult {
        match self {
            StepResult::Stored(Record { create_revision, version, .. }) => match step.sum {
                Some(Ok(value)) => TxnResult::Added { value, create_revision, version },
                _ => TxnResult::Put { create_revision, version },
            },
            StepResult::Deleted { count, .. } => TxnResult::Deleted { count },
            StepResult::Read(found) => found,
        }
    }

    fn changed_keys(&self) -> u64 {
        match self {
            StepResult::Stored(_) => 1,
            StepResult::Deleted { count, .. } => *count,
            StepResult::Read(_) => 0,
        }
    }
}
