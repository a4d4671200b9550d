//! `snapshot_pin` and `snapshot_stream`: the cost of taking a snapshot, and the speed of streaming it.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::Instant;

use super::round::{Database, OpenDatabase, Round, engine_error};
use super::workloads::Workload;
use super::writes::BATCH_KEYS;
use crate::data::Data;
use crate::engines::{self, EngineKind, StateMachine, data_dir};
use crate::error::{BenchError, EngineError};
use crate::stats::percentile;

/// The number of snapshots to take, each of a different state.
const PINS: usize = 500;

/// The chunk size of the plain copy, equal to that of ConureDB's stream.
const COPY_BYTES: usize = 256 << 10;

/// Measures the median time to take a snapshot, in microseconds. A batch is committed before each snapshot, so that an
/// engine cannot reuse the previous snapshot.
pub fn pin_us(open: &mut OpenDatabase<dyn StateMachine>, data: &Data) -> Result<f64, BenchError> {
    let to_error = engine_error(open.database.kind, Workload::SnapshotPin);
    let OpenDatabase { database: Database { model, .. }, engine } = open;
    let mut times = Vec::with_capacity(PINS);
    for _ in 0..PINS {
        engine.commit(&model.overwrites(data, BATCH_KEYS)).map_err(&to_error)?;
        let started = Instant::now();
        let pinned = engine.pin().map_err(&to_error)?;
        times.push(started.elapsed().as_secs_f64() * 1e6);
        drop(pinned);
    }
    Ok(percentile(&times, 50.0).expect("there should be at least one sample"))
}

/// Streams ConureDB's state to a file, as for a snapshot transfer, and compares that with a plain copy of the database
/// file. Both write a new file and sync it.
pub fn stream(round: &mut Round<'_>, databases: &[Database]) -> Result<(), BenchError> {
    let workload = Workload::SnapshotStream;
    let ours = databases.iter().find(|database| database.kind == EngineKind::Conure);
    let Database { dir, .. } = ours.expect("ConureDB's engine is part of every run");
    let state = engines::open_state(dir, round.options())
        .map_err(engine_error(EngineKind::Conure, workload))?;
    let source = data_dir(EngineKind::Conure, dir).join(engines::STATE_FILE);
    // Warm the caches, so that both read from memory.
    engines::stream_snapshot(&state, &mut |_| Ok(()))
        .map_err(engine_error(EngineKind::Conure, workload))?;
    copy(&source, &mut |_| Ok(())).map_err(engine_error(EngineKind::Raw, workload))?;
    for turn in round.rotation(workload, 2) {
        let target = round.dir.join("stream");
        let (kind, rate) = match turn {
            0 => (
                EngineKind::Conure,
                measure_throughput(&target, &mut |sink| engines::stream_snapshot(&state, sink)),
            ),
            _ => (EngineKind::Raw, measure_throughput(&target, &mut |sink| copy(&source, sink))),
        };
        round.record(workload, kind, rate.map_err(engine_error(kind, workload))?);
        std::fs::remove_file(&target).map_err(BenchError::io("remove", &target))?;
    }
    Ok(())
}

type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

/// Returns the rate in GB/s at which `send` writes to `target`, including the final sync.
fn measure_throughput(
    target: &Path,
    send: &mut dyn FnMut(Sink<'_>) -> Result<(), EngineError>,
) -> Result<f64, EngineError> {
    let started = Instant::now();
    let mut file = File::create_new(target)?;
    let mut bytes = 0;
    send(&mut |chunk| {
        bytes += chunk.len();
        file.write_all(chunk)
    })?;
    file.sync_data()?;
    Ok(bytes as f64 / 1e9 / started.elapsed().as_secs_f64())
}

fn copy(source: &Path, sink: Sink<'_>) -> Result<(), EngineError> {
    let mut file = File::open(source)?;
    let mut chunk = vec![0; COPY_BYTES];
    loop {
        let len = file.read(&mut chunk)?;
        if len == 0 {
            return Ok(());
        }
        sink(&chunk[..len])?;
    }
}
