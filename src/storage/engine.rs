//! The storage engine under the state machine: the B-tree, or RocksDB with the `rocksdb` feature.
//!
//! Higher layers import these names from here, so the compiler checks both engines against the same callers. The
//! engines share their types for options, statistics, bounds and errors.

/// Whether the engine is RocksDB, which compacts automatically and is not scrubbed.
pub const IS_ROCKSDB: bool = cfg!(feature = "rocksdb");

#[cfg(feature = "rocksdb")]
pub use super::rocks::*;
#[cfg(not(feature = "rocksdb"))]
pub use super::store::Store;
#[cfg(not(feature = "rocksdb"))]
pub use super::store::checkpoint::{Checkpoint, CheckpointDone};
#[cfg(not(feature = "rocksdb"))]
pub use super::store::cursor::{EntryRef, Range};
#[cfg(not(feature = "rocksdb"))]
pub use super::store::snapshot::{Reader, Snapshot};
#[cfg(not(feature = "rocksdb"))]
pub use super::store::txn::{KeptBody, Present, WriteTxn};
#[cfg(not(feature = "rocksdb"))]
pub use super::verify::scrub::Scrub;

/// Must be called before the process exits. Does nothing for the B-tree; only RocksDB needs it.
#[cfg(not(feature = "rocksdb"))]
pub fn before_exit() {}
