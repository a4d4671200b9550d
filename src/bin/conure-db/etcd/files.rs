//! Durable changes to the small files that etcd mode keeps beside those of its node.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

/// Replaces a file atomically, and creates its directories. Only the owner may read it.
pub fn replace(path: &Path, contents: &[u8]) -> io::Result<()> {
    let new = path.with_extension("new");
    create_parent(path)?;
    let mut file =
        File::options().create(true).truncate(true).write(true).mode(0o600).open(&new)?;
    file.write_all(contents)?;
    file.sync_all()?;
    rename(&new, path)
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
