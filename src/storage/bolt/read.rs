//! A bbolt reader that holds only one page or one value in memory, whatever the size of the file.
//!
//! The file is untrusted. A page must lie within the file and an element within its page, and a traversal
//! (`super::walk`) fails once it has visited more pages than the file has.

use std::io::{self, Read, Seek, SeekFrom};

use sha2::{Digest, Sha256};
use zerocopy::{FromBytes, FromZeros, KnownLayout};

use super::page::{
    self, BRANCH, BranchElement, Bucket, Header, IS_BUCKET, LEAF, LeafElement, Meta,
};
use super::walk::Walk;

/// The first bytes of a file that gzip has compressed.
pub const GZIP_MAGIC: &[u8] = b"\x1f\x8b";

/// Buffer size for sequential reads.
const READ_BUFFER_BYTES: usize = 256 * 1024;

/// Size of the SHA-256 checksum that `etcdctl snapshot save` appends to the pages. The pages fill whole sectors, so the
/// file's size shows whether it has a checksum.
const CHECKSUM_BYTES: u64 = 32;
const SECTOR_BYTES: u64 = 512;

/// The range of page sizes that bbolt tries when it searches for the second meta page.
const MIN_PAGE_BYTES: u64 = 1 << 10;
const MAX_PAGE_BYTES: u64 = 1 << 25;

/// Maximum key size in bbolt.
const MAX_KEY_BYTES: u32 = 32_768;

/// An error while reading a bbolt file.
#[derive(Debug, thiserror::Error)]
pub enum BoltError {
    #[error("cannot read the snapshot at byte {offset}: {source}")]
    Read { offset: u64, source: io::Error },
    #[error("the input is compressed with gzip; decompress it first")]
    Packed,
    #[error(
        "not an etcd snapshot: no valid bbolt meta page found; use the file that `etcdctl snapshot save` wrote"
    )]
    Foreign,
    /// The file is truncated.
    #[error(
        "snapshot is truncated at byte {found} (expected {expected} bytes); copy it again or save a new one"
    )]
    Cut { found: u64, expected: u64 },
    /// The size of the file is invalid.
    #[error(
        "invalid snapshot size: {bytes} bytes is not a whole number of pages plus a checksum; the file was \
         truncated or extended when it was saved or copied"
    )]
    Ragged { bytes: u64 },
    /// The checksum does not match.
    #[error(
        "snapshot is corrupt: the checksum at its end does not match its {bytes} bytes; use another copy"
    )]
    Sum { bytes: u64 },
    #[error("snapshot is corrupt at byte {offset}: {what}; use another copy")]
    Damaged { offset: u64, what: &'static str },
}

/// A byte range of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub offset: u64,
    pub bytes: u32,
}

/// A tree page, or the page embedded in an inline bucket.
#[derive(Debug, Clone, Copy)]
pub(super) struct Node {
    start: u64,
    end: u64,
    pub(super) count: u16,
    pub(super) is_leaf: bool,
}

impl Node {
    pub(super) fn start(&self) -> u64 {
        self.start
    }
}

/// An entry of a leaf.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub key: Vec<u8>,
    pub value: Span,
    pub is_bucket: bool,
}

/// An open bbolt file.
pub struct BoltFile<F> {
    file: F,
    /// Length of the file.
    bytes: u64,
    page_bytes: u64,
    meta: Meta,
    /// The bytes read last; `window_offset` is their file offset.
    window: Vec<u8>,
    window_offset: u64,
}

impl<F: Read + Seek> BoltFile<F> {
    /// Finds the current meta page and checks that the file contains all pages.
    pub fn open(mut file: F) -> Result<BoltFile<F>, BoltError> {
        let bytes = file.seek(SeekFrom::End(0));
        let bytes = bytes.map_err(|source| BoltError::Read { offset: 0, source })?;
        let (window, window_offset) = (Vec::new(), 0);
        let mut file = BoltFile {
            file,
            bytes,
            page_bytes: MIN_PAGE_BYTES,
            meta: Meta::new_zeroed(),
            window,
            window_offset,
        };
        if file.read_slice(0, bytes.min(2))? == GZIP_MAGIC {
            return Err(BoltError::Packed);
        }
        file.meta = file.find_meta()?;
        file.page_bytes = file.meta.page_bytes.get().into();
        let expected = file.meta.pages.get().saturating_mul(file.page_bytes);
        match expected > bytes {
            true => Err(BoltError::Cut { found: bytes, expected }),
            false => Ok(file),
        }
    }

    /// Returns the intact meta page with the higher transaction id.
    fn find_meta(&mut self) -> Result<Meta, BoltError> {
        let first = self.meta_at(0)?;
        let second = match &first {
            Some(first) => self.meta_at(first.page_bytes.get().into())?,
            None => {
                let sizes = std::iter::successors(Some(MIN_PAGE_BYTES), |size| Some(size * 2));
                let mut found = None;
                for size in sizes.take_while(|size| *size <= MAX_PAGE_BYTES) {
                    found =
                        self.meta_at(size)?.filter(|meta| u64::from(meta.page_bytes.get()) == size);
                    if found.is_some() {
                        break;
                    }
                }
                found
            }
        };
        let newest = first.into_iter().chain(second).max_by_key(|meta| meta.transaction.get());
        newest.ok_or(BoltError::Foreign)
    }

    /// Returns the meta page at `offset`, if there is an intact one.
    fn meta_at(&mut self, offset: u64) -> Result<Option<Meta>, BoltError> {
        let offset = offset + size_of::<Header>() as u64;
        if offset + size_of::<Meta>() as u64 > self.bytes {
            return Ok(None);
        }
        let meta: Meta = self.read_as(offset)?;
        let sizes = MIN_PAGE_BYTES..=MAX_PAGE_BYTES;
        let is_valid = (meta.magic.get(), meta.version.get()) == (page::MAGIC, page::VERSION)
            && meta.checksum.get() == meta.sum()
            && meta.page_bytes.get().is_power_of_two()
            && sizes.contains(&meta.page_bytes.get().into());
        Ok(is_valid.then_some(meta))
    }

    /// Verifies the checksum at the end of a saved snapshot. Returns whether there is one: etcd's own database file has
    /// none.
    pub(crate) fn verify_checksum(&mut self) -> Result<bool, BoltError> {
        match self.bytes % SECTOR_BYTES {
            0 => return Ok(false),
            CHECKSUM_BYTES => {}
            _ => return Err(BoltError::Ragged { bytes: self.bytes }),
        }
        let bytes = self.bytes - CHECKSUM_BYTES;
        let read_error = |offset| move |source| BoltError::Read { offset, source };
        self.file.seek(SeekFrom::Start(0)).map_err(read_error(0))?;
        let (mut hasher, mut buffer) = (Sha256::new(), vec![0; READ_BUFFER_BYTES]);
        let mut offset = 0;
        while offset < bytes {
            let chunk = &mut buffer[..(bytes - offset).min(READ_BUFFER_BYTES as u64) as usize];
            self.file.read_exact(chunk).map_err(read_error(offset))?;
            hasher.update(&*chunk);
            offset += chunk.len() as u64;
        }
        match self.read_slice(bytes, CHECKSUM_BYTES)? == &hasher.finalize()[..] {
            true => Ok(true),
            false => Err(BoltError::Sum { bytes }),
        }
    }

    /// Returns an ordered traversal of a bucket's entries, or `None` if there is no such bucket.
    pub fn bucket(&mut self, name: &[u8]) -> Result<Option<Walk<'_, F>>, BoltError> {
        let root = self.page(self.meta.root.root.get())?;
        let mut buckets = Walk::new(self, root);
        while let Some(entry) = buckets.next()? {
            if entry.is_bucket && entry.key == name {
                let root = self.bucket_root(entry.value)?;
                return Ok(Some(Walk::new(self, root)));
            }
        }
        Ok(None)
    }

    /// Reads the bytes of a value.
    pub fn read(&mut self, span: Span) -> Result<&[u8], BoltError> {
        self.read_slice(span.offset, span.bytes.into())
    }

    /// Returns the number of pages in the file, which bounds any valid traversal.
    pub(super) fn pages(&self) -> u64 {
        self.meta.pages.get()
    }

    /// Reads the tree page with this number.
    pub(super) fn page(&mut self, number: u64) -> Result<Node, BoltError> {
        let start = number.saturating_mul(self.page_bytes);
        // The first two are the meta pages.
        if number < 2 || number >= self.pages() {
            let what = "a page number is out of range";
            return Err(BoltError::Damaged { offset: self.window_offset, what });
        }
        let header: Header = self.read_as(start)?;
        let end_page = number + 1 + u64::from(header.overflow.get());
        if header.page.get() != number || end_page > self.pages() {
            let what = "a page header has the wrong page number or overflow count";
            return Err(BoltError::Damaged { offset: start, what });
        }
        node(start, end_page * self.page_bytes, &header)
    }

    /// Reads the root of a bucket: a page of its own, or one embedded in its value.
    fn bucket_root(&mut self, bucket: Span) -> Result<Node, BoltError> {
        let Span { offset, bytes } = bucket;
        let end = offset + u64::from(bytes);
        let corrupt = |what| BoltError::Damaged { offset, what };
        if (bytes as usize) < size_of::<Bucket>() {
            return Err(corrupt("a bucket is truncated"));
        }
        let root = self.read_as::<Bucket>(offset)?.root.get();
        if root != 0 {
            return self.page(root);
        }
        let start = offset + size_of::<Bucket>() as u64;
        if end - start < size_of::<Header>() as u64 {
            return Err(corrupt("a bucket is truncated"));
        }
        let header: Header = self.read_as(start)?;
        let node = node(start, end, &header)?;
        match node.is_leaf {
            true => Ok(node),
            false => Err(corrupt("an inline bucket contains a branch page")),
        }
    }

    /// Reads the entry at `index` of a leaf.
    pub(super) fn entry(&mut self, node: &Node, index: u16) -> Result<Entry, BoltError> {
        let at = element_offset::<LeafElement>(node, index);
        let element: LeafElement = self.read_as(at)?;
        let (key, value) = (element.key_bytes.get(), element.value_bytes.get());
        let key_offset = at + u64::from(element.position.get());
        let value_offset = key_offset + u64::from(key);
        if key > MAX_KEY_BYTES || value_offset + u64::from(value) > node.end {
            let what = "an entry extends beyond its page";
            return Err(BoltError::Damaged { offset: at, what });
        }
        Ok(Entry {
            key: self.read_slice(key_offset, key.into())?.to_vec(),
            value: Span { offset: value_offset, bytes: value },
            is_bucket: element.flags.get() & IS_BUCKET != 0,
        })
    }

    /// Returns the page number of the child at `index` of a branch.
    pub(super) fn child(&mut self, node: &Node, index: u16) -> Result<u64, BoltError> {
        let element: BranchElement = self.read_as(element_offset::<BranchElement>(node, index))?;
        Ok(element.child.get())
    }

    fn read_as<T: FromBytes + KnownLayout>(&mut self, offset: u64) -> Result<T, BoltError> {
        let bytes = self.read_slice(offset, size_of::<T>() as u64)?;
        Ok(T::read_from_bytes(bytes).expect("the slice has the size of T"))
    }

    /// Returns a slice of the file, reading ahead by at most a page.
    fn read_slice(&mut self, offset: u64, bytes: u64) -> Result<&[u8], BoltError> {
        let end = offset.saturating_add(bytes);
        if end > self.bytes {
            return Err(BoltError::Cut { found: self.bytes, expected: end });
        }
        if offset < self.window_offset || end > self.window_offset + self.window.len() as u64 {
            let wanted = bytes.max(self.page_bytes).min(self.bytes - offset) as usize;
            let read_error = |source| BoltError::Read { offset, source };
            // Clear the window first, so that a failed read leaves no stale data in it.
            self.window.clear();
            self.file.seek(SeekFrom::Start(offset)).map_err(read_error)?;
            let mut window = std::mem::take(&mut self.window);
            window.resize(wanted, 0);
            self.file.read_exact(&mut window).map_err(read_error)?;
            // Do not keep the buffer of one large value for the small ones that follow.
            window.shrink_to(READ_BUFFER_BYTES);
            (self.window, self.window_offset) = (window, offset);
        }
        let start = (offset - self.window_offset) as usize;
        Ok(&self.window[start..start + bytes as usize])
    }
}

/// Builds a node from a page header, and checks that all its elements lie within the page.
fn node(start: u64, end: u64, header: &Header) -> Result<Node, BoltError> {
    let corrupt = |what| BoltError::Damaged { offset: start, what };
    let (count, element_bytes, is_leaf) = match header.flags.get() {
        LEAF => (header.count.get(), size_of::<LeafElement>(), true),
        BRANCH => (header.count.get(), size_of::<BranchElement>(), false),
        _ => return Err(corrupt("a tree page is neither leaf nor branch")),
    };
    let elements = (size_of::<Header>() + usize::from(count) * element_bytes) as u64;
    match start + elements > end {
        true => Err(corrupt("a page has more entries than fit into it")),
        false => Ok(Node { start, end, count, is_leaf }),
    }
}

fn element_offset<T>(node: &Node, index: u16) -> u64 {
    node.start + (size_of::<Header>() + usize::from(index) * size_of::<T>()) as u64
}

#[cfg(test)]
mod tests;
