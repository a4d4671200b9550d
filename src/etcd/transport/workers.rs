//! The threads that serve connections. Each has its own runtime, and a connection stays on one thread.
//!
//! A shared runtime would have a single I/O driver: while the thread that polled it handles a request, the other
//! threads sleep and the next request is not read.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::sleep;

use crate::threads;

/// The stack size of a worker. Transactions are decoded, evaluated and encoded recursively, up to 128 levels deep.
/// Unused stack takes no memory.
const STACK_BYTES: usize = 8 << 20;

/// The period of a timer that each worker always has. It is shorter than the usual timeout of a request.
const STANDING_TIMER_PERIOD: Duration = Duration::from_secs(1);

/// The worker threads. Dropping them cancels all their tasks at once.
pub(crate) struct Workers(Vec<Runtime>);

/// A handle that assigns tasks to workers.
pub(crate) struct Dispatcher(Vec<Arc<Handle>>);

impl Workers {
    pub(crate) fn start(count: usize) -> io::Result<Workers> {
        let mut workers = Workers(Vec::new());
        for _ in 0..count.max(1) {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(1).thread_stack_size(STACK_BYTES);
            builder.on_thread_start(|| threads::name(c"etcd"));
            let runtime = builder.enable_all().build()?;
            runtime.spawn(keep_standing_timer());
            workers.0.push(runtime);
        }
        Ok(workers)
    }

    /// Returns the worker that also runs the listener.
    pub(crate) fn first(&self) -> &Handle {
        self.0[0].handle()
    }

    pub(crate) fn dispatcher(&self) -> Dispatcher {
        Dispatcher(self.0.iter().map(|runtime| Arc::new(runtime.handle().clone())).collect())
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.0.drain(..).for_each(Runtime::shutdown_background);
    }
}

impl Dispatcher {
    /// Spawns a task on the worker that has the fewest tasks.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let worker = self.0.iter().min_by_key(|worker| Arc::strong_count(worker));
        let worker = worker.expect("there is at least one worker");
        let load_guard = worker.clone();
        worker.spawn(async move {
            task.await;
            drop(load_guard);
        });
    }
}

/// Saves a system call for each timeout of a request. Tokio wakes its driver whenever a new timer is the earliest, even from the
/// driver's own thread.
async fn keep_standing_timer() {
    loop {
        sleep(STANDING_TIMER_PERIOD).await;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::mpsc;
    use std::thread;

    use super::*;

    #[test]
    fn long_running_tasks_are_spread_across_workers() {
        let workers = Workers::start(3).unwrap();
        let (dispatcher, (sender, receiver)) = (workers.dispatcher(), mpsc::channel());
        for sender in vec![sender; 3] {
            dispatcher.spawn(async move {
                sender.send(thread::current().id()).expect("the receiver is alive");
                std::future::pending().await
            });
        }
        assert_eq!(receiver.iter().take(3).collect::<HashSet<_>>().len(), 3);
        drop(workers);
        assert!(receiver.recv().is_err(), "dropping the workers must cancel their tasks");
    }
}
