//! Standard error as the destination of the log, without ever waiting for its reader.
//!
//! A pipe, socket or terminal blocks its writer when the reader stalls. Lines for those go through a bounded queue to a
//! thread of their own. Lines that do not fit are dropped and counted, and the count is logged when the reader resumes.
//! A regular file has no reader to wait for, and is written directly.

use std::io::{self, IsTerminal, Write};
use std::sync::{Condvar, PoisonError};
use std::time::Duration;

use env_logger::{Target, WriteStyle};
use rustix::fs::{FileType, fstat};

use crate::logs::{self, FilterError, LogFormat, LogSwitch};
use crate::sync::Mutex;
use crate::threads;

/// The capacity of the queue: about 20,000 lines.
const MAX_QUEUED_BYTES: usize = 4 << 20;

/// The longest time that an exiting process waits for the reader.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

static QUEUE: Mutex<Queue> = Mutex::new(Queue { bytes: Vec::new(), dropped: 0, is_writing: false });
static CHANGED: Condvar = Condvar::new();

struct Queue {
    bytes: Vec<u8>,
    /// The number of dropped lines that have not been reported yet.
    dropped: u64,
    is_writing: bool,
}

/// Creates the logger of the node `name`. A process must call this only once.
pub fn logger(filter: &str, format: LogFormat, name: &str) -> Result<LogSwitch, FilterError> {
    let is_file = fstat(io::stderr()).is_ok_and(|it| FileType::from_raw_mode(it.st_mode).is_file());
    let is_queued = !is_file && std::thread::Builder::new().spawn(write_queued_lines).is_ok();
    let has_color = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let name = name.to_owned();
    LogSwitch::to(filter, move |builder| {
        logs::set_format(builder, format, Some(name.clone()));
        if is_queued {
            let style = if has_color { WriteStyle::Always } else { WriteStyle::Never };
            builder.target(Target::Pipe(Box::new(QueueWriter::default()))).write_style(style);
        }
    })
}

/// Waits until the queued lines are written, but not for a reader that has stalled. Call this before the process exits.
pub fn flush() {
    let is_pending = |queue: &mut Queue| queue.is_writing || !queue.bytes.is_empty();
    drop(CHANGED.wait_timeout_while(QUEUE.lock(), FLUSH_TIMEOUT, is_pending));
}

/// Collects one line, which `env_logger` ends with a flush, and queues it whole or not at all.
#[derive(Default)]
struct QueueWriter(Vec<u8>);

impl Write for QueueWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut queue = QUEUE.lock();
        if queue.bytes.len() < MAX_QUEUED_BYTES {
            queue.bytes.extend_from_slice(&self.0);
            CHANGED.notify_all();
        } else {
            queue.dropped += 1;
            logs::count_dropped_line();
        }
        self.0.clear();
        Ok(())
    }
}

fn write_queued_lines() {
    threads::name(c"log-output");
    loop {
        let queue = CHANGED.wait_while(QUEUE.lock(), |queue| queue.bytes.is_empty());
        let mut queue = queue.unwrap_or_else(PoisonError::into_inner);
        let (bytes, dropped) =
            (std::mem::take(&mut queue.bytes), std::mem::take(&mut queue.dropped));
        queue.is_writing = true;
        drop(queue);
        if dropped > 0 {
            log::error!("dropped {dropped} log lines because standard error was not being read");
        }
        // One write per line keeps lines whole in a pipe that other processes share. Writing to the descriptor leaves
        // the lock of `Stderr` free, and an error can be reported nowhere.
        for line in bytes.split_inclusive(|byte| *byte == b'\n') {
            let _ = StandardError.write_all(line);
        }
        QUEUE.lock().is_writing = false;
        CHANGED.notify_all();
    }
}

struct StandardError;

impl Write for StandardError {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::io::write(io::stderr(), bytes)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
