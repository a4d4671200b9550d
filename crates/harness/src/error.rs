//! Errors from starting and controlling node processes.

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    #[error("{name}: failed to {action}: {source}")]
    Io { name: String, action: &'static str, source: io::Error },
    #[error("{name} exited with {status}; last lines of its log:\n{log_tail}")]
    Exited { name: String, status: ExitStatus, log_tail: String },
    #[error("{name}: port is in use by another process")]
    PortInUse { name: String },
    #[error("{name} is not running")]
    NotRunning { name: String },
    #[error("timed out after {timeout:?} waiting for {what}")]
    TimedOut { what: String, timeout: Duration },
}
