//! The snapshot stream: serializes a whole state as a sequence of chunks, for transfer to another node.
//!
//! ```text
//! chunk 0        "CONURESN" · version u8
//! chunk 1 … n-1  records, each: tree u8 · key length u16 · head length u8 · value length u32 · key · value
//! chunk n        number of records u64 · metadata (64 bytes) · CRC-32 of all preceding bytes of the stream
//! ```
//!
//! All integers are little-endian. The head is the prefix of a value that stays in the B-tree leaf when the value is
//! too large for a leaf; its length is 0 if the whole value is inline. A chunk holds whole records: about `CHUNK_BYTES`
//! of them, or one larger record. Every chunk starts with a byte, not shown above, that gives its kind (0, 1 or 2).
//!
//! Between nodes, each chunk is a message. Stored in a file, the same chunks are a backup:
//!
//! ```text
//! import         builds a store from chunks
//! resume         continues an interrupted stream
//! file           the backup file: chunks, each with its length and checksum
//! restore        builds the data directory of a new cluster from a backup file
//! replay         applies log entries to an imported snapshot
//! revisions      chooses the first revision of a restored store
//! etcd           builds a data directory from an etcd snapshot
//! staging        the file of a store under construction
//! ```

pub mod etcd;
pub mod file;
mod import;
pub mod replay;
pub mod restore;
mod resume;
mod revisions;
mod staging;
#[cfg(test)]
mod tests;

use std::ops::ControlFlow;

use bytes::{Buf, BufMut};

pub use self::import::Import;
pub use self::resume::StreamPosition;
pub(super) use self::staging::remove_temp_files;
use super::error::StorageError;
use super::kv::KvSnapshot;
use super::{METADATA_BYTES, Metadata, TreeId};
use crate::storage::engine::{EntryRef, Range, Snapshot};
use crate::storage::migrate::formats::Formats;

/// Approximate size of a chunk.
const CHUNK_BYTES: usize = 256 * 1024;

/// The typical length of a record beyond the client's key and value.
const ENTRY_OVERHEAD_BYTES: u64 = 32;

const MAGIC: [u8; 8] = *b"CONURESN";

const HEADER: u8 = 0;
const RECORDS: u8 = 1;
const TRAILER: u8 = 2;

/// Size of a record's header, which precedes its key.
const RECORD_HEADER_BYTES: usize = 1 + 2 + 1 + 4;
/// Size of the last chunk, excluding its kind byte.
const TRAILER_BYTES: usize = 8 + METADATA_BYTES + 4;

/// An error while importing a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error("snapshot chunk out of order: expected chunk {expected}, received chunk {found}")]
    OutOfOrder { expected: u64, found: u64 },
    #[error("snapshot chunk {sequence} is corrupt: {what}")]
    Damaged { sequence: u64, what: &'static str },
    #[error(
        "unsupported snapshot format version {found}; this release reads versions {} to {}", Formats::OLDEST.stream, Formats::NEWEST.stream
    )]
    Version { found: u8 },
    #[error("the snapshot is incomplete: its last chunk is missing")]
    Unfinished,
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl ImportError {
    /// Returns whether the error is caused by a full disk.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, ImportError::Storage(error) if error.is_disk_full())
    }
}

/// Serializes a pinned state chunk by chunk.
pub struct Export {
    state: KvSnapshot,
    /// The trees that have not been started yet. `range` is the position in the current one.
    trees: Box<dyn Iterator<Item = TreeId> + Send>,
    range: Option<(TreeId, Range<Snapshot>)>,
    records: u64,
    crc: crc32fast::Hasher,
    next_kind: u8,
    chunk_bytes: usize,
    /// The number of records for the last chunk, if this export has not counted all of them itself.
    total_records: Option<u64>,
}

impl Export {
    pub fn new(state: KvSnapshot) -> Export {
        let trees = Box::new(TreeId::all());
        let crc = crc32fast::Hasher::new();
        Export {
            state: state.uncached(),
            trees,
            range: None,
            records: 0,
            crc,
            next_kind: HEADER,
            chunk_bytes: CHUNK_BYTES,
            total_records: None,
        }
    }

    /// Estimates the length of the stream of `state`, for showing progress. Returns `u64::MAX` if that is unknown.
    pub fn expected_bytes(state: &KvSnapshot) -> u64 {
        let size = state.data_size().ok().flatten();
        size.map_or(u64::MAX, |size| size.stored_bytes + state.entry_count() * ENTRY_OVERHEAD_BYTES)
    }

    /// Returns the next chunk, or `None` after the last.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, StorageError> {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES + 4096);
        match self.next_kind {
            HEADER => {
                chunk.put_u8(HEADER);
                chunk.put_slice(&MAGIC);
                chunk.put_u8(Formats::at(self.state.level()).stream);
                self.next_kind = RECORDS;
            }
            RECORDS => {
                chunk.put_u8(RECORDS);
                if !self.fill(&mut chunk)? {
                    self.next_kind = TRAILER;
                }
            }
            TRAILER => {
                chunk.put_u8(TRAILER);
                chunk.put_u64_le(self.total_records.unwrap_or(self.records));
                chunk.put_slice(self.state.metadata());
                self.crc.update(&chunk[..]);
                chunk.put_u32_le(self.crc.clone().finalize());
                self.next_kind = TRAILER + 1;
                return Ok(Some(chunk));
            }
            _ => return Ok(None),
        }
        self.crc.update(&chunk);
        Ok(Some(chunk))
    }

    /// Fills a chunk with records. Returns whether more records may follow.
    fn fill(&mut self, chunk: &mut Vec<u8>) -> Result<bool, StorageError> {
        loop {
            let Some((tree, range)) = &mut self.range else {
                let Some(tree) = self.trees.next() else { return Ok(false) };
                self.range = Some((tree, self.state.entries(tree)));
                continue;
            };
            let (records, chunk_bytes) = (&mut self.records, self.chunk_bytes);
            let full = range.visit(|entry| {
                *records += 1;
                match put_record(chunk, *tree, &entry) {
                    Ok(()) if chunk.len() < chunk_bytes => ControlFlow::Continue(()),
                    written => ControlFlow::Break(written),
                }
            })?;
            match full {
                Some(written) => return written.map(|()| true),
                None => self.range = None,
            }
        }
    }
}

fn put_record(chunk: &mut Vec<u8>, tree: TreeId, entry: &EntryRef<'_>) -> Result<(), StorageError> {
    let head = entry.head();
    let is_inline = head.len() == entry.value_len();
    chunk.put_u8(tree.index() as u8);
    chunk.put_u16_le(entry.key.len() as u16);
    chunk.put_u8(if is_inline { 0 } else { head.len() as u8 });
    chunk.put_u32_le(entry.value_len() as u32);
    chunk.put_slice(entry.key);
    chunk.put_slice(head);
    if !is_inline {
        chunk.put_slice(&entry.value()?.body);
    }
    Ok(())
}

/// A record of a chunk, with its value split as it is stored.
struct Record<'p> {
    tree: TreeId,
    key: &'p [u8],
    head: &'p [u8],
    body: &'p [u8],
}

/// Validates a stream: chunks must be in order, hold whole records, and match the checksum in the last one.
#[derive(Default)]
pub struct StreamValidator {
    version: u8,
    sequence: u64,
    records: u64,
    crc: crc32fast::Hasher,
    /// The metadata from the last chunk, once it has arrived.
    metadata: Option<Metadata>,
}

impl StreamValidator {
    /// Validates the next chunk, and returns whether it completes the stream.
    pub fn check(&mut self, chunk: &[u8]) -> Result<bool, ImportError> {
        self.accept(chunk, |_| Ok(())).map(|()| self.metadata.is_some())
    }

    /// Validates the next chunk and passes its records to `on_record`.
    fn accept(
        &mut self,
        chunk: &[u8],
        on_record: impl FnMut(Record<'_>) -> Result<(), StorageError>,
    ) -> Result<(), ImportError> {
        let sequence = self.sequence;
        let corrupt = |what| ImportError::Damaged { sequence, what };
        let Some((&kind, body)) = chunk.split_first().filter(|_| self.metadata.is_none()) else {
            return Err(corrupt("the chunk is empty, or follows the last chunk"));
        };
        match kind {
            HEADER if sequence == 0 => self.version = check_header(body)?,
            RECORDS if sequence > 0 => self.records += read_records(body, sequence, on_record)?,
            TRAILER if sequence > 0 => self.metadata = Some(self.read_trailer(chunk)?),
            _ => return Err(corrupt("unexpected chunk kind")),
        }
        self.crc.update(chunk);
        self.sequence += 1;
        Ok(())
    }

    fn read_trailer(&mut self, chunk: &[u8]) -> Result<Metadata, ImportError> {
        let corrupt = |what| ImportError::Damaged { sequence: self.sequence, what };
        let mut rest = &chunk[1..];
        if rest.len() != TRAILER_BYTES || rest.get_u64_le() != self.records {
            return Err(corrupt("the record count does not match the records received"));
        }
        let mut metadata = [0; METADATA_BYTES];
        rest.copy_to_slice(&mut metadata);
        let mut crc = self.crc.clone();
        crc.update(&chunk[..chunk.len() - 4]);
        match rest.get_u32_le() == crc.finalize() {
            true => Ok(metadata),
            false => Err(corrupt("the checksum of the snapshot does not match")),
        }
    }
}

/// Returns the version of the stream.
fn check_header(body: &[u8]) -> Result<u8, ImportError> {
    match body.strip_prefix(&MAGIC) {
        Some(&[version])
            if (Formats::OLDEST.stream..=Formats::NEWEST.stream).contains(&version) =>
        {
            Ok(version)
        }
        Some([found]) => Err(ImportError::Version { found: *found }),
        _ => Err(ImportError::Damaged { sequence: 0, what: "invalid snapshot header" }),
    }
}

/// Passes the records of a chunk to `on_record`, and returns their number.
fn read_records(
    mut rest: &[u8],
    sequence: u64,
    mut on_record: impl FnMut(Record<'_>) -> Result<(), StorageError>,
) -> Result<u64, ImportError> {
    let corrupt = |what| ImportError::Damaged { sequence, what };
    let mut count = 0;
    while !rest.is_empty() {
        if rest.len() < RECORD_HEADER_BYTES {
            return Err(corrupt("a record is truncated"));
        }
        let tree = usize::from(rest.get_u8());
        let tree = TreeId::all().nth(tree).ok_or(corrupt("a record belongs to an unknown tree"))?;
        let key_len = usize::from(rest.get_u16_le());
        let (head_len, value_len) = (usize::from(rest.get_u8()), rest.get_u32_le() as usize);
        if rest.len() < key_len + value_len || value_len < head_len {
            return Err(corrupt("a record is truncated"));
        }
        let (key, after) = rest.split_at(key_len);
        let (value, after) = after.split_at(value_len);
        let (head, body) = value.split_at(head_len);
        on_record(Record { tree, key, head, body })?;
        rest = after;
        count += 1;
    }
    Ok(count)
}
