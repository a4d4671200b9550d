//! A copy-on-write overlay that keeps all changes in memory, so that a directory can be opened as a node would open it
//! without being modified.
//!
//! Reads go to the underlying disk, except for blocks that were written, which are kept here. They are discarded with
//! the last handle, so nothing is ever durable and a sync is a no-op.
//!
//! RocksDB opens its own files, so it gets a separate real directory with symbolic links to the original files. RocksDB
//! never writes to an existing file. It only replaces and removes files, which here affects only the links.

#[cfg(feature = "rocksdb")]
mod links;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use super::{Disk, DiskFile, check_name};
use crate::sync::Mutex;

const BLOCK_BYTES: usize = 4096;

/// A disk that reads from another disk and keeps its changes in memory.
pub struct OverlayDisk {
    base: Arc<dyn Disk>,
    files: Mutex<BTreeMap<String, Arc<OverlayFile>>>,
    #[cfg(feature = "rocksdb")]
    links: tempfile::TempDir,
}

struct OverlayFile {
    /// `None` for a file that was created in the overlay.
    base: Option<Arc<dyn DiskFile>>,
    changes: Mutex<Changes>,
}

struct Changes {
    len: u64,
    /// Up to this offset, data that is not in `blocks` comes from the underlying file. Beyond it, such data is zero.
    base_len: u64,
    blocks: BTreeMap<u64, Box<[u8; BLOCK_BYTES]>>,
}

impl OverlayDisk {
    /// Creates an overlay on `base`, which is only read.
    pub fn new(base: Arc<dyn Disk>) -> io::Result<OverlayDisk> {
        let mut files = BTreeMap::new();
        for name in base.list()? {
            let file = base.open(&name)?;
            let len = file.len()?;
            files.insert(name, Arc::new(OverlayFile::new(Some(file), len)));
        }
        Ok(OverlayDisk {
            #[cfg(feature = "rocksdb")]
            links: links::to_folders(&*base)?,
            base,
            files: Mutex::new(files),
        })
    }
}

fn not_found(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{name}: no such file"))
}

impl Disk for OverlayDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        check_name(name)?;
        let create = || Arc::new(OverlayFile::new(None, 0));
        Ok(self.files.lock().entry(name.to_owned()).or_insert_with(create).clone())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.files.lock().keys().cloned().collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_name(to)?;
        let mut files = self.files.lock();
        let file = files.remove(from).ok_or_else(|| not_found(from))?;
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.files.lock().remove(name).map(drop).ok_or_else(|| not_found(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.base.free_bytes()
    }

    fn is_encrypted(&self) -> bool {
        self.base.is_encrypted()
    }

    #[cfg(feature = "rocksdb")]
    fn directory(&self) -> io::Result<std::path::PathBuf> {
        Ok(self.links.path().to_owned())
    }

    fn locate(&self, name: &str) -> String {
        self.base.locate(name)
    }
}

impl OverlayFile {
    fn new(base: Option<Arc<dyn DiskFile>>, len: u64) -> OverlayFile {
        let changes = Changes { len, base_len: len, blocks: BTreeMap::new() };
        OverlayFile { base, changes: Mutex::new(changes) }
    }

    /// Reads a range from the underlying file, filling the part beyond its end with zeros.
    fn read_base(&self, changes: &Changes, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let available = changes.base_len.saturating_sub(offset).min(buf.len() as u64) as usize;
        let (from_base, rest) = buf.split_at_mut(available);
        rest.fill(0);
        match &self.base {
            Some(base) if !from_base.is_empty() => base.read_at(offset, from_base),
            _ => Ok(()),
        }
    }
}

/// Yields the blocks that a byte range touches: the block number, the offset within the block, and the length.
fn blocks(mut offset: u64, mut len: usize) -> impl Iterator<Item = (u64, usize, usize)> {
    std::iter::from_fn(move || {
        let (number, start) = (offset / BLOCK_BYTES as u64, offset as usize % BLOCK_BYTES);
        let chunk_len = len.min(BLOCK_BYTES - start);
        (offset, len) = (offset + chunk_len as u64, len - chunk_len);
        (chunk_len > 0).then_some((number, start, chunk_len))
    })
}

impl DiskFile for OverlayFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let changes = self.changes.lock();
        if buf.is_empty() {
            return Ok(());
        }
        if offset.saturating_add(buf.len() as u64) > changes.len {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "read past the end of the file",
            ));
        }
        self.read_base(&changes, offset, buf)?;
        let mut rest = buf;
        for (number, start, chunk_len) in blocks(offset, rest.len()) {
            let (chunk, after) = rest.split_at_mut(chunk_len);
            if let Some(block) = changes.blocks.get(&number) {
                chunk.copy_from_slice(&block[start..start + chunk_len]);
            }
            rest = after;
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut changes = self.changes.lock();
        let mut rest = data;
        for (number, start, chunk_len) in blocks(offset, data.len()) {
            if !changes.blocks.contains_key(&number) {
                let mut block = Box::new([0; BLOCK_BYTES]);
                self.read_base(&changes, number * BLOCK_BYTES as u64, &mut block[..])?;
                changes.blocks.insert(number, block);
            }
            let (chunk, after) = rest.split_at(chunk_len);
            let block = changes.blocks.get_mut(&number).expect("the block was just inserted");
            block[start..start + chunk_len].copy_from_slice(chunk);
            rest = after;
        }
        changes.len = changes.len.max(offset + data.len() as u64);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.changes.lock().len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut changes = self.changes.lock();
        if len < changes.len {
            let (last, kept_bytes) = (len / BLOCK_BYTES as u64, len as usize % BLOCK_BYTES);
            changes.blocks.split_off(&(last + 1));
            if let Some(block) = changes.blocks.get_mut(&last) {
                block[kept_bytes..].fill(0);
            }
            changes.base_len = changes.base_len.min(len);
        }
        changes.len = len;
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let mut changes = self.changes.lock();
        changes.len = changes.len.max(len);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::disk::MemDisk;

    #[test]
    fn overlay_changes_never_reach_the_base_disk() {
        let content = (0..10_000_u32).map(|at| at as u8).collect::<Vec<u8>>();
        let files = BTreeMap::from([("a".to_owned(), content.clone()), ("b".into(), vec![1])]);
        let base = MemDisk::from_contents(files);
        let before = base.contents();
        let disk = OverlayDisk::new(Arc::new(base.clone())).unwrap();
        let (file, mut model) = (disk.open("a").unwrap(), content);
        file.write_at(4_000, &[7; 200]).unwrap();
        model[4_000..4_200].fill(7);
        file.set_len(9_000).unwrap();
        model.truncate(9_000);
        file.write_at(12_000, b"far").unwrap();
        model.resize(12_000, 0);
        model.extend_from_slice(b"far");
        let mut read = vec![9; model.len()];
        file.read_at(0, &mut read).unwrap();
        assert!(read == model);
        disk.remove("b").unwrap();
        disk.rename("a", "c").unwrap();
        assert_eq!(disk.list().unwrap(), ["c"]);
        assert_eq!(base.contents(), before);
    }
}
