//! The entries that other members still need, which every node keeps for them (`purge`).
//!
//! Only the leader knows how far each member is, and tells the others in their check-ins. They keep the same entries, so that any
//! successor can continue where it stops.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::types::Metrics;
use crate::sync::Mutex;
use crate::types::NodeId;

/// The time for which a node keeps what it was last told. Only time in which its log grows counts: without a quorum it does not, and
/// the log may be what restores the quorum.
const LIFETIME: Duration = Duration::from_mins(10);

/// The time for which a node that has just started, and was told nothing, assumes that a snapshot needs its whole log.
const START_GRACE: Duration = Duration::from_secs(30);

/// The longest pause between two appends that counts in full.
const MAX_COUNTED_PAUSE: Duration = Duration::from_secs(1);

/// The first log indexes that members need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LogNeeds {
    /// For each member, the first entry that it may lack. For the leader, the first after its checkpoint.
    pub members: Vec<u64>,
    /// The first entry after the oldest snapshot from which a member is catching up.
    pub after_snapshot: Option<u64>,
}

/// This node's view of the members' [`LogNeeds`].
#[derive(Default)]
pub(crate) struct KnownNeeds(Mutex<Knowledge>);

#[derive(Default)]
struct Knowledge {
    /// The needs according to an earlier or another leader, and their remaining lifetime.
    inherited: Option<(LogNeeds, Duration)>,
    /// The end of the log, and the time at which it was first seen.
    last_growth: Option<(Option<u64>, Instant)>,
    leadership: Option<Leadership>,
}

struct Leadership {
    term: u64,
    needs: LogNeeds,
    /// For each member that has acknowledged nothing in this term, the first entry of the log when that was noticed.
    assumed: BTreeMap<NodeId, u64>,
}

impl KnownNeeds {
    /// Records the leader's response to a check-in.
    pub(super) fn note_told(&self, needs: LogNeeds) {
        *self.0.lock() = Knowledge { inherited: Some((needs, LIFETIME)), ..Knowledge::default() };
    }

    /// Returns the needs for a response to a check-in.
    pub(super) fn current(&self) -> LogNeeds {
        let knowledge = self.0.lock();
        knowledge.leadership.as_ref().map_or_else(|| knowledge.inherited(), |it| it.needs.clone())
    }

    /// Updates the needs, and returns them. `after_snapshot` is that of this node's own transfers.
    pub(super) fn update(&self, metrics: &Metrics, after_snapshot: Option<u64>) -> LogNeeds {
        let others =
            metrics.replication.as_ref().map(|all| all.iter().filter(|(id, _)| **id != metrics.id));
        // The next snapshot will be the leader's checkpoint, which a successor can finish only if it has the log after it.
        let own = (metrics.id, Some(metrics.snapshot.map_or(0, |id| id.index + 1)));
        let next_indexes = others.map(|others| {
            others.map(|(id, matched)| (*id, matched.map(|it| it.index + 1))).chain([own]).collect()
        });
        let first_index = metrics.purged.map_or(0, |id| id.index + 1);
        let mut knowledge = self.0.lock();
        let at_start = LogNeeds { members: Vec::new(), after_snapshot: Some(first_index) };
        knowledge.inherited.get_or_insert((at_start, START_GRACE));
        knowledge.age(metrics.last_log_index);
        knowledge.update(metrics.current_term, next_indexes, first_index, after_snapshot)
    }
}

impl Knowledge {
    fn inherited(&self) -> LogNeeds {
        let valid = self.inherited.as_ref().filter(|(_, lifetime)| !lifetime.is_zero());
        valid.map(|(needs, _)| needs.clone()).unwrap_or_default()
    }

    /// Shortens the lifetime of the inherited needs, if the log has grown.
    fn age(&mut self, last_index: Option<u64>) {
        let (seen, grown_at) = *self.last_growth.get_or_insert((last_index, Instant::now()));
        if seen != last_index
            && let Some((_, lifetime)) = &mut self.inherited
        {
            *lifetime = lifetime.saturating_sub(grown_at.elapsed().min(MAX_COUNTED_PAUSE));
            self.last_growth = Some((last_index, Instant::now()));
        }
    }

    /// `next_indexes` is `None` unless this node leads.
    fn update(
        &mut self,
        term: u64,
        next_indexes: Option<BTreeMap<NodeId, Option<u64>>>,
        first_index: u64,
        after_snapshot: Option<u64>,
    ) -> LogNeeds {
        if let Some(ended) = self.leadership.take_if(|it| it.term != term || next_indexes.is_none())
        {
            self.inherited = Some((ended.needs, LIFETIME));
        }
        let Some(next_indexes) = next_indexes else { return self.inherited() };
        let mut assumed = self.leadership.take().map(|it| it.assumed).unwrap_or_default();
        assumed.retain(|id, _| next_indexes.get(id) == Some(&None));
        let members = next_indexes
            .iter()
            .map(|(id, next)| next.unwrap_or_else(|| *assumed.entry(*id).or_insert(first_index)));
        let members = members.collect();
        // A member that has not answered yet may be the one that receives a snapshot from an earlier leader.
        if assumed.is_empty() {
            self.inherited = Some((LogNeeds::default(), Duration::ZERO));
        }
        let earlier = self.inherited().after_snapshot.filter(|index| *index >= first_index);
        let needs =
            LogNeeds { members, after_snapshot: after_snapshot.into_iter().chain(earlier).min() };
        self.leadership = Some(Leadership { term, needs: needs.clone(), assumed });
        needs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn new_leader_keeps_what_it_was_told_until_every_member_has_answered() {
        let known = KnownNeeds::default();
        let told = LogNeeds { members: vec![30], after_snapshot: Some(20) };
        known.note_told(told.clone());
        let lead = |next: Option<u64>, first_index| {
            known.0.lock().update(2, Some([(7, Some(90)), (8, next)].into()), first_index, None)
        };
        assert_eq!(known.0.lock().update(1, None, 10, None), told);
        assert_eq!(lead(None, 10), LogNeeds { members: vec![90, 10], after_snapshot: Some(20) });
        assert_eq!(
            lead(None, 50),
            LogNeeds { members: vec![90, 10], after_snapshot: None },
            "both were overtaken"
        );
        let caught_up = LogNeeds { members: vec![90, 80], after_snapshot: None };
        assert_eq!(lead(Some(80), 10), caught_up);

        assert_eq!(known.0.lock().update(3, None, 10, None), caught_up);
        for index in 0..=LIFETIME.as_secs() {
            assert_eq!(known.current(), caught_up, "time without appends does not count");
            known.0.lock().age(Some(index));
            tokio::time::advance(LIFETIME).await;
        }
        assert_eq!(known.current(), LogNeeds::default());
    }
}
