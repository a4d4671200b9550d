//! The time that a write needs once it has left the queue, as recent writes have shown it.
//!
//! In a lasting overload, each write would otherwise start just before its deadline, and be applied after its client has given up.

use std::time::Duration;

use tokio::time::Instant;

/// The time in which a slow write is forgotten.
const SLOWEST_MEMORY: Duration = Duration::from_secs(30);

/// The start of a write.
#[derive(Clone, Copy)]
pub(super) struct Start {
    pub at: Instant,
    /// The cost that was then in flight, including its own.
    pub cost_in_flight: Duration,
}

#[derive(Default)]
pub(super) struct ServiceTime {
    /// The last two samples. They do not overlap, so that a single stall is in only one of them.
    samples: [Sample; 2],
    sampled_at: Option<Instant>,
    /// The slowest write of an overload, and its end.
    slowest: Option<(Sample, Instant)>,
}

#[derive(Clone, Copy, Default)]
struct Sample {
    cost_in_flight: Duration,
    time: Duration,
}

impl ServiceTime {
    /// Records that a write has just ended. `has_waited_long` shows that there was an overload before it started.
    pub(crate) fn record(&mut self, start: Start, has_waited_long: bool) {
        let now = Instant::now();
        let sample = Sample { cost_in_flight: start.cost_in_flight, time: now - start.at };
        if Some(start.at) >= self.sampled_at {
            self.samples = [sample, self.samples[0]];
            self.sampled_at = Some(now);
        }
        if has_waited_long && sample.time >= self.recent_slowest().time {
            self.slowest = Some((sample, now));
        }
    }

    /// Returns the time that a write must have left at its start, after it has waited for `waited`.
    pub(crate) fn required(&self, start: Start, waited: Duration) -> Duration {
        let [newer, older] = self.samples.map(|sample| sample.scaled_to(start));
        let (usual, slowest) = (newer.min(older), self.recent_slowest().scaled_to(start));
        // The write of a light client waits only for those in flight, and is refused only if it has no chance.
        if waited <= usual.max(slowest) {
            return usual;
        }
        (2 * usual).max(slowest * 3 / 2)
    }

    fn recent_slowest(&self) -> Sample {
        self.slowest.map_or(Sample::default(), |(sample, ended)| {
            let weight = 1.0 - ended.elapsed().div_duration_f64(SLOWEST_MEMORY).min(1.0);
            Sample { time: sample.time.mul_f64(weight), ..sample }
        })
    }
}

impl Sample {
    /// Assumes that less work in flight takes less time in proportion, so that expensive writes predict little for a cheap one that
    /// runs alone.
    fn scaled_to(self, start: Start) -> Duration {
        self.time.mul_f64(start.cost_in_flight.div_duration_f64(self.cost_in_flight).min(1.0))
    }
}
