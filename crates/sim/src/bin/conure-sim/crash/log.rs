//! Crash workload for the Raft log: entries, votes, truncations and purges, over segments that are rolled and recycled.
//!
//! Each log record that this workload writes creates a new state: the contents of the log as a caller then sees them.
//! Records become durable in order, so a crash must leave the state after the last acknowledged record or after a later
//! one.

use std::sync::Arc;

use bytes::Bytes;
use conure_storage::storage::disk::{Disk, MemDisk};
use conure_storage::storage::log::{Log, LogEntry, LogOptions, LogWriter};
use conuredb::types::LogId;
use rand::RngExt;
use rand::rngs::StdRng;

use super::images::{Failure, History, Subject};

/// Returns options with small segments, so that a short workload rolls and recycles several, and some entries are
/// larger than a segment.
pub fn options() -> LogOptions {
    LogOptions {
        segment_bytes: 8 << 10,
        cache_bytes: 512,
        max_payload_bytes: 12 << 10,
        max_staged_bytes: 1 << 20,
        nonce: 0x5eed,
    }
}

const STEPS: usize = 70;
const MAX_ENTRIES: u64 = 5;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogContents {
    purged: Option<LogId>,
    last: Option<LogId>,
    vote: Option<Bytes>,
    entries: Vec<LogEntry>,
}

pub struct RaftLog;

impl Subject for RaftLog {
    type State = LogContents;

    fn run_workload(
        disk: Arc<dyn Disk>,
        rng: &mut StdRng,
        history: &mut History<LogContents>,
    ) -> Result<(), Failure> {
        let (log, writer, _) = Log::open(disk, options())?;
        LogWorkload { log, writer, history, rng, term: 1, last_index: 0 }.run()
    }

    fn recover(disk: &MemDisk) -> Result<LogContents, Failure> {
        let (log, _, _) = Log::open(Arc::new(disk.clone()), options())?;
        read(&log)
    }

    fn write_after_recovery(
        disk: &MemDisk,
        recovered: &LogContents,
    ) -> (LogContents, Result<(), Failure>) {
        let index = recovered.last.map_or(1, |last| last.index + 1);
        let id = LogId { term: recovered.last.map_or(1, |last| last.term + 1), index };
        let new = LogEntry { id, payload: vec![9; 2_000].into() };
        let mut next = recovered.clone();
        next.last = Some(id);
        next.entries.push(new.clone());
        let write = || {
            let (log, mut writer, _) = Log::open(Arc::new(disk.clone()), options())?;
            log.append(vec![new])?;
            writer.flush()?;
            Ok(())
        };
        (next, write())
    }
}

/// Reads the entire visible state of the log.
pub fn read(log: &Log) -> Result<LogContents, Failure> {
    let state = log.state();
    let entries = log.read(0..u64::MAX, u64::MAX)?;
    Ok(LogContents { purged: state.purged, last: state.last, vote: state.vote, entries })
}

struct LogWorkload<'a> {
    log: Log,
    writer: LogWriter,
    history: &'a mut History<LogContents>,
    rng: &'a mut StdRng,
    term: u64,
    /// The highest index ever used.
    last_index: u64,
}

impl LogWorkload<'_> {
    fn run(mut self) -> Result<(), Failure> {
        for _ in 0..STEPS {
            let entry_count = self.history.current().entries.len();
            match self.rng.random_range(0..20) {
                0..8 => self.append()?,
                8..10 => {
                    let vote = Bytes::from(vec![self.rng.random(); 17]);
                    self.log.save_vote(vote.clone())?;
                    self.push_state(|contents| contents.vote = Some(vote));
                }
                10..12 => self.truncate(entry_count)?,
                12..14 if entry_count > 0 => {
                    let upto =
                        self.history.current().entries[self.rng.random_range(0..entry_count)].id;
                    self.purge(upto)?;
                }
                14 if self.rng.random_ratio(1, 6) => {
                    // Purge beyond the last entry, as after the installation of a snapshot.
                    self.term += 1;
                    let index = self.last_index + self.rng.random_range(1..40);
                    self.purge(LogId { term: self.term, index })?;
                }
                14..18 => self.flush()?,
                18 => self.writer.prepare_spare()?,
                _ => self.maintain()?,
            }
        }
        self.flush()?;
        self.maintain()
    }

    fn push_state(&mut self, change: impl FnOnce(&mut LogContents)) {
        let mut contents = self.history.current().clone();
        change(&mut contents);
        self.history.begin_state(contents);
    }

    fn append(&mut self) -> Result<(), Failure> {
        self.term += u64::from(self.rng.random_ratio(1, 8));
        let max_len = match self.rng.random_range(0..16) {
            0 => 12_000,
            1..4 => 2_500,
            _ => 200,
        };
        let next = self.history.current().last.map_or(1, |last| last.index + 1);
        let count = self.rng.random_range(1..=MAX_ENTRIES);
        let entry = |index| {
            let payload = vec![self.rng.random::<u8>(); self.rng.random_range(0..max_len)];
            LogEntry { id: LogId { term: self.term, index }, payload: payload.into() }
        };
        let new: Vec<LogEntry> = (next..next + count).map(entry).collect();
        self.log.append(new.clone())?;
        for entry in new {
            self.last_index = self.last_index.max(entry.id.index);
            self.push_state(|contents| {
                contents.last = Some(entry.id);
                contents.entries.push(entry);
            });
        }
        Ok(())
    }

    /// Removes some of the last entries.
    fn truncate(&mut self, entry_count: usize) -> Result<(), Failure> {
        let kept_count = self.rng.random_range(entry_count / 2..=entry_count);
        if kept_count == entry_count {
            return Ok(());
        }
        let current = self.history.current();
        let last =
            kept_count.checked_sub(1).map_or(current.purged, |at| Some(current.entries[at].id));
        self.log.truncate_after(last.map(|last| last.index))?;
        self.push_state(|contents| {
            contents.entries.truncate(kept_count);
            contents.last = last;
        });
        Ok(())
    }

    fn purge(&mut self, upto: LogId) -> Result<(), Failure> {
        self.log.purge(upto)?;
        self.last_index = self.last_index.max(upto.index);
        self.push_state(|contents| {
            contents.entries.retain(|entry| entry.id.index > upto.index);
            contents.purged = Some(upto);
            contents.last = contents.last.max(Some(upto));
        });
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Failure> {
        self.writer.flush()?;
        self.history.mark_durable();
        Ok(())
    }

    fn maintain(&mut self) -> Result<(), Failure> {
        self.writer.maintain()?;
        self.history.mark_durable();
        Ok(())
    }
}
