//! Fault injection for the memory disk.

use std::io;

/// The kinds of calls that a fault can target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Calls {
    /// Any of the others.
    All,
    /// `DiskFile::read_at` and `DiskFile::len`.
    Read,
    /// `DiskFile::write_at` and `DiskFile::set_len`.
    Write,
    /// `DiskFile::sync_data` and `Disk::sync_dir`.
    Sync,
    /// `DiskFile::allocate`.
    Allocate,
    /// Operations on the directory: `Disk::open`, `Disk::list`, `Disk::rename`, `Disk::remove` and `Disk::free_bytes`.
    Names,
}

/// The behaviour of a call that is made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Fails with this error kind. A write stores its first half. Any other call has no effect, and a sync may be
    /// retried successfully.
    Error(io::ErrorKind),
    /// Fails a sync as Linux does: reads still return the unsynced data, but no later sync writes it. A retried sync
    /// therefore succeeds without making that data durable.
    SyncForgets,
}

/// The faults that are planned for a disk.
#[derive(Clone, Default)]
pub(super) struct Faults(Vec<PlannedFault>);

#[derive(Clone)]
struct PlannedFault {
    calls: Calls,
    /// Number of matching calls that still succeed.
    countdown: u64,
    fault: Fault,
}

impl Faults {
    pub(crate) fn plan(&mut self, calls: Calls, nth: u64, fault: Fault) {
        self.0.push(PlannedFault { calls, countdown: nth, fault });
    }

    pub(crate) fn remaining(&self) -> usize {
        self.0.len()
    }

    /// Counts down the planned faults that match `calls`, and removes and returns the one that is due.
    pub(crate) fn take_due(&mut self, calls: Calls) -> Option<Fault> {
        let mut due = None;
        self.0.retain_mut(|planned| {
            let is_match = planned.calls == Calls::All || planned.calls == calls;
            if is_match && planned.countdown == 0 {
                due = Some(planned.fault);
                return false;
            }
            planned.countdown -= u64::from(is_match);
            true
        });
        due
    }
}

impl Fault {
    pub(super) fn error(self, name: &str) -> io::Error {
        let kind = match self {
            Fault::Error(kind) => kind,
            Fault::SyncForgets => io::ErrorKind::Other,
        };
        io::Error::new(kind, format!("{name}: injected fault"))
    }
}
