//! Raft timeouts and checkpoint thresholds.

use std::time::Duration;

use crate::knobs;

/// The default number of applied entries between checkpoints, regardless of size. It bounds the replay of small entries
/// after a crash to about a second. With random writes to a million records, a checkpoint writes most leaves no matter
/// how many writes it covers (docs/design/storage.md, "Checkpoints and snapshots").
pub const USUAL_CHECKPOINT_ENTRIES: u64 = 200_000;

/// The default log size between checkpoints, and the maximum to which heavy load can raise it.
pub const USUAL_CHECKPOINT_BYTES: u64 = 64 << 20;
const MAX_CHECKPOINT_BYTES: u64 = 1 << 30;

/// Under heavy load, the threshold is chosen so that a checkpoint writes this many bytes of pages per byte of log that
/// it covers.
const PAGE_BYTES_PER_LOG_BYTE: u64 = 3;

/// The minimum election timeout must cover this many round trips. A distant follower receives one heartbeat per round
/// trip, and starts to probe its leader after two thirds of the timeout.
const ROUND_TRIPS_PER_ELECTION_TIMEOUT: u32 = 3;

/// The cap on [`RaftTiming::no_leader_timeout`], which exceeds it only if one election takes longer. It is below the
/// default write timeout, so that a client learns that its write was not applied before it gives up.
const NO_LEADER_TIMEOUT_CAP: Duration = Duration::from_secs(4);

/// Keeps a short pause of a busy voter from ruling it out as the target of a transfer.
const MIN_TRANSFER_TARGET_TIMEOUT: Duration = Duration::from_millis(1_200);

/// The longest time for which a voter promises not to vote. It is the same for all nodes, so a node that restarts with
/// other settings still knows how long its last promise may last.
pub const MAX_VOTE_PROMISE: Duration = Duration::from_secs(1);

/// The timing and checkpoint settings of Raft.
#[derive(Debug, Clone, Copy)]
pub struct RaftTiming {
    pub heartbeat_interval: Duration,
    pub election_timeout_min: Duration,
    pub election_timeout_max: Duration,
    /// Applied entries after which a checkpoint is taken.
    pub checkpoint_entries: u64,
    /// Bytes of log after which a checkpoint is taken; 0 adapts the threshold to the load.
    pub checkpoint_bytes: u64,
    /// Entries retained before the last checkpoint, for followers that lag slightly.
    pub keep_entries: u64,
    /// The rate limit for sending a snapshot to a follower; 0 means unlimited.
    pub snapshot_bytes_per_second: u64,
    /// The maximum clock drift between two nodes over the minimum election timeout. `None` disables lease reads.
    pub lease_clock_drift: Option<Duration>,
}

impl RaftTiming {
    /// Returns the log size after which a checkpoint is taken under normal load.
    pub(crate) fn usual_checkpoint_bytes(&self) -> u64 {
        match self.checkpoint_bytes {
            0 => scaled(USUAL_CHECKPOINT_BYTES),
            configured => configured,
        }
    }

    /// Returns the threshold under heavy write load, given `dirty_bytes` of dirty pages. Scattered writes to a large
    /// store dirty one page each, so a later checkpoint writes little more than an earlier one.
    pub(crate) fn busy_checkpoint_bytes(&self, dirty_bytes: u64) -> u64 {
        match self.checkpoint_bytes {
            0 => (dirty_bytes / PAGE_BYTES_PER_LOG_BYTE)
                .clamp(scaled(USUAL_CHECKPOINT_BYTES), scaled(MAX_CHECKPOINT_BYTES)),
            configured => configured,
        }
    }

    /// Returns openraft's leader lease: how long a leader remains one after its last quorum acknowledgement. Followers
    /// do not vote for another node before it expires.
    pub(crate) fn leader_lease(&self) -> Duration {
        self.election_timeout_max
    }

    /// Returns the upper limit on the read lease: how long a leader may serve lease reads, counted from when it sent
    /// the request that a quorum last acknowledged. `None` if lease reads are disabled.
    pub(crate) fn lease_of_reads(&self) -> Option<Duration> {
        Some(self.election_timeout_min.saturating_sub(self.lease_clock_drift?))
    }

    /// Returns how long a candidate waits for a vote, which takes a round trip and an fsync. openraft fixes the fraction.
    pub(crate) fn vote_timeout(&self) -> Duration {
        self.election_timeout_min * 3 / 4
    }

    /// Returns how long after a heartbeat this node promises its leader to help elect no other.
    pub(crate) fn vote_promise(&self) -> Duration {
        self.election_timeout_min.min(MAX_VOTE_PROMISE)
    }

    /// Returns the part of a voter's promise that the leader may rely on despite clock drift. `None` if lease reads are
    /// disabled.
    pub(crate) fn lease_from(&self, promise: Duration) -> Option<Duration> {
        let share = self.lease_of_reads()?.div_duration_f64(self.election_timeout_min);
        Some(promise.min(self.vote_promise()).mul_f64(share))
    }

    /// Returns the time without contact after which a follower considers its leader hung, even if its port accepts
    /// connections.
    pub(crate) fn hang_timeout(&self) -> Duration {
        self.election_timeout_min * 4 / 3
    }

    /// Returns the time that openraft waits for the response to a heartbeat. It is the largest value that openraft's
    /// configuration allows: just below the minimum election timeout.
    pub(crate) fn heartbeat_timeout(&self) -> Duration {
        let longest = self.election_timeout_min.saturating_sub(Duration::from_millis(1));
        longest.max(self.heartbeat_interval)
    }

    /// Returns the minimum election timeout that a link with this round-trip time needs, if the configured one is
    /// shorter.
    pub(crate) fn election_timeout_needed_for(&self, round_trip: Duration) -> Option<Duration> {
        Some(round_trip * ROUND_TRIPS_PER_ELECTION_TIMEOUT)
            .filter(|needed| *needed > self.election_timeout_min)
    }

    /// Returns the time without contact after which a follower considers its leader lost. It allows for more than one
    /// election, so if none has succeeded by then, no quorum is reachable.
    pub(crate) fn contact_timeout(&self) -> Duration {
        self.election_timeout_max * 2
    }

    /// Returns how long a request that no leader has accepted keeps retrying. It covers several elections, although the
    /// first usually succeeds. With long timeouts it covers at least one.
    pub(crate) fn no_leader_timeout(&self) -> Duration {
        // The margin covers the votes.
        let one_election = self.contact_timeout() + self.election_timeout_min / 2;
        (2 * self.contact_timeout()).min(NO_LEADER_TIMEOUT_CAP).max(one_election)
    }

    /// Returns the time within which a voter must have responded to become the target of a leadership transfer. A
    /// transfer to a dead node cannot be undone, and stops all writes until the next election.
    pub(crate) fn transfer_target_timeout(&self) -> Duration {
        let missed_heartbeats = self.election_timeout_min + self.heartbeat_interval;
        missed_heartbeats.max(MIN_TRANSFER_TARGET_TIMEOUT).min(self.contact_timeout())
    }

    /// Returns the delay before a request checks for a leader again.
    pub(crate) fn retry_pause(&self) -> Duration {
        self.heartbeat_interval / 4
    }
}

/// Scales a log size down in simulations.
pub fn scaled(log_bytes: u64) -> u64 {
    log_bytes >> knobs::get().checkpoint_shift
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dirty_pages_raise_the_checkpoint_threshold_unless_it_is_configured() {
        let mib = |configured_mib: u64, dirty_mib: u64| {
            let timing = RaftTiming {
                heartbeat_interval: Duration::ZERO,
                election_timeout_min: Duration::ZERO,
                election_timeout_max: Duration::ZERO,
                checkpoint_entries: 0,
                checkpoint_bytes: configured_mib << 20,
                keep_entries: 0,
                snapshot_bytes_per_second: 0,
                lease_clock_drift: None,
            };
            let busy_bytes = timing.busy_checkpoint_bytes(dirty_mib << 20);
            (timing.usual_checkpoint_bytes() >> 20, busy_bytes >> 20)
        };
        assert_eq!([0, 900, 9_000].map(|dirty| mib(0, dirty)), [(64, 64), (64, 300), (64, 1_024)]);
        assert_eq!([1, 64].map(|configured| mib(configured, 900)), [(1, 1), (64, 64)]);
    }
}
