//! Mirrors the subdirectories of a directory, with a symbolic link for each file.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;

use tempfile::TempDir;

use crate::storage::disk::Disk;
use crate::storage::node_file::LOCK;

/// Creates a temporary directory that mirrors the subdirectories of `base`, if that is a real directory. It is removed
/// on drop.
pub(crate) fn to_folders(base: &dyn Disk) -> io::Result<TempDir> {
    let links = tempfile::tempdir()?;
    let Ok(directory) = base.directory() else { return Ok(links) };
    let directory = std::path::absolute(directory)?;
    for folder in fs::read_dir(directory)? {
        let folder = folder?;
        if !folder.file_type()?.is_dir() {
            continue;
        }
        let copy = links.path().join(folder.file_name());
        fs::create_dir(&copy)?;
        for file in fs::read_dir(folder.path())? {
            let file = file?;
            // Skip RocksDB's own lock file, which has the same name as ours.
            if file.file_name() != LOCK {
                symlink(file.path(), copy.join(file.file_name()))?;
            }
        }
    }
    Ok(links)
}
