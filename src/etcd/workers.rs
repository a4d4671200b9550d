//! The threads that serve connections. Each has a runtime of its own, and keeps a connection from its start to its end.
//!
//! Threads of one runtime share one poll of the sockets: while the thread that polled answers a request, the others sleep, and
//! nobody reads the next one.

use std::io;
use std::sync::Arc;

use tokio::runtime::{Builder, Handle, Runtime};

use crate::threads;

/// See the module. Dropped, it ends all of their tasks at once.
pub struct Workers(Vec<Runtime>);

/// Gives tasks to workers.
pub struct Dispatcher(Vec<Arc<Handle>>);

impl Workers {
    pub fn start(count: usize) -> io::Result<Workers> {
        let mut workers = Workers(Vec::new());
        for _ in 0..count.max(1) {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(1).on_thread_start(|| threads::name(c"etcd"));
            workers.0.push(builder.enable_all().build()?);
        }
        Ok(workers)
    }

    /// The one that listens, too.
    pub fn first(&self) -> &Handle {
        self.0[0].handle()
    }

    pub fn dispatcher(&self) -> Dispatcher {
        Dispatcher(self.0.iter().map(|runtime| Arc::new(runtime.handle().clone())).collect())
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.0.drain(..).for_each(Runtime::shutdown_background);
    }
}

impl Dispatcher {
    /// Runs a task on the worker that has the fewest of them.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let worker = self.0.iter().min_by_key(|worker| Arc::strong_count(worker));
        let worker = worker.expect("there is at least one");
        let counted = worker.clone();
        worker.spawn(async move {
            task.await;
            drop(counted);
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::mpsc;
    use std::thread;

    use super::*;

    #[test]
    fn tasks_that_last_get_a_thread_each() {
        let workers = Workers::start(3).expect("threads");
        let (dispatcher, (tell, told)) = (workers.dispatcher(), mpsc::channel());
        for tell in vec![tell; 3] {
            dispatcher.spawn(async move {
                tell.send(thread::current().id()).expect("the test listens");
                std::future::pending().await
            });
        }
        assert_eq!(told.iter().take(3).collect::<HashSet<_>>().len(), 3);
        drop(workers);
        assert!(told.recv().is_err(), "they end with their workers");
    }
}
