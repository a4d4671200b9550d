//! The format of a log record.
//!
//! All integers are little-endian. A record starts at a multiple of 8 in its segment:
//!
//! ```text
//!  offset  bytes  field
//!       0      4  header_crc   CRC-32 (see below)
//!       4      4  payload_crc  CRC-32 of the payload and the zeros after it
//!       8      4  len          bytes of payload
//!      12      1  kind         1 entry, 2 vote, 3 truncate, 4 clear, 5 purge, 6 mark
//!      13      3  zeros
//!      16      8  lsn          number of this record, one more than that of the record before it
//!      24      8  synced       the records up to this number were durable when it was written
//!      32      8  term         of the entry; of the last entry kept (truncate) or discarded (purge)
//!      40      8  index        likewise; both are zero for the other kinds
//!      48    len  payload      of an entry or a vote; the other kinds have none
//!  48+len   0..7  zeros        up to a multiple of 8
//! ```
//!
//! `header_crc` covers, in this order: the log's nonce, the segment's sequence number, the record's offset in the
//! segment (8 bytes each), and the header from `payload_crc` on. A record is therefore valid only at its own position.
//! Stale records in a recycled segment are guaranteed to fail the check: two inputs that differ only within 32 adjacent
//! bits never have the same CRC-32. The nonce prevents a client from storing a value that contains a valid record.
//!
//! `synced` distinguishes a torn tail from corruption: an unreadable record was acknowledged if the `synced` of a later
//! record covers it (`recovery.rs`). The header has its own checksum so that such a later record can be found quickly,
//! and can be trusted even if its payload is corrupt too.
//!
//! A record is built in two steps. [`Record::encode`] lays it out on the thread that stages it. [`seal`] fills in the
//! fields that are known only once the record has a position in a segment: `lsn`, `synced` and `header_crc`. The thread
//! that blocks on the disk thus touches only 48 bytes of each record.

use bytes::Bytes;

use super::Lsn;
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::LogId;

/// Bytes before the payload.
pub(super) const HEADER_BYTES: usize = 48;

/// Records start at multiples of this, so that recovery has few offsets to try when it searches for the next valid
/// record.
pub(super) const ALIGNMENT: usize = 8;

/// Exclusive upper limit of LSNs and entry indexes. No real log reaches it, and it keeps additions on numbers read from
/// the disk from overflowing.
pub(super) const MAX_LSN_OR_INDEX: u64 = 1 << 62;

/// The contents of a record, without the payload of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Record {
    Entry(LogId),
    /// The node's Raft vote, encoded by the caller and opaque to the log.
    Vote(Bytes),
    /// Truncates the log, so that it ends with this entry.
    Truncate(LogId),
    /// Empties a log that was never purged.
    Clear,
    /// Entries up to this one are no longer needed.
    Purge(LogId),
    /// A record without content. Its `synced` field proves to recovery that the earlier records were durable.
    Mark,
}

/// The header of a record, verified.
#[derive(Debug, Clone, Copy)]
pub(super) struct Header {
    pub lsn: Lsn,
    pub synced: Lsn,
    pub payload_bytes: usize,
    payload_crc: u32,
    kind: u8,
    id: LogId,
}

/// The initial CRC state for all header checksums of one segment.
#[derive(Clone)]
pub(super) struct ChecksumSeed(crc32fast::Hasher);

impl ChecksumSeed {
    pub(crate) fn new(nonce: u64, sequence: u32) -> ChecksumSeed {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&nonce.to_le_bytes());
        hasher.update(&u64::from(sequence).to_le_bytes());
        ChecksumSeed(hasher)
    }

    fn checksum(&self, offset: u64, header_after_crc: &[u8; HEADER_BYTES - 4]) -> u32 {
        // Hash everything in one call: the overhead of a call exceeds the cost of these few bytes.
        let mut input = [0; 8 + HEADER_BYTES - 4];
        input[..8].copy_from_slice(&offset.to_le_bytes());
        input[8..].copy_from_slice(header_after_crc);
        let mut hasher = self.0.clone();
        hasher.update(&input);
        hasher.finalize()
    }
}

/// Returns the size in a segment of a record with a payload of this size.
pub(super) const fn record_bytes(payload_bytes: usize) -> usize {
    (HEADER_BYTES + payload_bytes).next_multiple_of(ALIGNMENT)
}

impl Record {
    /// Appends the record to `out`, with zeros in the fields that [`seal`] fills in. `payload` is empty unless the
    /// record is an entry or a vote.
    pub(crate) fn encode(&self, payload: &[u8], out: &mut Vec<u8>) {
        let zero = LogId { term: 0, index: 0 };
        let (kind, id) = match self {
            Record::Entry(id) => (1, *id),
            Record::Vote(_) => (2, zero),
            Record::Truncate(last) => (3, *last),
            Record::Clear => (4, zero),
            Record::Purge(upto) => (5, *upto),
            Record::Mark => (6, zero),
        };
        let len = u32::try_from(payload.len()).expect("the payload size is limited by the options");
        let start = out.len();
        let mut header = [0; HEADER_BYTES];
        header[8..12].copy_from_slice(&len.to_le_bytes());
        header[12] = kind;
        header[32..40].copy_from_slice(&id.term.to_le_bytes());
        header[40..].copy_from_slice(&id.index.to_le_bytes());
        out.extend_from_slice(&header);
        out.extend_from_slice(payload);
        out.resize(start + record_bytes(payload.len()), 0);
        let crc = crc32fast::hash(&out[start + HEADER_BYTES..]);
        out[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
    }

    /// Builds the record for this header. `vote` supplies the payload if the record is a vote.
    fn from_header(header: &Header, vote: impl FnOnce() -> Bytes) -> Option<Record> {
        Some(match header.kind {
            1 => Record::Entry(header.id),
            2 => Record::Vote(vote()),
            3 => Record::Truncate(header.id),
            4 => Record::Clear,
            5 => Record::Purge(header.id),
            6 => Record::Mark,
            _ => return None,
        })
    }
}

/// Completes the header of the record at the start of `staged`, which will be written at `offset` in the segment whose
/// checksum seed is `seed`.
pub(super) fn seal(staged: &mut [u8], seed: &ChecksumSeed, offset: u64, lsn: Lsn, synced: Lsn) {
    assert!(synced < lsn, "a record cannot be durable before it is written");
    assert!(offset.is_multiple_of(ALIGNMENT as u64));
    let header: &mut [u8; HEADER_BYTES] =
        staged.first_chunk_mut().expect("the buffer holds a complete record");
    header[16..24].copy_from_slice(&lsn.0.to_le_bytes());
    header[24..32].copy_from_slice(&synced.0.to_le_bytes());
    let crc = seed.checksum(
        offset,
        header.last_chunk().expect("the header is longer than its part after the CRC"),
    );
    header[..4].copy_from_slice(&crc.to_le_bytes());
}

/// Parses the record at the start of `staged`, as [`Record::encode`] left it.
pub(super) fn staged_record(staged: &[u8]) -> (Header, Record) {
    let header = Header::parse(staged.first_chunk().expect("the buffer holds a complete record"));
    let vote = || {
        let payload = &staged[HEADER_BYTES..HEADER_BYTES + header.payload_bytes];
        Bytes::copy_from_slice(payload)
    };
    let record = Record::from_header(&header, vote).expect("a staged record has a valid kind");
    (header, record)
}

/// Decodes the record header at the start of `bytes`, which were read from `offset` in the segment whose checksum seed
/// is `seed`. Returns `None` if there is no valid header.
pub(super) fn decode_header(seed: &ChecksumSeed, offset: u64, bytes: &[u8]) -> Option<Header> {
    let header: &[u8; HEADER_BYTES] = bytes.first_chunk()?;
    let kind = header[12];
    // Cheap check first: most offsets tried in a search are not records and fail here.
    if !(1..=6).contains(&kind) || header[13..16] != [0; 3] {
        return None;
    }
    let after_crc = header.last_chunk().expect("the header is longer than its part after the CRC");
    let is_valid = u32_at(header, 0) == seed.checksum(offset, after_crc);
    is_valid.then(|| Header::parse(header)).filter(Header::is_in_range)
}

/// Decodes the record at `bytes[at..]`, where `bytes` were read from offset `base` in the segment whose checksum seed
/// is `seed`.
///
/// Returns `None` if there is no valid record. The payload, the last element of the result, shares `bytes`.
pub(super) fn decode(
    seed: &ChecksumSeed,
    base: u64,
    bytes: &Bytes,
    at: usize,
) -> Option<(Header, Record, Bytes)> {
    let header = decode_header(seed, base + at as u64, bytes.get(at..)?)?;
    let start = at + HEADER_BYTES;
    let padded = bytes.get(start..at + header.len_bytes())?;
    if header.payload_crc != crc32fast::hash(padded) && !planted(PlantedBug::TornTailAccepted) {
        return None;
    }
    let payload = bytes.slice(start..start + header.payload_bytes);
    // A copy, because a vote outlives the segment it was read from.
    let record = Record::from_header(&header, || Bytes::copy_from_slice(&payload))?;
    Some((header, record, payload))
}

impl Header {
    fn parse(header: &[u8; HEADER_BYTES]) -> Header {
        Header {
            lsn: Lsn(u64_at(header, 16)),
            synced: Lsn(u64_at(header, 24)),
            payload_crc: u32_at(header, 4),
            payload_bytes: u32_at(header, 8) as usize,
            kind: header[12],
            id: LogId { term: u64_at(header, 32), index: u64_at(header, 40) },
        }
    }

    /// Returns the id of the entry, if the record is one.
    pub(crate) fn entry(&self) -> Option<LogId> {
        (self.kind == 1).then_some(self.id)
    }

    fn is_in_range(&self) -> bool {
        self.lsn.0.max(self.synced.0).max(self.id.index) < MAX_LSN_OR_INDEX
    }

    /// Returns the size of the whole record, including padding.
    pub(crate) fn len_bytes(&self) -> usize {
        record_bytes(self.payload_bytes)
    }
}

fn u32_at(header: &[u8; HEADER_BYTES], at: usize) -> u32 {
    u32::from_le_bytes(*header[at..].first_chunk().expect("the offset is within the header"))
}

fn u64_at(header: &[u8; HEADER_BYTES], at: usize) -> u64 {
    u64::from_le_bytes(*header[at..].first_chunk().expect("the offset is within the header"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> (ChecksumSeed, Vec<u8>) {
        let seed = ChecksumSeed::new(7, 3);
        let mut bytes = vec![0xaa; 16];
        Record::Entry(LogId { term: 2, index: 9 }).encode(b"hello", &mut bytes);
        seal(&mut bytes[16..], &seed, 4096, Lsn(12), Lsn(11));
        (seed, bytes)
    }

    #[test]
    fn every_record_kind_round_trips() {
        let id = LogId { term: 2, index: 9 };
        let payload = Bytes::from_static(b"payload");
        let none = Bytes::new();
        for (record, payload) in [
            (Record::Entry(id), &payload),
            (Record::Entry(id), &none),
            (Record::Vote(payload.clone()), &payload),
            (Record::Truncate(id), &none),
            (Record::Clear, &none),
            (Record::Purge(id), &none),
            (Record::Mark, &none),
        ] {
            let seed = ChecksumSeed::new(1, 1);
            let mut bytes = Vec::new();
            record.encode(payload, &mut bytes);
            assert_eq!(staged_record(&bytes).1, record);
            seal(&mut bytes, &seed, 64, Lsn(5), Lsn(2));
            let (header, decoded, read) = decode(&seed, 64, &bytes.clone().into(), 0).unwrap();
            assert_eq!((decoded, &read), (record, payload));
            assert_eq!((header.lsn, header.synced), (Lsn(5), Lsn(2)));
            assert_eq!(header.len_bytes(), bytes.len());
        }
    }

    #[test]
    fn layout_matches_documentation() {
        let (_, bytes) = sample();
        let record = &bytes[16..];
        assert_eq!(record.len(), 56);
        assert_eq!(record[..4], 0x2f4f_a659_u32.to_le_bytes());
        assert_eq!(record[4..8], 0xff13_b51d_u32.to_le_bytes());
        assert_eq!(record[8..16], [5, 0, 0, 0, 1, 0, 0, 0]);
        assert_eq!([record[16], record[24], record[32], record[40]], [12, 11, 2, 9]);
        assert_eq!(&record[48..], b"hello\0\0\0");
    }

    #[test]
    fn every_bit_flip_is_detected() {
        let (seed, bytes) = sample();
        for bit in 16 * 8..bytes.len() * 8 {
            let mut corrupt = bytes.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&seed, 4080, &corrupt.into(), 16).is_none(), "bit {bit}");
        }
    }

    #[test]
    fn record_is_valid_only_at_its_position() {
        let (seed, bytes) = sample();
        let bytes = Bytes::from(bytes);
        assert!(decode(&seed, 4080, &bytes, 16).is_some());
        assert!(decode(&seed, 4088, &bytes, 16).is_none(), "another offset");
        assert!(decode(&ChecksumSeed::new(7, 4), 4080, &bytes, 16).is_none(), "another segment");
        assert!(decode(&ChecksumSeed::new(8, 3), 4080, &bytes, 16).is_none(), "another log");
        assert!(decode(&seed, 4080, &bytes.slice(..bytes.len() - 1), 16).is_none(), "truncated");
        assert!(decode(&seed, 0, &Bytes::from(vec![0; 64]), 0).is_none(), "zeros");
    }
}
