//! The decisions of the clock synchronization, as functions of its state and of what it observes.

use std::time::Duration;

use tokio::time::Instant;

use crate::actors::raft::timing::wall_clocks::{MajorityTime, OFFSET_TOLERANCE_MS};
use crate::storage::kv::clock_steps::MIN_STEP_MS;
use crate::types::{NodeId, Operation};

/// An import pauses the log clock with an offset of about minus the time since 1970, which is far below this.
pub(super) const PAUSED_OFFSET_MS: i64 = -25 * 365 * 86_400_000;

/// The interval between clock queries to other nodes.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// The knowledge that a node has gained since its Raft instance started.
#[derive(Debug, Default)]
pub(super) struct SyncState {
    /// The time of the last query, and the leader at that time.
    last_query: Option<(Instant, NodeId)>,
    /// The log clock when it was first found synchronized.
    first_synchronized_ms: Option<u64>,
    /// Whether this node has confirmed the recorded offset. Until then, an outage may precede a step.
    is_offset_confirmed: bool,
    /// Whether the bound from the last outage is known to be in the log. Its leader may have failed before that.
    has_bound: bool,
}

/// The observations of one periodic check.
#[derive(Clone, Copy)]
pub(super) struct Check {
    pub now: Instant,
    pub leader: NodeId,
    pub is_leader: bool,
    /// Whether the local wall clock was stepped since the last check.
    pub was_stepped: bool,
    pub synchronized_ms: Option<u64>,
    /// The time of the last applied command.
    pub applied_clock_ms: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Query {
    /// A leader asks the voters for a log clock to begin with.
    Initialize,
    /// A leader compares the voters' wall clocks with its log clock.
    Compare,
    /// A follower asks the leader.
    Follow,
}

/// The number of milliseconds by which the log clock is ahead of the majority's wall clocks.
#[derive(Debug, Clone, Copy)]
pub(super) enum Offset {
    Measured(i64),
    /// The clocks that responded disagree, and the others would decide.
    AtLeast(i64),
}

/// The offset in the replicated state, and its lower bound if it is in doubt.
pub(super) struct Recorded {
    pub ahead_ms: i64,
    pub bound_ms: Option<i64>,
}

impl SyncState {
    /// Returns the query that is due, if any.
    pub(crate) fn next_query(&mut self, check: &Check) -> Option<Query> {
        self.first_synchronized_ms = self.first_synchronized_ms.or(check.synchronized_ms);
        // A leader proposes the bound before its other commands, so a later command shows that the bound is in the log.
        let has_later_command =
            self.first_synchronized_ms.is_some_and(|ms| ms < check.applied_clock_ms);
        if has_later_command && !check.is_leader {
            self.has_bound = true;
        }
        let is_synchronized = check.synchronized_ms.is_some();
        let has_queried_recently = self
            .last_query
            .is_some_and(|(at, leader)| leader == check.leader && check.now - at < QUERY_INTERVAL);
        if is_synchronized && has_queried_recently && !check.was_stepped {
            return None;
        }
        Some(match (check.is_leader, is_synchronized) {
            (true, false) => Query::Initialize,
            (true, true) => Query::Compare,
            (false, _) => Query::Follow,
        })
    }

    pub(crate) fn note_query(&mut self, leader: NodeId, now: Instant) {
        self.last_query = Some((now, leader));
    }

    /// Returns the operation that makes the replicated state agree with a comparison, if one is needed.
    pub(crate) fn record(&mut self, offset: Offset, recorded: &Recorded) -> Option<Operation> {
        match offset {
            Offset::AtLeast(least_ms) => {
                self.has_bound |= recorded.has_bound_for(least_ms);
                recorded.new_bound(least_ms).filter(|_| !self.has_bound)
            }
            Offset::Measured(ms) if (recorded.ahead_ms - ms).abs() <= OFFSET_TOLERANCE_MS => {
                self.is_offset_confirmed = true;
                self.has_bound = true;
                recorded.bound_ms.map(|_| Operation::ClockBound { ahead_ms: None })
            }
            Offset::Measured(ahead_ms) => {
                let step_ms = recorded.ahead_ms - ahead_ms;
                let was_paused =
                    !self.is_offset_confirmed && is_paused(recorded.ahead_ms, ahead_ms);
                let is_step = step_ms.unsigned_abs() > MIN_STEP_MS && !was_paused;
                let is_measured = self.is_offset_confirmed || step_ms > 0;
                Some(if is_step {
                    Operation::ClockStep { ahead_ms, step_ms, is_measured }
                } else {
                    Operation::ClockAhead { ms: ahead_ms }
                })
            }
        }
    }
}

impl Recorded {
    /// Returns the amount by which the true offset may be below the recorded one.
    pub(crate) fn doubt_ms(&self) -> i64 {
        self.bound_ms.map_or(0, |ms| (self.ahead_ms - ms).max(0))
    }

    /// Returns the bound and the offset to propose after a full outage, when the log clock has resumed `ahead_of_local_ms`
    /// ahead of the local wall clock.
    pub(crate) fn after_outage(
        &self,
        majority: &MajorityTime,
        ahead_of_local_ms: i64,
    ) -> [Option<Operation>; 2] {
        let bound = self.new_bound(ahead_of_local_ms + majority.least_behind_ms);
        // The lag that the margin has added would otherwise use up the margin of the next restart, if that comes before
        // the offset can be measured.
        let ms = ahead_of_local_ms + majority.behind_ms;
        let has_changed = ms < self.ahead_ms - OFFSET_TOLERANCE_MS || is_paused(self.ahead_ms, ms);
        [
            bound.filter(|_| !majority.is_certain()),
            has_changed.then_some(Operation::ClockAhead { ms }),
        ]
    }

    fn has_bound_for(&self, least_ms: i64) -> bool {
        self.bound_ms.is_some_and(|ms| ms <= least_ms + OFFSET_TOLERANCE_MS)
    }

    fn new_bound(&self, least_ms: i64) -> Option<Operation> {
        let is_needed = !self.has_bound_for(least_ms);
        is_needed.then_some(Operation::ClockBound { ahead_ms: Some(least_ms) })
    }
}

/// Returns whether the recorded offset is that of an import, and not the result of a wall clock that was wrong by decades.
pub(super) fn is_paused(recorded_ms: i64, measured_ms: i64) -> bool {
    recorded_ms < PAUSED_OFFSET_MS && measured_ms > recorded_ms / 2
}

#[cfg(test)]
mod tests {
    use super::Offset::{AtLeast, Measured};
    use super::*;

    const HOUR_MS: i64 = 3_600_000;
    const IMPORTED_MS: i64 = 2 * PAUSED_OFFSET_MS;

    fn follower_check(now: Instant) -> Check {
        Check {
            now,
            leader: 1,
            is_leader: false,
            was_stepped: false,
            synchronized_ms: Some(100),
            applied_clock_ms: 100,
        }
    }

    fn bound(ms: i64) -> Option<Operation> {
        Some(Operation::ClockBound { ahead_ms: Some(ms) })
    }

    fn ahead(ms: i64) -> Option<Operation> {
        Some(Operation::ClockAhead { ms })
    }

    fn step(ahead_ms: i64, step_ms: i64, is_measured: bool) -> Option<Operation> {
        Some(Operation::ClockStep { ahead_ms, step_ms, is_measured })
    }

    #[test]
    fn query_is_due_after_an_interval_a_step_or_an_election() {
        let now = Instant::now();
        let recent = follower_check(now + QUERY_INTERVAL / 2);
        let due = follower_check(now + QUERY_INTERVAL);
        let cases = [
            (recent, None),
            (due, Some(Query::Follow)),
            (Check { leader: 2, ..recent }, Some(Query::Follow)),
            (Check { was_stepped: true, ..recent }, Some(Query::Follow)),
            (Check { synchronized_ms: None, ..recent }, Some(Query::Follow)),
            (Check { is_leader: true, ..recent }, None),
            (Check { is_leader: true, ..due }, Some(Query::Compare)),
            (Check { is_leader: true, synchronized_ms: None, ..recent }, Some(Query::Initialize)),
        ];
        for (number, (check, expected)) in cases.into_iter().enumerate() {
            let mut state = SyncState::default();
            state.note_query(1, now);
            assert_eq!(state.next_query(&check), expected, "case {number}");
        }
    }

    #[test]
    fn comparison_is_recorded_as_an_offset_a_step_or_a_bound() {
        // Whether the offset was confirmed; the recorded offset and bound; the comparison; the proposal.
        let cases = [
            (false, 0, None, Measured(OFFSET_TOLERANCE_MS), None),
            (false, 0, Some(-HOUR_MS), Measured(0), Some(Operation::ClockBound { ahead_ms: None })),
            (false, 0, None, Measured(300), ahead(300)),
            (true, 0, None, Measured(HOUR_MS), step(HOUR_MS, -HOUR_MS, true)),
            (false, 0, None, Measured(HOUR_MS), step(HOUR_MS, -HOUR_MS, false)),
            (false, 0, None, Measured(-HOUR_MS), step(-HOUR_MS, HOUR_MS, true)),
            (false, IMPORTED_MS, None, Measured(0), ahead(0)),
            (true, IMPORTED_MS, None, Measured(0), step(0, IMPORTED_MS, true)),
            (false, 0, None, AtLeast(-HOUR_MS), bound(-HOUR_MS)),
            (false, 0, Some(-1_000), AtLeast(-HOUR_MS), bound(-HOUR_MS)),
            (false, 0, Some(-HOUR_MS), AtLeast(-1_000), None),
        ];
        for (number, case) in cases.into_iter().enumerate() {
            let (is_offset_confirmed, ahead_ms, bound_ms, offset, expected) = case;
            let mut state = SyncState { is_offset_confirmed, ..SyncState::default() };
            let recorded = Recorded { ahead_ms, bound_ms };
            assert_eq!(state.record(offset, &recorded), expected, "case {number}");
        }
    }

    #[test]
    fn bound_is_proposed_only_until_the_outage_is_known_to_have_one() {
        let recorded = Recorded { ahead_ms: 0, bound_ms: None };
        let first = follower_check(Instant::now());
        let later = Check { synchronized_ms: Some(300), applied_clock_ms: 200, ..first };
        let cases = [
            (first, bound(-HOUR_MS)),
            (Check { is_leader: true, ..later }, bound(-HOUR_MS)),
            (later, None),
        ];
        for (check, expected) in cases {
            let mut state = SyncState::default();
            state.next_query(&first);
            state.next_query(&check);
            assert_eq!(state.record(AtLeast(-HOUR_MS), &recorded), expected);
        }
        let mut state = SyncState::default();
        state.record(Measured(0), &recorded);
        assert_eq!(state.record(AtLeast(-HOUR_MS), &recorded), None, "the offset was confirmed");
    }

    #[test]
    fn outage_leaves_a_bound_if_the_clocks_disagree_and_an_offset_if_the_log_clock_lags() {
        // The recorded offset; the wall clocks of two of three voters; the log clock; the proposals.
        let cases = [
            (0, [0, 0], 0, [None, None]),
            (0, [0, 0], -500, [None, ahead(-500)]),
            (0, [0, HOUR_MS], -HOUR_MS, [bound(-HOUR_MS), None]),
            (IMPORTED_MS, [0, 0], 0, [None, ahead(0)]),
        ];
        for (ahead_ms, behind_ms, ahead_of_local_ms, expected) in cases {
            let recorded = Recorded { ahead_ms, bound_ms: None };
            let majority = MajorityTime::from_offsets(behind_ms.to_vec(), 3).unwrap();
            assert_eq!(recorded.after_outage(&majority, ahead_of_local_ms), expected);
        }
    }
}
