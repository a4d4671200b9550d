//! The continuous backup of a random run, and the checks of its invariants (docs/design/backup.md).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use conure_base::config::BackupSettings;
use conure_node::actors::backup::BackupOptions;
use conure_node::actors::messages::archive::{Inventory, RestorableRange, Target};
use conuredb::env::Random;
use conuredb::metrics::Metrics;
use conuredb::types::Revision;
use tokio::time::{Duration, Instant, sleep, timeout};

use super::bucket::Bucket;
use super::damages::{Damages, last_index};
use super::restores::{Restores, Truth};
use super::times::{CLOCK_TOLERANCE_MS, check_random_time};
use super::{OK, SHARED};
use crate::client::status;
use crate::environment::keyring;
use crate::exemptions::{BACKUP_GAP, DAMAGED_OBJECT};
use crate::features::{Choose, Feature};
use crate::operator::Operator;
use crate::operator::convergence::POLL_INTERVAL;
use crate::reference::Reference;
use crate::world::World;

/// The number of random revisions of each range, and of random times, that are restored.
const SAMPLES: usize = 2;
const SETTLING_TIMEOUT: Duration = Duration::from_mins(2);

pub struct Backup {
    pub bucket: Bucket,
    pub options: BackupOptions,
    damages: Damages,
    /// The revision of the cluster at the last observation.
    revision: Cell<Revision>,
    /// The revisions during which something happened for which docs/design/backup.md allows a gap.
    gap_causes: RefCell<Vec<RangeInclusive<Revision>>>,
    logs: RefCell<BTreeMap<String, ObservedLog>>,
    /// For each node and start, the number of verifications from which one has begun after the last damage.
    trusted_from: RefCell<BTreeMap<(String, u64), u64>>,
    /// The revisions that a leader reported as backed up.
    reported: RefCell<BTreeSet<Revision>>,
    was_reported_shared: Cell<bool>,
}

/// The log of a node.
#[derive(Default)]
struct ObservedLog {
    last: Option<u64>,
    /// The revision of the cluster when a snapshot last replaced the log.
    replaced_at: Option<Revision>,
    /// The last index of that snapshot.
    replaced_up_to: Option<u64>,
}

impl Backup {
    /// Chooses the settings, and the properties of the bucket.
    pub fn choose(random: Arc<dyn Random>) -> Backup {
        let mut settings = BackupSettings::default();
        settings.interval = Duration::from_millis(random.pick(&[30, 200, 500]));
        settings.retention = Duration::from_secs(random.pick(&[0, 0, 4, 15]));
        settings.snapshot_interval = Duration::from_secs(random.pick(&[2, 7, 3_600]));
        settings.max_log_bytes = random.pick(&[0, 1 << 30, 1 << 30, 1 << 30]);
        settings.verify_interval = Duration::from_secs(random.pick(&[1, 3, 8]));
        let bucket = Bucket::new(random.clone());
        bucket.state().delay_ms = random.pick(&[1, 20, 100]);
        bucket.state().is_write_once = settings.retention.is_zero() && random.one_in(2);
        bucket.state().page_names = random.pick(&[7, 50, 0]);
        let mut options =
            BackupOptions::new(Arc::new(bucket.clone()), settings, Duration::from_secs(1));
        options.object_bytes = random.pick(&[16_000, 100_000, 4 << 20]);
        options.merge_count = random.pick(&[3, 8, 1_000]);
        options.rival_interval = Duration::from_secs(2);
        Backup {
            bucket,
            options,
            damages: Damages::default(),
            revision: Cell::default(),
            gap_causes: RefCell::default(),
            logs: RefCell::default(),
            trusted_from: RefCell::default(),
            reported: RefCell::default(),
            was_reported_shared: Cell::default(),
        }
    }

    /// Records what the nodes report, and what the bucket has done to their requests.
    pub fn observe(&self, operator: &Operator) {
        for name in operator.names() {
            let Some(metrics) = operator.world.metrics(&name) else { continue };
            self.reported.borrow_mut().insert(metrics.backup_revision.get());
            self.was_reported_shared.update(|was| was || metrics.backup_state.get() == SHARED);
        }
        self.observe_gap_causes(operator);
        let mut bucket = self.bucket.state();
        if std::mem::take(&mut bucket.requests) > 0 {
            operator.findings.uses(Feature::Backup);
        }
        std::mem::take(&mut bucket.conditions)
            .into_iter()
            .for_each(|it| operator.findings.meets(it));
    }

    fn observe_gap_causes(&self, operator: &Operator) {
        let (world, names, before) = (&operator.world, operator.names(), self.revision.get());
        let revisions = names.iter().filter_map(|name| Some(world.state(name)?.revision()));
        self.revision.set(revisions.fold(before, Revision::max));
        let may_lose_log = |name: &String| {
            let settings = operator.settings(name);
            let cannot_upload = !settings.has_backup || settings.key < operator.newest_key();
            operator.lacks_space(name) || cannot_upload && world.is_leader(name)
        };
        names.iter().for_each(|name| self.observe_log(world, name));
        if names.iter().any(|name| may_lose_log(name) || self.leads_without_log(operator, name)) {
            self.gap_causes.borrow_mut().push(before..=self.revision.get());
        }
    }

    fn observe_log(&self, world: &World, name: &str) {
        let Some(state) = world.log_state(name) else { return };
        let mut logs = self.logs.borrow_mut();
        let log = logs.entry(name.to_owned()).or_default();
        if state.purged.map(|id| id.index) > log.last {
            log.replaced_at = Some(self.revision.get());
            log.replaced_up_to = state.purged.map(|id| id.index);
        }
        log.last = state.last.map(|id| id.index);
    }

    /// Returns whether a node leads, and neither it nor a member that it reaches has the log that the location lacks.
    fn leads_without_log(&self, operator: &Operator, leader: &str) -> bool {
        let (world, reported) = (&operator.world, self.reported.borrow().last().copied());
        // The reported revision may be that of a snapshot which is ahead of the uploaded log.
        let uploaded = self.bucket.newest_log_object().and_then(|name| last_index(&name));
        let lacks_log = |name: &str| {
            self.logs.borrow().get(name).is_none_or(|log| {
                log.replaced_at >= reported
                    || log.replaced_up_to.is_some_and(|index| Some(index) >= uploaded)
            })
        };
        let can_provide = |name: &String| {
            let state = world.state(name).zip(world.state(leader));
            let has_applied = state.is_some_and(|(own, other)| {
                let needed = self.logs.borrow().get(leader).and_then(|log| log.replaced_at);
                Some(own.revision()) >= needed.min(Some(other.revision()))
            });
            has_applied && !lacks_log(name) && world.network.is_connected(leader, name)
        };
        world.is_leader(leader) && lacks_log(leader) && !operator.names().iter().any(can_provide)
    }

    pub fn damage(&self, operator: &Operator) {
        let (kind, object) = self.bucket.damage();
        operator.world.trace(format_args!("{kind}: {object:?}"));
        operator.findings.record_coverage(kind);
        self.damages.note(object.as_deref());
        for name in operator.names() {
            // The next verification to end may have read the object already.
            let count = operator.world.metrics(&name).map_or(0, |it| own_verifications(&it));
            let start_count = operator.world.start_count(&name);
            self.trusted_from.borrow_mut().insert((name, start_count), count + 2);
        }
    }

    pub fn check_reached(&self, revision: Revision) -> Result<(), String> {
        let newest = self.reported.borrow().last().copied().unwrap_or(0);
        if newest >= revision {
            Ok(())
        } else {
            Err(format!("it has revision {newest} of {revision}"))
        }
    }

    /// Returns the revision that a node reports as backed up, if its state is `ok` and verified since the last damage.
    fn verified_revision(&self, world: &World, name: &str) -> Option<Revision> {
        let (metrics, start) = (world.metrics(name)?, (name.to_owned(), world.start_count(name)));
        let needed = self.trusted_from.borrow().get(&start).copied().unwrap_or(1);
        let is_verified = metrics.backup_state.get() == OK
            && own_verifications(&metrics) >= needed
            && metrics.backup_verified_timestamp.get() > 0;
        is_verified.then(|| metrics.backup_revision.get())
    }

    /// Restores the reported revision as soon as it is verified after a damage, before a later snapshot could hide a false
    /// `ok`. Returns only with a violation.
    pub async fn check_after_each_damage(
        &self,
        operator: &Operator,
        reference: &Reference,
    ) -> String {
        loop {
            sleep(POLL_INTERVAL).await;
            let leader = operator.leader().filter(|_| self.damages.awaits_repair());
            let Some(revision) = leader.and_then(|it| self.verified_revision(&operator.world, &it))
            else {
                continue;
            };
            self.damages.note_repair(revision);
            operator.findings.record_coverage("restore_after_damage");
            let restore = async {
                let restores = self.restores(operator, Truth::Model(reference.clone())).await?;
                restores.check(Target::Revision(revision), None).await
            };
            if let Err(error) = restore.await {
                return format!("the backup was verified as ok after a damage, but {error}");
            }
        }
    }

    /// Waits until the leader has backed up everything, and verified it since the last damage. Returns its name.
    pub async fn settle(&self, operator: &Operator) -> Result<String, String> {
        let (world, started_at) = (&operator.world, Instant::now());
        let has_settled = |name: &String| {
            let revision = world.state(name).map(|state| state.revision());
            revision.is_some() && self.verified_revision(world, name) == revision
        };
        while started_at.elapsed() < SETTLING_TIMEOUT {
            if let Some(leader) = operator.leader().filter(has_settled) {
                return Ok(leader);
            }
            if started_at.elapsed() > SETTLING_TIMEOUT / 2 {
                self.follow_remedy(operator).await;
            }
            operator.supervise().await;
            sleep(Duration::from_millis(100)).await;
        }
        let leader = operator.leader().unwrap_or_default();
        let health = world.gateway(&leader).ok_or("the backup has no leader")?.health().await;
        let revision = status(world, &leader).await.map(|status| status.revision);
        Err(format!(
            "the backup did not catch up with revision {revision:?}: {:?}",
            health.problems
        ))
    }

    /// Makes archived objects readable if the leader asks for that, because it cannot tell their key otherwise.
    async fn follow_remedy(&self, operator: &Operator) {
        let leader = operator.leader().filter(|_| !self.bucket.state().unreadable.is_empty());
        let Some(gateway) = leader.and_then(|name| operator.world.gateway(&name)) else { return };
        let problems = gateway.health().await.problems;
        if problems.iter().any(|problem| problem.detail.contains("make it readable")) {
            self.bucket.state().unreadable.clear();
        }
    }

    /// Restores revisions and times, and compares them with the model.
    pub async fn verify(&self, operator: &Operator, reference: &Reference) -> Result<(), String> {
        self.settle(operator).await?;
        // A snapshot may be ahead of the log, which then looks like a gap.
        sleep(2 * self.options.settings.interval).await;
        // Only the next audit finds the late upload of a former leader to a location that was emptied.
        if self.bucket.has_timeline_without_begin() {
            sleep(2 * self.options.rival_interval).await;
        }
        let leader = self.settle(operator).await?;
        let (world, newest) = (&operator.world, reference.model().revision());
        let (restores, inventory) = self.complete_inventory(operator, reference).await?;
        if inventory.shared || self.was_reported_shared.get() {
            return Err("the location was reported as shared, but has one writer".into());
        }
        for range in &inventory.ranges {
            let (first, last) = (range.first_revision, range.last_revision);
            let samples = (0..SAMPLES).map(|_| first + world.random.below(last - first + 1));
            for revision in samples.chain([first, last]).filter(|revision| *revision < newest) {
                operator.findings.checked(1);
                // The list cannot show that an object is corrupt.
                if let Err(error) = restores.attempt(Target::Revision(revision), None).await?
                    && !operator.findings.exempts(
                        DAMAGED_OBJECT,
                        self.damages.affect(revision..=revision, reference),
                    )
                {
                    return Err(format!("cannot restore revision {revision}: {error}"));
                }
            }
        }
        let restored = restores.check(Target::Newest, None).await?;
        if restored < newest {
            return Err(format!(
                "the newest state is revision {newest}, but {restored} was restored"
            ));
        }
        operator.findings.record_coverage(if inventory.ranges.len() > 1 {
            "backup_with_gap"
        } else {
            "backup_without_gap"
        });
        let first_ms = inventory.ranges.last().map_or(0, |range| range.first_time_ms);
        for _ in 0..SAMPLES {
            check_random_time(&self.damages, operator, &leader, &restores, reference, first_ms)
                .await?;
        }
        Ok(())
    }

    /// Checks that a restored or recovered cluster continues the backup.
    pub async fn check_new_cluster(&self, operator: &Operator) -> Result<(), String> {
        let state = operator.world.state(&self.settle(operator).await?);
        let restores = self.restores(operator, Truth::Stores(state.into_iter().collect())).await?;
        restores.check(Target::Newest, None).await.map(drop)
    }

    async fn restores(&self, operator: &Operator, truth: Truth) -> Result<Restores, String> {
        let keys = keyring(&operator.world.random, (1..=operator.newest_key()).rev());
        Restores::new(&self.bucket, keys, truth).await
    }

    /// Lists the location, and checks that it is complete. A gap counts only once the log has stopped growing, because a long
    /// log, or an upload that hangs, may be overtaken by snapshots.
    async fn complete_inventory(
        &self,
        operator: &Operator,
        reference: &Reference,
    ) -> Result<(Restores, Inventory), String> {
        loop {
            let listed_log = self.bucket.newest_log_object();
            let restores = self.restores(operator, Truth::Model(reference.clone())).await?;
            let inventory = restores.catalog.inventory(&restores.archive);
            operator.world.trace(format_args!("{inventory:?}"));
            match self.check_complete(&inventory, &restores, reference, operator) {
                Err(error) => {
                    let has_grown = async {
                        while self.bucket.newest_log_object() == listed_log {
                            sleep(Duration::from_secs(1)).await;
                        }
                    };
                    timeout(SETTLING_TIMEOUT, has_grown).await.map_err(|_| error)?;
                }
                Ok(()) => return Ok((restores, inventory)),
            }
        }
    }

    /// Checks that there is no gap without a cause, and that reported revisions stay restorable for the retention.
    fn check_complete(
        &self,
        inventory: &Inventory,
        restores: &Restores,
        reference: &Reference,
        operator: &Operator,
    ) -> Result<(), String> {
        let (findings, now_ms) = (&operator.findings, operator.world.now_ms());
        let is_damaged =
            |revisions| findings.exempts(DAMAGED_OBJECT, self.damages.affect(revisions, reference));
        if !inventory.problems.is_empty() && !is_damaged(0..=Revision::MAX) {
            return Err(format!("the location is incomplete: {:?}", inventory.problems));
        }
        // A snapshot that no later timeline continues is listed with its own timeline, which may be out of order.
        let mut ranges = Vec::from_iter(&inventory.ranges);
        ranges.sort_by_key(|range| range.first_revision);
        for (position, pair) in ranges.windows(2).enumerate() {
            let (from, to) = (pair[0].last_revision, pair[1].first_revision);
            // Snapshots that were ahead of the log split a gap, whose cause may thus lie on either side of them.
            let (earlier, later) = ranges.split_at(position + 1);
            let has_log = |range: &&&RestorableRange| range.first_revision < range.last_revision;
            let ended = earlier.iter().rfind(has_log).map_or(0, |range| range.last_revision);
            let resumed = later.iter().find(has_log).map_or(Revision::MAX, |it| it.first_revision);
            let overlaps = |cause: &RangeInclusive<Revision>| {
                ended <= *cause.end() && *cause.start() <= resumed
            };
            let was_starting = self.reported.borrow().range(1..to).next().is_none();
            let has_cause = self.options.settings.max_log_bytes == 0
                || was_starting
                || self.gap_causes.borrow().iter().any(overlaps);
            if from + 1 < to
                && !findings.exempts(BACKUP_GAP, has_cause)
                && !is_damaged(ended..=resumed)
            {
                return Err(format!(
                    "the backup has a gap without a documented cause, from revision {from} to {to}"
                ));
            }
        }
        let cutoff_ms = match self.options.settings.retention.as_millis() as u64 {
            0 => 0,
            retention_ms => (now_ms + 2 * CLOCK_TOLERANCE_MS).saturating_sub(retention_ms),
        };
        for revision in
            self.reported.borrow().iter().filter(|it| reference.earliest_ms(**it) > cutoff_ms)
        {
            if let Err(error) = restores.catalog.plan(Target::Revision(*revision), None)
                && !is_damaged(*revision..=*revision)
            {
                return Err(format!("a revision that was reported as backed up is lost: {error}"));
            }
        }
        Ok(())
    }
}

/// Returns the number of verifications that a node has made from start to end. Another may have begun before a damage.
fn own_verifications(metrics: &Metrics) -> u64 {
    metrics.backup_verifications.get() - metrics.backup_resumed_verifications.get()
}
