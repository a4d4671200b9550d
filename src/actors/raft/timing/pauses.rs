//! The pauses of this machine in which its monotonic clock has stood still, as when a virtual machine is suspended or moved.
//!
//! Such a pause shows as a step of the wall clock. A correction of that clock looks the same, and then merely makes the node
//! overestimate an age until the next heartbeat. A pause that neither clock shows cannot be detected.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::actors::raft::context::Context;
use crate::sync::Mutex;

/// The least step that counts. It is far above what rounding and the slewing of a clock cause between two heartbeats.
const MIN_PAUSE: Duration = Duration::from_millis(10);

/// The number of pauses that are kept apart. Older ones count as part of the oldest.
const MAX_PAUSES: usize = 16;

#[derive(Default)]
pub struct Pauses(Mutex<State>);

#[derive(Default)]
struct State {
    /// The last reading of both clocks.
    last: Option<(Instant, u64)>,
    /// The times at which pauses were noticed, and their lengths, oldest first.
    pauses: VecDeque<(Instant, Duration)>,
}

impl Pauses {
    /// Returns `age`, which the monotonic clock has measured until now, plus the pauses that it may span.
    fn added_to(&self, age: Duration, unix_ms: impl FnOnce() -> u64) -> Duration {
        let mut state = self.0.lock();
        let (now, now_ms) = (Instant::now(), unix_ms());
        if let Some((then, then_ms)) = state.last.replace((now, now_ms)) {
            let passed = Duration::from_millis(now_ms.saturating_sub(then_ms));
            let pause = passed.saturating_sub(now - then);
            state.pauses.extend((pause >= MIN_PAUSE).then_some((now, pause)));
        }
        if state.pauses.len() > MAX_PAUSES
            && let Some((_, oldest)) = state.pauses.pop_front()
        {
            state.pauses[0].1 += oldest;
        }
        let spanned = state.pauses.iter().filter(|(noticed_at, _)| now - *noticed_at < age);
        age + spanned.map(|(_, pause)| *pause).sum::<Duration>()
    }
}

impl Context {
    /// Returns the most real time that `age` on the monotonic clock can stand for.
    pub(in crate::actors::raft) fn with_pauses(&self, age: Duration) -> Duration {
        self.pauses.added_to(age, || self.clock.unix_ms())
    }

    /// Compares the clocks. Unless that happens regularly, a pause is noticed late, and is added to ages that began after it.
    pub(in crate::actors::raft) fn look_for_pause(&self) {
        self.with_pauses(Duration::ZERO);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pause_counts_only_for_the_ages_that_span_it() {
        let pauses = Pauses::default();
        let age_ms =
            |ms, unix_ms| pauses.added_to(Duration::from_millis(ms), || unix_ms).as_millis();
        assert_eq!(age_ms(0, 1_000), 0);
        advance(Duration::from_millis(100)).await;
        assert_eq!(age_ms(100, 16_100), 15_100);
        advance(Duration::from_millis(100)).await;
        assert_eq!([200, 50].map(|ms| age_ms(ms, 16_200)), [15_200, 50]);
        assert_eq!(age_ms(50, 0), 50, "a step backwards is no pause");
    }
}
