//! The metric types and their registration.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::histogram::{self as distribution, exponential_buckets};
use prometheus_client::metrics::{TypedMetric, counter, gauge};
use prometheus_client::registry::{Registry, Unit};

/// A current value, such as a size, an index or a count.
pub type Gauge = gauge::Gauge<u64, AtomicU64>;

/// A gauge that is a quotient.
pub(crate) type Ratio = gauge::Gauge<f64, AtomicU64>;

/// A signed gauge: a difference, or a value that several threads add to and subtract from in any order.
pub(crate) type Balance = gauge::Gauge;

/// A count of events since the process started.
pub(crate) type Counter = counter::Counter;

/// A histogram of durations.
///
/// The buckets double from 50 µs, about one fdatasync on preallocated blocks, up to 26 s. One set of buckets thus
/// covers both a disk flush and a request that waited for an election.
#[derive(Clone, Debug)]
pub struct Histogram(pub(super) distribution::Histogram);

impl Histogram {
    pub fn observe(&self, elapsed: Duration) {
        self.0.observe(elapsed.as_secs_f64());
    }
}

/// Creates a histogram with the standard buckets, for use in metric families.
pub(crate) fn buckets() -> distribution::Histogram {
    distribution::Histogram::new(exponential_buckets(50e-6, 2.0, 20))
}

/// A guard that increments a gauge until it is dropped, for example for a queue slot or an in-flight request.
#[derive(Debug)]
pub struct InFlight(Gauge);

impl InFlight {
    pub fn new(gauge: &Gauge) -> InFlight {
        gauge.inc();
        InFlight(gauge.clone())
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Expands to the type of the metric that the function with this name registers.
macro_rules! type_of {
    (gauge) => {
        $crate::metrics::kinds::Gauge
    };
    (gauge_bytes) => {
        $crate::metrics::kinds::Gauge
    };
    (ratio) => {
        $crate::metrics::kinds::Ratio
    };
    (balance) => {
        $crate::metrics::kinds::Balance
    };
    (balance_bytes) => {
        $crate::metrics::kinds::Balance
    };
    (counter) => {
        $crate::metrics::kinds::Counter
    };
    (counter_bytes) => {
        $crate::metrics::kinds::Counter
    };
    (histogram) => {
        $crate::metrics::kinds::Histogram
    };
}
pub(super) use type_of;

pub(crate) fn gauge(registry: &mut Registry, name: &str, help: &str) -> Gauge {
    let gauge = Gauge::default();
    registry.register(name, help, gauge.clone());
    gauge
}

/// Registers a gauge with the suffix `_bytes`.
pub(crate) fn gauge_bytes(registry: &mut Registry, name: &str, help: &str) -> Gauge {
    let gauge = Gauge::default();
    registry.register_with_unit(name, help, Unit::Bytes, gauge.clone());
    gauge
}

pub(crate) fn ratio(registry: &mut Registry, name: &str, help: &str) -> Ratio {
    let ratio = Ratio::default();
    registry.register(name, help, ratio.clone());
    ratio
}

pub(crate) fn balance(registry: &mut Registry, name: &str, help: &str) -> Balance {
    let balance = Balance::default();
    registry.register(name, help, balance.clone());
    balance
}

/// Registers a signed gauge with the suffix `_bytes`.
pub(crate) fn balance_bytes(registry: &mut Registry, name: &str, help: &str) -> Balance {
    let balance = Balance::default();
    registry.register_with_unit(name, help, Unit::Bytes, balance.clone());
    balance
}

/// Registers a counter with the suffix `_total`.
pub(crate) fn counter(registry: &mut Registry, name: &str, help: &str) -> Counter {
    let counter = Counter::default();
    registry.register(name, help, counter.clone());
    counter
}

/// Registers a counter with the suffix `_bytes_total`.
pub(crate) fn counter_bytes(registry: &mut Registry, name: &str, help: &str) -> Counter {
    let counter = Counter::default();
    registry.register_with_unit(name, help, Unit::Bytes, counter.clone());
    counter
}

/// Registers a histogram with the suffix `_seconds`.
pub(crate) fn histogram(registry: &mut Registry, name: &str, help: &str) -> Histogram {
    let histogram = Histogram(buckets());
    registry.register_with_unit(name, help, Unit::Seconds, histogram.0.clone());
    histogram
}

/// Encodes the series of one metric, each with its labels.
pub(super) fn encode_family<'a, M: EncodeMetric + TypedMetric + 'a>(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    mut series: impl Iterator<Item = (impl EncodeLabelSet, &'a M)>,
) -> std::fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, M::TYPE)?;
    series.try_for_each(|(labels, metric)| metric.encode(family.encode_family(&labels)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_flight_guard_counts_until_dropped() {
        let gauge = Gauge::default();
        let in_flight = [InFlight::new(&gauge), InFlight::new(&gauge)];
        assert_eq!(gauge.get(), 2);
        drop(in_flight);
        assert_eq!(gauge.get(), 0);
    }
}
