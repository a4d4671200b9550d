//! Sliding time windows over revisions, by the log clock.
//!
//! A window answers which revisions were written within a recent period, without reading them. It is a
//! short list of time buckets (*marks*), each of which covers the revisions written during one [`MARK_PERIOD_MS`]. It
//! is stored as one entry of the system tree, and rewritten once per period.

use std::sync::Arc;

use bytes::{Buf, BufMut};

use super::layout::BadBytes;
use super::{SYSTEM, bad_value};
use crate::storage::engine::{Snapshot, WriteTxn};
use crate::storage::error::StorageError;
use crate::types::Revision;

/// The time that one mark covers. A revision stays in a window for up to this much longer than the window's length.
const MARK_PERIOD_MS: u64 = 5_000;

/// The size of an encoded mark: revision u64 · end_ms u64, both little-endian.
const MARK_BYTES: usize = 16;

/// The revisions from `revision` up to that of the next mark were written before `end_ms`.
#[derive(Debug, Clone, Copy)]
struct Mark {
    revision: Revision,
    end_ms: u64,
}

/// A suffix of the history: it starts at the oldest revision that was passed to [`Window::record`] within the last
/// `length_ms`.
#[derive(Debug, Clone)]
pub(super) struct Window {
    key: &'static [u8],
    length_ms: u64,
    marks: Arc<[Mark]>,
}

impl Window {
    /// Reads the window that is stored under `key`.
    pub(crate) fn load(
        state: &Snapshot,
        key: &'static [u8],
        length_ms: u64,
    ) -> Result<Window, StorageError> {
        let stored = state.get(SYSTEM, key)?.unwrap_or_default();
        let (marks, []) = stored.as_chunks::<MARK_BYTES>() else {
            return Err(bad_value(BadBytes("a history window has an invalid length")));
        };
        let decode = |bytes: &[u8; MARK_BYTES]| {
            let mut bytes = &bytes[..];
            Mark { revision: bytes.get_u64_le(), end_ms: bytes.get_u64_le() }
        };
        Ok(Window { key, length_ms, marks: marks.iter().map(decode).collect() })
    }

    /// Returns whether no revision was ever recorded.
    pub(crate) fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    /// Returns the first revision in the window at `now_ms`, or `Revision::MAX` if none was recorded recently enough.
    pub(crate) fn start(&self, now_ms: u64) -> Revision {
        let first = self.marks.iter().find(|mark| self.covers(mark, now_ms));
        first.map_or(Revision::MAX, |mark| mark.revision)
    }

    /// Returns bounds of the revision that was current at `log_ms`, if every write was recorded.
    pub(crate) fn revisions_at(&self, log_ms: u64) -> (Revision, Revision) {
        // A mark starts with the write of its revision.
        let start_ms = |mark: &Mark| mark.end_ms.saturating_sub(MARK_PERIOD_MS);
        let (begun, later) =
            self.marks.split_at(self.marks.partition_point(|mark| start_ms(mark) <= log_ms));
        let last = later.first().map_or(Revision::MAX, |next| next.revision.saturating_sub(1));
        match (begun.last(), later.last()) {
            (Some(mark), _) if log_ms < mark.end_ms => (mark.revision, last),
            (Some(_), _) => (last, last),
            // The marks that were dropped had ended a window's length before the newest began.
            (None, Some(newest)) if log_ms.saturating_add(self.length_ms) >= start_ms(newest) => {
                (last, last)
            }
            (None, _) => (0, last),
        }
    }

    /// Records that `revision` is written at `now_ms`.
    pub(crate) fn record(
        &mut self,
        txn: &mut WriteTxn<'_>,
        revision: Revision,
        now_ms: u64,
    ) -> Result<(), StorageError> {
        let end_ms = now_ms.saturating_add(MARK_PERIOD_MS);
        if self.marks.last().is_some_and(|last| now_ms < last.end_ms && last.end_ms <= end_ms) {
            return Ok(());
        }
        let mut marks: Vec<Mark> =
            self.marks.iter().filter(|mark| self.covers(mark, now_ms)).copied().collect();
        // An eventually consistent (KVS) node has no log clock and uses the wall clock, which may be set back. Marks
        // in the future are merged into the new one.
        let earlier = marks.partition_point(|mark| mark.end_ms <= now_ms);
        let revision = marks.get(earlier).map_or(revision, |mark| mark.revision);
        marks.truncate(earlier);
        marks.push(Mark { revision, end_ms });
        let mut encoded = Vec::with_capacity(marks.len() * MARK_BYTES);
        for mark in &marks {
            encoded.put_u64_le(mark.revision);
            encoded.put_u64_le(mark.end_ms);
        }
        txn.put(SYSTEM, self.key, &encoded)?;
        self.marks = marks.into();
        Ok(())
    }

    fn covers(&self, mark: &Mark, now_ms: u64) -> bool {
        now_ms < mark.end_ms.saturating_add(self.length_ms)
    }
}
