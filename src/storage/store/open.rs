//! Opening and creating the B-tree file.
//!
//! Opening reads the two meta pages and the root of the free map, but neither the trees nor the rest of the map, so its
//! cost does not depend on the file's size. An unfinished checkpoint wrote only to pages that are free in the root
//! found here, so no repair is needed.
//!
//! Data that is read from the file may not be durable: a crashed process leaves writes in the OS page cache, and
//! after a failed sync the OS may return data that it will never write. If the store used a root that is not durable,
//! its checkpoints would overwrite pages of the previous root, and a power failure could bring that root back. Opening
//! therefore syncs the directory, then rewrites and syncs the current meta page. That is sufficient, because a meta
//! page is written only after everything that its root references has been synced.
//!
//! A new file is created under a temporary name and renamed once its meta pages are durable. A file with the store's
//! name was therefore valid at some point. If it has no valid meta page, it is corrupt and never new: a file of zeros
//! is rejected, not treated as an empty store.

use std::io;

use crate::storage::disk::{Disk, DiskFile, replace_file};
use crate::storage::error::StorageError;
use crate::storage::migrate::formats::Formats;
use crate::storage::pages::cache::{Cache, CacheWriter};
use crate::storage::pages::freemap::{Freemap, MapPages};
use crate::storage::pages::meta::{META_BYTES, META_PAGES, Meta, MetaError, ROCKS_MAGIC};
use crate::storage::pages::page::{MAX_PAGES, PAGE_BYTES};
use crate::storage::pages::pager::Pager;

/// A newly opened file.
pub(crate) struct OpenedFile {
    pub pager: Pager,
    pub cache: CacheWriter,
    pub meta: Meta,
    pub freemap: Freemap,
}

/// Opens the store's file, creating an empty one if it does not exist.
pub(crate) fn open(
    disk: &dyn Disk,
    name: &str,
    cache_bytes: usize,
) -> Result<OpenedFile, StorageError> {
    let location = disk.locate(name);
    let io = |action: &'static str| {
        let file = location.clone();
        move |source: io::Error| StorageError::Io { file, action, offset: 0, source }
    };
    if !disk.list().map_err(io("list its directory"))?.iter().any(|file| file == name) {
        replace_file(disk, name, write_empty_store).map_err(io("create the file"))?;
    }
    let file = disk.open(name).map_err(io("open the file"))?;
    let meta = current_meta(&read_meta_pages(&*file, &location)?, &location)?;
    let (shared, cache) = Cache::new(cache_bytes);
    let pager = Pager::new(file, location.clone(), shared);
    let freemap = read_map(&pager, &meta)?;
    disk.sync_dir().map_err(io("sync its directory"))?;
    let file = pager.file();
    file.write_at(meta.offset(), &meta.encode()).map_err(io("rewrite the current meta page"))?;
    file.sync_data().map_err(io("sync the current meta page"))?;
    Ok(OpenedFile { pager, cache, meta, freemap })
}

fn write_empty_store(file: &dyn DiskFile) -> io::Result<()> {
    (0..META_PAGES)
        .map(Meta::empty)
        .try_for_each(|meta| file.write_at(meta.offset(), &meta.encode()))
}

/// The two decoded meta pages.
pub(crate) type MetaPages = [Result<Meta, MetaError>; META_PAGES as usize];

/// Reads both meta pages.
pub(crate) fn read_meta_pages(
    file: &dyn DiskFile,
    location: &str,
) -> Result<MetaPages, StorageError> {
    let read = |number: u64| {
        let offset = number * PAGE_BYTES as u64;
        let mut bytes = [0; META_BYTES];
        match file.read_at(offset, &mut bytes) {
            Ok(()) if bytes.starts_with(&ROCKS_MAGIC) => {
                Err(StorageError::InRocksDb { file: location.to_owned() })
            }
            Ok(()) => Ok(Meta::decode(&bytes)),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Ok(Err(MetaError::Damaged { found: "the end of the file".into() }))
            }
            Err(source) => {
                let (file, action) = (location.to_owned(), "read a meta page");
                Err(StorageError::Io { file, action, offset, source })
            }
        }
    };
    Ok([read(0)?, read(1)?])
}

/// Returns the current meta page: the valid one with the higher checkpoint sequence.
pub(crate) fn current_meta(
    [first, second]: &MetaPages,
    location: &str,
) -> Result<Meta, StorageError> {
    let file = location.to_owned();
    match (first, second) {
        // One meta page of an unsupported version is enough to refuse the file: the release that wrote it may have
        // written a newer checkpoint than the other meta page points to.
        (Err(MetaError::OtherVersion { found }), _)
        | (_, Err(MetaError::OtherVersion { found })) => Err(StorageError::OtherVersion {
            file,
            found: *found,
            supported: Formats::NEWEST.store,
        }),
        (Ok(first), Ok(second)) if first.sequence > second.sequence => Ok(*first),
        (_, Ok(meta)) | (Ok(meta), _) => Ok(*meta),
        (Err(MetaError::Foreign { found }), Err(MetaError::Foreign { .. })) => {
            Err(StorageError::Foreign { file, found: found.clone() })
        }
        (Err(first), Err(second)) => {
            let (first, second) = (first.to_string(), second.to_string());
            Err(StorageError::NoMeta { file, first, second })
        }
    }
}

/// Reads the root of the free map that a meta page references.
pub(crate) fn read_map(pager: &Pager, meta: &Meta) -> Result<Freemap, StorageError> {
    let has_map = meta.map.is_some() || meta.end == META_PAGES;
    let in_file = |end: u64| (META_PAGES..=meta.end).contains(&end) && meta.end <= MAX_PAGES;
    let roots = meta.root.trees.iter().filter_map(|tree| tree.root);
    if !has_map
        || !in_file(meta.end)
        || !roots.chain(meta.map).all(|at| at.span > 0 && in_file(at.end()))
    {
        let expected = "a free map and page references within the file".to_string();
        return Err(StorageError::Corrupt {
            file: pager.location().to_owned(),
            offset: meta.offset(),
            expected,
            found: format!("{meta:?}"),
        });
    }
    let Some(at) = meta.map else { return Ok(Freemap::new()) };
    Freemap::decode_root(at, &pager.payload(at)?, meta.end)
        .map_err(|found| MapPages::damaged(pager, at, found))
}
