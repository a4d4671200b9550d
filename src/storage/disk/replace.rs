//! The atomic and durable replacement of a small file. A crash leaves the old contents or the new ones.

// Like `file`, this accesses real files.
#![allow(clippy::disallowed_methods)]

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::file::sync_directory;
use super::{Disk, DiskFile};
use crate::storage::node_file::NEW_SUFFIX;

/// Replaces the file `name` of `disk` with what `write` puts into an empty one.
pub(in crate::storage) fn replace_file(
    disk: &dyn Disk,
    name: &str,
    write: impl FnOnce(&dyn DiskFile) -> io::Result<()>,
) -> io::Result<()> {
    let new_name = format!("{name}{NEW_SUFFIX}");
    let replace = || {
        let file = disk.open(&new_name)?;
        file.set_len(0)?;
        write(&*file)?;
        file.sync_data()?;
        disk.rename(&new_name, name)
    };
    // Release the space of a partial file: a full disk may have caused the failure.
    replace().inspect_err(|_| drop(disk.remove(&new_name)))?;
    disk.sync_dir()
}

/// Replaces the file at `path` with one that has these contents and permissions.
pub fn replace_path(path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    replace_path_with(path, |new_path| {
        let mut file = File::options().write(true).create_new(true).mode(mode).open(new_path)?;
        file.write_all(contents)?;
        file.sync_all()
    })
}

/// Replaces `path` with the file or link that `create` makes durable at another path.
pub(super) fn replace_path_with(
    path: &Path,
    create: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let new_path = path.with_added_extension(&NEW_SUFFIX[1..]);
    fs::remove_file(&new_path).or_else(ignore(ErrorKind::NotFound))?;
    create(&new_path)?;
    fs::rename(&new_path, &path)?;
    // Certificates may be written to a network share, which cannot sync a directory, or to a directory that cannot be read.
    let synced = File::open(path.parent().unwrap_or(&path)).and_then(|it| sync_directory(&it));
    synced.or_else(ignore(ErrorKind::Unsupported)).or_else(ignore(ErrorKind::PermissionDenied))
}

fn ignore(kind: ErrorKind) -> impl Fn(io::Error) -> io::Result<()> {
    move |error| if error.kind() == kind { Ok(()) } else { Err(error) }
}
