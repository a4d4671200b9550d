//! Batches without durability: `apply100_nosync`, `apply_p99_checkpoint`, `snapshot_pin`, and `compact_ratio`.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use super::model::Model;
use super::round::{Database, OpenDatabase, Round, close, engine_error, remove};
use super::snapshots::pin_us;
use super::warm::warm;
use super::workloads::Workload;
use crate::data::{Data, Rng};
use crate::engines::{Durability, StateMachine, data_dir};
use crate::error::{BenchError, EngineError};
use crate::files::allocated_bytes;
use crate::stats::percentile;

pub const WORKLOADS: [Workload; 3] =
    [Workload::Apply100Nosync, Workload::ApplyP99Checkpoint, Workload::SnapshotPin];

/// The number of keys per batch.
pub const BATCH_KEYS: usize = 100;

/// `apply100_nosync` applies one batch per this many keys in the database.
const KEYS_PER_BATCH: usize = 500;
const MAX_BATCHES: usize = 2_000;

/// The number of samples wanted for a p99. With too few it would just be the maximum.
const P99_SAMPLES: usize = 500;
/// The maximum number of checkpoints to sample. An engine that blocks batches during a checkpoint yields only one
/// sample per checkpoint.
const MAX_CHECKPOINTS: u32 = 20;
/// Each checkpoint is preceded by one batch per this many keys in the database.
const KEYS_PER_DIRTY_BATCH: usize = 5_000;
const MAX_DIRTY_BATCHES: usize = 200;

/// The number of keys per delete transaction.
const KEYS_PER_DELETE: usize = 1_000;

/// One batch is written per this many compaction steps. A step takes a few tenths of a millisecond, so there is a batch
/// every few milliseconds.
const STEPS_PER_BATCH: usize = 8;

/// The number of keys that are verified after a group of workloads.
const CHECKED_KEYS: usize = 2_000;
const CHECK_SEQUENCE: u64 = 2;

pub fn run(round: &mut Round<'_>, databases: Vec<Database>) -> Result<Vec<Database>, BenchError> {
    let mut machines = round.open_machines(databases, Durability::None, WORKLOADS[0])?;
    warm(&mut machines, round.data, WORKLOADS[0])?;
    for workload in WORKLOADS.into_iter().filter(|workload| round.workloads.contains(workload)) {
        for turn in round.rotation(workload, machines.len()) {
            let open = &mut machines[turn];
            let value = match workload {
                Workload::Apply100Nosync => apply(open, round.data),
                Workload::ApplyP99Checkpoint => apply_during_checkpoint(open, round.data),
                _ => pin_us(open, round.data),
            }?;
            round.record(workload, machines[turn].database.kind, value);
        }
    }
    finish(round.data, machines, WORKLOADS[0])
}

/// Makes each database durable, verifies a sample of its keys, and closes it.
pub fn finish(
    data: &Data,
    machines: Vec<OpenDatabase<dyn StateMachine>>,
    workload: Workload,
) -> Result<Vec<Database>, BenchError> {
    for open in &machines {
        open.engine.make_durable().map_err(engine_error(open.database.kind, workload))?;
        check(open, data, workload)?;
    }
    Ok(close(machines))
}

fn check(
    open: &OpenDatabase<dyn StateMachine>,
    data: &Data,
    workload: Workload,
) -> Result<(), BenchError> {
    let Database { kind, model, .. } = &open.database;
    let mut rng = Rng::new(data.seed, CHECK_SEQUENCE);
    for number in (0..CHECKED_KEYS).map(|_| rng.below(data.len())) {
        let mut found = None;
        open.engine
            .get(data.key(number), &mut |value| found = Some(value.to_vec()))
            .map_err(engine_error(*kind, workload))?;
        model.check(data, number, found.as_deref(), (*kind, workload.name()))?;
    }
    Ok(())
}

fn apply(open: &mut OpenDatabase<dyn StateMachine>, data: &Data) -> Result<f64, BenchError> {
    let to_error = engine_error(open.database.kind, Workload::Apply100Nosync);
    let batches = (data.len() / KEYS_PER_BATCH).min(MAX_BATCHES);
    let model = &mut open.database.model;
    let batches: Vec<_> = (0..batches).map(|_| model.overwrites(data, BATCH_KEYS)).collect();
    let started = Instant::now();
    for batch in &batches {
        open.engine.commit(batch).map_err(&to_error)?;
    }
    Ok((batches.len() * BATCH_KEYS) as f64 / started.elapsed().as_secs_f64())
}

/// Measures the p99 latency, in milliseconds, of the batches that start while another thread makes the state durable.
fn apply_during_checkpoint(
    open: &mut OpenDatabase<dyn StateMachine>,
    data: &Data,
) -> Result<f64, BenchError> {
    let to_error = engine_error(open.database.kind, Workload::ApplyP99Checkpoint);
    let OpenDatabase { database: Database { model, .. }, engine } = open;
    let mut times = Vec::new();
    for _ in 0..MAX_CHECKPOINTS {
        for _ in 0..(data.len() / KEYS_PER_DIRTY_BATCH).clamp(1, MAX_DIRTY_BATCHES) {
            engine.commit(&model.overwrites(data, BATCH_KEYS)).map_err(&to_error)?;
        }
        let is_writing = AtomicBool::new(true);
        std::thread::scope(|scope| {
            let checkpointer = scope.spawn(|| {
                let result = engine.make_durable();
                is_writing.store(false, Ordering::Release);
                result
            });
            while is_writing.load(Ordering::Acquire) {
                let batch = model.overwrites(data, BATCH_KEYS);
                let started = Instant::now();
                engine.commit(&batch).map_err(&to_error)?;
                times.push(started.elapsed().as_secs_f64() * 1e3);
            }
            checkpointer.join().expect("the checkpoint thread panicked").map_err(&to_error)
        })?;
        if times.len() >= P99_SAMPLES {
            break;
        }
    }
    let source = || "no batch was applied during a checkpoint".into();
    percentile(&times, 99.0).ok_or_else(|| to_error(source()))
}

/// Runs `compact_ratio`: deletes half of the keys, compacts with concurrent reads and writes if the engine allows them,
/// and removes the database.
pub fn compact(round: &mut Round<'_>, databases: Vec<Database>) -> Result<(), BenchError> {
    let workload = Workload::CompactRatio;
    let data = round.data;
    let mut machines = round.open_machines(databases, Durability::None, workload)?;
    for open in &mut machines {
        let to_error = engine_error(open.database.kind, workload);
        let keys = open.database.model.delete_half(data);
        for keys in keys.chunks(KEYS_PER_DELETE) {
            open.engine.delete(keys).map_err(&to_error)?;
        }
        open.engine.make_durable().map_err(&to_error)?;
    }
    for OpenDatabase { mut database, engine } in machines {
        let (kind, to_error) = (database.kind, engine_error(database.kind, workload));
        let mut background = CompactionLoad { model: &mut database.model, data, steps: 0 };
        engine.compact(&mut |engine| background.on_step(engine)).map_err(&to_error)?;
        let live_bytes = data.payload_bytes(database.model.live());
        let file_bytes = allocated_bytes(&data_dir(kind, &database.dir))?;
        round.record(workload, kind, file_bytes as f64 / live_bytes as f64);
        let dir = database.dir.clone();
        for open in round.open_machines(vec![database], Durability::None, workload)? {
            check(&open, data, workload)?;
        }
        remove(&dir)?;
    }
    Ok(())
}

/// The reads and writes that run during a compaction.
struct CompactionLoad<'a> {
    model: &'a mut Model,
    data: &'a Data,
    steps: usize,
}

impl CompactionLoad<'_> {
    /// On every `STEPS_PER_BATCH`th call, overwrites a batch of live keys and reads them back.
    fn on_step(&mut self, engine: &dyn StateMachine) -> Result<(), EngineError> {
        self.steps += 1;
        if !self.steps.is_multiple_of(STEPS_PER_BATCH) {
            return Ok(());
        }
        let batch = self.model.overwrite_live(self.data, BATCH_KEYS);
        engine.commit(&batch)?;
        // If a key occurs twice in the batch, the last value wins.
        let newest: HashMap<&[u8], &[u8]> =
            batch.iter().map(|pair| (&pair.key[..], &pair.value[..])).collect();
        for (key, value) in newest {
            let mut is_correct = false;
            engine.get(key, &mut |found| is_correct = found == value)?;
            if !is_correct {
                return Err(format!(
                    "wrong value for key {} during compaction",
                    key.escape_ascii()
                )
                .into());
            }
        }
        Ok(())
    }
}
