//! Errors of the B-tree file. Their messages include the remedy.
//!
//! Three predicates determine how a caller reacts:
//!
//! * [`StorageError::is_disk_full`]: free some space and retry.
//! * [`StorageError::is_corrupt`]: refuse the operation, and restore the node from its peers.
//! * `StorageError::is_fatal`: the state on disk is unknown; close the store and replay the log.
//!
//! There is no "not found" variant: a missing key is a normal result.

use std::{fmt, io};

use crate::storage::btree::node::MAX_TREE_KEY_BYTES;
use crate::sync::Mutex;

/// The error of a store operation.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// A disk operation failed. The durable state is unchanged. `offset` is 0 if the operation has none.
    #[error("{file}: cannot {action}{}: {source}", at_byte(*offset))]
    Io { file: String, action: &'static str, offset: u64, source: io::Error },

    /// The bytes read from disk differ from those that were written.
    #[error(
        "{file}: corruption detected, the file is damaged at byte {offset}: expected {expected}, found \
         {found}; check the disk, then move this file's directory away and let the node rejoin, or restore a backup"
    )]
    Corrupt { file: String, offset: u64, expected: String, found: String },

    /// Neither meta page is valid, so no root is known. `first` and `second` describe what is wrong with each.
    #[error(
        "{file}: corruption detected, both meta pages are damaged ({first}; {second}); check the disk, then \
         move this file's directory away and let the node rejoin, or restore a backup"
    )]
    NoMeta { file: String, first: String, second: String },

    /// The file is not a ConureDB store.
    #[error("{file}: not a ConureDB store (it begins with {found}); check the data directory")]
    Foreign { file: String, found: String },

    /// The file is a placeholder for a RocksDB directory.
    #[error(
        "{file}: the data is stored in RocksDB, in a directory next to this file; only a node built with \
         `--features rocksdb` can read it, and `check` and `inspect` do not support it"
    )]
    InRocksDb { file: String },

    /// The file is a B-tree, but this build uses RocksDB.
    #[error(
        "{file}: the data is stored in ConureDB's own file format, which a binary built with `--features \
         rocksdb` cannot read; run a binary built without that feature, or let the node rejoin its cluster \
         with an empty data directory"
    )]
    NotInRocksDb { file: String },

    /// The file was written by a release with another format.
    #[error(
        "{file}: unsupported format version {found}, this release reads version {supported}; run the release \
         that wrote the file"
    )]
    OtherVersion { file: String, found: u32, supported: u32 },

    /// An fsync or the write of a meta page failed. The disk may hold the old root or the new one, and a retry cannot
    /// determine which, because the kernel may drop pages that it failed to write.
    #[error(
        "{file}: cannot {action}: {source}; the state on disk is unknown until the store is reopened"
    )]
    DurabilityUnknown { file: String, action: &'static str, source: io::Error },

    /// The store accepts no more checkpoints, because an earlier one failed with [`StorageError::DurabilityUnknown`].
    #[error(
        "{file}: the store is closed because an earlier checkpoint could not be made durable; reopen the store"
    )]
    Stopped { file: String },

    /// A checkpoint was begun while another was in flight.
    #[error("{file}: a checkpoint is already in progress")]
    CheckpointInFlight { file: String },

    /// An earlier operation of the transaction failed; it can only be dropped.
    #[error("the transaction failed earlier and can only be rolled back")]
    TransactionFailed,

    /// A value passed its checksum but cannot be decoded, or was written at a newer protocol level.
    #[error("{}", describe_bad_value(what))]
    BadValue { what: &'static str },

    #[error("key of {len_bytes} bytes exceeds the B-tree's limit of {MAX_TREE_KEY_BYTES} bytes")]
    KeyTooLong { len_bytes: usize },

    #[error("value of {len_bytes} bytes exceeds the limit of {} bytes", u32::MAX)]
    ValueTooLong { len_bytes: usize },

    /// The file has reached the maximum number of pages that the page table can address.
    #[error("{file}: cannot grow beyond {max_pages} pages")]
    FileTooLarge { file: String, max_pages: u64 },
}

impl StorageError {
    /// Returns whether the disk is full. Nothing has changed, and the operation may be retried.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, StorageError::Io { source, .. } if is_full(source))
    }

    /// Returns whether data on disk is corrupt, so that no retry can succeed.
    pub fn is_corrupt(&self) -> bool {
        matches!(self, StorageError::Corrupt { .. } | StorageError::NoMeta { .. })
    }

    /// Returns whether the store must be closed because its durable state is unknown.
    pub(crate) fn is_fatal(&self) -> bool {
        matches!(self, StorageError::DurabilityUnknown { .. } | StorageError::Stopped { .. })
    }
}

/// Returns whether a disk operation failed for lack of space or quota.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The `what` of a [`StorageError::BadValue`] for data that a newer release wrote.
pub(in crate::storage) const UNSUPPORTED_LEVEL: &str =
    "the root has a protocol level that this release does not support";

fn describe_bad_value(what: &str) -> String {
    if what == UNSUPPORTED_LEVEL {
        format!("{what}; run the release that wrote the data, or a newer one")
    } else {
        format!("invalid stored value: {what}; this is a bug, please report it")
    }
}

fn at_byte(offset: u64) -> String {
    if offset == 0 { String::new() } else { format!(" at byte {offset}") }
}

/// The message of the latest corruption error in a file. Shared between threads.
#[derive(Debug, Default)]
pub(in crate::storage) struct LastCorruption(Mutex<Option<String>>);

impl LastCorruption {
    pub(crate) fn note(&self, error: &impl fmt::Display) {
        *self.0.lock() = Some(error.to_string());
    }

    pub(crate) fn get(&self) -> Option<String> {
        self.0.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn io_error_names_an_offset_only_if_it_has_one() {
        let message = |offset| {
            let (file, source) = ("conure.db".to_owned(), io::Error::other("no device"));
            StorageError::Io { file, action: "read", offset, source }.to_string()
        };
        assert_eq!(message(0), "conure.db: cannot read: no device");
        assert_eq!(message(4_096), "conure.db: cannot read at byte 4096: no device");
    }

    #[test]
    fn newer_protocol_level_is_not_reported_as_a_bug() {
        let message = |what| StorageError::BadValue { what }.to_string();
        assert!(
            message(UNSUPPORTED_LEVEL).ends_with("the release that wrote the data, or a newer one")
        );
        assert!(message("a truncated record").ends_with("this is a bug, please report it"));
    }
}
