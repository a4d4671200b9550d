//! A scan that reads its range in batches. Between batches it keeps only the remaining range, so each batch can run on
//! the worker or on the pool.

use std::sync::Arc;
use std::vec;

use super::Reads;
use crate::types::{Key, KeyRange, Record};
use conure_node::actors::messages::{RequestError, View};

/// The limits of one batch: its number of keys, and the bytes of keys and values at which it ends.
pub(crate) const BATCH_KEYS: usize = 256;
pub(crate) const BATCH_BYTES: usize = 64 * 1024;

/// The bytes of a batch of large records, if its caller has the memory. Each batch takes another turn on a busy worker.
pub(crate) const LONG_BATCH_BYTES: usize = 4 * BATCH_BYTES;

/// The form in which a scan returns a record.
pub(crate) trait Row: Sized + Send + 'static {
    fn scan<'a>(
        view: &'a dyn View,
        range: &KeyRange,
        reverse: bool,
        keys_only: bool,
    ) -> Rows<'a, Self>;

    fn parts(&self) -> (&Key, &Record);
}

type Rows<'a, R> = Box<dyn Iterator<Item = Result<R, RequestError>> + 'a>;

impl Row for (Key, Record) {
    fn scan<'a>(
        view: &'a dyn View,
        range: &KeyRange,
        reverse: bool,
        keys_only: bool,
    ) -> Rows<'a, Self> {
        view.scan(range, reverse, keys_only)
    }

    fn parts(&self) -> (&Key, &Record) {
        (&self.0, &self.1)
    }
}

/// A record with the length of its value, which is known even if the value is omitted.
impl Row for (Key, Record, usize) {
    fn scan<'a>(
        view: &'a dyn View,
        range: &KeyRange,
        reverse: bool,
        keys_only: bool,
    ) -> Rows<'a, Self> {
        if keys_only {
            return view.scan_lengths(range, reverse);
        }
        let measure = |(key, record): (Key, Record)| {
            let value_bytes = record.value.len();
            (key, record, value_bytes)
        };
        Box::new(view.scan(range, reverse, false).map(move |entry| entry.map(measure)))
    }

    fn parts(&self) -> (&Key, &Record) {
        (&self.0, &self.1)
    }
}

/// The records of a range, in the order of [`View::scan`]. It stops after the first error.
pub(crate) struct Cursor<R = (Key, Record)> {
    reads: Reads,
    view: Arc<dyn View>,
    next: BatchQuery,
    batch: vec::IntoIter<Result<R, RequestError>>,
    is_last_batch: bool,
}

#[derive(Clone)]
struct BatchQuery {
    range: KeyRange,
    reverse: bool,
    keys_only: bool,
    max_keys: usize,
    max_bytes: usize,
}

impl Reads {
    /// Starts a scan whose caller expects to take `expected_keys` records. The first batch reads no more than that, and
    /// later ones grow gradually.
    pub(crate) fn scan(
        &self,
        view: &Arc<dyn View>,
        range: &KeyRange,
        reverse: bool,
        keys_only: bool,
        expected_keys: usize,
    ) -> Cursor {
        self.scan_rows(view, range, reverse, keys_only, expected_keys)
    }

    /// Works like [`Reads::scan`], for any form of the records.
    pub(crate) fn scan_rows<R: Row>(
        &self,
        view: &Arc<dyn View>,
        range: &KeyRange,
        reverse: bool,
        keys_only: bool,
        expected_keys: usize,
    ) -> Cursor<R> {
        let max_keys = expected_keys.clamp(1, BATCH_KEYS);
        Cursor {
            reads: self.for_current_request(),
            view: view.clone(),
            next: BatchQuery {
                range: range.clone(),
                reverse,
                keys_only,
                max_keys,
                max_bytes: BATCH_BYTES,
            },
            batch: Vec::new().into_iter(),
            is_last_batch: range.is_empty(),
        }
    }
}

impl<R: Row> Cursor<R> {
    /// Lets the batches have [`LONG_BATCH_BYTES`].
    pub(crate) fn with_long_batches(mut self) -> Cursor<R> {
        self.next.max_bytes = LONG_BATCH_BYTES;
        self
    }

    pub(crate) async fn next(&mut self) -> Option<Result<R, RequestError>> {
        if self.is_between_batches() {
            self.read_batch().await;
        }
        self.batch.next()
    }

    /// Returns whether the current batch is used up while more may follow.
    pub(crate) fn is_between_batches(&self) -> bool {
        self.batch.len() == 0 && !self.is_last_batch
    }

    async fn read_batch(&mut self) {
        let scan = self.reads.current_scan();
        let _turn = scan.pause_if_due().await;
        let read =
            self.reads.run(&self.view, &self.next, |view, query| Ok(query.read::<R>(view))).await;
        let (batch, is_full) = read.unwrap_or_else(|error| (vec![Err(error)], false));
        // A batch that large values have filled counts as much as one of many keys.
        let has_large_values = is_full && batch.len() < self.next.max_keys;
        scan.add_keys(if has_large_values { BATCH_KEYS } else { batch.len().max(1) });
        if let (true, Some(Ok(last))) = (is_full, batch.last()) {
            self.next.range.advance_past(last.parts().0, self.next.reverse);
            self.next.max_keys = (2 * self.next.max_keys).min(BATCH_KEYS);
        }
        self.is_last_batch = !is_full || self.next.range.is_empty();
        self.batch = batch.into_iter();
    }
}

impl BatchQuery {
    /// Returns a batch, and whether it ended at a limit. An error is the last entry, so that a caller that stops before
    /// it does not fail.
    fn read<R: Row>(&self, view: &dyn View) -> (Vec<Result<R, RequestError>>, bool) {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for entry in R::scan(view, &self.range, self.reverse, self.keys_only) {
            let entry_bytes = entry
                .as_ref()
                .map(R::parts)
                .map(|(key, record)| key.as_bytes().len() + record.value.len())
                .ok();
            batch.push(entry);
            let Some(entry_bytes) = entry_bytes else { break };
            bytes += entry_bytes;
            if batch.len() >= self.max_keys || bytes >= self.max_bytes {
                return (batch, true);
            }
        }
        (batch, false)
    }
}
