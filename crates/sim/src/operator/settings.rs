//! The settings of each node, as the features of a run determine them.

use std::time::Duration;

use conure_base::memory::{Demand, MemoryPlan};
use conure_node::actors::node::{NodeOptions, Protection};
use conure_node::actors::raft::context::RaftTiming;
use conuredb::env::Random;
use conuredb::frontend::options::Options;
use conuredb::types::{Compression, Level, NEWEST_LEVEL, OLDEST_LIVE_LEVEL, Retention};

use super::Operator;
use crate::client::REQUEST_TIMEOUT;
use crate::environment::{
    CLOCK_RATES, SCRUB_BYTES_PER_SECOND, etcd_url, keyring, options, raft_addr, scale_timing,
};
use crate::features::{Choose, Feature, Features};
use crate::{checkpoints, slow_links};

/// The quota after the operator has raised it.
pub const AMPLE_QUOTA_BYTES: u64 = 1 << 30;

/// The largest value of a node that takes large ones. Others have a log of small segments, so that a short run fills many.
pub const MAX_VALUE_BYTES: usize = 1_000_000;

/// The settings with which a node starts.
#[derive(Debug, Clone, Copy, Default)]
pub struct Settings {
    pub retention: Retention,
    /// The newest protocol level of its release.
    pub level: Level,
    /// The number of its newest key, or 0. It also has all earlier ones.
    pub key: u64,
    pub has_backup: bool,
    pub restores_if_empty: bool,
    /// 0 for no quota.
    pub quota_bytes: u64,
    pub has_small_limits: bool,
    /// Whether its log takes values of [`MAX_VALUE_BYTES`].
    pub takes_large_values: bool,
    pub has_log_disk: bool,
    /// The size of its disks, if they are smaller than those of the others.
    pub disk_bytes: Option<u64>,
    /// Whether the operator adds it as a non-voter. Other nodes join by themselves.
    pub is_learner: bool,
    /// Whether it has `--bootstrap` instead of seeds.
    pub bootstraps: bool,
    /// Whether one of the above differs from the other members by mistake.
    pub is_odd: bool,
}

impl Settings {
    /// Chooses the settings of the initial machines.
    pub fn choose(features: Features, random: &dyn Random) -> Vec<Settings> {
        let quota_bytes = (150 + random.below(900)) << 10;
        let choose = |index| {
            // The retention differs between nodes, so that each new leader changes the one in effect.
            let small = Retention {
                changes: 50 + random.below(500),
                bytes: (100 + random.below(1_000)) << 10,
                age_ms: None,
            };
            // The first node sets the level of the cluster.
            let is_old = (!random.one_in(3) || index == 0) && features.has(Feature::MixedLevels);
            Settings {
                retention: if features.has(Feature::SmallHistory) {
                    small
                } else {
                    Retention::default()
                },
                level: if is_old { OLDEST_LIVE_LEVEL } else { NEWEST_LEVEL },
                key: features.has(Feature::Encryption).into(),
                has_backup: features.has(Feature::Backup),
                quota_bytes: if features.has(Feature::Quota) { quota_bytes } else { 0 },
                has_small_limits: features.has(Feature::SmallLimits),
                has_log_disk: features.has(Feature::LogDisk),
                ..Settings::default()
            }
        };
        let mut all = Vec::from_iter((0..features.machines()).map(choose));
        if features.has(Feature::OddMember) && all.len() > 1 {
            let odd = &mut all[random.below(features.machines() as u64) as usize];
            odd.is_odd = true;
            match random.below(5) {
                0 if odd.has_backup => odd.has_backup = false,
                1 => odd.has_small_limits ^= true,
                2 => odd.has_log_disk ^= true,
                3 => odd.disk_bytes = Some(64 << 20),
                _ => odd.quota_bytes = quota_bytes / 2,
            }
        }
        all
    }
}

impl Operator {
    /// Gives a machine the keys and the backup location of its settings.
    pub fn protect(&self, name: &str) {
        let settings = self.settings(name);
        let backup = settings.has_backup.then(|| {
            let mut options = self.backup.options.clone();
            options.settings.restore_if_empty = settings.restores_if_empty;
            options
        });
        self.world.protect(
            name,
            Protection { keys: keyring(&self.world.random, (1..=settings.key).rev()), backup },
        );
    }

    /// Returns whether a node has `membership.rejoin`. A non-voter has no seeds through which it could.
    pub fn rejoins(&self, name: &str) -> bool {
        self.features.has(Feature::Rejoin) && !self.settings(name).is_learner
    }

    /// Returns `membership.remove_dead_after`. It is about ten minimum election timeouts, like the lowest value of a real node.
    pub(super) fn remove_dead_after(&self) -> Option<Duration> {
        let time = slow_links::adjust_deadline(&self.world, Duration::from_secs(3));
        self.features.has(Feature::RemoveDead).then_some(time)
    }

    /// Returns the options for the next start of a node.
    pub(super) fn node_options(&self, name: &str) -> NodeOptions {
        let (settings, is_etcd_mode) = (self.settings(name), self.features.has(Feature::EtcdMode));
        // The setting differs between the nodes, and between the starts of each.
        self.world.set_compression(name, self.world.random.pick(Compression::ALL));
        let mut options = options(name, &[]);
        if self.is_in_initial_cluster(name) {
            options.cluster = self.initial_cluster.borrow().clone();
            // The previous release founds a cluster on each node that is first in its own list.
            if self.features.has(Feature::ReorderedLists)
                && !self.features.has(Feature::MixedLevels)
            {
                options.cluster.sort_by_key(|address| *address != raft_addr(name));
            }
        } else if !settings.bootstraps {
            let others =
                self.names().into_iter().filter(|other| other != name && !settings.is_learner);
            options.seeds =
                others.map(|other| if is_etcd_mode { raft_addr(&other) } else { other }).collect();
            options.founds = options.seeds.is_empty() && !settings.is_learner;
        }
        options.rules.rejoins = self.rejoins(name);
        options.rules.odd_voters = self.features.has(Feature::OddVoters);
        options.rules.remove_dead_after = self.remove_dead_after();
        if is_etcd_mode {
            options.http_advertise_addr.clear();
        }
        if settings.has_small_limits {
            (options.store.cache_bytes, options.log.cache_bytes) = (128 << 10, 4 << 10);
        }
        if settings.takes_large_values {
            (options.log.max_payload_bytes, options.log.segment_bytes) = (1 << 20, 2 << 20);
        }
        NodeOptions {
            retention: settings.retention,
            newest_level: settings.level,
            timing: self.choose_timing(options.timing),
            etcd_url: Some(etcd_url(name, self.world.start_count(name) + 1)),
            ..options
        }
    }

    /// Gives a machine the rest of what `conure-db` derives from its settings.
    pub(super) fn set_start_options(&self, name: &str) {
        self.protect(name);
        self.world.change_start_options(name, |start| {
            start.quota_bytes = self.settings(name).quota_bytes;
            start.scrub_bytes_per_second =
                if self.features.has(Feature::Scrub) { SCRUB_BYTES_PER_SECOND } else { 0 };
            start.checks_health = true;
            start.memory = self.memory_plan(name);
        });
    }

    /// With small limits, a node has the smallest budgets and buffers that a plan can give.
    fn memory_plan(&self, name: &str) -> MemoryPlan {
        MemoryPlan::new(self.settings(name).has_small_limits.then_some(64 << 20), Demand::default())
    }

    /// Configures the client APIs of a node that has started.
    pub(super) fn configure_servers(&self, name: &str, lease_reads: bool) {
        let settings = self.settings(name);
        let mut options = Options { node_name: name.to_owned(), lease_reads, ..Options::default() };
        options.timeouts.write = REQUEST_TIMEOUT;
        if settings.has_small_limits {
            let limits = &mut options.limits;
            (limits.max_inflight_writes, limits.max_inflight_reads, limits.max_pinned_scans) =
                (3, 2, 1);
            // Bodies wait for memory in the order of their arrival, which the checks of fairness do not allow for.
            if !self.features.has(Feature::NoisyClient) {
                options.max_body_bytes_in_flight = 32 << 10;
            }
        }
        self.world.configure_servers(name, options);
    }

    fn choose_timing(&self, timing: RaftTiming) -> RaftTiming {
        let (world, (slowest, fastest)) = (&self.world, CLOCK_RATES.into_inner());
        let rate = slowest + world.random.below(u64::from(fastest - slowest) + 1) as u32;
        let timing = if self.features.has(Feature::MixedTimeouts) {
            slow_links::choose_timing(world, timing)
        } else {
            slow_links::adjust_timing(world, timing)
        };
        let timing = scale_timing(checkpoints::adjust_timing(timing), rate);
        // Some nodes have lease reads disabled, so that failover is faster when such a node is the leader.
        let has_lease_reads = self.features.has(Feature::LeaseReads) && !world.random.one_in(5);
        RaftTiming {
            lease_clock_drift: timing.lease_clock_drift.filter(|_| has_lease_reads),
            snapshot_bytes_per_second: if self.features.has(Feature::InterruptedSnapshots) {
                crate::faults::snapshots::BYTES_PER_SECOND
            } else {
                0
            },
            ..timing
        }
    }
}
