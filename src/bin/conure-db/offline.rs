//! Shared code of the offline tools: read-only access to a stopped node's data directory, exit codes and formatting.

use std::fmt;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use conure_node::actors::raft::log_store::decode_vote;
use conure_storage::storage::TreeId;
use conure_storage::storage::disk::{self, Disk, FileDisk};
use conure_storage::storage::encryption::{EncryptedDisk, Keyring, Rekey};
use conure_storage::storage::inspect::KeySpan;
use conure_storage::storage::kv;

use crate::keys::KeySource;
use crate::{foreign_files, from_etcd};

/// The data directory argument of the tools for a stopped node.
#[derive(Args)]
pub struct DataDir {
    /// Data directory of a stopped node
    #[arg(long, value_name = "DIR", env = "CONURE_DATA_DIR", default_value = "./data", value_parser = data_dir())]
    pub data_dir: PathBuf,
    #[command(flatten)]
    pub keys: KeySource,
}

impl DataDir {
    pub fn open(&self) -> io::Result<Arc<dyn Disk>> {
        open_stopped(&self.data_dir, &self.keys.load().map_err(io::Error::other)?)
    }

    pub fn open_for_writing(&self) -> io::Result<Arc<dyn Disk>> {
        let keys = self.keys.load().map_err(io::Error::other)?;
        // This refuses a directory that is missing or in use, instead of creating it.
        drop(open_stopped(&self.data_dir, &keys)?);
        Ok(Rekey::plan(disk::open_node(&self.data_dir, None)?, &keys)?.reader())
    }
}

/// Opens a data directory for reading. Fails if it does not exist, or a node is running on it.
pub fn open_stopped(directory: &Path, keys: &Keyring) -> io::Result<Arc<dyn Disk>> {
    from_etcd::reject_etcd_directory(directory)?;
    foreign_files::reject(directory)?;
    let disk = disk::open_node_read_only(directory).map_err(|error| match error.kind() {
        // The original error is meant for a starting node, and advises it to use another directory.
        io::ErrorKind::ResourceBusy => {
            let message =
                format!("{} is in use by a running node; stop the node first", directory.display());
            io::Error::new(io::ErrorKind::ResourceBusy, message)
        }
        _ => error,
    })?;
    Ok(Rekey::plan(disk, keys)?.reader())
}

/// Returns the directory of the eventually consistent store that runs alongside a node, if it has any files.
pub fn eventual_store_in(data_dir: &Path) -> io::Result<Option<PathBuf>> {
    let directory = data_dir.join(crate::serve::EVENTUAL_DIR);
    let has_files =
        directory.try_exists()? && !FileDisk::open_read_only(&directory)?.list()?.is_empty();
    Ok(has_files.then_some(directory))
}

/// Creates and locks the data directory that a restore or a recovery fills.
pub fn open_target(directory: &Path, keys: &Keyring) -> Result<Arc<dyn Disk>, Failure> {
    if from_etcd::is_etcd_directory(directory) {
        let shown_path = directory.display();
        let message =
            format!("{shown_path} is an etcd data directory; restore into a new directory");
        return Err(Failure::CannotOpen(message));
    }
    Ok(EncryptedDisk::wrap(
        Arc::new(FileDisk::open(directory).map_err(Failure::cannot_open)?),
        keys,
    ))
}

/// Parses a data directory as a node parses the setting, so that both resolve to the same path.
pub fn data_dir() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().try_map(|argument| {
        let Some(text) = argument.to_str() else { return Ok(PathBuf::from(argument)) };
        let (path, warnings) = conure_base::config::data_dir(text)?;
        for warning in warnings {
            eprintln!("conure-db: warning: the data directory {warning}");
        }
        Ok::<_, String>(path)
    })
}

/// The outcome of a subcommand: exit status 0 for `Intact`, and 1 for `Corrupt`. A dry run also returns `Corrupt`,
/// only to exit with status 1.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Intact,
    Corrupt,
}

/// An error that prevented a verdict.
#[derive(Debug, derive_more::From)]
pub enum Failure {
    /// The directory cannot be opened, or does not contain the requested item.
    CannotOpen(String),
    /// Writing to standard output failed.
    #[from]
    Output(io::Error),
}

impl Failure {
    pub fn cannot_open(error: impl fmt::Display) -> Failure {
        Failure::CannotOpen(error.to_string())
    }
}

/// Runs a subcommand with buffered standard output, and converts its result to an exit status.
pub fn run_tool(tool: impl FnOnce(&mut dyn Write) -> Result<Verdict, Failure>) -> ExitCode {
    let mut out = BufWriter::new(IgnoreClosedPipe(io::stdout().lock()));
    let result = tool(&mut out).and_then(|verdict| {
        out.flush()?;
        Ok(verdict)
    });
    match result {
        Ok(Verdict::Intact) => ExitCode::SUCCESS,
        Ok(Verdict::Corrupt) => ExitCode::from(1),
        Err(Failure::CannotOpen(reason)) => {
            eprintln!("conure-db: {reason}");
            ExitCode::from(2)
        }
        Err(Failure::Output(error)) => {
            eprintln!("conure-db: cannot write to standard output: {error}");
            ExitCode::from(2)
        }
    }
}

/// Prints the result of a command that has succeeded. Unlike `println!`, it does not panic if the pipe is closed.
pub fn print_result(text: &str) -> ExitCode {
    run_tool(|out| Ok(writeln!(out, "{text}").map(|()| Verdict::Intact)?))
}

/// A writer that discards its output once the reader has closed the pipe, as `head` does. The tool then runs to its
/// end, so that the exit status still reports corruption.
struct IgnoreClosedPipe<W>(W);

impl<W: Write> Write for IgnoreClosedPipe<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.write(bytes) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(bytes.len()),
            result => result,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.0.flush() {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            result => result,
        }
    }
}

/// Formats a number with a noun in the singular or plural.
pub fn format_count(number: impl fmt::Display, noun: &str) -> String {
    let number = number.to_string();
    let suffix = if number == "1" { "" } else { "s" };
    format!("{number} {noun}{suffix}")
}

/// Formats arbitrary bytes as an escaped, quoted string.
pub fn quoted(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes.escape_ascii())
}

/// Returns the name of a tree.
pub fn tree_name(id: TreeId) -> &'static str {
    kv::tree_name(id).unwrap_or("unused")
}

pub fn format_key_span(keys: &KeySpan) -> String {
    match (keys.only(), &keys.high) {
        (Some(key), _) => format!("key {}", quoted(key)),
        (None, Some(high)) => {
            format!("keys from {} up to but excluding {}", quoted(&keys.low), quoted(high))
        }
        (None, None) => format!("keys from {} onward", quoted(&keys.low)),
    }
}

/// Formats an encoded Raft vote, in hexadecimal if it cannot be decoded.
pub fn format_vote(bytes: &[u8]) -> String {
    match decode_vote(bytes) {
        Ok(vote) => vote.to_string(),
        Err(_) => data_encoding::HEXLOWER.encode(bytes),
    }
}

/// Formats a value, or returns `fallback` for `None`.
pub fn display_or<T: fmt::Display>(value: Option<T>, fallback: &str) -> String {
    value.map_or_else(|| fallback.to_owned(), |value| value.to_string())
}
