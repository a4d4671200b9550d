//! Restores revisions and times from the location, and compares them with the history of the cluster.

use std::sync::Arc;

use conuredb::actors::backup::{Archive, ArchiveError, Catalog};
use conuredb::actors::messages::View;
use conuredb::actors::messages::archive::Target;
use conuredb::actors::storage::PinnedView;
use conuredb::storage::disk::{Disk, MemDisk};
use conuredb::storage::kv::KvSnapshot;
use conuredb::types::{Key, KeyRange, Record, Revision};

use super::bucket::Bucket;
use super::{COPY, MARKER, Run};
use crate::environment::options;

const SAMPLES: usize = 5;
/// The deviation of the log clock from the wall clock that a leader tolerates, and its margin after an outage.
const CLOCK_TOLERANCE_MS: u64 = 750;

/// The location at one moment.
pub(super) struct Restores {
    archive: Archive,
    catalog: Catalog,
    /// The final state of each copy of the cluster, with its whole history.
    truths: Vec<KvSnapshot>,
}

fn records(view: &dyn View) -> Vec<(Key, Record)> {
    view.scan(&KeyRange::prefix(""), false, false).map(Result::unwrap).collect()
}

impl Restores {
    /// Restores a target, checks its records, and returns its revision.
    pub async fn check(&self, target: Target, timeline: Option<&str>) -> Result<Revision, String> {
        self.attempt(target, timeline)
            .await?
            .map_err(|error| format!("cannot restore {target}: {error}"))
    }

    /// Like `check`, but only a wrong state is a violation.
    async fn attempt(
        &self,
        target: Target,
        timeline: Option<&str>,
    ) -> Result<Result<Revision, ArchiveError>, String> {
        let (disk, store): (Arc<dyn Disk>, _) = (Arc::new(MemDisk::new()), options("", &[]).store);
        let rebuilt = async {
            let plan = self.archive.catalog_for(target, timeline).await?.plan(target, timeline)?;
            plan.run(&self.archive, &disk, &store, &|_, _| {}).await
        };
        let state = match rebuilt.await {
            Ok(rebuilt) => rebuilt.replay.state(),
            Err(error) => return Ok(Err(error)),
        };
        let (revision, restored) = (state.revision(), records(&PinnedView(state)));
        let mut expected =
            self.truths.iter().filter_map(|truth| PinnedView(truth.clone()).at(revision).ok());
        let is_other = matches!(target, Target::Revision(wanted) if wanted != revision);
        match expected.any(|view| records(&*view) == restored) && !is_other {
            true => Ok(Ok(revision)),
            false => {
                Err(format!("{target} was restored as a state that revision {revision} never had"))
            }
        }
    }
}

impl Run {
    pub(super) async fn restores(&self) -> Result<Restores, String> {
        let newest = self
            .names
            .iter()
            .filter_map(|name| self.world.state(name))
            .max_by_key(KvSnapshot::revision);
        let truths = newest.into_iter().chain(self.world.state(COPY)).collect();
        let bucket = Bucket::new(self.world.random.clone());
        bucket.state().objects = self.bucket.state().objects.clone();
        bucket.state().unreadable = self.bucket.state().unreadable.clone();
        let archive = Archive { location: Arc::new(bucket), keys: self.keys() };
        Ok(Restores {
            catalog: archive.catalog().await.map_err(|error| error.to_string())?,
            archive,
            truths,
        })
    }

    pub(super) async fn verify(&self) -> Result<(), String> {
        self.check_no_plaintext()?;
        let restores = self.restores().await?;
        let inventory = restores.catalog.inventory(&restores.archive);
        self.world.trace(format_args!("{inventory:?}"));
        if !inventory.problems.is_empty() && !self.has_damage.get() && !inventory.shared {
            return Err(format!("the location is incomplete: {:?}", inventory.problems));
        }
        for range in &inventory.ranges {
            let (first, last) = (range.first_revision, range.last_revision);
            let samples = (0..SAMPLES).map(|_| first + self.below(last - first + 1));
            for revision in samples.chain([first, last]) {
                let timeline = inventory.shared.then_some(&*range.timeline);
                if let Err(error) = restores.attempt(Target::Revision(revision), timeline).await?
                    && !self.has_damage.get()
                {
                    return Err(format!("cannot restore revision {revision}: {error}"));
                }
                self.findings.checked(1);
            }
        }
        if self.world.is_running(COPY) {
            return restores
                .catalog
                .plan(Target::Newest, None)
                .err()
                .map(drop)
                .ok_or("a shared location was restored".into());
        }
        if inventory.ranges.len() > 1 {
            self.findings.record_coverage("backup_gap");
        }
        let (restored, newest) =
            (restores.check(Target::Newest, None).await?, restores.truths[0].revision());
        if restored != newest {
            return Err(format!(
                "the newest state is revision {newest}, but {restored} was restored"
            ));
        }
        self.check_reported(&restores.catalog)?;
        self.check_times(&restores, inventory.ranges.last().map_or(0, |range| range.first_time_ms))
            .await?;
        self.restore_empty_cluster(&restores.truths[0]).await
    }

    fn check_no_plaintext(&self) -> Result<(), String> {
        if self.key.get() == 0 {
            return Ok(());
        }
        let objects = self
            .bucket
            .state()
            .objects
            .clone()
            .into_iter()
            .map(|(name, bytes)| (name, bytes.to_vec()));
        let mut files = self
            .names
            .iter()
            .filter_map(|name| self.world.disk(name))
            .flat_map(|it| it.contents())
            .chain(objects);
        let leak = files.find(|(_, bytes)| String::from_utf8_lossy(bytes).contains(MARKER));
        leak.map_or(Ok(()), |(name, _)| Err(format!("{name} contains plaintext")))
    }

    /// A revision that was reported as backed up stays restorable for the retention.
    fn check_reported(&self, catalog: &Catalog) -> Result<(), String> {
        let cutoff_ms = match self.options.settings.retention.as_millis() as u64 {
            _ if self.has_damage.get() => return Ok(()),
            0 => 0,
            retention_ms => self.wall_ms() - retention_ms + 2 * CLOCK_TOLERANCE_MS,
        };
        let puts = self.puts.borrow();
        let Some((oldest, _)) = puts.iter().find(|(_, (sent_ms, _))| *sent_ms > cutoff_ms) else {
            return Ok(());
        };
        self.reported.borrow().range(oldest..).try_for_each(|(revision, _)| {
            let plan = catalog.plan(Target::Revision(*revision), None);
            plan.map(drop).map_err(|error| {
                format!("a revision that was reported as backed up is lost: {error}")
            })
        })
    }

    async fn check_times(&self, restores: &Restores, first_ms: u64) -> Result<(), String> {
        let was_stepped = self.clock_error_ms.get().is_some();
        let first_ms = if was_stepped { self.wall_ms() - self.world.now_ms() } else { first_ms };
        for _ in 0..SAMPLES * (1 + usize::from(was_stepped)) {
            let time_ms = first_ms + self.below(self.wall_ms().saturating_sub(first_ms));
            if let Ok((Some(first), last)) =
                restores.truths[0].revisions_at(time_ms, &KeyRange::prefix(""))
            {
                self.check_time(time_ms, first, last)?;
            }
            match restores.attempt(Target::Time(time_ms), None).await? {
                Ok(restored) => self.check_time(time_ms, restored, restored)?,
                Err(error) if was_stepped && error.to_string().contains("ambiguous") => {
                    self.findings.record_coverage("ambiguous_time")
                }
                Err(_) if was_stepped || self.has_damage.get() => {}
                Err(error) => return Err(format!("cannot restore time {time_ms}: {error}")),
            }
        }
        Ok(())
    }

    /// Checks that a revision from `first` to `last` was current at a time.
    fn check_time(&self, time_ms: u64, first: Revision, last: Revision) -> Result<(), String> {
        for (revision, (sent_ms, acknowledged_ms)) in &*self.puts.borrow() {
            if *revision <= first && *sent_ms > time_ms + CLOCK_TOLERANCE_MS
                || *revision > last && acknowledged_ms + CLOCK_TOLERANCE_MS < time_ms
            {
                return Err(format!(
                    "time {time_ms} gave revisions {first} to {last}, but {revision} was put at {sent_ms}"
                ));
            }
        }
        Ok(())
    }

    /// Drops all disks. The first node restores itself, through a power cut, and the others join it.
    async fn restore_empty_cluster(&self, truth: &KvSnapshot) -> Result<(), String> {
        let (expected, world) = (records(&PinnedView(truth.clone())), &self.world);
        for name in &self.names {
            world.crash(name);
            world.lose_disk(name);
        }
        let (names, options, key) = (self.names.clone(), self.options.clone(), self.key.clone());
        let mut run =
            Run { names, options, key, bucket: self.bucket.clone(), ..Run::new(world.clone()) };
        run.options.settings.restore_if_empty = true;
        run.start("n1").await?;
        world.disk("n1").expect("the machine exists").cut_power_after(self.below(120));
        tokio::time::sleep(tokio::time::Duration::from_secs(2)).await;
        world.crash("n1");
        run.start_all().await?;
        run.settle(&run.names, super::OK).await?;
        // Keys may have expired since the restore.
        let first_view =
            |state: KvSnapshot| PinnedView(state.clone()).at(state.oldest_revision()).ok();
        let differs = |name: &&&str| {
            world.state(name).and_then(first_view).is_none_or(|view| records(&*view) != expected)
        };
        run.names
            .iter()
            .find(differs)
            .map_or(Ok(()), |name| Err(format!("{name} restored another state")))?;
        run.check_no_plaintext()
    }
}
