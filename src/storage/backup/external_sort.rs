//! An external merge sort: takes entries in time order and yields the newest entry of each key, in key order.
//!
//! Entries are sorted in runs of bounded size, which are written to a file and merged from there. Memory thus holds one
//! run while sorting, and one chunk of each run while merging. The store receives its keys in order, which makes it
//! compact and is much faster than random inserts.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut};

use super::staging::temp_file_name;
use crate::storage::disk::{Disk, DiskFile};
use crate::storage::error::StorageError;
use crate::types::MAX_KEY_BYTES;

/// Bytes of keys and entries after which a run is written.
const RUN_BYTES: usize = 32 << 20;

/// Size of one read or write of a run. An etcd snapshot yields at most a few hundred runs.
const CHUNK_BYTES: usize = 64 << 10;

/// Size of an entry without its key. Layout: key length u16 · value offset u64 · value length u32 · ordinal u32 · key.
const ENTRY_HEADER_BYTES: usize = 2 + 8 + 4 + 4;

/// The location of an entry's value. `bytes` is 0 for a deleted key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ValueLocation {
    pub offset: u64,
    pub bytes: u32,
    /// The position of this change within its revision.
    pub ordinal: u32,
}

/// The input side of the sort, which collects entries into runs.
pub struct ExternalSorter {
    file: ScratchFile,
    runs: Vec<Run>,
    /// The keys of the current run, concatenated.
    keys: Vec<u8>,
    /// The offset and length of each key in `keys`, and its entry.
    entries: Vec<(u32, u16, ValueLocation)>,
    run_bytes: usize,
}

impl ExternalSorter {
    pub fn new(disk: &Arc<dyn Disk>) -> Result<ExternalSorter, StorageError> {
        ExternalSorter::with_run_bytes(disk, RUN_BYTES)
    }

    fn with_run_bytes(
        disk: &Arc<dyn Disk>,
        run_bytes: usize,
    ) -> Result<ExternalSorter, StorageError> {
        let file = ScratchFile::create(disk)?;
        Ok(ExternalSorter {
            file,
            runs: Vec::new(),
            keys: Vec::new(),
            entries: Vec::new(),
            run_bytes,
        })
    }

    /// Adds an entry that is newer than all previous ones. The key must not exceed [`MAX_KEY_BYTES`].
    pub fn push(&mut self, key: &[u8], location: ValueLocation) -> Result<(), StorageError> {
        assert!(key.len() <= MAX_KEY_BYTES, "the caller rejects longer keys");
        self.entries.push((self.keys.len() as u32, key.len() as u16, location));
        self.keys.extend_from_slice(key);
        let bytes = self.keys.len() + size_of_val(&self.entries[..]);
        if bytes < self.run_bytes { Ok(()) } else { self.flush_run() }
    }

    fn flush_run(&mut self) -> Result<(), StorageError> {
        let ExternalSorter { file, runs, keys, entries, .. } = self;
        let key = |key_offset: u32, len: u16| {
            &keys[key_offset as usize..key_offset as usize + usize::from(len)]
        };
        // Reversing before the stable sort puts the newest entry of each key first, where deduplication keeps it.
        entries.reverse();
        entries.sort_by_key(|(key_offset, len, _)| key(*key_offset, *len));
        entries.dedup_by_key(|(key_offset, len, _)| key(*key_offset, *len));
        let start = file.end;
        let mut buffer = Vec::with_capacity(CHUNK_BYTES + ENTRY_HEADER_BYTES + MAX_KEY_BYTES);
        for (key_offset, len, location) in &*entries {
            buffer.put_u16_le(*len);
            buffer.put_u64_le(location.offset);
            buffer.put_u32_le(location.bytes);
            buffer.put_u32_le(location.ordinal);
            buffer.put_slice(key(*key_offset, *len));
            if buffer.len() >= CHUNK_BYTES {
                file.append(&buffer)?;
                buffer.clear();
            }
        }
        file.append(&buffer)?;
        runs.push(Run { next: start, end: file.end, buffer: Vec::new(), consumed: 0 });
        keys.clear();
        entries.clear();
        Ok(())
    }

    /// Returns the newest entry of each live key, in key order.
    pub fn into_sorted(mut self) -> Result<SortedEntries, StorageError> {
        self.flush_run()?;
        let ExternalSorter { file, runs, .. } = self;
        let heads = BinaryHeap::with_capacity(runs.len());
        let mut sorted = SortedEntries { file, runs, heads, last: None };
        (0..sorted.runs.len()).try_for_each(|run| sorted.advance(run))?;
        Ok(sorted)
    }
}

/// A sorted section of the file.
struct Run {
    /// File offset of the next read.
    next: u64,
    end: u64,
    buffer: Vec<u8>,
    /// Bytes of `buffer` already consumed.
    consumed: usize,
}

impl Run {
    fn next(
        &mut self,
        file: &ScratchFile,
    ) -> Result<Option<(Vec<u8>, ValueLocation)>, StorageError> {
        if self.buffer.len() - self.consumed < ENTRY_HEADER_BYTES + MAX_KEY_BYTES
            && self.next < self.end
        {
            self.buffer.drain(..self.consumed);
            self.consumed = 0;
            let (buffered, read_len) =
                (self.buffer.len(), (self.end - self.next).min(CHUNK_BYTES as u64));
            self.buffer.resize(buffered + read_len as usize, 0);
            file.read(self.next, &mut self.buffer[buffered..])?;
            self.next += read_len;
        }
        let mut rest = &self.buffer[self.consumed..];
        if rest.is_empty() {
            return Ok(None);
        }
        let len = usize::from(rest.get_u16_le());
        let location = ValueLocation {
            offset: rest.get_u64_le(),
            bytes: rest.get_u32_le(),
            ordinal: rest.get_u32_le(),
        };
        self.consumed += ENTRY_HEADER_BYTES + len;
        Ok(Some((rest[..len].to_vec(), location)))
    }
}

/// The next entry of a run, ordered so that for equal keys the latest run comes first.
type Head = Reverse<(Vec<u8>, Reverse<usize>, ValueLocation)>;

/// Merges the runs that [`ExternalSorter`] wrote.
pub struct SortedEntries {
    file: ScratchFile,
    runs: Vec<Run>,
    heads: BinaryHeap<Head>,
    last: Option<Vec<u8>>,
}

impl SortedEntries {
    pub fn next(&mut self) -> Result<Option<(Vec<u8>, ValueLocation)>, StorageError> {
        while let Some(Reverse((key, Reverse(run), location))) = self.heads.pop() {
            self.advance(run)?;
            if self.last.as_ref() == Some(&key) {
                continue;
            }
            self.last = Some(key.clone());
            if location.bytes > 0 {
                return Ok(Some((key, location)));
            }
        }
        Ok(None)
    }

    fn advance(&mut self, run: usize) -> Result<(), StorageError> {
        if let Some((key, location)) = self.runs[run].next(&self.file)? {
            self.heads.push(Reverse((key, Reverse(run), location)));
        }
        Ok(())
    }
}

/// The temporary file that holds the runs. It is removed on drop.
struct ScratchFile {
    disk: Arc<dyn Disk>,
    name: String,
    file: Arc<dyn DiskFile>,
    end: u64,
}

impl ScratchFile {
    fn create(disk: &Arc<dyn Disk>) -> Result<ScratchFile, StorageError> {
        let name = temp_file_name("keys");
        let file = disk.open(&name).map_err(|source| StorageError::Io {
            file: disk.locate(&name),
            action: "create a temporary file for sorting keys",
            offset: 0,
            source,
        })?;
        Ok(ScratchFile { disk: disk.clone(), name, file, end: 0 })
    }

    fn error(&self, action: &'static str, offset: u64, source: io::Error) -> StorageError {
        StorageError::Io { file: self.disk.locate(&self.name), action, offset, source }
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        let result = self.file.write_at(self.end, bytes);
        result.map_err(|source| self.error("write sorted keys", self.end, source))?;
        self.end += bytes.len() as u64;
        Ok(())
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), StorageError> {
        let read = self.file.read_at(offset, buffer);
        read.map_err(|source| self.error("read sorted keys", offset, source))
    }
}

impl Drop for ScratchFile {
    fn drop(&mut self) {
        // If this fails, the file is removed with the other leftovers of an unfinished restore.
        let _ = self.disk.remove(&self.name);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::storage::disk::MemDisk;

    proptest! {
        #[test]
        fn newest_entry_of_each_key_wins_across_runs(
            entries in proptest::collection::vec((0..40_u8, 0..3_u32), 0..400),
            run_bytes in 1..2_000_usize,
        ) {
            let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
            let mut sorter = ExternalSorter::with_run_bytes(&disk, run_bytes).unwrap();
            let mut model = BTreeMap::new();
            for (offset, (key, bytes)) in (0..).zip(entries) {
                let key = vec![b'k'; usize::from(key)];
                let location = ValueLocation { offset, bytes, ordinal: bytes };
                sorter.push(&key, location).unwrap();
                model.insert(key, location);
            }
            model.retain(|_, location| location.bytes > 0);
            let mut sorted = sorter.into_sorted().unwrap();
            let read = std::iter::from_fn(|| sorted.next().unwrap());
            prop_assert!(read.eq(model));
            drop(sorted);
            prop_assert_eq!(disk.list().unwrap(), Vec::<String>::new());
        }
    }
}
