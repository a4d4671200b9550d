//! Roots: the state that a commit creates and a checkpoint makes durable. A `Root` covers the whole store, and refers
//! to the root node of each of its trees.
//!
//! A store has a fixed number of trees, identified by [`TreeId`], and a few bytes of *metadata* that the layer above
//! defines. The metadata is for values such as the revision, which must change atomically with the data and are read
//! with every snapshot, without a tree lookup. Both the metadata and the references to the trees are stored in the root
//! itself, which fits in the one sector of a meta page that a disk writes atomically.

use crate::storage::migrate::formats::Formats;
use crate::storage::pages::page::{PageRef, TxnId, u64_at};

/// The tree of the state machine's records.
pub(crate) const RECORDS: TreeId = TreeId::new(0);

/// The tree that grows at one end and shrinks at the other. Its pages are kept together in the file.
pub(crate) const HISTORY: TreeId = TreeId::new(4);

/// Trees in a store.
pub(crate) const TREES: usize = 10;

/// Bytes of metadata.
pub const METADATA_BYTES: usize = 64;

/// The identifier of a tree in a store: a number below `TREES`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TreeId(u8);

impl TreeId {
    /// Returns the identifier of the tree with this number.
    ///
    /// # Panics
    /// If there is no such tree. The layer above defines the numbers as constants.
    pub const fn new(number: u8) -> TreeId {
        assert!((number as usize) < TREES, "tree number out of range");
        TreeId(number)
    }

    /// Returns the identifiers of all trees.
    pub fn all() -> impl Iterator<Item = TreeId> {
        (0..TREES as u8).map(TreeId)
    }

    pub fn index(self) -> usize {
        self.0.into()
    }
}

/// Bytes stored in the root, whose meaning the layer above (the state machine) defines.
pub type Metadata = [u8; METADATA_BYTES];

/// A tree: its root node, or `None` if it is empty, and its number of entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tree {
    pub root: Option<PageRef>,
    pub len: u64,
}

impl Tree {
    /// The encoded size of a tree: the reference to its root node (zeros if it is empty), then its number of entries as
    /// a `u64`.
    pub(crate) const ENCODED_BYTES: usize = PageRef::ENCODED_BYTES + 8;

    pub fn encode(&self, out: &mut [u8]) {
        if let Some(root) = self.root {
            root.encode(out);
        }
        out[PageRef::ENCODED_BYTES..][..8].copy_from_slice(&self.len.to_le_bytes());
    }

    pub fn decode(bytes: &[u8]) -> Tree {
        let root = Some(PageRef::decode(bytes)).filter(|root| root.number != 0);
        Tree { root, len: u64_at(bytes, PageRef::ENCODED_BYTES) }
    }
}

/// The state of all trees after transaction `txn`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Root {
    /// The format version that a reader of this state must support.
    pub format: u32,
    pub txn: TxnId,
    pub trees: [Tree; TREES],
    pub metadata: Metadata,
}

impl Root {
    /// The root of an empty store.
    pub const EMPTY: Root = Root {
        format: Formats::FIRST.store,
        txn: 0,
        trees: [Tree { root: None, len: 0 }; TREES],
        metadata: [0; METADATA_BYTES],
    };

    pub fn tree(&self, id: TreeId) -> Tree {
        self.trees[id.index()]
    }

    /// Returns the total number of entries in all trees.
    pub fn entries(&self) -> u64 {
        self.trees.iter().map(|tree| tree.len).sum()
    }
}
