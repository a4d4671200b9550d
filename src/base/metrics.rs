//! The Prometheus metrics of a node, served at `/metrics`.
//!
//! Each node has one [`Metrics`], shared by all actors and the HTTP layer. Each metric is a public field: a gauge, a
//! counter or a histogram of durations. Updates are cheap (an atomic, or a lock held for a few instructions) and
//! thread-safe.
//!
//! Label values are fixed at compile time, so that no client can grow the registry: a request is labelled with its
//! route, never its path. The exceptions are names that an operator chooses: those of peers, which are cleared when the
//! membership changes, and those of users and prefixes (`tenants`).
//!
//! This module reads no clock and no file. Callers measure durations with tokio's clock, so a simulated node measures
//! simulated time, and process statistics come from the sampler set with [`Metrics::sample_by`].
//!
//! The format is OpenMetrics 1.0 ([`CONTENT_TYPE`]), which `format` converts on request. Following its naming rules,
//! counters end in `_total` and durations are in seconds. `docs/METRICS.md` lists all metrics, and a test keeps it in
//! sync with this module.

mod backup;
mod disk;
mod etcd;
mod format;
mod grpc;
mod http;
pub(crate) mod kinds;
mod limits;
mod memory;
mod peers;
mod process;
mod tasks;
mod tenants;
mod traffic;

use std::fmt;
use std::sync::OnceLock;

use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;

pub use self::backup::{BackupState, BackupStatus};
use self::disk::DiskMetrics;
pub use self::format::Format;
pub use self::grpc::{GrpcCall, GrpcMetrics, MethodKind};
use self::http::HttpMetrics;
pub use self::kinds::Gauge;
pub use self::kinds::InFlight;
use self::limits::LimitEvents;
pub use self::limits::{Limit, ReachedLimit};
use self::memory::MemoryMetrics;
pub use self::peers::Peers;
use self::process::ProcessMetrics;
pub use self::process::Sample;
use self::tasks::Tasks;
pub use self::tasks::{Task, TaskKind};
pub use self::tenants::{RefusalReason, TenantSeries, UserCounters, UserMetrics};
pub use self::traffic::PeerTraffic;
use self::traffic::Traffic;

/// The media type of [`Metrics::encode`].
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// A source of [`Sample`]s.
pub type Sampler = Box<dyn Fn() -> Sample + Send + Sync>;

/// Declares the metrics. Each has a field, a kind, a name (after `conuredb_`), and a help text that also documents the
/// field.
macro_rules! metrics {
    ($($field:ident: $kind:ident($name:literal, $help:literal),)*) => {
        /// Every metric of a node.
        pub struct Metrics {
            registry: Registry,
            /// The standard process metrics, which have no `conuredb_` prefix.
            process_registry: Registry,
            process: ProcessMetrics,
            sampler: OnceLock<Sampler>,
            http: HttpMetrics,
            limit_events: LimitEvents,
            tasks: Tasks,
            pub peers: Peers,
            pub disk: DiskMetrics,
            pub memory: MemoryMetrics,
            pub traffic: Traffic,
            pub users: UserMetrics,
            /// The terms in which a leader became known.
            pub leaders_seen: kinds::Counter,
            $(#[doc = $help] pub $field: kinds::type_of!($kind),)*
        }

        impl Metrics {
            /// Creates a set of metrics, all zero. `version` becomes the label of `conuredb_build_info`.
            pub fn new(version: &'static str) -> Metrics {
                let mut registry = Registry::with_prefix("conuredb");
                let mut process_registry = Registry::default();
                let add = &mut registry;
                add.register("build", "Build information, by version", Info::new([("version", version)]));
                Metrics {
                    http: HttpMetrics::new(add),
                    limit_events: LimitEvents::default(),
                    tasks: Tasks::default(),
                    peers: Peers::new(add),
                    disk: DiskMetrics::new(add),
                    memory: MemoryMetrics::new(add),
                    traffic: Traffic::default(),
                    users: UserMetrics::default(),
                    leaders_seen: kinds::Counter::default(),
                    $($field: kinds::$kind(add, $name, $help),)*
                    process: ProcessMetrics::new(add, &mut process_registry),
                    sampler: OnceLock::new(),
                    registry,
                    process_registry,
                }
            }
        }
    };
}

metrics! {
    http_in_flight: gauge("http_in_flight", "Client requests currently being handled"),
    http_body_bytes: balance_bytes("http_body", "Bytes of request and response bodies held in memory"),
    http_connections: gauge("http_connections", "Open client connections"),
    http_slow_requests: counter("http_slow_requests", "Requests that took longer than log_slow_request"),
    http_pinned_scans: gauge("http_pinned_scans", "Revisions pinned by paginated scans"),
    watchers: gauge("watchers", "Active watches"),
    watch_events: counter("watch_events", "Events delivered to watchers"),
    watchers_cut: counter("watchers_cut", "Watches disconnected because the client was too slow"),
    log_fsync: histogram("log_fsync_duration", "Time to fsync the Raft log"),
    commit: histogram("commit_duration", "Time from proposing a write to applying it, on the leader"),
    apply: histogram("apply_duration", "Time to apply a batch of committed entries"),
    checkpoint: histogram("checkpoint_duration", "Time to write a checkpoint"),
    read_index: histogram(
        "raft_read_index_duration",
        "Time to obtain a read index from a quorum or the leader"
    ),
    cluster_health: gauge("cluster_health", "Verdict on the cluster: 0 healthy, 1 degraded, 2 unavailable, 3 unknown"),
    term: gauge("raft_term", "Current Raft term"),
    is_leader: gauge("raft_is_leader", "1 if this node is the leader, otherwise 0"),
    has_leader: gauge("raft_has_leader", "1 if a leader is known, otherwise 0"),
    is_learner: gauge("raft_is_learner", "1 if this node is a non-voting member, otherwise 0"),
    members: gauge("raft_members", "Cluster members"),
    voters: gauge("raft_voters", "Voting members"),
    leader_changes: counter("raft_leader_changes", "Leader changes observed, including losses of the leader"),
    proposals_pending: gauge("raft_proposals_pending", "Proposals awaiting an outcome on this node as leader"),
    proposals_failed: counter(
        "raft_proposals_failed",
        "Proposals of this node that failed or have an unknown outcome"
    ),
    read_indexes_failed: counter("raft_read_indexes_failed", "Failed read index rounds; the affected reads are retried"),
    expired_keys: counter("expired_keys", "Keys expired by this node as leader, without those that a write found overdue"),
    leases: gauge("leases", "Active leases"),
    expired_leases: counter("expired_leases", "Leases expired by this node as leader"),
    commit_index: gauge("raft_commit_index", "Highest log index known to be committed"),
    applied_index: gauge("raft_applied_index", "Highest log index applied"),
    last_log_index: gauge("raft_last_log_index", "Highest log index stored"),
    snapshot_index: gauge("raft_snapshot_index", "Log index of the last snapshot"),
    applied_entries: counter("applied_entries", "Log entries applied since startup"),
    slow_applies: counter("slow_applies", "Batches that took 100 ms or longer to apply"),
    revision: gauge("revision", "Current revision of the store"),
    replica_members: gauge("replica_members", "Members of an eventually consistent store"),
    replica_unsent_changes: gauge(
        "replica_unsent_changes",
        "Revisions of this node not yet acknowledged by the member that lags most"
    ),
    replica_taken: counter("replica_taken_versions", "Versions accepted from other members"),
    replica_conflicts: counter("replica_conflicts", "Conflicts between concurrent writes of a key"),
    replica_walks: counter("replica_walks", "Anti-entropy scans of other members"),
    replica_returns: counter("replica_returns", "Full resyncs after this node missed purged tombstones"),
    replica_differences: counter("replica_differences", "Keys that unexpectedly differed between replicas"),
    replica_sent_bytes: counter("replica_sent_bytes", "Bytes of replication requests sent to other members"),
    replica_received_bytes: counter("replica_received_bytes", "Bytes of replication responses received from other members"),
    replica_tombstones: gauge("replica_tombstones", "Tombstones and expired keys not yet purged"),
    replica_origins: gauge("replica_origins", "Origins in this node's version vector"),
    replica_clock_offset_ms: balance(
        "replica_clock_offset_ms",
        "Milliseconds by which this node's clock is ahead of the members' median"
    ),
    peer_connections: gauge("peer_connections", "Open connections to peers"),
    snapshot_send: histogram("snapshot_send_duration", "Time to send a snapshot to a peer, including its installation"),
    snapshot_send_failures: counter(
        "snapshot_send_failures",
        "Failed snapshot transfers to peers"
    ),
    snapshot_sent_bytes: counter_bytes("snapshot_sent", "Bytes of snapshots sent"),
    snapshot_receive: histogram("snapshot_receive_duration", "Time to receive a snapshot, from its first chunk to its last"),
    snapshot_receive_failures: counter(
        "snapshot_receive_failures",
        "Incoming snapshot transfers that failed to complete"
    ),
    snapshot_received_bytes: counter_bytes("snapshot_received", "Bytes of snapshots received"),
    peer_requests: gauge("peer_requests", "Requests to peers awaiting a response"),
    peer_serving: gauge("peer_serving", "Requests from peers currently being handled"),
    raft_requests: gauge("raft_requests", "Reads and writes in flight"),
    log_waiting: gauge("log_waiting", "Appends waiting for a log flush"),
    log_staged_bytes: gauge_bytes("log_staged", "Bytes waiting for a log flush"),
    keys: gauge("keys", "Keys in the store"),
    oldest_revision: gauge("oldest_revision", "Oldest readable revision"),
    history_changes: gauge("history_changes", "Changes retained in the history"),
    history_bytes: gauge_bytes("history", "Size of the retained history"),
    db_file_bytes: gauge_bytes("db_file", "Size of the database file"),
    db_live_bytes: gauge_bytes("db_live", "Bytes of the database file used by the current state"),
    db_held_bytes: gauge_bytes("db_held", "Bytes of the database file used only by older states that are still being read"),
    compression_ratio: ratio("compression_ratio", "Plain size of the keys, values and history divided by their stored size; NaN if unknown"),
    compression_saved_bytes: gauge_bytes("compression_saved", "Plain size of the keys, values and history minus their stored size"),
    compacting: gauge("db_compacting", "1 while the database file is being compacted, otherwise 0"),
    compactions: counter("db_compactions", "Finished compactions of the database file"),
    db_dirty_bytes: gauge_bytes("db_dirty", "Size of the dirty pages not yet written to disk"),
    cache_bytes: gauge_bytes("cache", "Memory used by the page cache"),
    cache_limit_bytes: gauge_bytes("cache_limit", "Memory limit of the page cache"),
    log_bytes: gauge_bytes("log", "Size of the Raft log"),
    log_appended_bytes: counter_bytes("log_appended", "Bytes written to the Raft log"),
    scrub_bytes: counter_bytes("scrub", "Bytes verified by the scrub"),
    scrub_passes: counter("scrub_passes", "Scrub passes over the store and the log"),
    scrub_damaged: gauge("scrub_damaged", "Corruptions found by the last scrub pass"),
    tls_expires_seconds: gauge(
        "tls_expires_seconds",
        "Earliest expiry in this node's certificate chain, in Unix seconds; 0 without TLS"
    ),
    tls_renew_by_seconds: gauge(
        "tls_renew_by_seconds",
        "Time from which the renewal of a certificate in that chain is overdue, in Unix seconds; 0 without TLS"
    ),
    tls_reload_failures: counter("tls_reload_failures", "Failed TLS certificate reloads"),
    quota_exempt_bytes: gauge_bytes("quota_exempt", "Live bytes that hold idempotency keys, and do not count toward the quota; 0 without a quota"),
    quota_bytes: gauge_bytes("quota", "Limit on conuredb_db_live_bytes minus the exempt bytes; 0 without a quota"),
    storage_full: gauge("storage_full", "1 while the disk is full, otherwise 0"),
    backup_state: gauge("backup_state", "0 off, 1 standby, 2 ok, 3 starting, 4 behind, 5 refused, 6 shared"),
    backup_revision: gauge("backup_revision", "Newest restorable revision, on the leader"),
    backup_lag_ms: gauge("backup_lag_ms", "Age of the oldest write that the location lacks, on the leader"),
    backup_verified_revision: gauge("backup_verified_revision", "Last revision that was read back, on the leader"),
    backup_verified_timestamp: gauge("backup_verified_timestamp_seconds", "Start of that verification, in Unix seconds; 0 before the first"),
    backup_verifications: counter("backup_verifications", "Successful verifications"),
    backup_resumed_verifications: counter("backup_resumed_verifications", "Those of them that an earlier leader had begun"),
    backup_verified_bytes: counter_bytes("backup_verified", "Bytes read back from the location"),
    backup_uploaded_bytes: counter_bytes("backup_uploaded", "Bytes uploaded to the location"),
    backup_snapshots: counter("backup_snapshots", "Snapshots uploaded to the location"),
    backup_errors: counter("backup_errors", "Failed attempts to use the location"),
    backup_failed_deletes: counter("backup_failed_deletes", "Failed deletes of expired or merged objects"),
    backup_gaps: counter("backup_gaps", "Times that the backup could not be continued or had lost objects"),
}

/// The threshold for a slow apply, which delays all later batches. etcd warns at the same threshold.
pub const SLOW_APPLY_MS: u64 = 100;

impl Metrics {
    /// Sets the source of process statistics. Only the first call has an effect.
    pub fn sample_by(&self, sampler: Sampler) {
        let _ = self.sampler.set(sampler);
    }

    /// Counts a completed request. `route` and `method` must come from fixed sets.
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
    pub(crate) fn observe_rejected(&self, limit: &'static str) {
        self.http.reject(limit);
    }

    /// Encodes the series that name no user and no prefix.
    pub fn encode(&self) -> Result<String, fmt::Error> {
        self.encode_with(None)
    }

    /// Encodes the response body of `/metrics`.
    pub fn encode_with(&self, tenants: Option<TenantSeries>) -> Result<String, fmt::Error> {
        let (mut text, _) = self.encode_own(tenants)?;
        encode_eof(&mut text)?;
        Ok(text)
    }

    /// Encodes the metrics without the end marker, and returns them with the process statistics.
    fn encode_own(&self, tenants: Option<TenantSeries>) -> Result<(String, Sample), fmt::Error> {
        let sample = self.sampler.get().map(|sampler| sampler());
        if let Some(sample) = &sample {
            self.process.update(sample);
        }
        let mut text = String::new();
        encode_registry(&mut text, &self.registry)?;
        encode_registry(&mut text, &self.process_registry)?;
        if let Some(tenants) = tenants {
            let mut registry = Registry::default();
            registry.register_collector(Box::new(tenants));
            encode_registry(&mut text, &registry)?;
        }
        Ok((text, sample.unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn names_are_prefixed_and_durations_are_in_seconds() {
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
        let text = metrics.encode().expect("writing to a string cannot fail");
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
            assert!(text.lines().any(|actual| actual == line), "{line} is missing from\n{text}");
        }
        assert!(text.ends_with("# EOF\n"));
        assert_eq!(text.matches("# EOF").count(), 1);
        let unprefixed = text.lines().filter(|line| {
            !line.starts_with('#')
                && !line.starts_with("conuredb_")
                && !line.starts_with("process_")
        });
        assert_eq!(unprefixed.count(), 0);
    }

    #[test]
    fn peer_metrics_are_cleared_on_membership_change() {
        let metrics = Metrics::new("1");
        metrics.peers.observe_round_trip("node2", Duration::from_millis(1));
        metrics.peers.set_lag("node2", 3);
        let text = metrics.encode().unwrap();
        assert!(text.contains("conuredb_peer_lag_entries{peer=\"node2\"} 3"), "{text}");
        metrics.peers.forget();
        assert!(!metrics.encode().unwrap().contains("node2"));
    }
}
