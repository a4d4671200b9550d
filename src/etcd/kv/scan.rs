//! Range scans with etcd's semantics: filter, then sort, then limit, plus a count of all keys.
//!
//! The scan runs in batches and yields to other tasks after each. If the result is an unfiltered slice of the range in
//! key order, or is sorted by value, values are read together with their keys. Otherwise only metadata is scanned, and
//! values are fetched for just the records in the result. Once the result is complete, the rest of the range is only counted.
//!
//! The result is built in memory. If it is large, or the memory is in use, the scan gives up, and the caller uses a listing
//! ([`super::listing`]).

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use tonic::Status;

use super::key_range;
use crate::etcd::error::{EtcdError, from_node_error};
use crate::etcd::proto::{KeyValue, RangeRequest};
use crate::etcd::rpc::call::Call;
use crate::frontend::reads::{BATCH_BYTES, Row};
use crate::types::{ITEM_OVERHEAD_BYTES, Key, KeyRange, Record};
use conure_node::actors::messages::{Measurement, View};

/// A scan that must sort collects records beyond its limit, and periodically sorts them and drops the excess. This is
/// the smallest excess at which it does so.
const MIN_EXCESS_RECORDS: usize = 1_024;

/// The size up to which a response with several records is built in memory. Beyond it, a second scan costs less than the buffers.
const MAX_BUILT_BYTES: usize = 1 << 20;

/// The field by which records are sorted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SortTarget {
    Key,
    Version,
    Create,
    Mod,
    Value,
}

/// An inclusive range of revisions, in which 0 means unbounded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RevisionBounds {
    pub min: i64,
    pub max: i64,
}

impl RevisionBounds {
    fn contains(self, revision: u64) -> bool {
        let revision = revision as i64;
        revision >= self.min && (self.max == 0 || revision <= self.max)
    }
}

/// The parameters of a range query.
#[derive(Debug, Clone)]
pub(crate) struct RangeQuery {
    pub range: KeyRange,
    /// The maximum number of results; `usize::MAX` for no limit.
    pub limit: usize,
    pub sort_by: SortTarget,
    pub is_descending: bool,
    pub created: RevisionBounds,
    pub modified: RevisionBounds,
    pub with_values: bool,
    pub count_only: bool,
    /// The number of keys in the range, if known from a previous page. The scan then stops at the limit.
    pub count: Option<u64>,
}

impl RangeQuery {
    /// Validates a request and extracts its query, except for the revision.
    pub(crate) fn from_request(request: &RangeRequest) -> Result<RangeQuery, Status> {
        let range = key_range(&request.key, &request.range_end)?;
        let sort_by = match request.sort_target {
            0 => SortTarget::Key,
            1 => SortTarget::Version,
            2 => SortTarget::Create,
            3 => SortTarget::Mod,
            4 => SortTarget::Value,
            _ => return Err(EtcdError::InvalidSortOption.into()),
        };
        // As in etcd, the sort order `NONE` means ascending, which matters only for targets other than the key.
        let is_descending = match request.sort_order {
            0 | 1 => false,
            2 => true,
            _ => return Err(EtcdError::InvalidSortOption.into()),
        };
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        let bounds = |min, max| RevisionBounds { min, max };
        Ok(RangeQuery {
            range,
            limit: limit.unwrap_or(usize::MAX),
            sort_by,
            is_descending,
            created: bounds(request.min_create_revision, request.max_create_revision),
            modified: bounds(request.min_mod_revision, request.max_mod_revision),
            with_values: !request.keys_only,
            count_only: request.count_only,
            count: None,
        })
    }

    /// Creates a query for all keys and values of a range.
    pub(crate) fn all(range: KeyRange) -> RangeQuery {
        RangeQuery {
            range,
            limit: usize::MAX,
            sort_by: SortTarget::Key,
            is_descending: false,
            created: RevisionBounds::default(),
            modified: RevisionBounds::default(),
            with_values: true,
            count_only: false,
            count: None,
        }
    }

    /// Returns whether the result is an unfiltered slice of the range, in ascending key order.
    pub(crate) fn is_unfiltered_ascending(&self) -> bool {
        self.is_in_key_order() && !self.is_descending && !self.is_filtered()
    }

    /// Returns whether the result is a page: the unfiltered first or last `limit` keys of the range.
    pub(crate) fn is_page(&self) -> bool {
        self.limit < usize::MAX && !self.count_only && self.is_in_key_order() && !self.is_filtered()
    }

    pub(crate) fn is_filtered(&self) -> bool {
        [self.created, self.modified] != [RevisionBounds::default(); 2]
    }

    pub(super) fn passes_filters(&self, record: &Record) -> bool {
        self.created.contains(record.create_revision) && self.modified.contains(record.mod_revision)
    }

    /// Returns whether the scan visits records in the order of the result.
    pub(super) fn is_in_key_order(&self) -> bool {
        self.sort_by == SortTarget::Key
    }

    pub(super) fn is_backwards(&self) -> bool {
        self.is_in_key_order() && self.is_descending
    }

    /// Compares two records for sorting. Ties are broken by ascending key, in either sort order.
    pub(super) fn compare<R: Row>(&self, row: &R, other_row: &R) -> Ordering {
        let ((key, a), (other, b)) = (row.parts(), other_row.parts());
        let order = match self.sort_by {
            SortTarget::Key => return Ordering::Equal,
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        let order = if self.is_descending { order.reverse() } else { order };
        order.then_with(|| key.cmp(other))
    }
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct RangeResult {
    pub kvs: Vec<KeyValue>,
    /// Whether the limit excluded some records.
    pub has_more: bool,
    /// The number of keys in the range, regardless of filters and limit.
    pub count: u64,
}

/// The reason why a scan has no result.
#[derive(derive_more::From)]
enum Stop {
    #[from]
    Failed(Status),
    DoesNotFit,
}

/// Returns the result of a query, or `None` if it cannot be built in memory now.
pub(crate) async fn find(
    view: &Arc<dyn View>,
    query: &RangeQuery,
    call: &Call,
) -> Result<Option<RangeResult>, Status> {
    match build(view, query, call).await {
        Ok(found) => Ok(Some(found)),
        Err(Stop::DoesNotFit) => Ok(None),
        Err(Stop::Failed(status)) => Err(status),
    }
}

/// Counts the keys of a range.
pub(crate) async fn count(
    view: &Arc<dyn View>,
    range: KeyRange,
    call: &Call,
) -> Result<u64, Status> {
    let mut measurement = Measurement::new(range, false);
    loop {
        let usage = call.frontend().reads.measure(view, &mut measurement).await;
        if let Some(usage) = usage.map_err(from_node_error)? {
            return Ok(usage.keys);
        }
        call.check_scan_deadline()?;
    }
}

async fn build(view: &Arc<dyn View>, query: &RangeQuery, call: &Call) -> Result<RangeResult, Stop> {
    if query.range.is_empty() {
        return Ok(RangeResult::default());
    }
    let remaining = query.range.clone();
    let mut scanner = Scanner {
        view,
        query,
        call,
        remaining,
        collected: Vec::new(),
        bytes: 0,
        matched: 0,
        count: 0,
    };
    match single_key(&query.range) {
        // A point lookup needs no cursor.
        Some(key) if !query.count_only && query.with_values => scanner.look_up(key).await?,
        // Boxed, so that the future of a point lookup stays small.
        _ => Box::pin(scanner.scan()).await?,
    }
    scanner.finish().await
}

/// Returns the key of a single-key range.
fn single_key(range: &KeyRange) -> Option<Key> {
    let without_zero = range.end.as_ref()?.strip_suffix(&[0])?;
    (range.start == without_zero).then(|| Key::new(range.start.clone()).ok())?
}

struct Scanner<'a> {
    view: &'a Arc<dyn View>,
    query: &'a RangeQuery,
    call: &'a Call,
    remaining: KeyRange,
    collected: Vec<(Key, Record)>,
    /// The memory used by `collected`.
    bytes: usize,
    /// The number of records that passed the filters. It is exact only up to one more than the limit.
    matched: usize,
    count: u64,
}

impl Scanner<'_> {
    /// Returns whether the keys must be scanned with their values.
    fn reads_values(&self) -> bool {
        let is_unfiltered_in_order = self.query.is_in_key_order() && !self.query.is_filtered();
        self.query.sort_by == SortTarget::Value || self.query.with_values && is_unfiltered_in_order
    }

    async fn get(&self, key: &Key) -> Result<Option<Record>, Status> {
        self.call.frontend().reads.get(self.view, key).await.map_err(from_node_error)
    }

    async fn look_up(&mut self, key: Key) -> Result<(), Stop> {
        let Some(record) = self.get(&key).await? else { return Ok(()) };
        self.count = 1;
        if self.query.passes_filters(&record) {
            self.matched = 1;
            self.collect(key, record)?;
        }
        Ok(())
    }

    /// Returns whether the remaining keys can change nothing but the count.
    fn is_complete(&self) -> bool {
        let query = self.query;
        // With a filter, only one more match shows that the limit has excluded a record.
        let needed = query.limit.saturating_add(usize::from(query.is_filtered()));
        query.count_only || query.is_in_key_order() && self.matched >= needed
    }

    async fn count_remaining(&mut self) -> Result<(), Stop> {
        let keys = count(self.view, self.remaining.clone(), self.call).await?;
        self.count += keys;
        self.matched += keys as usize;
        Ok(())
    }

    /// Scans until the result is complete, and counts the rest.
    async fn scan(&mut self) -> Result<(), Stop> {
        if self.is_complete() {
            return self.count_remaining().await;
        }
        let with_values = self.reads_values();
        let is_backwards = self.query.is_backwards();
        let expected_keys = if self.query.is_page() { self.query.limit } else { usize::MAX };
        let reads = &self.call.frontend().reads;
        let mut entries =
            reads.scan(self.view, &self.remaining, is_backwards, !with_values, expected_keys);
        while let Some(entry) = entries.next().await {
            let (key, record) = entry.map_err(from_node_error)?;
            self.count += 1;
            let last_key = key.clone();
            if self.query.passes_filters(&record) {
                self.matched += 1;
                self.collect(key, record)?;
            }
            if let Some(count) = self.query.count
                && self.collected.len() >= self.query.limit
            {
                (self.count, self.matched) = (count, count as usize);
                return Ok(());
            }
            if self.is_complete() {
                self.remaining.advance_past(&last_key, is_backwards);
                return self.count_remaining().await;
            }
            if entries.is_between_batches() {
                self.call.check_scan_deadline()?;
            }
        }
        Ok(())
    }

    fn collect(&mut self, key: Key, record: Record) -> Result<(), Stop> {
        let limit = self.query.limit;
        if self.query.count_only || self.query.is_in_key_order() && self.collected.len() >= limit {
            return Ok(());
        }
        self.bytes += record_bytes(&key, &record);
        self.collected.push((key, record));
        if self.collected.len() >= limit.saturating_add(limit.max(MIN_EXCESS_RECORDS)) {
            self.sort_and_truncate();
        }
        self.reserve(self.collected.len())
    }

    /// Reserves the memory of the `records` so far. A single one takes as much in a listing, whatever its size.
    fn reserve(&self, records: usize) -> Result<(), Stop> {
        let finished_bytes = self.call.finished_bytes();
        let is_small =
            finished_bytes + self.bytes <= MAX_BUILT_BYTES || finished_bytes == 0 && records == 1;
        if is_small && self.call.try_reserve(self.bytes) { Ok(()) } else { Err(Stop::DoesNotFit) }
    }

    /// Sorts the collected records and truncates them to the limit.
    fn sort_and_truncate(&mut self) {
        if !self.query.is_in_key_order() {
            self.collected.sort_unstable_by(|a, b| self.query.compare(a, b));
        }
        self.collected.truncate(self.query.limit);
        self.bytes = self.collected.iter().map(|(key, record)| record_bytes(key, record)).sum();
    }

    async fn finish(mut self) -> Result<RangeResult, Stop> {
        self.sort_and_truncate();
        let with_values = self.query.with_values;
        let has_values = self.query.sort_by == SortTarget::Value
            || self.query.is_in_key_order() && !self.query.is_filtered();
        let mut kvs = Vec::with_capacity(self.collected.len());
        let mut bytes_since_yield = 0;
        for (key, mut record) in std::mem::take(&mut self.collected) {
            if !with_values {
                record.value = Bytes::new();
            } else if !has_values && let Some(with_value) = self.get(&key).await? {
                self.bytes += with_value.value.len();
                self.reserve(kvs.len() + 1)?;
                bytes_since_yield += ITEM_OVERHEAD_BYTES + with_value.value.len();
                record = with_value;
            }
            kvs.push(KeyValue::of(key.into_bytes(), record));
            if bytes_since_yield >= BATCH_BYTES {
                bytes_since_yield = 0;
                self.call.frontend().reads.pause_after_batch().await;
                self.call.check_scan_deadline()?;
            }
        }
        self.call.add_finished_bytes(self.bytes);
        let has_more = !self.query.count_only && self.matched > self.query.limit;
        Ok(RangeResult { kvs, has_more, count: self.count })
    }
}

fn record_bytes(key: &Key, record: &Record) -> usize {
    ITEM_OVERHEAD_BYTES + key.as_bytes().len() + record.value.len()
}
