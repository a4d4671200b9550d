//! The warm-up before timed batches, identical for every engine.
//!
//! All pairs are read, to fill caches and memory maps. Then as many keys as a timed workload writes are overwritten and
//! made durable, so that the memory and file regions that batches use have been touched. Otherwise an engine's first
//! workload would pay for page faults and file growth.

use super::round::{Database, OpenDatabase, engine_error};
use super::workloads::Workload;
use crate::data::Data;
use crate::engines::StateMachine;
use crate::error::BenchError;

/// One overwrite per this many keys in the database. With a million keys, that touches most leaves.
const KEYS_PER_OVERWRITE: usize = 5;
const MAX_OVERWRITES: usize = 200_000;

/// The limits of a warm-up commit. Commits can be large, because only the touched pages matter, and the per-commit cost
/// of durability needs no warm-up.
const COMMIT_KEYS: usize = 10_000;
const COMMIT_BYTES: usize = 16 << 20;

pub fn warm(
    machines: &mut [OpenDatabase<dyn StateMachine>],
    data: &Data,
    workload: Workload,
) -> Result<(), BenchError> {
    for OpenDatabase { database: Database { kind, model, .. }, engine } in machines {
        let to_error = engine_error(*kind, workload);
        read_all(&**engine, data).map_err(&to_error)?;
        let commit_keys = (COMMIT_BYTES / data.value_bytes()).clamp(1, COMMIT_KEYS);
        let keys = (data.len() / KEYS_PER_OVERWRITE).min(MAX_OVERWRITES);
        for _ in 0..keys.div_ceil(commit_keys) {
            engine.commit(&model.overwrites(data, commit_keys)).map_err(&to_error)?;
        }
        engine.make_durable().map_err(&to_error)?;
    }
    Ok(())
}

/// Reads all pairs of an engine, and checks that their number matches `data`.
pub fn read_all(engine: &dyn StateMachine, data: &Data) -> Result<(), crate::error::EngineError> {
    let found = engine.read_all()?;
    if found != data.len() {
        return Err(format!("found {found} keys, expected {}", data.len()).into());
    }
    Ok(())
}
