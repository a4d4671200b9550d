//! Reads a bbolt file, page by page: memory holds one page or one value, however long the file is.
//!
//! Nothing that the file says is believed. A page has to lie inside of the file, an element inside of its page, and a walk
//! (`super::walk`) ends when it has met more pages than there are.

use std::io::{self, Read, Seek, SeekFrom};

use sha2::{Digest, Sha256};
use zerocopy::{FromBytes, FromZeros, KnownLayout};

use super::page::{
    self, BRANCH, BranchElement, Bucket, Header, IS_BUCKET, LEAF, LeafElement, Meta,
};
use super::walk::Walk;
use crate::text::{self, NotText};

/// How much is read at a time where all is read in order.
const PASSING_BYTES: usize = 256 * 1024;

/// What `etcdctl snapshot save` puts behind the pages: a SHA-256 of them. The pages themselves are whole sectors.
const SUM_BYTES: u64 = 32;
const SECTOR_BYTES: u64 = 512;

/// The sizes of pages that bbolt looks for the second meta page by.
const FIRST_PAGE_BYTES: u64 = 1 << 10;
const MOST_PAGE_BYTES: u64 = 1 << 25;

/// Longest key that bbolt takes.
const MAX_KEY_BYTES: u32 = 32_768;

/// Why a file cannot be read as one of bbolt.
#[derive(Debug, thiserror::Error)]
pub enum BoltError {
    #[error("cannot read it at byte {offset}: {source}")]
    Read { offset: u64, source: io::Error },
    #[error("{0}")]
    Packed(NotText),
    #[error(
        "it is no snapshot of etcd, which begins with a meta page of bbolt: take the file that `etcdctl snapshot save` made"
    )]
    Foreign,
    #[error(
        "it ends at byte {found}, and has to have {expected}: it broke off when it was saved or copied"
    )]
    Cut { found: u64, expected: u64 },
    #[error(
        "its {bytes} bytes are not whole pages and a checksum: it was cut or added to when it was saved or copied"
    )]
    Ragged { bytes: u64 },
    #[error("the checksum at its end is not that of its {bytes} bytes: take another copy of it")]
    Sum { bytes: u64 },
    #[error("it is damaged at byte {offset}: {what}; take another copy of it")]
    Damaged { offset: u64, what: &'static str },
}

/// A part of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub offset: u64,
    pub bytes: u32,
}

/// A tree page, or the inside of a bucket that has none of its own.
#[derive(Debug, Clone, Copy)]
pub(super) struct Node {
    begin: u64,
    end: u64,
    pub(super) count: u16,
    pub(super) is_leaf: bool,
}

impl Node {
    pub(super) fn begin(&self) -> u64 {
        self.begin
    }
}

/// A key of a leaf.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub key: Vec<u8>,
    pub value: Span,
    pub is_bucket: bool,
}

/// An open file.
pub struct BoltFile<F> {
    file: F,
    /// Length of the file.
    bytes: u64,
    page_bytes: u64,
    meta: Meta,
    /// What was read last, and where it begins.
    window: Vec<u8>,
    window_at: u64,
}

impl<F: Read + Seek> BoltFile<F> {
    /// Finds the meta page that holds, and sees to it that all pages are there.
    pub fn open(mut file: F) -> Result<BoltFile<F>, BoltError> {
        let bytes = file.seek(SeekFrom::End(0));
        let bytes = bytes.map_err(|source| BoltError::Read { offset: 0, source })?;
        let (window, window_at) = (Vec::new(), 0);
        let mut file = BoltFile {
            file,
            bytes,
            page_bytes: FIRST_PAGE_BYTES,
            meta: Meta::new_zeroed(),
            window,
            window_at,
        };
        if let Err(why @ NotText::Gzip) = text::decode(file.lend(0, bytes.min(2))?) {
            return Err(BoltError::Packed(why));
        }
        file.meta = file.find_meta()?;
        file.page_bytes = file.meta.page_bytes.get().into();
        let expected = file.meta.pages.get().saturating_mul(file.page_bytes);
        match expected > bytes {
            true => Err(BoltError::Cut { found: bytes, expected }),
            false => Ok(file),
        }
    }

    /// Of the two meta pages that are whole the one of the later transaction.
    fn find_meta(&mut self) -> Result<Meta, BoltError> {
        let first = self.meta_at(0)?;
        let second = match &first {
            Some(first) => self.meta_at(first.page_bytes.get().into())?,
            None => {
                let sizes = std::iter::successors(Some(FIRST_PAGE_BYTES), |size| Some(size * 2));
                let mut found = None;
                for size in sizes.take_while(|size| *size <= MOST_PAGE_BYTES) {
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

    /// The meta page that begins there, if there is one that is whole.
    fn meta_at(&mut self, offset: u64) -> Result<Option<Meta>, BoltError> {
        let offset = offset + size_of::<Header>() as u64;
        if offset + size_of::<Meta>() as u64 > self.bytes {
            return Ok(None);
        }
        let meta: Meta = self.read_as(offset)?;
        let sizes = FIRST_PAGE_BYTES..=MOST_PAGE_BYTES;
        let is_whole = (meta.magic.get(), meta.version.get()) == (page::MAGIC, page::VERSION)
            && meta.checksum.get() == meta.sum()
            && meta.page_bytes.get().is_power_of_two()
            && sizes.contains(&meta.page_bytes.get().into());
        Ok(is_whole.then_some(meta))
    }

    /// Compares the checksum that a saved snapshot ends with; says whether there is one. A database of etcd itself has none.
    pub fn check_sum(&mut self) -> Result<bool, BoltError> {
        match self.bytes % SECTOR_BYTES {
            0 => return Ok(false),
            SUM_BYTES => {}
            _ => return Err(BoltError::Ragged { bytes: self.bytes }),
        }
        let bytes = self.bytes - SUM_BYTES;
        let failed = |offset| move |source| BoltError::Read { offset, source };
        self.file.seek(SeekFrom::Start(0)).map_err(failed(0))?;
        let (mut sum, mut buffer) = (Sha256::new(), vec![0; PASSING_BYTES]);
        let mut offset = 0;
        while offset < bytes {
            let piece = &mut buffer[..(bytes - offset).min(PASSING_BYTES as u64) as usize];
            self.file.read_exact(piece).map_err(failed(offset))?;
            sum.update(&*piece);
            offset += piece.len() as u64;
        }
        match self.lend(bytes, SUM_BYTES)? == &sum.finalize()[..] {
            true => Ok(true),
            false => Err(BoltError::Sum { bytes }),
        }
    }

    /// Walks the entries of a bucket in order, if there is such a bucket.
    pub fn bucket(&mut self, name: &[u8]) -> Result<Option<Walk<'_, F>>, BoltError> {
        let root = self.page(self.meta.root.root.get())?;
        let mut buckets = Walk::new(self, root);
        while let Some(entry) = buckets.next()? {
            if entry.is_bucket && entry.key == name {
                let root = self.inside(entry.value)?;
                return Ok(Some(Walk::new(self, root)));
            }
        }
        Ok(None)
    }

    /// The bytes of a value.
    pub fn read(&mut self, span: Span) -> Result<&[u8], BoltError> {
        self.lend(span.offset, span.bytes.into())
    }

    /// How many pages there are: more than a walk can meet.
    pub(super) fn pages(&self) -> u64 {
        self.meta.pages.get()
    }

    /// The tree page of this number.
    pub(super) fn page(&mut self, number: u64) -> Result<Node, BoltError> {
        let begin = number.saturating_mul(self.page_bytes);
        // The first two are the meta pages.
        if number < 2 || number >= self.pages() {
            let what = "it names a page that is not there";
            return Err(BoltError::Damaged { offset: self.window_at, what });
        }
        let header: Header = self.read_as(begin)?;
        let behind = number + 1 + u64::from(header.overflow.get());
        if header.page.get() != number || behind > self.pages() {
            let what = "a page is another one than its place says";
            return Err(BoltError::Damaged { offset: begin, what });
        }
        node(begin, behind * self.page_bytes, &header)
    }

    /// What a bucket begins with: a page of its own, or one inside of its value.
    fn inside(&mut self, bucket: Span) -> Result<Node, BoltError> {
        let Span { offset, bytes } = bucket;
        let end = offset + u64::from(bytes);
        let damaged = |what| BoltError::Damaged { offset, what };
        if (bytes as usize) < size_of::<Bucket>() {
            return Err(damaged("a bucket is cut off"));
        }
        let root = self.read_as::<Bucket>(offset)?.root.get();
        if root != 0 {
            return self.page(root);
        }
        let begin = offset + size_of::<Bucket>() as u64;
        if end - begin < size_of::<Header>() as u64 {
            return Err(damaged("a bucket is cut off"));
        }
        let header: Header = self.read_as(begin)?;
        let node = node(begin, end, &header)?;
        match node.is_leaf {
            true => Ok(node),
            false => Err(damaged("a bucket without a page of its own has branches")),
        }
    }

    /// The entry of a leaf with this index.
    pub(super) fn entry(&mut self, node: &Node, index: u16) -> Result<Entry, BoltError> {
        let at = element_at::<LeafElement>(node, index);
        let element: LeafElement = self.read_as(at)?;
        let (key, value) = (element.key_bytes.get(), element.value_bytes.get());
        let key_at = at + u64::from(element.position.get());
        let value_at = key_at + u64::from(key);
        if key > MAX_KEY_BYTES || value_at + u64::from(value) > node.end {
            let what = "an entry goes beyond its page";
            return Err(BoltError::Damaged { offset: at, what });
        }
        Ok(Entry {
            key: self.lend(key_at, key.into())?.to_vec(),
            value: Span { offset: value_at, bytes: value },
            is_bucket: element.flags.get() & IS_BUCKET != 0,
        })
    }

    /// The page below a branch that has this index.
    pub(super) fn child(&mut self, node: &Node, index: u16) -> Result<u64, BoltError> {
        let element: BranchElement = self.read_as(element_at::<BranchElement>(node, index))?;
        Ok(element.child.get())
    }

    fn read_as<T: FromBytes + KnownLayout>(&mut self, offset: u64) -> Result<T, BoltError> {
        let bytes = self.lend(offset, size_of::<T>() as u64)?;
        Ok(T::read_from_bytes(bytes).expect("as many bytes as it has"))
    }

    /// Lends bytes of the file. What follows them is read along, a page at most.
    fn lend(&mut self, offset: u64, bytes: u64) -> Result<&[u8], BoltError> {
        let end = offset.saturating_add(bytes);
        if end > self.bytes {
            return Err(BoltError::Cut { found: self.bytes, expected: end });
        }
        if offset < self.window_at || end > self.window_at + self.window.len() as u64 {
            let wanted = bytes.max(self.page_bytes).min(self.bytes - offset) as usize;
            let failed = |source| BoltError::Read { offset, source };
            // A read that fails leaves nothing that could be taken for what was asked.
            self.window.clear();
            self.file.seek(SeekFrom::Start(offset)).map_err(failed)?;
            let mut window = std::mem::take(&mut self.window);
            window.resize(wanted, 0);
            self.file.read_exact(&mut window).map_err(failed)?;
            // One long value is no reason to keep as much for the short ones that follow.
            window.shrink_to(PASSING_BYTES);
            (self.window, self.window_at) = (window, offset);
        }
        let begin = (offset - self.window_at) as usize;
        Ok(&self.window[begin..begin + bytes as usize])
    }
}

/// A page from its header, whose elements all have to lie in it.
fn node(begin: u64, end: u64, header: &Header) -> Result<Node, BoltError> {
    let damaged = |what| BoltError::Damaged { offset: begin, what };
    let (count, element_bytes, is_leaf) = match header.flags.get() {
        LEAF => (header.count.get(), size_of::<LeafElement>(), true),
        BRANCH => (header.count.get(), size_of::<BranchElement>(), false),
        _ => return Err(damaged("a page of a tree is neither leaf nor branch")),
    };
    let elements = (size_of::<Header>() + usize::from(count) * element_bytes) as u64;
    match begin + elements > end {
        true => Err(damaged("a page has more entries than it has room for")),
        false => Ok(Node { begin, end, count, is_leaf }),
    }
}

fn element_at<T>(node: &Node, index: u16) -> u64 {
    node.begin + (size_of::<Header>() + usize::from(index) * size_of::<T>()) as u64
}

#[cfg(test)]
mod tests;
