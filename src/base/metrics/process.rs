//! Process and disk statistics, sampled from the operating system on each scrape.
//!
//! The process metrics have Prometheus's standard names, so that generic dashboards and alerts work.

use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge;
use prometheus_client::registry::{Registry, Unit};

use super::kinds::{self, Gauge, gauge_bytes};
use crate::logs;

/// A sample of the statistics. A field that is `None` leaves its metric unchanged.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    /// The user and system CPU time of all threads since the process started.
    pub cpu_seconds: Option<f64>,
    pub resident_bytes: Option<u64>,
    pub virtual_bytes: Option<u64>,
    pub open_fds: Option<u64>,
    pub max_fds: Option<u64>,
    pub threads: Option<u64>,
    /// The start time, in seconds since the Unix epoch.
    pub start_time_seconds: Option<f64>,
    /// The free space available to the data directory.
    pub disk_free_bytes: Option<u64>,
}

pub(crate) struct ProcessMetrics {
    cpu_seconds: Counter<f64, AtomicU64>,
    resident_bytes: Gauge,
    virtual_bytes: Gauge,
    open_fds: Gauge,
    max_fds: Gauge,
    threads: Gauge,
    start_time_seconds: gauge::Gauge<f64, AtomicU64>,
    disk_free_bytes: Gauge,
    dropped_log_lines: Counter,
}

impl ProcessMetrics {
    pub(crate) fn new(registry: &mut Registry, process_registry: &mut Registry) -> ProcessMetrics {
        let (cpu_seconds, start_time_seconds) = (Counter::default(), gauge::Gauge::default());
        let help = "CPU time of all threads";
        process_registry.register_with_unit(
            "process_cpu",
            help,
            Unit::Seconds,
            cpu_seconds.clone(),
        );
        let help = "Start time of the process since the Unix epoch";
        let started = start_time_seconds.clone();
        process_registry.register_with_unit("process_start_time", help, Unit::Seconds, started);
        let dropped_log_lines = Counter::default();
        let help = "Log lines dropped because standard error was not being read";
        registry.register("log_lines_dropped", help, dropped_log_lines.clone());
        ProcessMetrics {
            dropped_log_lines,
            cpu_seconds,
            start_time_seconds,
            resident_bytes: gauge_bytes(
                process_registry,
                "process_resident_memory",
                "Resident memory size",
            ),
            virtual_bytes: gauge_bytes(
                process_registry,
                "process_virtual_memory",
                "Virtual memory size",
            ),
            open_fds: kinds::gauge(process_registry, "process_open_fds", "Open file descriptors"),
            max_fds: kinds::gauge(
                process_registry,
                "process_max_fds",
                "Maximum number of open file descriptors",
            ),
            threads: kinds::gauge(process_registry, "process_threads", "Threads of the process"),
            disk_free_bytes: gauge_bytes(
                registry,
                "disk_free",
                "Free disk space available to the data directory",
            ),
        }
    }

    pub(crate) fn update(&self, sample: &Sample) {
        self.dropped_log_lines.inner().store(logs::dropped_lines(), Ordering::Relaxed);
        if let Some(seconds) = sample.cpu_seconds {
            // The library's counter only supports increments, but the sample is a total.
            self.cpu_seconds.inner().store(seconds.to_bits(), Ordering::Relaxed);
        }
        if let Some(seconds) = sample.start_time_seconds {
            self.start_time_seconds.set(seconds);
        }
        for (gauge, value) in [
            (&self.resident_bytes, sample.resident_bytes),
            (&self.virtual_bytes, sample.virtual_bytes),
            (&self.open_fds, sample.open_fds),
            (&self.max_fds, sample.max_fds),
            (&self.threads, sample.threads),
            (&self.disk_free_bytes, sample.disk_free_bytes),
        ] {
            if let Some(value) = value {
                gauge.set(value);
            }
        }
    }
}
