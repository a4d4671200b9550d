//! Steps of the cluster's wall clock, and the moments that a wall-clock time can denote in spite of them.
//!
//! The steps divide the history into *eras*, numbered from 0. Within an era, wall-clock time advances steadily. A step
//! shows that the clock was wrong on one side of it, but not on which. [`readings`] therefore interprets a time by the
//! clock of each era that may have been right; docs/design/backup.md has the rules.

use serde::{Deserialize, Serialize};

use super::batch::Batch;
use super::layout::BadBytes;
use super::view::KvSnapshot;
use super::{SYSTEM, bad_value};
use crate::codec;
use crate::storage::error::StorageError;
use crate::types::Revision;

/// Smaller changes are drift, or the margin of a restart.
pub const MIN_STEP_MS: u64 = 1_000;
/// The decrease of a timestamp that implies a step. Smaller ones also result from concurrent writers.
pub const MIN_REVERSAL_MS: u64 = 2 * MIN_STEP_MS;

/// The key in the system tree.
const KEY: &[u8] = b"clock-steps";
const MAX_STEPS: usize = 32;
/// The time after a step from which the new clock is trusted, because nothing has corrected it.
const PROBATION_MS: i128 = 3_600_000;
/// The same after an outage. The next outage may have hidden the correction.
const UNMEASURED_PROBATION_MS: i128 = 24 * PROBATION_MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClockStep {
    /// The last revision before the step.
    pub revision: Revision,
    /// The first log entry after it.
    pub index: u64,
    pub from_ms: u64,
    pub to_ms: u64,
    /// False if an unknown time passed between `from_ms` and `to_ms`, as in an outage.
    pub is_measured: bool,
}

impl ClockStep {
    pub fn unmeasured(revision: Revision, index: u64, from_ms: u64, to_ms: u64) -> ClockStep {
        ClockStep { revision, index, from_ms, to_ms, is_measured: false }
    }
}

/// A moment in the history: an era, and a time by the clock of that era.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Reading {
    pub era: usize,
    pub ms: u64,
}

impl Reading {
    pub fn in_first_era(ms: u64) -> Reading {
        Reading { era: 0, ms }
    }
}

/// Returns the moments that `unix_ms` may denote, the most likely first. There is at least one.
pub fn readings(steps: &[ClockStep], unix_ms: u64) -> Vec<Reading> {
    let (eras, mut found) = (Eras(steps), Vec::new());
    // Each clock that may have been right, newest first, and whether the next era's clock may have been right too.
    let mut next = Some((steps.len(), false));
    while let Some((clock, precedes_trusted)) = next {
        let reading = eras.read(clock, unix_ms);
        let agreeing = (0..clock.saturating_sub(1)).rfind(|earlier| eras.agree(*earlier, clock));
        let is_plausible =
            reading.era <= clock || precedes_trusted && eras.is_on_probation(clock, unix_ms);
        if is_plausible && agreeing.is_none_or(|era| unix_ms >= steps[era].from_ms) {
            let reading = agreeing.map_or(reading, |era| reading.max(eras.end(era)));
            found.push(reading);
            let crossed = reading.era.min(clock)..reading.era.max(clock);
            found.extend(crossed.filter(|era| !steps[*era].is_measured).map(|era| eras.end(era)));
        }
        next = match agreeing {
            Some(era) => Some((era, false)),
            None => clock.checked_sub(1).map(|era| (era, true)),
        };
    }
    // A time may have been copied from a log file, so even a clock that was wrong counts for the times that it showed.
    found.extend(
        (0..=steps.len())
            .filter_map(|era| Some(eras.read(era, unix_ms)).filter(|it| it.era == era)),
    );
    if steps.len() >= MAX_STEPS && found.iter().any(|reading| reading.era == 0) {
        // Earlier steps have been forgotten.
        found.push(eras.end(0));
    }
    let mut seen = std::collections::BTreeSet::new();
    found.retain(|reading| seen.insert(*reading));
    if found.is_empty() { vec![eras.read(steps.len(), unix_ms)] } else { found }
}

struct Eras<'a>(&'a [ClockStep]);

impl Eras<'_> {
    /// Returns how far the clock of an era is ahead of the first.
    fn shift_ms(&self, era: usize) -> i128 {
        self.0[..era].iter().map(|step| i128::from(step.to_ms) - i128::from(step.from_ms)).sum()
    }

    fn end(&self, era: usize) -> Reading {
        Reading { era, ms: self.0[era].from_ms }
    }

    /// Returns the moment at which the clock of an era, had it always been in use, showed `unix_ms`.
    fn read(&self, clock: usize, unix_ms: u64) -> Reading {
        let steady_ms = i128::from(unix_ms) - self.shift_ms(clock);
        let in_era = |era| Reading {
            era,
            ms: (steady_ms + self.shift_ms(era)).clamp(0, u64::MAX.into()) as u64,
        };
        (0..self.0.len())
            .map(in_era)
            .find(|it| *it < self.end(it.era))
            .unwrap_or(in_era(self.0.len()))
    }

    /// Returns whether a later clock has returned to an earlier one, which shows that those between them were wrong.
    fn agree(&self, earlier: usize, later: usize) -> bool {
        let ahead_ms = self.shift_ms(later) - self.shift_ms(earlier);
        ahead_ms.abs() <= MIN_STEP_MS.into() || ahead_ms > 0 && !self.0[earlier].is_measured
    }

    /// Returns whether the step that ended an era is still in doubt at `unix_ms` by that era's clock. Further steps do not
    /// shorten this time, because they do not show that the clock was wrong.
    fn is_on_probation(&self, era: usize, unix_ms: u64) -> bool {
        let step = self.0[era];
        let limit_ms = if step.is_measured { PROBATION_MS } else { UNMEASURED_PROBATION_MS };
        i128::from(unix_ms) - i128::from(step.from_ms) < limit_ms
    }
}

fn decode(stored: Option<bytes::Bytes>) -> Result<Vec<ClockStep>, StorageError> {
    let steps = stored.map_or(Ok(Vec::new()), |bytes| codec::decode(&bytes));
    steps.map_err(|_| bad_value(BadBytes("the clock steps cannot be decoded")))
}

impl KvSnapshot {
    /// Returns the latest steps, oldest first.
    pub fn clock_steps(&self) -> Result<Vec<ClockStep>, StorageError> {
        decode(self.snapshot.get(SYSTEM, KEY)?)
    }
}

impl Batch<'_> {
    /// Sets the clock of an eventually consistent store to the timestamp of the command at `index`.
    pub(super) fn follow_wall_clock(&mut self, to_ms: u64, index: u64) -> Result<(), StorageError> {
        let from_ms = std::mem::replace(&mut self.metadata.clock_ms, to_ms);
        if from_ms.saturating_sub(to_ms) <= MIN_REVERSAL_MS
            || !self.metadata.rules().records_clock_steps
        {
            return Ok(());
        }
        let revision = self.metadata.revision;
        self.change_steps(|steps| {
            steps.push(ClockStep::unmeasured(revision, index, from_ms, to_ms))
        })
    }

    /// Records the step that the command at `index` reports, before its offset `ahead_ms` takes effect.
    pub(super) fn record_clock_step(
        &mut self,
        ahead_ms: i64,
        step_ms: i64,
        is_measured: bool,
        index: u64,
    ) -> Result<(), StorageError> {
        let is_eventual = self.replica.is_some();
        // The leader proposes a step again if its first attempt times out.
        if !is_eventual && self.clock_offset()?.abs_diff(ahead_ms) <= MIN_STEP_MS {
            return Ok(());
        }
        let (revision, to_ms) =
            (self.metadata.revision, self.metadata.clock_ms.saturating_sub_signed(ahead_ms));
        self.change_steps(|steps| {
            // `follow_wall_clock` may have noticed this step already, but could not measure it.
            let is_same = |last: &mut ClockStep| {
                is_eventual
                    && step_ms < 0
                    && !last.is_measured
                    && last.to_ms.abs_diff(to_ms) <= MIN_REVERSAL_MS
            };
            let (revision, index, to_ms) = steps
                .pop_if(is_same)
                .map_or((revision, index, to_ms), |it| (it.revision, it.index, it.to_ms));
            steps.push(ClockStep {
                revision,
                index,
                from_ms: to_ms.saturating_sub_signed(step_ms),
                to_ms,
                is_measured,
            });
        })
    }

    fn change_steps(
        &mut self,
        change: impl FnOnce(&mut Vec<ClockStep>),
    ) -> Result<(), StorageError> {
        let mut steps = decode(self.txn.get(SYSTEM, KEY)?)?;
        change(&mut steps);
        steps.drain(..steps.len().saturating_sub(MAX_STEPS));
        let encoded = codec::encode(&steps)
            .map_err(|_| bad_value(BadBytes("the clock steps cannot be encoded")))?;
        self.txn.put(SYSTEM, KEY, &encoded).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Times are in minutes.
    fn read(steps: &[(u64, u64, bool)], time: u64) -> Vec<(usize, u64)> {
        let step = |&(from, to, is_measured): &(u64, u64, bool)| ClockStep {
            revision: 0,
            index: 0,
            from_ms: from * 60_000,
            to_ms: to * 60_000,
            is_measured,
        };
        readings(&Vec::from_iter(steps.iter().map(step)), time * 60_000)
            .iter()
            .map(|it| (it.era, it.ms / 60_000))
            .collect()
    }

    #[test]
    fn reversed_step_affects_only_the_times_that_the_wrong_clock_showed() {
        let ahead = [(600, 720, true), (730, 610, true)];
        assert_eq!(read(&ahead, 590), [(0, 590)]);
        assert_eq!(read(&ahead, 605), [(1, 725)]);
        assert_eq!(read(&ahead, 615), [(2, 615)]);
        assert_eq!(read(&ahead, 725), [(2, 725), (1, 725)]);
        let behind = [(600, 480, true), (780, 900, true)];
        assert_eq!(read(&behind, 500), [(0, 500), (1, 500)]);
        assert_eq!(read(&behind, 660), [(1, 540), (1, 660)]);
    }

    #[test]
    fn lasting_step_leaves_earlier_times_and_the_next_hour_in_doubt() {
        let steps = [(600, 605, true)];
        assert_eq!(read(&steps, 100), [(0, 95), (0, 100)]);
        assert_eq!(read(&steps, 630), [(1, 630), (1, 635)]);
        assert_eq!(read(&steps, 700), [(1, 700)]);
    }

    #[test]
    fn further_steps_do_not_end_the_doubt() {
        let steps = [(600, 720, true), (725, 727, true)];
        assert_eq!(read(&steps, 610), [(0, 488), (0, 490), (2, 732)]);
        assert_eq!(read(&steps, 661), [(0, 539), (0, 541)]);
        let first_reversed = [(600, 720, true), (725, 727, true), (740, 620, true)];
        assert!(read(&first_reversed, 606).contains(&(2, 728)));
        let second_reversed = [(600, 605, true), (610, 730, true), (740, 620, true)];
        assert_eq!(read(&second_reversed, 630), [(3, 630), (3, 635)]);
    }

    #[test]
    fn outage_hides_the_size_of_a_step() {
        assert_eq!(read(&[(720, 610, false)], 500), [(0, 610), (0, 720), (0, 500)]);
        let corrected_after_boot = [(600, 0, false), (1, 700, true)];
        assert_eq!(read(&corrected_after_boot, 500), [(0, 500)]);
        assert_eq!(read(&corrected_after_boot, 650), [(0, 600)]);
        assert_eq!(read(&corrected_after_boot, 701), [(2, 701)]);
    }
}
