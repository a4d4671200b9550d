//! Pages: the unit of allocation, copying and checksumming.
//!
//! The file is an array of 4,096-byte pages. Pages 0 and 1 are the meta pages ([`super::meta`]). Every other used page
//! belongs to an *extent*: a run of one or more adjacent pages that is written, read, verified and freed as a unit. The
//! length of an extent in pages is its *span*. A tree node is an extent of one page, or of up to four if its keys are
//! very long. A large value is an extent of any length. Since most extents are a single page, the rest of this module,
//! and types such as `PageRef`, say "page" for a whole extent.
//!
//! Every page begins with a 32-byte header (integers little-endian):
//!
//! ```text
//!  0..4   CRC-32 (IEEE) of bytes 4 to the end of the extent, padding included
//!  4..6   magic, the bytes "CB"
//!  6      format version of the page, 2
//!  7      kind: 1 leaf, 2 branch, 3 value (overflow), 4 free map
//!  8..16  number of the first page: detects a misdirected write or read
//! 16..24  birth: the transaction that created the page (map page: the checkpoint's sequence)
//! 24..28  span in pages
//! 28..32  kinds 3 and 4: payload length in bytes. Kinds 1 and 2: see `node`
//! ```
//!
//! A [`PageRef`] consists of number, birth and span. A page loaded from disk must match its reference in all three, and
//! must match its checksum. The checksum detects torn writes, the number detects misdirected writes, and the birth
//! detects lost writes. A lost write leaves an older page with the same number in place. That page has a different
//! birth, because no transaction creates two pages with the same number that both reach the disk.
//!
//! Limitation: a reference does not include the checksum of its target. After a crash, transaction numbers continue
//! from the durable root, so a page left by an unfinished checkpoint can have the same number and birth as a later
//! page. If the disk then also loses an fsynced write of exactly that page, the loss is not detected. A Merkle tree
//! would detect it, at the cost of hashing the ancestors of every dirty page bottom-up.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::planted_bugs::{PlantedBug, planted};

/// Bytes in a page. 4,096 is the block size of all common file systems, and the page size of their cache.
pub const PAGE_BYTES: usize = 4_096;

/// Bytes of the header that every page begins with.
pub(crate) const HEADER_BYTES: usize = 32;

/// The sequence number of a committed write transaction; 0 is the empty store.
pub type TxnId = u64;

/// Exclusive limit of transaction numbers: 89 years at 100,000 commits per second.
pub(crate) const MAX_TXN: TxnId = 1 << 48;

/// Number of pages that a reference can address: a file of 16 TiB.
pub(crate) const MAX_PAGES: u64 = 1 << 32;

const MAGIC: [u8; 2] = *b"CB";
const VERSION: u8 = 2;

/// Offset of a payload's length.
const PAYLOAD_LEN_OFFSET: usize = 28;

/// The type of a page's contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageKind {
    Leaf = 1,
    Branch = 2,
    Value = 3,
    Map = 4,
}

impl PageKind {
    fn decode(byte: u8) -> Option<PageKind> {
        match byte {
            1 => Some(PageKind::Leaf),
            2 => Some(PageKind::Branch),
            3 => Some(PageKind::Value),
            4 => Some(PageKind::Map),
            _ => None,
        }
    }
}

/// A reference to a page: its number, the transaction that created it, and its span.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("page {number} of transaction {birth} and span {span}")]
pub struct PageRef {
    /// The number of the extent's first page. Below `MAX_PAGES`.
    pub number: u64,
    /// The transaction that created the page. Below `MAX_TXN`.
    pub birth: TxnId,
    /// The length of the extent, in pages.
    pub span: u32,
}

impl PageRef {
    /// On disk: number u32, birth u48, span u32. References make up half of a branch, so every byte here reduces the
    /// fan-out.
    pub(crate) const ENCODED_BYTES: usize = 14;

    pub fn encode(&self, out: &mut [u8]) {
        debug_assert!(self.number < MAX_PAGES && self.birth < MAX_TXN);
        out[0..4].copy_from_slice(&self.number.to_le_bytes()[..4]);
        out[4..10].copy_from_slice(&self.birth.to_le_bytes()[..6]);
        out[10..14].copy_from_slice(&self.span.to_le_bytes());
    }

    #[inline]
    pub fn decode(bytes: &[u8]) -> PageRef {
        PageRef {
            number: u32_at(bytes, 0).into(),
            // Read eight bytes, starting two early: the upper six are the birth.
            birth: u64_at(bytes, 2) >> 16,
            span: u32_at(bytes, 10),
        }
    }

    /// Returns the file offset of the page. Saturates for an impossible number, so that a corrupt reference still
    /// yields an offset.
    pub fn offset(&self) -> u64 {
        self.number.saturating_mul(PAGE_BYTES as u64)
    }

    pub fn len_bytes(&self) -> usize {
        self.span as usize * PAGE_BYTES
    }

    /// Returns the first page number after the extent.
    pub fn end(&self) -> u64 {
        self.number.saturating_add(u64::from(self.span))
    }
}

/// A difference between a page and what its reference requires.
#[derive(Debug)]
pub(crate) struct Mismatch {
    pub expected: String,
    pub found: String,
}

/// Writes the header of a new page into `bytes`, which must be zeroed.
pub(crate) fn init(bytes: &mut [u8], kind: PageKind, at: PageRef) {
    bytes[4..6].copy_from_slice(&MAGIC);
    bytes[6] = VERSION;
    bytes[7] = kind as u8;
    set_reference(bytes, at);
}

/// Writes a new reference into the header of a copied page. The span must not change.
pub(crate) fn set_reference(bytes: &mut [u8], at: PageRef) {
    debug_assert_eq!(bytes.len(), at.len_bytes());
    bytes[8..16].copy_from_slice(&at.number.to_le_bytes());
    bytes[16..24].copy_from_slice(&at.birth.to_le_bytes());
    bytes[24..28].copy_from_slice(&at.span.to_le_bytes());
}

/// Returns the reference stored in the page's header.
#[inline]
pub(crate) fn reference(bytes: &[u8]) -> PageRef {
    PageRef { number: u64_at(bytes, 8), birth: u64_at(bytes, 16), span: u32_at(bytes, 24) }
}

/// Returns the kind of a page that was verified or created by this process.
#[inline]
pub(crate) fn kind(bytes: &[u8]) -> PageKind {
    kind_of(bytes).expect("the kind was verified when the page was loaded")
}

/// Returns the kind of a page, or `None` if it is invalid.
#[inline]
pub(crate) fn kind_of(bytes: &[u8]) -> Option<PageKind> {
    PageKind::decode(bytes[7])
}

/// Returns whether the bytes have the page magic.
pub(crate) fn has_magic(bytes: &[u8]) -> bool {
    bytes[4..6] == MAGIC
}

/// Returns the byte range of the payload in a value or map page.
pub(crate) fn payload_range(bytes: &[u8]) -> Range<usize> {
    HEADER_BYTES..HEADER_BYTES + u32_at(bytes, PAYLOAD_LEN_OFFSET) as usize
}

/// Writes the payload of a value or map page.
pub(crate) fn set_payload(bytes: &mut [u8], payload: &[u8]) {
    set_payload_len(bytes, payload.len());
    bytes[HEADER_BYTES..][..payload.len()].copy_from_slice(payload);
}

fn set_payload_len(bytes: &mut [u8], len: usize) {
    let len = u32::try_from(len).expect("callers limit the payload length to u32");
    bytes[PAYLOAD_LEN_OFFSET..PAYLOAD_LEN_OFFSET + 4].copy_from_slice(&len.to_le_bytes());
}

/// Verifies that bytes read from disk are the page that `at` refers to.
pub(crate) fn verify(bytes: &[u8], at: PageRef) -> Result<(), Mismatch> {
    debug_assert_eq!(bytes.len(), at.len_bytes());
    let mismatch = |expected: String, found: String| Err(Mismatch { expected, found });
    if !has_magic(bytes) {
        return mismatch("the page magic number".into(), format!("bytes {:02x?}", &bytes[4..6]));
    }
    if bytes[6] != VERSION {
        return mismatch(format!("page version {VERSION}"), format!("version {}", bytes[6]));
    }
    let (stored, computed) = (stored_checksum(bytes), checksum(bytes));
    if stored != computed && !planted(PlantedBug::ChecksumIgnored) {
        return mismatch(format!("checksum {stored:08x}"), format!("{computed:08x}"));
    }
    if reference(bytes) != at {
        return mismatch(at.to_string(), reference(bytes).to_string());
    }
    match kind_of(bytes) {
        Some(PageKind::Value | PageKind::Map) if payload_range(bytes).end > bytes.len() => {
            let found = format!("{} bytes", payload_range(bytes).len());
            mismatch("a payload that fits in its page".into(), found)
        }
        Some(_) => Ok(()),
        None => mismatch("a valid page kind".into(), format!("kind {}", bytes[7])),
    }
}

/// A heap-allocated page: either an extent of several pages, which does not fit in a frame ([`super::cache::frames`]),
/// or a buffer for disk I/O. Immutable once shared.
#[derive(Clone)]
pub struct Page {
    bytes: Vec<u8>,
}

impl Page {
    /// Creates a zeroed page with a header.
    pub fn new(kind: PageKind, at: PageRef) -> Page {
        let mut bytes = vec![0; at.len_bytes()];
        init(&mut bytes, kind, at);
        Page { bytes }
    }

    /// Creates a page with `payload` after its header.
    pub(crate) fn with_payload(kind: PageKind, at: PageRef, payload: &[u8]) -> Page {
        // Write each byte only once: zeroing first would take 50% longer.
        let mut bytes = Vec::with_capacity(at.len_bytes());
        bytes.resize(HEADER_BYTES, 0);
        bytes.extend_from_slice(payload);
        assert!(bytes.len() <= at.len_bytes(), "the payload exceeds the page's span");
        bytes.resize(at.len_bytes(), 0);
        init(&mut bytes, kind, at);
        set_payload_len(&mut bytes, payload.len());
        Page { bytes }
    }

    /// Wraps bytes that [`verify`] accepted.
    pub(crate) fn from_verified(bytes: Vec<u8>) -> Page {
        Page { bytes }
    }

    pub fn reference(&self) -> PageRef {
        reference(&self.bytes)
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.bytes
    }

    /// Returns part of the page as `Bytes` that keep the page alive, so that a large value is read without copying.
    pub fn view(self: &Arc<Page>, range: Range<usize>) -> Bytes {
        struct View(Arc<Page>, Range<usize>);
        impl AsRef<[u8]> for View {
            fn as_ref(&self) -> &[u8] {
                &self.0.bytes[self.1.clone()]
            }
        }
        Bytes::from_owner(View(Arc::clone(self), range))
    }
}

/// Returns the span of a page with a header and a payload of `len` bytes.
pub(crate) fn span_of_payload(len: usize) -> u32 {
    u32::try_from((HEADER_BYTES + len).div_ceil(PAGE_BYTES))
        .expect("callers limit the payload length to u32")
}

/// Fills in the checksum of a page about to be written.
pub(crate) fn seal(bytes: &mut [u8]) {
    let crc = checksum(bytes);
    bytes[0..4].copy_from_slice(&crc.to_le_bytes());
}

/// Returns the checksum stored in the page's header.
pub(crate) fn stored_checksum(bytes: &[u8]) -> u32 {
    u32_at(bytes, 0)
}

/// Computes the checksum of a page.
pub(crate) fn checksum(bytes: &[u8]) -> u32 {
    crc32fast::hash(&bytes[4..])
}

#[inline]
pub(crate) fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes[at..at + 2].try_into().expect("the range is two bytes long"))
}

#[inline]
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("the range is four bytes long"))
}

#[inline]
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("the range is eight bytes long"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: PageRef = PageRef { number: 7, birth: 3, span: 2 };

    fn sealed() -> Vec<u8> {
        let page = Page::with_payload(PageKind::Value, AT, &[0xab; 5_000]);
        let mut bytes = page.bytes().to_vec();
        seal(&mut bytes);
        bytes
    }

    #[test]
    fn page_verifies_only_against_its_own_reference() {
        assert!(verify(&sealed(), AT).is_ok());
        for other in [
            PageRef { number: 8, ..AT }, // misdirected
            PageRef { birth: 4, ..AT },  // lost write: the older page remains
        ] {
            assert!(verify(&sealed(), other).is_err());
        }
    }

    #[test]
    fn bit_flips_are_detected() {
        let good = sealed();
        for bit in (0..good.len() * 8).step_by(41).chain(0..HEADER_BYTES * 8) {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(verify(&bad, AT).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn page_ref_round_trips() {
        let at = PageRef { number: MAX_PAGES - 1, birth: MAX_TXN - 1, span: u32::MAX };
        for at in [at, AT, PageRef { number: 2, birth: 0, span: 1 }] {
            let mut bytes = [0; PageRef::ENCODED_BYTES];
            at.encode(&mut bytes);
            assert_eq!(PageRef::decode(&bytes), at);
        }
    }
}
