//! The node processes of a cluster. They keep their files in one directory, are measured through `/proc`, and are
//! always killed on drop.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::fs::{major, minor, stat};
use rustix::process::{Pid, Signal, kill_process};
use rustix::time::{ClockId, clock_gettime};

use super::args::System;
use super::error::ClusterError;
use crate::memory;

/// The time that a cluster may take to start on a busy machine.
pub const START_TIMEOUT: Duration = Duration::from_mins(1);

/// The polling interval.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The time that a node may take to exit before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// The number of log lines to include in an error.
const LOG_TAIL_LINES: usize = 15;

/// The unit of block device statistics, regardless of the device's sector size.
const SECTOR_BYTES: u64 = 512;

/// A running node.
pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
    cpu: ThreadTimes,
}

impl Process {
    /// Starts a binary with its output in `<dir>/<name>.log`. The environment is cleared, so that it inherits no
    /// settings.
    pub fn start<A: AsRef<OsStr>>(
        program: &Path,
        name: String,
        dir: &Path,
        arguments: &[A],
    ) -> Result<Process, ClusterError> {
        let log = dir.join(format!("{name}.log"));
        let file = File::create(&log).map_err(ClusterError::io("create a node's log"))?;
        let stderr =
            file.try_clone().map_err(ClusterError::io("duplicate the handle of a node's log"))?;
        let child = Command::new(program)
            .args(arguments)
            .env_clear()
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(file)
            .stderr(stderr)
            .spawn()
            .map_err(ClusterError::io("start a node"))?;
        Ok(Process { name, child, log, cpu: ThreadTimes::default() })
    }

    /// Fails if the process has exited.
    pub fn ensure_running(&mut self) -> Result<(), ClusterError> {
        match self.child.try_wait().map_err(ClusterError::io("check whether a node is running"))? {
            None => Ok(()),
            Some(status) => Err(ClusterError::Exited {
                node: self.name.clone(),
                status: status.to_string(),
                output: self.log_tail(),
            }),
        }
    }

    /// Returns whether the process has exited with status 0. Fails if it has exited otherwise.
    pub fn has_succeeded(&mut self) -> Result<bool, ClusterError> {
        match self.child.try_wait().map_err(ClusterError::io("check whether a tool is running"))? {
            Some(status) if !status.success() => self.ensure_running().map(|()| false),
            status => Ok(status.is_some()),
        }
    }

    /// Returns the tail of its log.
    pub fn log_tail(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }

    /// Sends a signal, for example to stop or resume the process.
    pub fn signal(&self, signal: Signal) -> Result<(), ClusterError> {
        let process = Pid::from_child(&self.child);
        kill_process(process, signal)
            .map_err(|errno| ClusterError::io("signal a node")(errno.into()))
    }

    fn read_proc(&self, file: &str) -> Result<String, ClusterError> {
        let path = format!("/proc/{}/{file}", self.child.id());
        fs::read_to_string(path).map_err(ClusterError::io("read a node's statistics from /proc"))
    }

    /// Returns the CPU time of all its threads.
    pub fn cpu(&self) -> Result<Duration, ClusterError> {
        self.cpu
            .total(self.child.id())
            .map_err(ClusterError::io("read a node's CPU time from /proc"))
    }

    /// Returns the CPU time by thread name, as of the last call of [`Process::cpu`].
    pub fn cpu_by_thread(&self) -> BTreeMap<String, Duration> {
        let mut times = BTreeMap::new();
        for (path, time) in self.cpu.0.borrow().iter() {
            if let Ok(name) = fs::read_to_string(path.with_file_name("comm")) {
                *times.entry(name.trim().to_owned()).or_default() += *time;
            }
        }
        times
    }

    /// Returns the bytes that it has read from files, including cached ones.
    pub fn read_bytes(&self) -> Result<u64, ClusterError> {
        Ok(parse_read_bytes(&self.read_proc("io")?))
    }

    /// Returns its resident set size.
    pub fn resident_bytes(&self) -> Result<u64, ClusterError> {
        Ok(memory::parse(&self.read_proc("status")?, "VmRSS:").unwrap_or(0))
    }

    /// Returns its peak resident set size since [`Process::reset_peak`].
    pub fn peak_bytes(&self) -> Result<u64, ClusterError> {
        Ok(memory::parse(&self.read_proc("status")?, "VmHWM:").unwrap_or(0))
    }

    /// Resets the peak to the current resident set size.
    pub fn reset_peak(&self) -> Result<(), ClusterError> {
        let path = format!("/proc/{}/clear_refs", self.child.id());
        fs::write(path, "5").map_err(ClusterError::io("reset a node's peak memory counter"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Try SIGTERM first: a node that is instrumented for profile-guided optimization (deploy/optimise.sh) writes
        // its profile only on a clean exit.
        let deadline = Instant::now() + STOP_TIMEOUT;
        if self.ensure_running().is_ok() && self.signal(Signal::TERM).is_ok() {
            while self.ensure_running().is_ok() && Instant::now() < deadline {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        // It may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the CPU time of this process, the load generator.
pub fn own_cpu() -> Duration {
    // CPU time is never negative.
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// Returns the bytes that this process, and its children that have ended, have read from files.
pub fn own_read_bytes() -> Result<u64, ClusterError> {
    let text = fs::read_to_string("/proc/self/io");
    Ok(parse_read_bytes(&text.map_err(ClusterError::io("read /proc/self/io"))?))
}

fn parse_read_bytes(io: &str) -> u64 {
    io.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse().ok()).unwrap_or(0)
}

/// The CPU time of every observed thread of a process, including threads that have exited.
///
/// `/proc/<pid>/stat` has the total, but in 10 ms ticks, which is too coarse for a short round.
#[derive(Default)]
struct ThreadTimes(RefCell<BTreeMap<PathBuf, Duration>>);

impl ThreadTimes {
    fn total(&self, pid: u32) -> io::Result<Duration> {
        let mut times = self.0.borrow_mut();
        for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
            let path = thread?.path().join("schedstat");
            // A thread may exit after it was listed.
            let text = fs::read_to_string(&path).unwrap_or_default();
            if let Some(Ok(ns)) = text.split(' ').next().map(str::parse) {
                times.insert(path, Duration::from_nanos(ns));
            }
        }
        match times.is_empty() {
            true => Err(io::Error::other(
                "schedstat is missing; the kernel must be built with CONFIG_SCHED_INFO",
            )),
            false => Ok(times.values().sum()),
        }
    }
}

/// Returns the mean resident set size of the nodes.
pub fn mean_resident_bytes(processes: &[Process]) -> Result<u64, ClusterError> {
    let mut total = 0;
    for process in processes {
        total += process.resident_bytes()?;
    }
    Ok(total / processes.len().max(1) as u64)
}

/// Returns the bytes written since boot to the block device with the nodes' files, or `None` if there is no such
/// device. The per-process counter in `/proc` is not used, because it counts large page cache folios in full although
/// only their changed blocks are written.
pub fn disk_written_bytes(processes: &[Process]) -> Option<u64> {
    Some(DiskStatistics::of(&processes.first()?.log)?.written_bytes)
}

/// The counters of a block device since boot.
pub struct DiskStatistics {
    /// The reads and writes that it has completed.
    pub requests: u64,
    pub written_bytes: u64,
}

impl DiskStatistics {
    /// Returns those of the device that holds `path`, if there is one.
    pub fn of(path: &Path) -> Option<DiskStatistics> {
        let device = stat(path).ok()?.st_dev;
        let stat = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
        let text = fs::read_to_string(stat).ok()?;
        let field = |number| text.split_whitespace().nth(number)?.parse::<u64>().ok();
        let (reads, writes, written_sectors) = (field(0)?, field(4)?, field(6)?);
        Some(DiskStatistics {
            requests: reads + writes,
            written_bytes: written_sectors * SECTOR_BYTES,
        })
    }
}

/// Returns the total CPU time of the processes.
pub fn total_cpu(processes: &[Process]) -> Result<Duration, ClusterError> {
    processes.iter().map(Process::cpu).sum()
}

/// Returns distinct free ports.
pub fn free_ports(count: usize) -> Result<Vec<u16>, ClusterError> {
    let ports: Result<Vec<u16>, _> = (0..count).map(|_| conure_harness::free_port()).collect();
    ports.map_err(ClusterError::io("find free ports"))
}

/// Polls `probe` until it succeeds. Fails if a process exits or `START_TIMEOUT` elapses.
pub async fn wait_ready(
    system: System,
    processes: &mut [Process],
    mut probe: impl AsyncFnMut() -> Result<(), String>,
) -> Result<(), ClusterError> {
    let started = tokio::time::Instant::now();
    loop {
        let Err(reason) = probe().await else { return Ok(()) };
        processes.iter_mut().try_for_each(Process::ensure_running)?;
        if started.elapsed() > START_TIMEOUT {
            let log_tail = processes.first().map_or(String::new(), Process::log_tail);
            return Err(ClusterError::NotReady { system, waited: START_TIMEOUT, reason, log_tail });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn cpu_time_includes_exited_threads() {
        let (times, pid) = (ThreadTimes::default(), std::process::id());
        let duration = Duration::from_millis(50);
        let worker = std::thread::spawn(move || {
            let used = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime));
            while used().expect("CPU time should not be negative") < duration {}
            (times.total(pid).expect("/proc should be readable"), times)
        });
        let (during, times) = worker.join().expect("the task should not panic");
        assert!(during >= duration, "{during:?}");
        assert!(times.total(pid).expect("/proc should be readable") >= during);
    }

    #[test]
    fn work_shorter_than_a_tick_is_counted() {
        let before = own_cpu();
        let sum: u64 = std::hint::black_box(0..1_000).sum();
        assert!(own_cpu() > before, "{sum}");
    }
}
