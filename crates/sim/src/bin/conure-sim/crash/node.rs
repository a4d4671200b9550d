//! Crash workload for the log and the state machine together, as in a node: durable entries are applied, with
//! concurrent checkpoints, log purges, recompression, compaction and the migration to totals; startup replays the log.
//!
//! A state of this workload consists of the vote, the last log ID, and the records after all entries are applied. The
//! first index of the log is not compared, but there must be no gap between the store and the log.

mod model;

use std::sync::Arc;

use bytes::Bytes;
use conure_harness::incompressible;
use conure_node::actors::storage::PinnedView;
use conure_storage::codec;
use conure_storage::storage::disk::{Disk, MemDisk};
use conure_storage::storage::inspect::survey::{Finding, survey};
use conure_storage::storage::kv::model::Model;
use conure_storage::storage::kv::{Entry, FILE, Kv, Payload, Recompression};
use conure_storage::storage::log::{Log, LogEntry, LogWriter};
use conure_storage::storage::store::Store;
use conure_storage::storage::store::compact::CompactProgress;
use conuredb::types::{
    Alarm, AlarmKind, Command, Compression, Condition, Key, KeyRange, LeaseId, Lifetime, LogId,
    NEWEST_LEVEL, NestedTxn, Operation, RangeCompare, RangeOperand, Relation, Retention, TxnPart,
};
use rand::RngExt;
use rand::rngs::StdRng;

pub use self::model::State;
use super::images::{Failure, History, Subject};
use super::{log, store};

const STEPS: usize = 70;
const MAX_ENTRIES: u64 = 4;
const KEYS: u8 = 60;

/// The number of entries preceding a checkpoint that a purge keeps, as a node does for slow followers.
const RETAINED_ENTRIES: u64 = 5;

/// Log bytes that are replayed per batch.
const REPLAY_BYTES: u64 = 4_000;

pub struct Node;

impl Subject for Node {
    type State = State;

    fn run_workload(
        disk: Arc<dyn Disk>,
        rng: &mut StdRng,
        history: &mut History<State>,
    ) -> Result<(), Failure> {
        let (mut storage, _) = NodeStorage::open(disk)?;
        storage.kv.set_compression(Compression::Value);
        let model = Model::new(Retention::default().changes);
        NodeWorkload {
            storage,
            history,
            rng,
            term: 1,
            recompression: None,
            committed: State::default(),
            committed_model: model.clone(),
            model,
        }
        .run()
    }

    fn recover(disk: &MemDisk) -> Result<State, Failure> {
        // A crash may tear the meta page being written, and the other one is then used. Findings in the meta pages (0
        // and 1) are therefore ignored.
        match offline_check(disk)?.iter().find(|finding| finding.page.is_none_or(|page| page > 1)) {
            None => start(disk),
            Some(Finding { file, offset, problem, .. }) => {
                Err(format!("offline check failed in {file} at offset {offset}: {problem}").into())
            }
        }
    }

    fn write_after_recovery(disk: &MemDisk, recovered: &State) -> (State, Result<(), Failure>) {
        let last = recovered.last.unwrap_or(LogId { term: 1, index: 0 });
        let id = LogId { term: last.term + 1, index: last.index + 1 };
        let (key, value) = ("gone on", incompressible(7, 2_500));
        let operation = put(key.as_bytes(), value.clone());
        let mut next = recovered.clone();
        next.revision += 1;
        next.records.insert(key.into(), (next.revision, value.into()));
        next.last = Some(id);
        let write = || {
            let (mut storage, _) = NodeStorage::open(Arc::new(disk.clone()))?;
            let command = Command { time_ms: 0, request_id: None, operation };
            storage.log.append(vec![LogEntry { id, payload: codec::encode(&command)?.into() }])?;
            storage.writer.flush()?;
            storage.apply_log()?;
            storage.checkpoint(&mut |_| Ok(()))?;
            storage.purge()
        };
        (next, write())
    }
}

/// Starts a node and reads everything.
pub fn start(disk: &MemDisk) -> Result<State, Failure> {
    let (_, state) = NodeStorage::open(Arc::new(disk.clone()))?;
    Ok(state)
}

/// Returns the findings of the offline check. Fails if the store's own consistency check fails.
pub fn offline_check(disk: &MemDisk) -> Result<Vec<Finding>, Failure> {
    let disk: &Arc<dyn Disk> = &(Arc::new(disk.clone()) as Arc<dyn Disk>);
    let names = disk.list()?;
    if !names.iter().any(|name| name == FILE) {
        return Ok(Vec::new()); // the node never started
    }
    let findings = survey(disk, &|_, _| {})?.findings;
    Store::open(disk, FILE, store::OPTIONS)?.check()?;
    Ok(findings)
}

/// The open log and state machine.
struct NodeStorage {
    log: Log,
    writer: LogWriter,
    kv: Kv,
}

impl NodeStorage {
    /// Opens the store and the log, and replays the entries that the store has not applied.
    fn open(disk: Arc<dyn Disk>) -> Result<(NodeStorage, State), Failure> {
        let kv = Kv::open(disk.clone(), store::OPTIONS)?;
        let (log, writer, _) = Log::open(disk, log::options())?;
        let mut storage = NodeStorage { log, writer, kv };
        let applied = storage.applied();
        if let Some(purged) = storage.log.state().gap_after(applied) {
            return Err(
                format!("gap between store and log: the store has applied {applied:?}, but the log is purged up to {purged}").into()
            );
        }
        storage.apply_log()?;
        read(&storage.kv, &storage.log)?;
        while storage.kv.add_totals(2)? {}
        let state = read(&storage.kv, &storage.log)?;
        Ok((storage, state))
    }

    fn applied(&self) -> Option<LogId> {
        self.kv.reader().snapshot().applied()
    }

    fn apply_log(&mut self) -> Result<(), Failure> {
        loop {
            let next = self.applied().map_or(0, |id| id.index + 1);
            let entries = self.log.read(next..u64::MAX, REPLAY_BYTES)?;
            if entries.is_empty() {
                return Ok(());
            }
            let entries = entries.into_iter().map(|LogEntry { id, payload }| {
                Ok(Entry { id, payload: Payload::Command(codec::decode(&payload)?) })
            });
            self.kv.apply(entries.collect::<Result<Vec<_>, Failure>>()?)?;
        }
    }

    fn checkpoint(
        &mut self,
        concurrently: &mut dyn FnMut(&mut NodeStorage) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if let Some(checkpoint) = self.kv.begin_checkpoint()? {
            concurrently(self)?;
            self.kv.finish_checkpoint(checkpoint.write())?;
        }
        Ok(())
    }

    /// Purges the log up to `RETAINED_ENTRIES` entries before the last durable checkpoint.
    fn purge(&mut self) -> Result<(), Failure> {
        let durable = self.kv.durable().and_then(|state| state.applied());
        let upto = durable.and_then(|id| {
            let index = id.index.checked_sub(RETAINED_ENTRIES)?;
            Some(LogId { term: self.log.term_at(index)?, index })
        });
        if let Some(upto) = upto {
            self.log.purge(upto)?;
        }
        // Flush even without a purge: callers treat all staged records as durable from here on.
        self.writer.flush()?;
        Ok(())
    }
}

fn read(kv: &Kv, log: &Log) -> Result<State, Failure> {
    let state = kv.reader().snapshot();
    let records = state.records(&KeyRange::default(), false, false).map(|record| {
        let (key, record) = record?;
        Ok((key.into_bytes(), (record.mod_revision, record.value)))
    });
    let records = records.collect::<Result<_, Failure>>()?;
    if let Some(message) =
        conure_simulation::totals::mismatch(&PinnedView(state.clone()), &KeyRange::default())?
    {
        return Err(message.into());
    }
    state.plain_digest()?;
    let log = log.state();
    if state.applied() != log.last {
        return Err(format!("applied up to {:?}, expected {:?}", state.applied(), log.last).into());
    }
    Ok(State {
        vote: log.vote,
        last: log.last,
        revision: state.revision(),
        records,
        oldest: state.oldest_revision(),
        leases: state.leases(None).map(|lease| lease.map(|it| it.id)).collect::<Result<_, _>>()?,
        alarms: kv.etcd().alarms.clone(),
    })
}

fn put(key: &[u8], value: Vec<u8>) -> Operation {
    let key = Key::new(key.to_vec()).expect("the workload's keys are short and not empty");
    Operation::Put {
        key,
        value: value.into(),
        condition: Condition::None,
        lifetime: Lifetime::Unbounded,
    }
}

struct NodeWorkload<'a> {
    storage: NodeStorage,
    history: &'a mut History<State>,
    rng: &'a mut StdRng,
    term: u64,
    recompression: Option<Recompression>,
    /// The state after the durable entries. They count as committed because the node is the only voter.
    committed: State,
    committed_model: Model,
    /// The state machine after all entries of the log.
    model: Model,
}

impl NodeWorkload<'_> {
    fn run(mut self) -> Result<(), Failure> {
        for _ in 0..STEPS {
            match self.rng.random_range(0..24) {
                20.. => self.recompress()?,
                0..7 => self.propose()?,
                7..9 => {
                    let vote = Bytes::from(vec![self.rng.random(); 17]);
                    self.storage.log.save_vote(vote.clone())?;
                    self.push_state(|state| state.vote = Some(vote));
                }
                9 => self.truncate()?,
                10..14 => self.commit()?,
                14..16 => self.checkpoint()?,
                16 => {
                    self.storage.purge()?;
                    self.acknowledge();
                }
                17 => {
                    if self.storage.kv.compact_step()? == CompactProgress::NeedsCheckpoint {
                        self.checkpoint()?;
                    }
                }
                18 => self.storage.writer.prepare_spare()?,
                _ => {
                    self.storage.writer.maintain()?;
                    self.acknowledge();
                }
            }
        }
        self.commit()?;
        self.checkpoint()?;
        self.storage.purge()?;
        // Finish maintenance, as a node does at shutdown.
        while !self.storage.writer.maintain()? {}
        self.acknowledge();
        let actual = read(&self.storage.kv, &self.storage.log)?;
        match actual == *self.history.current() {
            true => Ok(()),
            false => Err("the state machine differs from the model".into()),
        }
    }

    /// Runs a few steps of a recompression. A new one has another setting.
    fn recompress(&mut self) -> Result<(), Failure> {
        let kv = &mut self.storage.kv;
        if self.recompression.is_none() {
            let settings = [
                Compression::Off,
                Compression::Value,
                Compression::Dictionary,
                Compression::Dictionary,
            ];
            kv.set_compression(settings[self.rng.random_range(0..settings.len())]);
            self.recompression = kv.begin_recompression()?;
        }
        for _ in 0..self.rng.random_range(1..6) {
            let Some(mut job) = self.recompression.take() else { break };
            job.prepare()?;
            self.recompression = kv.commit_recompression(job)?;
        }
        Ok(())
    }

    fn push_state(&mut self, change: impl FnOnce(&mut State)) {
        let mut state = self.history.current().clone();
        change(&mut state);
        self.history.begin_state(state);
    }

    /// Marks everything staged so far as durable.
    fn acknowledge(&mut self) {
        self.history.mark_durable();
        self.committed = self.history.current().clone();
        self.committed_model = self.model.clone();
    }

    /// Appends entries, which are not durable yet.
    fn propose(&mut self) -> Result<(), Failure> {
        for _ in 0..self.rng.random_range(1..=MAX_ENTRIES) {
            let operation = self.random_operation();
            let index = self.history.current().last.map_or(1, |last| last.index + 1);
            let id = LogId { term: self.term, index };
            let command = Command { time_ms: 0, request_id: None, operation };
            let payload = codec::encode(&command)?.into();
            self.storage.log.append(vec![LogEntry { id, payload }])?;
            self.model.apply(&Entry { id, payload: command.into() });
            let mut state = State { last: Some(id), ..self.history.current().clone() };
            state.update(&self.model);
            self.history.begin_state(state);
        }
        Ok(())
    }

    fn random_operation(&mut self) -> Operation {
        let key = |nth: u8| vec![b'k', nth % 7, nth];
        let nth = self.rng.random_range(0..KEYS);
        match self.rng.random_range(0..20) {
            // By then the tree has branches of the old format.
            17 | 18 if self.history.current().records.len() > 8 => {
                Operation::Raise { level: NEWEST_LEVEL }
            }
            19 => Operation::DeleteRangeUpTo { range: KeyRange::prefix("k"), limit: 3 },
            12 | 13 => Operation::Nested(Box::new(self.nested_txn(2))),
            14 => {
                let revision = self.rng.random_range(0..=self.history.current().revision + 1);
                Operation::Compact { revision }
            }
            15 => {
                let id = LeaseId::new(u64::from(nth) + 1).expect("the lease ID is nonzero");
                Operation::LeaseGrantAs { id, ttl_ms: 1_000 }
            }
            16 => {
                let alarm = Alarm { kind: AlarmKind::Corrupt, node_id: u64::from(nth % 3) };
                Operation::SetAlarm { alarm, is_on: self.rng.random() }
            }
            0..3 => Operation::Delete {
                key: Key::new(key(nth)).expect("the workload's keys are short and not empty"),
                condition: Condition::None,
            },
            3 => Operation::DeleteRange { range: KeyRange::prefix(vec![b'k', nth % 7]) },
            kind => {
                let max_len = match kind {
                    4 => 4_600,
                    5..9 => 1_900,
                    _ => 300,
                };
                // Values compress by themselves, only with a dictionary, or not at all.
                let len = self.rng.random_range(0..max_len);
                let value = match self.rng.random_range(0..4) {
                    0 => vec![self.rng.random(); len],
                    1 => incompressible(self.rng.random(), len),
                    _ => [vec![self.rng.random()], incompressible(0, len)].concat(),
                };
                put(&key(nth), value)
            }
        }
    }

    /// Generates a transaction with `depth` nested levels. Each level writes keys with its own prefix, so no key is
    /// written twice.
    fn nested_txn(&mut self, depth: u8) -> TxnPart {
        let range = KeyRange::prefix(vec![b'k', self.rng.random_range(0..7)]);
        let compare = RangeCompare { range, is: Relation::Greater, to: RangeOperand::Version(0) };
        let put = TxnPart::Put {
            key: Key::new(vec![b'k', depth, self.rng.random_range(0..KEYS)])
                .expect("the workload's keys are short and not empty"),
            value: Some(vec![self.rng.random(); self.rng.random_range(0..300)].into()),
            lifetime: Some(Lifetime::Unbounded),
            with_previous: false,
        };
        let delete =
            TxnPart::Delete { range: KeyRange::prefix(vec![b'k', depth]), with_previous: false };
        let [success, failure] = [put, delete].map(|part| {
            [Some(part), (depth > 0).then(|| self.nested_txn(depth - 1))]
                .into_iter()
                .flatten()
                .collect()
        });
        TxnPart::Txn(NestedTxn { compare: vec![compare], success, failure })
    }

    /// Drops the unacknowledged entries, as a follower does for a new leader.
    fn truncate(&mut self) -> Result<(), Failure> {
        let committed = self.committed.clone();
        let Some(last) = committed.last else { return Ok(()) };
        if self.history.current().last == Some(last) {
            return Ok(());
        }
        self.storage.log.truncate_after(Some(last.index))?;
        self.term += 1;
        self.model = self.committed_model.clone();
        // The vote is not an entry, so truncation keeps it.
        self.push_state(|state| *state = State { vote: state.vote.take(), ..committed });
        Ok(())
    }

    fn commit(&mut self) -> Result<(), Failure> {
        self.storage.writer.flush()?;
        self.acknowledge();
        self.storage.kv.add_totals(1)?;
        self.storage.apply_log()
    }

    /// Takes a checkpoint with a concurrent durable write.
    fn checkpoint(&mut self) -> Result<(), Failure> {
        self.commit()?;
        let Some(checkpoint) = self.storage.kv.begin_checkpoint()? else { return Ok(()) };
        self.propose()?;
        self.commit()?;
        self.storage.kv.finish_checkpoint(checkpoint.write())?;
        Ok(())
    }
}
