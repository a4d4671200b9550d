//! The distinction between an outage and a quorum that is merely slow.
//!
//! Both look the same to a leader: an acknowledgement is late. An outage postpones expiry, so if every slow fsync of the
//! followers counted as one, nothing would expire although writes commit. They differ in that slowness repeats. The first
//! delay therefore counts as an outage, and similar delays soon afterwards do not.

use std::time::Duration;

use tokio::time::Instant;

use super::expiry::GRACE;

/// A series ends when the quorum has been prompt for this long. Expiry has then progressed even after an outage.
const MEMORY: Duration = GRACE.saturating_add(Duration::from_millis(250));

/// A longer delay is always an outage. It covers two fsyncs that each take the default write timeout.
const MAX_TOLERATED_DELAY: Duration = Duration::from_secs(10);

/// The detector of one term of a leader.
pub(super) struct OutageDetector {
    /// The age up to which an acknowledgement is not late.
    usual_delay: Duration,
    /// The age at the previous observation.
    age: Duration,
    /// The longest delay of a series of late acknowledgements, and the time of the last one.
    slowness: Option<(Duration, Instant)>,
}

impl OutageDetector {
    pub(crate) fn new(usual_delay: Duration) -> OutageDetector {
        OutageDetector { usual_delay, age: Duration::ZERO, slowness: None }
    }

    /// Records the age of the last acknowledgement by a quorum, and returns whether that is an outage.
    pub(crate) fn observe(&mut self, age: Duration) -> bool {
        let previous = std::mem::replace(&mut self.age, age);
        if age < previous && (self.usual_delay..MAX_TOLERATED_DELAY).contains(&previous) {
            let longest = self.slowness.map_or(previous, |(delay, _)| delay.max(previous));
            self.slowness = Some((longest, Instant::now()));
        }
        // The next delay shows only `usual_delay` after it has begun.
        self.slowness
            .take_if(|(_, at)| age <= self.usual_delay && at.elapsed() > MEMORY + self.usual_delay);
        age > self
            .slowness
            .map_or(self.usual_delay, |(delay, _)| MAX_TOLERATED_DELAY.min(2 * delay))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_first_or_much_longer_delay_is_an_outage() {
        let mut detector = OutageDetector::new(Duration::from_millis(750));
        let mut observe = |ms| detector.observe(Duration::from_millis(ms));
        assert_eq!([100, 800, 1_400].map(&mut observe), [false, true, true]);
        assert_eq!([800, 2_000, 100].map(&mut observe), [false; 3]);
        assert_eq!([4_100, 100].map(&mut observe), [true, false]);
        tokio::time::advance(2 * MEMORY).await;
        assert_eq!([100, 800].map(&mut observe), [false, true]);
    }
}
