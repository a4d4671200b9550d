//! A pool of worker processes that run seeds.
//!
//! Each of n workers runs every nth seed, each in a new process. The epochs of the page cache are shared by a whole
//! process, so an earlier seed would change which reads reach the disk. If a process dies without a report or hangs, its
//! seed is reported as failed.

use std::io::{self, BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use conure_simulation::report::SeedReport;

use crate::worker::Scenario;

/// The timeout of one seed. A seed takes about a second, or several seconds in a debug build on a busy machine.
const SEED_TIMEOUT: Duration = Duration::from_mins(5);

/// The seeds to run, and their options.
#[derive(Clone)]
pub struct PoolOptions {
    pub from: u64,
    pub end: u64,
    pub jobs: u64,
    /// A bug to plant.
    pub plant: Option<String>,
    pub scenario: Scenario,
}

/// The worker processes, and the channel of their reports.
pub struct Pool {
    options: PoolOptions,
    workers: Vec<Worker>,
    sender: Sender<WorkerEvent>,
    events: Receiver<WorkerEvent>,
}

struct Worker {
    child: Child,
    /// The seed currently running.
    seed: u64,
    seed_started_at: Instant,
    is_done: bool,
}

enum WorkerEvent {
    Report { worker: usize, report: Box<SeedReport> },
    Exited { worker: usize, pid: u32 },
}

impl Pool {
    pub fn start(options: PoolOptions) -> io::Result<Pool> {
        let (sender, events) = channel();
        let mut pool = Pool { options, workers: Vec::new(), sender, events };
        for worker in 0..pool.options.jobs.min(pool.options.end - pool.options.from) {
            let seed = pool.options.from + worker;
            let child = pool.spawn(worker as usize, seed)?;
            pool.workers.push(Worker {
                child,
                seed,
                seed_started_at: Instant::now(),
                is_done: false,
            });
        }
        Ok(pool)
    }

    fn spawn(&self, worker: usize, seed: u64) -> io::Result<Child> {
        let PoolOptions { plant, scenario, .. } = &self.options;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["worker", &format!("--seed={seed}")]);
        match scenario {
            Scenario::Cluster(selection) => command.args(selection.arguments()),
            Scenario::Replicas => command.arg("--replicas"),
        };
        command.args(plant.iter().map(|name| format!("--plant={name}")));
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let (pid, out) = (child.id(), child.stdout.take().expect("stdout is piped"));
        let sender = self.sender.clone();
        thread::spawn(move || {
            for line in BufReader::new(out).lines().map_while(Result::ok) {
                let Ok(report) = serde_json::from_str(&line) else { continue };
                let _ = sender.send(WorkerEvent::Report { worker, report: Box::new(report) });
            }
            let _ = sender.send(WorkerEvent::Exited { worker, pid });
        });
        Ok(child)
    }

    /// Returns the report of the next seed to finish, in any order. Returns `None` after the last seed, and `TimedOut`
    /// if none finishes before `deadline`.
    pub fn next(&mut self, deadline: Instant) -> io::Result<Option<Result<SeedReport, TimedOut>>> {
        loop {
            if self.workers.iter().all(|worker| worker.is_done) {
                return Ok(None);
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            match self.events.recv_timeout(remaining.min(Duration::from_secs(1))) {
                Ok(WorkerEvent::Report { worker, report }) => {
                    let jobs = self.options.jobs;
                    let worker = &mut self.workers[worker];
                    // Ignore a report sent just before the worker was killed for hanging.
                    if report.seed != worker.seed {
                        continue;
                    }
                    worker.seed += jobs;
                    worker.seed_started_at = Instant::now();
                    return Ok(Some(Ok(*report)));
                }
                Ok(WorkerEvent::Exited { worker, pid }) => {
                    if let Some(report) = self.handle_exit(worker, pid)? {
                        return Ok(Some(Ok(report)));
                    }
                }
                Err(RecvTimeoutError::Timeout) => {
                    self.kill_hung_workers();
                    if Instant::now() >= deadline {
                        return Ok(Some(Err(TimedOut)));
                    }
                }
                Err(RecvTimeoutError::Disconnected) => unreachable!("the pool holds a sender"),
            }
        }
    }

    /// Handles the exit of a worker, which has finished, reported a panic or died without a report.
    fn handle_exit(&mut self, index: usize, pid: u32) -> io::Result<Option<SeedReport>> {
        let PoolOptions { end, jobs, .. } = self.options;
        let worker = &mut self.workers[index];
        if worker.child.id() != pid {
            return Ok(None);
        }
        let status = worker.child.wait()?;
        let mut report = None;
        // Exit code 101 means a panic, which was already reported and counted.
        if !matches!(status.code(), Some(0 | 101)) && worker.seed < end {
            let reason = format!("worker process exited unexpectedly: {status}");
            report = Some(SeedReport::aborted(worker.seed, reason));
            worker.seed += jobs;
        }
        let seed = worker.seed;
        if seed >= end {
            worker.is_done = true;
        } else {
            let child = self.spawn(index, seed)?;
            let worker = &mut self.workers[index];
            (worker.child, worker.seed_started_at) = (child, Instant::now());
        }
        Ok(report)
    }

    fn kill_hung_workers(&mut self) {
        for worker in self.workers.iter_mut().filter(|worker| !worker.is_done) {
            if worker.seed_started_at.elapsed() > SEED_TIMEOUT {
                eprintln!("seed {} timed out; killing its worker", worker.seed);
                let _ = worker.child.kill();
            }
        }
    }
}

/// No seed finished before the deadline.
pub struct TimedOut;

impl Drop for Pool {
    fn drop(&mut self) {
        for worker in &mut self.workers {
            let _ = worker.child.kill();
            let _ = worker.child.wait();
        }
    }
}
