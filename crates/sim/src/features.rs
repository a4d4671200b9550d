//! The configuration that a seed chooses.
//!
//! This is swarm testing (Groce et al., 2012): each seed leaves out a random part of the features and of the kinds of
//! faults, so that the others occur often and together. Each choice has its own random numbers, so a feature can be
//! turned off without changing the others or the schedule of the faults.

use std::sync::Arc;

use conuredb::env::Random;
use sha2::{Digest, Sha256};

use crate::environment::SeededRandom;
use crate::{accidents, faults};

/// A part of a run that a seed may leave out. docs/TESTING.md describes each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Feature {
    Http,
    Etcd,
    Users,
    Encryption,
    Backup,
    Quota,
    LogDisk,
    LeaseReads,
    SmallLimits,
    SmallHistory,
    MixedLevels,
    MixedTimeouts,
    OddMember,
    MemberList,
    EtcdMode,
    FiveNodes,
    SingleNode,
    SlowLinks,
    WrongClocks,
    PostponedCheckpoints,
    ChunkedCheckpoints,
    CloudVolume,
    Scrub,
    NoisyClient,
    Trial,
    Restore,
    Recovery,
    BackupScript,
    Rejoin,
    RemoveDead,
    OddVoters,
    FileCompaction,
    LongFaults,
    DelayedTasks,
    BadNetwork,
    InterruptedSnapshots,
    /// A load balancer probes the nodes, so that they drain before a removal.
    LoadBalancer,
    ClosedLogSegments,
    ReorderedLists,
    Clone,
    Revert,
    Wipe,
    PrefixQuotas,
}

/// Each feature, its name, and the percentage of the seeds that have it.
const FEATURES: [(Feature, &str, u64); 43] = [
    (Feature::Http, "http", 60),
    (Feature::Etcd, "etcd", 50),
    (Feature::Users, "users", 35),
    (Feature::Encryption, "encryption", 30),
    (Feature::Backup, "backup", 40),
    (Feature::Quota, "quota", 20),
    (Feature::LogDisk, "log_disk", 30),
    (Feature::LeaseReads, "lease_reads", 75),
    (Feature::SmallLimits, "small_limits", 25),
    (Feature::SmallHistory, "small_history", 30),
    (Feature::MixedLevels, "mixed_levels", 25),
    (Feature::MixedTimeouts, "mixed_timeouts", 50),
    (Feature::OddMember, "odd_member", 25),
    (Feature::MemberList, "member_list", 45),
    (Feature::EtcdMode, "etcd_mode", 15),
    (Feature::FiveNodes, "five_nodes", 22),
    (Feature::SingleNode, "single_node", 8),
    (Feature::SlowLinks, "slow_links", 20),
    (Feature::WrongClocks, "wrong_clocks", 12),
    (Feature::PostponedCheckpoints, "postponed_checkpoints", 25),
    (Feature::ChunkedCheckpoints, "chunked_checkpoints", 33),
    (Feature::CloudVolume, "cloud_volume", 40),
    (Feature::Scrub, "scrub", 20),
    (Feature::NoisyClient, "noisy_client", 25),
    (Feature::Trial, "trial", 40),
    (Feature::Restore, "restore", 20),
    (Feature::Recovery, "recovery", 20),
    (Feature::BackupScript, "backup_script", 10),
    (Feature::Rejoin, "rejoin", 40),
    (Feature::RemoveDead, "remove_dead", 20),
    (Feature::OddVoters, "odd_voters", 20),
    (Feature::FileCompaction, "file_compaction", 35),
    (Feature::LongFaults, "long_faults", 5),
    (Feature::DelayedTasks, "delayed_tasks", 25),
    (Feature::BadNetwork, "bad_network", 20),
    (Feature::InterruptedSnapshots, "interrupted_snapshots", 30),
    (Feature::LoadBalancer, "load_balancer", 30),
    (Feature::ClosedLogSegments, "closed_log_segments", 40),
    (Feature::ReorderedLists, "reordered_lists", 40),
    (Feature::Clone, "clone", 20),
    (Feature::Revert, "revert", 50),
    (Feature::Wipe, "wipe", 40),
    (Feature::PrefixQuotas, "prefix_quotas", 40),
];

impl Feature {
    pub fn name(self) -> &'static str {
        let row = FEATURES.iter().find(|(feature, ..)| *feature == self);
        row.expect("the table lists every feature").1
    }
}

/// The names of features and kinds of faults that a run has or lacks, whatever its seed chooses.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Overrides {
    pub with: Vec<String>,
    /// These take precedence over `with`.
    pub without: Vec<String>,
}

impl Overrides {
    /// Returns all valid names.
    pub fn names() -> impl Iterator<Item = &'static str> {
        FEATURES.iter().map(|(_, name, _)| *name).chain(faults::kind_names())
    }

    /// Returns the names of the features that a seed has under these overrides.
    pub fn features_of(&self, seed: u64) -> Vec<&'static str> {
        Features::choose(seed, self).names()
    }

    /// Describes the features and the kinds of faults that a seed has under these overrides.
    pub fn describe(&self, seed: u64) -> String {
        let features = Features::choose(seed, self);
        let plan = faults::Plan::generate(seed, self, features);
        format!("features: {}; faults: {}", features.names().join(" "), plan.names().join(" "))
    }

    /// Checks that every seed gets all of `with`.
    ///
    /// # Errors
    /// Names an entry that the others exclude.
    pub fn check(&self) -> Result<(), String> {
        let features = Features::choose(0, self);
        let given = [features.names(), faults::Plan::generate(0, self, features).names()].concat();
        match self.with.iter().find(|name| !given.contains(&name.as_str())) {
            Some(name) => Err(format!(
                "a run cannot have {name} with the rest of --with and --without; see docs/TESTING.md, and leave one of them out"
            )),
            None => Ok(()),
        }
    }

    pub(crate) fn adds(&self, name: &str) -> bool {
        self.with.iter().any(|added| added == name)
    }

    pub(crate) fn removes(&self, name: &str) -> bool {
        self.without.iter().any(|removed| removed == name)
    }
}

/// The features of a run, as a bit set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Features(u64);

impl Features {
    pub fn choose(seed: u64, overrides: &Overrides) -> Features {
        let is_forced = |feature: Feature| {
            overrides.adds(feature.name())
                || faults::needs_feature(overrides, feature)
                || feature == Feature::Backup && overrides.adds(Feature::BackupScript.name())
        };
        let chosen = FEATURES.iter().filter(|(feature, name, percentage)| {
            let is_drawn = random_for(seed, name).below(100) < *percentage;
            (is_drawn || is_forced(*feature)) && !overrides.removes(name)
        });
        let forces_accident = accidents::FEATURES.into_iter().any(is_forced);
        let features = Features(chosen.map(|(feature, ..)| 1 << *feature as u32).sum())
            .without_if(Feature::FiveNodes, is_forced(Feature::SingleNode))
            .without_if(Feature::Restore, forces_accident)
            .without_if(Feature::Recovery, forces_accident);
        // Each of these ends a run.
        let has_disaster = features.has(Feature::Restore) || features.has(Feature::Recovery);
        let features = accidents::FEATURES
            .into_iter()
            .fold(features, |features, accident| features.without_if(accident, has_disaster));
        // A script would ignore all other features and faults.
        let forces_more = overrides.with.iter().any(|name| !name.starts_with("backup"));
        features
            .without_if(
                Feature::SingleNode,
                features.has(Feature::FiveNodes) || faults::needs_majority(overrides),
            )
            .without_if(Feature::BackupScript, !features.has(Feature::Backup) || forces_more)
    }

    pub fn has(self, feature: Feature) -> bool {
        self.0 & 1 << feature as u32 != 0
    }

    /// Returns the number of machines at the start.
    pub fn machines(self) -> usize {
        match (self.has(Feature::SingleNode), self.has(Feature::FiveNodes)) {
            (true, _) => 1,
            (false, false) => 3,
            (false, true) => 5,
        }
    }

    fn without_if(self, feature: Feature, is_excluded: bool) -> Features {
        Features(self.0 & !(u64::from(is_excluded) << feature as u32))
    }

    fn names(self) -> Vec<&'static str> {
        FEATURES.iter().filter(|row| self.has(row.0)).map(|(_, name, _)| *name).collect()
    }
}

/// Returns the random numbers of a seed for one purpose.
pub(crate) fn random_for(seed: u64, purpose: &str) -> Arc<dyn Random> {
    let hash = Sha256::digest(format!("{seed} {purpose}"));
    SeededRandom::new(u64::from_le_bytes(std::array::from_fn(|index| hash[index])))
}

/// Random choices.
pub(crate) trait Choose: Random {
    /// Returns one of `choices`, which must not be empty.
    fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize].clone()
    }

    fn one_in(&self, count: u64) -> bool {
        self.below(count) == 0
    }
}

impl<R: Random + ?Sized> Choose for R {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn override_changes_only_its_own_feature() {
        let overrides = Overrides { with: vec!["quota".into()], without: vec!["users".into()] };
        for seed in 0..50 {
            let mut expected = BTreeSet::from_iter(Overrides::default().features_of(seed));
            expected.insert("quota");
            expected.remove("users");
            // A script would ignore the added feature.
            expected.remove("backup_script");
            assert_eq!(BTreeSet::from_iter(overrides.features_of(seed)), expected);
        }
    }

    #[test]
    fn every_seed_gets_what_is_added() {
        for name in Overrides::names() {
            let overrides = Overrides { with: vec![name.into()], without: Vec::new() };
            for seed in 0..100 {
                let description = overrides.describe(seed);
                assert!(
                    description.split([' ', ';']).any(|it| it == name),
                    "{name}: {description}"
                );
            }
        }
    }

    #[test]
    fn contradictions_are_refused() {
        let check = |with: &str, without: &str| {
            let names = |list: &str| list.split_whitespace().map(str::to_owned).collect();
            Overrides { with: names(with), without: names(without) }.check()
        };
        assert_eq!(check("single_node denied_downloads", "users"), Ok(()));
        for (with, without) in [
            ("users", "users"),
            ("five_nodes single_node", ""),
            ("single_node disk_lost", ""),
            ("scale_down disk_lost", ""),
            ("denied_downloads", "backup"),
            ("backup_script users", ""),
        ] {
            assert!(check(with, without).is_err(), "{with} without {without}");
        }
    }

    #[test]
    fn names_are_unique_and_documented() {
        let (manual, mut seen) = (include_str!("../../../docs/TESTING.md"), BTreeSet::new());
        for name in Overrides::names() {
            assert!(seen.insert(name), "{name} has two meanings");
            assert!(manual.contains(&format!("`{name}`")), "docs/TESTING.md lacks {name}");
        }
    }
}
