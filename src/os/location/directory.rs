//! A location in a directory. The directory itself is never created: a missing one may be a volume that is not mounted.

use std::fs::{self, DirEntry, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tokio::sync::Semaphore;

use super::with_text_error;
use crate::progress::Progress;
use conure_node::actors::backup::{
    Listed, Listing, Location, LocationError, Page, Pending, Request,
};
use conure_storage::storage::encryption::object;

const CHUNK_BYTES: usize = 32 * 1024;

/// Bounds the threads and buffers that a hanging network file system can hold.
static CALLS: Semaphore = Semaphore::const_new(8);

#[derive(Clone, derive_more::Display)]
#[display("{}", base.display())]
pub(crate) struct Directory {
    root: PathBuf,
    /// The root, or a folder in it.
    base: PathBuf,
}

impl Directory {
    pub(crate) fn new(root: &Path, folder: &str) -> Directory {
        Directory { root: root.into(), base: root.join(folder).components().collect() }
    }

    fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Directory) -> io::Result<T> + Send + 'static,
    ) -> Request<T> {
        let this = self.clone();
        super::spawn(async move {
            let permit = CALLS.acquire().await;
            let result = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                call(&this)
            });
            result.await.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
                match error.kind() {
                    io::ErrorKind::NotFound
                    | io::ErrorKind::PermissionDenied
                    | io::ErrorKind::NotADirectory
                    | io::ErrorKind::IsADirectory => LocationError::Permanent(error.to_string()),
                    _ => LocationError::Transient(error.to_string()),
                }
            })
        })
    }

    /// Returns `None` for a missing file, but fails if the whole location is missing.
    fn if_present<T>(&self, result: io::Result<T>) -> io::Result<Option<T>> {
        match result {
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.root.is_dir() => Ok(None),
            result => result.map(Some),
        }
    }

    fn create_folder(&self, path: &Path) -> io::Result<()> {
        let Some(parent) = path.parent().filter(|_| path != self.root && !path.is_dir()) else {
            return Ok(());
        };
        self.create_folder(parent)?;
        match fs::DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => File::open(parent)?.sync_all(),
        }
    }

    fn entries(&self, folder: &str) -> io::Result<Vec<DirEntry>> {
        self.if_present(fs::read_dir(self.base.join(folder)))?.into_iter().flatten().collect()
    }

    fn folders_in(&self, folder: &str) -> io::Result<Vec<String>> {
        let mut folders = Vec::new();
        for entry in self.entries(folder)? {
            if self.if_present(fs::metadata(entry.path()))?.is_some_and(|it| it.is_dir()) {
                folders.extend(entry.file_name().into_string());
            }
        }
        Ok(folders)
    }

    fn walk(&self, folder: &str, after: &str) -> io::Result<Vec<Listed>> {
        let mut objects = Vec::new();
        for entry in self.entries(folder)? {
            let name = format!("{folder}/{}", entry.file_name().display());
            if *name < *after && !after.starts_with(&name) {
                continue;
            }
            match self.if_present(entry.metadata())? {
                Some(metadata) if metadata.is_dir() => objects.extend(self.walk(&name, after)?),
                // A file that was just merged stays listed, since its replacement may not be. Its reader lists again.
                metadata => objects.push(Listed { name, bytes: metadata.map_or(0, |it| it.len()) }),
            }
        }
        Ok(objects)
    }
}

impl Location for Directory {
    fn put(&self, name: &str, bytes: Bytes) -> Pending<()> {
        let path = self.base.join(name);
        // Only `begin` creates a timeline. The rest of one must not appear in a volume that was mounted meanwhile.
        let timeline = name
            .split_once("/log/")
            .or(name.split_once("/snapshot/"))
            .map(|(it, _)| self.base.join(it));
        with_text_error(self.call(move |this| {
            timeline.map(fs::metadata).transpose()?;
            let folder = path.parent().unwrap_or(&this.root);
            this.create_folder(folder)?;
            let mut file = tempfile::NamedTempFile::new_in(folder)?;
            file.write_all(&bytes)?;
            file.as_file().sync_data()?;
            file.persist(&path)?;
            File::open(folder)?.sync_all()
        }))
    }

    fn download(&self, name: &str, _: Progress) -> Request<Option<Bytes>> {
        let path = self.base.join(name);
        super::join(self.call(move |this| {
            let Some(mut file) = this.if_present(File::open(path))? else { return Ok(None) };
            let len = file.metadata()?.len().min(object::MAX_BYTES as u64) as usize;
            let chunks = (0..len).step_by(CHUNK_BYTES).map(|offset| {
                let mut chunk = vec![0; CHUNK_BYTES.min(len - offset)];
                file.read_exact(&mut chunk).map(|()| chunk.into())
            });
            chunks.collect::<io::Result<_>>().map(Some)
        }))
    }

    fn page(&self, listing: &Listing) -> Request<Page> {
        let Listing { folder, only_folders, after, .. } = listing.clone();
        self.call(move |this| {
            Ok(if only_folders {
                Page { folders: this.folders_in(&folder)?, ..Page::default() }
            } else {
                Page { objects: this.walk(&folder, &after.unwrap_or_default())?, ..Page::default() }
            })
        })
    }

    fn delete(&self, names: &[String]) -> Pending<()> {
        let paths = Vec::from_iter(names.iter().map(|name| self.base.join(name)));
        with_text_error(self.call(move |this| {
            for path in paths {
                this.if_present(fs::remove_file(&path))?;
                // This stops at the first folder that is not empty.
                let _ = path
                    .ancestors()
                    .skip(1)
                    .take_while(|it| *it != this.base)
                    .try_for_each(fs::remove_dir);
            }
            Ok(())
        }))
    }
}
