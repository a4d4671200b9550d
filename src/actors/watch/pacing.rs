//! The pauses between the rounds of the fan-out, by a token bucket.
//!
//! Changes that arrive during a pause share the next round. Many watchers of busy keys thus use a bounded share of the CPU, while few
//! watchers, or a short burst of writes, get each change immediately.

use std::num::NonZeroU64;
use std::time::Duration;

use foldhash::HashSet;
use tokio::time::Instant;

/// The charges for a write to a connection, and for each watcher's response in it. A response takes about half of its charge. With
/// less, the rounds for 1,000 watchers of one connection leave too little time for their writer.
const CONNECTION_COST: Duration = Duration::from_micros(5);
const DELIVERY_COST: Duration = Duration::from_micros(5);

/// The cost of the deliveries that may follow an idle period without a pause.
const BURST: Duration = Duration::from_millis(50);

/// The cost of sending what a round has delivered.
#[derive(Debug, Default)]
pub(crate) struct RoundCost {
    total: Duration,
    /// The shared connections that are already counted.
    connections: HashSet<NonZeroU64>,
}

impl RoundCost {
    /// Counts a delivery to a watcher. `connection` is `None` if the watcher has its own.
    pub(crate) fn add_delivery(&mut self, connection: Option<NonZeroU64>) {
        if connection.is_none_or(|id| self.connections.insert(id)) {
            self.total += CONNECTION_COST;
        }
        self.total += DELIVERY_COST;
    }

    pub(crate) fn total(&self) -> Duration {
        self.total
    }
}

#[derive(Default)]
pub(crate) struct Pacer {
    /// The time at which the bucket is full again.
    full_at: Option<Instant>,
}

impl Pacer {
    /// Records a round, and returns the pause before the next.
    pub(crate) fn pause_after(&mut self, cost: Duration, now: Instant) -> Duration {
        let full_at = self.full_at.map_or(now, |at| at.max(now)) + cost;
        self.full_at = Some(full_at);
        (full_at - now).saturating_sub(BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watchers_of_one_connection_share_its_cost() {
        let micros = |connection: fn(u64) -> u64| {
            let mut cost = RoundCost::default();
            (0..1_000).for_each(|watcher| cost.add_delivery(NonZeroU64::new(connection(watcher))));
            cost.total().as_micros()
        };
        assert_eq!([micros(|_| 0), micros(|watcher| 1 + watcher % 10)], [10_000, 5_050]);
    }

    #[test]
    fn only_sustained_load_is_paused() {
        let (mut pacer, mut now) = (Pacer::default(), Instant::now());
        for _ in 0..2 {
            for pause_ms in [0, 0, 10, 20, 20] {
                let pause = pacer.pause_after(Duration::from_millis(20), now);
                assert_eq!(pause, Duration::from_millis(pause_ms));
                now += pause;
            }
            now += Duration::from_mins(1);
        }
    }
}
