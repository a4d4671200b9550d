//! Quotas by prefix: the table of limits, and the writer's record of their use.
//!
//! Each quota is an entry of the system tree: `"quota/" prefix → limits`. Its use is not stored, because the tree's totals have
//! it. Two descents for each put would be too slow, so the writer measures a prefix when it first needs to, and then follows the
//! changes. Nodes differ in what they have measured, but not in any result. `check` decides whether a write fits.

mod check;

use bytes::Bytes;

pub(super) use self::check::Effect;
use super::batch::Batch;
use super::{BadBytes, Kv, KvSnapshot, SYSTEM, Usage, bad_value};
use crate::codec;
use crate::storage::engine::{Snapshot, Store, WriteTxn};
use crate::storage::error::StorageError;
use crate::types::{KeyRange, MAX_QUOTAS, Outcome, QuotaLimits, QuotaRefusal, QuotaUse};

const KEY_PREFIX: &[u8] = b"quota/";

/// The writer's copy of the quotas.
#[derive(Default)]
pub(super) struct Quotas {
    /// In the order of their prefixes.
    list: Vec<Quota>,
    /// Whether the list may have changes that were never committed.
    is_tentative: bool,
}

struct Quota {
    prefix: Bytes,
    limits: QuotaLimits,
    /// The position of the quota with the longest prefix that contains this one.
    parent: Option<usize>,
    /// `None` until the prefix is measured.
    usage: Option<Usage>,
}

impl Quota {
    fn new(prefix: &[u8], limits: QuotaLimits) -> Quota {
        Quota { prefix: Bytes::copy_from_slice(prefix), limits, parent: None, usage: None }
    }

    fn covers(&self, key: &[u8]) -> bool {
        // Comparing with the dangling pointer of an empty prefix is slow.
        self.prefix.is_empty() || key.starts_with(&self.prefix)
    }
}

impl Quotas {
    pub(super) fn load(state: &Snapshot) -> Result<Quotas, StorageError> {
        let list = read_all(state).map(|it| it.map(|(prefix, limits)| Quota::new(&prefix, limits)));
        let mut quotas = Quotas { list: list.collect::<Result<_, _>>()?, is_tentative: false };
        quotas.link_parents();
        Ok(quotas)
    }

    /// Prepares for a commit, which may be rolled back.
    pub(super) fn begin_commit(&mut self, store: &Store) -> Result<(), StorageError> {
        if self.is_tentative {
            *self = Quotas::load(&store.snapshot())?;
        }
        self.is_tentative = true;
        Ok(())
    }

    pub(super) fn end_commit(&mut self) {
        self.is_tentative = false;
    }

    /// Follows a change of `key`. The lengths are those of its values, and `None` if it does not exist.
    #[inline]
    pub(super) fn count_change(&mut self, key: &[u8], old: Option<usize>, new: Option<usize>) {
        if old != new {
            self.update_covering(key, |usage| {
                let Some(usage) = usage else { return };
                old.inspect(|len| usage.remove_key(key.len() + len));
                new.inspect(|len| usage.add_key(key.len() + len));
            });
        }
    }

    /// Discards the measurements that a change of many keys in `range` makes wrong.
    pub(super) fn forget_usage(&mut self, range: &KeyRange) {
        self.update_covering(&range.start, |usage| *usage = None);
        let first = self.list.partition_point(|quota| *quota.prefix < *range.start);
        let within = self.list[first..].iter_mut().take_while(|it| range.contains(&it.prefix));
        within.for_each(|quota| quota.usage = None);
    }

    fn update_covering(&mut self, key: &[u8], update: impl Fn(&mut Option<Usage>)) {
        let mut next = self.innermost(key);
        while let Some(position) = next {
            update(&mut self.list[position].usage);
            next = self.list[position].parent;
        }
    }

    /// Returns the position of the quota with the longest prefix of `key`.
    #[inline]
    fn innermost(&self, key: &[u8]) -> Option<usize> {
        let after = self.list.partition_point(|quota| *quota.prefix <= *key);
        self.first_covering(after.checked_sub(1), key)
    }

    /// Returns `position` or the first of its ancestors that covers `key`. Every prefix of a key is also one of the last prefix
    /// that sorts before that key.
    fn first_covering(&self, position: Option<usize>, key: &[u8]) -> Option<usize> {
        std::iter::successors(position, |position| self.list[*position].parent)
            .find(|position| self.list[*position].covers(key))
    }

    fn link_parents(&mut self) {
        for position in 0..self.list.len() {
            self.list[position].parent =
                self.first_covering(position.checked_sub(1), &self.list[position].prefix);
        }
    }
}

impl Kv {
    pub fn has_quotas(&self) -> bool {
        !self.quotas.list.is_empty()
    }

    /// Measures up to `max_count` more prefixes, if the tree has totals. Returns whether there may be others to measure.
    pub fn measure_quotas(&mut self, max_count: usize) -> Result<bool, StorageError> {
        let (state, mut count) = (self.reader.snapshot(), 0);
        for quota in self.quotas.list.iter_mut().filter(|it| it.usage.is_none()).take(max_count) {
            quota.usage = state.usage_from_totals(&KeyRange::prefix(quota.prefix.clone()))?;
            count += usize::from(quota.usage.is_some());
        }
        Ok(count == max_count)
    }

    /// Returns the quotas whose prefixes have been measured. This reads no pages.
    pub fn quota_uses(&self) -> Vec<QuotaUse> {
        let measured = self.quotas.list.iter().filter_map(|quota| {
            let Usage { keys, bytes } = quota.usage?;
            Some(QuotaUse { prefix: quota.prefix.clone(), limits: quota.limits, bytes, keys })
        });
        measured.collect()
    }
}

impl KvSnapshot {
    /// Returns the quotas in the order of their prefixes.
    pub fn quotas(&self) -> Result<Vec<(Bytes, QuotaLimits)>, StorageError> {
        read_all(&self.snapshot).collect()
    }
}

impl Batch<'_> {
    /// Sets or removes a quota. A prefix may already be above its new limits.
    pub(super) fn set_quota(
        &mut self,
        prefix: &[u8],
        limits: Option<QuotaLimits>,
    ) -> Result<Outcome, StorageError> {
        let list = &mut self.quotas.list;
        match (list.binary_search_by(|quota| (*quota.prefix).cmp(prefix)), limits) {
            (Ok(position), Some(limits)) => list[position].limits = limits,
            (Ok(position), None) => drop(list.remove(position)),
            (Err(_), None) => return Ok(Outcome::QuotaRefused(QuotaRefusal::NotFound)),
            (Err(_), Some(_)) if list.len() >= MAX_QUOTAS => {
                return Ok(Outcome::QuotaRefused(QuotaRefusal::TooMany));
            }
            (Err(position), Some(limits)) => list.insert(position, Quota::new(prefix, limits)),
        }
        self.quotas.link_parents();
        store_quota(&mut self.txn, prefix, limits).map(|()| Outcome::None)
    }
}

pub(in crate::storage) fn store_quota(
    txn: &mut WriteTxn<'_>,
    prefix: &[u8],
    limits: Option<QuotaLimits>,
) -> Result<(), StorageError> {
    let key = [KEY_PREFIX, prefix].concat();
    let Some(limits) = limits else { return txn.delete(SYSTEM, &key).map(drop) };
    let encoded = codec::encode(&limits);
    let encoded = encoded.map_err(|_| bad_value(BadBytes("a quota cannot be encoded")))?;
    txn.put(SYSTEM, &key, &encoded).map(drop)
}

fn read_all(state: &Snapshot) -> impl Iterator<Item = Result<(Bytes, QuotaLimits), StorageError>> {
    state.range(SYSTEM, KeyRange::prefix(KEY_PREFIX)).map(|entry| {
        let (key, limits) = entry?;
        let limits = codec::decode(&limits);
        let limits = limits.map_err(|_| bad_value(BadBytes("a quota cannot be decoded")))?;
        Ok((key.slice(KEY_PREFIX.len()..), limits))
    })
}
