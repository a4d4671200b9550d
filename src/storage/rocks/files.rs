//! The mapping from a store's file to its RocksDB directory.
//!
//! In place of the B-tree's file, a store has a pointer file with the name of a sibling directory: `rocks`, or
//! `rocks-N` if that name was taken. Renaming, removing or looking for a store's file therefore works as it does for
//! the B-tree: a received snapshot, built in its own directory, is installed with one rename.
//!
//! A directory is removed once no file refers to it and it has no readers. Leftovers from a crash are removed at the
//! next start.
//!
//! The pointer file is as long as the B-tree's meta pages, so that a build without RocksDB recognizes it instead of
//! reporting corruption.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rocksdb::{DB, Options};

use super::store::storage_error;
use crate::storage::disk::{Disk, replace_file};
use crate::storage::error::StorageError;
use crate::storage::kv::FILE;
use crate::storage::node_file::{NodeFile, ROCKS_DIRECTORY};
use crate::storage::pages::meta::{MAGIC, META_BYTES, META_PAGES, ROCKS_MAGIC};
use crate::storage::pages::page::PAGE_BYTES;

/// The directory of an open store, and the pointer file through which it was opened.
pub struct Home {
    disk: Arc<dyn Disk>,
    file: String,
    /// The parent of the directory; `name` is its name there.
    parent: PathBuf,
    name: String,
}

impl Home {
    /// Opens the store that `file` points to, or creates both.
    pub fn open(
        disk: &Arc<dyn Disk>,
        file: &str,
        mut options: Options,
    ) -> Result<(Home, DB), StorageError> {
        let io = |action| {
            move |source| StorageError::Io { file: disk.locate(file), action, offset: 0, source }
        };
        let parent = disk.directory().map_err(io("find its directory"))?;
        let existing = read(&**disk, file)?;
        let is_new = existing.is_none();
        let name = match existing {
            Some(name) => name,
            None => make_directory(&parent).map_err(io("create its directory"))?,
        };
        let home = Home { disk: Arc::clone(disk), file: file.to_owned(), parent, name };
        if !is_new && !home.path().join("CURRENT").exists() {
            let (expected, found) = ("a RocksDB directory".into(), "none".into());
            return Err(StorageError::Corrupt {
                file: home.location(),
                offset: 0,
                expected,
                found,
            });
        }
        options.create_if_missing(is_new);
        let rocks = DB::open(&options, home.path())
            .map_err(|error| storage_error(home.location(), "open it", error))?;
        if is_new {
            home.write().map_err(io("write the name of its directory"))?;
        }
        home.remove_others();
        Ok((home, rocks))
    }

    pub fn location(&self) -> String {
        self.path().display().to_string()
    }

    fn path(&self) -> PathBuf {
        self.parent.join(&self.name)
    }

    /// Durably writes the pointer file for this directory.
    fn write(&self) -> io::Result<()> {
        replace_file(&*self.disk, &self.file, |file| {
            file.set_len(META_PAGES * PAGE_BYTES as u64)?;
            file.write_at(0, &[&ROCKS_MAGIC, self.name.as_bytes(), b"\n"].concat())
        })
    }

    /// Removes the directories that belong to no store. RocksDB refuses to destroy an open database, which protects the
    /// directories of the main store and of snapshots that are being received.
    fn remove_others(&self) {
        if self.file != FILE {
            return;
        }
        for entry in fs::read_dir(&self.parent).into_iter().flatten().flatten() {
            let is_other = entry
                .file_name()
                .to_str()
                .is_some_and(|name| is_store_directory(name) && name != self.name);
            // RocksDB refuses to destroy an open database.
            if is_other && DB::destroy(&Options::default(), entry.path()).is_ok() {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
    }

    /// Returns whether a pointer file still refers to this directory.
    fn is_referenced(&self) -> Result<bool, StorageError> {
        let points_here = |file| Ok(read(&*self.disk, file)?.is_some_and(|name| name == self.name));
        Ok(points_here(FILE)? || points_here(&self.file)?)
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        if self.is_referenced().is_ok_and(|is_referenced| !is_referenced) {
            // If this fails, the directory is removed at the next start.
            let _ = fs::remove_dir_all(self.path());
        }
    }
}

fn is_store_directory(name: &str) -> bool {
    NodeFile::from_name(name) == Some(NodeFile::RocksDirectory)
}

fn make_directory(parent: &Path) -> io::Result<String> {
    let mut names = std::iter::once(ROCKS_DIRECTORY.to_owned())
        .chain((1..).map(|number| format!("{ROCKS_DIRECTORY}-{number}")));
    loop {
        let name = names.next().unwrap_or_default();
        match fs::DirBuilder::new().mode(0o700).create(parent.join(&name)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            result => return result.map(|()| name),
        }
    }
}

/// Returns the directory name in a pointer file, or `None` if the file does not exist.
fn read(disk: &dyn Disk, file: &str) -> Result<Option<String>, StorageError> {
    let location = disk.locate(file);
    let io = |source| {
        let (file, action) = (location.clone(), "read the name of its directory");
        StorageError::Io { file, action, offset: 0, source }
    };
    if !disk.list().map_err(io)?.iter().any(|name| name == file) {
        return Ok(None);
    }
    let opened = disk.open(file).map_err(io)?;
    let mut bytes = vec![0; opened.len().map_err(io)?.min(META_BYTES as u64) as usize];
    opened.read_at(0, &mut bytes).map_err(io)?;
    if bytes.starts_with(&MAGIC) {
        return Err(StorageError::NotInRocksDb { file: location });
    }
    let name = bytes.strip_prefix(&ROCKS_MAGIC).and_then(|rest| rest.split(|&b| b == b'\n').next());
    match name.and_then(|name| str::from_utf8(name).ok()).filter(|name| is_store_directory(name)) {
        Some(name) => Ok(Some(name.to_owned())),
        None => {
            let found = format!("\"{}\"", bytes[..bytes.len().min(8)].escape_ascii());
            Err(StorageError::Foreign { file: location, found })
        }
    }
}
