//! The two meta pages, which point to the durable root.
//!
//! A checkpoint becomes the durable root by a single write of one meta page. The two pages alternate (checkpoint `n`
//! writes page `n % 2`), so after a torn write the other page still points to the previous root. The content fits in
//! one 512-byte sector, the largest unit that every disk writes atomically. The checksum detects a torn write even if
//! sectors are not atomic.
//!
//! ```text
//!   0..8    magic, the bytes "CONUREDB"
//!   8..12   format version of the root (`migrate::formats`)
//!  12..16   CRC-32 (IEEE) of bytes 0..12 and 16..512
//!  16..24   checkpoint sequence; the valid page with the higher one wins
//!  24..32   transaction of the root
//!  32..40   logical end of the file, in pages; anything beyond is not part of the store
//!  40..44   page size, 4096; 44..48 zeros
//!  48..62   reference to the root of the free map; page number 0: the store has no pages yet
//!  62..64   zeros
//!  64..128  metadata, defined by the layer above (the state machine)
//! 128..348  ten trees: reference to the root node (page number 0: empty), number of entries u64
//! 348..512  zeros, and zeros to the end of the page
//! ```
//!
//! Magic, version and checksum keep their offsets in all future versions, so that any release can distinguish a newer
//! file from a corrupt one.
//!
//! Limitation: a valid meta page that is corrupted *later* looks like a torn write, so the store opens at the previous
//! checkpoint. The layer above notices only that the store's applied index lags behind the log.

use crate::storage::migrate::formats::Formats;
use crate::storage::pages::page::{PAGE_BYTES, PageRef, u32_at, u64_at};
use crate::storage::store::root::{METADATA_BYTES, Root, TREES, Tree};

/// The number of meta pages, which are pages 0 and 1.
pub(crate) const META_PAGES: u64 = 2;

/// Bytes of a meta page that carry content: one sector.
pub(crate) const META_BYTES: usize = 512;

pub(crate) const MAGIC: [u8; 8] = *b"CONUREDB";

/// The magic number of the pointer file that a RocksDB build writes instead of a B-tree. The file contains the name of
/// the RocksDB directory.
pub(crate) const ROCKS_MAGIC: [u8; 8] = *b"RocksDB ";

const METADATA_OFFSET: usize = 64;
const TREES_OFFSET: usize = METADATA_OFFSET + METADATA_BYTES;
const _: () = assert!(TREES_OFFSET + TREES * Tree::ENCODED_BYTES <= META_BYTES);

/// The contents of a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meta {
    /// The sequence number of the checkpoint that wrote this page.
    pub sequence: u64,
    /// Pages in the file, the meta pages included.
    pub end: u64,
    /// The root of the free map.
    pub map: Option<PageRef>,
    pub root: Root,
}

/// The reason why a meta page cannot be decoded.
#[derive(Debug, PartialEq, Eq, derive_more::Display)]
pub enum MetaError {
    /// The magic number is wrong.
    #[display("begins with {found}")]
    Foreign { found: String },
    /// The page is intact, but has a format version that this release does not read.
    #[display("has format version {found}")]
    OtherVersion { found: u32 },
    /// The page is corrupt.
    #[display("has {found}")]
    Damaged { found: String },
}

impl Meta {
    /// Returns the meta page of an empty store.
    pub fn empty(sequence: u64) -> Meta {
        Meta { sequence, end: META_PAGES, map: None, root: Root::EMPTY }
    }

    /// Returns the file offset of this checkpoint's meta page.
    pub fn offset(&self) -> u64 {
        (self.sequence % META_PAGES) * PAGE_BYTES as u64
    }

    /// Encodes the whole page.
    pub fn encode(&self) -> Vec<u8> {
        let mut page = vec![0; PAGE_BYTES];
        page[0..8].copy_from_slice(&MAGIC);
        page[8..12].copy_from_slice(&self.root.format.to_le_bytes());
        page[16..24].copy_from_slice(&self.sequence.to_le_bytes());
        page[24..32].copy_from_slice(&self.root.txn.to_le_bytes());
        page[32..40].copy_from_slice(&self.end.to_le_bytes());
        page[40..44].copy_from_slice(&(PAGE_BYTES as u32).to_le_bytes());
        if let Some(map) = self.map {
            map.encode(&mut page[48..]);
        }
        page[METADATA_OFFSET..TREES_OFFSET].copy_from_slice(&self.root.metadata);
        for (tree, out) in
            self.root.trees.iter().zip(page[TREES_OFFSET..].chunks_mut(Tree::ENCODED_BYTES))
        {
            tree.encode(out);
        }
        let crc = checksum(&page);
        page[12..16].copy_from_slice(&crc.to_le_bytes());
        page
    }

    /// Reads the first `META_BYTES` of a meta page.
    pub fn decode(bytes: &[u8]) -> Result<Meta, MetaError> {
        debug_assert!(bytes.len() >= META_BYTES);
        if bytes[0..8] != MAGIC {
            return Err(MetaError::Foreign {
                found: format!("\"{}\"", bytes[0..8].escape_ascii()),
            });
        }
        let (stored, computed) = (u32_at(bytes, 12), checksum(bytes));
        if stored != computed {
            let found = format!("checksum {computed:08x} instead of the stored {stored:08x}");
            return Err(MetaError::Damaged { found });
        }
        if !(Formats::OLDEST.store..=Formats::NEWEST.store).contains(&u32_at(bytes, 8)) {
            return Err(MetaError::OtherVersion { found: u32_at(bytes, 8) });
        }
        if u32_at(bytes, 40) != PAGE_BYTES as u32 {
            let found = format!("a page size of {}", u32_at(bytes, 40));
            return Err(MetaError::Damaged { found });
        }
        let trees = &bytes[TREES_OFFSET..][..TREES * Tree::ENCODED_BYTES];
        let mut trees = trees.chunks(Tree::ENCODED_BYTES).map(Tree::decode);
        Ok(Meta {
            sequence: u64_at(bytes, 16),
            end: u64_at(bytes, 32),
            map: Some(PageRef::decode(&bytes[48..])).filter(|at| at.number != 0),
            root: Root {
                format: u32_at(bytes, 8),
                txn: u64_at(bytes, 24),
                trees: std::array::from_fn(|_| {
                    trees.next().expect("the slice holds one chunk per tree")
                }),
                metadata: bytes[METADATA_OFFSET..TREES_OFFSET]
                    .try_into()
                    .expect("the slice has the size of the metadata"),
            },
        })
    }
}

fn checksum(page: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&page[0..12]);
    hasher.update(&page[16..META_BYTES]);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meta() -> Meta {
        let mut root = Root { txn: 1_000, ..Root::EMPTY };
        root.trees[3] = Tree { root: Some(PageRef { number: 5, birth: 999, span: 1 }), len: 3 };
        root.metadata[63] = 7;
        let map = Some(PageRef { number: 9, birth: 8, span: 2 });
        Meta { sequence: 9, end: 77, map, root }
    }

    #[test]
    fn meta_page_round_trips_and_alternates() {
        assert_eq!(Meta::decode(&meta().encode()), Ok(meta()));
        assert_eq!(meta().offset(), PAGE_BYTES as u64);
        assert_eq!(Meta { sequence: 10, ..meta() }.offset(), 0);
    }

    #[test]
    fn every_bit_flip_is_detected() {
        for bit in 0..META_BYTES * 8 {
            let mut bad = meta().encode();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Meta::decode(&bad).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn unsupported_version_is_distinguished_from_corruption() {
        let read = |version: u32| {
            let mut page = meta().encode();
            page[8..12].copy_from_slice(&version.to_le_bytes());
            let crc = checksum(&page);
            page[12..16].copy_from_slice(&crc.to_le_bytes());
            Meta::decode(&page)
        };
        for found in [Formats::OLDEST.store - 1, Formats::NEWEST.store + 1] {
            assert_eq!(read(found), Err(MetaError::OtherVersion { found }));
        }
        for format in Formats::OLDEST.store..=Formats::NEWEST.store {
            let known = Meta { root: Root { format, ..meta().root }, ..meta() };
            assert_eq!(read(format), Ok(known));
            assert_eq!(
                Meta::decode(&known.encode()),
                Ok(known),
                "the format version must round-trip"
            );
        }
    }
}
