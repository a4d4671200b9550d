//! Round-trip time estimates for each peer, from which the timeouts of fast failover and of membership probes follow.
//!
//! The estimate is the median of the last few samples, so that one delayed response does not change it. A pause
//! of either node delays all requests in flight, so of overlapping requests only the first to finish is a sample.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use crate::types::NodeId;

/// The number of samples kept per peer.
const WINDOW: usize = 5;

/// The number of consecutive samples that must be slow before the link counts as slow.
const LASTING_SAMPLES: usize = 3;

/// The recent round-trip times to each member, oldest first, each with the time of its response.
#[derive(Default)]
pub(crate) struct RoundTrips(BTreeMap<NodeId, VecDeque<(Duration, Instant)>>);

impl RoundTrips {
    /// Records the response, just received, to a request that was sent at `sent`.
    pub(crate) fn record(&mut self, peer: NodeId, sent: Instant) {
        let samples = self.0.entry(peer).or_default();
        if samples.back().is_some_and(|(_, received)| sent < *received) {
            return;
        }
        if samples.len() == WINDOW {
            samples.pop_front();
        }
        samples.push_back((sent.elapsed(), Instant::now()));
    }

    /// Returns the estimate for `peer`, or `None` before the first sample.
    pub(crate) fn estimate(&self, peer: NodeId) -> Option<Duration> {
        let mut samples: Vec<Duration> = self.0.get(&peer)?.iter().map(|(time, _)| *time).collect();
        samples.sort_unstable();
        Some(samples[(samples.len() - 1) / 2])
    }

    /// Returns the shortest of the last [`LASTING_SAMPLES`] round trips, or `None` if there are fewer.
    pub(crate) fn lasting(&self, peer: NodeId) -> Option<Duration> {
        let samples = self.0.get(&peer).filter(|samples| samples.len() >= LASTING_SAMPLES)?;
        samples.iter().rev().take(LASTING_SAMPLES).map(|(time, _)| *time).min()
    }

    /// Discards the samples of the peers for which `is_member` is false.
    pub(crate) fn retain(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.0.retain(|peer, _| is_member(peer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records four concurrent requests that take `ms`.
    async fn measure(round_trips: &mut RoundTrips, ms: u64) {
        let sent = Instant::now();
        tokio::time::advance(Duration::from_millis(ms)).await;
        (0..4).for_each(|_| round_trips.record(1, sent));
    }

    #[tokio::test(start_paused = true)]
    async fn link_is_slow_only_after_several_slow_round_trips() {
        let (mut round_trips, mut lasting) = (RoundTrips::default(), Vec::new());
        for ms in [3_000, 10, 900, 900, 900] {
            measure(&mut round_trips, ms).await;
            lasting.push(round_trips.lasting(1).map(|time| time.as_millis()));
        }
        assert_eq!(lasting, [None, None, Some(10), Some(10), Some(900)]);
    }

    #[tokio::test(start_paused = true)]
    async fn estimate_ignores_outliers_and_follows_a_lasting_change() {
        let (mut round_trips, mut estimates) = (RoundTrips::default(), Vec::new());
        assert_eq!(round_trips.estimate(1), None);
        for ms in [10, 900, 10, 10, 10, 300, 300, 300] {
            measure(&mut round_trips, ms).await;
            estimates.push(round_trips.estimate(1).expect("there is a sample").as_millis());
        }
        assert_eq!(estimates, [10, 10, 10, 10, 10, 10, 10, 300]);
        round_trips.retain(|peer| *peer != 1);
        assert_eq!(round_trips.estimate(1), None);
    }
}
