//! Accounting of the total memory of events that are queued for watchers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The total bytes of all events that are still referenced.
#[derive(Clone, Default)]
pub struct MemoryUsage(Arc<AtomicUsize>);

/// An event's share of `MemoryUsage`, released on drop.
pub struct Share {
    usage: MemoryUsage,
    len_bytes: usize,
}

impl MemoryUsage {
    pub fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub fn share(&self, len_bytes: usize) -> Share {
        self.0.fetch_add(len_bytes, Ordering::Relaxed);
        Share { usage: self.clone(), len_bytes }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.usage.0.fetch_sub(self.len_bytes, Ordering::Relaxed);
    }
}
