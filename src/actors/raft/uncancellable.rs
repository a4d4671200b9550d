//! Futures that must run to their end once they have started.

use scopeguard::{ScopeGuard, guard};
use tokio::runtime::Handle;

/// Runs `work` in the caller's task. If the caller stops waiting, it continues in a task of its own.
pub(super) async fn uncancellable<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    let mut pending = guard(Box::pin(work), |rest| {
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(rest);
        }
    });
    let output = pending.as_mut().await;
    drop(ScopeGuard::into_inner(pending));
    output
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn work_ends_although_its_caller_has_stopped_waiting() {
        let ((resume, resumed), (finish, finished)) = (oneshot::channel(), oneshot::channel());
        let work = uncancellable(async move { finish.send(resumed.await) });
        assert!(work.now_or_never().is_none());
        resume.send(7).unwrap();
        assert_eq!(finished.await, Ok(Ok(7)));
    }
}
