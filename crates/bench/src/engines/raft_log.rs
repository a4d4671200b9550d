//! ConureDB's Raft log, driven synchronously: one thread appends and waits for the disk.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use conure_storage::storage::disk::FileDisk;
use conure_storage::storage::log::{Log, LogEntry, LogOptions, LogWriter};
use conuredb::types::LogId;

use crate::error::EngineError;

pub struct RaftLog {
    log: Log,
    writer: LogWriter,
}

impl RaftLog {
    /// Opens or creates a log in its own directory.
    pub fn open(dir: &Path) -> Result<RaftLog, EngineError> {
        let disk = Arc::new(FileDisk::open(dir)?);
        let (log, writer, _) = Log::open(disk, LogOptions::default())?;
        Ok(RaftLog { log, writer })
    }

    /// Appends entries starting at index `first`, and returns when they are durable.
    pub fn append(
        &mut self,
        first: u64,
        payloads: impl Iterator<Item = Bytes>,
    ) -> Result<(), EngineError> {
        let entries = payloads
            .zip(first..)
            .map(|(payload, index)| LogEntry { id: LogId { term: 1, index }, payload });
        self.log.append(entries.collect())?;
        self.writer.flush()?;
        Ok(())
    }

    /// Preallocates the next segment, as a node does between requests.
    pub fn maintain(&mut self) -> Result<(), EngineError> {
        while !self.writer.maintain()? {}
        Ok(())
    }

    /// Makes the log continue after `id`, if it ends earlier.
    pub fn begin_after(&mut self, id: LogId) -> Result<(), EngineError> {
        if self.log.state().last.is_none_or(|last| last.index < id.index) {
            self.purge(id)?;
        }
        Ok(())
    }

    pub fn purge(&mut self, upto: LogId) -> Result<(), EngineError> {
        self.log.purge(upto)?;
        self.writer.flush()?;
        Ok(())
    }

    /// Returns the payloads from index `first`, up to about `max_bytes`. The result is empty past the end.
    pub fn read_from(&self, first: u64, max_bytes: u64) -> Result<Vec<Bytes>, EngineError> {
        let entries = self.log.read(first..u64::MAX, max_bytes)?;
        Ok(entries.into_iter().map(|entry| entry.payload).collect())
    }

    /// Returns the total size of the records appended so far, including headers.
    pub fn appended_bytes(&self) -> u64 {
        self.log.appended_bytes()
    }
}
