//! `load_random`, `load_sorted`, `file_random`, `file_sorted`: the speed of durably filling an empty engine, and the
//! size of the closed files.

use std::path::Path;
use std::time::Instant;

use super::model::Model;
use super::round::{Database, OpenDatabase, Round, engine_error, remove};
use super::workloads::Workload;
use crate::engines::{EngineKind, Order, Tree, data_dir};
use crate::error::BenchError;
use crate::files::allocated_bytes;

/// Loads every engine in random order, and reopens it.
pub fn random(round: &mut Round<'_>) -> Result<Vec<OpenDatabase<dyn Tree>>, BenchError> {
    let data = round.data;
    let mut trees = Vec::new();
    for turn in round.rotation(Workload::LoadRandom, round.engines.len()) {
        let kind = round.engines[turn];
        let dir = round.create_dir(&format!("{kind}-random"))?;
        let mut tree = load(round, kind, &dir, Order::Random)?;
        if kind.has_files() {
            drop(tree);
            record_file(round, Workload::FileRandom, kind, &dir)?;
            tree = round.open_tree(kind, &dir, Workload::LoadRandom)?;
        }
        let database = Database { kind, dir, model: Model::new(data) };
        trees.push(OpenDatabase { database, engine: tree });
    }
    Ok(trees)
}

/// Loads every engine in key order, and removes its files.
pub fn sorted(round: &mut Round<'_>) -> Result<(), BenchError> {
    for turn in round.rotation(Workload::LoadSorted, round.engines.len()) {
        let kind = round.engines[turn];
        let dir = round.create_dir(&format!("{kind}-sorted"))?;
        drop(load(round, kind, &dir, Order::Sorted)?);
        if kind.has_files() {
            record_file(round, Workload::FileSorted, kind, &dir)?;
        }
        remove(&dir)?;
    }
    Ok(())
}

fn load(
    round: &mut Round<'_>,
    kind: EngineKind,
    dir: &Path,
    order: Order,
) -> Result<Box<dyn Tree>, BenchError> {
    let data = round.data;
    let (workload, numbers): (_, Vec<u32>) = match order {
        Order::Random => (Workload::LoadRandom, (0..data.len() as u32).collect()),
        Order::Sorted => (Workload::LoadSorted, data.sorted()),
    };
    warm(round, kind, order, &numbers)?;
    let mut tree = round.open_tree(kind, dir, workload)?;
    let mut pairs = numbers.iter().map(|number| data.pair(*number as usize, 0));
    let started = Instant::now();
    tree.load(&mut pairs, order).map_err(engine_error(kind, workload))?;
    round.record(workload, kind, data.len() as f64 / started.elapsed().as_secs_f64());
    Ok(tree)
}

/// Runs the same load untimed, in a throwaway directory. Some virtual machines return free memory to their host, and
/// the first load would pay for faulting it back in page by page.
fn warm(
    round: &Round<'_>,
    kind: EngineKind,
    order: Order,
    numbers: &[u32],
) -> Result<(), BenchError> {
    let dir = round.create_dir(&format!("{kind}-warm"))?;
    let mut tree = round.open_tree(kind, &dir, Workload::LoadRandom)?;
    let mut pairs = numbers.iter().map(|number| round.data.pair(*number as usize, 0));
    tree.load(&mut pairs, order).map_err(engine_error(kind, Workload::LoadRandom))?;
    drop(tree);
    remove(&dir)
}

fn record_file(
    round: &mut Round<'_>,
    workload: Workload,
    kind: EngineKind,
    dir: &Path,
) -> Result<(), BenchError> {
    let payload_bytes = round.data.payload_bytes(0..round.data.len());
    round.record(
        workload,
        kind,
        allocated_bytes(&data_dir(kind, dir))? as f64 / payload_bytes as f64,
    );
    Ok(())
}
