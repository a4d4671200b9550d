//! Applies log entries to an imported snapshot, up to a revision or a time.

use std::ops::Range;
use std::sync::Arc;

use super::Import;
use super::file::BackupHeader;
use super::restore::Restored;
use super::staging::{StagingStore, TempFile, checkpoint_bytes};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::kv::clock_steps::MIN_STEP_MS;
use crate::storage::kv::layout::KvMetadata;
use crate::storage::kv::{Entry, Kv, KvSnapshot, Payload};
use crate::storage::store::StoreOptions;
use crate::storage::store::compact::CompactProgress;
use crate::types::{ClusterId, Compression, LogId, Operation, Revision};

/// The number of the temporary file, which no snapshot transfer reaches.
const FILE_NUMBER: u64 = u64::MAX;

/// The snapshot's dictionary is kept if the log makes the data grow by at most its size divided by this.
const MAX_GROWTH_DIVISOR: u64 = 16;

/// A state in a temporary file. Dropping it removes the file.
pub struct Replay {
    kv: Kv,
    file: TempFile,
    compression: Compression,
    /// The stored size of the snapshot's data.
    snapshot_bytes: u64,
    last_time_ms: u64,
    /// The log entries whose times are compared with `last_time_ms`.
    era: Range<u64>,
    has_passed_time: bool,
    was_time_skipped: bool,
}

impl Replay {
    /// Begins the import of the snapshot. It keeps the history, on which the outcomes of transactions depend.
    pub fn import(disk: &Arc<dyn Disk>, options: StoreOptions) -> Result<Import, StorageError> {
        Import::new(disk, options, FILE_NUMBER)
    }

    /// Continues from a finished import.
    pub fn new(import: Import, options: StoreOptions) -> Result<Replay, StorageError> {
        let StagingStore { file, mut store, .. } = import.staging;
        if planted(PlantedBug::HistoryDroppedBeforeReplay) {
            let mut txn = store.begin();
            let mut metadata = KvMetadata::decode(txn.metadata());
            metadata.trim_to(metadata.revision);
            metadata.put(&mut txn);
            txn.commit()?;
        }
        let mut kv = Kv::from_store(file.disk.clone(), store, options, false)?;
        kv.set_replay_compression(Compression::default());
        Ok(Replay {
            snapshot_bytes: stored_bytes(&kv.reader().snapshot())?,
            kv,
            file,
            compression: Compression::default(),
            last_time_ms: u64::MAX,
            era: 0..u64::MAX,
            has_passed_time: false,
            was_time_skipped: false,
        })
    }

    /// Sets how the values of the log are stored. By default they are compressed. With a dictionary, [`Replay::finish`] may also
    /// convert those of the snapshot.
    pub fn set_compression(&mut self, setting: Compression) {
        self.compression = setting;
        self.kv.set_replay_compression(setting);
    }

    /// Ignores the commands after the one that takes `revision`, even within a log entry.
    pub fn stop_at_revision(&mut self, revision: Revision) {
        self.kv.last_revision = revision;
    }

    /// Ignores everything from the first command after a wall-clock time.
    pub fn stop_after_time(&mut self, unix_ms: u64) {
        self.last_time_ms = unix_ms;
    }

    /// Applies the entries before `indexes` and ignores those after them, whatever their times: other clocks gave those.
    pub fn limit_time_to(&mut self, indexes: Range<u64>) {
        self.era = indexes;
    }

    /// Returns whether the clock jumped over the time to stop at, in a step that was not recorded as one.
    pub fn was_time_skipped(&self) -> bool {
        self.was_time_skipped
    }

    pub fn has_stopped(&self) -> bool {
        self.has_passed_time || self.state().revision() >= self.kv.last_revision
    }

    pub fn state(&self) -> KvSnapshot {
        self.kv.reader().snapshot()
    }

    /// Applies the commands of whole log entries.
    pub fn apply(&mut self, mut entries: Vec<Entry>) -> Result<(), StorageError> {
        if self.has_stopped() {
            return Ok(());
        }
        let mut ahead_ms = self.state().clock_ahead_ms()?;
        let first_late = entries.iter().position(|entry| {
            let (Payload::Command(command) | Payload::Judged { command, .. }) = &entry.payload
            else {
                return false;
            };
            let is_late =
                |ahead_ms| command.time_ms.saturating_sub_signed(ahead_ms) > self.last_time_ms;
            if let Operation::ClockAhead { ms } | Operation::ClockStep { ahead_ms: ms, .. } =
                command.operation
            {
                self.was_time_skipped = self.era.contains(&entry.id.index)
                    && ms.abs_diff(ahead_ms) > MIN_STEP_MS
                    && is_late(ms)
                    && !is_late(ahead_ms);
                ahead_ms = ms;
            }
            entry.id.index >= self.era.end || entry.id.index >= self.era.start && is_late(ahead_ms)
        });
        self.has_passed_time = first_late.is_some();
        entries.truncate(first_late.unwrap_or(usize::MAX));
        let mut rest = &entries[..];
        while !rest.is_empty() {
            rest = &rest[self.kv.apply_some(rest)?.len()..];
            self.checkpoint_if_needed()?;
        }
        Ok(())
    }

    /// Turns the state of the cluster `origin` into the durable first state of a new cluster.
    pub fn finish(
        mut self,
        origin: ClusterId,
        membership: &[u8],
        now_ms: u64,
    ) -> Result<(Import, Restored), StorageError> {
        if self.needs_dictionary()? {
            self.compact()?;
        }
        let checkpoint_bytes = checkpoint_bytes(self.kv.pool_bytes());
        let state = self.state();
        let about = BackupHeader {
            cluster_id: origin,
            revision: state.revision(),
            applied: state.applied().unwrap_or(LogId { term: 0, index: 0 }),
            taken_at_ms: state.clock_ms().saturating_sub_signed(state.clock_ahead_ms()?),
        };
        drop(state);
        let mut import = Import::of_store(StagingStore {
            file: self.file,
            store: self.kv.into_store(),
            checkpoint_bytes,
        });
        import.staging.drop_history()?;
        let revision = import.start_new_log(origin, membership, now_ms)?;
        import.staging.checkpoint()?;
        let is_eventual = import.is_eventual()?;
        Ok((import, Restored { about, revision, is_eventual }))
    }

    /// Returns whether the state may be much larger than in its source. The log does not carry the dictionaries that the source has
    /// trained since the snapshot.
    fn needs_dictionary(&self) -> Result<bool, StorageError> {
        let state = self.state();
        let max_bytes = self.snapshot_bytes + self.snapshot_bytes / MAX_GROWTH_DIVISOR;
        Ok(self.compression == Compression::Dictionary
            && (state.dictionary_count()? == 0 || stored_bytes(&state)? > max_bytes))
    }

    /// Trains a dictionary, converts the values and shrinks the file, as a requested compaction does.
    fn compact(&mut self) -> Result<(), StorageError> {
        let mut job = self.kv.begin_recompression()?;
        while let Some(mut step) = job {
            step.prepare()?;
            job = self.kv.commit_recompression(step)?;
            self.checkpoint_if_needed()?;
        }
        self.kv.restart_compaction();
        loop {
            match self.kv.compact_step()? {
                CompactProgress::Stepped => self.checkpoint_if_needed()?,
                CompactProgress::NeedsCheckpoint => self.checkpoint()?,
                CompactProgress::Done => return Ok(()),
            }
        }
    }

    fn checkpoint_if_needed(&mut self) -> Result<(), StorageError> {
        let is_needed = self.kv.dirty_bytes() >= checkpoint_bytes(self.kv.pool_bytes());
        if is_needed { self.checkpoint() } else { Ok(()) }
    }

    fn checkpoint(&mut self) -> Result<(), StorageError> {
        let Some(checkpoint) = self.kv.begin_checkpoint()? else { return Ok(()) };
        self.kv.finish_checkpoint(checkpoint.write())
    }
}

fn stored_bytes(state: &KvSnapshot) -> Result<u64, StorageError> {
    Ok(state.data_size()?.map_or(0, |size| size.stored_bytes))
}
