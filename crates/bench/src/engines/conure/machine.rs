//! The state machine with its log. What is durable is so by the log; the tree follows at checkpoints.

use std::hint::black_box;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use conuredb::actors::raft::context::{USUAL_CHECKPOINT_BYTES, USUAL_CHECKPOINT_ENTRIES};
use conuredb::actors::raft::types::ENVELOPE_BYTES;
use conuredb::codec::{self, CodecError};
use conuredb::storage::checkpoint::{Checkpoint, CheckpointDone};
use conuredb::storage::compact::CompactProgress;
use conuredb::storage::error::StorageError;
use conuredb::storage::kv::{Entry, Kv, KvReader, KvSnapshot, Payload};
use conuredb::types::{Command, Condition, Key, KeyRange, Lifetime, LogId, Operation};

use super::{disk, make_records, store_options};
use crate::engines::raft_log::RaftLog;
use crate::engines::{Beside, Durability, Machine, Options, Pair, Pinned, Seen};
use crate::error::Failure;

/// The term of all entries: nobody is elected here.
const TERM: u64 = 1;

/// How much of the log is applied in one commit when it is replayed.
const REPLAY_BYTES: u64 = 1 << 20;

pub struct ConureMachine {
    writer: Mutex<Writer>,
    reader: KvReader,
}

/// What the one thread that applies has in a node.
struct Writer {
    kv: Kv,
    log: Option<RaftLog>,
    /// The last entry applied.
    applied: u64,
    /// That and the bytes appended to the log when a checkpoint was begun.
    checkpointed: (u64, u64),
    takes_checkpoints: bool,
}

impl ConureMachine {
    /// Opens the state machine; with durable commits also the log, and applies what is only there.
    pub fn open(
        dir: &Path,
        options: Options,
        durability: Durability,
    ) -> Result<ConureMachine, Failure> {
        let disk = disk(dir)?;
        make_records(&disk, options)?;
        let kv = Kv::open(disk, store_options(options))?;
        let applied = kv.reader().snapshot().applied().map_or(0, |id| id.index);
        let log = match durability {
            Durability::None => None,
            Durability::EachCommit => Some(RaftLog::open(&dir.join("log"))?),
        };
        let reader = kv.reader();
        let (checkpointed, takes_checkpoints) = ((applied, 0), options.takes_checkpoints);
        let mut writer = Writer { kv, log, applied, checkpointed, takes_checkpoints };
        writer.replay()?;
        Ok(ConureMachine { writer: Mutex::new(writer), reader })
    }

    /// Applies a batch as a node does: from the log, if there is one.
    fn write(&self, operations: impl Iterator<Item = Operation>) -> Result<(), Failure> {
        let is_due = self.with_writer(|writer| writer.write(operations))?;
        if is_due { self.settle() } else { Ok(()) }
    }

    fn with_writer<T>(&self, work: impl FnOnce(&mut Writer) -> T) -> T {
        work(&mut self.writer.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Writer {
    /// Returns whether a checkpoint is due.
    fn write(&mut self, operations: impl Iterator<Item = Operation>) -> Result<bool, Failure> {
        let commands = operations
            .map(|operation| Command { time_ms: 0, request_id: None, operation })
            .collect::<Vec<_>>();
        if let Some(log) = &mut self.log {
            let encoded = commands.iter().map(encode).collect::<Result<Vec<_>, _>>()?;
            log.append(self.applied + 1, encoded.into_iter().map(Bytes::from))?;
        }
        self.apply(commands)?;
        // Who wants nothing durable says when there is to be a checkpoint.
        let Some(log) = self.log.as_ref().filter(|_| self.takes_checkpoints) else {
            return Ok(false);
        };
        let (entries, bytes) = self.checkpointed;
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

    /// Applies what the log has beyond the tree, or lets the log begin where the tree ends.
    fn replay(&mut self) -> Result<(), Failure> {
        let Some(log) = &mut self.log else { return Ok(()) };
        log.begin_after(LogId { term: TERM, index: self.applied })?;
        loop {
            let log = self.log.as_ref().expect("seen above");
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
            self.checkpointed = (applied, self.log.as_ref().map_or(0, RaftLog::appended_bytes));
            (checkpoint, applied)
        }))
    }

    /// The log gives up what the tree holds durably.
    fn finish_checkpoint(
        &mut self,
        written: Result<CheckpointDone, StorageError>,
        applied: u64,
    ) -> Result<(), Failure> {
        self.kv.finish_checkpoint(written)?;
        match &mut self.log {
            Some(log) => log.purge(LogId { term: TERM, index: applied }),
            None => Ok(()),
        }
    }
}

/// With room for all of it from the start, as a node does.
fn encode(command: &Command) -> Result<Vec<u8>, CodecError> {
    codec::encode_expecting(command, command.operation.payload_bytes() + ENVELOPE_BYTES)
}

fn key(bytes: &Bytes) -> Key {
    Key::new(bytes.clone()).expect("keys of the run have a length that is allowed")
}

impl Machine for ConureMachine {
    fn commit(&self, batch: &[Pair]) -> Result<(), Failure> {
        self.write(batch.iter().map(|pair| Operation::Put {
            key: key(&pair.key),
            value: pair.value.clone(),
            condition: Condition::None,
            lifetime: Lifetime::Unbounded,
        }))
    }

    fn delete(&self, keys: &[Bytes]) -> Result<(), Failure> {
        self.write(
            keys.iter()
                .map(|bytes| Operation::Delete { key: key(bytes), condition: Condition::None }),
        )
    }

    /// A checkpoint. The writer is held for its beginning and its end only.
    fn settle(&self) -> Result<(), Failure> {
        let Some((checkpoint, applied)) = self.with_writer(Writer::begin_checkpoint)? else {
            return Ok(());
        };
        let written = checkpoint.write();
        self.with_writer(|writer| writer.finish_checkpoint(written, applied))
    }

    /// The steps of one compaction, the checkpoints that it asks for, and one of what was written beside
    /// its last steps.
    fn compact(self: Box<Self>, beside: Beside<'_>) -> Result<(), Failure> {
        loop {
            match self.with_writer(|it| it.kv.compact_step())? {
                CompactProgress::Stepped => {}
                CompactProgress::NeedsCheckpoint => self.settle()?,
                CompactProgress::Done => return self.settle(),
            }
            beside(&*self)?;
        }
    }

    fn read_all(&self) -> Result<usize, Failure> {
        let all = self.reader.snapshot().records(&KeyRange::default(), false, false);
        let mut records = 0;
        for record in all {
            black_box(record?);
            records += 1;
        }
        Ok(records)
    }

    fn pin(&self) -> Result<Box<dyn Pinned + '_>, Failure> {
        Ok(Box::new(self.reader.snapshot()))
    }

    fn get(&self, key: &[u8], seen: Seen<'_>) -> Result<(), Failure> {
        Pinned::get(&self.reader.snapshot(), key, seen)
    }
}

impl Pinned for KvSnapshot {
    fn get(&self, bytes: &[u8], seen: Seen<'_>) -> Result<(), Failure> {
        if let Some(record) = KvSnapshot::get(self, &key(&Bytes::copy_from_slice(bytes)))? {
            seen(&record.value);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_beside_a_compaction_is_there_after_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let options = Options { cache_bytes: 1 << 20, takes_checkpoints: true };
        let open = || ConureMachine::open(dir.path(), options, Durability::None).expect("it opens");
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
            .expect("it compacts");

        assert!(written > 0, "no step was taken");
        let reopened = open();
        for number in 1..=written {
            let mut value = None;
            reopened
                .get(&pair(number).key, &mut |found| value = Some(found.to_vec()))
                .expect("read");
            assert_eq!(value.as_deref(), Some(&b"value"[..]), "of {number} in {written}");
        }
    }
}
