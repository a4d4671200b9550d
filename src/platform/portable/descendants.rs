//! The descendants of this process, on a system that hands all orphans to `init`.
//!
//! An orphan is recognized by its process group, if that group is the program's alone. Without a terminal, this process
//! starts such a group. With one it cannot, because only the foreground group may use the terminal; but an interactive
//! shell has already made the parent the leader of a group. That leaves scripts at a terminal, and orphans in other
//! groups. These count only if a periodic scan saw them while their parent was alive.

use std::collections::BTreeSet;
use std::fs::File;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;
use std::{io, thread};

use rustix::process::{Pid, Signal, getpgid, getpgrp, getpid, getppid, kill_process, setpgid};
use sysinfo::{ProcessRefreshKind, ProcessStatus, ProcessesToUpdate, System};

use crate::platform::process_table::{Process, live_descendants};

/// The interval between two scans, and between two checks of the parent.
const SCAN_INTERVAL: Duration = Duration::from_millis(100);

static TRACKER: OnceLock<Mutex<Tracker>> = OnceLock::new();

struct Tracker {
    system: System,
    /// The process group whose new orphans are descendants.
    group: Option<Pid>,
    /// The processes that are older than the program, such as the rest of a pipeline.
    unrelated: BTreeSet<i32>,
    /// The result of the last scan.
    known: Vec<Pid>,
}

pub(crate) fn adopt_descendants(on_parent_death: Signal) -> io::Result<()> {
    let (parent, has_terminal) = (getppid(), File::open("/dev/tty").is_ok());
    if !has_terminal {
        setpgid(None, None)?;
    }
    let mut tracker = Tracker {
        system: System::new()
            .map_err(|error| io::Error::other(format!("cannot list processes: {error}")))?,
        group: Some(getpgrp()).filter(|group| !has_terminal || Some(*group) == parent),
        unrelated: BTreeSet::new(),
        known: Vec::new(),
    };
    tracker.unrelated = tracker.session().iter().map(|it| it.pid).collect();
    TRACKER.get_or_init(|| Mutex::new(tracker));
    let watch = move || {
        while getppid() == parent {
            descendants();
            thread::sleep(SCAN_INTERVAL);
        }
        let _ = kill_process(getpid(), on_parent_death);
    };
    thread::Builder::new().spawn(watch).map(drop)
}

pub(crate) fn descendants() -> Vec<Pid> {
    let tracker = TRACKER.get().expect("`adopt_descendants` is called first");
    let mut tracker = tracker.lock().unwrap_or_else(PoisonError::into_inner);
    let processes = tracker.session();
    let pids = BTreeSet::from_iter(processes.iter().map(|it| it.pid));
    tracker.unrelated.retain(|pid| pids.contains(pid));
    let is_own_orphan = |it: &&Process| {
        (it.parent == Pid::INIT.as_raw_pid() || !pids.contains(&it.parent))
            && !tracker.unrelated.contains(&it.pid)
            && tracker.group.is_some_and(|group| getpgid(Pid::from_raw(it.pid)) == Ok(group))
    };
    let orphans = processes.iter().filter(is_own_orphan).map(|it| it.pid);
    let roots = orphans.chain(tracker.known.iter().map(|pid| pid.as_raw_pid())).collect();
    tracker.known = live_descendants(&processes, roots);
    tracker.known.clone()
}

impl Tracker {
    /// Lists the processes of this session.
    fn session(&mut self) -> Vec<Process> {
        let details = ProcessRefreshKind::nothing().without_tasks();
        self.system.refresh_processes_specifics(ProcessesToUpdate::All, true, details);
        let number = |pid: sysinfo::Pid| pid.as_u32().cast_signed();
        let own = self.system.process(super::own_pid()).and_then(sysinfo::Process::session_id);
        let members = self.system.processes().values().filter(|it| it.session_id() == own);
        members
            .map(|it| Process {
                pid: number(it.pid()),
                parent: it.parent().map_or(0, number),
                session: own.map_or(0, number),
                // Not `Dead`, which on macOS means an uninterruptible wait.
                is_dead: it.status() == ProcessStatus::Zombie,
            })
            .collect()
    }
}
