//! A file of a memory disk, and the effect of a power cut on it.
//!
//! A file is stored twice: the contents that reads return, and the contents of the simulated storage medium. The
//! difference is the ordered list of changes since the last sync. The medium is written sector by sector, in any order,
//! and possibly several times before a sync. After a power cut, each sector therefore holds one of the versions that it
//! has had since the last sync, independently of its neighbours. (A sector never holds the second of two changes
//! without the first, because the OS writes back whole pages with their current contents.) Likewise, the file's length
//! is one of the lengths that it has had since the last sync.
//!
//! A random power cut picks two points in the list of changes, `persisted` and then `submitted`. All changes before
//! `persisted` are on the medium, none after `submitted` is, and those in between are decided at random per sector.
//! This covers "everything", "nothing", "up to the third write" and every mixture. A sector may also be torn: a prefix
//! of its next version overwrites the version that it holds.
//!
//! Not modelled here: unreadable sectors, and corruption of sectors that were not being written. The disk injects these
//! separately, as a failed read and a flipped bit.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use rand::{Rng, RngExt};

use super::PowerCut;

/// The unit in which a device writes.
const SECTOR_BYTES: u64 = 512;

/// A random power cut tears one in this many of the eligible sectors.
const TORN_ONE_IN: u32 = 8;

/// The contents of one file. Clones share their bytes copy-on-write, as do `live` and `durable` while they are equal.
#[derive(Clone, Default)]
pub(super) struct FileImage {
    /// The contents as reads see them.
    live: Arc<Vec<u8>>,
    /// The contents known to be on the medium.
    durable: Arc<Vec<u8>>,
    /// The changes since the last sync, oldest first.
    unsynced: Vec<Change>,
    /// Blocks that take no space because they were never written. Blocks whose first write is lost in a power cut still
    /// count as allocated.
    holes: BTreeSet<u64>,
}

/// The granularity of holes.
const BLOCK_BYTES: u64 = 4096;

/// A write or a change of length. Truncation is modelled as zeroing the end of the file, then setting the length.
#[derive(Clone)]
struct Change {
    offset: u64,
    data: Arc<[u8]>,
    len_after: u64,
}

impl FileImage {
    /// Creates a file whose contents are durable.
    pub(crate) fn durable(content: Vec<u8>) -> FileImage {
        let content = Arc::new(content);
        FileImage { live: content.clone(), durable: content, ..FileImage::default() }
    }

    pub(crate) fn live(&self) -> &[u8] {
        &self.live
    }

    pub(crate) fn len(&self) -> u64 {
        self.live.len() as u64
    }

    /// Returns the space that the file occupies.
    pub(crate) fn allocated_bytes(&self) -> u64 {
        self.len().saturating_sub(self.holes.len() as u64 * BLOCK_BYTES)
    }

    /// Returns the space needed to fill the holes that a write to this range touches.
    pub(crate) fn hole_bytes(&self, written: Range<u64>) -> u64 {
        self.holes.range(blocks(written)).count() as u64 * BLOCK_BYTES
    }

    /// Extends the file with a hole. Whole blocks take no space, but a partial block does.
    pub(crate) fn extend_sparse(&mut self, len: u64) {
        self.holes.extend(self.len().div_ceil(BLOCK_BYTES)..len / BLOCK_BYTES);
        self.set_len(len);
    }

    pub(crate) fn write(&mut self, offset: u64, data: &[u8]) {
        for block in blocks(offset..offset + data.len() as u64) {
            self.holes.remove(&block);
        }
        let len_after = self.len().max(offset + data.len() as u64);
        self.change(Change { offset, data: data.into(), len_after });
    }

    pub(crate) fn set_len(&mut self, len: u64) {
        let truncated_bytes = self.len().saturating_sub(len) as usize;
        self.holes.split_off(&(len / BLOCK_BYTES));
        self.change(Change { offset: len, data: vec![0; truncated_bytes].into(), len_after: len });
    }

    fn change(&mut self, change: Change) {
        change.apply(Arc::make_mut(&mut self.live));
        self.unsynced.push(change);
    }

    /// Makes all changes so far durable.
    pub(crate) fn sync(&mut self) {
        for change in self.unsynced.drain(..) {
            change.apply(Arc::make_mut(&mut self.durable));
        }
    }

    /// Models a failed sync after which the OS treats the pages as clean: reads still see the data, but no later sync
    /// writes it.
    pub(crate) fn drop_unsynced(&mut self) {
        self.unsynced.clear();
    }

    /// Flips a bit, both on the medium and as reads see it.
    pub(crate) fn flip_bit(&mut self, offset: u64, bit: u8) {
        for content in [&mut self.live, &mut self.durable] {
            if let Some(byte) = Arc::make_mut(content).get_mut(offset as usize) {
                *byte ^= 1 << bit;
            }
        }
    }

    /// Applies a power cut, which leaves only the contents of the medium.
    pub(crate) fn crash(&mut self, cut: &mut PowerCut<'_>, write_unit: usize) {
        match cut {
            PowerCut::KeepNone => self.unsynced.clear(),
            PowerCut::KeepAll => self.sync(),
            PowerCut::ByChance(rng) => self.crash_randomly(*rng, write_unit),
        }
        self.live = self.durable.clone();
        self.holes.split_off(&(self.len() / BLOCK_BYTES));
    }

    fn crash_randomly(&mut self, rng: &mut dyn Rng, write_unit: usize) {
        let changes = std::mem::take(&mut self.unsynced);
        let submitted = rng.random_range(0..=changes.len());
        let persisted = rng.random_range(0..=submitted);
        let len_at = |index: usize| match index {
            0 => self.durable.len() as u64,
            _ => changes[index - 1].len_after,
        };
        let len = len_at(rng.random_range(persisted..=submitted));

        let mut versions: BTreeMap<u64, SectorVersions<'_>> = BTreeMap::new();
        for (index, change) in changes[..submitted].iter().enumerate() {
            for (offset, chunk) in change.sectors() {
                let sector = versions.entry(offset / SECTOR_BYTES).or_default();
                sector.writes.push((offset, chunk));
                if index < persisted {
                    sector.persisted = sector.writes.len();
                }
            }
        }
        let durable = Arc::make_mut(&mut self.durable);
        for sector in versions.values() {
            let surviving = rng.random_range(sector.persisted..=sector.writes.len());
            for (offset, chunk) in &sector.writes[..surviving] {
                overwrite(durable, *offset, chunk);
            }
            if let Some((offset, chunk)) = sector.writes.get(surviving)
                && rng.random_ratio(1, TORN_ONE_IN)
            {
                let torn = rng.random_range(0..chunk.len());
                overwrite(durable, *offset, &chunk[..torn - torn % write_unit]);
            }
        }
        set_len(durable, len as usize);
    }
}

/// Returns the blocks that a byte range touches.
fn blocks(range: Range<u64>) -> Range<u64> {
    range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES)
}

/// The writes to one sector since the last sync, oldest first.
#[derive(Default)]
struct SectorVersions<'a> {
    writes: Vec<(u64, &'a [u8])>,
    /// The number of these writes that are certainly on the medium.
    persisted: usize,
}

impl Change {
    fn apply(&self, content: &mut Vec<u8>) {
        overwrite(content, self.offset, &self.data);
        set_len(content, self.len_after as usize);
    }

    /// Splits the change at sector boundaries, and yields each part with its offset.
    fn sectors(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let mut offset = self.offset;
        let mut rest = &self.data[..];
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let sector_remainder = (SECTOR_BYTES - offset % SECTOR_BYTES) as usize;
            let (chunk, after) = rest.split_at(sector_remainder.min(rest.len()));
            let at = offset;
            offset += chunk.len() as u64;
            rest = after;
            Some((at, chunk))
        })
    }
}

/// Writes `data` at `offset`, extending `content` with zeros if it is too short.
fn overwrite(content: &mut Vec<u8>, offset: u64, data: &[u8]) {
    if data.is_empty() {
        return;
    }
    let start = offset as usize;
    let end = start + data.len();
    if content.len() < end {
        set_len(content, end);
    }
    content[start..end].copy_from_slice(data);
}

/// Truncates `content`, or extends it with zeros. `Vec::resize` writes byte by byte in the unoptimized builds of tests.
fn set_len(content: &mut Vec<u8>, len: usize) {
    content.truncate(len);
    content.extend_from_slice(&vec![0; len - content.len()]);
}
