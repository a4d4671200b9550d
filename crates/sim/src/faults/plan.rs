//! The kinds of faults, and the subset that a seed uses.

use std::time::Duration;

use conuredb::env::Random;

use crate::features::{Choose, Feature, Features, Overrides, random_for};

/// The duration of the fault phase with `long_faults`.
const LONG_DURATION: Duration = Duration::from_secs(90);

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
    /// A node writes nothing to its log for seconds, while its store works.
    StalledLog,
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
    /// One file of a stopped node, or its whole log, is removed, emptied or cut short.
    LoseFile,
    LoseDisk,
    DeleteDirectory,
    Transfer,
    RemoveAndRejoin,
    /// One member is killed, and another is removed within a second.
    RemoveAfterFailure,
    LeaderIsolated,
    /// The second leader is deposed before its timeline exists in a slow bucket.
    DoubleFailover,
    Restart,
    Upgrade,
    KeyRotation,
    ScaleUp,
    ScaleDown,
    /// A member is added before its node starts, and then promoted, through etcd's API.
    KubeadmJoin,
    /// A member is removed through etcd's API, wiped, and joins again in that way.
    KubeadmReset,
    Defragment,
    Bucket(BucketFault),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketFault {
    Down,
    Flaky,
    Slow,
    Throttled,
    DeniesReads,
    Damaged,
}

const KINDS: [(Kind, &str); 51] = [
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
    (Kind::StalledLog, "stalled_log"),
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
    (Kind::LeaderIsolated, "leader_isolated"),
    (Kind::DoubleFailover, "double_failover"),
    (Kind::Restart, "graceful_restart"),
    (Kind::Upgrade, "upgrade"),
    (Kind::KeyRotation, "key_rotation"),
    (Kind::ScaleUp, "scale_up"),
    (Kind::ScaleDown, "scale_down"),
    (Kind::Bucket(BucketFault::Down), "location_outage"),
    (Kind::Bucket(BucketFault::Flaky), "flaky_location"),
    (Kind::Bucket(BucketFault::Slow), "slow_location"),
    (Kind::Bucket(BucketFault::Throttled), "throttled_location"),
    (Kind::Bucket(BucketFault::DeniesReads), "denied_downloads"),
    (Kind::Bucket(BucketFault::Damaged), "damaged_location"),
    (Kind::LoseFile, "file_lost"),
    (Kind::KubeadmJoin, "kubeadm_join"),
    (Kind::KubeadmReset, "kubeadm_reset"),
    (Kind::Defragment, "defragment"),
];

impl Kind {
    /// Returns whether the fault destroys data on a disk. The cluster may then be unable to tolerate the loss of
    /// another node.
    pub fn destroys_data(self) -> bool {
        matches!(
            self,
            Kind::FlipPage
                | Kind::FlipLog
                | Kind::LoseFile
                | Kind::LoseDisk
                | Kind::DeleteDirectory
        )
    }

    fn removes_member(self) -> bool {
        matches!(
            self,
            Kind::RemoveAndRejoin | Kind::RemoveAfterFailure | Kind::ScaleDown | Kind::KubeadmReset
        )
    }

    /// Returns whether the other members must be a majority, to outvote a wrong clock or to replace lost data.
    fn needs_all_members(self) -> bool {
        self.destroys_data() || matches!(self, Kind::ClockJump | Kind::ClockDrift)
    }

    fn required_feature(self) -> Option<Feature> {
        match self {
            Kind::Upgrade => Some(Feature::MixedLevels),
            Kind::KubeadmJoin | Kind::KubeadmReset => Some(Feature::EtcdMode),
            Kind::Defragment => Some(Feature::FileCompaction),
            Kind::KeyRotation => Some(Feature::Encryption),
            Kind::Bucket(_) | Kind::DoubleFailover => Some(Feature::Backup),
            _ => None,
        }
    }

    fn is_possible_with(self, features: Features) -> bool {
        self.required_feature().is_none_or(|feature| features.has(feature))
            && (features.machines() > 1 || !self.needs_all_members())
    }

    /// Returns how often this kind is chosen, compared with the others of a plan.
    fn weight(self) -> usize {
        if self.required_feature().is_some() || matches!(self, Kind::ScaleUp | Kind::ScaleDown) {
            2
        } else {
            1
        }
    }
}

pub fn kind_names() -> impl Iterator<Item = &'static str> {
    KINDS.iter().map(|(_, name)| *name)
}

/// Returns whether `overrides` add a kind of fault that needs this feature.
pub fn needs_feature(overrides: &Overrides, feature: Feature) -> bool {
    is_forced(overrides, |kind| kind.required_feature() == Some(feature))
}

/// Returns whether `overrides` add a kind of fault that the other members must outvote.
pub fn needs_majority(overrides: &Overrides) -> bool {
    is_forced(overrides, Kind::needs_all_members)
}

fn is_forced(overrides: &Overrides, is_of_class: impl Fn(Kind) -> bool) -> bool {
    KINDS.iter().any(|(kind, name)| is_of_class(*kind) && overrides.adds(name))
}

/// The fault plan of a seed.
#[derive(Clone)]
pub struct Plan {
    pub(super) seed: u64,
    kinds: Vec<(Kind, &'static str)>,
    /// Longest time between two faults.
    pub(super) max_interval: Duration,
    /// The duration of the fault phase.
    pub(super) duration: Duration,
    /// The index of the only machine whose disk may be corrupted or lost.
    pub(super) victim: usize,
}

impl Plan {
    pub fn generate(seed: u64, overrides: &Overrides, features: Features) -> Plan {
        let random = random_for(seed, "plan");
        let removes = (random.one_in(3) || is_forced(overrides, Kind::removes_member))
            && !needs_majority(overrides);
        let one_in = random.pick(&[2, 2, 5]);
        let is_chosen = |(kind, name): &(Kind, &str)| {
            let is_drawn = random.one_in(if kind.weight() > 1 { 2 } else { one_in });
            let is_excluded =
                if removes { kind.needs_all_members() } else { kind.removes_member() };
            (is_drawn || overrides.adds(name))
                && !overrides.removes(name)
                && !is_excluded
                && kind.is_possible_with(features)
        };
        let mut plan = Plan {
            seed,
            kinds: KINDS.into_iter().filter(is_chosen).collect(),
            max_interval: Duration::from_millis(200 + random.below(1_500)),
            duration: Duration::from_millis(3_000 + random.below(5_000)),
            victim: random.below(features.machines() as u64) as usize,
        };
        if features.has(Feature::LongFaults) {
            plan.duration = LONG_DURATION;
            plan.max_interval *= plan.slowdown();
        }
        plan
    }

    /// Returns the factor by which faults and requests are rarer than usual, which bounds the cost of a long run.
    pub fn slowdown(&self) -> u32 {
        if self.duration == LONG_DURATION { 5 } else { 1 }
    }

    /// Returns a short plan for a cluster that is being rebuilt, whose data, members, settings and clocks must stay as they are.
    pub fn without_changes(&self) -> Plan {
        let mut kinds = self.kinds.clone();
        kinds.retain(|(kind, _)| {
            let is_change = matches!(
                kind,
                Kind::ScaleUp
                    | Kind::KubeadmJoin
                    | Kind::Upgrade
                    | Kind::KeyRotation
                    | Kind::Bucket(BucketFault::Damaged)
            );
            !(is_change || kind.needs_all_members() || kind.removes_member())
        });
        let (duration, max_interval) =
            (self.duration / 2 / self.slowdown(), self.max_interval / self.slowdown());
        Plan { seed: !self.seed, kinds, duration, max_interval, ..*self }
    }

    /// Chooses the kind of a fault. It draws from all kinds until it gets one of the plan, so that a plan without some of
    /// them keeps its other faults.
    pub(super) fn choose_kind(&self, random: &dyn Random) -> Option<(Kind, &'static str)> {
        let all =
            Vec::from_iter(KINDS.iter().flat_map(|row| std::iter::repeat_n(*row, row.0.weight())));
        let mut draws =
            std::iter::repeat_with(|| random.pick(&all)).take_while(|_| !self.kinds.is_empty());
        draws.find(|row| self.kinds.contains(row))
    }

    /// Returns whether the plan fills disks, which makes nodes trim their history.
    pub fn fills_disks(&self) -> bool {
        self.kinds.iter().any(|(kind, _)| *kind == Kind::DiskFull)
    }

    pub fn names(&self) -> Vec<&'static str> {
        self.kinds.iter().map(|(_, name)| *name).collect()
    }
}
