//! On-disk storage, the lowest layer of the crate. It is synchronous and depends on no actors, async runtime or Raft
//! library.
//!
//! # The B-tree file, `conure.db`
//!
//! A copy-on-write B-tree with a single writer and lock-free snapshots. Each commit creates a new *root*: one state of
//! all trees in the file. A root becomes durable at a checkpoint; between checkpoints, the Raft log makes each commit
//! durable. The modules, in reading order:
//!
//! ```text
//! pages           the file as a set of pages
//!   page          the page format: header, checksum and page reference
//!   meta          the two meta pages that point to the durable root
//!   freemap       page allocation, and reuse of pages that no root in use contains
//!   cache         the page cache, with lock-free reads
//!   pager         page loading and verification
//!   nonblocking   reads that fail instead of waiting for the disk
//!   preload       few large requests for work that needs many pages
//!   uncached      large scans that bypass the cache
//!   draft         the uncommitted pages of a write transaction (copy-on-write)
//!   dirty         the pages that the next checkpoint writes
//! btree           get, put and remove
//!   node          slotted pages of sorted cells
//!   rebalance     node splits and merges, together with `split`
//!   append        fast path for puts in key order
//!   overwrite     access to the value that a put replaces
//!   prefetch      early loading of the nodes that writes will need
//!   bulk_remove   removal of key ranges
//!   bulk_replace  replacement of consecutive values
//!   totals        the number and size of the live records below each branch cell
//! store           commits and space accounting
//!   root          the result of a commit: trees and metadata
//!   txn           atomic write transactions
//!   snapshot      a read-only view that pins one root
//!   cursor        double-ended range iteration
//!   checkpoint    the writes and fsyncs that make a root durable
//!   open          opening or creating the file, and finding its durable root
//!   compact       incremental compaction: packs leaves and shrinks the file
//!   costs         decisions that depend on the device and on the memory
//!   warm_up       loads the records into the page cache
//!   tree_sizes    the pages that one tree uses
//! verify          consistency checks
//!   walk          traversal that verifies and accounts for every page
//!   claims        the bitmap of the pages that it has accounted for
//!   check         the same traversal on an open store
//!   scrub         incremental verification of all pages while the store is in use
//!   position      the file from which an interrupted scrub continues
//! record_head     the part of a record's encoding that the totals depend on
//! error           errors, classified by how the caller must react
//! ```
//!
//! Callers use [`store`] and the types that it returns. They should not name a type of a private module unless it is
//! re-exported here.
//!
//! # The other modules
//!
//! ```text
//! disk            the trait for file I/O, with a real and an in-memory implementation
//! log             the Raft log
//! kv              the replicated state machine: keys, history, leases and users
//! compression     zstd frames and dictionaries, for the values that `kv` stores
//! engine          selects the engine under `kv`: `store`, or `rocks` with the feature `rocksdb`
//! backup          snapshot streams and backup files
//! encryption      encryption of data files and backups
//! external_sort   sorts more keys than fit into memory, for etcd's file format
//! cancellation    ends such a sort when its client has left
//! bolt            etcd's database file format
//! node_file       the table of the kinds of files
//! identity        the file that names the node and its cluster
//! marker          the files that record the outcome of a recovery
//! reserve         disk space set aside for when the disk is full
//! inspect         offline inspection of a data directory
//! migrate         the rules and the formats of earlier releases
//! versions        version numbers of all stored formats
//! ```

pub mod backup;
pub mod bolt;
mod btree;
pub mod cancellation;
mod compression;
pub mod disk;
pub mod encryption;
pub mod engine;
pub mod error;
mod external_sort;
pub mod identity;
pub mod inspect;
pub mod kv;
pub mod log;
pub mod marker;
pub mod migrate;
pub mod node_file;
mod pages;
mod platform;
mod record_head;
pub mod reserve;
#[cfg(feature = "rocksdb")]
mod rocks;
pub mod store;
pub mod verify;
pub mod versions;

pub use btree::node::MAX_TREE_KEY_BYTES;
pub use pages::cache::KEPT_CACHE_BYTES;
pub use pages::large_reads::without_large_values;
pub use pages::nonblocking::without_blocking;
pub use pages::page::TxnId;
pub use pages::pager::StoredValue;
pub use store::root::{METADATA_BYTES, Metadata, TreeId};
pub use store::warm_up::WarmUp;

#[cfg(test)]
mod tests;
