//! The faults of a run.

use conuredb::actors::messages::archive::Target;
use tokio::time::{Duration, sleep};

use super::{COPY, OK, REFUSED, Run};
use crate::client;

/// A key that the operator does not have.
const STRAY_KEY: u64 = 999;

impl Run {
    pub(super) async fn inject_faults(&self) -> Result<(), String> {
        for _ in 0..3 + self.below(5) {
            let kind = self.inject_fault().await?;
            self.world.trace(format_args!("end of {kind}"));
            self.findings.record_fault(kind);
            sleep(Duration::from_millis(self.below(2_000))).await;
        }
        self.bucket.state().is_flaky = false;
        if self.clock_error_ms.get().is_some_and(|ms| ms != 0) {
            self.step_clocks().await;
        }
        // A rotation ends with a restart of the nodes that lack the newest key.
        for name in self.names.iter().filter(|_| self.key.get() > 1) {
            self.world.kill(name);
            self.start(name).await?;
        }
        if self.names.len() == 1 && !self.has_damage.get() && self.below(2) == 0 {
            self.findings.record_fault("copied_cluster");
            self.world.set_up(COPY, self.world.disk("n1").expect("the machine exists").fork());
            self.start(COPY).await?;
            if self.below(2) == 0 {
                // Both copies then lead in the same term.
                self.world.kill("n1");
                self.start("n1").await?;
            }
            sleep(Duration::from_secs(8)).await;
        }
        Ok(())
    }

    async fn inject_fault(&self) -> Result<&'static str, String> {
        let (world, leader) = (&self.world, &*client::leader(&self.world, &self.names).await);
        let duration = sleep(Duration::from_millis(self.below(4_000)));
        Ok(match self.below(14) {
            0 | 1 => {
                world.crash(leader);
                if self.key.get() > 0 && self.below(2) == 0 {
                    self.findings.record_fault("key_rotation");
                    self.key.update(|key| key + 1);
                    world.disk(leader).expect("the machine exists").cut_power_after(self.below(90));
                    let _ = self.start(leader).await;
                    world.crash(leader);
                }
                duration.await;
                self.start(leader).await.map(|()| "crash")?
            }
            2 | 3 => {
                self.isolate(leader);
                duration.await;
                world.network.heal();
                "isolated_leader"
            }
            4 => {
                world.set_paused(leader, true);
                duration.await;
                world.set_paused(leader, false);
                "paused_leader"
            }
            5 => {
                self.bucket.state().is_down = true;
                duration.await;
                self.bucket.state().is_down = false;
                "location_outage"
            }
            // The second leader is deposed before its timeline exists, so the third chooses the same number.
            7 if self.names.len() > 1 && self.below(3) == 0 => {
                let usual_ms = std::mem::replace(&mut self.bucket.state().delay_ms, 1_000);
                self.isolate(leader);
                let others =
                    Vec::from_iter(self.names.iter().copied().filter(|name| *name != leader));
                sleep(Duration::from_secs(2)).await;
                let second = client::leader(world, &others).await;
                world.network.heal();
                sleep(Duration::from_millis(500)).await;
                self.isolate(&second);
                sleep(Duration::from_secs(7)).await;
                world.network.heal();
                self.bucket.state().delay_ms = usual_ms;
                "double_failover"
            }
            6 | 8 => {
                let kind = self.damage();
                self.check_once_verified().await?;
                kind
            }
            9 => {
                self.step_clocks().await;
                "clock_step"
            }
            10 if self.key.get() > 0 && self.names.len() == 1 && !self.has_damage.get() => {
                self.lead_with_stray_key().await.map(|()| "stray_key")?
            }
            10 => {
                self.bucket.state().throttled = self.below(12);
                "throttled_location"
            }
            11 => {
                self.bucket.state().denies_reads = true;
                duration.await;
                self.bucket.state().denies_reads = false;
                "denied_downloads"
            }
            _ => {
                self.bucket.state().is_flaky ^= true;
                "flaky_location"
            }
        })
    }

    /// Damages any object, one of the newest, or all.
    fn damage(&self) -> &'static str {
        self.note_damage();
        let mut state = self.bucket.state();
        let candidates =
            (state.objects.len() as u64).min(if self.below(2) == 0 { 12 } else { u64::MAX });
        let chosen = state.objects.iter().nth_back(self.below(candidates.max(1)) as usize);
        let Some((name, mut bytes)) = chosen
            .map(|(name, bytes)| (name.clone(), bytes.to_vec()))
            .filter(|_| self.below(8) > 0)
        else {
            state.objects.clear();
            return "emptied_location";
        };
        self.world.trace(format_args!("damage {name}"));
        match self.below(3) {
            0 => {
                state.objects.remove(&name);
                "lost_object"
            }
            1 => {
                state.unreadable.insert(name);
                "unreadable_object"
            }
            _ => {
                let position = self.below(bytes.len() as u64) as usize;
                bytes[position] ^= 1;
                state.objects.insert(name, bytes.into());
                "corrupt_object"
            }
        }
    }

    pub(super) fn note_damage(&self) {
        self.has_damage.set(true);
        for name in &self.names {
            // The next verification to end may have read the object already.
            let count = self.world.metrics(name).map_or(0, |it| it.backup_verifications.get());
            self.trusted_from.borrow_mut().insert((*name).into(), count + 2);
        }
    }

    /// Restores the reported revision as soon as the state is `ok` and verified, unless the next fault comes first.
    async fn check_once_verified(&self) -> Result<(), String> {
        for _ in 0..self.below(400) {
            sleep(Duration::from_millis(50)).await;
            if let Some(revision) =
                self.verified_leader(&self.names, OK).map(|it| it.backup_revision.get())
            {
                self.findings.record_coverage("restore_after_damage");
                return self
                    .restores()
                    .await?
                    .check(Target::Revision(revision), None)
                    .await
                    .map(drop);
            }
        }
        Ok(())
    }

    /// Makes all wall clocks wrong, or corrects them.
    async fn step_clocks(&self) {
        let size_ms = [4_000, 7_200_000, 2_592_000_000][self.below(3) as usize];
        let error_ms = match self.clock_error_ms.get() {
            None | Some(0) => [size_ms, -size_ms][self.below(2) as usize],
            Some(_) => 0,
        };
        // A change of the clocks during an outage cannot be told from the outage.
        client::leader(&self.world, &self.names).await;
        sleep(Duration::from_secs(2)).await;
        self.set_clock_error(error_ms);
        sleep(Duration::from_secs(2)).await;
    }

    pub(super) fn set_clock_error(&self, error_ms: i64) {
        let step_ms = error_ms - self.clock_error_ms.replace(Some(error_ms)).unwrap_or(0);
        self.world.trace(format_args!("step the clocks by {step_ms} ms"));
        self.names
            .iter()
            .filter_map(|name| self.world.clock(name))
            .for_each(|clock| clock.jump(step_ms));
    }

    /// Runs the only node with none of the location's keys. The starts before and after it encrypt its files again.
    pub(super) async fn lead_with_stray_key(&self) -> Result<(), String> {
        let restart = async |keys: &[u64], is_down| {
            self.world.kill("n1");
            self.bucket.state().is_down = is_down;
            self.start_with("n1", self.keyring(keys.iter().copied())).await
        };
        self.bucket.state().is_flaky = false;
        restart(&[STRAY_KEY, self.key.get()], true).await?;
        restart(&[STRAY_KEY], false).await?;
        self.until_state(REFUSED).await?;
        restart(&Vec::from_iter((1..=self.key.get()).rev().chain([STRAY_KEY])), false).await
    }

    /// Waits up to a minute for a state of the first node.
    pub(super) async fn until_state(&self, state: u64) -> Result<(), String> {
        for _ in 0..1_200 {
            if self.world.metrics("n1").is_some_and(|it| it.backup_state.get() == state) {
                return Ok(());
            }
            sleep(Duration::from_millis(50)).await;
        }
        Err(format!("the backup did not reach state {state}"))
    }

    pub(super) fn isolate(&self, name: &str) {
        for other in self.names.iter().filter(|other| **other != name) {
            self.world.network.cut(name, other);
            self.world.network.cut(other, name);
        }
    }
}
