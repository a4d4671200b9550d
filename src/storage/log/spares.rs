//! Where segments come from and where they go.
//!
//! A spare is written with zeros once, so that records overwrite blocks the file already has: the
//! `fdatasync` of an append then has no file system metadata to write (measured 0.08 ms instead of
//! 0.16 ms). Purged segments become spares for the same reason. Where flushes are large, the zeros would take longer than
//! all that they save: such a log gets spares that are only allocated.
//!
//! To write a segment of zeros in one go would hold up the flush behind it for 10 to 30 ms, so it is done in
//! pieces. Under constant load, a flush of 20 KB and then a piece, measured on 16 MiB segments, three
//! quarters of them made of zeros while the one before fills: in one go p99.9 2.5 ms and at most 26 ms; pieces of
//! 1 MiB, p99 1.1 ms; of 256 KiB, p99 0.5 ms and at most 0.8 ms; of 64 KiB no better, and more syncs. Until
//! it is whole the file has a name of its own, and what a crash leaves of it is removed.
//!
//! A spare becomes a segment in this
//! order: header written, file synced, renamed, directory synced, and only then the first record. The
//! way back has one step more than it seems to need: the directory is synced before the new spare is
//! used, or its new content could show up under the old name.
//!
//! A record that no usual segment holds gets one of its own, as long as it needs, so that nodes which are set to
//! different lengths take each other's entries. Such a segment is made when it is needed, and goes when it is purged, as
//! segments do that are of another length since the setting changed. Left out: a reserve for it. On a full disk it waits,
//! and so does what is behind it.

use std::io;
use std::sync::Arc;

use super::LogError;
use super::segment::{
    PART_NAME, SEGMENT_HEADER_BYTES, Segment, SegmentHeader, segment_name, spare_name,
};
use crate::storage::disk::{Disk, DiskFile};
use crate::storage::error::is_full;

/// Spare files that are kept; more purged segments than that are removed. Under load a purge lets go of a dozen or more at once, and
/// as many are needed until the next. Each one that is removed has to be made again, and its blocks may have to be discarded by the disk.
const MAX_SPARES: usize = 16;

/// See the module.
const PIECE_BYTES: usize = 256 * 1024;

/// So many zeros take about as long as they save a flush.
const LARGE_FLUSH_BYTES: u64 = 32 * 1024;

static ZEROS: [u8; PIECE_BYTES] = [0; PIECE_BYTES];

/// Makes segments out of spares and spares out of segments.
pub(super) struct Spares {
    disk: Arc<dyn Disk>,
    /// Length of new segments.
    segment_bytes: u64,
    names: Vec<String>,
    part: Option<Part>,
}

/// What can be made a segment.
pub(super) struct Spare {
    name: String,
    len_bytes: u64,
}

/// A spare that is being made.
struct Part {
    file: Arc<dyn DiskFile>,
    filled_bytes: u64,
}

impl Spares {
    /// Takes over the spares that are there and have the length of a segment; removes the others.
    pub fn adopt(
        disk: Arc<dyn Disk>,
        segment_bytes: u64,
        names: Vec<String>,
    ) -> Result<Spares, LogError> {
        let mut spares = Spares { disk, segment_bytes, names: Vec::new(), part: None };
        for name in names {
            let io = |error| LogError::io("adopt", spares.disk.locate(&name), 0, error);
            let len_bytes = spares.disk.open(&name).and_then(|file| file.len()).map_err(io)?;
            let whole = name != PART_NAME && len_bytes == segment_bytes;
            if whole && spares.names.len() < MAX_SPARES {
                spares.names.push(name);
            } else {
                spares.disk.remove(&name).map_err(io)?;
            }
        }
        Ok(spares)
    }

    /// How much of a spare is filled at a time: small segments, too, are made in several pieces.
    pub fn piece_bytes(&self) -> u64 {
        (self.segment_bytes / 64).clamp(4096, PIECE_BYTES as u64)
    }

    /// Brings a spare nearer to being one by at most this much, if there is none; returns whether
    /// there is one now.
    ///
    /// A failure leaves nothing behind, as far as that can be helped, and may be retried: no record
    /// is in a spare.
    pub fn fill(&mut self, most_bytes: u64) -> Result<bool, LogError> {
        if !self.names.is_empty() {
            return Ok(true);
        }
        match self.fill_part(most_bytes) {
            Ok(None) => Ok(false),
            Ok(Some(name)) => {
                self.part = None;
                self.names.push(name);
                Ok(true)
            }
            Err(error) => Err(self.give_up_part(error)),
        }
    }

    /// Whether zeros are worth writing for flushes of this size.
    pub fn are_zeros_worth_it(&self, flush_bytes: usize) -> bool {
        (flush_bytes as u64) < self.piece_bytes().min(LARGE_FLUSH_BYTES)
    }

    /// A spare for a segment of at least this much, made for flushes of this size if there is none. Failures are as those of
    /// [`Spares::fill`].
    pub fn of_length(&mut self, least_bytes: u64, flush_bytes: usize) -> Result<Spare, LogError> {
        if least_bytes > self.segment_bytes {
            // With room for a vote and marks beside the record, or it would not fit again after a crash tore it.
            let beside_bytes = SEGMENT_HEADER_BYTES as u64;
            return self.allocate(least_bytes.next_multiple_of(beside_bytes) + beside_bytes);
        }
        if self.names.is_empty() && !self.are_zeros_worth_it(flush_bytes) {
            return self.allocate(self.segment_bytes);
        }
        self.fill(u64::MAX)?;
        let name = self.names.pop().expect("it was filled");
        Ok(Spare { name, len_bytes: self.segment_bytes })
    }

    /// A spare to which no more zeros are written. It reads as zeros, and so does a part that is there.
    fn allocate(&mut self, len_bytes: u64) -> Result<Spare, LogError> {
        self.part = None;
        let make = || {
            let file = self.disk.open(PART_NAME)?;
            file.allocate(len_bytes)?;
            file.sync_data()
        };
        match make() {
            Ok(()) => Ok(Spare { name: PART_NAME.to_owned(), len_bytes }),
            Err(error) => Err(self.give_up_part(error)),
        }
    }

    fn give_up_part(&mut self, error: io::Error) -> LogError {
        self.part = None;
        // The space matters more than a second error about the same disk.
        let _ = self.disk.remove(PART_NAME);
        LogError::io("make room for a log segment in", self.disk.locate(PART_NAME), 0, error)
    }

    /// The name of the new spare if this was the last piece.
    fn fill_part(&mut self, most_bytes: u64) -> io::Result<Option<String>> {
        let part = match &mut self.part {
            Some(part) => part,
            None => {
                let file = self.disk.open(PART_NAME)?;
                // All of it at once: it lies in one place, and a full disk shows before the first piece.
                file.allocate(self.segment_bytes)?;
                self.part.insert(Part { file, filled_bytes: 0 })
            }
        };
        let end = self.segment_bytes.min(part.filled_bytes.saturating_add(most_bytes));
        while part.filled_bytes < end {
            let piece = (end - part.filled_bytes).min(ZEROS.len() as u64) as usize;
            part.file.write_at(part.filled_bytes, &ZEROS[..piece])?;
            part.filled_bytes += piece as u64;
        }
        part.file.sync_data()?;
        if end < self.segment_bytes {
            return Ok(None);
        }
        let name = self.free_name();
        self.disk.rename(PART_NAME, &name)?;
        Ok(Some(name))
    }

    /// A name that no spare has.
    fn free_name(&self) -> String {
        let mut names = (0..).map(spare_name);
        names.find(|name| !self.names.contains(name)).expect("spares are few")
    }

    /// Makes a spare the segment of this header. When the names are synced as well, records may be written. Where the disk
    /// is full nothing has become a segment, and the spare is given up.
    pub fn take(&self, spare: Spare, header: &SegmentHeader) -> Result<Segment, LogError> {
        let name = segment_name(header.sequence);
        let location = self.disk.locate(&name);
        let make = || -> io::Result<Arc<dyn DiskFile>> {
            let file = self.disk.open(&spare.name)?;
            file.write_at(0, &header.encode())?;
            file.sync_data()?;
            self.disk.rename(&spare.name, &name)?;
            Ok(file)
        };
        match make() {
            Ok(file) => Ok(Segment::new(file, location, spare.len_bytes, header)),
            Err(error) => {
                let error = LogError::io("begin log segment", location, 0, error);
                if error.is_disk_full() {
                    let _ = self.disk.remove(&spare.name);
                }
                Err(error)
            }
        }
    }

    /// Makes the names of segments durable.
    pub fn sync_names(&self) -> Result<(), LogError> {
        let synced = self.disk.sync_dir();
        synced.map_err(|error| LogError::io("sync the names in", self.disk.locate(""), 0, error))
    }

    /// Removes all spares but so many, and what was to become another, as far as the disk has room even to forget them.
    pub fn shed(&mut self, kept: usize) -> Result<(), LogError> {
        if !self.names.is_empty() && self.part.take().is_some() {
            self.remove(PART_NAME)?;
        }
        while self.names.len() > kept && self.remove(&self.names[self.names.len() - 1])? {
            self.names.pop();
        }
        Ok(())
    }

    /// Removes a file; says whether there was room for that, which a file system that copies on write may not have.
    fn remove(&self, name: &str) -> Result<bool, LogError> {
        match self.disk.remove(name) {
            Ok(()) => Ok(true),
            Err(error) if is_full(&error) => Ok(false),
            Err(error) => Err(LogError::io("remove", self.disk.locate(name), 0, error)),
        }
    }

    /// Takes back segments that nobody needs, by sequence and length, oldest first, and says how many: those for which a full
    /// disk has no room are left for the next time. The names of the others are durably gone when it returns, so that
    /// what is written into a spare next cannot show up under the name of an old segment.
    pub fn recycle(&mut self, segments: &[(u32, u64)]) -> Result<usize, LogError> {
        let mut count = 0;
        for &(sequence, len_bytes) in segments {
            let name = segment_name(sequence);
            let is_spare = self.names.len() < MAX_SPARES && len_bytes == self.segment_bytes;
            if !(is_spare && self.keep(&name)? || self.remove(&name)?) {
                break;
            }
            count += 1;
        }
        if count > 0 {
            self.sync_names()?;
        }
        Ok(count)
    }

    /// Makes a segment a spare. Where a full disk has no room for another name, it may yet have it for one less.
    fn keep(&mut self, segment: &str) -> Result<bool, LogError> {
        let spare = self.free_name();
        match self.disk.rename(segment, &spare) {
            Ok(()) => self.names.push(spare),
            Err(error) if is_full(&error) => return Ok(false),
            Err(error) => return Err(LogError::io("recycle", self.disk.locate(segment), 0, error)),
        }
        Ok(true)
    }
}
