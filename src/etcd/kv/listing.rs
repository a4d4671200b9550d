//! Listings: the results of range queries that are too large to be built in memory.
//!
//! A listing pins its state and reads it twice. The first pass reads no values, and finds the length of the encoded records, which
//! gRPC sends first. The second reads the records in batches, at the pace of the client. Until then, the response has a
//! [`placeholder`] in their place.
//!
//! A result in another order than that of the keys is read in *rounds*. Each scans the whole range, and keeps the next records
//! that fit into the budget. The time grows with the square of the result's size, so that has a limit.

use std::sync::Arc;
use std::vec;

use bytes::Bytes;
use prost::Message;
use prost::encoding::encoded_len_varint;
use tonic::Status;

use super::scan::{self, RangeQuery, SortTarget};
use crate::etcd::error::{self, from_node_error};
use crate::etcd::proto::KeyValue;
use crate::etcd::rpc::call::Call;
use crate::frontend::reads::{BATCH_BYTES, BATCH_KEYS, Cursor, LONG_BATCH_BYTES};
use crate::types::{Key, Record};
use conure_node::actors::messages::View;

/// A record, possibly without its value, and the length of that value.
type Row = (Key, Record, usize);

/// The memory of a row besides its key and value, allowing for spare capacity in its list.
const ROW_BYTES: usize = 2 * size_of::<Row>();

/// The records of a result, which have yet to be read.
pub(crate) struct Listing {
    view: Arc<dyn View>,
    query: RangeQuery,
    size: Size,
    /// The length of the longest key and value that reading the records may load.
    max_record_bytes: usize,
    /// Whether the response reports a write, which has already been applied.
    pub is_after_write: bool,
}

#[derive(Clone, Copy, Default)]
struct Size {
    records: usize,
    /// Their length as a repeated field of protobuf.
    encoded_bytes: usize,
    /// The memory that sorting them all at once would take.
    sorted_bytes: usize,
}

/// A listing, and the rest of its result.
pub(crate) struct Measured {
    pub listing: Listing,
    /// The number of keys in the range, regardless of filters and limit.
    pub count: u64,
    pub has_more: bool,
    /// The last key of a listing in key order.
    pub last_key: Option<Key>,
}

/// Returns the record that stands for a listing. No real one has a negative version.
pub(crate) fn placeholder() -> KeyValue {
    KeyValue { version: -1, ..KeyValue::default() }
}

/// Returns the first record of a query's result, if there is one.
pub(crate) async fn first(
    view: &Arc<dyn View>,
    query: &RangeQuery,
    call: &Call,
) -> Result<Option<KeyValue>, Status> {
    if let Some(found) = scan::find(view, query, call).await? {
        return Ok(found.kvs.into_iter().next());
    }
    let listing = Box::pin(Listing::measure(view, query, call)).await?.listing;
    let batch = Box::pin(listing.reader(call).next_batch()).await?;
    Ok(batch.into_iter().next())
}

impl Listing {
    /// Runs the first pass.
    pub(crate) async fn measure(
        view: &Arc<dyn View>,
        query: &RangeQuery,
        call: &Call,
    ) -> Result<Measured, Status> {
        // This releases what an attempt to build the result has reserved.
        call.wait_for_memory(0).await;
        let (view, size) = (view.clone(), Size::default());
        let listing = Listing {
            view,
            query: query.clone(),
            size,
            max_record_bytes: 0,
            is_after_write: false,
        };
        let mut measured = Measured { listing, count: 0, has_more: false, last_key: None };
        measured.scan(call).await?;
        if !query.is_in_key_order() {
            measured.has_more = measured.listing.size.records > query.limit;
            measured.listing.apply_limit(call).await?;
        }
        Ok(measured)
    }

    pub(crate) fn records(&self) -> usize {
        self.size.records
    }

    /// Returns the length of the records as a repeated field of protobuf.
    pub(crate) fn encoded_bytes(&self) -> usize {
        self.size.encoded_bytes
    }

    pub(crate) fn reader<'a>(&'a self, call: &'a Call) -> Reader<'a> {
        let remaining = self.size.records.min(self.query.limit);
        Reader {
            listing: self,
            call,
            remaining,
            cursor: None,
            round: Vec::new().into_iter(),
            last: None,
        }
    }

    /// Reduces the size of a sorted listing from that of all matches to that of the first ones.
    async fn apply_limit(&mut self, call: &Call) -> Result<(), Status> {
        let max_bytes = call.frontend().gateway.memory.sorted_result_bytes();
        let check = |size: Size| {
            let len_bytes = size.sorted_bytes - size.records * ROW_BYTES / 2;
            if len_bytes as u64 > max_bytes {
                Err(error::too_large_to_sort(max_bytes))
            } else {
                Ok(size)
            }
        };
        if self.size.records <= self.query.limit {
            return check(self.size).map(drop);
        }
        let (mut reader, mut size) = (self.reader(call), Size::default());
        while size.records < self.query.limit {
            for row in reader.next_round(self.query.limit - size.records).await? {
                size.add(&row, &self.query);
            }
            check(size)?;
        }
        self.size = size;
        call.wait_for_memory(0).await;
        Ok(())
    }

    fn cursor(&self, with_values: bool, expected_keys: usize, call: &Call) -> Cursor<Row> {
        let (range, is_backwards) = (&self.query.range, self.query.is_backwards());
        call.frontend().reads.scan_rows(
            &self.view,
            range,
            is_backwards,
            !with_values,
            expected_keys,
        )
    }

    /// Returns the memory of one batch of a cursor.
    fn batch_bytes(&self) -> usize {
        BATCH_BYTES + BATCH_KEYS * ROW_BYTES + self.max_record_bytes
    }
}

impl Measured {
    /// Measures the records that pass the filters. In key order, it stops at the limit and only counts the rest.
    async fn scan(&mut self, call: &Call) -> Result<(), Status> {
        let mut rows = self.listing.cursor(false, usize::MAX, call);
        let Listing { view, query, size, max_record_bytes, .. } = &mut self.listing;
        while let Some(row) = rows.next().await {
            let row = row.map_err(from_node_error)?;
            self.count += 1;
            let (key, record, value_bytes) = &row;
            let passes = query.passes_filters(record);
            if passes && query.is_in_key_order() && size.records == query.limit {
                let mut rest = query.range.clone();
                rest.advance_past(key, query.is_backwards());
                self.has_more = true;
                self.count = match query.count {
                    Some(count) => count,
                    None => self.count + scan::count(view, rest, call).await?,
                };
                return Ok(());
            }
            let is_loaded = query.sort_by == SortTarget::Value || passes && query.with_values;
            let loaded_bytes = key.as_bytes().len() + if is_loaded { *value_bytes } else { 0 };
            *max_record_bytes = loaded_bytes.max(*max_record_bytes);
            if passes {
                size.add(&row, query);
                self.last_key = Some(row.0);
            }
            if rows.is_between_batches() {
                call.check_scan_deadline()?;
            }
        }
        Ok(())
    }
}

impl Size {
    fn add(&mut self, (key, record, value_bytes): &Row, query: &RangeQuery) {
        let field_bytes = |len_bytes: usize| 1 + encoded_len_varint(len_bytes as u64) + len_bytes;
        let without_value =
            Record { value: Bytes::new(), authorship: Default::default(), ..*record };
        let mut len_bytes = KeyValue::of(key.clone().into_bytes(), without_value).encoded_len();
        if query.with_values && *value_bytes > 0 {
            len_bytes += field_bytes(*value_bytes);
        }
        self.records += 1;
        self.encoded_bytes += field_bytes(len_bytes);
        let sorted_value_bytes = if query.sort_by == SortTarget::Value { *value_bytes } else { 0 };
        self.sorted_bytes += ROW_BYTES + key.as_bytes().len() + sorted_value_bytes;
    }
}

/// The second pass over a listing.
pub(crate) struct Reader<'a> {
    listing: &'a Listing,
    call: &'a Call,
    /// The number of records that have not been returned.
    remaining: usize,
    /// The position in a listing in key order.
    cursor: Option<Cursor<Row>>,
    /// The rest of the current round, and its last row.
    round: vec::IntoIter<Row>,
    last: Option<Row>,
}

impl Reader<'_> {
    /// Returns the next records, or none at the end. Their memory stays reserved until the next call.
    pub(crate) async fn next_batch(&mut self) -> Result<Vec<KeyValue>, Status> {
        let (Listing { query, view, .. }, reads) = (self.listing, &self.call.frontend().reads);
        if query.is_in_key_order() && self.remaining > 0 {
            let long_bytes = if self.scans_values() { LONG_BATCH_BYTES - BATCH_BYTES } else { 0 };
            self.call.wait_for_memory(self.listing.batch_bytes() + long_bytes).await;
        } else if self.round.len() == 0 && self.remaining > 0 {
            self.round = self.next_round(self.remaining).await?.into_iter();
        }
        let (mut batch, mut batch_bytes) = (Vec::new(), 0);
        while self.remaining > 0 {
            let (key, mut record, value_bytes) = self.next_row().await?;
            if !query.with_values {
                record.value = Bytes::new();
            } else if record.value.len() < value_bytes {
                record =
                    reads.get(view, &key).await.map_err(from_node_error)?.ok_or_else(changed)?;
            }
            self.remaining -= 1;
            batch_bytes += ROW_BYTES + key.as_bytes().len() + record.value.len();
            batch.push(KeyValue::of(key.into_bytes(), record));
            if self.ends_batch(batch_bytes) {
                break;
            }
        }
        if !self.scans_values() {
            reads.pause_after_batch().await;
        }
        Ok(batch)
    }

    /// Returns whether the next batch releases the memory of the earlier ones, and takes its own.
    pub(crate) fn renews_memory(&self) -> bool {
        self.listing.query.is_in_key_order() || self.round.len() == 0
    }

    /// Returns whether the cursor reads values with their keys. Otherwise only those of the result are fetched.
    fn scans_values(&self) -> bool {
        let query = &self.listing.query;
        query.is_in_key_order() && query.with_values && !query.is_filtered()
    }

    /// Returns whether a batch must end. None of the cursor's values may be left over while the call waits for memory.
    fn ends_batch(&self, batch_bytes: usize) -> bool {
        match &self.cursor {
            Some(cursor) if self.scans_values() => cursor.is_between_batches(),
            Some(_) => batch_bytes >= BATCH_BYTES,
            None => batch_bytes >= BATCH_BYTES || self.round.len() == 0,
        }
    }

    async fn next_row(&mut self) -> Result<Row, Status> {
        let (listing, with_values) = (self.listing, self.scans_values());
        if !listing.query.is_in_key_order() {
            return self.round.next().ok_or_else(changed);
        }
        let cursor = self.cursor.get_or_insert_with(|| {
            let cursor = listing.cursor(with_values, self.remaining, self.call);
            if with_values { cursor.with_long_batches() } else { cursor }
        });
        loop {
            let row = cursor.next().await.ok_or_else(changed)?.map_err(from_node_error)?;
            if listing.query.passes_filters(&row.1) {
                return Ok(row);
            }
        }
    }

    /// Scans the range for the rows that follow the last round, at least one and at most `limit`.
    async fn next_round(&mut self, limit: usize) -> Result<Vec<Row>, Status> {
        let Listing { query, size, max_record_bytes, .. } = self.listing;
        self.round = Vec::new().into_iter();
        let max_bytes = self.call.frontend().gateway.memory.response_bytes().min(size.sorted_bytes);
        // The previous round's last row, and the bound of this one, may have a value each.
        self.call
            .wait_for_memory(max_bytes + 2 * max_record_bytes + self.listing.batch_bytes())
            .await;
        let mut selection =
            Selection { query, limit, max_bytes, rows: Vec::new(), len_bytes: 0, bound: None };
        let mut rows =
            self.listing.cursor(query.sort_by == SortTarget::Value, usize::MAX, self.call);
        while let Some(row) = rows.next().await {
            let row = row.map_err(from_node_error)?;
            let is_new = self.last.as_ref().is_none_or(|last| query.compare(&row, last).is_gt());
            if is_new && query.passes_filters(&row.1) {
                selection.offer(row);
            }
        }
        selection.sort_and_cut(usize::MAX);
        self.last = Some(selection.rows.last().ok_or_else(changed)?.clone());
        Ok(selection.rows)
    }
}

/// The first rows of a sort order, as many as fit.
struct Selection<'a> {
    query: &'a RangeQuery,
    limit: usize,
    max_bytes: usize,
    rows: Vec<Row>,
    len_bytes: usize,
    /// The last row that was kept when others were dropped. Later ones would leave a gap.
    bound: Option<Row>,
}

impl Selection<'_> {
    fn offer(&mut self, row: Row) {
        if self.bound.as_ref().is_some_and(|bound| self.query.compare(&row, bound).is_gt()) {
            return;
        }
        self.len_bytes += row_bytes(&row);
        self.rows.push(row);
        if self.len_bytes > self.max_bytes {
            self.sort_and_cut(self.max_bytes / 4 * 3);
            self.bound = self.rows.last().cloned();
        }
    }

    /// Keeps the first rows within the limit and `max_bytes`, but at least one.
    fn sort_and_cut(&mut self, max_bytes: usize) {
        self.rows.sort_unstable_by(|a, b| self.query.compare(a, b));
        self.rows.truncate(self.limit);
        self.len_bytes = self.rows.iter().map(row_bytes).sum();
        while self.len_bytes > max_bytes && self.rows.len() > 1 {
            self.len_bytes -= self.rows.pop().as_ref().map_or(0, row_bytes);
        }
    }
}

fn row_bytes((key, record, _): &Row) -> usize {
    ROW_BYTES + key.as_bytes().len() + record.value.len()
}

/// Reports that two passes over one state differ, which only corruption can cause.
pub(crate) fn changed() -> Status {
    Status::data_loss(
        "etcdserver: the records of a range changed between two reads of one state; check this node's disk",
    )
}
