//! Durable batches of 100 overwrites: `log_apply100_p50` and `write_amp`.
//!
//! The other engines use their own durable commits. ConureDB appends the batch to the Raft log, waits for the fsync and
//! applies the batch. It takes checkpoints at the same thresholds as a node.

use std::time::Instant;

use super::round::{Database, OpenDatabase, Round, engine_error};
use super::warm::warm;
use super::workloads::Workload;
use super::writes::{BATCH_KEYS, finish};
use crate::data::Data;
use crate::engines::{Durability, StateMachine};
use crate::error::BenchError;
use crate::files::written_bytes;
use crate::stats::percentile;

pub const WORKLOADS: [Workload; 2] = [Workload::LogApply100P50, Workload::WriteAmp];

const P50_COMMITS: usize = 300;

/// `write_amp` makes one commit per this many keys in the database, up to `MAX_COMMITS`. With a million keys or more,
/// that makes 200,000 log entries, which is a node's checkpoint interval, so the measurement includes exactly one
/// checkpoint.
const KEYS_PER_COMMIT: usize = 500;
const MAX_COMMITS: usize = 2_000;

pub fn run(round: &mut Round<'_>, databases: Vec<Database>) -> Result<Vec<Database>, BenchError> {
    let data = round.data;
    let mut machines = round.open_machines(databases, Durability::EachCommit, WORKLOADS[0])?;
    warm(&mut machines, data, WORKLOADS[0])?;
    for workload in WORKLOADS.into_iter().filter(|workload| round.workloads.contains(workload)) {
        for turn in round.rotation(workload, machines.len()) {
            let open = &mut machines[turn];
            // Start every workload with no pending work and with all files created.
            commits(open, data, workload, 1)?;
            open.engine.make_durable().map_err(engine_error(open.database.kind, workload))?;
            let value = match workload {
                Workload::LogApply100P50 => p50_ms(open, data),
                _ => amplification(open, data),
            }?;
            round.record(workload, open.database.kind, value);
        }
    }
    finish(data, machines, WORKLOADS[0])
}

/// Commits `count` batches, and returns the latency of each in milliseconds.
fn commits(
    open: &mut OpenDatabase<dyn StateMachine>,
    data: &Data,
    workload: Workload,
    count: usize,
) -> Result<Vec<f64>, BenchError> {
    let to_error = engine_error(open.database.kind, workload);
    let mut commit = || {
        let batch = open.database.model.overwrites(data, BATCH_KEYS);
        let started = Instant::now();
        open.engine.commit(&batch).map_err(&to_error)?;
        Ok(started.elapsed().as_secs_f64() * 1e3)
    };
    (0..count).map(|_| commit()).collect()
}

fn p50_ms(open: &mut OpenDatabase<dyn StateMachine>, data: &Data) -> Result<f64, BenchError> {
    let times = commits(open, data, Workload::LogApply100P50, P50_COMMITS)?;
    Ok(percentile(&times, 50.0).expect("there should be at least one sample"))
}

/// Measures the bytes written to disk per byte of keys and values.
fn amplification(
    open: &mut OpenDatabase<dyn StateMachine>,
    data: &Data,
) -> Result<f64, BenchError> {
    let workload = Workload::WriteAmp;
    let count = (data.len() / KEYS_PER_COMMIT).clamp(1, MAX_COMMITS);
    let before = written_bytes()?;
    commits(open, data, workload, count)?;
    open.engine.make_durable().map_err(engine_error(open.database.kind, workload))?;
    let written = written_bytes()? - before;
    let payload_bytes = data.payload_bytes(0..data.len()) / data.len() as u64;
    Ok(written as f64 / (payload_bytes * (count * BATCH_KEYS) as u64) as f64)
}
