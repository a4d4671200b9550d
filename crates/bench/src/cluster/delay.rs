//! A delay line: items leave in order, a fixed time after they entered. Their waits overlap.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

/// The number of items in a line at which its senders block.
const CAPACITY: usize = 4_096;

pub struct DelayLine<T> {
    delay: Duration,
    sender: SyncSender<(Instant, T)>,
}

impl<T: Send + 'static> DelayLine<T> {
    /// Starts a thread that passes each item to `deliver` when it is due. A thread keeps time to about 0.1 ms, whereas
    /// tokio's timers round up to milliseconds. It ends once the line is dropped and empty.
    pub fn new(delay: Duration, mut deliver: impl FnMut(T) + Send + 'static) -> DelayLine<T> {
        let (sender, items) = sync_channel::<(Instant, T)>(CAPACITY);
        thread::spawn(move || {
            for (due, item) in items {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                deliver(item);
            }
        });
        DelayLine { delay, sender }
    }

    pub fn push(&self, item: T) {
        self.sender
            .send((Instant::now() + self.delay, item))
            .expect("the thread outlives its line");
    }
}
