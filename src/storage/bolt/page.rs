//! The page structures of a bbolt file.

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

pub const MAGIC: u32 = 0xED0C_DAED;
pub const VERSION: u32 = 2;

/// Page types, stored in the flags of the header.
pub(crate) const BRANCH: u16 = 0x01;
pub(crate) const LEAF: u16 = 0x02;
pub(crate) const META: u16 = 0x04;
pub(crate) const FREE_LIST: u16 = 0x10;

/// Flags a leaf element whose value is a bucket.
pub(crate) const IS_BUCKET: u32 = 0x01;

/// The header of every page.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct Header {
    pub page: U64,
    pub flags: U16,
    /// Number of elements in the page.
    pub count: U16,
    /// Number of overflow pages that follow this one.
    pub overflow: U32,
}

/// A key of a leaf and its value.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct LeafElement {
    pub flags: U32,
    /// Bytes from the beginning of this element to its key.
    pub position: U32,
    pub key_bytes: U32,
    pub value_bytes: U32,
}

/// A child of a branch and its first key.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct BranchElement {
    /// Bytes from the beginning of this element to its key.
    pub position: U32,
    pub key_bytes: U32,
    pub child: U64,
}

#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct Bucket {
    /// The root page, or 0 for an inline bucket, whose page follows in the same value.
    pub root: U64,
    pub sequence: U64,
}

/// The body of a meta page.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct Meta {
    pub magic: U32,
    pub version: U32,
    pub page_bytes: U32,
    pub flags: U32,
    pub root: Bucket,
    /// The page of the free list, or `u64::MAX` if none is stored.
    pub free_list: U64,
    /// Number of pages in the file.
    pub pages: U64,
    pub transaction: U64,
    /// Checksum of all preceding fields.
    pub checksum: U64,
}

impl Meta {
    /// Computes the expected value of `checksum`.
    pub fn sum(&self) -> u64 {
        let bytes = self.as_bytes();
        fnv1a(&bytes[..bytes.len() - size_of::<U64>()])
    }
}

/// Computes the 64-bit FNV-1a hash.
fn fnv1a(bytes: &[u8]) -> u64 {
    let add = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3);
    bytes.iter().fold(0xCBF2_9CE4_8422_2325, add)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses the published test vectors of FNV.
    #[test]
    fn fnv_matches_published_test_vectors() {
        assert_eq!(fnv1a(b""), 0xCBF2_9CE4_8422_2325);
        assert_eq!(fnv1a(b"a"), 0xAF63_DC4C_8601_EC8C);
        assert_eq!(fnv1a(b"foobar"), 0x8594_4171_F739_67E8);
    }
}
