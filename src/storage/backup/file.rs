//! The backup file: the chunks of a snapshot, each framed with its length and its own checksum.
//!
//! ```text
//! header   64 bytes: identifies the cluster and the state, with a checksum
//! frame    length u32 · checksum u32 · chunk
//!    ⋮     numbered from 0, without gaps; the last frame holds the trailer, and nothing follows it
//! ```
//!
//! A frame's checksum is the CRC-32 of its number (a u64, which is not stored) and its chunk. The trailer is the last
//! chunk of a snapshot.
//!
//! A reader can therefore verify the data as it goes, report the offset of any corruption, and distinguish a truncated
//! backup from a complete one: the trailer holds the record count and a checksum of all chunks. Nothing is read
//! twice and only one chunk is in memory, so a backup can be read from a pipe.
//!
//! A node with a key encrypts this stream (`encryption::stream`).

use std::io::{self, Read};

use bytes::{Buf, BufMut, Bytes};

use super::{Export, ImportError, StreamValidator, TRAILER};
use crate::codec::MAX_ENCODED_BYTES;
use crate::storage::TreeId;
use crate::storage::bolt;
use crate::storage::encryption::stream;
use crate::storage::error::StorageError;
use crate::storage::kv::KvSnapshot;
use crate::storage::kv::layout::KvMetadata;
use crate::storage::migrate::formats::Formats;
use crate::storage::store::root::TREES;
use crate::types::{ClusterId, LogId, Revision};

const MAGIC: [u8; 8] = *b"CONUREBK";

const HEADER_BYTES: usize = 64;
const FRAME_HEADER_BYTES: usize = 4 + 4;

/// Maximum size of a chunk: that of a message between nodes, since chunks are also sent as messages.
const MAX_CHUNK_BYTES: usize = MAX_ENCODED_BYTES;

/// The number of leading bytes that the error message shows if a file is not a backup.
const PREVIEW_BYTES: usize = 8;

/// The header of a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupHeader {
    /// The cluster that was backed up.
    pub cluster_id: ClusterId,
    pub revision: Revision,
    /// The last log entry applied to the state.
    pub applied: LogId,
    /// The time of the backup, by the clock of the node that served it.
    pub taken_at_ms: u64,
}

/// An error while reading a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("cannot read the backup at byte {offset}: {source}")]
    Read { offset: u64, source: io::Error },
    #[error(
        "the file is an etcd snapshot, not a ConureDB backup; import it with `conure-db restore --from-etcd`"
    )]
    OfEtcd,
    #[error("not a ConureDB backup: the file begins with {found}")]
    Foreign { found: String },
    #[error(
        "unsupported backup format version {found}; this release reads versions {} to {}", Formats::OLDEST.backup, Formats::NEWEST.backup
    )]
    Version { found: u8 },
    #[error("backup is corrupt at byte {offset}: {what}; use another copy")]
    Damaged { offset: u64, what: String },
    #[error("backup is truncated at byte {offset}; copy it again or take a new one")]
    Truncated { offset: u64 },
    #[error("unexpected data after the end of the backup, at byte {offset}")]
    Trailing { offset: u64 },
    /// The backup is intact, but writing the restored store failed.
    #[error(transparent)]
    Storage(StorageError),
}

impl BackupHeader {
    /// Encodes the header. See "backup" in docs/FORMAT.md for the fields.
    fn encode(&self, version: u8) -> [u8; HEADER_BYTES] {
        let mut header = [0; HEADER_BYTES];
        let mut out = &mut header[..];
        out.put_slice(&MAGIC);
        out.put_u32_le(u32::from(version));
        out.put_u128_le(self.cluster_id.0);
        out.put_u64_le(self.revision);
        out.put_u64_le(self.applied.term);
        out.put_u64_le(self.applied.index);
        out.put_u64_le(self.taken_at_ms);
        let crc = crc32fast::hash(&header[..HEADER_BYTES - 4]);
        header[HEADER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
        header
    }

    fn decode(header: &[u8; HEADER_BYTES]) -> Result<BackupHeader, BackupError> {
        let corrupt = |what: &str| BackupError::Damaged { offset: 0, what: what.to_owned() };
        if header[..8] != MAGIC {
            return Err(wrong_format_error(header));
        }
        let (checksummed, mut crc) = header.split_at(HEADER_BYTES - 4);
        // Check the version first: another version may store its checksum elsewhere.
        if !(Formats::OLDEST.backup..=Formats::NEWEST.backup).contains(&header[8]) {
            return Err(BackupError::Version { found: header[8] });
        }
        if crc32fast::hash(checksummed) != crc.get_u32_le() {
            return Err(corrupt("header checksum mismatch"));
        }
        let mut fields = &checksummed[12..];
        Ok(BackupHeader {
            cluster_id: ClusterId(fields.get_u128_le()),
            revision: fields.get_u64_le(),
            applied: LogId { term: fields.get_u64_le(), index: fields.get_u64_le() },
            taken_at_ms: fields.get_u64_le(),
        })
    }
}

/// Returns whether the input starts with the magic number of a backup.
pub(super) fn is_backup(input: impl Read) -> io::Result<bool> {
    let mut magic = Vec::new();
    input.take(MAGIC.len() as u64).read_to_end(&mut magic)?;
    Ok(magic == MAGIC || magic == stream::MAGIC)
}

fn wrong_format_error(bytes: &[u8]) -> BackupError {
    if bolt::has_magic(bytes) {
        return BackupError::OfEtcd;
    }
    let preview = &bytes[..bytes.len().min(PREVIEW_BYTES)];
    BackupError::Foreign { found: format!("\"{}\"", preview.escape_ascii()) }
}

fn checksum(number: u64, chunk: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&number.to_le_bytes());
    crc.update(chunk);
    crc.finalize()
}

/// Produces a backup of a pinned state incrementally.
pub struct Backup {
    backup_header: BackupHeader,
    export: Export,
    encoded_header: Option<Bytes>,
    /// The snapshot chunk whose frame header was just returned.
    chunk: Option<Bytes>,
    next_frame_number: u64,
}

impl Backup {
    /// Starts a backup of this state. Returns `None` if the state has not applied any log entry.
    pub fn new(state: KvSnapshot, cluster_id: ClusterId, taken_at_ms: u64) -> Option<Backup> {
        let (applied, revision) = (state.applied()?, state.revision());
        let backup_header = BackupHeader { cluster_id, revision, applied, taken_at_ms };
        let header =
            Some(Bytes::copy_from_slice(&backup_header.encode(Formats::at(state.level()).backup)));
        Some(Backup {
            backup_header,
            export: Export::new(state),
            encoded_header: header,
            chunk: None,
            next_frame_number: 0,
        })
    }

    /// Returns the header of the backup.
    pub fn header(&self) -> &BackupHeader {
        &self.backup_header
    }

    /// Returns the next part of the file (its header, a frame header or a snapshot chunk), or `None` at the end. A part
    /// is never empty.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, StorageError> {
        if let Some(pending) = self.encoded_header.take().or_else(|| self.chunk.take()) {
            return Ok(Some(pending));
        }
        let Some(chunk) = self.export.next_chunk()? else { return Ok(None) };
        let mut frame = Vec::with_capacity(FRAME_HEADER_BYTES);
        frame.put_u32_le(chunk.len() as u32);
        frame.put_u32_le(checksum(self.next_frame_number, &chunk));
        self.chunk = Some(chunk.into());
        self.next_frame_number += 1;
        Ok(Some(frame.into()))
    }
}

/// Reads a backup and verifies everything that it reads.
pub struct BackupReader<R> {
    input: R,
    backup_header: BackupHeader,
    /// Bytes read so far.
    offset: u64,
    next_frame_number: u64,
    has_read_last: bool,
}

impl<R: Read> BackupReader<R> {
    /// Reads the header.
    pub fn open(mut input: R) -> Result<BackupReader<R>, BackupError> {
        let mut header = Vec::with_capacity(HEADER_BYTES);
        read_up_to(&mut input, HEADER_BYTES, &mut header, 0)?;
        let Some(header_bytes) = header.first_chunk() else {
            return match header.starts_with(&MAGIC) || MAGIC.starts_with(&header) {
                true => Err(BackupError::Truncated { offset: header.len() as u64 }),
                false => Err(wrong_format_error(&header)),
            };
        };
        let backup_header = BackupHeader::decode(header_bytes)?;
        let offset = HEADER_BYTES as u64;
        Ok(BackupReader {
            input,
            backup_header,
            offset,
            next_frame_number: 0,
            has_read_last: false,
        })
    }

    /// Returns the header of the backup.
    pub fn header(&self) -> &BackupHeader {
        &self.backup_header
    }

    /// Returns the next chunk, or `None` after the last one. Trailing data is an error.
    fn next_chunk(&mut self) -> Result<Option<Bytes>, BackupError> {
        let mut frame = Vec::with_capacity(FRAME_HEADER_BYTES);
        let frame_offset = self.offset;
        self.read_up_to(FRAME_HEADER_BYTES, &mut frame)?;
        if self.has_read_last {
            return match frame.is_empty() {
                true => Ok(None),
                false => Err(BackupError::Trailing { offset: frame_offset }),
            };
        }
        let Some(mut frame_header) =
            frame.first_chunk::<FRAME_HEADER_BYTES>().map(|frame_header| &frame_header[..])
        else {
            return Err(BackupError::Truncated { offset: self.offset });
        };
        let (len, crc) = (frame_header.get_u32_le() as usize, frame_header.get_u32_le());
        if len == 0 || len > MAX_CHUNK_BYTES {
            let what = format!("invalid chunk length {len} (must be 1 to {MAX_CHUNK_BYTES} bytes)");
            return Err(BackupError::Damaged { offset: frame_offset, what });
        }
        // Grow the buffer as data arrives: the length has not been verified yet.
        let mut chunk = Vec::new();
        self.read_up_to(len, &mut chunk)?;
        if chunk.len() < len {
            return Err(BackupError::Truncated { offset: self.offset });
        }
        if checksum(self.next_frame_number, &chunk) != crc {
            let what = format!("checksum mismatch in a chunk of {len} bytes");
            return Err(BackupError::Damaged { offset: frame_offset, what });
        }
        self.next_frame_number += 1;
        self.has_read_last = chunk[0] == TRAILER;
        Ok(Some(chunk.into()))
    }

    /// Reads `len` bytes, or fewer if the input ends.
    fn read_up_to(&mut self, len: usize, buffer: &mut Vec<u8>) -> Result<(), BackupError> {
        self.offset += read_up_to(&mut self.input, len, buffer, self.offset)?;
        Ok(())
    }

    /// Passes each chunk with its number to `on_chunk`, and checks that the trailer matches the header.
    pub(crate) fn for_each_chunk(
        &mut self,
        mut on_chunk: impl FnMut(u64, Bytes) -> Result<(), ImportError>,
    ) -> Result<(), BackupError> {
        loop {
            let (frame_offset, number) = (self.offset, self.next_frame_number);
            let Some(chunk) = self.next_chunk()? else { return Ok(()) };
            if self.has_read_last {
                self.check_trailer(&chunk, frame_offset)?;
            }
            on_chunk(number, chunk).map_err(|error| match error {
                ImportError::Storage(error) => BackupError::Storage(error),
                error => BackupError::Damaged { offset: frame_offset, what: error.to_string() },
            })?;
        }
    }

    /// Checks that the metadata in the trailer matches the header.
    fn check_trailer(&self, trailer: &[u8], offset: u64) -> Result<(), BackupError> {
        let metadata = trailer.get(1 + 8..).and_then(|metadata| metadata.first_chunk());
        let metadata = metadata.map(KvMetadata::decode);
        let BackupHeader { revision, applied, .. } = self.backup_header;
        match metadata.is_some_and(|it| it.revision == revision && it.applied == Some(applied)) {
            true => Ok(()),
            false => {
                let what = "the metadata in the trailer does not match the header".to_owned();
                Err(BackupError::Damaged { offset, what })
            }
        }
    }
}

fn read_up_to(
    input: &mut impl Read,
    len: usize,
    buffer: &mut Vec<u8>,
    offset: u64,
) -> Result<u64, BackupError> {
    let read = input.by_ref().take(len as u64).read_to_end(buffer);
    let offset = offset + buffer.len() as u64;
    // A decrypting reader reports its own findings.
    let read_error = |error: io::Error| {
        error.downcast().unwrap_or_else(|source| BackupError::Read { offset, source })
    };
    read.map(|len| len as u64).map_err(read_error)
}

/// A summary of a backup that was read to its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contents {
    /// The header of the backup.
    pub about: BackupHeader,
    /// The size of the file.
    pub bytes: u64,
    /// The number of chunks.
    pub pieces: u64,
    /// Number of entries in each tree, indexed by tree number.
    pub trees: [u64; TREES],
}

impl Contents {
    /// Returns the total number of entries in all trees.
    pub fn records(&self) -> u64 {
        self.trees.iter().sum()
    }

    /// Returns the number of entries in a tree.
    pub fn entries(&self, tree: TreeId) -> u64 {
        self.trees[tree.index()]
    }
}

/// Reads and verifies a whole backup.
pub fn verify(input: impl Read) -> Result<Contents, BackupError> {
    let mut reader = BackupReader::open(input)?;
    let (mut validator, mut trees) = (StreamValidator::default(), [0; TREES]);
    reader.for_each_chunk(|_, chunk| {
        validator.accept(&chunk, |record| {
            trees[record.tree.index()] += 1;
            Ok(())
        })
    })?;
    let BackupReader { backup_header: about, offset: bytes, next_frame_number: pieces, .. } =
        reader;
    Ok(Contents { about, bytes, pieces, trees })
}
