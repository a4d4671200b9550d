//! The kinds of metrics, and how each is registered.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::metrics::histogram::{self as distribution, exponential_buckets};
use prometheus_client::metrics::{counter, gauge};
use prometheus_client::registry::{Registry, Unit};

/// A value that is set: a size, an index, a number of things there are now.
pub type Gauge = gauge::Gauge<u64, AtomicU64>;

/// What may be below zero: a difference, or what is taken and given back by several threads, in any order.
pub type Balance = gauge::Gauge;

/// A number of things that happened since the process started.
pub type Counter = counter::Counter;

/// A histogram of durations.
///
/// Buckets double from 50 µs, about an fdatasync on preallocated blocks, up to 26 s, above every
/// default time limit: one set of buckets serves a disk's flush and a request that waited for an
/// election.
#[derive(Clone, Debug)]
pub struct Histogram(distribution::Histogram);

impl Histogram {
    pub fn observe(&self, elapsed: Duration) {
        self.0.observe(elapsed.as_secs_f64());
    }
}

/// The buckets of a histogram, for families.
pub fn buckets() -> distribution::Histogram {
    distribution::Histogram::new(exponential_buckets(50e-6, 2.0, 20))
}

/// Counts one thing in a gauge for as long as it lives, however it ends: a place in a queue, a request under way.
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

/// The type of a metric that is registered by the function of this name.
macro_rules! type_of {
    (gauge) => {
        $crate::metrics::kinds::Gauge
    };
    (gauge_bytes) => {
        $crate::metrics::kinds::Gauge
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

pub fn gauge(registry: &mut Registry, name: &str, help: &str) -> Gauge {
    let gauge = Gauge::default();
    registry.register(name, help, gauge.clone());
    gauge
}

/// The name gets `_bytes` behind it.
pub fn gauge_bytes(registry: &mut Registry, name: &str, help: &str) -> Gauge {
    let gauge = Gauge::default();
    registry.register_with_unit(name, help, Unit::Bytes, gauge.clone());
    gauge
}

pub fn balance(registry: &mut Registry, name: &str, help: &str) -> Balance {
    let balance = Balance::default();
    registry.register(name, help, balance.clone());
    balance
}

/// The name gets `_bytes` behind it.
pub fn balance_bytes(registry: &mut Registry, name: &str, help: &str) -> Balance {
    let balance = Balance::default();
    registry.register_with_unit(name, help, Unit::Bytes, balance.clone());
    balance
}

/// The name gets `_total` behind it.
pub fn counter(registry: &mut Registry, name: &str, help: &str) -> Counter {
    let counter = Counter::default();
    registry.register(name, help, counter.clone());
    counter
}

/// The name gets `_bytes_total` behind it.
pub fn counter_bytes(registry: &mut Registry, name: &str, help: &str) -> Counter {
    let counter = Counter::default();
    registry.register_with_unit(name, help, Unit::Bytes, counter.clone());
    counter
}

/// The name gets `_seconds` behind it.
pub fn histogram(registry: &mut Registry, name: &str, help: &str) -> Histogram {
    let histogram = Histogram(buckets());
    registry.register_with_unit(name, help, Unit::Seconds, histogram.0.clone());
    histogram
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_in_flight_is_counted_until_it_ends() {
        let gauge = Gauge::default();
        let in_flight = [InFlight::new(&gauge), InFlight::new(&gauge)];
        assert_eq!(gauge.get(), 2);
        drop(in_flight);
        assert_eq!(gauge.get(), 0);
    }
}
