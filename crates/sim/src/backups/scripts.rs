//! Sequences of faults that are too rare to occur at random. Some seeds run one of them instead.

use std::sync::Arc;

use conuredb::actors::messages::archive::Target;
use conuredb::storage::encryption::{BLOCK_BYTES, EncryptedDisk, Keyring, Rekey};
use conuredb::storage::log::Log;
use tokio::time::{Duration, sleep};

use super::{MARKER, OK, Run};
use crate::client;
use crate::environment::options;

impl Run {
    /// The retention must keep the predecessor of a corrupt snapshot.
    pub(super) async fn corrupt_snapshot(&mut self) -> Result<(), String> {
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

    /// A node is rolled back, and reaches the same blank entry by another write.
    pub(super) async fn equal_blank_entries(&mut self) -> Result<(), String> {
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
    pub(super) async fn wrong_key_and_flipped_bits(&mut self) -> Result<(), String> {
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
        for offset in (0..=end).rev().step_by(BLOCK_BYTES).take(12) {
            let copy = disk.fork();
            copy.flip_bit(name, offset, 0);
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
