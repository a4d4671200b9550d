//! The continuous backup of a random run, and the checks of its invariants (docs/design/backup.md).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use conuredb::actors::backup::BackupOptions;
use conuredb::actors::messages::archive::{Inventory, Target};
use conuredb::config::BackupSettings;
use conuredb::env::Random;
use conuredb::types::{KeyRange, Revision, since};
use tokio::time::{Duration, Instant, sleep};

use super::bucket::Bucket;
use super::restores::{Restores, Truth};
use super::{OK, SHARED};
use crate::client::status;
use crate::environment::{START_UNIX_MS, keyring};
use crate::features::{Choose, Feature};
use crate::operator::Operator;
use crate::reference::Reference;

/// The number of random revisions of each range, and of random times, that are restored.
const SAMPLES: usize = 2;
/// The deviation of the log clock from the wall clock that a leader tolerates, and its margin after an outage.
const CLOCK_TOLERANCE_MS: u64 = 750;
const SETTLING_TIMEOUT: Duration = Duration::from_secs(120);

pub struct Backup {
    pub bucket: Bucket,
    pub options: BackupOptions,
    has_damage: Cell<bool>,
    /// Whether something happened for which docs/BACKUP.md allows a gap.
    may_have_gap: Cell<bool>,
    /// For each node and start, the number of verifications from which one has begun after the last damage.
    trusted_from: RefCell<BTreeMap<(String, u64), u64>>,
    /// The revisions that a leader reported as backed up.
    reported: RefCell<BTreeSet<Revision>>,
    was_reported_shared: Cell<bool>,
    /// Whether the clocks were wrong at a protocol level that does not record their steps.
    has_unrecorded_step: Cell<bool>,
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
        let may_have_gap = Cell::new(options.settings.max_log_bytes == 0);
        let (has_damage, trusted_from, reported, was_reported_shared, has_unrecorded_step) =
            Default::default();
        Backup {
            bucket,
            options,
            has_damage,
            may_have_gap,
            trusted_from,
            reported,
            was_reported_shared,
            has_unrecorded_step,
        }
    }

    /// Records what the nodes report, and what the bucket has done to their requests.
    pub fn observe(&self, operator: &Operator) {
        for name in operator.names() {
            let Some(metrics) = operator.world.metrics(&name) else { continue };
            self.reported.borrow_mut().insert(metrics.backup_revision.get());
            self.was_reported_shared.update(|was| was || metrics.backup_state.get() == SHARED);
            let settings = operator.settings(&name);
            if settings.level < since::CLOCK_STEPS && operator.had_wrong_clock.get() {
                self.has_unrecorded_step.set(true);
            }
            let cannot_upload = !settings.has_backup || settings.key < operator.newest_key();
            self.may_have_gap.update(|may| may || cannot_upload && operator.world.is_leader(&name));
        }
        let mut bucket = self.bucket.state();
        if std::mem::take(&mut bucket.requests) > 0 {
            operator.findings.uses(Feature::Backup);
        }
        std::mem::take(&mut bucket.conditions)
            .into_iter()
            .for_each(|it| operator.findings.meets(it));
    }

    /// Records that a node may give up the log that it keeps for the backup.
    pub fn note_full_disk(&self) {
        self.may_have_gap.set(true);
    }

    pub fn note_damage(&self, operator: &Operator) {
        self.has_damage.set(true);
        for name in operator.names() {
            // The next verification to end may have read the object already.
            let count = operator.world.metrics(&name).map_or(0, |it| it.backup_verifications.get());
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

    /// Waits until the leader has backed up everything, and verified it since the last damage. Returns its name.
    pub async fn settle(&self, operator: &Operator) -> Result<String, String> {
        let (world, started_at) = (&operator.world, Instant::now());
        let has_settled = |name: &String| {
            let needed =
                self.trusted_from.borrow().get(&(name.clone(), world.start_count(name))).copied();
            world.metrics(name).zip(world.state(name)).is_some_and(|(metrics, state)| {
                metrics.backup_state.get() == OK
                    && metrics.backup_verifications.get() >= needed.unwrap_or(1)
                    && metrics.backup_verified_timestamp.get() > 0
                    && metrics.backup_revision.get() == state.revision()
            })
        };
        while started_at.elapsed() < SETTLING_TIMEOUT {
            if let Some(leader) = operator.leader().filter(has_settled) {
                return Ok(leader);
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

    /// Restores revisions and times, and compares them with the model.
    pub async fn verify(&self, operator: &Operator, reference: &Reference) -> Result<(), String> {
        self.settle(operator).await?;
        // A snapshot may be ahead of the log, which then looks like a gap.
        sleep(2 * self.options.settings.interval).await;
        let leader = self.settle(operator).await?;
        let (world, newest) = (&operator.world, reference.model().revision());
        let restores = self.restores(operator, Truth::Model(reference.clone())).await?;
        let inventory = restores.catalog.inventory(&restores.archive);
        world.trace(format_args!("{inventory:?}"));
        if inventory.shared || self.was_reported_shared.get() {
            return Err("the location was reported as shared, but has one writer".into());
        }
        if !self.has_damage.get() {
            self.check_complete(&inventory, &restores, reference, world.now_ms())?;
        }
        for range in &inventory.ranges {
            let (first, last) = (range.first_revision, range.last_revision);
            let samples = (0..SAMPLES).map(|_| first + world.random.below(last - first + 1));
            for revision in samples.chain([first, last]).filter(|revision| *revision < newest) {
                operator.findings.checked(1);
                // The list cannot show that an object is corrupt.
                if let Err(error) = restores.attempt(Target::Revision(revision), None).await?
                    && !self.has_damage.get()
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
        if self.has_unrecorded_step.get() {
            return Ok(());
        }
        let first_ms = inventory.ranges.last().map_or(0, |range| range.first_time_ms);
        for _ in 0..SAMPLES {
            self.check_random_time(operator, &leader, &restores, reference, first_ms).await?;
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

    /// Checks that there is no gap without a cause, and that reported revisions stay restorable for the retention.
    fn check_complete(
        &self,
        inventory: &Inventory,
        restores: &Restores,
        reference: &Reference,
        now_ms: u64,
    ) -> Result<(), String> {
        if !inventory.problems.is_empty() {
            return Err(format!("the location is incomplete: {:?}", inventory.problems));
        }
        let gap = inventory
            .ranges
            .windows(2)
            .find(|pair| pair[0].last_revision + 1 < pair[1].first_revision);
        if let Some(pair) = gap.filter(|_| !self.may_have_gap.get()) {
            return Err(format!(
                "the backup has a gap without a documented cause, from revision {} to {}",
                pair[0].last_revision, pair[1].first_revision
            ));
        }
        let cutoff_ms = match self.options.settings.retention.as_millis() as u64 {
            0 => 0,
            retention_ms => (now_ms + 2 * CLOCK_TOLERANCE_MS).saturating_sub(retention_ms),
        };
        for revision in
            self.reported.borrow().iter().filter(|it| reference.earliest_ms(**it) > cutoff_ms)
        {
            let plan = restores.catalog.plan(Target::Revision(*revision), None);
            plan.map_err(|error| {
                format!("a revision that was reported as backed up is lost: {error}")
            })?;
        }
        Ok(())
    }

    /// Looks a time up in the leader's history and in the backup, which must have all times from `first_ms` on.
    async fn check_random_time(
        &self,
        operator: &Operator,
        leader: &str,
        restores: &Restores,
        reference: &Reference,
        first_ms: u64,
    ) -> Result<(), String> {
        let (world, newest) = (&operator.world, reference.model().revision());
        let at_ms =
            reference.applied_ms(world.random.below(newest + 1)) + world.random.below(1_000);
        let time_ms = START_UNIX_MS as u64 + at_ms;
        let check = |first: Revision, last: Revision| {
            let is_wrong = reference.earliest_ms(first) > at_ms + CLOCK_TOLERANCE_MS
                || reference.applied_ms(last + 1) < at_ms.saturating_sub(CLOCK_TOLERANCE_MS);
            if is_wrong {
                Err(format!("the time {at_ms} ms gave the revisions {first} to {last}"))
            } else {
                Ok(())
            }
        };
        if let Some(Ok((Some(first), last))) =
            world.state(leader).map(|it| it.revisions_at(time_ms, &KeyRange::default()))
        {
            check(first, last)?;
        }
        match restores.attempt(Target::Time(time_ms), None).await? {
            Ok(restored) => check(restored, restored),
            Err(_)
                if time_ms < first_ms
                    || self.has_damage.get()
                    || operator.had_wrong_clock.get() =>
            {
                Ok(())
            }
            Err(error) => Err(format!("cannot restore the time {at_ms} ms: {error}")),
        }
    }
}
