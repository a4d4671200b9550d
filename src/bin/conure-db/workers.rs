//! The number of threads that serve clients, and the file descriptors that they leave for connections.
//!
//! HTTP and the etcd API have the same number of workers each.

use std::thread::available_parallelism;

use conuredb::http::CONNECTIONS_PER_SLOT;
use conuredb::os::files;

/// The lower bound of the default, so that one slow request does not hold up all connections.
pub const MIN_DEFAULT: usize = 2;

/// The upper bound of the default. Beyond it, the storage and consensus threads limit the throughput.
const MAX_DEFAULT: usize = 16;

/// The descriptors of one HTTP worker and one etcd worker. Each has a runtime, which holds four.
const FILES_PER_WORKER: u64 = 8;

/// The threads of a node besides the workers (docs/ARCHITECTURE.md), plus a few short-lived ones.
const OTHER_THREADS: usize = 12;

/// Returns the default number of workers: one for each CPU that the process's affinity and cgroup quota allow.
fn default_count() -> usize {
    available_parallelism().map_or(MIN_DEFAULT, |cpus| cpus.get().clamp(MIN_DEFAULT, MAX_DEFAULT))
}

/// Returns the number of workers for the setting `configured`. It is lowered if the workers beyond `MIN_DEFAULT` would
/// take more than an eighth of the open file limit.
pub fn count(configured: usize, file_limit: u64) -> usize {
    let wanted = if configured == 0 { default_count() } else { configured };
    let affordable = MIN_DEFAULT as u64 + file_limit / 8 / FILES_PER_WORKER;
    (wanted as u64).min(affordable) as usize
}

/// Returns how many client connections fit within the open file limit beside `workers` workers.
pub fn connections(workers: usize, file_limit: u64) -> usize {
    // The descriptors that `files::connections` reserves include those of `MIN_DEFAULT` workers.
    let worker_files = workers.saturating_sub(MIN_DEFAULT) as u64 * FILES_PER_WORKER;
    let descriptors = files::connections(file_limit.saturating_sub(worker_files));
    descriptors - descriptors / CONNECTIONS_PER_SLOT
}

/// Returns the expected number of threads of a node with `workers` workers for each port.
pub fn thread_count(workers: usize) -> usize {
    OTHER_THREADS + 2 * workers
}

/// Returns the number of threads whose heaps must have no huge pages. With little memory, those include the threads that start on
/// demand.
pub fn threads_with_small_pages(workers: usize, memory_bytes: u64) -> usize {
    const MIN_MEMORY_FOR_HUGE_PAGES: u64 = 2 << 30;
    const ON_DEMAND_THREADS: usize = 48;
    thread_count(workers)
        + if memory_bytes < MIN_MEMORY_FOR_HUGE_PAGES { ON_DEMAND_THREADS } else { 0 }
}
