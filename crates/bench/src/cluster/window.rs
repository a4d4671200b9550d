//! The measurement window of a round: the operations between two instants, and the resources that the nodes used for
//! them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::args::System;
use super::error::ClusterError;
use super::process::{Process, disk_written_bytes, mean_resident_bytes, own_cpu, total_cpu};

/// The upper bound of the latency histogram. Higher latencies are clamped.
const MAX_LATENCY_US: u64 = 60_000_000;

/// The timeout for outstanding responses at the end of a round.
pub const DRAIN_TIMEOUT: Duration = Duration::from_mins(1);

/// The results of a round.
#[derive(Clone, Default)]
pub struct Measurement {
    pub ops_per_s: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    /// The CPU time of all nodes per operation; `None` if this run did not start the nodes.
    pub cpu_us_per_op: Option<f64>,
    pub client_cpu_us_per_op: f64,
    /// The mean resident set size of a node.
    pub rss_bytes: Option<f64>,
    /// The median latency of the list requests that ran concurrently with the operations.
    pub page_p50_us: Option<f64>,
    /// The write amplification: bytes written to disk per node for each byte of keys and values put.
    pub written_per_byte: Option<f64>,
    /// The median latencies of the probes that ran beside the operations.
    pub cached_get_p50_us: Option<f64>,
    pub livez_p50_us: Option<f64>,
    /// The leader's CPU time per operation, by thread name.
    pub leader_us_per_op: BTreeMap<String, f64>,
}

/// The bounds of a measurement, and the latencies recorded within them.
pub struct Window {
    /// The end of the warm-up. Operations that started earlier are not counted.
    starts_at: Instant,
    ends_at: Option<Instant>,
    /// The number of operations that may still start.
    remaining: Cell<u64>,
    latencies: RefCell<Histogram<u64>>,
    /// In an open loop, the next arrival and the time between arrivals.
    schedule: Option<(Cell<Instant>, Duration)>,
}

/// Creates an empty latency histogram.
pub fn histogram() -> Result<Histogram<u64>, ClusterError> {
    let histogram = Histogram::new_with_bounds(1, MAX_LATENCY_US, 3);
    histogram.map_err(std::io::Error::other).map_err(ClusterError::io("create a histogram"))
}

impl Window {
    /// Creates a window of `seconds` that follows a warm-up.
    pub fn for_duration(warmup_s: u32, seconds: u32) -> Result<Window, ClusterError> {
        let starts_at = Instant::now() + Duration::from_secs(warmup_s.into());
        let ends_at = Some(starts_at + Duration::from_secs(seconds.into()));
        let latencies = RefCell::new(histogram()?);
        Ok(Window { starts_at, ends_at, remaining: Cell::new(u64::MAX), latencies, schedule: None })
    }

    /// Creates a window of `count` operations, with no time limit.
    pub fn for_operations(count: u64) -> Result<Window, ClusterError> {
        let (starts_at, latencies) = (Instant::now(), RefCell::new(histogram()?));
        Ok(Window {
            starts_at,
            ends_at: None,
            remaining: Cell::new(count),
            latencies,
            schedule: None,
        })
    }

    /// Makes operations arrive at this rate per second, if one is given.
    pub fn with_rate(self, rate: Option<f64>) -> Window {
        let schedule = |rate: f64| (Cell::new(Instant::now()), Duration::from_secs_f64(1.0 / rate));
        Window { schedule: rate.map(schedule), ..self }
    }

    pub fn is_open_loop(&self) -> bool {
        self.schedule.is_some()
    }

    /// Starts an operation and returns its start time, or `None` if the window has closed. In an open loop this is the
    /// intended time, so the wait for an idle client counts as latency.
    pub fn begin(&self) -> Option<Instant> {
        let started = match &self.schedule {
            Some((next, interval)) => next.replace(next.get() + *interval),
            None => Instant::now(),
        };
        let remaining = self.remaining.get();
        if remaining == 0 || self.ends_at.is_some_and(|end| started >= end) {
            return None;
        }
        self.remaining.set(remaining - 1);
        Some(started)
    }

    /// Works like [`Window::begin`], and waits for the intended time.
    pub async fn next_arrival(&self) -> Option<Instant> {
        let started = self.begin()?;
        if self.is_open_loop() && started > Instant::now() {
            tokio::time::sleep_until(started).await;
        }
        Some(started)
    }

    /// Returns whether `started` is within the window.
    pub fn contains(&self, started: Instant) -> bool {
        started >= self.starts_at && self.ends_at.is_none_or(|end| started < end)
    }

    /// Records a completed operation, if it started and finished within the window. An open loop also counts
    /// those that finish later, since they are the slowest.
    pub fn end(&self, started: Instant) {
        let now = Instant::now();
        if self.contains(started) && (self.is_open_loop() || self.contains(now)) {
            let elapsed = (now - started).as_micros() as u64;
            self.latencies.borrow_mut().saturating_record(elapsed.max(1));
        }
    }

    /// Runs the clients to completion and returns the results. Each operation puts `bytes_per_op` of keys and values.
    pub async fn measure(
        &self,
        mut tasks: JoinSet<Result<(), ClusterError>>,
        system: System,
        processes: &[Process],
        bytes_per_op: u64,
    ) -> Result<Measurement, ClusterError> {
        let mut finished = join_until(&mut tasks, self.starts_at).await?;
        let (cpu, written) = (total_cpu(processes)?, disk_written_bytes(processes));
        let leader_threads = || processes.first().map(Process::cpu_by_thread).unwrap_or_default();
        let threads_before = leader_threads();
        let (started, client_cpu) = (Instant::now(), own_cpu());
        if !finished {
            let ends_at = self.ends_at.unwrap_or(started + Duration::from_hours(24));
            let backlog = if self.is_open_loop() { DRAIN_TIMEOUT } else { Duration::ZERO };
            finished = join_until(&mut tasks, ends_at + backlog).await?;
        }
        let (elapsed, client_cpu, cpu) =
            (started.elapsed(), own_cpu() - client_cpu, total_cpu(processes)? - cpu);
        let threads = leader_threads();
        let ops = self.latencies.borrow().len();
        let rss = mean_resident_bytes(processes)?;
        let written = disk_written_bytes(processes).zip(written).map(|(now, then)| now - then);
        let node_bytes = ops * bytes_per_op * processes.len() as u64;
        if !finished && !join_until(&mut tasks, Instant::now() + DRAIN_TIMEOUT).await? {
            return Err(ClusterError::Unresponsive { system, timeout: DRAIN_TIMEOUT });
        }
        let latencies = self.latencies.borrow();
        let per_op = |time: Duration| time.as_secs_f64() * 1e6 / ops.max(1) as f64;
        let has_processes = !processes.is_empty();
        Ok(Measurement {
            ops_per_s: ops as f64 / elapsed.as_secs_f64(),
            p50_us: latencies.value_at_quantile(0.5) as f64,
            p99_us: latencies.value_at_quantile(0.99) as f64,
            cpu_us_per_op: has_processes.then(|| per_op(cpu)),
            client_cpu_us_per_op: per_op(client_cpu),
            rss_bytes: has_processes.then_some(rss as f64),
            written_per_byte: written
                .filter(|_| node_bytes > 0)
                .map(|it| it as f64 / node_bytes as f64),
            leader_us_per_op: (threads.into_iter())
                .map(|(name, time)| {
                    let before = threads_before.get(&name).copied().unwrap_or_default();
                    (name, per_op(time.saturating_sub(before)))
                })
                .collect(),
            ..Measurement::default()
        })
    }
}

/// Runs the clients until `deadline`. Returns true if all finished earlier, and returns the first error immediately.
pub async fn join_until(
    tasks: &mut JoinSet<Result<(), ClusterError>>,
    deadline: Instant,
) -> Result<bool, ClusterError> {
    loop {
        match tokio::time::timeout_at(deadline, tasks.join_next()).await {
            Err(_) => return Ok(false),
            Ok(None) => return Ok(true),
            Ok(Some(Ok(result))) => result?,
            Ok(Some(Err(join_error))) => std::panic::resume_unwind(join_error.into_panic()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_loop_keeps_its_schedule_and_counts_the_wait_of_late_requests() {
        let window = Window::for_duration(0, 1).unwrap().with_rate(Some(100.0));
        let arrivals: Vec<Instant> = std::iter::from_fn(|| window.begin()).collect();
        assert!(arrivals.len() <= 100 && arrivals.len() > 1);
        assert!(arrivals.windows(2).all(|pair| pair[1] - pair[0] == Duration::from_millis(10)));
        std::thread::sleep(Duration::from_secs(1));
        window.end(arrivals[0]);
        assert!(window.latencies.borrow().max() >= 999_000, "it ended after the window");
    }
}
