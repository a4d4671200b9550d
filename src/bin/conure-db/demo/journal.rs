//! The log of a demo's nodes. It goes to a file, so that it does not interleave with the shell's output.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use actix::System;
use conure_storage::sync::Mutex;
use conuredb::logs::LogSwitch;

/// Maps actix systems to node names. Every thread knows its system, so each log line can be attributed to a node. Grows
/// by one entry per node start.
static NAMES: Mutex<Vec<(usize, String)>> = Mutex::new(Vec::new());

/// Labels the log lines of a system's threads with `name`.
pub fn name_system(id: usize, name: &str) {
    NAMES.lock().push((id, name.to_owned()));
}

/// Sets up logging of all nodes to the file at `path`, each line labelled with its node. The nodes share one filter:
/// changing it on one node changes it for all.
pub fn open(path: &Path, filter: &str) -> io::Result<LogSwitch> {
    let file =
        Arc::new(File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?);
    let log = LogSwitch::to(filter, move |builder| {
        builder.target(env_logger::Target::Pipe(Box::new(file.clone())));
        builder.format(|out, record| {
            let (time, level) = (out.timestamp_millis(), record.level());
            writeln!(
                out,
                "{time} {level:5} {} {}: {}",
                current_node_name(),
                record.target(),
                record.args()
            )
        });
    });
    let log = log.map_err(io::Error::other)?;
    log.install().map_err(io::Error::other)?;
    Ok(log)
}

/// Returns the name of the current thread's node, or `-` if there is none.
fn current_node_name() -> String {
    let names = NAMES.lock();
    let current = System::try_current().map(|system| system.id());
    let found = names.iter().find(|(id, _)| Some(*id) == current);
    found.map_or_else(|| "-".to_owned(), |(_, name)| name.clone())
}

/// Writes an error to both the log and the terminal.
pub fn report_error(text: &str) {
    log::error!("{text}");
    // The prompt may be editing a line, with the terminal in raw mode.
    let _ = write!(io::stderr(), "\r\n{text}\r\n");
}
