//! The time that a write needs once it has left the queue, as recent writes have shown it.
//!
//! In a lasting overload, each write would otherwise start just before its deadline, and be applied after its client has given up.

use std::time::Duration;

use tokio::time::Instant;

/// The start of a write.
#[derive(Clone, Copy)]
pub(super) struct Start {
    pub at: Instant,
    /// The cost that was then in flight, including its own.
    pub cost_in_flight: Duration,
}

/// The last two samples. They do not overlap, so that a single stall is in only one of them.
#[derive(Default)]
pub(super) struct ServiceTime {
    samples: [Sample; 2],
    sampled_at: Option<Instant>,
}

#[derive(Clone, Copy, Default)]
struct Sample {
    cost_in_flight: Duration,
    time: Duration,
}

impl ServiceTime {
    /// Records that a write has just ended.
    pub fn record(&mut self, start: Start) {
        if Some(start.at) >= self.sampled_at {
            let sample = Sample { cost_in_flight: start.cost_in_flight, time: start.at.elapsed() };
            self.samples = [sample, self.samples[0]];
            self.sampled_at = Some(Instant::now());
        }
    }

    /// Returns a lower bound for a write that has started. It assumes that less work in flight takes less time in proportion, so that
    /// expensive writes predict little for a cheap one that runs alone.
    pub fn at_least(&self, start: Start) -> Duration {
        let [newer, older] = self.samples.map(|sample| {
            let share = start.cost_in_flight.div_duration_f64(sample.cost_in_flight);
            sample.time.mul_f64(share.min(1.0))
        });
        newer.min(older)
    }
}
