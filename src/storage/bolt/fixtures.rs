//! Builders of synthetic bbolt files, for tests.

use zerocopy::{FromZeros, IntoBytes};

use super::page::{self, BRANCH, BranchElement, Bucket, Header, LEAF, LeafElement, Meta};

/// A page without its header: flags, element count, and the elements with their keys and values.
pub(crate) struct RawPage(pub u16, pub u16, pub Vec<u8>);

pub(crate) type Pair<'a> = (&'a [u8], &'a [u8], u32);

/// Builds a leaf from keys, values and flags.
pub(crate) fn leaf(pairs: &[Pair<'_>]) -> RawPage {
    let (mut elements, mut rest) = (Vec::new(), Vec::new());
    for (index, (key, value, flags)) in pairs.iter().enumerate() {
        let position = (pairs.len() - index) * size_of::<LeafElement>() + rest.len();
        let element = LeafElement {
            flags: (*flags).into(),
            position: (position as u32).into(),
            key_bytes: (key.len() as u32).into(),
            value_bytes: (value.len() as u32).into(),
        };
        elements.extend_from_slice(element.as_bytes());
        rest.extend_from_slice(&[*key, *value].concat());
    }
    RawPage(LEAF, pairs.len() as u16, [elements, rest].concat())
}

pub(crate) fn branch(children: &[u64]) -> RawPage {
    let element = |child: &u64| BranchElement {
        position: (size_of::<BranchElement>() as u32).into(),
        key_bytes: 0.into(),
        child: (*child).into(),
    };
    let elements: Vec<_> = children.iter().map(element).collect();
    RawPage(BRANCH, children.len() as u16, elements.as_bytes().to_vec())
}

fn header(page: u64, RawPage(flags, count, _): &RawPage, overflow: u32) -> Header {
    Header {
        page: page.into(),
        flags: (*flags).into(),
        count: (*count).into(),
        overflow: overflow.into(),
    }
}

/// Returns the value of an inline bucket that consists of this page.
pub(crate) fn inline(page: &RawPage) -> Vec<u8> {
    let bucket = Bucket { root: 0.into(), sequence: 0.into() };
    [bucket.as_bytes(), header(0, page, 0).as_bytes(), &page.2].concat()
}

pub(crate) fn bucket(root: u64) -> Vec<u8> {
    Bucket { root: root.into(), sequence: 0.into() }.as_bytes().to_vec()
}

/// Builds a file from these pages. The first, page 2, is the root of the tree of buckets.
pub(crate) fn file(page_bytes: usize, raw_pages: &[RawPage]) -> Vec<u8> {
    let mut pages = Vec::new();
    for page in raw_pages {
        let number = 2 + (pages.len() / page_bytes) as u64;
        let overflow = (size_of::<Header>() + page.2.len()).div_ceil(page_bytes) - 1;
        let end = pages.len() + (overflow + 1) * page_bytes;
        pages.extend_from_slice(header(number, page, overflow as u32).as_bytes());
        pages.extend_from_slice(&page.2);
        pages.resize(end, 0);
    }
    let count = 2 + (pages.len() / page_bytes) as u64;
    let mut bytes = Vec::new();
    // The older meta page refers to a root that does not exist.
    for (number, root) in [(0, 2), (1, 99)] {
        let mut meta = Meta::new_zeroed();
        (meta.magic, meta.version) = (page::MAGIC.into(), page::VERSION.into());
        meta.page_bytes = (page_bytes as u32).into();
        (meta.root.root, meta.pages) = (root.into(), count.into());
        meta.transaction = (10 - number).into();
        meta.checksum = meta.sum().into();
        let start = bytes.len();
        bytes.extend_from_slice(header(number, &RawPage(page::META, 0, Vec::new()), 0).as_bytes());
        bytes.extend_from_slice(meta.as_bytes());
        bytes.resize(start + page_bytes, 0);
    }
    bytes.extend_from_slice(&pages);
    bytes
}
