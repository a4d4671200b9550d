//! The kinds of faults, and their names in reports.

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::tools::Tools;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum Kind {
    /// kill -9 of the leader
    KillLeader,
    /// kill -9 of a follower
    KillFollower,
    /// kill -9 of two nodes at once
    KillTwo,
    /// kill -9 of all nodes at once
    KillAll,
    /// SIGSTOP for longer than an election, then SIGCONT
    Pause,
    /// SIGTERM, then a restart
    Terminate,
    /// A minority is partitioned from the other nodes
    Partition,
    /// Traffic from one node to another, or to all others, is blocked
    OneWayCut,
    /// Traffic between two nodes is delayed
    SlowLink,
    /// All connections of a node are reset
    ConnectionsReset,
    /// Leadership is transferred to another node
    LeaderTransfer,
    /// A node is removed and joined again
    MemberRemovedAndJoined,
    /// A node restarts with an empty disk
    WipedDisk,
    /// A node's data directory is rolled back to an older copy
    OldBackup,
    /// A node of another cluster responds at a member's address, and each cluster is asked to admit the other's node
    MisroutedClusters,
    /// A running node's wall clock jumps by up to four hours
    ClockJump,
    /// A node's disk is full
    DiskFull,
    /// One fsync of a node fails
    FsyncError,
    /// A node's file system loses unsynced writes
    PowerCut,
    /// The file systems of all nodes lose unsynced writes at once
    PowerCutOfAll,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::KillLeader => "kill_leader",
            Kind::KillFollower => "kill_follower",
            Kind::KillTwo => "kill_two",
            Kind::KillAll => "kill_all",
            Kind::Pause => "pause",
            Kind::Terminate => "terminate",
            Kind::Partition => "partition",
            Kind::OneWayCut => "one_way_cut",
            Kind::SlowLink => "slow_link",
            Kind::ConnectionsReset => "connections_reset",
            Kind::LeaderTransfer => "leader_transfer",
            Kind::MemberRemovedAndJoined => "member_removed_and_joined",
            Kind::WipedDisk => "wiped_disk",
            Kind::OldBackup => "old_backup",
            Kind::MisroutedClusters => "misrouted_clusters",
            Kind::ClockJump => "clock_jump",
            Kind::DiskFull => "disk_full",
            Kind::FsyncError => "fsync_error",
            Kind::PowerCut => "power_cut",
            Kind::PowerCutOfAll => "power_cut_of_all",
        }
    }

    /// Returns whether this fault needs a separate file system for each node.
    pub fn needs_disks(self) -> bool {
        matches!(self, Kind::DiskFull | Kind::PowerCut | Kind::PowerCutOfAll)
    }

    /// Returns the prerequisite of this fault that this machine is missing, if any.
    pub fn missing_prerequisite(self, tools: &Tools) -> Option<String> {
        match self {
            Kind::ClockJump => tools.libfaketime.as_ref().err().cloned(),
            Kind::FsyncError => tools.strace.clone().err(),
            Kind::DiskFull => tools.disks.clone().err(),
            Kind::PowerCut | Kind::PowerCutOfAll => {
                tools.disks.clone().and_then(|()| tools.perl.clone()).err()
            }
            _ => None,
        }
    }
}

/// A shuffled deck of fault kinds, reshuffled when empty, so that all kinds occur equally often.
pub struct Deck {
    kinds: Vec<Kind>,
    remaining: Vec<Kind>,
}

impl Deck {
    pub fn new(kinds: Vec<Kind>) -> Deck {
        Deck { kinds, remaining: Vec::new() }
    }

    pub fn draw(&mut self, rng: &mut StdRng) -> Option<Kind> {
        if self.remaining.is_empty() {
            self.remaining.clone_from(&self.kinds);
            self.remaining.shuffle(rng);
        }
        self.remaining.pop()
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn names_match_the_command_line() {
        for kind in Kind::value_variants() {
            assert_eq!(Kind::from_str(kind.name(), false), Ok(*kind));
        }
    }

    #[test]
    fn every_kind_is_drawn_before_any_repeats() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut deck = Deck::new(Kind::value_variants().to_vec());
        for _ in 0..2 {
            let mut dealt: Vec<Kind> =
                Kind::value_variants().iter().filter_map(|_| deck.draw(&mut rng)).collect();
            dealt.sort_unstable();
            assert_eq!(dealt, Kind::value_variants());
        }
        assert_eq!(Deck::new(Vec::new()).draw(&mut rng), None);
    }
}
