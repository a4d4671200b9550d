//! Streams a pinned state as the bbolt file that etcd would have for it.
//!
//! ```text
//! page 0, 1      meta pages, both for the same trees
//! page 2         an empty free list
//! page 3 …       the tree of each bucket, children first
//! last page      the root tree, which lists the buckets
//! ```
//!
//! The meta pages come first but refer to the last page, and the receiver needs the length of the file in advance. The
//! trees are therefore built twice from the same state: once to count their pages and once to write them
//! (`TreeBuilder`). Memory holds one page and the buffer with which the records are sorted (`order`).
//!
//! To etcd, the store appears compacted at the revision of the state: each key has only its current version.

mod order;
#[cfg(test)]
mod tests;
mod tree;

use std::slice;
use std::sync::Arc;

use bytes::Bytes;
use zerocopy::IntoBytes;

use self::order::{ChangeOrder, OrderedRecord};
use self::tree::{Pages, Tree};
use super::KeyValue;
use super::page::{Bucket, FREE_LIST, IS_BUCKET, MAGIC, META, Meta, VERSION};
use crate::codec;
use crate::storage::bolt;
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::kv::by_change::MeasuredRecord;
use crate::storage::kv::layout::{self, Due};
use crate::storage::kv::{DEADLINES, KvSnapshot};
use crate::types::{Lease, LogId};

pub const PAGE_BYTES: usize = 4096;

/// Approximate size of a chunk of output.
const CHUNK_BYTES: usize = 256 * 1024;

const FREE_LIST_PAGE: u64 = 2;

/// The contents of a bucket.
#[derive(Clone, Copy)]
enum BucketContents {
    Empty,
    Records,
    Leases,
    /// The applied log position and the compacted revision.
    Metadata,
    Extension,
    /// The deadlines of keys without a lease.
    Deadlines,
}

/// All buckets, sorted by name.
const BUCKETS: [(&str, BucketContents); 12] = [
    ("alarm", BucketContents::Empty),
    ("auth", BucketContents::Empty),
    ("authRoles", BucketContents::Empty),
    ("authUsers", BucketContents::Empty),
    ("cluster", BucketContents::Empty),
    (bolt::EXTENSION_BUCKET, BucketContents::Extension),
    (bolt::DEADLINES_BUCKET, BucketContents::Deadlines),
    ("key", BucketContents::Records),
    ("lease", BucketContents::Leases),
    ("members", BucketContents::Empty),
    ("members_removed", BucketContents::Empty),
    ("meta", BucketContents::Metadata),
];

/// A bbolt file that is produced chunk by chunk.
pub struct File {
    builder: TreeBuilder,
    pages: u64,
    next: Part,
}

/// The part of the file to produce next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Header,
    Trees,
    Done,
}

impl File {
    /// Counts the pages without a temporary file. The time grows with the square of the number of keys.
    /// `progress` receives the number of keys that were sorted, and their total.
    pub fn sorted_in_rounds(
        state: &KvSnapshot,
        progress: &dyn Fn(u64, u64),
    ) -> Result<File, StorageError> {
        let (state, total) = (state.uncached(), state.records_and_tombstones());
        File::count(ChangeOrder::in_rounds(&state), state, &|done| progress(done.min(total), total))
    }

    /// Sorts the keys in a temporary file on `disk` and counts the pages, which takes about as long as reading all keys. `progress`
    /// receives the number of keys that were read, and their total.
    pub fn sorted_on(
        state: &KvSnapshot,
        disk: Arc<dyn Disk>,
        progress: &dyn Fn(u64, u64),
    ) -> Result<File, StorageError> {
        let state = state.uncached();
        File::count(ChangeOrder::on_disk(&state, disk, progress)?, state, &|_| {})
    }

    fn count(
        records: ChangeOrder,
        state: KvSnapshot,
        progress: &dyn Fn(u64),
    ) -> Result<File, StorageError> {
        let (mut counting, mut entries) = (TreeBuilder::new(state, records, None), 0);
        while counting.step()? {
            entries += 1;
            progress(entries);
        }
        let TreeBuilder { state, mut records, pages, .. } = counting;
        records.rewind(&state)?;
        let builder = TreeBuilder::new(state, records, Some(Vec::new()));
        Ok(File { builder, pages: pages.next, next: Part::Header })
    }

    pub fn len_bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }

    /// Returns the next chunk, which consists of whole pages, or `None` at the end.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, StorageError> {
        match self.next {
            Part::Header => {
                self.next = Part::Trees;
                Ok(Some(header_pages(self.pages)))
            }
            Part::Trees => self.next_tree_pages().map(Some),
            Part::Done => Ok(None),
        }
    }

    fn next_tree_pages(&mut self) -> Result<Vec<u8>, StorageError> {
        while self.builder.pages.buffered_bytes() < CHUNK_BYTES {
            if self.builder.step()? {
                continue;
            }
            if self.builder.pages.next != self.pages {
                let what = "the etcd snapshot has a different length than was computed";
                return Err(StorageError::BadValue { what });
            }
            self.next = Part::Done;
            break;
        }
        Ok(self.builder.pages.take())
    }
}

/// Builds the pages that precede the trees.
fn header_pages(page_count: u64) -> Vec<u8> {
    let mut pages = Pages::new(0, Some(Vec::new()));
    for transaction in 0..2_u64 {
        let mut meta = Meta {
            magic: MAGIC.into(),
            version: VERSION.into(),
            page_bytes: (PAGE_BYTES as u32).into(),
            flags: 0.into(),
            root: Bucket { root: (page_count - 1).into(), sequence: 0.into() },
            free_list: FREE_LIST_PAGE.into(),
            pages: page_count.into(),
            transaction: transaction.into(),
            checksum: 0.into(),
        };
        meta.checksum = meta.sum().into();
        pages.add(META, 0, size_of::<Meta>(), &[meta.as_bytes()]);
    }
    pages.add(FREE_LIST, 0, 0, &[]);
    pages.take()
}

/// Builds all trees, entry by entry.
struct TreeBuilder {
    state: KvSnapshot,
    records: ChangeOrder,
    pages: Pages,
    buckets: slice::Iter<'static, (&'static str, BucketContents)>,
    /// The bucket that is being filled.
    current: Option<(&'static str, Tree, Entries)>,
    /// The root tree, which lists the finished buckets.
    root: Tree,
}

enum Entries {
    Records,
    Deadlines(Box<dyn Iterator<Item = Result<Bytes, StorageError>> + Send>),
    Leases(Box<dyn Iterator<Item = Result<Lease, StorageError>> + Send>),
    Fixed(std::vec::IntoIter<(&'static str, Vec<u8>)>),
}

impl TreeBuilder {
    fn new(state: KvSnapshot, records: ChangeOrder, buffer: Option<Vec<u8>>) -> TreeBuilder {
        let pages = Pages::new(FREE_LIST_PAGE + 1, buffer);
        let (buckets, current, root) = (BUCKETS.iter(), None, Tree::default());
        TreeBuilder { state, records, pages, buckets, current, root }
    }

    /// Processes one entry. Returns whether there is more to do.
    fn step(&mut self) -> Result<bool, StorageError> {
        let Some((_, tree, entries)) = &mut self.current else {
            return self.open_next_bucket();
        };
        let is_writing = self.pages.is_writing();
        let pages = &mut self.pages;
        match entries {
            Entries::Records => {
                if let Some(OrderedRecord { measured, inline }) = self.records.next()? {
                    let MeasuredRecord { change, key, len_bytes } = measured;
                    let change_key = revision_key(change.revision, change.ordinal);
                    let value = tree.put(pages, 0, &change_key, len_bytes);
                    if is_writing {
                        let record = self.state.record_from(&key, inline)?;
                        let what = "a record is missing from its expected location";
                        let record = record.ok_or(StorageError::BadValue { what })?;
                        KeyValue::of(key.into_bytes(), record).write(value);
                    }
                    return Ok(true);
                }
            }
            Entries::Leases(leases) => {
                if let Some(lease) = leases.next().transpose()? {
                    let ttl = lease.ttl_ms.div_ceil(1_000) as i64;
                    let id = lease.id.number();
                    let message = bolt::Lease { id: id as i64, ttl }.write();
                    tree.put(pages, 0, &id.to_be_bytes(), message.len()).extend(message);
                    return Ok(true);
                }
            }
            Entries::Deadlines(deadlines) => {
                if let Some(key) = deadlines.next().transpose()? {
                    if matches!(layout::split_deadline(&key), Ok((_, Due::Record(_)))) {
                        tree.put(pages, 0, &key, 0);
                    }
                    return Ok(true);
                }
            }
            Entries::Fixed(fixed) => {
                if let Some((name, value)) = fixed.next() {
                    tree.put(pages, 0, name.as_bytes(), value.len()).extend(value);
                    return Ok(true);
                }
            }
        }
        self.finish_bucket();
        Ok(true)
    }

    /// Starts the next bucket, or finishes the file and returns `false`.
    fn open_next_bucket(&mut self) -> Result<bool, StorageError> {
        let Some((name, contents)) = self.buckets.next() else {
            std::mem::take(&mut self.root).finish(&mut self.pages);
            return Ok(false);
        };
        let entries = match contents {
            BucketContents::Empty => Entries::Fixed(Vec::new().into_iter()),
            BucketContents::Metadata => Entries::Fixed(meta_entries(&self.state).into_iter()),
            BucketContents::Extension => {
                Entries::Fixed(extension_entries(&self.state)?.into_iter())
            }
            BucketContents::Deadlines => {
                Entries::Deadlines(Box::new(self.state.entries(DEADLINES).keys()))
            }
            BucketContents::Leases => Entries::Leases(Box::new(self.state.leases(None))),
            BucketContents::Records => Entries::Records,
        };
        self.current = Some((name, Tree::default(), entries));
        Ok(true)
    }

    fn finish_bucket(&mut self) {
        let Some((name, tree, _)) = self.current.take() else { return };
        let bucket = Bucket { root: tree.finish(&mut self.pages).into(), sequence: 0.into() };
        let value = bucket.as_bytes();
        self.root
            .put(&mut self.pages, IS_BUCKET, name.as_bytes(), value.len())
            .extend_from_slice(value);
    }
}

/// Encodes a revision and sub-revision as etcd does in the bucket `key`.
fn revision_key(revision: u64, ordinal: u32) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &u64::from(ordinal).to_be_bytes()].concat()
}

/// Returns the metadata that etcd reads at startup: the last applied log entry and the compacted revision. etcd's next
/// write then gets the following revision, even if the most recently written key has been deleted.
fn meta_entries(state: &KvSnapshot) -> Vec<(&'static str, Vec<u8>)> {
    let LogId { term, index } = state.applied().unwrap_or(LogId { term: 0, index: 0 });
    let compacted = revision_key(state.revision(), 0);
    vec![
        ("consistent_index", index.to_be_bytes().to_vec()),
        ("finishedCompactRev", compacted.clone()),
        ("scheduledCompactRev", compacted),
        ("term", term.to_be_bytes().to_vec()),
    ]
}

fn extension_entries(state: &KvSnapshot) -> Result<Vec<(&'static str, Vec<u8>)>, StorageError> {
    let extension = bolt::Extension {
        revision: state.revision(),
        clock_ms: state.clock_ms(),
        clock_ahead_ms: state.clock_ahead_ms()?,
        access: (*state.access()?).clone(),
        quotas: state.quotas()?,
    };
    let failure = |_| StorageError::BadValue { what: "the users or the quotas cannot be encoded" };
    Ok(vec![
        (bolt::EXTENSION_KEY, codec::encode(&extension).map_err(failure)?),
        (bolt::QUOTAS_KEY, codec::encode(&extension.quotas).map_err(failure)?),
    ])
}
