//! Sequences of faults that are too rare to occur at random. Some seeds run one of them instead.

use std::sync::Arc;

use conure_node::actors::messages::archive::Target;
use conure_storage::storage::disk::Disk;
use conure_storage::storage::encryption::{BLOCK_BYTES, EncryptedDisk, Keyring, Rekey};
use conure_storage::storage::log::Log;
use tokio::time::{Duration, sleep};

use super::fixture::{COPY, MARKER, Run};
use super::{OK, REFUSED, SHARED};
use crate::client;
use crate::environment::{keyring, options};
use crate::operator::Operator;
use crate::world::World;

/// A key that the operator does not have.
const STRAY_KEY: u64 = 999;

/// Runs a random script with the backup settings of a run.
pub async fn run(operator: &Operator) -> Result<(), String> {
    let Operator { world, findings, backup, .. } = operator.clone();
    let mut run = Run {
        findings,
        bucket: backup.bucket.clone(),
        options: backup.options.clone(),
        ..Run::new(world)
    };
    run.key.set(run.below(2));
    match run.below(7) {
        0 => run.corrupt_snapshot().await,
        1 => run.equal_blank_entries().await,
        2 => run.wrong_key_and_flipped_bits().await,
        3 => run.stray_key().await,
        4 => run.purge_during_uploads().await,
        5 => run.late_timeline().await,
        _ => run.copied_cluster().await,
    }
}

impl Run {
    /// A copy of the cluster writes to the same location. Both must notice, and both backups must stay exact.
    async fn copied_cluster(&mut self) -> Result<(), String> {
        self.start_single_node().await?;
        self.findings.record_fault("copied_cluster");
        self.world.set_up(COPY, self.world.disk("n1").expect("the machine exists").fork());
        self.start(COPY).await?;
        if self.below(2) == 0 {
            // Both copies then lead in the same term.
            self.world.kill("n1");
            self.start("n1").await?;
        }
        self.write_for(8).await;
        self.settle(&[COPY], SHARED).await?;
        self.settle(&self.names, SHARED).await?;
        let restores = self.restores().await?;
        for range in restores.catalog.inventory(&restores.archive).ranges {
            for revision in [range.first_revision, range.last_revision] {
                restores.check(Target::Revision(revision), Some(&range.timeline)).await?;
            }
        }
        restores
            .catalog
            .plan(Target::Newest, None)
            .err()
            .map(drop)
            .ok_or("a shared location was restored".into())
    }

    async fn stray_key(&mut self) -> Result<(), String> {
        self.key.set(1);
        self.start_single_node().await?;
        self.findings.record_fault("stray_key");
        self.lead_with_stray_key().await?;
        self.settle(&self.names, OK).await?;
        self.restores().await?.check(Target::Newest, None).await.map(drop)
    }

    async fn start_single_node(&mut self) -> Result<(), String> {
        self.names.truncate(1);
        self.start_all().await?;
        self.write_for(3).await;
        self.settle(&self.names, OK).await
    }

    /// Runs the only node with none of the location's keys. The starts before and after it encrypt its files again.
    pub(super) async fn lead_with_stray_key(&self) -> Result<(), String> {
        let restart = async |keys: &[u64], is_down| {
            self.world.kill("n1");
            self.bucket.state().is_down = is_down;
            self.start_with("n1", keyring(&self.world.random, keys.iter().copied())).await
        };
        restart(&[STRAY_KEY, self.key.get()], true).await?;
        restart(&[STRAY_KEY], false).await?;
        self.until_state(REFUSED).await?;
        restart(&Vec::from_iter((1..=self.key.get()).rev().chain([STRAY_KEY])), false).await
    }

    /// The retention must keep the predecessor of a corrupt snapshot.
    async fn corrupt_snapshot(&mut self) -> Result<(), String> {
        let settings = &mut self.options.settings;
        (settings.snapshot_interval, settings.retention) =
            (Duration::from_secs(10), Duration::from_secs(20));
        settings.max_log_bytes = u64::MAX;
        self.start_all().await?;
        // The verification reads only the newest snapshot, which is then the third.
        self.write_for(19).await;
        let revision = self.world.state("n1").map_or(0, |state| state.revision());
        self.write_for(6).await;
        let second = self
            .bucket
            .state()
            .objects
            .keys()
            .filter(|it| it.ends_with("/0000000"))
            .nth(1)
            .cloned();
        self.bucket
            .state()
            .objects
            .insert(second.ok_or("there is no second snapshot")?, MARKER.into());
        self.findings.record_fault("corrupt_snapshot");
        self.write_for(13).await;
        self.restores().await?.check(Target::Revision(revision), None).await.map(drop)
    }

    /// The leader purges its log while it uploads it, and continues with the entries of its followers.
    pub(super) async fn purge_during_uploads(&mut self) -> Result<(), String> {
        (self.options.settings, self.options.object_bytes) = (Default::default(), 200);
        let usual_bytes = std::mem::take(&mut self.options.settings.max_log_bytes);
        self.start("n1").await?;
        self.options.settings.max_log_bytes = usual_bytes;
        self.start("n2").await?;
        self.start("n3").await?;
        client::wait_for_voters(&self.world, &self.names, 3).await;
        self.settle(&self.names, OK).await?;
        self.findings.record_fault("purge_during_uploads");
        self.bucket.state().is_slow = true;
        self.write_for(30).await;
        self.bucket.heal();
        self.settle(&self.names, OK).await?;
        let restores = self.restores().await?;
        let newest = self.world.state("n1").map_or(0, |state| state.revision());
        for revision in (2..newest).step_by(20).chain([newest]) {
            restores.check(Target::Revision(revision), None).await?;
        }
        Ok(())
    }

    /// A leader's timeline appears only after its successor has chosen the same number. It must not pass for the newer one.
    pub(super) async fn late_timeline(&mut self) -> Result<(), String> {
        self.start_all().await?;
        self.write_for(3).await;
        self.findings.record_fault("late_timeline");
        for _ in 0..2 {
            self.settle(&self.names, OK).await?;
            let first = client::leader(&self.world, &self.names).await;
            let second = *self.names.iter().find(|name| **name != first).expect("there are three");
            self.bucket.state().next_begin_delay_ms = 5_000;
            client::transfer(&self.world, &first, second)
                .await
                .map_err(|error| error.to_string())?;
            let has_begun =
                async |_: &World| (self.bucket.state().next_begin_delay_ms == 0).then_some(());
            client::wait_for(&self.world, "the upload that begins a timeline", has_begun).await;
            self.isolate(second);
            self.write_for(15).await;
            let mut metrics = self.names.iter().filter_map(|name| self.world.metrics(name));
            if metrics.any(|it| it.backup_state.get() == SHARED) {
                return Err("a deposed leader was taken for a copy of the cluster".into());
            }
            self.world.network.heal();
            self.settle(&self.names, OK).await?;
            let restored = self.restores().await?.check(Target::Newest, None).await?;
            if self.puts.borrow().keys().any(|acknowledged| *acknowledged > restored) {
                return Err(format!("the newest state was restored as revision {restored}"));
            }
        }
        Ok(())
    }

    /// A node is rolled back, and reaches the same blank entry by another write.
    async fn equal_blank_entries(&mut self) -> Result<(), String> {
        self.names.truncate(1);
        self.options.settings = Default::default();
        self.start_all().await?;
        self.settle(&self.names, OK).await?;
        // Later timelines need no snapshot of their own once the log has passed the first.
        self.write_for(1).await;
        self.settle(&self.names, OK).await?;
        sleep(Duration::from_secs(3)).await;
        let (world, original) =
            (&self.world, self.world.disk("n1").expect("the machine exists").fork());
        for key in ["first", "other"] {
            world.kill("n1");
            world.roll_back_disk("n1", original.fork());
            self.bucket.state().is_down = true;
            self.start_all().await?;
            client::put(world, "n1", key, b"", None).await.map_err(|error| error.to_string())?;
            world.kill("n1");
            self.bucket.state().is_down = false;
            self.start_all().await?;
            self.settle(&self.names, OK).await?;
        }
        self.findings.record_fault("rolled_back_cluster");
        self.restores().await?.check(Target::Newest, None).await.map(drop)
    }

    /// A wrong key changes no file, and a flipped bit at the end of an encrypted log drops no entry unnoticed.
    async fn wrong_key_and_flipped_bits(&mut self) -> Result<(), String> {
        self.names.truncate(1);
        self.key.set(1);
        self.start_all().await?;
        let value = vec![1; self.below(64) as usize];
        client::put(&self.world, "n1", MARKER, &value, None)
            .await
            .map_err(|error| error.to_string())?;
        sleep(Duration::from_secs(3)).await;
        let last = self.world.state("n1").and_then(|state| state.applied());
        self.world.kill("n1");
        self.findings.record_fault("wrong_key_and_flipped_bits");
        let disk = self.world.disk("n1").expect("the machine exists");
        let (files, wrong) = (disk.contents(), Keyring::parse(&[b'f'; 64], || [0; 32])?);
        if Rekey::plan(Arc::new(disk.clone()), &wrong).and_then(Rekey::run).is_ok()
            || disk.contents() != files
        {
            return Err("a wrong key was accepted, or changed a file".into());
        }
        let (name, bytes) =
            files.iter().rfind(|(name, _)| name.ends_with(".seg")).expect("a log has a segment");
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64;
        // Encrypted zeros may follow the last record, so its position is unknown.
        for offset in (0..=end).step_by(BLOCK_BYTES) {
            let copy = disk.fork();
            copy.flip_bit(name, offset, 0);
            // This file would reveal the loss too, but a power cut may leave it outdated. The marks alone must suffice.
            copy.remove("commit").map_err(|error| error.to_string())?;
            let opened = Log::open(
                Arc::new(EncryptedDisk::new(Arc::new(copy), self.keys())),
                options("n1", &[]).log,
            );
            if opened.is_ok_and(|(log, ..)| log.state().last != last) {
                return Err(format!(
                    "a flipped bit at byte {offset} of {name} passed for a torn tail"
                ));
            }
        }
        Ok(())
    }
}
