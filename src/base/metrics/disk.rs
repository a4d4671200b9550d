//! Metrics about the background requests to the store's disk.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::{Registry, Unit};

use super::kinds::Counter;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CauseLabels {
    cause: &'static str,
}

#[derive(Default)]
pub struct DiskMetrics {
    requests: Family<CauseLabels, Counter>,
    bytes: Family<CauseLabels, Counter>,
}

impl DiskMetrics {
    pub fn new(registry: &mut Registry) -> DiskMetrics {
        let disk = DiskMetrics::default();
        let help = "Paced requests to the store's disk, by cause: checkpoint, checkpoint_read, scan or warm_up. Reads that the kernel's cache served are included";
        registry.register("disk_background_requests", help, disk.requests.clone());
        let help = "Bytes of the paced requests, by cause";
        registry.register_with_unit("disk_background", help, Unit::Bytes, disk.bytes.clone());
        // A family without series would be left out, as with an engine that counts nothing.
        disk.set_totals("checkpoint", 0, 0);
        disk
    }

    /// Raises the counters of `cause` to these totals.
    pub fn set_totals(&self, cause: &'static str, requests: u64, bytes: u64) {
        for (family, total) in [(&self.requests, requests), (&self.bytes, bytes)] {
            let counter = family.get_or_create(&CauseLabels { cause });
            counter.inc_by(total.saturating_sub(counter.get()));
        }
    }
}
