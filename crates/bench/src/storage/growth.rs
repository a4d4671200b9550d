//! File growth under durable overwrites: `growth_churn`, and `growth_reader`, which holds a snapshot meanwhile.
//!
//! Both run on copies of the freshly loaded files, because space freed by other workloads would hide the growth.

use std::path::Path;

use super::model::Model;
use super::round::{Database, OpenDatabase, Round, engine_error, remove};
use super::workloads::Workload;
use super::writes::{BATCH_KEYS, finish};
use crate::data::Data;
use crate::engines::{Durability, StateMachine, data_dir};
use crate::error::BenchError;
use crate::files::{allocated_bytes, copy_dir};

pub const WORKLOADS: [Workload; 2] = [Workload::GrowthChurn, Workload::GrowthReader];

const COMMITS: usize = 500;

/// Runs both workloads. The databases in `loaded` are closed, and are not modified.
pub fn run(round: &mut Round<'_>, loaded: &[Database]) -> Result<(), BenchError> {
    for workload in WORKLOADS.into_iter().filter(|workload| round.workloads.contains(workload)) {
        for turn in round.rotation(workload, loaded.len()) {
            let kind = loaded[turn].kind;
            let dir = round.create_dir(&format!("{kind}-{}", workload.name()))?;
            let mb = measure_on_copy(round, &loaded[turn], &dir, workload)?;
            round.record(workload, kind, mb);
            remove(&dir)?;
        }
    }
    Ok(())
}

fn measure_on_copy(
    round: &Round<'_>,
    loaded: &Database,
    dir: &Path,
    workload: Workload,
) -> Result<f64, BenchError> {
    copy_dir(&loaded.dir, dir)?;
    let model = Model::new(round.data);
    let copy = Database { kind: loaded.kind, dir: dir.to_owned(), model };
    let mut machines = round.open_machines(vec![copy], Durability::EachCommit, workload)?;
    let mb = growth_mb(&mut machines[0], round.data, workload)?;
    finish(round.data, machines, workload)?;
    Ok(mb)
}

/// Measures the growth of the files in MB. A held snapshot must still see the old state at the end.
fn growth_mb(
    open: &mut OpenDatabase<dyn StateMachine>,
    data: &Data,
    workload: Workload,
) -> Result<f64, BenchError> {
    let OpenDatabase { database: Database { kind, dir, model }, engine } = open;
    let (to_error, is_pinned) = (engine_error(*kind, workload), workload == Workload::GrowthReader);
    let key = model.clone().overwrites(data, 1).swap_remove(0).key;
    let pinned = if is_pinned { Some(engine.pin().map_err(&to_error)?) } else { None };
    let read_pinned = || {
        let mut value = None;
        if let Some(pinned) = &pinned {
            pinned.get(&key, &mut |found| value = Some(found.to_vec())).map_err(&to_error)?;
        }
        Ok(value)
    };
    let dir = data_dir(*kind, dir);
    let (pinned_value, before_bytes) = (read_pinned()?, allocated_bytes(&dir)?);
    for _ in 0..COMMITS {
        engine.commit(&model.overwrites(data, BATCH_KEYS)).map_err(&to_error)?;
    }
    engine.make_durable().map_err(&to_error)?;
    let grown_bytes = allocated_bytes(&dir)?.saturating_sub(before_bytes);
    if read_pinned()? != pinned_value || pinned_value.is_some() != is_pinned {
        let (key, reason) = (key.to_vec(), "a held snapshot changed");
        return Err(BenchError::WrongData {
            engine: *kind,
            workload: workload.name(),
            key,
            reason,
        });
    }
    Ok(grown_bytes as f64 / 1e6)
}
