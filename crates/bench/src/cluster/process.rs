//! The processes of a cluster: started with their files in one directory, measured through `/proc`, and killed
//! when they are dropped, whatever the reason.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::fs::{major, minor};
use rustix::process::{Pid, Signal, kill_process};
use rustix::time::{ClockId, clock_gettime};

use super::args::System;
use super::error::ClusterError;
use crate::memory;

/// How long a cluster may take to start, on a busy machine.
pub const START_LIMIT: Duration = Duration::from_secs(60);

/// Pause between two looks at whether it has.
pub const LOOK_EVERY: Duration = Duration::from_millis(50);

/// How long a node may take to end before it is killed.
const STOP_LIMIT: Duration = Duration::from_secs(3);

/// Lines of a node's log that an error shows.
const LOG_TAIL_LINES: usize = 15;

/// What the statistics of block devices count in, whatever the device's own sectors are.
const SECTOR_BYTES: u64 = 512;

/// A running node.
pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
    cpu: ThreadTimes,
}

impl Process {
    /// Starts a program; its words go to `<dir>/<name>.log`. An environment of its own keeps settings out.
    pub fn start<A: AsRef<OsStr>>(
        program: &Path,
        name: String,
        dir: &Path,
        arguments: &[A],
    ) -> Result<Process, ClusterError> {
        let log = dir.join(format!("{name}.log"));
        let file = File::create(&log).map_err(ClusterError::io("create a node's log"))?;
        let other = file.try_clone().map_err(ClusterError::io("open a node's log twice"))?;
        let child = Command::new(program)
            .args(arguments)
            .env_clear()
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(file)
            .stderr(other)
            .spawn()
            .map_err(ClusterError::io("start a node"))?;
        Ok(Process { name, child, log, cpu: ThreadTimes::default() })
    }

    /// An error when the process runs no more.
    pub fn check(&mut self) -> Result<(), ClusterError> {
        match self.child.try_wait().map_err(ClusterError::io("look after a node"))? {
            None => Ok(()),
            Some(status) => Err(ClusterError::Ended {
                node: self.name.clone(),
                status: status.to_string(),
                said: self.last_words(),
            }),
        }
    }

    /// The end of what it said.
    pub fn last_words(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }

    /// Stops it, or has it go on.
    pub fn signal(&self, signal: Signal) -> Result<(), ClusterError> {
        let process = Pid::from_child(&self.child);
        kill_process(process, signal)
            .map_err(|errno| ClusterError::io("signal a node")(errno.into()))
    }

    fn proc(&self, file: &str) -> Result<String, ClusterError> {
        let path = format!("/proc/{}/{file}", self.child.id());
        fs::read_to_string(path).map_err(ClusterError::io("read what /proc says of a node"))
    }

    /// Processor time that all its threads have used.
    pub fn cpu(&self) -> Result<Duration, ClusterError> {
        self.cpu.total(self.child.id()).map_err(ClusterError::io("read what /proc says of a node"))
    }

    /// Its memory that is in RAM.
    pub fn resident_bytes(&self) -> Result<u64, ClusterError> {
        Ok(memory::parse(&self.proc("status")?, "VmRSS:").unwrap_or(0))
    }

    /// The most that was in RAM since [`Process::forget_peak`].
    pub fn peak_bytes(&self) -> Result<u64, ClusterError> {
        Ok(memory::parse(&self.proc("status")?, "VmHWM:").unwrap_or(0))
    }

    /// Lets the peak begin anew at what is in RAM now.
    pub fn forget_peak(&self) -> Result<(), ClusterError> {
        let path = format!("/proc/{}/clear_refs", self.child.id());
        fs::write(path, "5").map_err(ClusterError::io("let a node's peak of memory begin anew"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // A node that counts for deploy/optimise.sh writes its counts only when it ends in order.
        let deadline = Instant::now() + STOP_LIMIT;
        if self.check().is_ok() && self.signal(Signal::TERM).is_ok() {
            while self.check().is_ok() && Instant::now() < deadline {
                std::thread::sleep(LOOK_EVERY);
            }
        }
        // It may have ended by now.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Processor time of this process, the load generator's.
pub fn own_cpu() -> Duration {
    // Time that a process has used is never negative.
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// The processor time of each thread that a process was seen with, those that have ended too.
///
/// `/proc/<pid>/stat` has the sum, but in ticks of 10 ms: a short round has a handful of them.
#[derive(Default)]
struct ThreadTimes(RefCell<BTreeMap<PathBuf, Duration>>);

impl ThreadTimes {
    fn total(&self, pid: u32) -> io::Result<Duration> {
        let mut times = self.0.borrow_mut();
        for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
            let path = thread?.path().join("schedstat");
            // A thread may end after it was listed.
            let told = fs::read_to_string(&path).unwrap_or_default();
            if let Some(Ok(ns)) = told.split(' ').next().map(str::parse) {
                times.insert(path, Duration::from_nanos(ns));
            }
        }
        match times.is_empty() {
            true => {
                Err(io::Error::other("this kernel has no schedstat: it needs CONFIG_SCHED_INFO"))
            }
            false => Ok(times.values().sum()),
        }
    }
}

/// Memory in RAM of the average node.
pub fn mean_resident_bytes(processes: &[Process]) -> Result<u64, ClusterError> {
    let mut total = 0;
    for process in processes {
        total += process.resident_bytes()?;
    }
    Ok(total / processes.len().max(1) as u64)
}

/// Bytes that the disk with the nodes' files has taken since the machine started. What `/proc` says of a process counts large
/// folios whole, of which only the changed blocks are written. `None` where there is no disk.
pub fn disk_written_bytes(processes: &[Process]) -> Option<u64> {
    let device = fs::metadata(&processes.first()?.log).ok()?.dev();
    let stat = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    let told = fs::read_to_string(stat).ok()?;
    let sectors: u64 = told.split_whitespace().nth(6)?.parse().ok()?;
    Some(sectors * SECTOR_BYTES)
}

/// Processor time of all of them.
pub fn total_cpu(processes: &[Process]) -> Result<Duration, ClusterError> {
    processes.iter().map(Process::cpu).sum()
}

/// Ports that were free a moment ago. All are held until all are known, so that none comes twice.
pub fn free_ports(count: usize) -> Result<Vec<u16>, ClusterError> {
    let bind = || TcpListener::bind("127.0.0.1:0");
    let held: Result<Vec<TcpListener>, _> = (0..count).map(|_| bind()).collect();
    let held = held.map_err(ClusterError::io("find free ports"))?;
    let ports: Result<Vec<u16>, _> =
        held.iter().map(|listener| listener.local_addr().map(|address| address.port())).collect();
    ports.map_err(ClusterError::io("find free ports"))
}

/// Looks again and again until `look` says that all is well, or a process ends, or it takes too long.
pub async fn wait_ready(
    system: System,
    processes: &mut [Process],
    mut look: impl AsyncFnMut() -> Result<(), String>,
) -> Result<(), ClusterError> {
    let begun = tokio::time::Instant::now();
    loop {
        let Err(what) = look().await else { return Ok(()) };
        processes.iter_mut().try_for_each(Process::check)?;
        if begun.elapsed() > START_LIMIT {
            let said = processes.first().map_or(String::new(), Process::last_words);
            return Err(ClusterError::NotReady { system, waited: START_LIMIT, what, said });
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_counts_after_its_end() {
        let (times, pid) = (ThreadTimes::default(), std::process::id());
        let work = Duration::from_millis(50);
        let seen = std::thread::spawn(move || {
            let used = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime));
            while used().expect("it is not negative") < work {}
            (times.total(pid).expect("/proc is there"), times)
        });
        let (during, times) = seen.join().expect("no panic");
        assert!(during >= work, "{during:?}");
        assert!(times.total(pid).expect("/proc is there") >= during);
    }

    #[test]
    fn work_shorter_than_a_tick_is_counted() {
        let before = own_cpu();
        let sum: u64 = std::hint::black_box(0..1_000).sum();
        assert!(own_cpu() > before, "{sum}");
    }
}
