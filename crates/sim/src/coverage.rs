//! The pairs of a feature and a condition that occurred together.
//!
//! A pair counts if the feature was in use and the condition was observed within the same half second of simulated
//! time. A seed that merely chose both does not count.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

use self::Condition::*;
use crate::features::Feature;

const SLOT_MS: u128 = 500;

/// The features of the product, as opposed to those that only shape a run.
const PAIRED_FEATURES: [Feature; 11] = [
    Feature::Http,
    Feature::Etcd,
    Feature::Users,
    Feature::Encryption,
    Feature::Backup,
    Feature::Quota,
    Feature::LogDisk,
    Feature::LeaseReads,
    Feature::SmallLimits,
    Feature::MixedLevels,
    Feature::OddMember,
];

macro_rules! conditions {
    ($($name:ident),* $(,)?) => {
        /// A condition that every feature must withstand.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Condition { $($name),* }

        const CONDITIONS: &[Condition] = &[$($name),*];
    };
}

conditions! {
    DefaultMode, EtcdMode, SeparateLogDirectory, KvsMode, EventualStore,
    ThroughLeader, ThroughLaggingFollower, RetriedOnOtherNode, ThroughProxy,
    MemberJustKilled, MemberHung, MemberCutOff, RestartedWithoutQuorum, MemberWiped, MemberRemoved, Learner,
    PreviousRelease, MemberSyncing, BackAfterGivenUp,
    DiskSlow, DiskStalled, DiskFull, DiskSmaller, DiskMountedLate, AtQuota, OneOfTwoDisks,
    PairCut, OneDirectionCut, LinkSlow,
    KeyMissing, KeyOverdue, KeyLeased, KeyTouched,
    SettingDiffers, SettingMissingAfterRestore, SettingLeftOver,
    AccessJustEnabled, AccessJustRevoked, OnePrefixOnly, RateLimited, Tls,
    ClockCorrected, IdleForMonth, ManyRepetitions,
    BucketThrottles, BucketPages, BucketLosesAnswer, BucketForbidsOverwriting, BucketDeniesReads, BucketLosesData,
    Threads, Fork, Cancellation, RequestSentTwice, ThousandsOfCalls, EmptyVariable,
    LargeValue, JustDeleted, AtLimit, Overload,
}

/// Returns the reason why the simulation cannot produce a pair.
fn why_impossible(feature: Feature, condition: Condition) -> Option<&'static str> {
    Some(match (feature, condition) {
        (_, KvsMode | EventualStore) => "it is no Raft cluster; see `conure-sim replicas`",
        (_, ThroughProxy | Tls) => "it needs real sockets",
        (_, DiskMountedLate | EmptyVariable) => "the program handles it before a node starts",
        (_, Threads | Fork) => "it concerns the client libraries",
        (_, IdleForMonth | ManyRepetitions | ThousandsOfCalls) => {
            "it costs more CPU time than a seed has"
        }
        (
            Feature::MixedLevels | Feature::OddMember,
            BackAfterGivenUp | SettingMissingAfterRestore | SettingLeftOver,
        ) => "a new cluster gets the newest release and equal settings",
        (Feature::Backup, SettingMissingAfterRestore) => "the missing setting is the location",
        _ => return None,
    })
}

/// Returns the possible pairs that `counts` lacks.
pub fn empty_pairs(counts: &BTreeMap<String, u64>) -> Vec<String> {
    let possible =
        all_pairs().filter(|(feature, condition)| why_impossible(*feature, *condition).is_none());
    possible.map(pair_name).filter(|name| !counts.contains_key(name)).collect()
}

/// Formats the counts with a row for each condition and a column for each feature.
pub fn table(counts: &BTreeMap<String, u64>) -> String {
    let mut lines = vec![format!("{:26} {}", "", PAIRED_FEATURES.map(Feature::name).join(" "))];
    for &condition in CONDITIONS {
        let cell = |feature: Feature| {
            let text = match counts.get(&pair_name((feature, condition))) {
                None if why_impossible(feature, condition).is_some() => "-".to_owned(),
                count => count.unwrap_or(&0).to_string(),
            };
            format!("{text:>width$}", width = feature.name().len())
        };
        let reason = PAIRED_FEATURES.iter().find_map(|it| why_impossible(*it, condition));
        let reason = reason.map(|reason| format!("  ({reason})")).unwrap_or_default();
        let (name, cells) = (format!("{condition:?}"), PAIRED_FEATURES.map(cell).join(" "));
        lines.push(format!("{name:26} {cells}{reason}"));
    }
    lines.join("\n")
}

fn all_pairs() -> impl Iterator<Item = (Feature, Condition)> {
    CONDITIONS.iter().flat_map(|condition| PAIRED_FEATURES.map(|feature| (feature, *condition)))
}

fn pair_name((feature, condition): (Feature, Condition)) -> String {
    format!("{} + {condition:?}", feature.name())
}

/// The features and conditions that occurred in each half second of a run.
#[derive(Default)]
pub(crate) struct Coverage {
    started_at: Option<Instant>,
    slots: BTreeMap<u128, Slot>,
}

#[derive(Default)]
pub(crate) struct Slot {
    pub features: BTreeSet<Feature>,
    pub conditions: BTreeSet<Condition>,
}

impl Coverage {
    pub fn current_slot(&mut self) -> &mut Slot {
        let elapsed = self.started_at.get_or_insert_with(Instant::now).elapsed();
        self.slots.entry(elapsed.as_millis() / SLOT_MS).or_default()
    }

    pub fn pairs(&self) -> Vec<String> {
        let has_occurred = |(feature, condition): &(Feature, Condition)| {
            let mut slots = self.slots.values();
            slots.any(|slot| slot.features.contains(feature) && slot.conditions.contains(condition))
        };
        all_pairs().filter(has_occurred).map(pair_name).collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Duration, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_simultaneous_events_form_a_pair() {
        let mut coverage = Coverage::default();
        coverage.current_slot().features.insert(Feature::Quota);
        coverage.current_slot().conditions.insert(Learner);
        sleep(Duration::from_secs(1)).await;
        coverage.current_slot().conditions.insert(DiskFull);
        assert_eq!(coverage.pairs(), ["quota + Learner"]);

        let empty = empty_pairs(&coverage.pairs().into_iter().map(|pair| (pair, 1)).collect());
        let is_empty = |pair: &str| empty.contains(&pair.to_owned());
        assert!(is_empty("quota + DiskFull"));
        assert!(!is_empty("quota + Learner") && !is_empty("quota + Fork"));
    }
}
