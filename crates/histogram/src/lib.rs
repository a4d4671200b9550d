//! Histograms for openraft's statistics, with one bucket per power of two.
//!
//! openraft maintains histograms even without its `runtime-stats` feature. The published crate that has the same name
//! as this one (up to 0.2.4) builds tables for all sixteen of its precisions on first use: 26 MB, more than the rest of
//! an idle node. This crate provides only the calls that openraft makes, and replaces the published one until that
//! crate or openraft fixes the problem.

use std::fmt;
use std::marker::PhantomData;

/// A histogram that buckets values by bit length.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    counts: Vec<u64>,
    /// Unused, but openraft specifies the type parameter.
    _slot: PhantomData<T>,
}

/// Percentiles, each reported as the upper bound of its bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

/// A list of named histograms.
#[derive(Debug, Clone, Default)]
pub struct AsciiChart(Vec<(String, Histogram)>);

impl<T> Histogram<T> {
    pub fn new() -> Histogram<T> {
        Histogram { counts: vec![0; u64::BITS as usize + 1], _slot: PhantomData }
    }

    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    pub fn record_n(&mut self, value: u64, times: u64) {
        self.counts[(u64::BITS - value.leading_zeros()) as usize] += times;
    }

    pub fn percentile_stats(&self) -> PercentileStats {
        let samples: u64 = self.counts.iter().sum();
        let [p50, p90, p99, p99_9] = [500, 900, 990, 999].map(|permille| {
            let mut seen = 0;
            let below = self.counts.iter().take_while(|count| {
                seen += u128::from(**count);
                seen * 1_000 < u128::from(samples) * permille
            });
            ((1_u128 << below.count()) - 1) as u64
        });
        PercentileStats { samples, p50, p90, p99, p99_9 }
    }
}

impl<T> Default for Histogram<T> {
    fn default() -> Histogram<T> {
        Histogram::new()
    }
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PercentileStats { samples, p50, p90, p99, p99_9 } = self;
        write!(f, "samples={samples} p50={p50} p90={p90} p99={p99} p99.9={p99_9}")
    }
}

impl AsciiChart {
    pub fn new() -> AsciiChart {
        AsciiChart::default()
    }

    pub fn add(mut self, name: &str, histogram: Histogram) -> AsciiChart {
        self.0.push((name.to_owned(), histogram));
        self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(name, histogram)| {
            writeln!(f, "{name}: {}", histogram.percentile_stats())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_is_the_upper_bound_of_its_bucket() {
        let mut histogram = Histogram::<()>::new();
        assert_eq!(histogram.percentile_stats().p99_9, 0);
        for (value, times) in [(0, 500), (5, 400), (1_024, 90), (u64::MAX, 10)] {
            histogram.record_n(value, times);
        }
        let stats = PercentileStats { samples: 1_000, p50: 0, p90: 7, p99: 2_047, p99_9: u64::MAX };
        assert_eq!(histogram.percentile_stats(), stats);
    }
}
