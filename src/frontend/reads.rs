//! Reads of a pinned view that never make a worker wait for the disk.
//!
//! A worker serves many connections, so one slow page would delay them all. A read is therefore first tried on the
//! worker, from memory only. If it needs the disk, it is repeated on a pool of threads, which also lets the disk work on
//! many reads at once. The pool has no queue of its own: requests wait for a free thread while they hold their
//! admission permit, which bounds their number.
//!
//! Scans and measurements let other tasks run between their batches, and long ones take turns (`turns`).

mod cursor;
mod turns;

use std::panic::resume_unwind;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::cursor::{BATCH_BYTES, BATCH_KEYS, Cursor, LONG_BATCH_BYTES, Row};
pub(super) use self::turns::{LongScans, Scan};
use super::options::Options;
use super::trace;
use crate::memory::MemoryPlan;
use crate::types::{Key, Record};
use conure_node::actors::messages::{
    Measurement, RequestError, Usage, View, without_blocking, without_large_values,
};

/// The maximum number of threads that wait for the disk: a common depth of a device's queue.
const POOL_THREADS: usize = 32;

/// The threads of the process for blocking reads. They start on demand, and exit after a few idle seconds.
static POOL: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = Builder::new_current_thread();
    let pool = builder.max_blocking_threads(POOL_THREADS).thread_name("disk-read").build();
    pool.expect("a runtime without drivers needs no resources")
});

static FREE_THREADS: Semaphore = Semaphore::const_new(POOL_THREADS);

/// A simulated disk: returns the time that the next read waits, if any.
pub(crate) type ReadDelay = Arc<dyn Fn() -> Option<Duration> + Send + Sync>;

/// The executor of a front end's reads.
#[derive(Clone)]
pub(crate) struct Reads {
    /// The time limit of one wait for the disk.
    timeout: Duration,
    /// Set in a simulation, which has no threads.
    simulated: Option<ReadDelay>,
    long_scans: Arc<LongScans>,
    /// The reads on the pool that may load large values. No other budget counts those until the request has them.
    large_reads: Arc<Semaphore>,
    /// Set if this executor belongs to one request.
    scan: Option<Arc<Scan>>,
}

impl Reads {
    pub(crate) fn new(options: &Options, memory: &MemoryPlan, long_scans: Arc<LongScans>) -> Reads {
        let large_reads = memory.large_reads(options.limits.max_value_bytes).min(POOL_THREADS);
        Reads {
            timeout: options.timeouts.request,
            simulated: options.read_delay.clone(),
            long_scans,
            large_reads: Arc::new(Semaphore::new(large_reads)),
            scan: None,
        }
    }

    /// Returns an executor with the default options, and this timeout and disk.
    #[cfg(test)]
    pub(crate) fn for_test(timeout: Duration, simulated: Option<ReadDelay>) -> Reads {
        let reads = Reads::new(&Options::default(), &MemoryPlan::assumed(), Arc::default());
        Reads { timeout, simulated, ..reads }
    }

    /// Returns an executor whose scans count for the current request, also after its handler has returned.
    pub(crate) fn for_current_request(&self) -> Reads {
        Reads { scan: Some(self.current_scan()), ..self.clone() }
    }

    /// Records the time at which the scans of the current request fail.
    pub(crate) fn set_deadline(&self, deadline: Instant) {
        self.current_scan().set_deadline(deadline);
    }

    /// Lets other tasks run after a batch of point reads, as a scan does.
    pub(crate) async fn pause_after_batch(&self) {
        let scan = self.current_scan();
        scan.add_keys(BATCH_KEYS);
        drop(scan.pause_if_due().await);
    }

    fn current_scan(&self) -> Arc<Scan> {
        let new = || Arc::new(Scan::new(self.long_scans.clone(), trace::client()));
        self.scan.clone().unwrap_or_else(|| trace::scan_or_insert(new))
    }

    /// Returns the record of `key`.
    pub(crate) async fn get(
        &self,
        view: &Arc<dyn View>,
        key: &Key,
    ) -> Result<Option<Record>, RequestError> {
        self.run(view, key, |view, key| view.get(key)).await
    }

    /// Advances a measurement. If there is no result yet, the caller should call again.
    pub(crate) async fn measure(
        &self,
        view: &Arc<dyn View>,
        measurement: &mut Measurement,
    ) -> Result<Option<Usage>, RequestError> {
        if measurement.range().is_empty() {
            return Ok(Some(Usage::default()));
        }
        let scan = self.current_scan();
        let _turn = scan.pause_if_due().await;
        let (usage, advanced) = self
            .run(view, measurement, |view, measurement| {
                let mut advanced = measurement.clone();
                Ok((view.measure(&mut advanced)?, advanced))
            })
            .await?;
        scan.add_keys(if usage.is_some() { 1 } else { BATCH_KEYS });
        *measurement = advanced;
        Ok(usage)
    }

    /// Returns `read(view, input)`. `read` may be called again, so it must have no side effects.
    ///
    /// # Errors
    /// Fails as `read` does, or with `TimedOut` if the disk does not respond.
    pub(crate) async fn run<I: Clone + Send + Sync + 'static, T: Send + 'static>(
        &self,
        view: &Arc<dyn View>,
        input: &I,
        read: fn(&dyn View, &I) -> Result<T, RequestError>,
    ) -> Result<T, RequestError> {
        if self.simulated.is_none()
            && let Some(result) = without_blocking(|| read(&**view, input))
        {
            return result;
        }
        // Boxed, so that the future of a cached read stays small.
        let finished = Box::pin(timeout(self.timeout, self.run_blocking(view, input, read)));
        finished.await.unwrap_or_else(|_| {
            Err(RequestError::TimedOut { waiting_for: "a read from this node's disk".into() })
        })
    }

    /// Runs a read on the pool. If it meets a large value, it is repeated when that may be loaded.
    async fn run_blocking<I: Clone + Send + Sync + 'static, T: Send + 'static>(
        &self,
        view: &Arc<dyn View>,
        input: &I,
        read: fn(&dyn View, &I) -> T,
    ) -> T {
        // A job owns a pin. If the request is dropped meanwhile, the pages must still not be reused.
        let new_job = || {
            let (view, input) = (view.clone(), input.clone());
            move || read(&*view, &input)
        };
        let job = new_job();
        if let Some(result) = self.block(move || without_large_values(job)).await {
            return result;
        }
        let (job, turn) = (new_job(), self.large_reads.clone().acquire_owned().await);
        self.block(move || (job(), turn)).await.0
    }

    /// Runs a job that may wait for the disk.
    async fn block<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        if let Some(next_delay) = &self.simulated {
            if let Some(delay) = next_delay() {
                sleep(delay).await;
            }
            return job();
        }
        let thread = FREE_THREADS.acquire().await.expect("the semaphore is never closed");
        // The permit returns with the result, so that results cannot pile up while their worker is busy.
        let running = POOL.spawn_blocking(move || (job(), thread));
        // The pool never shuts down, so the only failure is a panic.
        running.await.unwrap_or_else(|error| resume_unwind(error.into_panic())).0
    }
}
