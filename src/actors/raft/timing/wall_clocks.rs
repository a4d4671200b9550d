//! The comparison of wall clocks, some of which may be wrong or be stepped.

use tokio::time::Instant;

use crate::actors::raft::voters::majority_of;
use crate::env::Clock;

/// The change in offset above which it is recorded. Also the maximum error of a response that is used to measure it,
/// which is half of its round-trip time.
pub(super) const OFFSET_TOLERANCE_MS: i64 = 250;

/// The latest time that a majority of the wall clocks has reached.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MajorityTime {
    /// The amount by which that time is behind the local wall clock.
    pub behind_ms: i64,
    /// The same if the clocks that did not respond are ahead of all others.
    pub least_behind_ms: i64,
}

impl MajorityTime {
    /// Computes the result from the offsets of the clocks that responded, out of `voters` in total.
    pub(crate) fn from_offsets(mut behind_ms: Vec<i64>, voters: usize) -> Option<MajorityTime> {
        behind_ms.sort_unstable();
        let last = majority_of(voters) - 1;
        let majority_ms = *behind_ms.get(last)?;
        let least_behind_ms = behind_ms[last - (voters - behind_ms.len())];
        Some(MajorityTime { behind_ms: majority_ms, least_behind_ms })
    }

    /// Returns whether the voters that did not respond could change the result by at most `OFFSET_TOLERANCE_MS`.
    pub(crate) fn is_certain(&self) -> bool {
        self.behind_ms - self.least_behind_ms <= OFFSET_TOLERANCE_MS
    }
}

/// The local wall clock, continued by the monotonic clock. Other clocks are compared with it, because the wall clock
/// itself may be stepped while a query is in flight.
pub(super) struct SteadyClock {
    started: Instant,
    /// The wall clock at `started`, adjusted for the steps detected since.
    started_ms: i64,
}

impl SteadyClock {
    pub(crate) fn new(clock: &dyn Clock) -> SteadyClock {
        SteadyClock { started: Instant::now(), started_ms: clock.unix_ms() as i64 }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        (self.started.elapsed().as_millis() as u64).saturating_add_signed(self.started_ms)
    }

    pub(crate) fn detect_step(&mut self, clock: &dyn Clock) -> Option<i64> {
        let step_ms = clock.unix_ms() as i64 - self.now_ms() as i64;
        if step_ms.abs() <= OFFSET_TOLERANCE_MS {
            return None;
        }
        self.started_ms += step_ms;
        Some(step_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_time_is_the_latest_that_most_clocks_reached() {
        const DAY: i64 = 86_400_000;
        // Offsets behind the local clock, number of voters, expected result.
        let cases = [
            (vec![0], 1, Some((0, true))),
            (vec![0, 3, 5], 3, Some((3, true))),
            (vec![0, DAY, -DAY], 3, Some((0, true))),
            (vec![0, 40], 3, Some((40, true))),
            (vec![0, -DAY], 3, Some((0, false))),
            (vec![0], 3, None),
            (vec![0, 1, 2, DAY, -DAY], 5, Some((1, true))),
            (vec![0, 1, DAY], 5, Some((DAY, false))),
        ];
        for (behind, voters, expected) in cases {
            let found = MajorityTime::from_offsets(behind.clone(), voters);
            let found = found.map(|majority| (majority.behind_ms, majority.is_certain()));
            assert_eq!(found, expected, "{behind:?} of {voters}");
        }
    }
}
