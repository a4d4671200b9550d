//! How long consensus waits for what.

use std::time::Duration;

/// Applied entries after which a checkpoint is taken, whatever their size: bounds the replay of small
/// entries after a crash to about a second. A checkpoint of random writes to a million records writes most
/// leaves however many writes it is for (docs/DESIGN.md, "A Raft snapshot is a checkpoint").
pub const USUAL_CHECKPOINT_ENTRIES: u64 = 200_000;

/// Bytes of log between two checkpoints where nobody has said, and the most that a load stretches them to.
pub const USUAL_CHECKPOINT_BYTES: u64 = 64 << 20;
const MOST_CHECKPOINT_BYTES: u64 = 1 << 30;

/// A stretched checkpoint writes so many bytes for each byte of the log that it replaces.
const PAGES_PER_LOG: u64 = 3;

/// Timing of consensus.
#[derive(Debug, Clone, Copy)]
pub struct RaftTiming {
    pub heartbeat_interval: Duration,
    pub election_timeout_min: Duration,
    pub election_timeout_max: Duration,
    /// Applied entries after which a checkpoint is taken.
    pub checkpoint_entries: u64,
    /// Bytes of log after which a checkpoint is taken; 0 for what the load calls for.
    pub checkpoint_bytes: u64,
    /// Entries kept behind the last checkpoint, for followers that lag a little.
    pub keep_entries: u64,
    /// How fast a snapshot is sent to a follower; 0 for as fast as it goes.
    pub snapshot_bytes_per_second: u64,
    /// By how much the clocks of two nodes may differ after the shortest election timeout; `None` where nobody has said, and
    /// no read goes by the lease.
    pub lease_clock_drift: Option<Duration>,
}

impl RaftTiming {
    /// Bytes of log after which a checkpoint is taken, unless a load stretches them.
    pub fn usual_checkpoint_bytes(&self) -> u64 {
        if self.checkpoint_bytes == 0 { USUAL_CHECKPOINT_BYTES } else { self.checkpoint_bytes }
    }

    /// The same while many writes come, which have left so many bytes of pages to be written. Writes that are strewn over a
    /// large store change a page each, so a later checkpoint writes hardly more than an early one.
    pub fn busy_checkpoint_bytes(&self, dirty_bytes: u64) -> u64 {
        match self.checkpoint_bytes {
            0 => (dirty_bytes / PAGES_PER_LOG).clamp(USUAL_CHECKPOINT_BYTES, MOST_CHECKPOINT_BYTES),
            set => set,
        }
    }

    /// For how long after a quorum last acknowledged it a leader may take itself for one: openraft's leader
    /// lease. Followers vote for another only after it.
    pub fn leader_lease(&self) -> Duration {
        self.election_timeout_max
    }

    /// For how long after it was sent what a quorum acknowledged a leader answers reads without asking.
    pub fn lease_of_reads(&self) -> Option<Duration> {
        Some(self.election_timeout_min.saturating_sub(self.lease_clock_drift?))
    }

    /// After how long a silence a follower takes its leader for lost. Others may have stood for election by then, and more
    /// than once; that none was won says that no quorum is within reach.
    pub fn leader_silence(&self) -> Duration {
        self.election_timeout_max * 2
    }

    /// How long a request that nobody took goes on looking for a leader: several elections, of which the
    /// first usually succeeds.
    pub fn patience(&self) -> Duration {
        self.election_timeout_max * 4
    }

    /// How long a request waits before it looks again where the leader is.
    pub fn retry_pause(&self) -> Duration {
        self.heartbeat_interval / 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dirty_pages_stretch_checkpoints_within_bounds_unless_their_distance_is_set() {
        let mib = |set_mib: u64, dirty_mib: u64| {
            let timing = RaftTiming {
                heartbeat_interval: Duration::ZERO,
                election_timeout_min: Duration::ZERO,
                election_timeout_max: Duration::ZERO,
                checkpoint_entries: 0,
                checkpoint_bytes: set_mib << 20,
                keep_entries: 0,
                snapshot_bytes_per_second: 0,
                lease_clock_drift: None,
            };
            let busy_bytes = timing.busy_checkpoint_bytes(dirty_mib << 20);
            (timing.usual_checkpoint_bytes() >> 20, busy_bytes >> 20)
        };
        assert_eq!([0, 900, 9_000].map(|dirty| mib(0, dirty)), [(64, 64), (64, 300), (64, 1_024)]);
        assert_eq!([1, 64].map(|set| mib(set, 900)), [(1, 1), (64, 64)]);
    }
}
