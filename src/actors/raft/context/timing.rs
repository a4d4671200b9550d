//! How long consensus waits for what.

use std::time::Duration;

/// Timing of consensus.
#[derive(Debug, Clone, Copy)]
pub struct RaftTiming {
    pub heartbeat_interval: Duration,
    pub election_timeout_min: Duration,
    pub election_timeout_max: Duration,
    /// Applied entries after which a checkpoint is taken.
    pub checkpoint_entries: u64,
    /// Bytes of log after which a checkpoint is taken.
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
