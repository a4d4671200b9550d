//! Lease reads (Raft dissertation, section 6.4.1), which skip the confirmation round.
//!
//! With each response to a heartbeat, a voter promises to neither vote nor campaign for a stated time. While the
//! promises of a quorum last, counted from when the leader sent the heartbeats, no other leader can be elected. That
//! period is the lease. It is shortened by the configured clock drift, because voters and leader measure it on different
//! clocks. A leader that is transferring leadership has no lease.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::quorum::stored_vote;
use super::read_log_id_if_acknowledged;
use crate::actors::raft::context::{Context, MAX_VOTE_PROMISE};
use crate::actors::raft::observer::{self, Event};
use crate::actors::raft::voters::Voters;
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::NodeId;

/// A voter's promise to the leader of `term`.
#[derive(Clone, Copy)]
pub struct Promise {
    pub term: u64,
    /// The time at which the leader sent the heartbeat.
    pub since: Instant,
    pub duration: Duration,
}

/// The last promise of each member.
pub(crate) type Promises = BTreeMap<NodeId, Promise>;

impl Context {
    /// Returns how much longer this node must neither vote nor campaign, because it may have made a promise just before
    /// it restarted.
    pub(crate) fn remaining_restart_promise(&self) -> Duration {
        let longest = self.timing.election_timeout_min.max(MAX_VOTE_PROMISE);
        longest.saturating_sub(self.started.elapsed())
    }

    /// Returns the only leader whose lease can depend on a promise that this node made before it restarted.
    ///
    /// A promise is made only under a stored vote for an elected leader, whose election has ended the leases of all earlier terms.
    /// That vote gives way to an undecided one only when no lease depends on the promise any more.
    pub(crate) fn promised_leader(&self) -> Option<NodeId> {
        let vote = stored_vote(self).filter(|vote| vote.committed)?;
        Some(vote.leader_id.voted_for).filter(|leader| *leader != self.own_id())
    }
}

/// Returns the read index for a lease read, or `None` if this node holds no lease.
pub(super) async fn read_index(context: &Context) -> Option<u64> {
    let longest_lease = context.timing.lease_of_reads()?;
    let raft = context.raft().ok()?;
    if planted(PlantedBug::LeaseTooLong) {
        let metrics = raft.metrics().borrow_watched().clone();
        let leads = metrics.current_leader == Some(metrics.id);
        return leads.then(|| metrics.local_committed.map_or(0, |id| id.index));
    }
    let read = read_log_id_if_acknowledged(&raft, longest_lease).await?;
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let promises = context.peers.promises();
    let holds = |promise: &Promise| {
        let lease = context.timing.lease_from(promise.duration).unwrap_or_default();
        promise.term == read.term && context.with_pauses(promise.since.elapsed()) < lease
    };
    let has_promised = |id| id == metrics.id || promises.get(&id).is_some_and(holds);
    // openraft's metrics lag behind its core. Trust their membership only if they have reached the read index.
    let has_lease = metrics.last_log_index >= Some(read.index)
        && Voters::of(&metrics.membership_config).has_quorum(has_promised);
    if has_lease {
        observer::notify(metrics.id, Event::LeaseRead { term: read.term });
    }
    has_lease.then_some(read.index)
}
