//! The engines under test, behind two traits, with one file per engine.
//!
//! [`Tree`] is an engine that is loaded and read. [`StateMachine`] is an engine that applies batches, like the state
//! machine of a node. The engines that ConureDB is compared with are called *peers* in this crate (not to be confused
//! with the nodes of a cluster), and implement both traits with one type.
//!
//! ConureDB has two types. Its tree is read directly, so that reads are comparable. Its batches go through the real
//! state machine, which also maintains the revision and the applied index, and are made durable by the Raft log.
//!
//! `conure` and `raft_log` are the only modules that use ConureDB's storage.

mod btreemap;
mod conure;
#[cfg(feature = "bench-peers")]
mod fjall;
#[cfg(feature = "bench-peers")]
mod lmdb;
pub mod raft_log;
#[cfg(feature = "bench-peers")]
mod redb;

use std::fmt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::ValueEnum;
use clap::builder::PossibleValue;

use crate::error::{BenchError, EngineError};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EngineKind {
    Conure,
    Lmdb,
    Redb,
    Fjall,
    Btreemap,
    /// Not an engine, but plain file writes: the baseline for the log.
    Raw,
}

impl EngineKind {
    /// All kinds, in column order.
    pub const ALL: [EngineKind; 6] = [
        EngineKind::Conure,
        EngineKind::Lmdb,
        EngineKind::Redb,
        EngineKind::Fjall,
        EngineKind::Btreemap,
        EngineKind::Raw,
    ];

    pub fn name(self) -> &'static str {
        match self {
            EngineKind::Conure => "conure",
            EngineKind::Lmdb => "lmdb",
            EngineKind::Redb => "redb",
            EngineKind::Fjall => "fjall",
            EngineKind::Btreemap => "btreemap",
            EngineKind::Raw => "raw",
        }
    }

    /// Returns whether the engine has files that can be measured and reopened.
    pub fn has_files(self) -> bool {
        self != EngineKind::Btreemap
    }
}

impl fmt::Display for EngineKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl ValueEnum for EngineKind {
    /// Returns the kinds that can be selected on the command line.
    fn value_variants<'a>() -> &'a [EngineKind] {
        &EngineKind::ALL[..5]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(PossibleValue::new(self.name()))
    }
}

/// A key and its value, both reference-counted.
#[derive(Clone)]
pub struct Pair {
    pub key: Bytes,
    pub value: Bytes,
}

/// The key order of a load.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Order {
    Random,
    Sorted,
}

/// The guarantee of a [`StateMachine`] commit when it returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The commit is visible.
    None,
    /// The commit survives a power loss.
    EachCommit,
}

/// The options for opening an engine.
#[derive(Clone, Copy)]
pub struct Options {
    pub cache_bytes: usize,
    /// Whether ConureDB's state machine takes checkpoints automatically, at the same thresholds as a node. Other
    /// engines ignore this.
    pub auto_checkpoint: bool,
}

/// A callback for the value of a get; not called if the key is absent.
pub type ValueVisitor<'a> = &'a mut dyn FnMut(&[u8]);

/// A snapshot of an engine, read by one thread.
pub trait View {
    fn get(&self, key: &[u8], visit: ValueVisitor<'_>) -> Result<(), EngineError>;
    /// Visits up to `limit` pairs, beginning at `start`.
    fn scan(
        &self,
        start: &[u8],
        limit: usize,
        visit: &mut dyn FnMut(&[u8], &[u8]),
    ) -> Result<(), EngineError>;
}

/// A snapshot of an engine that is held while writes continue.
pub trait Pinned {
    fn get(&self, key: &[u8], visit: ValueVisitor<'_>) -> Result<(), EngineError>;
}

impl<V: View> Pinned for V {
    fn get(&self, key: &[u8], visit: ValueVisitor<'_>) -> Result<(), EngineError> {
        View::get(self, key, visit)
    }
}

/// An engine that is loaded, and then read by several threads.
pub trait Tree: Send + Sync {
    /// Fills the empty engine and returns when the data is durable. Uses a single transaction where the engine has
    /// them: several would leave old versions of the tree in the file and distort the result.
    fn load(
        &mut self,
        pairs: &mut dyn Iterator<Item = Pair>,
        order: Order,
    ) -> Result<(), EngineError>;
    fn view(&self) -> Result<Box<dyn View + '_>, EngineError>;
    /// Gets one key through a new snapshot, which is taken for this get alone.
    fn get_fresh(&self, key: &[u8], visit: ValueVisitor<'_>) -> Result<(), EngineError>;
}

/// A callback that uses an engine during its compaction.
pub type CompactionHook<'a> = &'a mut dyn FnMut(&dyn StateMachine) -> Result<(), EngineError>;

/// An engine that applies batches, each in one transaction.
pub trait StateMachine: Send + Sync {
    fn commit(&self, batch: &[Pair]) -> Result<(), EngineError>;
    fn delete(&self, keys: &[Bytes]) -> Result<(), EngineError>;
    /// Makes all earlier commits durable in the engine's own files.
    fn make_durable(&self) -> Result<(), EngineError>;
    /// Reclaims as much space as possible and closes the engine. An engine that compacts incrementally while it serves
    /// requests calls `between_steps` after each step. One that needs exclusive access, or compacts in a single step,
    /// never calls it.
    fn compact(self: Box<Self>, between_steps: CompactionHook<'_>) -> Result<(), EngineError>;
    /// Reads all pairs and returns their number.
    fn read_all(&self) -> Result<usize, EngineError>;
    fn pin(&self) -> Result<Box<dyn Pinned + '_>, EngineError>;
    fn get(&self, key: &[u8], visit: ValueVisitor<'_>) -> Result<(), EngineError>;
}

pub use conure::{STATE_FILE, open_state, stream_snapshot};

/// Reads all pairs of a view and returns their number.
#[cfg(feature = "bench-peers")]
fn count_pairs(view: &dyn View) -> Result<usize, EngineError> {
    let mut pairs = 0;
    view.scan(&[], usize::MAX, &mut |key, value| {
        std::hint::black_box((key, value));
        pairs += 1;
    })?;
    Ok(pairs)
}

/// Returns the directory with the data files of an engine opened in `dir`. The Raft log is excluded: a node needs it
/// with any engine, and it has its own bounds.
pub fn data_dir(kind: EngineKind, dir: &Path) -> PathBuf {
    match kind {
        EngineKind::Conure => conure::data_dir(dir),
        _ => dir.to_owned(),
    }
}

/// Fails for an engine that is not included in this build.
pub fn check_built(kind: EngineKind) -> Result<(), BenchError> {
    match kind {
        EngineKind::Lmdb | EngineKind::Redb | EngineKind::Fjall
            if !cfg!(feature = "bench-peers") =>
        {
            Err(BenchError::NotBuilt { engine: kind })
        }
        _ => Ok(()),
    }
}

pub fn open_tree(
    kind: EngineKind,
    dir: &Path,
    options: Options,
) -> Result<Box<dyn Tree>, EngineError> {
    match kind {
        EngineKind::Conure => Ok(Box::new(conure::ConureTree::open(dir, options)?)),
        EngineKind::Btreemap => Ok(Box::new(btreemap::Map::default())),
        #[cfg(feature = "bench-peers")]
        EngineKind::Lmdb => Ok(Box::new(lmdb::Lmdb::open_tree(dir)?)),
        #[cfg(feature = "bench-peers")]
        EngineKind::Redb => Ok(Box::new(redb::Redb::open(dir, options, Durability::None)?)),
        #[cfg(feature = "bench-peers")]
        EngineKind::Fjall => Ok(Box::new(fjall::Fjall::open(dir, options, Durability::None)?)),
        _ => Err(BenchError::NotBuilt { engine: kind }.into()),
    }
}

/// Opens the files that [`Tree::load`] wrote.
pub fn open_machine(
    kind: EngineKind,
    dir: &Path,
    options: Options,
    durability: Durability,
) -> Result<Box<dyn StateMachine>, EngineError> {
    match kind {
        EngineKind::Conure => Ok(Box::new(conure::ConureMachine::open(dir, options, durability)?)),
        #[cfg(feature = "bench-peers")]
        EngineKind::Lmdb => Ok(Box::new(lmdb::Lmdb::open_machine(dir, durability)?)),
        #[cfg(feature = "bench-peers")]
        EngineKind::Redb => Ok(Box::new(redb::Redb::open(dir, options, durability)?)),
        #[cfg(feature = "bench-peers")]
        EngineKind::Fjall => Ok(Box::new(fjall::Fjall::open(dir, options, durability)?)),
        _ => Err(BenchError::NotBuilt { engine: kind }.into()),
    }
}
