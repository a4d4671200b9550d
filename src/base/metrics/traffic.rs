//! The traffic with each other member, as etcd's `etcd_network_peer_*` metrics, which are labelled by member id.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use super::kinds::{Counter, Histogram, buckets, encode_family};
use crate::sync::Mutex;
use crate::types::NodeId;

/// The number of peers from which those without a connection are forgotten.
const MAX_IDLE_PEERS: usize = 64;

/// The counters of all peers.
#[derive(Clone, Debug, Default)]
pub struct Traffic(Arc<Mutex<BTreeMap<NodeId, Arc<PeerTraffic>>>>);

/// The counters of one peer. Bytes are those of requests and responses, without framing.
#[derive(Debug)]
pub struct PeerTraffic {
    pub sent_bytes: Counter,
    pub received_bytes: Counter,
    pub failures: Counter,
    pub round_trip: Histogram,
}

impl Default for PeerTraffic {
    fn default() -> PeerTraffic {
        let [sent_bytes, received_bytes, failures] = Default::default();
        PeerTraffic { sent_bytes, received_bytes, failures, round_trip: Histogram(buckets()) }
    }
}

impl Traffic {
    /// Returns the counters of a peer, for a connection to keep.
    pub fn with_peer(&self, peer: NodeId) -> Arc<PeerTraffic> {
        let mut peers = self.0.lock();
        if peers.len() >= MAX_IDLE_PEERS {
            peers.retain(|_, traffic| Arc::strong_count(traffic) > 1);
        }
        peers.entry(peer).or_default().clone()
    }
}

impl Collector for Traffic {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let peers = self.0.lock().clone();
        let by = |label| peers.iter().map(move |(id, peer)| ([(label, format!("{id:x}"))], peer));
        let encoder = &mut encoder;
        let sent = by("To").map(|(labels, peer)| (labels, &peer.sent_bytes));
        encode_family(encoder, "etcd_network_peer_sent_bytes", "Bytes sent to a member", sent)?;
        let received = by("From").map(|(labels, peer)| (labels, &peer.received_bytes));
        encode_family(encoder, "etcd_network_peer_received_bytes", "Bytes received", received)?;
        let failed = by("To").map(|(labels, peer)| (labels, &peer.failures));
        encode_family(encoder, "etcd_network_peer_sent_failures", "Unanswered requests", failed)?;
        let times = by("To").map(|(labels, peer)| (labels, &peer.round_trip.0));
        encode_family(encoder, "etcd_network_peer_round_trip_time_seconds", "Heartbeat time", times)
    }
}
