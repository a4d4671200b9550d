//! The division of the memory, as a metric.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::{Registry, Unit};

use super::kinds::{Gauge, InFlight};
use crate::memory::MemoryPlan;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PartLabels {
    part: &'static str,
}

#[derive(Default)]
pub struct MemoryMetrics {
    budgets: Family<PartLabels, Gauge>,
    limit: Gauge,
    pub waiters: Gauge,
}

impl MemoryMetrics {
    pub fn new(registry: &mut Registry) -> MemoryMetrics {
        let memory = MemoryMetrics::default();
        let help = "Memory that the process may use";
        registry.register_with_unit("memory_limit", help, Unit::Bytes, memory.limit.clone());
        let help = "Memory that is set aside for each part of the process";
        registry.register_with_unit("memory_budget", help, Unit::Bytes, memory.budgets.clone());
        let help = "Responses of the etcd API and watchers that wait for memory";
        registry.register("memory_waiters", help, memory.waiters.clone());
        memory
    }

    /// Counts a waiter until the result is dropped.
    pub fn waiter(&self) -> InFlight {
        InFlight::new(&self.waiters)
    }

    pub fn show(&self, plan: &MemoryPlan) {
        self.limit.set(plan.total_bytes());
        for (part, len_bytes) in plan.parts() {
            self.budgets.get_or_create(&PartLabels { part }).set(len_bytes);
        }
    }
}
