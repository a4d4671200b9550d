//! Errors that abort a run.

use std::io;
use std::path::{Path, PathBuf};

use crate::cluster::error::ClusterError;
use crate::engines::EngineKind;

/// An error of any engine. It is boxed because each engine has its own types, and errors are only printed.
pub type EngineError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    #[error("{engine} failed in {workload}: {source}")]
    Engine { engine: EngineKind, workload: &'static str, source: EngineError },
    #[error(
        "{engine} returned wrong data in {workload} for key {}: {reason}", .key.escape_ascii()
    )]
    WrongData { engine: EngineKind, workload: &'static str, key: Vec<u8>, reason: &'static str },
    #[error("cannot {action} {}: {source}", .path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error("the child process that {task} failed with {status}: {stdout}")]
    Child { task: &'static str, status: String, stdout: String },
    #[error(
        "engine {engine} is not included in this build; rebuild with `--features bench-peers`, or remove it from --peers"
    )]
    NotBuilt { engine: EngineKind },
    #[error(transparent)]
    Cluster(ClusterError),
}

impl BenchError {
    /// Returns whether this is a usage error, in which case nothing was measured.
    pub fn is_usage_error(&self) -> bool {
        match self {
            BenchError::NotBuilt { .. } => true,
            BenchError::Cluster(error) => error.is_usage_error(),
            _ => false,
        }
    }

    /// Returns a `map_err` adapter for an I/O error.
    pub fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BenchError {
        let path = path.to_owned();
        move |source| BenchError::Io { action, path, source }
    }
}
