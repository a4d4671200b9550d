//! The RocksDB engine, which replaces the B-tree as [`super::engine`] in a build with the feature `rocksdb`.
//!
//! Types and methods have the same names and semantics as those of the B-tree: a single writer, snapshots from any
//! thread, in-memory commits, and checkpoints that make them durable. The files, in reading order:
//!
//! ```text
//! files      selects the current RocksDB directory and removes old ones
//! snapshot   a read-only view of one committed state
//! range      iteration over a key range, from either end
//! txn        write transactions: uncommitted changes, and reads that see them
//! store      commits and checkpoints
//! ```
//!
//! # Keys
//!
//! There is a single column family, so that all trees share one memtable and are flushed atomically. A RocksDB key is
//! the tree number followed by the key within that tree. One more key, which sorts after all trees, stores the *root*:
//! the metadata and the entry count of each tree. Each stored value ends with one byte that gives the length of its
//! head, the part that the B-tree would keep in the leaf.
//!
//! # Crash safety
//!
//! A commit is one write batch that includes the root. It bypasses RocksDB's write-ahead log, since the Raft log
//! already has the data. RocksDB flushes at checkpoints and whenever else it chooses, but always in order and never
//! part of a batch. The disk therefore always holds the state after some batch, at or after the last checkpoint, and
//! the root records where replay of the Raft log must start.
//!
//! # Work left to RocksDB
//!
//! RocksDB compacts continuously, so [`Store::can_compact`] returns `false`. It verifies what it reads, so [`Scrub`]
//! does nothing. Its files cannot be examined with `conure-db check` and `inspect`; use `ldb` and `sst_dump`.

mod files;
mod range;
mod snapshot;
mod store;
#[cfg(test)]
mod tests;
mod txn;

pub use self::range::{EntryRef, Range};
pub use self::snapshot::{Reader, Snapshot};
pub use self::store::{Checkpoint, CheckpointDone, Store, before_exit};
pub use self::txn::{KeptBody, Present, WriteTxn};
use super::btree::node::MAX_INLINE_VALUE_BYTES;
use super::pages::pager::StoredValue;
use super::store::root::{TREES, TreeId};
use super::verify::scrub::ScrubReport;
use bytes::Bytes;

/// The key of the root.
const ROOT: &[u8] = &[TREES as u8];

/// A no-op scrub.
#[derive(Debug, Default)]
pub struct Scrub(());

impl Scrub {
    pub fn at(_: u8, _: Vec<u8>) -> Scrub {
        Scrub(())
    }

    pub fn position(&self) -> (u8, Vec<u8>) {
        (0, Vec::new())
    }

    pub fn step(&mut self, _: &Snapshot, _: u64) -> ScrubReport {
        ScrubReport { is_pass_done: true, ..ScrubReport::default() }
    }
}

/// Returns the RocksDB key for a key in a tree.
fn key_in(tree: TreeId, key: &[u8]) -> Vec<u8> {
    [&[tree.index() as u8], key].concat()
}

/// Encodes a value for storage: head, body, and one byte with the length of the head.
fn encode_value(head: &[u8], body: &[u8]) -> Vec<u8> {
    [head, body, &[head.len() as u8]].concat()
}

/// Splits a stored value into head and body. A short value is all head, as in a B-tree leaf.
fn split_value(stored: &[u8]) -> (&[u8], &[u8]) {
    match stored.split_last() {
        Some((&head, value)) if value.len() > MAX_INLINE_VALUE_BYTES => {
            value.split_at(usize::from(head).min(value.len()))
        }
        Some((_, value)) => (value, &[]),
        None => (&[], &[]),
    }
}

/// Copies a stored value into an owned head and body.
fn stored(bytes: &[u8]) -> StoredValue {
    let (head, body) = split_value(bytes);
    StoredValue { head: Bytes::copy_from_slice(head), body: Bytes::copy_from_slice(body) }
}
