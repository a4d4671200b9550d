//! The pauses between the rounds of the fan-out, by a token bucket.
//!
//! Changes that arrive during a pause share the next round. Many watchers of busy keys thus use a bounded share of the CPU, while few
//! watchers, or a short burst of writes, get each change immediately.

use std::time::Duration;

use tokio::time::Instant;

/// About the time needed to send one delivery on its own connection.
const DELIVERY_COST: Duration = Duration::from_micros(10);

/// The cost of the deliveries that may follow an idle period without a pause.
const BURST: Duration = Duration::from_millis(50);

#[derive(Default)]
pub struct Pacer {
    /// The time at which the bucket is full again.
    full_at: Option<Instant>,
}

impl Pacer {
    /// Records a round, and returns the pause before the next.
    pub fn pause_after(&mut self, deliveries: u32, now: Instant) -> Duration {
        let full_at = self.full_at.map_or(now, |at| at.max(now)) + DELIVERY_COST * deliveries;
        self.full_at = Some(full_at);
        (full_at - now).saturating_sub(BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sustained_load_is_paused() {
        let (mut pacer, mut now) = (Pacer::default(), Instant::now());
        for _ in 0..2 {
            for pause_ms in [0, 0, 10, 20, 20] {
                let pause = pacer.pause_after(2_000, now);
                assert_eq!(pause, Duration::from_millis(pause_ms));
                now += pause;
            }
            now += Duration::from_secs(60);
        }
    }
}
