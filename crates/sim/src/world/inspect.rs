//! Inspection of a running node's store and metrics, without sending it a request.

use super::World;
use conure_storage::storage::kv::KvSnapshot;
use conure_storage::storage::log::LogState;

/// The resource usage of a node.
pub struct ResourceUsage {
    /// The size of the log records that are not flushed yet.
    pub staged_log_bytes: usize,
    pub peer_connections: u64,
    pub watchers: u64,
    /// The log index of the last checkpoint that Raft requested or installed.
    pub checkpoint_index: u64,
    /// The length of each request queue, with its description.
    pub queues: [(&'static str, u64); 4],
}

impl World {
    /// Returns the current state of a node's store, if it is running.
    pub fn state(&self, name: &str) -> Option<KvSnapshot> {
        let machines = self.machines.borrow();
        machines.get(name)?.running.as_ref().map(|running| running.reader.snapshot())
    }

    pub(crate) fn log_state(&self, name: &str) -> Option<LogState> {
        self.with_running(name, |running| Some((running.log)()?.state()))?
    }

    /// Returns whether the node on a machine has detected corruption.
    pub fn has_detected_corruption(&self, name: &str) -> bool {
        let machines = self.machines.borrow();
        let running = machines.get(name).and_then(|machine| machine.running.as_ref());
        running.is_some_and(|running| {
            let log = (running.log)();
            running.reader.damage().or_else(|| log?.last_corruption()).is_some()
        })
    }

    /// Returns the current resource usage of a node, if it is running.
    pub fn resource_usage(&self, name: &str) -> Option<ResourceUsage> {
        let machines = self.machines.borrow();
        let running = machines.get(name)?.running.as_ref()?;
        let metrics = &running.metrics;
        Some(ResourceUsage {
            staged_log_bytes: (running.log)().map_or(0, |log| log.staged_bytes()),
            peer_connections: metrics.peer_connections.get(),
            watchers: metrics.watchers.get(),
            checkpoint_index: metrics.snapshot_index.get(),
            queues: [
                ("to peers", metrics.peer_requests.get()),
                ("from peers", metrics.peer_serving.get()),
                ("for the Raft actor", metrics.raft_requests.get()),
                ("for the log", metrics.log_waiting.get()),
            ],
        })
    }

    /// Returns whether a node is running and considers itself the leader.
    pub fn is_leader(&self, name: &str) -> bool {
        let machines = self.machines.borrow();
        let running = machines.get(name).and_then(|machine| machine.running.as_ref());
        running.is_some_and(|running| running.metrics.is_leader.get() == 1)
    }

    /// Returns whether a node is running and has found its disk full.
    pub fn is_disk_full(&self, name: &str) -> bool {
        let machines = self.machines.borrow();
        let running = machines.get(name).and_then(|machine| machine.running.as_ref());
        running.is_some_and(|running| running.metrics.storage_full.get() == 1)
    }

    /// Returns the number of full resyncs of the running node.
    pub fn full_resyncs(&self, name: &str) -> u64 {
        let machines = self.machines.borrow();
        let running = machines.get(name).and_then(|machine| machine.running.as_ref());
        running.map_or(0, |running| running.metrics.replica_returns.get())
    }

    /// Returns how often the running node found diverged data despite equal version vectors.
    pub fn divergences(&self, name: &str) -> u64 {
        let machines = self.machines.borrow();
        let running = machines.get(name).and_then(|machine| machine.running.as_ref());
        running.map_or(0, |running| running.metrics.replica_differences.get())
    }
}
