//! Preallocation and recycling of segment files. A *spare* is a file that is ready to become a segment.
//!
//! A spare is zero-filled once, so that records overwrite blocks that the file already has. The `fdatasync` of an
//! append then has no file system metadata to write (measured: 0.08 ms instead of 0.16 ms). Purged segments become
//! spares for the same reason. When flushes are large, zero-filling would cost more than it saves, so spares are only
//! allocated.
//!
//! Zero-filling a whole segment at once would delay the next flush by 10 to 30 ms, so it is done in chunks. The
//! latencies below were measured under constant load with 16 MiB segments. The writer alternated between a 20 KB flush
//! and one chunk of zeros, and started on each spare when the active segment was a quarter full:
//!
//! | chunk | latency |
//! |---|---|
//! | whole segment | p99.9 2.5 ms, maximum 26 ms |
//! | 1 MiB | p99 1.1 ms |
//! | 256 KiB | p99 0.5 ms, maximum 0.8 ms |
//! | 64 KiB | no better, and more syncs |
//!
//! A spare has a temporary name until it is complete. An incomplete one is removed after a crash.
//!
//! A spare becomes a segment in this order: write the header, sync the file, rename it, sync the directory, and only
//! then write the first record. Recycling needs one step that is not obvious: after a segment is renamed to a spare,
//! the directory is synced before that spare is used. Otherwise a crash could undo the rename, and the new contents
//! would appear under the old segment's name.
//!
//! A record that is too large for a normal segment gets a dedicated segment of the necessary length, so that nodes
//! configured with different segment lengths accept each other's entries. Such a segment is created on demand, and is
//! removed rather than recycled when it is purged. The same goes for segments whose length differs because the setting
//! changed. Limitation: no space is reserved for a dedicated segment. On a full disk the record waits, and so do all
//! records after it.

use std::io;
use std::sync::Arc;

use super::LogError;
use super::segment::{SEGMENT_HEADER_BYTES, Segment, SegmentHeader, segment_name, spare_name};
use crate::storage::disk::{Disk, DiskFile};
use crate::storage::error::is_full;
use crate::storage::node_file::PARTIAL_SPARE;

/// Maximum number of spares; further purged segments are removed. Under load a purge frees a dozen or more segments at
/// once, and as many are needed before the next purge. Each removed file has to be created again, and the disk may have
/// to discard its blocks.
const MAX_SPARES: usize = 16;

/// Chunk size for zero-filling. The module comment has the measurements.
const CHUNK_BYTES: usize = 256 * 1024;

/// The flush size from which zero-filling no longer pays off: writing this many zeros in advance takes about as long as
/// it later saves in one flush.
const LARGE_FLUSH_BYTES: u64 = 32 * 1024;

static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];

/// The pool of spares. Turns spares into segments and recycles segments into spares.
pub(super) struct Spares {
    disk: Arc<dyn Disk>,
    /// Length of new segments.
    segment_bytes: u64,
    names: Vec<String>,
    partial: Option<PartialSpare>,
}

/// A file that is ready to become a segment.
pub(super) struct Spare {
    name: String,
    len_bytes: u64,
}

/// A partially filled spare.
struct PartialSpare {
    file: Arc<dyn DiskFile>,
    filled_bytes: u64,
}

impl Spares {
    /// Adopts the existing spares that have the length of a segment, and removes the others.
    pub(crate) fn adopt(
        disk: Arc<dyn Disk>,
        segment_bytes: u64,
        names: Vec<String>,
    ) -> Result<Spares, LogError> {
        let mut spares = Spares { disk, segment_bytes, names: Vec::new(), partial: None };
        for name in names {
            let io = |error| {
                LogError::io("reuse the spare segment", spares.disk.locate(&name), 0, error)
            };
            let len_bytes = spares.disk.open(&name).and_then(|file| file.len()).map_err(io)?;
            let is_complete = name != PARTIAL_SPARE && len_bytes == segment_bytes;
            if is_complete && spares.names.len() < MAX_SPARES {
                spares.names.push(name);
            } else {
                spares.disk.remove(&name).map_err(io)?;
            }
        }
        Ok(spares)
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.disk.is_encrypted()
    }

    /// Returns the chunk size for zero-filling. Small segments are also filled in several chunks.
    pub(crate) fn chunk_bytes(&self) -> u64 {
        (self.segment_bytes / 64).clamp(4096, CHUNK_BYTES as u64)
    }

    /// Zero-fills up to `max_bytes` of a new spare, unless a spare exists. Returns whether one exists now.
    ///
    /// A failure removes the partial file if possible. The call may be retried, because a spare holds no records.
    pub(crate) fn fill(&mut self, max_bytes: u64) -> Result<bool, LogError> {
        if !self.names.is_empty() {
            return Ok(true);
        }
        match self.fill_partial(max_bytes) {
            Ok(None) => Ok(false),
            Ok(Some(name)) => {
                self.partial = None;
                self.names.push(name);
                Ok(true)
            }
            Err(error) => Err(self.discard_partial(error)),
        }
    }

    /// Returns whether zero-filling pays off for flushes of this size.
    pub(crate) fn should_zero_fill(&self, flush_bytes: usize) -> bool {
        (flush_bytes as u64) < self.chunk_bytes().min(LARGE_FLUSH_BYTES)
    }

    /// Returns a spare of at least `min_bytes`. If there is none, creates one that suits flushes of `flush_bytes`.
    /// Fails like [`Spares::fill`].
    pub(crate) fn acquire(
        &mut self,
        min_bytes: u64,
        flush_bytes: usize,
    ) -> Result<Spare, LogError> {
        if min_bytes > self.segment_bytes {
            // Leave space for a vote and marks as well. If a crash tears the oversized record, those are written to
            // its segment before the record is appended again, and the record must then still fit.
            let margin_bytes = SEGMENT_HEADER_BYTES as u64;
            return self.allocate(min_bytes.next_multiple_of(margin_bytes) + margin_bytes);
        }
        if self.names.is_empty() && !self.should_zero_fill(flush_bytes) {
            return self.allocate(self.segment_bytes);
        }
        self.fill(u64::MAX)?;
        let name = self.names.pop().expect("a spare was just filled");
        Ok(Spare { name, len_bytes: self.segment_bytes })
    }

    /// Allocates a spare without further zero-filling. It reads as zeros, even if it reuses a partially filled file.
    fn allocate(&mut self, len_bytes: u64) -> Result<Spare, LogError> {
        self.partial = None;
        let create = || {
            let file = self.disk.open(PARTIAL_SPARE)?;
            file.allocate(len_bytes)?;
            file.sync_data()
        };
        match create() {
            Ok(()) => Ok(Spare { name: PARTIAL_SPARE.to_owned(), len_bytes }),
            Err(error) => Err(self.discard_partial(error)),
        }
    }

    fn discard_partial(&mut self, error: io::Error) -> LogError {
        self.partial = None;
        // Best effort: freeing the space matters more than a second error about the same disk.
        let _ = self.disk.remove(PARTIAL_SPARE);
        LogError::io(
            "allocate space for a log segment in",
            self.disk.locate(PARTIAL_SPARE),
            0,
            error,
        )
    }

    /// Zero-fills the next chunk. Returns the name of the new spare if that chunk was the last.
    fn fill_partial(&mut self, max_bytes: u64) -> io::Result<Option<String>> {
        let partial = match &mut self.partial {
            Some(partial) => partial,
            None => {
                let file = self.disk.open(PARTIAL_SPARE)?;
                // Allocate the whole file at once, so that it is contiguous and a full disk is detected before the
                // first chunk.
                file.allocate(self.segment_bytes)?;
                self.partial.insert(PartialSpare { file, filled_bytes: 0 })
            }
        };
        let end = self.segment_bytes.min(partial.filled_bytes.saturating_add(max_bytes));
        while partial.filled_bytes < end {
            let chunk = (end - partial.filled_bytes).min(ZEROS.len() as u64) as usize;
            partial.file.write_at(partial.filled_bytes, &ZEROS[..chunk])?;
            partial.filled_bytes += chunk as u64;
        }
        partial.file.sync_data()?;
        if end < self.segment_bytes {
            return Ok(None);
        }
        let name = self.unused_name();
        self.disk.rename(PARTIAL_SPARE, &name)?;
        Ok(Some(name))
    }

    /// Returns an unused name for a spare.
    fn unused_name(&self) -> String {
        let mut names = (0..).map(spare_name);
        names.find(|name| !self.names.contains(name)).expect("the number of spares is bounded")
    }

    /// Turns a spare into the segment with this header. Records may be written only after `sync_dir`. If the disk is
    /// full, no segment is created and the spare is discarded.
    pub(crate) fn activate(
        &self,
        spare: Spare,
        header: &SegmentHeader,
    ) -> Result<Segment, LogError> {
        let name = segment_name(header.sequence);
        let location = self.disk.locate(&name);
        let create = || -> io::Result<Arc<dyn DiskFile>> {
            let file = self.disk.open(&spare.name)?;
            file.write_at(0, &header.encode())?;
            file.sync_data()?;
            self.disk.rename(&spare.name, &name)?;
            Ok(file)
        };
        match create() {
            Ok(file) => Ok(Segment::new(file, location, spare.len_bytes, header)),
            Err(error) => {
                let error = LogError::io("create log segment", location, 0, error);
                if error.is_disk_full() {
                    let _ = self.disk.remove(&spare.name);
                }
                Err(error)
            }
        }
    }

    /// Syncs the directory, which makes the names of segments durable.
    pub(crate) fn sync_dir(&self) -> Result<(), LogError> {
        let synced = self.disk.sync_dir();
        synced.map_err(|error| LogError::io("sync the directory", self.disk.locate(""), 0, error))
    }

    /// Removes all but `max_spares` spares, and a partially filled one if a complete spare exists. Stops early if the
    /// disk is too full even for a removal.
    pub(crate) fn trim(&mut self, max_spares: usize) -> Result<(), LogError> {
        if !self.names.is_empty() && self.partial.take().is_some() {
            self.remove(PARTIAL_SPARE)?;
        }
        while self.names.len() > max_spares && self.remove(&self.names[self.names.len() - 1])? {
            self.names.pop();
        }
        Ok(())
    }

    /// Removes a file. Returns `false` if the disk is too full for that, which can happen on a copy-on-write file
    /// system.
    fn remove(&self, name: &str) -> Result<bool, LogError> {
        match self.disk.remove(name) {
            Ok(()) => Ok(true),
            Err(error) if is_full(&error) => Ok(false),
            Err(error) => Err(LogError::io("remove", self.disk.locate(name), 0, error)),
        }
    }

    /// Recycles or removes unneeded segments, given as sequence number and length, oldest first. Returns how many were
    /// processed; if the disk is full, the rest are left for the next call. The directory is synced before returning,
    /// so that a crash cannot bring back an old segment's name for a spare that has since been overwritten.
    pub(crate) fn recycle(&mut self, segments: &[(u32, u64)]) -> Result<usize, LogError> {
        let mut count = 0;
        for &(sequence, len_bytes) in segments {
            let name = segment_name(sequence);
            let is_spare = self.names.len() < MAX_SPARES && len_bytes == self.segment_bytes;
            if !(is_spare && self.rename_to_spare(&name)? || self.remove(&name)?) {
                break;
            }
            count += 1;
        }
        if count > 0 {
            self.sync_dir()?;
        }
        Ok(count)
    }

    /// Renames a segment to a spare. Returns `false` if the disk is too full for the rename; a removal may still
    /// succeed then.
    fn rename_to_spare(&mut self, segment: &str) -> Result<bool, LogError> {
        let spare = self.unused_name();
        match self.disk.rename(segment, &spare) {
            Ok(()) => self.names.push(spare),
            Err(error) if is_full(&error) => return Ok(false),
            Err(error) => return Err(LogError::io("recycle", self.disk.locate(segment), 0, error)),
        }
        Ok(true)
    }
}
