//! Round-trip time estimates for each peer, from which the timeouts of fast failover and of membership probes follow.
//!
//! The estimate is the median of the last few samples, so that one delayed response does not change it. A pause
//! of either node delays all requests in flight, so of overlapping requests only the first to finish is a sample.
//!
//! A request that waited out an outage measures the outage. The estimate therefore ignores a sample during which another
//! request to that peer failed or the leader changed. A link that is too slow causes both, so its warning uses all samples.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use crate::types::NodeId;

/// The number of samples kept per peer.
const WINDOW: usize = 5;

/// The number of consecutive samples that must be slow before the link counts as slow.
const LASTING_SAMPLES: usize = 3;

/// The recent round-trip times to each member.
#[derive(Default)]
pub(crate) struct RoundTrips {
    peers: BTreeMap<NodeId, Samples>,
    leader_changed_at: Option<Instant>,
}

/// The samples of one peer, newest first.
#[derive(Default)]
struct Samples {
    all: VecDeque<Duration>,
    undisturbed: VecDeque<Duration>,
    received_at: Option<Instant>,
    failed_at: Option<Instant>,
}

impl RoundTrips {
    /// Records the response, just received, to a request that was sent at `sent`.
    pub(crate) fn record(&mut self, peer: NodeId, sent: Instant) {
        let samples = self.peers.entry(peer).or_default();
        if Some(sent) < samples.received_at {
            return;
        }
        samples.received_at = Some(Instant::now());
        samples.all.push_front(sent.elapsed());
        samples.all.truncate(LASTING_SAMPLES);
        if Some(sent) >= samples.failed_at.max(self.leader_changed_at) {
            samples.undisturbed.push_front(sent.elapsed());
            samples.undisturbed.truncate(WINDOW);
        }
    }

    pub(crate) fn note_failure(&mut self, peer: NodeId) {
        self.peers.entry(peer).or_default().failed_at = Some(Instant::now());
    }

    pub(crate) fn note_leader_change(&mut self) {
        self.leader_changed_at = Some(Instant::now());
    }

    /// Returns the estimate for `peer`, or `None` before the first sample.
    pub(crate) fn estimate(&self, peer: NodeId) -> Option<Duration> {
        let mut samples = Vec::from(self.peers.get(&peer)?.undisturbed.clone());
        samples.sort_unstable();
        Some(samples[samples.len().checked_sub(1)? / 2])
    }

    pub(crate) fn longest(&self) -> Option<Duration> {
        self.peers.keys().filter_map(|peer| self.estimate(*peer)).max()
    }

    /// Returns the shortest of the last [`LASTING_SAMPLES`] round trips, or `None` if there are fewer.
    pub(crate) fn lasting(&self, peer: NodeId) -> Option<Duration> {
        let samples = &self.peers.get(&peer)?.all;
        samples.iter().copied().min().filter(|_| samples.len() == LASTING_SAMPLES)
    }

    /// Discards the samples of the peers for which `is_member` is false.
    pub(crate) fn retain(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.peers.retain(|peer, _| is_member(peer));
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
    async fn estimate_ignores_samples_that_span_an_outage() {
        for note_outage in
            [RoundTrips::note_leader_change, |it: &mut RoundTrips| it.note_failure(1)]
        {
            let mut round_trips = RoundTrips::default();
            measure(&mut round_trips, 10).await;
            for _ in 0..WINDOW {
                let sent = Instant::now();
                tokio::time::advance(Duration::from_secs(2)).await;
                note_outage(&mut round_trips);
                round_trips.record(1, sent);
            }
            assert_eq!(round_trips.estimate(1), Some(Duration::from_millis(10)));
        }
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
