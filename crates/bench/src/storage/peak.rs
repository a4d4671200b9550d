//! `rss_peak`: an engine's peak memory relative to its configured cache size.
//!
//! The kernel tracks peak memory per process, so each engine runs in a child process of its own. The process loads all
//! keys, reads them, overwrites some, and makes the state durable as often as a node does: before dirty pages fill half
//! of the cache. Memory that the process holds before it opens the engine, mainly the keys of the run, is excluded.

use std::io::{self, Write};

use super::child::{child_command, run_for_number};
use super::model::Model;
use super::round::{Round, engine_error, options, remove};
use super::warm::read_all;
use super::workloads::Workload;
use crate::cli::EngineArgs;
use crate::data::Data;
use crate::engines::{self, Durability, Pair, StateMachine};
use crate::error::{BenchError, EngineError};
use crate::memory::{peak_bytes, reset_peak, resident_bytes};

/// The maximum number of keys per commit.
const COMMIT_KEYS: usize = 1_000;

/// After the load, one overwrite is made per this many keys in the database.
const KEYS_PER_OVERWRITE: usize = 5;

/// The state is made durable when `1 / DIRTY_CACHE_DIVISOR` of the cache may be dirty, assuming that each written key
/// dirties one page. A node allows half of its cache to be dirty; a quarter is used here because each write also
/// dirties pages of the change index.
const DIRTY_CACHE_DIVISOR: usize = 4;
const PAGE_BYTES: usize = 4_096;

pub fn run(round: &mut Round<'_>) -> Result<(), BenchError> {
    let mut engines = round.engines.clone();
    engines.retain(|kind| kind.has_files());
    for turn in round.rotation(Workload::RssPeak, engines.len()) {
        let kind = engines[turn];
        let dir = round.create_dir(&format!("{kind}-peak"))?;
        let mut process = child_command(round, "peak", kind, &dir)?;
        // Memory freed before the engine opens must be returned at once, or the engine could reuse it without being
        // counted.
        process.env("MIMALLOC_PURGE_DELAY", "0");
        let ratio = run_for_number(process, "measures peak memory", &dir)?;
        round.record(Workload::RssPeak, kind, ratio);
        remove(&dir)?;
    }
    Ok(())
}

/// Implements the hidden subcommand `peak`.
pub fn print_peak(args: &EngineArgs) -> Result<(), BenchError> {
    let (data, options) = (Data::new(&args.data), options(&args.data, false));
    let mut model = Model::new(&data);
    reset_peak()?;
    let before_bytes = resident_bytes()?;
    let engine = engines::open_machine(args.engine, &args.dir, options, Durability::None);
    let result =
        engine.and_then(|engine| exercise_engine(&*engine, &data, &mut model, options.cache_bytes));
    result.map_err(engine_error(args.engine, Workload::RssPeak))?;
    let ratio = (peak_bytes()? - before_bytes) as f64 / options.cache_bytes as f64;
    let out = writeln!(io::stdout(), "{ratio}");
    out.map_err(BenchError::io("write to", "standard output".as_ref()))
}

fn exercise_engine(
    engine: &dyn StateMachine,
    data: &Data,
    model: &mut Model,
    cache_bytes: usize,
) -> Result<(), EngineError> {
    let dirty_per_key = PAGE_BYTES + data.value_bytes();
    let mut dirty_bytes = 0;
    let mut commit = |batch: &[Pair]| {
        engine.commit(batch)?;
        dirty_bytes += batch.len() * dirty_per_key;
        if dirty_bytes >= cache_bytes / DIRTY_CACHE_DIVISOR {
            dirty_bytes = 0;
            engine.make_durable()?;
        }
        Ok::<(), EngineError>(())
    };
    let commit_keys = (cache_bytes / 64 / data.value_bytes()).clamp(1, COMMIT_KEYS);
    for first in (0..data.len()).step_by(commit_keys) {
        let batch = first..(first + commit_keys).min(data.len());
        commit(&batch.map(|number| data.pair(number, 0)).collect::<Vec<_>>())?;
    }
    read_all(engine, data)?;
    for _ in 0..data.len() / KEYS_PER_OVERWRITE / commit_keys {
        commit(&model.overwrites(data, commit_keys))?;
    }
    engine.make_durable()?;
    read_all(engine, data)
}
