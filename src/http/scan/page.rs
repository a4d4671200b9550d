//! Pagination: scans a range and encodes one page, in memory that does not depend on the size of the range.
//!
//! A page stops at the end of the range, at its entry limit, at [`MAX_PAGE_BYTES`] of JSON, when the node's byte budget is
//! exhausted, or at the deadline. A page that stops early specifies where the next one starts. It contains at least one
//! entry if any exists, whatever its size, so that a scan always makes progress. An entry is a record or, with a
//! delimiter, a common prefix. The scan seeks past the keys of a common prefix instead of reading them.
//!
//! The scan runs on a worker that also serves other connections. Its cursor lets those run between its batches.

use std::sync::Arc;

use actix_web::HttpRequest;
use bytes::Bytes;
use serde::Serialize;
use tokio::time::Instant;

use super::cursor::ScanPlan;
use crate::api::item::Entry;
use crate::frontend::reads::{Cursor, Reads};
use crate::frontend::refusal::Refusal;
use crate::http::admission::MemoryHold;
use crate::http::error::Problem;
use crate::http::kv::item;
use crate::types::{Key, KeyRange, Record};
use conure_node::actors::messages::{RequestError, View};

/// The size at which a page accepts no more entries.
pub(crate) const MAX_PAGE_BYTES: usize = 8 * 1024 * 1024;

/// The number of entries between yields to the worker's other connections.
pub(crate) const ENTRIES_PER_YIELD: usize = 256;

/// The size of an entry that counts as a batch by itself.
pub(crate) const LARGE_ENTRY_BYTES: usize = 64 * 1024;

/// A page as unterminated JSON: `{"items":[…]` and, with a delimiter, `,"common_prefixes":[…]`.
pub(crate) struct Page {
    pub json: Vec<u8>,
    pub entries: usize,
    /// The remainder of the scan.
    pub next: Option<ScanPlan>,
}

/// The reason why a page could not be built.
#[derive(derive_more::From)]
pub(crate) enum PageError {
    #[from]
    Node(RequestError),
    Refused(Problem),
}

impl PageError {
    pub(crate) fn into_problem(self, request: &HttpRequest) -> Problem {
        match self {
            PageError::Node(error) => Problem::from_node(error, request),
            PageError::Refused(problem) => problem,
        }
    }
}

impl From<Refusal> for PageError {
    fn from(refusal: Refusal) -> PageError {
        PageError::Refused(refusal.into())
    }
}

/// Writes the next page of `plan`, of at most `limit` entries.
pub(crate) async fn build(
    reads: &Reads,
    view: &Arc<dyn View>,
    plan: ScanPlan,
    limit: usize,
    deadline: Instant,
    hold: &mut MemoryHold,
) -> Result<Page, PageError> {
    let mut writer = Writer::new();
    let mut remaining = plan;
    let mut is_full = false;
    let mut entries = remaining.scan(reads, view, limit);
    while !is_full && let Some(entry) = entries.next().await {
        let (key, record) = entry?;
        let common_prefix = remaining.common_prefix(&key);
        let entry_bytes = match &common_prefix {
            Some(common_prefix) => item::max_json_bytes(common_prefix.len()),
            None => item::max_item_bytes(&key, &record, remaining.keys_only),
        };
        if writer.entries > 0 && !hold.try_grow(writer.len_bytes() + entry_bytes) {
            is_full = true;
            continue;
        }
        if !hold.try_grow(entry_bytes) {
            // No value may be held during the wait.
            entries = remaining.scan(reads, view, limit);
            drop(record);
            hold.wait_for(entry_bytes, deadline).await?;
            continue;
        }
        match &common_prefix {
            Some(common_prefix) => writer.prefix(common_prefix),
            None => writer.item(&key, &record, remaining.keys_only),
        }
        remaining.advance_past(&key, common_prefix.as_ref());
        if common_prefix.is_some() {
            entries = remaining.scan(reads, view, 1);
        }
        is_full = writer.entries >= limit || writer.len_bytes() >= MAX_PAGE_BYTES;
        if writer.entries.is_multiple_of(ENTRIES_PER_YIELD) || entry_bytes >= LARGE_ENTRY_BYTES {
            is_full |= Instant::now() >= deadline;
        }
    }
    let mut rest = reads.scan(view, &remaining.range, remaining.reverse, true, 1);
    let has_more = is_full && rest.next().await.transpose()?.is_some();
    Ok(Page {
        entries: writer.entries,
        json: writer.finish(remaining.delimiter.is_some()),
        next: has_more.then_some(remaining),
    })
}

impl ScanPlan {
    /// Scans the remaining range for up to `limit` entries. With a delimiter, the first key may already end the cursor.
    pub(crate) fn scan(&self, reads: &Reads, view: &Arc<dyn View>, limit: usize) -> Cursor {
        let expected_keys = if self.delimiter.is_some() { 1 } else { limit };
        reads.scan(view, &self.range, self.reverse, self.keys_only, expected_keys)
    }

    /// Returns the common prefix of `key`: everything up to and including the first delimiter after the scan's prefix.
    pub(crate) fn common_prefix(&self, key: &Key) -> Option<Bytes> {
        let delimiter = self.delimiter.as_ref()?;
        let key = key.clone().into_bytes();
        let tail = key.get(self.prefix_len..)?;
        let at = tail.windows(delimiter.len()).position(|window| window == delimiter)?;
        Some(key.slice(..self.prefix_len + at + delimiter.len()))
    }

    /// Advances the plan past `key` or, if `common_prefix` is given, past every key with that prefix.
    pub(crate) fn advance_past(&mut self, key: &Key, common_prefix: Option<&Bytes>) {
        match (common_prefix, self.reverse) {
            (None, reverse) => self.range.advance_past(key, reverse),
            (Some(common_prefix), true) => self.range.end = Some(common_prefix.clone()),
            (Some(common_prefix), false) => match KeyRange::prefix(common_prefix.clone()).end {
                Some(end) => self.range.start = end,
                // No key sorts after a prefix of only 0xff bytes, so the remaining range is empty.
                None => self.range.end = Some(self.range.start.clone()),
            },
        }
    }
}

/// The two lists of a page as JSON text.
pub(super) struct Writer {
    items: Vec<u8>,
    prefixes: Vec<u8>,
    pub(super) entries: usize,
}

impl Writer {
    pub(super) fn new() -> Writer {
        let (items, prefixes) = (b"{\"items\":[".to_vec(), b",\"common_prefixes\":[".to_vec());
        Writer { items, prefixes, entries: 0 }
    }

    pub(super) fn len_bytes(&self) -> usize {
        self.items.len() + self.prefixes.len()
    }

    pub(super) fn item(&mut self, key: &Key, record: &Record, keys_only: bool) {
        push_separator(&mut self.items);
        item::write_record(&mut self.items, key, record, keys_only);
        self.entries += 1;
    }

    fn prefix(&mut self, prefix: &Bytes) {
        push_separator(&mut self.prefixes);
        write_prefix(&mut self.prefixes, prefix);
        self.entries += 1;
    }

    pub(super) fn finish(self, with_prefixes: bool) -> Vec<u8> {
        let mut json = self.items;
        json.push(b']');
        if with_prefixes {
            json.extend(self.prefixes);
            json.push(b']');
        }
        json
    }
}

/// Writes a common prefix as JSON.
pub(crate) fn write_prefix(out: &mut Vec<u8>, prefix: &Bytes) {
    serde_json::to_writer(out, &Entry::of_prefix(prefix)).expect("writing to memory cannot fail");
}

pub(crate) fn append(list: &mut Vec<u8>, entry: &impl Serialize) {
    push_separator(list);
    serde_json::to_writer(list, entry)
        .expect("writing to memory cannot fail, and map keys are strings");
}

fn push_separator(list: &mut Vec<u8>) {
    if list.last() != Some(&b'[') {
        list.push(b',');
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::ops::Bound;
    use std::time::Duration;

    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;
    use crate::http::HttpOptions;
    use crate::http::admission::Admission;
    use crate::metrics::Metrics;
    use crate::types::{Lease, LeaseId, Revision};
    use conure_node::actors::messages::{ChangeId, History, LeaseKeys, Leases, NotKept, Scan};

    /// A view backed by a map.
    pub(crate) struct MapView(pub BTreeMap<Bytes, Record>);

    impl View for MapView {
        fn revision(&self) -> Revision {
            1
        }

        fn get(&self, key: &Key) -> Result<Option<Record>, RequestError> {
            Ok(self.0.get(key.as_bytes()).cloned())
        }

        fn scan(&self, range: &KeyRange, reverse: bool, _: bool) -> Scan<'_> {
            let end = range.end.clone().map_or(Bound::Unbounded, Bound::Excluded);
            let found = self.0.range((Bound::Included(range.start.clone()), end));
            let found = found.map(|(key, record)| {
                let key = Key::new(key.clone()).expect("the map holds keys");
                Ok((key, record.clone()))
            });
            if reverse { Box::new(found.rev()) } else { Box::new(found) }
        }

        fn uncached(&self) -> Arc<dyn View> {
            Arc::new(MapView(self.0.clone()))
        }

        fn before(&self, _: ChangeId) -> Result<Arc<dyn View>, NotKept> {
            Err(NotKept::Trimmed { oldest: 1 })
        }

        fn oldest_revision(&self) -> Revision {
            1
        }

        fn history(&self, _: &Key) -> Result<Box<dyn History>, RequestError> {
            Err(RequestError::NotReady { reason: "these keys have no history".into() })
        }

        fn lease(&self, _: LeaseId) -> Result<Option<Lease>, RequestError> {
            Ok(None)
        }

        fn leases(&self, _: Option<LeaseId>) -> Leases {
            Box::new(std::iter::empty())
        }

        fn lease_keys(&self, _: LeaseId, _: Option<&Key>) -> LeaseKeys {
            Box::new(std::iter::empty())
        }
    }

    /// Generates short keys from a small alphabet, so that they share prefixes. It includes 0xff, the edge case for
    /// range ends.
    fn key() -> impl Strategy<Value = Bytes> {
        let byte = prop::sample::select(vec![b'/', b'a', 0xfe, 0xff]);
        prop::collection::vec(byte, 1..6).prop_map(Bytes::from)
    }

    /// Returns an entry's key, tagged with its encoding: the text `////` is also the base64 of `ff ff ff`.
    fn tagged_key(entry: &Value, field: &str) -> String {
        match entry.get(field) {
            Some(text) => format!("text {text}"),
            None => format!("base64 {}", entry[format!("{field}_base64")]),
        }
    }

    /// Collects the entries of all pages of a scan. Common prefixes are marked with `+`.
    async fn collect_pages(view: MapView, mut plan: ScanPlan, limit: usize) -> Vec<String> {
        let metrics = Arc::new(Metrics::new("test"));
        let admission = Admission::without_node(&HttpOptions::default(), metrics);
        let deadline = Instant::now() + Duration::from_mins(1);
        let reads = Reads::for_test(Duration::from_mins(1), None);
        let view: Arc<dyn View> = Arc::new(view);
        let mut entries = Vec::new();
        loop {
            let mut hold = admission.hold();
            let page = build(&reads, &view, plan, limit, deadline, &mut hold).await.ok().unwrap();
            let page_json = String::from_utf8(page.json).unwrap() + "}";
            let json: Value = serde_json::from_str(&page_json).unwrap();
            let items = json["items"].as_array().unwrap();
            let empty = Vec::new();
            let prefixes = json["common_prefixes"].as_array().unwrap_or(&empty);
            assert!(items.len() + prefixes.len() <= limit);
            entries.extend(items.iter().map(|item| tagged_key(item, "key")));
            entries
                .extend(prefixes.iter().map(|prefix| format!("+{}", tagged_key(prefix, "prefix"))));
            match page.next {
                Some(remaining) => plan = remaining,
                None => return entries,
            }
            assert!(items.len() + prefixes.len() > 0, "only the last page may be empty");
        }
    }

    proptest! {
        #[test]
        fn pages_of_any_size_cover_the_range_exactly(
            keys in prop::collection::btree_set(key(), 0..40),
            prefix in prop::option::of(key()),
            start in prop::option::of(key()),
            end in prop::option::of(key()),
            delimiter in prop::option::of(key().prop_map(|key| key.slice(..1))),
            reverse in any::<bool>(),
            limit in 1..8_usize,
        ) {
            let prefix = prefix.unwrap_or_default();
            let between = KeyRange { start: start.unwrap_or_default(), end };
            let range = KeyRange::prefix(prefix.clone()).intersect(&between);
            let record = Record { create_revision: 1, mod_revision: 1, version: 1, ..Record::default() };
            let view = MapView(keys.iter().map(|key| (key.clone(), record.clone())).collect());

            // The model: every key in the range, grouped by common prefix.
            let mut items = BTreeSet::new();
            let mut common_prefixes = BTreeSet::new();
            for key in keys.iter().filter(|key| key.starts_with(&prefix) && between.contains(key)) {
                let tail = &key[prefix.len()..];
                let at = delimiter.as_ref().and_then(|d| tail.iter().position(|byte| *byte == d[0]));
                match at {
                    Some(at) => common_prefixes.insert(key.slice(..=prefix.len() + at)),
                    None => items.insert(key.clone()),
                };
            }
            let plan = ScanPlan { substring: None, range, reverse, keys_only: true, usage: false, delimiter, prefix_len: prefix.len() };
            let rt = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let entries = rt.block_on(collect_pages(view, plan, limit));

            let encode = |bytes: &Bytes| {
                let key = Key::new(bytes.clone()).unwrap();
                let item = serde_json::to_value(item::record_entry(&key, &record, true)).unwrap();
                tagged_key(&item, "key")
            };
            let expected: BTreeSet<String> = items
                .iter()
                .map(encode)
                .chain(common_prefixes.iter().map(|prefix| format!("+{}", encode(prefix))))
                .collect();
            prop_assert_eq!(entries.len(), expected.len(), "duplicate or missing entries: {:?}", entries);
            prop_assert_eq!(entries.into_iter().collect::<BTreeSet<_>>(), expected);
        }
    }
}
