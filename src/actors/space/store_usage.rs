//! The size of the store and the state of its file compaction, as the storage actor last published them.

use std::time::Duration;

use crate::sync::Mutex;

#[derive(Clone, Copy, Default)]
pub struct StoreUsage {
    pub file_bytes: u64,
    pub live_bytes: u64,
    pub dirty_bytes: u64,
    /// The part of `live_bytes` that writes may have to read from the disk.
    pub uncached_bytes: u64,
    /// The estimated time to apply the entries after the newest checkpoint again, with cold caches.
    pub replay_time: Duration,
    /// The steps of warm-ups for which committed entries have waited.
    pub awaited_warm_up_steps: u64,
    pub is_compacting: bool,
    /// The bytes that have arrived of a snapshot that is being received.
    pub received_bytes: Option<u64>,
    /// The number of file compactions that have ended since the node started.
    pub compactions: u64,
}

/// The usage, which the storage actor updates and others read.
#[derive(Default)]
pub struct SharedUsage(Mutex<StoreUsage>);

impl SharedUsage {
    pub fn get(&self) -> StoreUsage {
        *self.0.lock()
    }

    pub fn update(&self, change: impl FnOnce(&mut StoreUsage)) {
        change(&mut self.0.lock());
    }
}
