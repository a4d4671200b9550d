//! The members as their leader sees them, for the autopilot and for the requests that change them.
//!
//! A distant member of a busy cluster always appears to lag by the entries of one round trip, because its
//! acknowledgements are still in flight. The commit rate distinguishes that part of its lag from a real backlog.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::ANNOUNCE_RETRY_DELAY;
use crate::actors::raft::members::admin::{Admin, Peer};
use crate::sync::Mutex;
use crate::types::NodeId;

/// The minimum time over which the rate is measured.
const MIN_PERIOD: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct PeerMonitor {
    /// The time at which this node, as leader, started monitoring each member.
    monitored_since: Mutex<BTreeMap<NodeId, Instant>>,
    commit_rate: Mutex<CommitRate>,
    /// The time of the last request to each learner to connect back to this leader, and the number of such requests.
    connect_back_requests: Mutex<BTreeMap<NodeId, (Instant, u32)>>,
}

impl PeerMonitor {
    /// Returns the members. `silent_for` is capped at how long this leader has monitored the member, because a new member, or
    /// any member under a new leader, has had no time to respond. `lag` excludes the entries of one round trip.
    pub(crate) fn peers(&self, admin: &Admin) -> Vec<Peer> {
        let (mut peers, context) = (admin.peers(), admin.context());
        let mut monitored = self.monitored_since.lock();
        monitored.retain(|id, _| peers.iter().any(|peer| peer.member.node_id == *id));
        let mut commit_rate = self.commit_rate.lock();
        if let Some(index) = context.commit_index() {
            commit_rate.observe(index);
        }
        for peer in &mut peers {
            let in_flight = commit_rate
                .entries_within(context.peers.round_trip(peer.member.node_id, &context.timing));
            peer.lag = peer.lag.map(|lag| lag.saturating_sub(in_flight));
            let since = monitored.entry(peer.member.node_id).or_insert_with(Instant::now);
            peer.silent_for = peer.silent_for.min(since.elapsed());
        }
        peers
    }

    /// Counts a request to a learner to connect back, and returns its number. Returns `None` if the last one was too recent.
    pub(crate) fn begin_connect_back(&self, learner: NodeId) -> Option<u32> {
        let mut requests = self.connect_back_requests.lock();
        let (last_at, attempts) = requests.entry(learner).or_insert((Instant::now(), 0));
        if last_at.elapsed() < ANNOUNCE_RETRY_DELAY * (*attempts).min(5) {
            return None;
        }
        *last_at = Instant::now();
        *attempts += 1;
        Some(*attempts)
    }
}

#[derive(Default)]
struct CommitRate {
    /// The start of the current period, and the commit index at that time.
    period_start: Option<(Instant, u64)>,
    entries_per_second: f64,
}

impl CommitRate {
    /// Records the current commit index.
    fn observe(&mut self, commit_index: u64) {
        if let Some((at, earlier_index)) = self.period_start {
            if at.elapsed() < MIN_PERIOD {
                return;
            }
            let entries = commit_index.saturating_sub(earlier_index);
            self.entries_per_second = entries as f64 / at.elapsed().as_secs_f64();
        }
        self.period_start = Some((Instant::now(), commit_index));
    }

    /// Returns the number of entries that are committed within `time`.
    fn entries_within(&self, time: Duration) -> u64 {
        (self.entries_per_second * time.as_secs_f64()) as u64
    }
}
