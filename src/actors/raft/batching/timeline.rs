//! The times at which the recent entries of this leader were proposed, flushed, committed and applied.
//!
//! Entries complete in order, so at each moment a write waits for the oldest one that is incomplete. The phases of a write therefore
//! follow from its start and its end, and it needs no record of its own.

use std::collections::VecDeque;

use tokio::time::Instant;

use crate::actors::messages::WritePhases;

/// The number of entries that are remembered. It is far above the number that are in flight.
const MAX_ENTRIES: usize = 1_024;

#[derive(Default)]
pub(super) struct Timeline(VecDeque<EntryTimes>);

struct EntryTimes {
    turn: u64,
    proposed: Instant,
    /// The time of each [`Milestone`] that it has reached.
    reached: [Option<Instant>; 3],
}

/// A step of an entry. A refusal counts as a commit, and a failure as the application.
#[derive(Clone, Copy)]
pub(super) enum Milestone {
    Flushed,
    Committed,
    Applied,
}

impl Timeline {
    pub(super) fn begin(&mut self, turn: u64) {
        if self.0.len() == MAX_ENTRIES {
            self.0.pop_front();
        }
        self.0.push_back(EntryTimes { turn, proposed: Instant::now(), reached: [None; 3] });
    }

    /// Records that the entries up to `turn` have reached a milestone.
    pub(super) fn record(&mut self, turn: u64, milestone: Milestone) {
        let entries = self.0.iter_mut().rev().skip_while(|entry| entry.turn > turn);
        let times = entries.map(|entry| &mut entry.reached[milestone as usize]);
        times.take_while(|time| time.is_none()).for_each(|time| *time = Some(Instant::now()));
    }

    /// Returns the phases of a write that was queued at `start`, and ends now.
    pub(super) fn phases_since(&self, start: Instant) -> WritePhases {
        let (mut phases, mut position, now) = (WritePhases::default(), start, Instant::now());
        let first = self.0.partition_point(|entry| {
            entry.reached[Milestone::Applied as usize].is_some_and(|applied| applied <= start)
        });
        for entry in self.0.range(first..) {
            let [flushed, committed, applied] = entry.reached.map(|time| time.unwrap_or(now));
            position = position.max(entry.proposed);
            for (end, total) in [
                (flushed.min(committed), &mut phases.sync),
                (committed, &mut phases.followers),
                (applied, &mut phases.apply),
            ] {
                *total += end.saturating_duration_since(position);
                position = position.max(end);
            }
        }
        phases
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::Milestone::*;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn write_waits_for_the_rest_of_an_earlier_entry_and_for_its_own() {
        let (mut timeline, ms) = (Timeline::default(), Duration::from_millis);
        timeline.begin(1);
        advance(ms(500)).await;
        let start = Instant::now();
        advance(ms(100)).await;
        timeline.record(1, Flushed);
        timeline.begin(2);
        for (wait_ms, turn, milestone) in
            [(1, 2, Flushed), (19, 2, Committed), (3, 1, Applied), (4, 2, Applied)]
        {
            advance(ms(wait_ms)).await;
            timeline.record(turn, milestone);
        }
        let expected =
            WritePhases { sync: ms(100), followers: ms(20), apply: ms(7), ..Default::default() };
        assert_eq!(timeline.phases_since(start), expected);
    }

    #[tokio::test(start_paused = true)]
    async fn write_that_times_out_counts_the_step_that_is_pending() {
        let (mut timeline, start) = (Timeline::default(), Instant::now());
        timeline.begin(1);
        timeline.record(1, Flushed);
        advance(Duration::from_secs(5)).await;
        let expected = WritePhases { followers: Duration::from_secs(5), ..Default::default() };
        assert_eq!(timeline.phases_since(start), expected);
    }
}
