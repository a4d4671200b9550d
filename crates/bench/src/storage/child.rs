//! Child processes of this binary, for workloads that kill a process or measure its memory or startup time.

use std::path::Path;
use std::process::{Command, Stdio};

use super::round::Round;
use crate::engines::EngineKind;
use crate::error::BenchError;

/// Returns the command for a child process with this run's data. `task` is a hidden subcommand.
pub fn child_command(
    round: &Round<'_>,
    task: &str,
    kind: EngineKind,
    dir: &Path,
) -> Result<Command, BenchError> {
    let program = std::env::current_exe();
    let mut command =
        Command::new(program.map_err(BenchError::io("find", "this executable".as_ref()))?);
    command.arg(task).args(round.args.to_arguments()).arg("--engine").arg(kind.name());
    command.arg("--dir").arg(dir).stdin(Stdio::piped()).stdout(Stdio::piped());
    Ok(command)
}

/// Runs a process to completion and parses the number that it prints.
pub fn run_for_number(
    mut command: Command,
    task: &'static str,
    dir: &Path,
) -> Result<f64, BenchError> {
    let output = command.output().map_err(BenchError::io("run a child process for", dir))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    stdout.trim_end().parse().map_err(|_| BenchError::Child {
        task,
        status: output.status.to_string(),
        stdout,
    })
}
