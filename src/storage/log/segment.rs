//! Segment files: their names and headers.
//!
//! The log is a chain of files `log-<sequence>.seg` with consecutive sequence numbers, written as 16 hexadecimal
//! digits. Records fill one file after the other. Files ending in `.spare` hold no records and are preallocated for
//! future segments (`spares.rs`); `log.part` is a file that is still being prepared as a spare or a segment. A file
//! gets a segment's name only after its header is durable, so an invalid header is always corruption, never an
//! interrupted creation.
//!
//! A segment begins with a header of 4,096 bytes (little-endian):
//!
//! ```text
//!  offset  bytes  field
//!       0      8  magic          "CONURLOG"
//!       8      4  version        1
//!      12      4  crc            CRC-32 of the header with this field zero
//!      16      8  sequence       the one in the file's name
//!      24      8  nonce          the same in all segments of a log, chosen at random on creation
//!      32      8  first_lsn      number of the first record here; all before it are durable
//!      40      4  flags          bit 0: has purged, 1: has last, 2: has vote
//!      44      4  vote_len
//!      48     16  purged         term and index
//!      64     16  last           term and index
//!      80  1,024  vote
//!   1,104  2,992  zeros
//! ```
//!
//! `purged`, `last` and `vote` are the state of the log before the first record, so older segments can be removed
//! without losing that state.

use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;

use super::record::{ChecksumSeed, MAX_LSN_OR_INDEX};
use super::{LogError, LogState, Lsn, MAX_VOTE_BYTES};
use crate::storage::disk::{Disk, DiskFile};
use crate::storage::node_file::PARTIAL_SPARE;
use crate::types::LogId;

/// Bytes before the first record.
pub(super) const SEGMENT_HEADER_BYTES: usize = 4_096;

const MAGIC: &[u8; 8] = b"CONURLOG";
pub(in crate::storage) const VERSION: u32 = 1;
const VOTE_OFFSET: usize = 80;

/// An open segment.
pub(super) struct Segment {
    pub sequence: u32,
    pub file: Arc<dyn DiskFile>,
    /// Length of the file, which bounds its records.
    pub len_bytes: u64,
    pub seed: ChecksumSeed,
    pub first_lsn: Lsn,
    /// The location of the file, for messages.
    pub location: String,
}

/// The decoded header of a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub sequence: u32,
    pub nonce: u64,
    pub first_lsn: Lsn,
    /// The state of the log before `first_lsn`.
    pub state: LogState,
}

impl Segment {
    /// Opens an existing segment, and validates its header.
    pub(crate) fn open(
        disk: &dyn Disk,
        sequence: u32,
    ) -> Result<(Segment, SegmentHeader), LogError> {
        let (file, location) = Segment::open_file(disk, sequence)?;
        let io = |error| LogError::io("read", location.clone(), 0, error);
        let len_bytes = file.len().map_err(io)?;
        let mut bytes = vec![0; len_bytes.min(SEGMENT_HEADER_BYTES as u64) as usize];
        file.read_at(0, &mut bytes).map_err(io)?;
        let corrupt = |problem| LogError::Corrupt {
            segment: location.clone(),
            offset: 0,
            index: None,
            problem,
        };
        if let Some(found) = SegmentHeader::other_version(&bytes) {
            return Err(LogError::OtherVersion { segment: location, found, supported: VERSION });
        }
        let header = SegmentHeader::decode(&bytes).map_err(corrupt)?;
        if header.sequence != sequence {
            return Err(corrupt("the header belongs to another segment"));
        }
        Ok((Segment::new(file, location, len_bytes, &header), header))
    }

    /// Opens the file of an existing segment. Also returns its location, for messages.
    pub(crate) fn open_file(
        disk: &dyn Disk,
        sequence: u32,
    ) -> Result<(Arc<dyn DiskFile>, String), LogError> {
        let name = segment_name(sequence);
        let location = disk.locate(&name);
        match disk.open(&name) {
            Ok(file) => Ok((file, location)),
            Err(error) => Err(LogError::io("open", location, 0, error)),
        }
    }

    pub(crate) fn new(
        file: Arc<dyn DiskFile>,
        location: String,
        len_bytes: u64,
        header: &SegmentHeader,
    ) -> Segment {
        let SegmentHeader { sequence, nonce, first_lsn, .. } = *header;
        let seed = ChecksumSeed::new(nonce, sequence);
        Segment { sequence, file, len_bytes, seed, first_lsn, location }
    }

    pub(crate) fn corrupt(
        &self,
        offset: u64,
        index: Option<u64>,
        problem: &'static str,
    ) -> LogError {
        LogError::Corrupt { segment: self.location.clone(), offset, index, problem }
    }

    pub(crate) fn io(&self, action: &'static str, offset: u64, error: io::Error) -> LogError {
        LogError::io(action, self.location.clone(), offset, error)
    }
}

impl fmt::Debug for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let LogState { purged, last, vote } = &self.state;
        let vote_bytes = vote.as_deref().unwrap_or_default();
        assert!(vote_bytes.len() <= MAX_VOTE_BYTES, "the vote size was checked when it was staged");
        let flags = u32::from(purged.is_some())
            | u32::from(last.is_some()) << 1
            | u32::from(vote.is_some()) << 2;
        let mut bytes = Vec::with_capacity(SEGMENT_HEADER_BYTES);
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(&VERSION.to_le_bytes());
        bytes.extend_from_slice(&[0; 4]);
        for word in [u64::from(self.sequence), self.nonce, self.first_lsn.0] {
            bytes.extend_from_slice(&word.to_le_bytes());
        }
        bytes.extend_from_slice(&flags.to_le_bytes());
        bytes.extend_from_slice(&(vote_bytes.len() as u32).to_le_bytes());
        for id in [purged, last] {
            let LogId { term, index } = id.unwrap_or(LogId { term: 0, index: 0 });
            bytes.extend_from_slice(&term.to_le_bytes());
            bytes.extend_from_slice(&index.to_le_bytes());
        }
        bytes.extend_from_slice(vote_bytes);
        bytes.resize(SEGMENT_HEADER_BYTES, 0);
        let crc = crc32fast::hash(&bytes);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Returns the format version if the header is intact but has a different version.
    pub(crate) fn other_version(bytes: &[u8]) -> Option<u32> {
        let bytes = bytes.first_chunk::<SEGMENT_HEADER_BYTES>()?;
        let version = u32_at(bytes, 8);
        let is_intact = bytes[..8] == *MAGIC && u32_at(bytes, 12) == checksum(bytes);
        (is_intact && version != VERSION).then_some(version)
    }

    /// Decodes a header, or describes why it is invalid.
    pub(crate) fn decode(bytes: &[u8]) -> Result<SegmentHeader, &'static str> {
        let Some(bytes) = bytes.first_chunk::<SEGMENT_HEADER_BYTES>() else {
            return Err("the file is shorter than a segment header");
        };
        if bytes[..8] != *MAGIC {
            return Err("the segment header has an invalid magic number");
        }
        if u32_at(bytes, 12) != checksum(bytes) {
            return Err("checksum mismatch in the segment header");
        }
        if u32_at(bytes, 8) != VERSION {
            return Err("the segment has an unsupported format version");
        }
        let (flags, vote_bytes) = (u32_at(bytes, 40), u32_at(bytes, 44) as usize);
        let id = |bit: u32, at| {
            let id = LogId { term: u64_at(bytes, at), index: u64_at(bytes, at + 8) };
            (flags & 1 << bit != 0).then_some(id)
        };
        let (first_lsn, purged, last) = (u64_at(bytes, 32), id(0, 48), id(1, 64));
        let indexes = purged.iter().chain(&last).map(|id| id.index);
        if first_lsn == 0 || indexes.chain([first_lsn]).any(|number| number >= MAX_LSN_OR_INDEX) {
            return Err("the segment header has an LSN or index out of range");
        }
        let vote =
            bytes.get(VOTE_OFFSET..VOTE_OFFSET + vote_bytes).ok_or("the vote is too long")?;
        let vote = (flags & 4 != 0).then(|| Bytes::copy_from_slice(vote));
        Ok(SegmentHeader {
            sequence: u64_at(bytes, 16)
                .try_into()
                .map_err(|_| "the sequence number is too large")?,
            nonce: u64_at(bytes, 24),
            first_lsn: Lsn(first_lsn),
            state: LogState { purged, last, vote },
        })
    }
}

/// Durably removes every segment and spare. A crash partway leaves a log that cannot be opened, so the caller must
/// first record durably that it is wiping the log, and repeat the wipe after a crash.
pub(super) fn remove_all(disk: &dyn Disk) -> Result<(), LogError> {
    let io = |error| LogError::io("remove the log files in", disk.locate(""), 0, error);
    let names = disk.list().map_err(io)?;
    let commit = names.iter().find(|name| *name == super::commit::FILE).cloned();
    let (sequences, spares) = find_files(names);
    let names = sequences.into_iter().map(segment_name).chain(spares).chain(commit);
    names.into_iter().try_for_each(|name| disk.remove(&name)).map_err(io)?;
    disk.sync_dir().map_err(io)
}

/// Selects the log's files from `names`: the sorted sequence numbers of the segments, and the names of the spares,
/// complete or not.
pub(super) fn find_files(names: Vec<String>) -> (Vec<u32>, Vec<String>) {
    let mut sequences: Vec<u32> =
        names.iter().filter_map(|name| sequence_of(name, ".seg")).collect();
    sequences.sort_unstable();
    let is_spare = |name: &String| name == PARTIAL_SPARE || sequence_of(name, ".spare").is_some();
    let spares = names.into_iter().filter(is_spare).collect();
    (sequences, spares)
}

pub(super) fn segment_name(sequence: u32) -> String {
    format!("log-{sequence:016x}.seg")
}

pub(super) fn spare_name(number: u32) -> String {
    format!("log-{number:016x}.spare")
}

fn sequence_of(name: &str, suffix: &str) -> Option<u32> {
    let digits = name.strip_prefix("log-")?.strip_suffix(suffix)?;
    let sequence = u32::from_str_radix(digits, 16).ok()?;
    (format!("{sequence:016x}") == digits).then_some(sequence)
}

/// Computes the checksum of a header, treating its checksum field as zero.
fn checksum(bytes: &[u8; SEGMENT_HEADER_BYTES]) -> u32 {
    let mut zeroed = *bytes;
    zeroed[12..16].fill(0);
    crc32fast::hash(&zeroed)
}

fn u32_at(bytes: &[u8; SEGMENT_HEADER_BYTES], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("the offset is within the header"))
}

fn u64_at(bytes: &[u8; SEGMENT_HEADER_BYTES], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("the offset is within the header"))
}
