//! One round: the databases that each workload needs, and the order of the engines.

use std::fs;
use std::path::{Path, PathBuf};

use super::model::Model;
use super::workloads::Workload;
use super::{durable, growth, load, logs, peak, reads, reopen, snapshots, writes};
use crate::cli::DataArgs;
use crate::data::Data;
use crate::engines::{self, Durability, EngineKind, Options, StateMachine, Tree};
use crate::error::{BenchError, EngineError};
use crate::results::Results;

pub struct Round<'a> {
    pub number: u32,
    pub dir: &'a Path,
    pub args: &'a DataArgs,
    pub data: &'a Data,
    pub workloads: &'a [Workload],
    /// ConureDB's engine and the engines that it is compared with.
    pub engines: Vec<EngineKind>,
    pub results: &'a mut Results,
}

/// A database of this round, with its expected contents.
pub struct Database {
    pub kind: EngineKind,
    pub dir: PathBuf,
    pub model: Model,
}

/// A database with its open engine.
pub struct OpenDatabase<T: ?Sized> {
    pub database: Database,
    pub engine: Box<T>,
}

/// Returns a `map_err` adapter that adds the engine and the workload to an error.
pub fn engine_error(engine: EngineKind, workload: Workload) -> impl Fn(EngineError) -> BenchError {
    move |source| BenchError::Engine { engine, workload: workload.name(), source }
}

impl Round<'_> {
    pub fn run(&mut self) -> Result<(), BenchError> {
        let on_randomly_loaded = [
            Workload::LoadRandom,
            Workload::FileRandom,
            Workload::CompactRatio,
            Workload::SnapshotStream,
        ];
        let groups = [
            &on_randomly_loaded[..],
            &reads::WORKLOADS,
            &growth::WORKLOADS,
            &writes::WORKLOADS,
            &durable::WORKLOADS,
        ];
        if self.any_selected(&groups.concat()) {
            let mut trees = load::random(self)?;
            if self.any_selected(&reads::WORKLOADS) {
                reads::run(self, &mut trees)?;
            }
            let mut databases = close(trees);
            databases.retain(|database| database.kind.has_files());
            growth::run(self, &databases)?;
            if self.any_selected(&writes::WORKLOADS) {
                databases = writes::run(self, databases)?;
            }
            if self.any_selected(&durable::WORKLOADS) {
                databases = durable::run(self, databases)?;
            }
            if self.any_selected(&[Workload::SnapshotStream]) {
                snapshots::stream(self, &databases)?;
            }
            if self.any_selected(&[Workload::CompactRatio]) {
                writes::compact(self, databases)?;
            }
        }
        if self.any_selected(&[Workload::LoadSorted, Workload::FileSorted]) {
            load::sorted(self)?;
        }
        if self.any_selected(&logs::WORKLOADS) {
            logs::run(self)?;
        }
        if self.any_selected(&reopen::WORKLOADS) {
            reopen::run(self)?;
        }
        if self.any_selected(&[Workload::RssPeak]) {
            peak::run(self)?;
        }
        Ok(())
    }

    pub fn any_selected(&self, workloads: &[Workload]) -> bool {
        workloads.iter().any(|workload| self.workloads.contains(workload))
    }

    /// Records a measurement, if its workload was selected.
    pub fn record(&mut self, workload: Workload, engine: EngineKind, value: f64) {
        if self.workloads.contains(&workload) {
            self.results.record(self.number, workload, engine, value);
        }
    }

    /// Returns the order in which `count` engines take their turns: `0..count`, rotated according to the round and
    /// `workload`.
    pub fn rotation(
        &self,
        workload: Workload,
        count: usize,
    ) -> impl Iterator<Item = usize> + use<> {
        let first = self.number as usize + workload as usize;
        (0..count).map(move |turn| (first + turn) % count)
    }

    /// Creates a directory for this round.
    pub fn create_dir(&self, name: &str) -> Result<PathBuf, BenchError> {
        let dir = self.dir.join(name);
        fs::create_dir(&dir).map_err(BenchError::io("create", &dir))?;
        Ok(dir)
    }

    pub fn open_tree(
        &self,
        kind: EngineKind,
        dir: &Path,
        workload: Workload,
    ) -> Result<Box<dyn Tree>, BenchError> {
        engines::open_tree(kind, dir, self.options()).map_err(engine_error(kind, workload))
    }

    pub fn open_machines(
        &self,
        databases: Vec<Database>,
        durability: Durability,
        workload: Workload,
    ) -> Result<Vec<OpenDatabase<dyn StateMachine>>, BenchError> {
        let open = |database: Database| {
            let (kind, dir) = (database.kind, &database.dir);
            let engine = engines::open_machine(kind, dir, self.options(), durability)
                .map_err(engine_error(kind, workload))?;
            Ok(OpenDatabase { database, engine })
        };
        databases.into_iter().map(open).collect()
    }

    pub fn options(&self) -> Options {
        options(self.args, true)
    }
}

pub fn options(args: &DataArgs, auto_checkpoint: bool) -> Options {
    Options { cache_bytes: (args.cache_mib as usize) << 20, auto_checkpoint }
}

/// Closes the engines and keeps their files.
pub fn close<T: ?Sized>(open: Vec<OpenDatabase<T>>) -> Vec<Database> {
    open.into_iter().map(|OpenDatabase { database, .. }| database).collect()
}

pub fn remove(dir: &Path) -> Result<(), BenchError> {
    fs::remove_dir_all(dir).map_err(BenchError::io("remove", dir))
}
