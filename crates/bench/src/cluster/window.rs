//! What of a round is measured: the operations between two moments, and what the nodes used for them.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::args::System;
use super::error::ClusterError;
use super::process::{Process, disk_written_bytes, mean_resident_bytes, own_cpu, total_cpu};

/// The longest latency that is told from longer ones.
const LONGEST_US: u64 = 60_000_000;

/// How long the last answers of a round may take to come.
pub const LAST_ANSWERS: Duration = Duration::from_secs(60);

/// What a round showed.
#[derive(Clone, Copy, Default)]
pub struct Figures {
    pub ops_per_s: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    /// Of all nodes and of the clients, for an operation; `None` for nodes that were not started here.
    pub cpu_us_per_op: Option<f64>,
    pub client_cpu_us_per_op: f64,
    /// Of the average node.
    pub rss_bytes: Option<f64>,
    /// Of pages that were listed beside the operations.
    pub page_p50_us: Option<f64>,
    /// What the disk took of a node for each byte of keys and values that was put.
    pub written_per_byte: Option<f64>,
}

/// See the module.
pub struct Window {
    /// Operations that were begun before are not counted.
    counts_from: Instant,
    ends: Option<Instant>,
    /// Operations that may still be begun.
    left: Cell<u64>,
    latencies: RefCell<Histogram<u64>>,
}

/// An empty one.
pub fn histogram() -> Result<Histogram<u64>, ClusterError> {
    let made = Histogram::new_with_bounds(1, LONGEST_US, 3);
    made.map_err(std::io::Error::other).map_err(ClusterError::io("make a histogram"))
}

impl Window {
    /// So many seconds, after some that do not count.
    pub fn of_time(warmup_s: u32, seconds: u32) -> Result<Window, ClusterError> {
        let counts_from = Instant::now() + Duration::from_secs(warmup_s.into());
        let ends = Some(counts_from + Duration::from_secs(seconds.into()));
        let latencies = RefCell::new(histogram()?);
        Ok(Window { counts_from, ends, left: Cell::new(u64::MAX), latencies })
    }

    /// So many operations, however long they take.
    pub fn of_operations(count: u64) -> Result<Window, ClusterError> {
        let (counts_from, latencies) = (Instant::now(), RefCell::new(histogram()?));
        Ok(Window { counts_from, ends: None, left: Cell::new(count), latencies })
    }

    /// When an operation begins; `None` when there is to be none any more.
    pub fn begin(&self) -> Option<Instant> {
        let (begun, left) = (Instant::now(), self.left.get());
        if left == 0 || self.ends.is_some_and(|end| begun >= end) {
            return None;
        }
        self.left.set(left - 1);
        Some(begun)
    }

    /// Whether what begins now counts.
    pub fn has(&self, begun: Instant) -> bool {
        begun >= self.counts_from && self.ends.is_none_or(|end| begun < end)
    }

    /// Counts an operation that is done.
    pub fn end(&self, begun: Instant) {
        let now = Instant::now();
        if self.has(begun) && self.has(now) {
            let took = (now - begun).as_micros() as u64;
            self.latencies.borrow_mut().saturating_record(took.max(1));
        }
    }

    /// Lets the clients work until all of them have ended. An operation puts `bytes_per_op` of keys and values.
    pub async fn measure(
        &self,
        mut tasks: JoinSet<Result<(), ClusterError>>,
        system: System,
        processes: &[Process],
        bytes_per_op: u64,
    ) -> Result<Figures, ClusterError> {
        let mut ended = pin_until(&mut tasks, self.counts_from).await?;
        let (cpu, written) = (total_cpu(processes)?, disk_written_bytes(processes));
        let (begun, own) = (Instant::now(), own_cpu());
        if !ended {
            let ends = self.ends.unwrap_or(begun + Duration::from_secs(86_400));
            ended = pin_until(&mut tasks, ends).await?;
        }
        let (took, own, cpu) = (begun.elapsed(), own_cpu() - own, total_cpu(processes)? - cpu);
        let ops = self.latencies.borrow().len();
        let rss = mean_resident_bytes(processes)?;
        let written = disk_written_bytes(processes).zip(written).map(|(now, then)| now - then);
        let node_bytes = ops * bytes_per_op * processes.len() as u64;
        if !ended && !pin_until(&mut tasks, Instant::now() + LAST_ANSWERS).await? {
            return Err(ClusterError::Stuck { system, limit: LAST_ANSWERS });
        }
        let latencies = self.latencies.borrow();
        let per_op = |time: Duration| time.as_secs_f64() * 1e6 / ops.max(1) as f64;
        let measured = !processes.is_empty();
        Ok(Figures {
            ops_per_s: ops as f64 / took.as_secs_f64(),
            p50_us: latencies.value_at_quantile(0.5) as f64,
            p99_us: latencies.value_at_quantile(0.99) as f64,
            cpu_us_per_op: measured.then(|| per_op(cpu)),
            client_cpu_us_per_op: per_op(own),
            rss_bytes: measured.then_some(rss as f64),
            page_p50_us: None,
            written_per_byte: written
                .filter(|_| node_bytes > 0)
                .map(|it| it as f64 / node_bytes as f64),
        })
    }
}

/// Lets the clients work until `until`. True when all of them have ended before; the first error ends all.
pub async fn pin_until(
    tasks: &mut JoinSet<Result<(), ClusterError>>,
    until: Instant,
) -> Result<bool, ClusterError> {
    loop {
        match tokio::time::timeout_at(until, tasks.join_next()).await {
            Err(_) => return Ok(false),
            Ok(None) => return Ok(true),
            Ok(Some(Ok(done))) => done?,
            Ok(Some(Err(panicked))) => std::panic::resume_unwind(panicked.into_panic()),
        }
    }
}
