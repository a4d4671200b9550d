//! Real backup locations. Their requests run on a runtime of their own, so they proceed while the caller computes.

mod bucket;
mod directory;
mod fallback;

use std::mem::DropGuard;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use futures_util::TryFutureExt;
use tokio::runtime::{Builder, Runtime};

use conure_base::config::{BackupLocation, Place};
use conure_node::actors::backup::{Location, LocationError, Pending, Request};

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let runtime =
        Builder::new_multi_thread().worker_threads(1).thread_name("backup-io").enable_all().build();
    runtime.expect("failed to start the thread for backup requests")
});

/// Opens a folder of a location, or all of it if `folder` is empty. Sends no request.
pub fn open(location: &BackupLocation, folder: &str) -> Result<Arc<dyn Location>, String> {
    match &location.0 {
        Place::Directory(root) => Ok(Arc::new(directory::Directory::new(root, folder))),
        Place::Bucket(url) => match bucket::Bucket::open(url, folder) {
            Ok(bucket) => Ok(Arc::new(bucket)),
            Err(error) => Err(format!("cannot use {location}: {}", bucket::describe(&error))),
        },
    }
}

/// Starts a request, which is cancelled when the result is dropped.
fn spawn<T: Send + 'static>(
    request: impl Future<Output = Result<T, LocationError>> + Send + 'static,
) -> Request<T> {
    let mut task = DropGuard::new(RUNTIME.spawn(request), |task| task.abort());
    Box::pin(async move {
        (&mut *task).await.map_err(|error| LocationError::Unreachable(error.to_string()))?
    })
}

fn with_text_error<T: 'static>(request: Request<T>) -> Pending<T> {
    Box::pin(request.map_err(|error| error.to_string()))
}

/// Joins the chunks of a download on the thread that will free the result. The allocator is slow to reuse large blocks
/// that another thread has freed, which would cost a restore gigabytes.
fn join(chunks: Request<Option<Vec<Bytes>>>) -> Request<Option<Bytes>> {
    Box::pin(async { Ok(chunks.await?.map(|chunks| chunks.concat().into())) })
}
