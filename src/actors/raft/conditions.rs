//! The condition of the other members, as this node knows it. Fitness to lead, the refusal of puts and the leader's report, from
//! which the health of the cluster follows, all read this one table.
//!
//! | Condition | Source | Lasts |
//! |---|---|---|
//! | *full*: its disk has no space for puts | its check-in, or the leader's response (`check_in`) | until the next report |
//! | *stalled*: its store does not apply entries | its notice (`leadership::apply_stall`) | [`NOTICE_LIFETIME`] |
//! | *stuck*: its log stands still while entries wait for it | the leader's own observation | until it stores an entry |
//!
//! The last one needs no knowledge of the cause, which may be a link that passes heartbeats and drops larger packets.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::context::Context;
use super::types::Metrics;
use super::voters::Voters;
use crate::planted_bugs::{PlantedBug, planted};
use crate::sync::Mutex;
use crate::types::NodeId;

/// The time for which a member counts as stalled after it last said so.
const NOTICE_LIFETIME: Duration = Duration::from_secs(3);

/// The least time for which a log must stand still. It is above a slow fsync, and below the default timeout of a write.
const MIN_STUCK_TIME: Duration = Duration::from_secs(4);

#[derive(Default)]
pub(crate) struct Conditions(Mutex<BTreeMap<NodeId, Condition>>);

#[derive(Default, PartialEq)]
struct Condition {
    /// The member's name, while its disk is full.
    full_disk: Option<String>,
    stall_noticed_at: Option<Instant>,
    /// Set on a leader while entries wait for the member, with the time since which its log has been there.
    waiting: Option<(LogPosition, Instant)>,
}

/// The end of a member's log, according to the leader of one term.
#[derive(Clone, Copy, PartialEq, Eq)]
struct LogPosition {
    term: u64,
    last_index: Option<u64>,
}

impl Conditions {
    /// Returns the ids and names of the members whose disk is full.
    pub fn full(&self) -> BTreeMap<NodeId, String> {
        self.0.lock().iter().filter_map(|(id, it)| Some((*id, it.full_disk.clone()?))).collect()
    }

    pub(super) fn set_full(&self, full: &BTreeMap<NodeId, String>) {
        self.update(full.keys(), |id, condition| condition.full_disk = full.get(&id).cloned());
    }

    pub(super) fn is_stalled(&self, member: NodeId) -> bool {
        let noticed_at = self.0.lock().get(&member).and_then(|it| it.stall_noticed_at);
        noticed_at.is_some_and(|at| at.elapsed() < NOTICE_LIFETIME)
    }

    pub(super) fn note_stall(&self, member: NodeId, is_stalled: bool) {
        self.update([&member], |id, condition| {
            if id == member {
                condition.stall_noticed_at = is_stalled.then(Instant::now);
            }
        });
    }

    /// Records the members for which entries wait. Returns the time for which the log of each has stood still.
    fn note_waiting(
        &self,
        positions: &BTreeMap<NodeId, LogPosition>,
    ) -> BTreeMap<NodeId, Duration> {
        let mut times = BTreeMap::new();
        self.update(positions.keys(), |id, condition| {
            let unchanged = condition.waiting.filter(|(last, _)| positions.get(&id) == Some(last));
            condition.waiting = unchanged.or(positions.get(&id).map(|it| (*it, Instant::now())));
            times.extend(condition.waiting.map(|(_, since)| (id, since.elapsed())));
        });
        times
    }

    /// Adds rows for `members`, changes all rows, and removes those that say nothing.
    fn update<'a>(
        &self,
        members: impl IntoIterator<Item = &'a NodeId>,
        mut change: impl FnMut(NodeId, &mut Condition),
    ) {
        let mut rows = self.0.lock();
        for id in members {
            rows.entry(*id).or_default();
        }
        rows.retain(|id, condition| {
            change(*id, condition);
            condition.stall_noticed_at.take_if(|at| at.elapsed() >= NOTICE_LIFETIME);
            *condition != Condition::default()
        });
    }
}

impl Context {
    /// Returns the members that are stuck, and for how long. Only a leader knows any, and it must call this regularly.
    pub(super) fn stuck_members(&self, metrics: &Metrics) -> BTreeMap<NodeId, Duration> {
        let replication = metrics.replication.iter().flatten();
        let positions = replication.filter_map(|(id, matched)| {
            let last_index = matched.map(|id| id.index);
            let has_work = *id != metrics.id && last_index < metrics.last_log_index;
            has_work.then_some((*id, LogPosition { term: metrics.current_term, last_index }))
        });
        let mut times = self.node().conditions.note_waiting(&positions.collect());
        times.retain(|_, time| {
            *time >= self.stuck_time() && !planted(PlantedBug::StuckLogUnnoticed)
        });
        times
    }

    /// Returns whether this node leads, but its entries reach no quorum. A large entry that is still arriving is merely slow.
    pub(super) fn is_blocked(&self, metrics: &Metrics) -> bool {
        let stuck = self.stuck_members(metrics);
        let receives =
            |id| !stuck.contains_key(&id) || self.peers.is_receiving(id, self.stuck_time());
        !stuck.is_empty() && !Voters::of(&metrics.membership_config).has_quorum(receives)
    }

    fn stuck_time(&self) -> Duration {
        MIN_STUCK_TIME.max(self.timing.contact_timeout())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn log_stands_still_only_while_entries_wait_at_one_position_in_one_term() {
        let conditions = Conditions::default();
        let steps = [(Some((1, 5)), 0), (Some((1, 5)), 1), (Some((1, 6)), 0), (Some((2, 6)), 0)];
        for (position, seconds) in steps.into_iter().chain([(None, 0), (Some((2, 6)), 0)]) {
            let position =
                position.map(|(term, index)| (7, LogPosition { term, last_index: Some(index) }));
            let times = conditions.note_waiting(&BTreeMap::from_iter(position));
            assert_eq!(times.get(&7).map_or(0, Duration::as_secs), seconds);
            advance(Duration::from_secs(1)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_condition_has_its_own_lifetime() {
        let (conditions, full) = (Conditions::default(), BTreeMap::from([(7, "n7".to_owned())]));
        conditions.note_stall(7, true);
        conditions.set_full(&full);
        assert!(conditions.is_stalled(7) && !conditions.is_stalled(8));
        advance(NOTICE_LIFETIME).await;
        assert_eq!((conditions.is_stalled(7), conditions.full()), (false, full));
        conditions.set_full(&BTreeMap::new());
        assert!(conditions.0.lock().is_empty());
    }
}
