//! The decision whether a write fits its quotas.
//!
//! Most writes would fit even if they replaced nothing, which needs no lookup. For the other prefixes, the net effect counts: the
//! puts that survive the write, minus the keys that it replaces or deletes. A write that does not grow a prefix always fits.

use std::collections::{BTreeMap, BTreeSet};

use crate::storage::error::StorageError;
use crate::storage::kv::Usage;
use crate::storage::kv::batch::Batch;
use crate::types::{Key, KeyRange, Outcome, QuotaExceeded, QuotaLimits, QuotaResource};

/// The effect of one step on the size of the store.
pub(in crate::storage::kv) enum Effect<'a> {
    Put { key: &'a Key, value_len: usize },
    Delete(KeyRange),
}

/// The combined effect of the steps of a write.
struct NetEffect<'a> {
    /// The keys that the write leaves, with the lengths of their values.
    written: BTreeMap<&'a [u8], usize>,
    /// Disjoint ranges whose records it replaces or deletes.
    replaced: Vec<KeyRange>,
}

impl Batch<'_> {
    pub(in crate::storage::kv) fn has_quotas(&self) -> bool {
        !self.quotas.list.is_empty()
    }

    /// Returns the refusal of a write with these effects, in this order. It names the last of the prefixes that would be exceeded.
    pub(in crate::storage::kv) fn check_quotas(
        &mut self,
        effects: &[Effect<'_>],
    ) -> Result<Option<Outcome>, StorageError> {
        let doubtful = self.doubtful_quotas(effects)?;
        if doubtful.is_empty() {
            return Ok(None);
        }
        let effect = NetEffect::of(effects);
        for position in doubtful.into_iter().rev() {
            let before = self.quota_usage(position)?;
            let prefix = self.quotas.list[position].prefix.clone();
            let after = self.usage_after(&effect, &KeyRange::prefix(prefix.clone()), before)?;
            if let Some((resource, used, limit, wanted)) =
                first_exceeded(self.quotas.list[position].limits, before, after)
            {
                let exceeded =
                    QuotaExceeded { prefix, resource, used, limit, growth: wanted - used };
                return Ok(Some(Outcome::QuotaExceeded(Box::new(exceeded))));
            }
        }
        Ok(None)
    }

    /// Returns the positions of the quotas that cover a put, and could not take all puts as new keys.
    fn doubtful_quotas(&mut self, effects: &[Effect<'_>]) -> Result<BTreeSet<usize>, StorageError> {
        let puts = effects.iter().filter_map(|effect| match effect {
            Effect::Put { key, value_len } => Some((key.as_bytes(), *value_len)),
            Effect::Delete(_) => None,
        });
        let (mut added, mut doubtful) = (Usage::default(), BTreeSet::new());
        puts.clone().for_each(|(key, value_len)| added.add_key(key.len() + value_len));
        for (key, _) in puts {
            let mut next = self.quotas.innermost(key);
            while let Some(position) = next {
                let (usage, quota) = (self.quota_usage(position)?, &self.quotas.list[position]);
                let most =
                    Usage { keys: usage.keys + added.keys, bytes: usage.bytes + added.bytes };
                if first_exceeded(quota.limits, usage, most).is_some() {
                    doubtful.insert(position);
                }
                next = quota.parent;
            }
        }
        Ok(doubtful)
    }

    fn quota_usage(&mut self, position: usize) -> Result<Usage, StorageError> {
        let quota = &self.quotas.list[position];
        if let Some(usage) = quota.usage {
            return Ok(usage);
        }
        let usage = self.usage_of(&KeyRange::prefix(quota.prefix.clone()))?;
        Ok(*self.quotas.list[position].usage.insert(usage))
    }

    /// Returns what `usage`, that of `range`, would be after a write.
    fn usage_after(
        &mut self,
        effect: &NetEffect<'_>,
        range: &KeyRange,
        mut usage: Usage,
    ) -> Result<Usage, StorageError> {
        for replaced in &effect.replaced {
            let start = replaced.start.clone().max(range.start.clone());
            let end = replaced.end.iter().chain(&range.end).min().cloned();
            let gone = self.usage_of(&KeyRange { start, end })?;
            usage = Usage { keys: usage.keys - gone.keys, bytes: usage.bytes - gone.bytes };
        }
        let written = effect.written.iter().filter(|(key, _)| range.contains(key));
        written.for_each(|(key, value_len)| usage.add_key(key.len() + value_len));
        Ok(usage)
    }

    /// Measures a range. Only a tree without totals is scanned.
    pub(in crate::storage::kv) fn usage_of(
        &mut self,
        range: &KeyRange,
    ) -> Result<Usage, StorageError> {
        let mut totals = self.txn.totals(range)?;
        if totals.is_none() {
            self.txn.update_totals()?;
            totals = self.txn.totals(range)?;
        }
        if let Some(totals) = totals {
            return Ok(Usage { keys: totals.keys, bytes: totals.bytes });
        }
        let mut usage = Usage::default();
        self.visit_live(range, false, |entry, value_len| {
            usage.add_key(entry.key.len() + value_len);
            Ok(true)
        })?;
        Ok(usage)
    }
}

/// Returns the first resource that grows beyond its limit, with its old use, that limit and its new use.
fn first_exceeded(
    limits: QuotaLimits,
    before: Usage,
    after: Usage,
) -> Option<(QuotaResource, u64, u64, u64)> {
    let check = |resource, before: u64, limit: Option<u64>, after: u64| {
        limit.filter(|limit| after > before.max(*limit)).map(|it| (resource, before, it, after))
    };
    check(QuotaResource::Bytes, before.bytes, limits.bytes, after.bytes)
        .or_else(|| check(QuotaResource::Keys, before.keys, limits.keys, after.keys))
}

impl<'a> NetEffect<'a> {
    fn of(effects: &[Effect<'a>]) -> NetEffect<'a> {
        let (mut written, mut ranges) = (BTreeMap::new(), Vec::new());
        for effect in effects {
            match effect {
                Effect::Put { key, value_len } => {
                    written.insert(key.as_bytes(), *value_len);
                    ranges.push(KeyRange::only(key));
                }
                Effect::Delete(range) if range.is_empty() => {}
                Effect::Delete(range) => {
                    written.retain(|key, _| !range.contains(key));
                    ranges.push(range.clone());
                }
            }
        }
        ranges.sort_unstable_by(|a, b| a.start.cmp(&b.start));
        ranges.dedup_by(|next, merged| {
            let overlaps = merged.contains(&next.start);
            if overlaps {
                merged.end = merged.end.take().zip(next.end.take()).map(|(a, b)| a.max(b));
            }
            overlaps
        });
        NetEffect { written, replaced: ranges }
    }
}
