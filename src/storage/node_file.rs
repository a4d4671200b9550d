//! The table of a node's files. All code that treats them differently by their kind asks it, and docs/FORMAT.md describes them.

use super::marker::Marker;
use super::{identity, kv, reserve};

/// The lock file, which marks a directory as in use.
pub(super) const LOCK: &str = "LOCK";
pub(super) const COMMIT: &str = "commit";
pub(super) const SCRUB: &str = "scrub";
pub(super) const REPLICA_CHECKS: &str = "replica-checks";
/// The file that is being prepared as a spare segment.
pub(super) const PARTIAL_SPARE: &str = "log.part";
/// The file of a log directory that has the path of the data directory. It is not a symbolic link, because two directories
/// that link to each other would send `cp -L` and `scp` into a cycle.
pub(super) const LOG_OWNER: &str = "data-dir";
pub(super) const INCOMING_PREFIX: &str = "incoming-";
/// The first directory of RocksDB. Later ones have a number too.
pub(super) const ROCKS_DIRECTORY: &str = "rocks";
/// The suffixes of a file that is being replaced, and of one that is being copied under another key.
pub(super) const NEW_SUFFIX: &str = ".new";
pub(super) const REKEY_SUFFIX: &str = ".rekey";

/// The kind of a file that a node creates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeFile {
    Identity,
    Store,
    RocksDirectory,
    /// A store under construction, or the scratch file of an import.
    Incoming,
    Segment,
    /// A segment that is kept for reuse, or is being prepared.
    Spare,
    Commit,
    Reserve,
    Marker,
    Lock,
    LogOwner,
    /// The position of an unfinished scrub or of the checks of a KVS node, which includes a key.
    Scrub,
}

/// The place of a file if a node has a separate log directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Directory {
    Data,
    Log,
}

impl NodeFile {
    /// The files of which either shows that a directory holds a node.
    pub const MAIN_FILES: [&str; 2] = [identity::FILE, kv::FILE];

    /// Returns the kind of a complete file, or `None` if no node gives that name to one.
    pub fn from_name(name: &str) -> Option<NodeFile> {
        let is_number = |text: &str| text.parse::<u64>().is_ok();
        let log_suffix = name.strip_prefix("log-").and_then(|rest| Some(rest.split_once('.')?.1));
        Some(match name {
            identity::FILE => NodeFile::Identity,
            kv::FILE => NodeFile::Store,
            ROCKS_DIRECTORY => NodeFile::RocksDirectory,
            PARTIAL_SPARE => NodeFile::Spare,
            COMMIT => NodeFile::Commit,
            reserve::FILE => NodeFile::Reserve,
            SCRUB | REPLICA_CHECKS => NodeFile::Scrub,
            LOCK => NodeFile::Lock,
            LOG_OWNER => NodeFile::LogOwner,
            _ if log_suffix == Some("seg") => NodeFile::Segment,
            _ if log_suffix == Some("spare") => NodeFile::Spare,
            _ if name.starts_with(INCOMING_PREFIX) && name.ends_with(".db") => NodeFile::Incoming,
            _ if name.strip_prefix("rocks-").is_some_and(is_number) => NodeFile::RocksDirectory,
            _ if Marker::ALL.iter().any(|marker| marker.name() == name) => NodeFile::Marker,
            _ => return None,
        })
    }

    /// Works like [`NodeFile::from_name`], but also gives a temporary copy the kind of the file that it will replace.
    pub fn from_any_name(name: &str) -> Option<NodeFile> {
        let original = name.strip_suffix(NEW_SUFFIX).or(name.strip_suffix(REKEY_SUFFIX));
        NodeFile::from_name(original.unwrap_or(name))
    }

    /// Returns whether the file is part of one incarnation, and not of the directory that holds it.
    pub fn belongs_to_incarnation(self) -> bool {
        use NodeFile::*;
        match self {
            Identity | Store | RocksDirectory | Incoming | Segment | Spare | Commit | Reserve
            | Marker | Scrub => true,
            Lock | LogOwner => false,
        }
    }

    /// Returns whether a start fails unless it can read and write the file.
    pub fn is_opened_at_start(self) -> bool {
        use NodeFile::*;
        match self {
            Identity | Store | Segment | Commit | Lock => true,
            RocksDirectory | Incoming | Spare | Reserve | Marker | LogOwner | Scrub => false,
        }
    }

    /// Returns whether the loss of the file loses what the node has acknowledged.
    pub(super) fn is_irreplaceable(self) -> bool {
        use NodeFile::*;
        match self {
            Identity | Store | Segment => true,
            // The store's file leads to a directory of RocksDB, and notices its loss.
            RocksDirectory | Incoming | Spare | Commit | Reserve | Marker | Lock | LogOwner
            | Scrub => false,
        }
    }

    /// Returns whether the file can contain keys, values or users.
    pub(super) fn is_encrypted(self) -> bool {
        use NodeFile::*;
        match self {
            Store | Incoming | Segment | Spare | Scrub => true,
            Identity | RocksDirectory | Commit | Reserve | Marker | Lock | LogOwner => false,
        }
    }

    pub(super) fn directory(self) -> Directory {
        use NodeFile::*;
        match self {
            Store | RocksDirectory | Incoming | Scrub => Directory::Data,
            Identity | Segment | Spare | Commit | Reserve | Marker | Lock | LogOwner => {
                Directory::Log
            }
        }
    }
}

/// Returns a name for a temporary file that is cleaned up if its writer does not finish.
pub(super) fn temp_file_name(label: impl std::fmt::Display) -> String {
    format!("{INCOMING_PREFIX}{label}.db")
}
