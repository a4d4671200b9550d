//! The condition of the other members, as this node knows it. Fitness to lead, the refusal of puts and the leader's report, from
//! which the health of the cluster follows, all read this one table.
//!
//! | Condition | Source | Lasts |
//! |---|---|---|
//! | *full*: its disk has no space for puts | its check-in, or the leader's response (`check_in`) | until the next report |
//! | *stalled*: its store does not apply entries | its notice (`leadership::apply_stall`) | [`NOTICE_LIFETIME`] |
//! | *late*: entries have waited too long for it | the leader's own observation | until it has stored them |
//! | *stuck*: it is late, and its log stands still | the same | until it stores an entry |
//!
//! The last two need no knowledge of the cause, which may be a link that passes heartbeats and drops larger packets.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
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

/// The least time for which entries must wait for a member. It is above a slow fsync, and below the default timeout of a write.
const MIN_STUCK_TIME: Duration = Duration::from_secs(4);

/// The resolution of the times for which entries have waited, and the number of such times for one member.
const END_INTERVAL: Duration = Duration::from_millis(500);
const MAX_ENDS: usize = 256;

#[derive(Default)]
pub struct Conditions(Mutex<BTreeMap<NodeId, Condition>>);

#[derive(Default, PartialEq)]
struct Condition {
    /// The member's name, while its disk is full.
    full_disk: Option<String>,
    stall_noticed_at: Option<Instant>,
    /// Set on a leader while entries wait for the member.
    waiting: Option<Waiting>,
}

#[derive(PartialEq)]
struct Waiting {
    position: LogPosition,
    moved_at: Instant,
    /// The ends that the leader's log has had and the member has not reached, with their times. The oldest is first.
    ends: VecDeque<(Option<u64>, Instant)>,
}

impl Waiting {
    fn advance(&mut self, position: LogPosition, leader_end: Option<u64>, now: Instant) -> Delay {
        if std::mem::replace(&mut self.position, position) != position {
            self.moved_at = now;
        }
        while self.ends.pop_front_if(|(end, _)| *end <= position.last_index).is_some() {}
        let is_full = self.ends.len() >= MAX_ENDS;
        match self.ends.back_mut() {
            Some((end, at)) if is_full || *end == leader_end || now - *at < END_INTERVAL => {
                *end = leader_end
            }
            _ => self.ends.push_back((leader_end, now)),
        }
        Delay { waited: now - self.ends[0].1, stood_still: now - self.moved_at }
    }
}

/// The times for which entries have waited for a member, and for which its log has stood still.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub(super) struct Delay {
    pub waited: Duration,
    pub stood_still: Duration,
}

/// The reason why a leader commits nothing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// Its entries reach no quorum.
    Blocked,
    /// They are still arriving, and have this size.
    Slow { len_bytes: u64 },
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

    /// Records the members for which entries up to `last_index` wait, and returns their delays.
    fn note_waiting(
        &self,
        positions: &BTreeMap<NodeId, LogPosition>,
        last_index: Option<u64>,
    ) -> BTreeMap<NodeId, Delay> {
        let (mut delays, now) = (BTreeMap::new(), Instant::now());
        self.update(positions.keys(), |id, condition| {
            let last = condition.waiting.take();
            let Some(&position) = positions.get(&id) else { return };
            let last = last.filter(|it| it.position.term == position.term);
            let new = || Waiting { position, moved_at: now, ends: VecDeque::new() };
            let waiting = condition.waiting.insert(last.unwrap_or_else(new));
            delays.insert(id, waiting.advance(position, last_index, now));
        });
        delays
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
    /// Returns the members that are late. Only a leader knows any, and it must call this regularly.
    pub(super) fn late_members(&self, metrics: &Metrics) -> BTreeMap<NodeId, Delay> {
        let replication = metrics.replication.iter().flatten();
        let positions = replication.filter_map(|(id, matched)| {
            let last_index = matched.map(|id| id.index);
            let has_work = *id != metrics.id && last_index < metrics.last_log_index;
            has_work.then_some((*id, LogPosition { term: metrics.current_term, last_index }))
        });
        let mut delays = self.conditions.note_waiting(&positions.collect(), metrics.last_log_index);
        delays.retain(|_, delay| {
            delay.waited >= self.stuck_time() && !planted(PlantedBug::StuckLogUnnoticed)
        });
        delays
    }

    pub(super) fn stuck_members(&self, metrics: &Metrics) -> BTreeSet<NodeId> {
        let late = self.late_members(metrics).into_iter();
        late.filter(|(_, delay)| delay.stood_still >= self.stuck_time()).map(|(id, _)| id).collect()
    }

    /// Returns why this node commits nothing, if it leads and every quorum includes a stuck member.
    pub(super) fn obstacle(&self, metrics: &Metrics) -> Option<Obstacle> {
        let (stuck, voters) = (self.stuck_members(metrics), Voters::of(&metrics.membership_config));
        if stuck.is_empty() || voters.has_quorum(|id| !stuck.contains(&id)) {
            return None;
        }
        let arriving = |id| self.peers.arriving_bytes(id, self.stuck_time());
        let is_moving = voters.has_quorum(|id| !stuck.contains(&id) || arriving(id).is_some());
        let len_bytes = stuck.iter().filter_map(|id| arriving(*id)).max().filter(|_| is_moving);
        Some(len_bytes.map_or(Obstacle::Blocked, |len_bytes| Obstacle::Slow { len_bytes }))
    }

    pub(super) fn stuck_time(&self) -> Duration {
        MIN_STUCK_TIME.max(self.timing.contact_timeout())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn entries_wait_until_they_are_stored_and_the_log_stands_still_until_it_moves() {
        let conditions = Conditions::default();
        // The member's term and index, the leader's index, and the seconds of the delay.
        let steps = [
            (Some((1, 5)), 8, [0, 0]),
            (Some((1, 5)), 9, [1, 1]),
            (Some((1, 6)), 9, [2, 0]),
            (Some((1, 8)), 9, [2, 0]),
            (Some((2, 8)), 9, [0, 0]),
            (None, 9, [0, 0]),
            (Some((2, 8)), 9, [0, 0]),
        ];
        for (position, last_index, seconds) in steps {
            let position =
                position.map(|(term, index)| (7, LogPosition { term, last_index: Some(index) }));
            let delays = conditions.note_waiting(&BTreeMap::from_iter(position), Some(last_index));
            let Delay { waited, stood_still } = delays.get(&7).copied().unwrap_or_default();
            assert_eq!([waited.as_secs(), stood_still.as_secs()], seconds);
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
