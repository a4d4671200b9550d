//! Round-trip time estimates for each peer, from which the timeouts of fast failover and of membership probes follow.
//!
//! The estimate is the median of the last few samples, so that one delayed response does not change it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::types::NodeId;

/// The number of samples kept per peer.
const WINDOW: usize = 5;

/// The recent round-trip times to each member.
#[derive(Default)]
pub(crate) struct RoundTrips(BTreeMap<NodeId, VecDeque<Duration>>);

impl RoundTrips {
    pub(crate) fn record(&mut self, peer: NodeId, round_trip: Duration) {
        let samples = self.0.entry(peer).or_default();
        if samples.len() == WINDOW {
            samples.pop_front();
        }
        samples.push_back(round_trip);
    }

    /// Returns the estimate for `peer`, or `None` before the first sample.
    pub(crate) fn estimate(&self, peer: NodeId) -> Option<Duration> {
        let mut samples = Vec::from(self.0.get(&peer)?.clone());
        samples.sort_unstable();
        Some(samples[(samples.len() - 1) / 2])
    }

    /// Discards the samples of the peers for which `is_member` is false.
    pub(crate) fn retain(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.0.retain(|peer, _| is_member(peer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_ignores_outliers_and_follows_a_lasting_change() {
        let mut round_trips = RoundTrips::default();
        assert_eq!(round_trips.estimate(1), None);
        let estimates = [10, 900, 10, 10, 10, 300, 300, 300].map(|ms| {
            round_trips.record(1, Duration::from_millis(ms));
            round_trips.estimate(1).expect("there is a sample").as_millis()
        });
        assert_eq!(estimates, [10, 10, 10, 10, 10, 10, 10, 300]);
        round_trips.retain(|peer| *peer != 1);
        assert_eq!(round_trips.estimate(1), None);
    }
}
