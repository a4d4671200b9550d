//! An external merge sort: takes entries in time order and yields the newest entry of each key, in key order.
//!
//! Entries are sorted in runs of bounded size, which are written to a temporary file and merged from there. Memory holds one
//! run while sorting, and one chunk of each run while merging. If there are too many runs for that, groups of them are first
//! merged into longer ones, in a second file.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, BufMut};

use super::cancellation;
use super::disk::{Disk, DiskFile};
use super::error::StorageError;
use super::node_file::temp_file_name;

/// The size of one read or write of a run.
const CHUNK_BYTES: usize = 64 << 10;

/// The layout of an entry is: key length u16 · value length u16 · key · value.
const HEADER_BYTES: usize = 4;
const MAX_ENTRY_BYTES: usize = 8 << 10;

/// The limit of a key and its value together.
pub(super) const MAX_PAIR_BYTES: usize = MAX_ENTRY_BYTES - HEADER_BYTES;

/// The bytes after which the free space is checked again, and the kernel is made to write what it has buffered.
const WRITE_BACK_BYTES: u64 = 4 << 20;

/// The resources of a sort.
#[derive(Clone)]
pub(super) struct SortSpace {
    pub disk: Arc<dyn Disk>,
    pub memory_bytes: usize,
    /// The sort fails as on a full disk rather than leave less than this.
    pub min_free_bytes: u64,
}

impl SortSpace {
    /// Returns the most disk space that sorting entries of this size takes.
    pub(crate) fn peak_bytes(&self, bytes: u64) -> u64 {
        let runs = bytes.div_ceil(self.memory_bytes as u64);
        if runs > self.max_runs() as u64 { 2 * bytes } else { bytes }
    }

    /// Returns the number of runs that one merge reads.
    fn max_runs(&self) -> usize {
        (self.memory_bytes / CHUNK_BYTES).max(2)
    }
}

/// The input side of the sort, which collects entries into runs.
pub(super) struct ExternalSorter {
    file: ScratchFile,
    runs: Vec<Range<u64>>,
    /// The encoded entries of the current run, and the offset of each.
    entries: Vec<u8>,
    offsets: Vec<u32>,
}

/// A key and its value.
pub(super) type Entry = (Vec<u8>, Vec<u8>);

impl ExternalSorter {
    pub(crate) fn new(space: SortSpace) -> Result<ExternalSorter, StorageError> {
        let file = ScratchFile::create(space)?;
        Ok(ExternalSorter { file, runs: Vec::new(), entries: Vec::new(), offsets: Vec::new() })
    }

    /// Adds an entry that is newer than all previous ones.
    ///
    /// # Panics
    /// If the entry is longer than 8 KiB.
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        assert!(key.len() + value.len() <= MAX_PAIR_BYTES, "the entry is too long");
        self.offsets.push(self.entries.len() as u32);
        encode(&mut self.entries, key, value);
        let used_bytes = self.entries.len() + size_of_val(&self.offsets[..]);
        if used_bytes < self.file.space.memory_bytes { Ok(()) } else { self.write_run() }
    }

    /// Returns the newest entry of each key, in key order.
    pub(crate) fn into_sorted(mut self) -> Result<SortedEntries, StorageError> {
        self.write_run()?;
        let ExternalSorter { mut file, mut runs, entries, offsets } = self;
        drop((entries, offsets));
        let max_runs = file.space.max_runs();
        while runs.len() > max_runs {
            let mut merged_file = ScratchFile::create(file.space.clone())?;
            let merge_group = |group| {
                let (mut merge, start) = (Merge::new(&file, group)?, merged_file.end);
                while let Some((key, value)) = merge.next(&file)? {
                    merged_file.push(&key, &value)?;
                }
                merged_file.flush().map(|()| start..merged_file.end)
            };
            runs = runs.chunks(max_runs).map(merge_group).collect::<Result<_, _>>()?;
            file = merged_file;
        }
        Ok(SortedEntries { merge: Merge::new(&file, &runs)?, file, runs })
    }

    fn write_run(&mut self) -> Result<(), StorageError> {
        let ExternalSorter { file, runs, entries, offsets } = self;
        let entry = |offset: u32| decode(&entries[offset as usize..]);
        offsets.sort_unstable_by_key(|&offset| (entry(offset).0, Reverse(offset)));
        offsets.dedup_by_key(|offset| entry(*offset).0);
        let start = file.end;
        for (key, value) in offsets.drain(..).map(entry) {
            file.push(key, value)?;
        }
        file.flush()?;
        runs.push(start..file.end);
        entries.clear();
        Ok(())
    }
}

/// The output side of the sort.
pub(super) struct SortedEntries {
    file: ScratchFile,
    runs: Vec<Range<u64>>,
    merge: Merge,
}

impl SortedEntries {
    pub(crate) fn next(&mut self) -> Result<Option<Entry>, StorageError> {
        self.merge.next(&self.file)
    }

    /// Starts again from the first entry.
    pub(crate) fn rewind(&mut self) -> Result<(), StorageError> {
        // Free the chunks of the old merge first, so that only one set is in memory.
        self.merge = Merge::default();
        self.merge = Merge::new(&self.file, &self.runs)?;
        Ok(())
    }
}

fn encode(buffer: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    buffer.put_u16_le(key.len() as u16);
    buffer.put_u16_le(value.len() as u16);
    buffer.put_slice(key);
    buffer.put_slice(value);
}

/// Returns the key and the value of the entry at the start of `bytes`.
fn decode(mut bytes: &[u8]) -> (&[u8], &[u8]) {
    let [key_len, value_len] = [bytes.get_u16_le(), bytes.get_u16_le()].map(usize::from);
    bytes[..key_len + value_len].split_at(key_len)
}

/// The next entry of a run, ordered so that for equal keys the latest run comes first.
type Head = Reverse<(Vec<u8>, Reverse<usize>, Vec<u8>)>;

/// A merge of runs that are in time order.
#[derive(Default)]
struct Merge {
    readers: Vec<RunReader>,
    heads: BinaryHeap<Head>,
}

impl Merge {
    fn new(file: &ScratchFile, runs: &[Range<u64>]) -> Result<Merge, StorageError> {
        let reader = |run: &Range<u64>| RunReader { unread: run.clone(), ..RunReader::default() };
        let mut merge = Merge { readers: runs.iter().map(reader).collect(), ..Merge::default() };
        (0..runs.len()).try_for_each(|run| merge.advance(file, run))?;
        Ok(merge)
    }

    fn next(&mut self, file: &ScratchFile) -> Result<Option<Entry>, StorageError> {
        let Some(Reverse((key, Reverse(run), value))) = self.heads.pop() else { return Ok(None) };
        self.advance(file, run)?;
        while self.heads.peek().is_some_and(|Reverse((next, ..))| *next == key)
            && let Some(Reverse((_, Reverse(older_run), _))) = self.heads.pop()
        {
            self.advance(file, older_run)?;
        }
        Ok(Some((key, value)))
    }

    fn advance(&mut self, file: &ScratchFile, run: usize) -> Result<(), StorageError> {
        if let Some((key, value)) = self.readers[run].next(file)? {
            self.heads.push(Reverse((key, Reverse(run), value)));
        }
        Ok(())
    }
}

/// A reader of one sorted section of the file.
#[derive(Default)]
struct RunReader {
    unread: Range<u64>,
    /// The current chunk, and the bytes of it that were consumed.
    chunk: Vec<u8>,
    consumed: usize,
}

impl RunReader {
    fn next(&mut self, file: &ScratchFile) -> Result<Option<Entry>, StorageError> {
        if self.consumed == self.chunk.len() {
            if self.unread.is_empty() {
                return Ok(None);
            }
            cancellation::check()?;
            self.unread.start = file.read_chunk(self.unread.start, &mut self.chunk)?;
            self.consumed = 0;
        }
        let (key, value) = decode(&self.chunk[self.consumed..]);
        self.consumed += HEADER_BYTES + key.len() + value.len();
        Ok(Some((key.to_vec(), value.to_vec())))
    }
}

/// The temporary file that holds the runs. It is removed on drop.
///
/// It consists of chunks of whole entries: length u32 · CRC-32 u32 · entries. The checksum keeps a fault of the disk out of the result.
struct ScratchFile {
    space: SortSpace,
    name: String,
    file: Arc<dyn DiskFile>,
    end: u64,
    /// The entries of the next chunk.
    pending: Vec<u8>,
    next_write_back: u64,
}

impl ScratchFile {
    const CHUNK_HEADER_BYTES: usize = 8;

    fn create(space: SortSpace) -> Result<ScratchFile, StorageError> {
        /// Several sorts may run at once. The number has no effect beyond the name.
        static FILES: AtomicU64 = AtomicU64::new(0);
        let name = temp_file_name(format_args!("sort-{}", FILES.fetch_add(1, Ordering::Relaxed)));
        let file = space.disk.open(&name).map_err(|source| StorageError::Io {
            file: space.disk.locate(&name),
            action: "create a temporary file for sorting keys",
            offset: 0,
            source,
        })?;
        Ok(ScratchFile { space, name, file, end: 0, pending: Vec::new(), next_write_back: 0 })
    }

    fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        encode(&mut self.pending, key, value);
        if self.pending.len() + MAX_ENTRY_BYTES < CHUNK_BYTES { Ok(()) } else { self.flush() }
    }

    /// Ends the current chunk, and writes it.
    fn flush(&mut self) -> Result<(), StorageError> {
        if self.pending.is_empty() {
            return Ok(());
        }
        let header = [self.pending.len() as u32, crc32fast::hash(&self.pending)];
        let chunk = [header.map(u32::to_le_bytes).as_flattened(), &self.pending].concat();
        self.pending.clear();
        self.append(&chunk).map_err(|source| self.error("write sorted keys", self.end, source))
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.end >= self.next_write_back {
            self.next_write_back = self.end + WRITE_BACK_BYTES;
            self.file.write_back()?;
            if self.space.disk.free_bytes()? < self.space.min_free_bytes {
                return Err(io::ErrorKind::StorageFull.into());
            }
        }
        self.file.write_at(self.end, bytes)?;
        self.end += bytes.len() as u64;
        Ok(())
    }

    /// Reads the entries of the chunk at `offset`, and returns the offset of the next chunk.
    fn read_chunk(&self, offset: u64, entries: &mut Vec<u8>) -> Result<u64, StorageError> {
        let fail = |source| self.error("read sorted keys", offset, source);
        entries.resize(
            (self.end - offset).min((Self::CHUNK_HEADER_BYTES + CHUNK_BYTES) as u64) as usize,
            0,
        );
        self.file.read_at(offset, entries).map_err(fail)?;
        let mut rest = &entries[..];
        let (len, checksum) = (rest.get_u32_le() as usize, rest.get_u32_le());
        if rest.get(..len).is_none_or(|it| it.is_empty() || crc32fast::hash(it) != checksum) {
            return Err(fail(io::Error::new(io::ErrorKind::InvalidData, "the checksum is wrong")));
        }
        entries.truncate(Self::CHUNK_HEADER_BYTES + len);
        entries.drain(..Self::CHUNK_HEADER_BYTES);
        Ok(offset + (Self::CHUNK_HEADER_BYTES + len) as u64)
    }

    fn error(&self, action: &'static str, offset: u64, source: io::Error) -> StorageError {
        StorageError::Io { file: self.space.disk.locate(&self.name), action, offset, source }
    }
}

impl Drop for ScratchFile {
    fn drop(&mut self) {
        // If this fails, the file is removed with the other temporary files at the next start.
        let _ = self.space.disk.remove(&self.name);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::storage::disk::MemDisk;

    fn space(disk: &MemDisk, memory_bytes: usize) -> SortSpace {
        SortSpace { disk: Arc::new(disk.clone()), memory_bytes, min_free_bytes: 0 }
    }

    fn read_all(sorted: &mut SortedEntries) -> Result<Vec<Entry>, StorageError> {
        std::iter::from_fn(|| sorted.next().transpose()).collect()
    }

    proptest! {
        #[test]
        fn newest_entry_of_each_key_wins_across_runs(
            entries in proptest::collection::vec((0..40_usize, 0..3_000_usize), 0..200),
            memory_bytes in prop_oneof![1..20_000_usize, 100_000..300_000_usize],
        ) {
            let disk = MemDisk::new();
            let mut sorter = ExternalSorter::new(space(&disk, memory_bytes)).unwrap();
            let mut model = BTreeMap::new();
            for (number, (key_len, value_len)) in entries.into_iter().enumerate() {
                let (key, value) = (vec![b'k'; key_len], vec![number as u8; value_len]);
                sorter.push(&key, &value).unwrap();
                model.insert(key, value);
            }
            let (mut sorted, expected) = (sorter.into_sorted().unwrap(), Vec::from_iter(model));
            prop_assert!(sorted.runs.len() <= (memory_bytes / CHUNK_BYTES).max(2));
            prop_assert!(read_all(&mut sorted).unwrap() == expected);
            sorted.rewind().unwrap();
            prop_assert!(read_all(&mut sorted).unwrap() == expected);
            drop(sorted);
            prop_assert_eq!(disk.list().unwrap(), Vec::<String>::new());
        }
    }

    #[test]
    fn corrupt_scratch_file_is_an_error() {
        let disk = MemDisk::new();
        let mut sorter = ExternalSorter::new(space(&disk, 1 << 20)).unwrap();
        (0..20_000_u32).for_each(|number| sorter.push(&number.to_be_bytes(), b"value").unwrap());
        let mut sorted = sorter.into_sorted().unwrap();
        disk.flip_bit(&sorted.file.name, 200_000, 1);
        assert!(read_all(&mut sorted).unwrap_err().to_string().contains("checksum"));
    }
}
