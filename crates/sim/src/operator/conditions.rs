//! Observation of the lasting conditions and the features of the nodes, for the count of their pairs.

use conuredb::types::NEWEST_LEVEL;

use super::Operator;
use crate::coverage::Condition::*;
use crate::features::Feature;

/// The number of revisions from which a node counts as syncing.
const SYNCING_LAG: u64 = 20;

pub fn observe(operator: &Operator) {
    let Operator { world, findings, .. } = operator;
    let names = operator.names();
    let state_of = |name: &String| Some((world.gateway(name)?.state)());
    let running = Vec::from_iter(names.iter().filter_map(|name| Some((name, state_of(name)?))));
    let newest = running.iter().map(|(_, state)| state.revision).max().unwrap_or(0);
    findings.meets(if operator.features.has(Feature::EtcdMode) { EtcdMode } else { DefaultMode });
    for (name, state) in &running {
        let (settings, is_hung) = (operator.settings(name), world.network.is_paused(name));
        let features = [
            (Feature::Encryption, settings.key > 0),
            (Feature::Quota, settings.quota_bytes > 0),
            (Feature::LogDisk, settings.has_log_disk),
            (Feature::SmallLimits, settings.has_small_limits),
            (Feature::MixedLevels, settings.level != operator.settings(running[0].0).level),
            (Feature::OddMember, settings.is_odd),
        ];
        features
            .iter()
            .filter(|(_, is_used)| *is_used)
            .for_each(|(feature, _)| findings.uses(*feature));
        let live_bytes = world.metrics(name).map_or(0, |metrics| metrics.db_live_bytes.get());
        let cut = Vec::from_iter(names.iter().filter(|other| world.network.is_cut(name, other)));
        let conditions = [
            (SeparateLogDirectory, settings.has_log_disk),
            (SettingDiffers, settings.is_odd),
            (PreviousRelease, settings.level < NEWEST_LEVEL),
            (Learner, state.is_learner),
            (MemberHung, is_hung),
            (MemberSyncing, state.has_leader && state.revision + SYNCING_LAG < newest),
            (MemberCutOff, !cut.is_empty() && cut.len() + 1 == names.len()),
            (OneDirectionCut, cut.iter().any(|other| !world.network.is_cut(other, name))),
            (LinkSlow, !world.network.longest_round_trip().is_zero()),
            (DiskSlow, world.is_paused(name) && !is_hung),
            (DiskFull, world.is_disk_full(name)),
            (DiskSmaller, settings.disk_bytes.is_some()),
            (AtQuota, (1..=live_bytes).contains(&settings.quota_bytes)),
        ];
        conditions.into_iter().for_each(|(condition, holds)| findings.meets_if(condition, holds));
    }
}
