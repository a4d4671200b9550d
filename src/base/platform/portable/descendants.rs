//! The descendants of this process, on a system that hands all orphans to `init`.
//!
//! An orphan is recognized by its process group, if that group is the program's alone. That holds if the parent leads
//! the group, as a job of an interactive shell does. Otherwise this process starts a group, unless it has a terminal,
//! which only the foreground group may use. That leaves scripts at a terminal, and orphans in other
//! groups. These count only if a periodic scan saw them while their parent was alive.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::IsTerminal;
use std::sync::OnceLock;
use std::time::Duration;
use std::{io, thread};

use rustix::process::{Pid, Signal, getpgid, getpgrp, getpid, getppid, kill_process, setpgid};
use sysinfo::{ProcessRefreshKind, ProcessStatus, ProcessesToUpdate, System};

use crate::platform::process_table::{Process, live_descendants};
use crate::sync::Mutex;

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

pub fn adopt_descendants(on_parent_death: Signal) -> io::Result<()> {
    let parent = getppid();
    let is_job = Some(getpgrp()) == parent;
    let starts_group = !is_job && !io::stdin().is_terminal() && File::open("/dev/tty").is_err();
    if starts_group {
        setpgid(None, None)?;
    }
    let mut tracker = Tracker {
        system: System::new()
            .map_err(|error| io::Error::other(format!("cannot list processes: {error}")))?,
        group: (is_job || starts_group).then(getpgrp),
        unrelated: BTreeSet::new(),
        known: Vec::new(),
    };
    tracker.unrelated = tracker.session().iter().map(|it| it.pid).collect();
    TRACKER.get_or_init(|| Mutex::new(tracker));
    let watch = move || {
        let mut was_stopped = false;
        while getppid() == parent {
            // A signal that stops the parent's group does not reach the new one.
            let is_stopped = starts_group && parent.is_some_and(is_stopped);
            for pid in descendants().into_iter().filter(|_| is_stopped || was_stopped) {
                let _ = kill_process(pid, if is_stopped { Signal::STOP } else { Signal::CONT });
            }
            was_stopped = is_stopped;
            thread::sleep(SCAN_INTERVAL);
        }
        let _ = kill_process(getpid(), on_parent_death);
    };
    thread::Builder::new().spawn(watch).map(drop)
}

pub fn descendants() -> Vec<Pid> {
    let tracker = TRACKER.get().expect("`adopt_descendants` is called first");
    let mut tracker = tracker.lock();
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

/// Uses a new listing, because on macOS `sysinfo` reads the state of a process only when it first sees it.
fn is_stopped(pid: Pid) -> bool {
    let pid = sysinfo::Pid::from_u32(pid.as_raw_pid().cast_unsigned());
    System::new().is_ok_and(|mut system| {
        let details = ProcessRefreshKind::nothing().without_tasks();
        system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), false, details);
        system.process(pid).is_some_and(|it| it.status() == ProcessStatus::Stop)
    })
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
