//! The state machine with its log. The log provides durability; the tree becomes durable at checkpoints.

use std::hint::black_box;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use conure_node::actors::raft::context::{USUAL_CHECKPOINT_BYTES, USUAL_CHECKPOINT_ENTRIES};
use conure_node::actors::raft::types::ENVELOPE_BYTES;
use conure_storage::codec::{self, CodecError};
use conure_storage::storage::error::StorageError;
use conure_storage::storage::kv::{Entry, Kv, KvReader, KvSnapshot, Payload};
use conure_storage::storage::store::checkpoint::{Checkpoint, CheckpointDone};
use conure_storage::storage::store::compact::CompactProgress;
use conuredb::types::{Command, Condition, Key, KeyRange, Lifetime, LogId, Operation};

use super::{convert_to_records, disk, store_options};
use crate::engines::raft_log::RaftLog;
use crate::engines::{
    CompactionHook, Durability, Options, Pair, Pinned, StateMachine, ValueVisitor,
};
use crate::error::EngineError;

/// The term of all entries, since there are no elections here.
const TERM: u64 = 1;

/// The log bytes that are applied per commit during replay.
const REPLAY_BYTES: u64 = 1 << 20;

pub struct ConureMachine {
    writer: Mutex<Writer>,
    reader: KvReader,
}

/// The state that the applying thread owns in a real node.
struct Writer {
    kv: Kv,
    log: Option<RaftLog>,
    /// The index of the last applied entry.
    applied: u64,
    /// The applied index and the log's appended bytes when the last checkpoint began.
    last_checkpoint: (u64, u64),
    auto_checkpoint: bool,
}

impl ConureMachine {
    /// Opens the state machine. With durable commits, also opens the log and replays it.
    pub fn open(
        dir: &Path,
        options: Options,
        durability: Durability,
    ) -> Result<ConureMachine, EngineError> {
        let disk = disk(dir)?;
        convert_to_records(&disk, options)?;
        let kv = Kv::open(disk, store_options(options))?;
        let applied = kv.reader().snapshot().applied().map_or(0, |id| id.index);
        let log = match durability {
            Durability::None => None,
            Durability::EachCommit => Some(RaftLog::open(&dir.join("log"))?),
        };
        let reader = kv.reader();
        let (last_checkpoint, auto_checkpoint) = ((applied, 0), options.auto_checkpoint);
        let mut writer = Writer { kv, log, applied, last_checkpoint, auto_checkpoint };
        writer.replay()?;
        Ok(ConureMachine { writer: Mutex::new(writer), reader })
    }

    /// Applies a batch as a node does, after appending it to the log if there is one.
    fn write(&self, operations: impl Iterator<Item = Operation>) -> Result<(), EngineError> {
        let is_checkpoint_due = self.with_writer(|writer| writer.write(operations))?;
        if is_checkpoint_due { self.make_durable() } else { Ok(()) }
    }

    fn with_writer<T>(&self, action: impl FnOnce(&mut Writer) -> T) -> T {
        action(&mut self.writer.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Writer {
    /// Logs and applies a batch. Returns whether a checkpoint is due.
    fn write(&mut self, operations: impl Iterator<Item = Operation>) -> Result<bool, EngineError> {
        let commands = operations
            .map(|operation| Command { time_ms: 0, request_id: None, operation })
            .collect::<Vec<_>>();
        if let Some(log) = &mut self.log {
            let encoded = commands.iter().map(encode).collect::<Result<Vec<_>, _>>()?;
            log.append(self.applied + 1, encoded.into_iter().map(Bytes::from))?;
        }
        self.apply(commands)?;
        // Without a log, the caller decides when to checkpoint.
        let Some(log) = self.log.as_ref().filter(|_| self.auto_checkpoint) else {
            return Ok(false);
        };
        let (entries, bytes) = self.last_checkpoint;
        Ok(self.applied - entries >= USUAL_CHECKPOINT_ENTRIES
            || log.appended_bytes() - bytes >= USUAL_CHECKPOINT_BYTES)
    }

    fn apply(&mut self, commands: Vec<Command>) -> Result<(), StorageError> {
        let entries = commands.into_iter().zip(self.applied + 1..).map(|(command, index)| Entry {
            id: LogId { term: TERM, index },
            payload: Payload::Command(command),
        });
        let entries: Vec<Entry> = entries.collect();
        let last = self.applied + entries.len() as u64;
        self.kv.apply(entries)?;
        self.applied = last;
        Ok(())
    }

    /// Applies the log entries that are missing from the tree. If the log ends before the tree's applied index, it is
    /// first made to continue from that index.
    fn replay(&mut self) -> Result<(), EngineError> {
        let Some(log) = &mut self.log else { return Ok(()) };
        log.begin_after(LogId { term: TERM, index: self.applied })?;
        loop {
            let log = self.log.as_ref().expect("the log was checked above");
            let payloads = log.read_from(self.applied + 1, REPLAY_BYTES)?;
            if payloads.is_empty() {
                return Ok(());
            }
            let commands = payloads.iter().map(|payload| codec::decode(payload));
            let commands = commands.collect::<Result<Vec<Command>, _>>()?;
            self.apply(commands)?;
        }
    }

    fn begin_checkpoint(&mut self) -> Result<Option<(Checkpoint, u64)>, StorageError> {
        let applied = self.applied;
        Ok(self.kv.begin_checkpoint()?.map(|checkpoint| {
            self.last_checkpoint = (applied, self.log.as_ref().map_or(0, RaftLog::appended_bytes));
            (checkpoint, applied)
        }))
    }

    /// Completes a checkpoint and purges the log up to `applied`.
    fn finish_checkpoint(
        &mut self,
        written: Result<CheckpointDone, StorageError>,
        applied: u64,
    ) -> Result<(), EngineError> {
        self.kv.finish_checkpoint(written)?;
        match &mut self.log {
            Some(log) => log.purge(LogId { term: TERM, index: applied }),
            None => Ok(()),
        }
    }
}

/// Encodes a command into a presized buffer, as a node does.
fn encode(command: &Command) -> Result<Vec<u8>, CodecError> {
    codec::encode_expecting(command, command.operation.payload_bytes() + ENVELOPE_BYTES)
}

fn key(bytes: &Bytes) -> Key {
    Key::new(bytes.clone()).expect("benchmark keys should have a valid length")
}

impl StateMachine for ConureMachine {
    fn commit(&self, batch: &[Pair]) -> Result<(), EngineError> {
        self.write(batch.iter().map(|pair| Operation::Put {
            key: key(&pair.key),
            value: pair.value.clone(),
            condition: Condition::None,
            lifetime: Lifetime::Unbounded,
        }))
    }

    fn delete(&self, keys: &[Bytes]) -> Result<(), EngineError> {
        self.write(
            keys.iter()
                .map(|bytes| Operation::Delete { key: key(bytes), condition: Condition::None }),
        )
    }

    /// Takes a checkpoint. The writer is locked only to begin and to finish it.
    fn make_durable(&self) -> Result<(), EngineError> {
        let Some((checkpoint, applied)) = self.with_writer(Writer::begin_checkpoint)? else {
            return Ok(());
        };
        let written = checkpoint.write();
        self.with_writer(|writer| writer.finish_checkpoint(written, applied))
    }

    /// Runs one compaction, and takes the checkpoints that it requests. Ends with one more checkpoint, so that the
    /// last writes of `between_steps` are durable too.
    fn compact(self: Box<Self>, between_steps: CompactionHook<'_>) -> Result<(), EngineError> {
        loop {
            match self.with_writer(|it| it.kv.compact_step())? {
                CompactProgress::Stepped => {}
                CompactProgress::NeedsCheckpoint => self.make_durable()?,
                CompactProgress::Done => return self.make_durable(),
            }
            between_steps(&*self)?;
        }
    }

    fn read_all(&self) -> Result<usize, EngineError> {
        let all = self.reader.snapshot().records(&KeyRange::default(), false, false);
        let mut records = 0;
        for record in all {
            black_box(record?);
            records += 1;
        }
        Ok(records)
    }

    fn pin(&self) -> Result<Box<dyn Pinned + '_>, EngineError> {
        Ok(Box::new(self.reader.snapshot()))
    }

    fn get(&self, key: &[u8], visit: ValueVisitor<'_>) -> Result<(), EngineError> {
        Pinned::get(&self.reader.snapshot(), key, visit)
    }
}

impl Pinned for KvSnapshot {
    fn get(&self, bytes: &[u8], visit: ValueVisitor<'_>) -> Result<(), EngineError> {
        if let Some(record) = KvSnapshot::get(self, &key(&Bytes::copy_from_slice(bytes)))? {
            visit(&record.value);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_during_compaction_survive_reopen() {
        let dir = tempfile::tempdir().unwrap();
        let options = Options { cache_bytes: 1 << 20, auto_checkpoint: true };
        let open = || {
            ConureMachine::open(dir.path(), options, Durability::None)
                .expect("the engine should open")
        };
        let pair = |number: u32| Pair {
            key: Bytes::copy_from_slice(&number.to_be_bytes()),
            value: Bytes::from_static(b"value"),
        };
        let mut written = 0;
        Box::new(open())
            .compact(&mut |machine| {
                written += 1;
                machine.commit(&[pair(written)])
            })
            .expect("compaction should succeed");

        assert!(written > 0, "the compaction had no steps");
        let reopened = open();
        for number in 1..=written {
            let mut value = None;
            reopened
                .get(&pair(number).key, &mut |found| value = Some(found.to_vec()))
                .expect("the read should succeed");
            assert_eq!(value.as_deref(), Some(&b"value"[..]), "key {number} of {written}");
        }
    }
}
