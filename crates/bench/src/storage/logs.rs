//! `log_append1` and `log_append100`: the Raft log alone, compared with plain overwrites of the same size in a file of
//! zeros.
//!
//! Both write to preallocated blocks and call `fdatasync`, so the difference is the overhead of the log itself. They
//! alternate at every sample, because the speed of a shared disk varies from one sample to the next.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use bytes::Bytes;

use super::round::{Round, engine_error, remove};
use super::workloads::Workload;
use crate::data::Data;
use crate::engines::EngineKind;
use crate::engines::raft_log::RaftLog;
use crate::error::{BenchError, EngineError};
use crate::stats::percentile;

pub const WORKLOADS: [Workload; 2] = [Workload::LogAppend1, Workload::LogAppend100];

/// The payload size of a record.
const RECORD_BYTES: usize = 150;

const SAMPLES: usize = 500;

/// The disk's block size, to which plain overwrites are aligned.
const BLOCK_BYTES: u64 = 4_096;

/// The size of the plain file. Writes wrap around at its end.
const RAW_FILE_BYTES: u64 = 16 << 20;

pub fn run(round: &mut Round<'_>) -> Result<(), BenchError> {
    for (workload, records) in WORKLOADS.into_iter().zip([1, 100]) {
        if round.workloads.contains(&workload) {
            let dir = round.create_dir(workload.name())?;
            let times = sample(&dir, round.data, workload, records)?;
            for (kind, times) in times {
                let p50_us = percentile(&times, 50.0).expect("there should be at least one sample");
                round.record(workload, kind, p50_us);
            }
            remove(&dir)?;
        }
    }
    Ok(())
}

/// Returns the latencies in microseconds of each append of `records` records and of each plain overwrite.
fn sample(
    dir: &Path,
    data: &Data,
    workload: Workload,
    records: usize,
) -> Result<[(EngineKind, Vec<f64>); 2], BenchError> {
    let to_error = engine_error(EngineKind::Conure, workload);
    let mut log = RaftLog::open(&dir.join("log")).map_err(&to_error)?;
    log.append(1, payloads(data, records)).map_err(&to_error)?;
    let record_bytes = log.appended_bytes();
    log.maintain().map_err(&to_error)?;
    let mut raw = RawFile::create(&dir.join("raw"), record_bytes)
        .map_err(|error| engine_error(EngineKind::Raw, workload)(error.into()))?;

    let (mut log_times, mut raw_times) = (Vec::new(), Vec::new());
    for sample in 1..=SAMPLES {
        let payloads: Vec<Bytes> = payloads(data, records).collect();
        let first = (sample * records + 1) as u64;
        let mut append = || timed_us(|| log.append(first, payloads.iter().cloned()));
        let mut overwrite = || timed_us(|| raw.overwrite().map_err(EngineError::from));
        // Each goes first in half of the samples.
        if sample.is_multiple_of(2) {
            log_times.push(append().map_err(&to_error)?);
            raw_times.push(overwrite().map_err(engine_error(EngineKind::Raw, workload))?);
        } else {
            raw_times.push(overwrite().map_err(engine_error(EngineKind::Raw, workload))?);
            log_times.push(append().map_err(&to_error)?);
        }
    }
    Ok([(EngineKind::Conure, log_times), (EngineKind::Raw, raw_times)])
}

fn payloads(data: &Data, records: usize) -> impl Iterator<Item = Bytes> {
    (0..records).map(|number| data.random_bytes(number, RECORD_BYTES))
}

fn timed_us(action: impl FnOnce() -> Result<(), EngineError>) -> Result<f64, EngineError> {
    let started = Instant::now();
    action()?;
    Ok(started.elapsed().as_secs_f64() * 1e6)
}

/// A zero-filled file that is overwritten sequentially.
struct RawFile {
    file: File,
    chunk: Vec<u8>,
    position: u64,
}

impl RawFile {
    fn create(path: &Path, chunk_bytes: u64) -> io::Result<RawFile> {
        let mut file = File::create_new(path)?;
        let block = vec![0; 1 << 20];
        for _ in 0..RAW_FILE_BYTES / block.len() as u64 {
            file.write_all(&block)?;
        }
        file.sync_all()?;
        let chunk = vec![0xa5; chunk_bytes.next_multiple_of(BLOCK_BYTES) as usize];
        Ok(RawFile { file, chunk, position: 0 })
    }

    fn overwrite(&mut self) -> io::Result<()> {
        if self.position + self.chunk.len() as u64 > RAW_FILE_BYTES {
            self.position = 0;
        }
        self.file.write_all_at(&self.chunk, self.position)?;
        self.file.sync_data()?;
        self.position += self.chunk.len() as u64;
        Ok(())
    }
}
