//! Long reads of the store or the log, which must not block the thread that runs Raft.

use std::panic::resume_unwind;

use tokio::task::{spawn_blocking, yield_now};

/// Runs `read` on another thread if it `may_block`. A simulated disk does not, and a simulation has no other threads.
pub(crate) async fn read_from_disk<T: Send + 'static>(
    may_block: bool,
    read: impl FnOnce() -> T + Send + 'static,
) -> T {
    if !may_block {
        yield_now().await;
        return read();
    }
    match spawn_blocking(read).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The runtime is shutting down, and will drop this task.
        Err(_) => std::future::pending().await,
    }
}
