//! The eviction of idle connections, which makes room for new clients.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::sync::Mutex;

/// One in this many idle connections is closed at a time, so that a burst of new clients does not search them all for each.
const BATCH_DIVISOR: usize = 256;

/// The requests in progress on one connection.
pub(crate) struct Activity {
    state: Mutex<State>,
    evictions: Notify,
}

struct State {
    requests: usize,
    idle_since: Instant,
    is_evicted: bool,
}

/// Keeps a connection from being idle.
pub(crate) struct Busy(Arc<Activity>);

impl Activity {
    pub(super) fn new() -> Arc<Activity> {
        let state = State { requests: 0, idle_since: Instant::now(), is_evicted: false };
        Arc::new(Activity { state: Mutex::new(state), evictions: Notify::new() })
    }

    pub(super) fn begin(self: &Arc<Self>) -> Busy {
        let mut state = self.state.lock();
        (state.requests, state.is_evicted) = (state.requests + 1, false);
        Busy(self.clone())
    }

    pub(super) fn requests(&self) -> usize {
        self.state.lock().requests
    }

    /// Resolves when the connection has been chosen to make room, and has begun no request since.
    pub(super) async fn until_evicted(&self) {
        loop {
            let eviction = self.evictions.notified();
            if self.is_evicted() {
                return;
            }
            eviction.await;
        }
    }

    pub(super) fn is_evicted(&self) -> bool {
        self.state.lock().is_evicted
    }

    fn evict(&self) {
        let mut state = self.state.lock();
        state.is_evicted = state.requests == 0;
        self.evictions.notify_waiters();
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        (state.requests, state.idle_since) = (state.requests - 1, Instant::now());
    }
}

/// The port or ports with one limit on connections.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Api {
    Http,
    Etcd,
    Monitoring,
}

impl Api {
    /// Returns the time for which a connection must have been idle before it is closed. Clients of etcd reconnect at once, also
    /// when they have nothing to send, so they must not replace each other too often.
    fn min_idle_time(self) -> Duration {
        Duration::from_secs(if self == Api::Etcd { 5 } else { 1 })
    }
}

/// An open connection, and the resources that closing it frees.
#[derive(Clone)]
pub(super) struct Entry {
    pub activity: Arc<Activity>,
    pub api: Api,
    pub memory_bytes: usize,
}

/// The connections of a process that are within their limits.
#[derive(Default)]
pub(crate) struct OpenConnections(Mutex<BTreeMap<u64, Entry>>);

impl OpenConnections {
    /// Lists a connection until the result is dropped.
    pub(super) fn add(&self, entry: Entry) -> impl Drop {
        let mut entries = self.0.lock();
        let number = entries.last_key_value().map_or(0, |(last, _)| last + 1);
        entries.insert(number, entry);
        DropGuard::new(self, move |open| drop(open.0.lock().remove(&number)))
    }

    /// Closes at least one of the `eligible` connections that have been idle longest, and enough to free `len_bytes`. Returns
    /// whether there was one.
    pub(super) fn close_idle(&self, eligible: impl Fn(&Entry) -> bool, len_bytes: usize) -> bool {
        let mut idle = self.idle();
        idle.retain(|entry| eligible(entry) && !entry.activity.is_evicted());
        let count = count_to_free(&idle, len_bytes).unwrap_or(idle.len());
        let count = count.max(idle.len().div_ceil(BATCH_DIVISOR));
        idle[..count].iter().for_each(|entry| entry.activity.evict());
        count > 0
    }

    /// Makes sure that idle connections with `len_bytes` of memory are closing. Closes none, and returns false, if there are too few.
    pub(crate) fn free_memory(&self, len_bytes: usize) -> bool {
        let mut idle = self.idle();
        idle.retain(|entry| entry.memory_bytes > 0);
        let Some(count) = count_to_free(&idle, len_bytes) else { return false };
        idle[..count].iter().for_each(|entry| entry.activity.evict());
        true
    }

    /// Returns the connections that may be closed, those that have been idle longest first.
    fn idle(&self) -> Vec<Entry> {
        let now = Instant::now();
        let with_time = |entry: &Entry| {
            let State { requests, idle_since, .. } = *entry.activity.state.lock();
            let is_idle = requests == 0 && idle_since + entry.api.min_idle_time() <= now;
            is_idle.then(|| (idle_since, entry.clone()))
        };
        let mut idle: Vec<_> = self.0.lock().values().filter_map(with_time).collect();
        idle.sort_by_key(|(idle_since, _)| *idle_since);
        idle.into_iter().map(|(_, entry)| entry).collect()
    }
}

/// Returns how many of the first `entries` have `len_bytes` of memory together.
fn count_to_free(entries: &[Entry], len_bytes: usize) -> Option<usize> {
    let mut freed_bytes = 0;
    let last = entries.iter().position(|entry| {
        freed_bytes += entry.memory_bytes;
        freed_bytes >= len_bytes
    });
    last.map(|last| last + 1)
}
