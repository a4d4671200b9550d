//! Durable changes to the small files that etcd mode keeps beside those of its node.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use conure_storage::storage::disk::replace_path;

/// Replaces a file atomically, and creates its directories. Only the owner may read it.
pub fn replace(path: &Path, contents: &[u8]) -> io::Result<()> {
    create_parent(path)?;
    replace_path(path, contents, 0o600)
}

/// Moves a file or directory, and creates the directories of its destination.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    create_parent(to)?;
    fs::rename(from, to)?;
    sync_parent(to).and_then(|()| sync_parent(from))
}

fn create_parent(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let Some(parent) = path.parent().filter(|it| !it.is_dir()) else { return Ok(()) };
    create_parent(parent)?;
    DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
    sync_parent(parent)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    std::path::absolute(path)?.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}
