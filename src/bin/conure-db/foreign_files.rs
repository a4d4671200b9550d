//! The data files of metaStore and of the Go ConureDB. They lie where a node keeps its own, but it cannot read them.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use conure_storage::storage::identity;

use crate::from_etcd::holds_node;

/// The name of the Go ConureDB's database file, and its first bytes: a magic number and the version 1.
const GO_FILE: &str = "conure.db";
const GO_HEADER: [u8; 8] = *b"UNOC\x01\0\0\0";

/// Fails if `directory` holds the data of one of those programs, and no node.
pub fn reject(directory: &Path) -> io::Result<()> {
    let Some(owner) = owner_of(directory) else { return Ok(()) };
    Err(io::Error::other(format!(
        "{} holds the files of {owner}, which this program cannot read. Start this node in another directory, or move those \
         files away, and copy the values from that program through the API",
        directory.display()
    )))
}

fn owner_of(directory: &Path) -> Option<&'static str> {
    let mut header = [0; GO_HEADER.len()];
    let read = File::open(directory.join(GO_FILE)).and_then(|mut it| it.read_exact(&mut header));
    if read.is_ok() && header == GO_HEADER && !directory.join(identity::FILE).exists() {
        return Some("the Go ConureDB");
    }
    if holds_node(directory) {
        return None;
    }
    let has_rocksdb = ["CURRENT", "IDENTITY"].iter().all(|name| directory.join(name).is_file());
    // A node's start reports a directory that cannot be read.
    (has_rocksdb || list_raft_files(directory).unwrap_or(false)).then_some("the metaStore project")
}

/// Returns whether `folder` has, or may have, a log or a snapshot of etcd's Raft library, which metaStore uses too.
pub fn holds_raft_files(folder: &Path) -> bool {
    list_raft_files(folder).unwrap_or_else(|error| {
        !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
    })
}

fn list_raft_files(folder: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(folder)? {
        if is_raft_file(&entry?.file_name().to_string_lossy()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Such a file is named by two hexadecimal numbers.
fn is_raft_file(name: &str) -> bool {
    let stem = name.strip_suffix(".wal").or(name.strip_suffix(".snap"));
    let numbers = stem.and_then(|stem| stem.split_once('-'));
    numbers.is_some_and(|(first, second)| {
        [first, second].iter().all(|it| u64::from_str_radix(it, 16).is_ok())
    })
}
