//! What a node counts and measures of itself, as Prometheus reads it from `/metrics`.
//!
//! One [`Metrics`] is made with the node and shared by every actor and by the HTTP floor. Each
//! metric is a public field: a gauge is set, a counter goes up, a histogram observes durations. All of them are
//! cheap (an atomic, or a lock held for a few instructions) and may be used from any thread.
//!
//! Labels are kept to values fixed in the program, so that no client can make the registry grow: a request is
//! labelled with its route, never with its path. The one exception are the names of peers, which an operator gives,
//! and which are forgotten with the membership they belong to. Nothing here reads a clock or a file; durations are
//! taken from tokio's, so a simulated node measures simulated time, and what is known of the process comes through
//! [`Metrics::sample_by`].
//!
//! The text is OpenMetrics 1.0 ([`CONTENT_TYPE`]), which Prometheus reads since 2.5; counters end in
//! `_total` and durations are in seconds, as its naming rules ask. `docs/METRICS.md` tells all of them, and a test
//! holds it equal to what stands here.

mod http;
mod kinds;
mod peers;
mod process;

use std::fmt;
use std::sync::OnceLock;

use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;

use self::http::Http;
pub use self::kinds::InFlight;
pub use self::peers::Peers;
use self::process::Process;
pub use self::process::Sample;

/// The media type of [`Metrics::encode`].
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Where [`Sample`]s come from.
pub type Sampler = Box<dyn Fn() -> Sample + Send + Sync>;

/// Declares the metrics: a field, its kind, its name behind `conuredb_`, and what it tells, which is its documentation too.
macro_rules! metrics {
    ($($field:ident: $kind:ident($name:literal, $help:literal),)*) => {
        /// Every metric of a node.
        pub struct Metrics {
            registry: Registry,
            /// Those that every program has under these names, without a prefix.
            process_registry: Registry,
            process: Process,
            sampler: OnceLock<Sampler>,
            http: Http,
            pub peers: Peers,
            $(#[doc = $help] pub $field: kinds::type_of!($kind),)*
        }

        impl Metrics {
            /// A fresh set, all zero. `version` becomes the label of `conuredb_build_info`.
            pub fn new(version: &'static str) -> Metrics {
                let mut registry = Registry::with_prefix("conuredb");
                let mut process_registry = Registry::default();
                let add = &mut registry;
                add.register("build", "What is running, by version", Info::new([("version", version)]));
                Metrics {
                    http: Http::new(add),
                    peers: Peers::new(add),
                    $($field: kinds::$kind(add, $name, $help),)*
                    process: Process::new(add, &mut process_registry),
                    sampler: OnceLock::new(),
                    registry,
                    process_registry,
                }
            }
        }
    };
}

metrics! {
    http_in_flight: gauge("http_in_flight", "Requests whose handler runs now"),
    http_body_bytes: balance_bytes("http_body", "Bytes of bodies held in memory now"),
    http_connections: gauge("http_connections", "Open connections of clients"),
    http_slow_requests: counter("http_slow_requests", "Requests that took longer than log_slow_request"),
    http_pinned_scans: gauge("http_pinned_scans", "Read states pinned by scans"),
    watchers: gauge("watchers", "Watches under way"),
    watch_events: counter("watch_events", "Events handed to watchers"),
    watchers_cut: counter("watchers_cut", "Watches ended because they were too slow"),
    log_fsync: histogram("log_fsync_duration", "A flush of the Raft log to disk"),
    commit: histogram("commit_duration", "From the proposal of a write to its being applied, on the leader"),
    apply: histogram("apply_duration", "Applying a batch of committed entries"),
    checkpoint: histogram("checkpoint_duration", "A checkpoint of the tree"),
    read_index: histogram(
        "raft_read_index_duration",
        "Asking a quorum, or the leader, how far a linearizable read must have read"
    ),
    term: gauge("raft_term", "The current term"),
    is_leader: gauge("raft_is_leader", "1 on the leader, else 0"),
    has_leader: gauge("raft_has_leader", "1 while a leader is known, else 0"),
    is_learner: gauge("raft_is_learner", "1 on a member that does not vote, else 0"),
    members: gauge("raft_members", "Members of the cluster"),
    voters: gauge("raft_voters", "Members that vote"),
    leader_changes: counter("raft_leader_changes", "Changes of the leader seen, losses included"),
    proposals_pending: gauge("raft_proposals_pending", "Proposals of this node as leader that have no outcome yet"),
    proposals_failed: counter(
        "raft_proposals_failed",
        "Proposals of this node that came to nothing, or whose outcome is not known"
    ),
    read_indexes_failed: counter("raft_read_indexes_failed", "Rounds for a read index that failed; reads try again"),
    expired_keys: counter("expired_keys", "Records expired by this node as leader"),
    leases: gauge("leases", "Leases that there are"),
    expired_leases: counter("expired_leases", "Leases expired by this node as leader"),
    commit_index: gauge("raft_commit_index", "Highest log index known committed"),
    applied_index: gauge("raft_applied_index", "Highest log index applied"),
    last_log_index: gauge("raft_last_log_index", "Highest log index stored"),
    snapshot_index: gauge("raft_snapshot_index", "Log index of the last snapshot"),
    applied_entries: counter("applied_entries", "Entries applied since the start"),
    slow_applies: counter("slow_applies", "Batches that took 100 ms or longer to apply"),
    revision: gauge("revision", "Revision of the store"),
    replica_members: gauge("replica_members", "Members of an eventually consistent store"),
    replica_unsent_changes: gauge(
        "replica_unsent_changes",
        "Revisions of this node that the member which is furthest behind has not confirmed"
    ),
    replica_taken: counter("replica_taken_versions", "Versions taken from other members"),
    replica_conflicts: counter("replica_conflicts", "Pairs of versions whose writers had not seen each other's"),
    replica_walks: counter("replica_walks", "Walks through the keys of another member"),
    replica_returns: counter("replica_returns", "Times that this node had missed deletions and compared everything"),
    replica_differences: counter("replica_differences", "Keys that differed where they must not"),
    replica_sent_bytes: counter("replica_sent_bytes", "Bytes of questions to other members"),
    replica_received_bytes: counter("replica_received_bytes", "Bytes of the answers to these questions"),
    replica_tombstones: gauge("replica_tombstones", "Deletions and ended keys that are not forgotten yet"),
    replica_origins: gauge("replica_origins", "Lives of nodes whose writes this node has"),
    replica_clock_offset_ms: balance(
        "replica_clock_offset_ms",
        "Milliseconds by which this node's clock is ahead of the members' median"
    ),
    peer_connections: gauge("peer_connections", "Connections held to peers"),
    snapshot_send: histogram("snapshot_send_duration", "Sending a snapshot to a peer, until it is installed there"),
    snapshot_send_failures: counter(
        "snapshot_send_failures",
        "Snapshots that were begun for a peer and did not get there"
    ),
    snapshot_sent_bytes: counter_bytes("snapshot_sent", "Bytes of snapshots sent"),
    snapshot_receive: histogram("snapshot_receive_duration", "Receiving a snapshot, from its first piece to its last"),
    snapshot_receive_failures: counter(
        "snapshot_receive_failures",
        "Snapshots that began to come and did not come whole"
    ),
    snapshot_received_bytes: counter_bytes("snapshot_received", "Bytes of snapshots received"),
    peer_requests: gauge("peer_requests", "Requests to peers without an answer yet"),
    peer_serving: gauge("peer_serving", "Requests of peers that are being served"),
    raft_requests: gauge("raft_requests", "Reads and writes under way"),
    log_waiting: gauge("log_waiting", "Appends that wait for a flush of the log"),
    log_staged_bytes: gauge_bytes("log_staged", "Bytes that wait for it"),
    keys: gauge("keys", "Keys there are"),
    oldest_revision: gauge("oldest_revision", "The oldest revision that can be read"),
    history_changes: gauge("history_changes", "Changes kept for the past"),
    history_bytes: gauge_bytes("history", "Bytes of these changes"),
    db_file_bytes: gauge_bytes("db_file", "Size of the database file"),
    db_live_bytes: gauge_bytes("db_live", "Bytes of it that the last state uses"),
    db_held_bytes: gauge_bytes("db_held", "Bytes of it that only older states use, which are still read"),
    compacting: gauge("db_compacting", "1 while the database file is compacted"),
    compactions: counter("db_compactions", "Compactions that ended"),
    db_dirty_bytes: gauge_bytes("db_dirty", "Pages in memory that are not on disk yet"),
    cache_bytes: gauge_bytes("cache", "Memory that pages take"),
    cache_limit_bytes: gauge_bytes("cache_limit", "The most that pages may take"),
    log_bytes: gauge_bytes("log", "Size of the Raft log"),
    log_appended_bytes: counter_bytes("log_appended", "Bytes written to the Raft log"),
    scrub_bytes: counter_bytes("scrub", "Bytes read again and verified"),
    scrub_passes: counter("scrub_passes", "Passes of the scrub over store and log"),
    scrub_damaged: gauge("scrub_damaged", "Damages that the last pass found"),
    tls_expires_seconds: gauge(
        "tls_expires_seconds",
        "When this node's certificate ends, in seconds since 1970; 0 without TLS"
    ),
    tls_reload_failures: counter("tls_reload_failures", "Looks at new certificates that could not be used"),
    storage_full: gauge("storage_full", "1 while the disk is full, else 0"),
}

/// A batch that takes longer to apply delays everybody behind it; etcd warns from here on, too.
pub const SLOW_APPLY_MS: u64 = 100;

impl Metrics {
    /// Says where to ask for what is known of the process; once.
    pub fn sample_by(&self, sampler: Sampler) {
        let _ = self.sampler.set(sampler);
    }

    /// Counts an answered request. `route` and `method` are names fixed in the program.
    pub fn observe_request(
        &self,
        route: &'static str,
        method: &'static str,
        status: u16,
        elapsed: std::time::Duration,
    ) {
        self.http.observe(route, method, status, elapsed);
    }

    /// Counts a request refused because `limit` was reached.
    pub fn observe_rejected(&self, limit: &'static str) {
        self.http.reject(limit);
    }

    /// The text that `/metrics` answers.
    pub fn encode(&self) -> Result<String, fmt::Error> {
        if let Some(sampler) = self.sampler.get() {
            self.process.take(&sampler());
        }
        let mut text = String::new();
        encode_registry(&mut text, &self.registry)?;
        encode_registry(&mut text, &self.process_registry)?;
        encode_eof(&mut text)?;
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn every_name_carries_the_prefix_and_durations_are_in_seconds() {
        let metrics = Metrics::new("1.2.3");
        metrics.observe_request("kv", "PUT", 204, Duration::from_millis(3));
        metrics.observe_request("kv", "PUT", 403, Duration::from_millis(3));
        metrics.observe_rejected("writes");
        metrics.log_fsync.observe(Duration::from_micros(60));
        metrics.leader_changes.inc();
        metrics.scrub_bytes.inc_by(9);
        metrics.term.set(7);
        metrics.sample_by(Box::new(|| Sample {
            cpu_seconds: Some(1.5),
            open_fds: Some(12),
            disk_free_bytes: Some(4_096),
            ..Sample::default()
        }));
        let text = metrics.encode().expect("a string takes every write");
        for line in [
            "conuredb_build_info{version=\"1.2.3\"} 1",
            "conuredb_http_requests_total{route=\"kv\",method=\"PUT\",status=\"204\"} 1",
            "conuredb_http_requests_total{route=\"kv\",method=\"PUT\",status=\"403\"} 1",
            "conuredb_http_request_duration_seconds_count{route=\"kv\",method=\"PUT\"} 2",
            "conuredb_http_rejected_total{limit=\"writes\"} 1",
            "conuredb_http_rejected_total{limit=\"reads\"} 0",
            "conuredb_log_fsync_duration_seconds_bucket{le=\"0.0001\"} 1",
            "conuredb_raft_leader_changes_total 1",
            "conuredb_scrub_bytes_total 9",
            "conuredb_raft_term 7",
            "# UNIT conuredb_db_file_bytes bytes",
            "conuredb_disk_free_bytes 4096",
            "process_cpu_seconds_total 1.5",
            "process_open_fds 12",
        ] {
            assert!(text.lines().any(|have| have == line), "{line} is missing from\n{text}");
        }
        assert!(text.ends_with("# EOF\n"));
        assert_eq!(text.matches("# EOF").count(), 1);
        let foreign = text.lines().filter(|line| {
            !line.starts_with('#')
                && !line.starts_with("conuredb_")
                && !line.starts_with("process_")
        });
        assert_eq!(foreign.count(), 0);
    }

    #[test]
    fn peers_are_forgotten_with_their_membership() {
        let metrics = Metrics::new("1");
        metrics.peers.observe_round_trip("node2", Duration::from_millis(1));
        metrics.peers.set_lag("node2", 3);
        let text = metrics.encode().expect("text");
        assert!(text.contains("conuredb_peer_lag_entries{peer=\"node2\"} 3"), "{text}");
        metrics.peers.forget();
        assert!(!metrics.encode().expect("text").contains("node2"));
    }
}
