//! Best-effort decoding of a single page.

use super::{PageKind, PageRef, StoreFile};
use crate::storage::btree::node::{MAX_NODE_PAGES, Node, Payload};
use crate::storage::error::StorageError;
use crate::storage::pages::freemap::{Freemap, GROUP_PAGES};
use crate::storage::pages::meta::{META_PAGES, Meta, MetaError};
use crate::storage::pages::page::{self, PAGE_BYTES};

/// A decoded page.
#[derive(Debug)]
pub struct PageDump {
    pub number: u64,
    /// The file offset, and the number of bytes read there.
    pub offset: u64,
    pub len_bytes: usize,
    /// Whether the page belongs to the durable root or its free map; `None` if the map is unreadable.
    pub is_live: Option<bool>,
    pub content: Content,
}

/// The contents of a page.
#[derive(Debug)]
pub enum Content {
    Meta {
        meta: Result<Box<Meta>, MetaError>,
        /// Whether this is the current meta page: the valid one with the higher checkpoint sequence.
        in_force: bool,
    },
    /// A page with a header. `body` is `None` if corruption made the contents unreadable.
    Extent {
        kind: Option<PageKind>,
        reference: PageRef,
        checksum: Checksum,
        /// A description of the corruption, if any was found.
        damage: Option<String>,
        body: Option<Body>,
    },
    /// Bytes without a page header: a free page, or the middle of an extent.
    Other { first_bytes: Vec<u8> },
}

/// The stored and the computed checksum of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checksum {
    pub stored: u32,
    pub computed: u32,
}

/// The contents of a page after its header.
#[derive(Debug)]
pub enum Body {
    Node(NodeDump),
    Value {
        len_bytes: usize,
        first_bytes: Vec<u8>,
    },
    /// The root of the free map: the map page and the free page count of each group of pages.
    MapRoot(Vec<(Option<PageRef>, u32)>),
    /// The bitmap of one group of the free map. `pages` is the range of page numbers that it covers, or `None` if the
    /// current map root does not reference this page.
    MapGroup {
        pages: Option<std::ops::Range<u64>>,
        /// Number of live pages in the group.
        live: u32,
    },
}

/// A leaf or a branch.
#[derive(Debug)]
pub struct NodeDump {
    pub level: u8,
    pub prefix: Vec<u8>,
    pub used_bytes: usize,
    pub dead_bytes: usize,
    pub cells: Vec<CellDump>,
}

/// A cell, with its full key.
#[derive(Debug)]
pub struct CellDump {
    pub offset: usize,
    pub key: Vec<u8>,
    /// The payload of the cell.
    pub carries: CellPayload,
}

/// The payload of a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CellPayload {
    Value {
        len_bytes: usize,
    },
    /// A value of which `head_bytes` are in the leaf and the rest in the overflow page `page`.
    LongValue {
        len_bytes: usize,
        head_bytes: usize,
        page: PageRef,
    },
    Child(PageRef),
}

/// Number of bytes shown of a value or of a page without a header.
const PREVIEW_BYTES: usize = 64;

impl StoreFile {
    /// Reads page `number`. Returns `None` beyond the end of the file.
    pub fn page(&self, number: u64) -> Result<Option<PageDump>, StorageError> {
        let offset = number.saturating_mul(PAGE_BYTES as u64);
        let pages_left = self.len_bytes().saturating_sub(offset) / PAGE_BYTES as u64;
        if pages_left == 0 {
            return Ok(None);
        }
        let mut bytes = self.read(offset, PAGE_BYTES)?;
        if number < META_PAGES {
            let content = self.decode_meta(&bytes);
            return Ok(Some(PageDump {
                number,
                offset,
                len_bytes: PAGE_BYTES,
                is_live: Some(true),
                content,
            }));
        }
        let content = if page::has_magic(&bytes) {
            let span = page::reference(&bytes).span;
            let is_node = matches!(page::kind_of(&bytes), Some(PageKind::Leaf | PageKind::Branch));
            let max_span = if is_node { MAX_NODE_PAGES.into() } else { pages_left };
            // A corrupt header may contain any span.
            if (1..=max_span.min(pages_left)).contains(&u64::from(span)) {
                bytes = self.read(offset, span as usize * PAGE_BYTES)?;
            }
            self.decode_extent(number, &bytes)
        } else {
            Content::Other { first_bytes: bytes[..PREVIEW_BYTES].to_vec() }
        };
        let is_live = self.is_live(number);
        Ok(Some(PageDump { number, offset, len_bytes: bytes.len(), is_live, content }))
    }

    fn read(&self, offset: u64, len_bytes: usize) -> Result<Vec<u8>, StorageError> {
        let mut bytes = vec![0; len_bytes];
        self.pager.file().read_at(offset, &mut bytes).map_err(|source| StorageError::Io {
            file: self.location().to_owned(),
            action: "read",
            offset,
            source,
        })?;
        Ok(bytes)
    }

    fn decode_meta(&self, bytes: &[u8]) -> Content {
        let meta = Meta::decode(bytes).map(Box::new);
        let is_current = meta.as_ref().is_ok_and(|meta| self.meta().is_ok_and(|it| it == **meta));
        Content::Meta { meta, in_force: is_current }
    }

    fn decode_extent(&self, number: u64, bytes: &[u8]) -> Content {
        let reference = page::reference(bytes);
        let kind = page::kind_of(bytes);
        let at = PageRef { number, span: (bytes.len() / PAGE_BYTES) as u32, ..reference };
        let mut corruption = page::verify(bytes, at)
            .err()
            .map(|mismatch| format!("expected {}, found {}", mismatch.expected, mismatch.found));
        let body = match self.decode_body(kind, reference, bytes) {
            Ok(body) => body,
            Err(found) => {
                corruption.get_or_insert(found);
                None
            }
        };
        let checksum =
            Checksum { stored: page::stored_checksum(bytes), computed: page::checksum(bytes) };
        Content::Extent { kind, reference, checksum, damage: corruption, body }
    }

    fn decode_body(
        &self,
        kind: Option<PageKind>,
        at: PageRef,
        bytes: &[u8],
    ) -> Result<Option<Body>, String> {
        let payload = || {
            bytes
                .get(page::payload_range(bytes))
                .ok_or("a payload that is longer than its page".to_owned())
        };
        Ok(Some(match kind {
            None => return Ok(None),
            Some(PageKind::Leaf | PageKind::Branch) => {
                Node::validate(bytes)?;
                Body::Node(dump_node(bytes))
            }
            Some(PageKind::Value) => {
                let payload = payload()?;
                let first_bytes = payload[..payload.len().min(PREVIEW_BYTES)].to_vec();
                Body::Value { len_bytes: payload.len(), first_bytes }
            }
            Some(PageKind::Map) => {
                let meta = self.meta().map_err(|error| error.to_string())?;
                let map = match meta.map.filter(|&root| root == at) {
                    Some(root) => Some(Freemap::decode_root(root, payload()?, meta.end)?),
                    None => None,
                };
                match map {
                    Some(map) => Body::MapRoot(map.groups().collect()),
                    None => self.decode_map_group(&meta, at, payload()?),
                }
            }
        }))
    }

    fn decode_map_group(&self, meta: &Meta, at: PageRef, payload: &[u8]) -> Body {
        let map = self.free_map(meta).ok();
        let group = map.and_then(|map| map.groups().position(|(page, _)| page == Some(at)));
        let first = group.map(|group| group as u64 * GROUP_PAGES);
        Body::MapGroup {
            pages: first.map(|first| first..meta.end.min(first + GROUP_PAGES)),
            live: payload.iter().map(|byte| byte.count_ones()).sum(),
        }
    }
}

fn dump_node(bytes: &[u8]) -> NodeDump {
    let node = Node::new(bytes);
    let cells = (0..node.count()).map(|slot| CellDump {
        offset: node.cell_offset(slot),
        key: node.key(slot),
        carries: match node.payload(slot) {
            Payload::Inline(value) => CellPayload::Value { len_bytes: value.len() },
            Payload::Overflow { head, len_bytes, page, remainder } => CellPayload::LongValue {
                len_bytes: len_bytes as usize,
                head_bytes: head.len() + remainder.len(),
                page,
            },
            Payload::Child(page, _) => CellPayload::Child(page),
        },
    });
    NodeDump {
        level: node.level(),
        prefix: node.prefix().to_vec(),
        used_bytes: node.used_bytes(),
        dead_bytes: node.dead_bytes(),
        cells: cells.collect(),
    }
}
