//! A node's measurements under the names that etcd gives them, for alerts and dashboards that were written for etcd.
//!
//! Only the etcd port serves these. A metric of etcd that measures nothing comparable here is left out.

use std::fmt;

use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use super::{GrpcMetrics, Metrics, TenantSeries};

impl Metrics {
    /// Encodes the response body of `/metrics` on the etcd port. `version` is the reported version of etcd.
    pub fn encode_for_etcd(
        &self,
        grpc: &GrpcMetrics,
        version: &'static str,
        tenants: Option<TenantSeries>,
    ) -> Result<String, fmt::Error> {
        let (mut text, sample) = self.encode_own(tenants)?;
        let mut registry = Registry::default();
        self.register_gauges(&mut registry);
        self.register_counters(&mut registry);
        self.register_histograms(&mut registry);
        // Alerts divide by this, so "no quota" cannot be 0. The disk is the limit then.
        let limit_bytes = match self.quota_bytes.get() {
            0 => sample.disk_free_bytes.map(|free| free.saturating_add(self.db_file_bytes.get())),
            quota_bytes => Some(quota_bytes),
        };
        if let Some(bytes) = limit_bytes {
            let help = "Size quota, or without one the size at which the database file would fill the disk";
            registry.register("etcd_server_quota_backend_bytes", help, ConstGauge::new(bytes));
        }
        registry.sub_registry_with_label(("server_version".into(), version.into())).register(
            "etcd_server_version",
            "Version of etcd whose API is served",
            ConstGauge::new(1_u64),
        );
        registry.register_collector(Box::new(self.traffic.clone()));
        registry.register_collector(Box::new(grpc.clone()));
        encode_registry(&mut text, &registry)?;
        encode_eof(&mut text)?;
        Ok(text)
    }

    fn register_gauges(&self, registry: &mut Registry) {
        for (name, help, gauge) in [
            ("etcd_server_has_leader", "1 if a leader is known", &self.has_leader),
            ("etcd_server_is_leader", "1 if this node is the leader", &self.is_leader),
            ("etcd_server_is_learner", "1 if this node does not vote", &self.is_learner),
            (
                "etcd_server_proposals_pending",
                "Writes awaiting an outcome",
                &self.proposals_pending,
            ),
            ("etcd_server_proposals_committed_total", "Committed log index", &self.commit_index),
            ("etcd_server_proposals_applied_total", "Applied log index", &self.applied_index),
            ("etcd_mvcc_db_total_size_in_bytes", "Size of the file", &self.db_file_bytes),
            ("etcd_mvcc_db_total_size_in_use_in_bytes", "Bytes in use", &self.db_live_bytes),
            ("etcd_debugging_mvcc_keys_total", "Keys in the store", &self.keys),
            ("etcd_debugging_mvcc_current_revision", "Current revision", &self.revision),
            ("etcd_debugging_mvcc_compact_revision", "Oldest revision", &self.oldest_revision),
            ("etcd_debugging_mvcc_watcher_total", "Active watches", &self.watchers),
        ] {
            registry.register(name, help, gauge.clone());
        }
    }

    fn register_counters(&self, registry: &mut Registry) {
        for (name, help, counter) in [
            ("etcd_server_leader_changes_seen", "Leaders observed", &self.leaders_seen),
            ("etcd_server_proposals_failed", "Failed proposals", &self.proposals_failed),
            ("etcd_server_slow_apply", "Batches that took 100 ms to apply", &self.slow_applies),
            ("etcd_server_read_indexes_failed", "Failed read rounds", &self.read_indexes_failed),
        ] {
            registry.register(name, help, counter.clone());
        }
    }

    fn register_histograms(&self, registry: &mut Registry) {
        for (name, help, histogram) in [
            ("etcd_disk_wal_fsync_duration_seconds", "Time to fsync the log", &self.log_fsync),
            ("etcd_disk_backend_commit_duration_seconds", "Time of a checkpoint", &self.checkpoint),
        ] {
            registry.register(name, help, histogram.0.clone());
        }
    }
}
