//! The kinds of faults, and the subset that a seed uses.

use std::time::Duration;

use conuredb::env::Random;

/// A kind of fault. `KINDS` gives its name in reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Crash,
    CrashAll,
    CrashInRecovery,
    /// A power cut after a random number of disk calls.
    CrashAtCall,
    Kill,
    Partition,
    OneWayCut,
    LinkCut,
    Reset,
    Refused,
    Loss,
    Delay,
    Pause,
    /// A pause of the leader that outlasts an election.
    LongPause,
    /// All machines are cut off from each other.
    QuorumLoss,
    SlowDisk,
    /// A node applies nothing for seconds, while its log works.
    StalledStore,
    /// Every fsync of all followers is slow, for seconds.
    SlowFollowerDisks,
    /// Reads of clients wait for the disk while the node continues.
    SlowReads,
    ClockJump,
    ClockDrift,
    DiskFull,
    WriteError,
    SyncError,
    /// An fsync fails, and later fsyncs succeed without writing its data, as on Linux.
    SyncLosesWrites,
    ReadError,
    FlipPage,
    FlipLog,
    LoseDisk,
    DeleteDirectory,
    Transfer,
    RemoveAndRejoin,
    /// One member is killed, and another is removed within a second.
    RemoveAfterFailure,
}

const KINDS: [(Kind, &str); 33] = [
    (Kind::Crash, "power_cut"),
    (Kind::CrashAll, "power_cut_of_all"),
    (Kind::CrashInRecovery, "power_cut_in_recovery"),
    (Kind::CrashAtCall, "power_cut_at_a_disk_call"),
    (Kind::Kill, "process_killed"),
    (Kind::Partition, "partition"),
    (Kind::OneWayCut, "one_way_cut"),
    (Kind::LinkCut, "link_cut"),
    (Kind::Reset, "connections_reset"),
    (Kind::Refused, "connections_refused"),
    (Kind::Loss, "packet_loss"),
    (Kind::Delay, "slow_link"),
    (Kind::Pause, "node_paused"),
    (Kind::LongPause, "leader_hung"),
    (Kind::QuorumLoss, "quorum_lost"),
    (Kind::SlowDisk, "slow_disk"),
    (Kind::StalledStore, "stalled_store"),
    (Kind::SlowReads, "slow_reads"),
    (Kind::ClockJump, "clock_jump"),
    (Kind::ClockDrift, "clock_drift"),
    (Kind::DiskFull, "disk_full"),
    (Kind::WriteError, "write_error"),
    (Kind::SyncError, "fsync_error"),
    (Kind::SyncLosesWrites, "fsync_forgets"),
    (Kind::ReadError, "read_error"),
    (Kind::FlipPage, "bit_flip_page"),
    (Kind::FlipLog, "bit_flip_log"),
    (Kind::LoseDisk, "disk_lost"),
    (Kind::DeleteDirectory, "directory_deleted"),
    (Kind::Transfer, "leader_transfer"),
    (Kind::RemoveAndRejoin, "member_removed_and_joined"),
    (Kind::SlowFollowerDisks, "slow_follower_disks"),
    (Kind::RemoveAfterFailure, "removal_after_failure"),
];

impl Kind {
    /// Returns whether the fault destroys data on a disk. The cluster may then be unable to tolerate the loss of
    /// another node.
    pub fn destroys_data(self) -> bool {
        matches!(self, Kind::FlipPage | Kind::FlipLog | Kind::LoseDisk | Kind::DeleteDirectory)
    }
}

/// The fault plan of a seed.
pub struct Plan {
    pub(super) kinds: Vec<(Kind, &'static str)>,
    /// Longest time between two faults.
    pub(super) max_interval: Duration,
    /// The duration of the fault phase.
    pub(super) duration: Duration,
    /// The index of the only machine whose disk may be corrupted or lost.
    pub(super) victim: usize,
}

impl Plan {
    pub fn generate(random: &dyn Random, machines: usize) -> Plan {
        let mut kinds: Vec<_> = KINDS.into_iter().filter(|_| random.below(2) == 0).collect();
        // Otherwise only one plan in sixteen would allow removals.
        if random.below(5) == 0 {
            kinds.retain(|(kind, _)| !kind.destroys_data());
        }
        if kinds.iter().any(|(kind, _)| kind.destroys_data()) {
            // With one voter removed and another corrupted, there would be no quorum.
            kinds.retain(|(kind, _)| {
                !matches!(kind, Kind::RemoveAndRejoin | Kind::RemoveAfterFailure)
            });
        }
        if kinds.is_empty() {
            kinds.push(KINDS[0]);
        }
        Plan {
            kinds,
            max_interval: Duration::from_millis(200 + random.below(1_500)),
            duration: Duration::from_millis(3_000 + random.below(5_000)),
            victim: random.below(machines as u64) as usize,
        }
    }

    /// Returns whether the plan fills disks, which makes nodes trim their history.
    pub fn fills_disks(&self) -> bool {
        self.kinds.iter().any(|(kind, _)| *kind == Kind::DiskFull)
    }

    pub fn describe(&self) -> String {
        self.kinds.iter().map(|(_, name)| *name).collect::<Vec<_>>().join(" ")
    }
}
