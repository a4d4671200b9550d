//! Metrics about peers: round-trip time, replication lag, full disks and failed requests.

use std::collections::BTreeMap;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};

use super::kinds::{Balance, Counter, Gauge, buckets};
use crate::types::NodeId;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PeerLabels {
    peer: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LaneLabels {
    lane: &'static str,
}

/// The lanes, or purposes, of peer connections. Their series exist from the start, so that a failure rate is 0 rather
/// than absent.
const LANES: [&str; 4] = ["heartbeat", "raft", "forward", "snapshot"];

pub struct Peers {
    round_trip: Family<PeerLabels, Histogram, fn() -> Histogram>,
    lag: Family<PeerLabels, Gauge>,
    replica_lag: Family<PeerLabels, Gauge>,
    replica_clock: Family<PeerLabels, Balance>,
    failures: Family<LaneLabels, Counter>,
    storage_full: Family<PeerLabels, Gauge>,
}

impl Peers {
    pub fn new(registry: &mut Registry) -> Peers {
        let peers = Peers {
            round_trip: Family::new_with_constructor(buckets),
            lag: Family::default(),
            replica_lag: Family::default(),
            replica_clock: Family::default(),
            failures: Family::default(),
            storage_full: Family::default(),
        };
        registry.register_with_unit(
            "peer_round_trip",
            "Heartbeat round-trip time measured on the leader, by peer",
            Unit::Seconds,
            peers.round_trip.clone(),
        );
        let help = "Replication lag in log entries measured on the leader, by peer";
        registry.register("peer_lag_entries", help, peers.lag.clone());
        let help = "Age of the oldest change that a member is missing, by peer";
        registry.register_with_unit("replica_lag", help, Unit::Seconds, peers.replica_lag.clone());
        let help = "Milliseconds by which a member's clock is ahead of this node's, by peer";
        registry.register("replica_peer_clock_offset_ms", help, peers.replica_clock.clone());
        let help = "Requests to peers that got no response, by connection purpose (lane)";
        registry.register("peer_request_failures", help, peers.failures.clone());
        let help = "1 for each other member whose disk is full";
        registry.register("peer_storage_full", help, peers.storage_full.clone());
        for lane in LANES {
            drop(peers.failures.get_or_create(&LaneLabels { lane }));
        }
        peers
    }

    pub fn observe_round_trip(&self, peer: &str, elapsed: Duration) {
        let labels = PeerLabels { peer: peer.to_owned() };
        self.round_trip.get_or_create(&labels).observe(elapsed.as_secs_f64());
    }

    pub fn set_lag(&self, peer: &str, entries: u64) {
        self.lag.get_or_create(&PeerLabels { peer: peer.to_owned() }).set(entries);
    }

    /// Clears the replication lag, which only the leader knows.
    pub fn forget_lag(&self) {
        self.lag.clear();
    }

    pub fn set_replica_lag(&self, peer: &str, lag: Duration) {
        self.replica_lag.get_or_create(&PeerLabels { peer: peer.to_owned() }).set(lag.as_secs());
    }

    pub fn set_replica_clock_offset(&self, peer: &str, offset_ms: i64) {
        self.replica_clock.get_or_create(&PeerLabels { peer: peer.to_owned() }).set(offset_ms);
    }

    /// Clears the replica lag and clock offsets after the members of an eventually consistent store have changed.
    pub fn forget_replica_lag(&self) {
        self.replica_lag.clear();
        self.replica_clock.clear();
    }

    pub fn set_full_peers(&self, peers: BTreeMap<NodeId, String>) {
        self.storage_full.clear();
        for peer in peers.into_values() {
            self.storage_full.get_or_create(&PeerLabels { peer }).set(1);
        }
    }

    /// Counts a request that got no response. `lane` must come from a fixed set.
    pub fn count_failure(&self, lane: &'static str) {
        self.failures.get_or_create(&LaneLabels { lane }).inc();
    }

    /// Clears the round-trip times and the replication lag after a membership change.
    pub fn forget(&self) {
        self.round_trip.clear();
        self.lag.clear();
    }
}
