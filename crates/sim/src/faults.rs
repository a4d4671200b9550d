//! Fault injection. The seed determines the kind, time and target of each fault.
//!
//! Each seed has its own fault rate and uses a half or a fifth of the kinds, so that some runs have only packet loss and
//! others only disk faults. Most faults heal after a while.

mod flips;
mod links;
mod lost_files;
mod members;
mod plan;
pub(crate) mod snapshots;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep_until};

use self::plan::{BucketFault, Kind};
pub use self::plan::{Plan, kind_names, needs_feature, needs_majority};
use super::coverage::Condition;
use super::features::{Choose, Feature, random_for};
use super::net::LinkFaults;
use super::operator::settings::Settings;
use super::operator::{Operator, changes, etcd_admin};
use super::world::World;
use conure_storage::storage::disk::{Calls, Fault as DiskFault, MemDisk};
use conuredb::env::Random;
use conuredb::types::NEWEST_LEVEL;

/// The interval at which the simulated operator checks the machines.
const SUPERVISE_INTERVAL: Duration = Duration::from_millis(100);

/// A disk call that fails with no effect or a partial effect.
const IO_ERROR: DiskFault = DiskFault::Error(std::io::ErrorKind::Other);

const LONG_FAULT: Duration = Duration::from_secs(65);

/// The action that ends a lasting fault.
enum Repair {
    Links(LinkFaults),
    Pause(String),
    SlowDisk(String),
    DiskFull(String),
    Clocks,
    Bucket,
}

/// The executor of a fault plan.
pub struct Faults<'a> {
    operator: &'a Operator,
    plan: Plan,
    /// The random numbers of the current fault.
    random: Arc<dyn Random>,
    deadline: Instant,
    repairs: Vec<(Instant, Repair)>,
    /// Membership changes, leadership transfers and slow disks in progress.
    admin_requests: FuturesUnordered<LocalBoxFuture<'static, ()>>,
    /// The folders of the snapshots in the backup that `interrupt_uploads` has seen.
    long_uploads: BTreeSet<String>,
}

impl<'a> Faults<'a> {
    pub fn new(operator: &'a Operator, plan: Plan) -> Faults<'a> {
        let deadline = Instant::now() + plan.duration;
        Faults {
            operator,
            random: random_for(plan.seed, "faults"),
            plan,
            deadline,
            repairs: Vec::new(),
            admin_requests: FuturesUnordered::new(),
            long_uploads: BTreeSet::new(),
        }
    }

    fn world(&self) -> &World {
        &self.operator.world
    }

    fn below(&self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    fn random_duration(&self, min_ms: u64, spread_ms: u64) -> Duration {
        Duration::from_millis(min_ms + self.below(spread_ms))
    }

    /// Lets some faults last longer than any timer of a node, if the fault phase has the time.
    fn prolong(&self, usual: Duration) -> Duration {
        if Instant::now() + LONG_FAULT > self.deadline || !self.random.one_in(3) {
            return usual;
        }
        self.operator.findings.record_coverage("fault_longer_than_a_minute");
        LONG_FAULT + usual
    }

    fn random_machine(&self) -> String {
        self.random.pick(&self.operator.names())
    }

    /// Chooses two different machines, neither of which is `excluded`.
    fn random_pair(&self, excluded: Option<&String>) -> Option<(String, String)> {
        let mut names = self.operator.names();
        names.retain(|name| Some(name) != excluded);
        let mut take =
            || (!names.is_empty()).then(|| names.remove(self.below(names.len() as u64) as usize));
        take().zip(take())
    }

    /// Chooses a machine for a clock fault, always from the same minority. The cluster derives the length of a total
    /// outage from a majority of the wall clocks, so a majority must stay correct.
    fn clock_victim(&self) -> String {
        let count = self.operator.features.machines();
        let fewest_voters = if self.operator.features.has(Feature::RemoveDead) { 3 } else { count };
        let offset = self.below((fewest_voters as u64 - 1) / 2) as usize;
        self.operator.machines()[(self.plan.victim + offset) % count].clone()
    }

    fn corruption_victim(&self) -> String {
        self.operator.machines()[self.plan.victim].clone()
    }

    /// Injects faults for the duration of the plan, then ends those that are still active.
    pub async fn run(mut self) {
        let deadline = self.deadline;
        let (schedule, max_ms) = (self.random.clone(), self.plan.max_interval.as_millis() as u64);
        let next_time = || Instant::now() + Duration::from_millis(20 + schedule.below(max_ms));
        let mut next_fault_at = next_time();
        self.operator.delays_tasks.set(self.operator.features.has(Feature::DelayedTasks));
        while Instant::now() < deadline {
            let wake_at = (Instant::now() + SUPERVISE_INTERVAL).min(next_fault_at).min(deadline);
            tokio::select! {
                biased;
                Some(()) = self.admin_requests.next(), if !self.admin_requests.is_empty() => {}
                () = sleep_until(wake_at) => {}
            }
            self.run_due_repairs();
            if Instant::now() >= next_fault_at {
                self.random = random_for(schedule.next_u64(), "fault");
                self.inject_random().await;
                next_fault_at = next_time();
            }
            self.interrupt_snapshots();
            self.interrupt_uploads();
            self.operator.supervise().await;
        }
        self.operator.repair_faults();
        self.operator.start_all().await;
        self.operator.supervise_while(self.admin_requests.collect::<()>()).await;
        // A rollout may have planned another power cut.
        self.operator.repair_faults();
        self.operator.start_all().await;
    }

    fn run_due_repairs(&mut self) {
        let now = Instant::now();
        let (due, later) =
            std::mem::take(&mut self.repairs).into_iter().partition(|(at, _)| *at <= now);
        self.repairs = later;
        let due: Vec<(Instant, Repair)> = due;
        for (_, repair) in due {
            match repair {
                Repair::Links(faults) => {
                    self.world().trace(format_args!("links heal: {faults:?}"));
                    self.world().network.heal_faults(&faults);
                }
                Repair::Pause(name) => {
                    self.world().trace(format_args!("{name} resumes"));
                    self.world().network.set_paused(&name, false);
                    self.world().set_paused(&name, false);
                }
                Repair::SlowDisk(name) => self.world().set_paused(&name, false),
                Repair::DiskFull(name) => self.operator.free_disks(&name),
                Repair::Clocks => self.operator.synchronize_clocks(),
                Repair::Bucket => self.operator.backup.bucket.heal(),
            }
        }
    }

    fn schedule_repair(&mut self, after: Duration, repair: Repair) {
        self.repairs.push((Instant::now() + self.prolong(after), repair));
    }

    /// Injects one random fault.
    async fn inject_random(&mut self) {
        let Some((kind, name)) = self.plan.choose_kind(&*self.random) else { return };
        if self.inject(kind, name).await {
            self.operator.findings.record_fault(name);
        }
    }

    /// Injects a fault of this kind. Returns `false` if it had nothing to act on.
    async fn inject(&mut self, kind: Kind, label: &str) -> bool {
        let target = match kind {
            Kind::ClockJump | Kind::ClockDrift => self.clock_victim(),
            Kind::LongPause | Kind::LeaderIsolated | Kind::DoubleFailover => {
                self.operator.leader().unwrap_or(self.random_machine())
            }
            _ if kind.destroys_data() => self.corruption_victim(),
            _ => self.random_machine(),
        };
        self.world().trace(format_args!("FAULT {label} ({target})"));
        match kind {
            Kind::Crash | Kind::Kill => {
                let downtime = self.prolong(self.random_duration(0, 2_500));
                self.operator.take_down(&target, kind == Kind::Crash, downtime);
            }
            Kind::CrashAll => {
                for name in self.operator.names() {
                    let downtime = self.random_duration(0, 600);
                    self.operator.take_down(&name, true, downtime);
                }
            }
            Kind::CrashInRecovery => {
                let (downtime, calls) = (self.random_duration(0, 500), self.below(60));
                self.operator.take_down(&target, true, downtime);
                self.operator.cut_power_during_recovery(&target, calls);
            }
            Kind::CrashAtCall => {
                let calls = self.below(30);
                return self.with_disk(&target, |disk| disk.cut_power_after(calls));
            }
            Kind::WriteError => return self.fail_call(&target, Calls::Write, IO_ERROR),
            Kind::SyncError => return self.fail_call(&target, Calls::Sync, IO_ERROR),
            Kind::SyncLosesWrites => {
                return self.fail_call(&target, Calls::Sync, DiskFault::SyncForgets);
            }
            Kind::ReadError => return self.fail_call(&target, Calls::Read, IO_ERROR),
            Kind::Partition
            | Kind::OneWayCut
            | Kind::LinkCut
            | Kind::Refused
            | Kind::Loss
            | Kind::Delay => {
                let Some(pair) = self.random_pair(None) else { return false };
                self.degrade_links(kind, pair);
                self.schedule_link_repair(self.random_duration(100, 4_000));
            }
            Kind::Reset => {
                let Some((one, other)) = self.random_pair(None) else { return false };
                self.world().network.reset(&one, &other);
            }
            Kind::QuorumLoss => {
                let names = self.operator.names();
                names.iter().for_each(|name| self.operator.isolate(name, &names));
                self.schedule_link_repair(self.random_duration(300, 4_000));
            }
            Kind::Pause | Kind::LongPause => {
                let min_ms = if kind == Kind::Pause { 50 } else { 3_000 };
                match kind {
                    Kind::Pause => self.world().network.set_paused(&target, true),
                    _ => self.world().network.hang(&target),
                }
                self.world().set_paused(&target, true);
                self.schedule_repair(self.random_duration(min_ms, 2_000), Repair::Pause(target));
            }
            Kind::SlowDisk => {
                self.world().set_paused(&target, true);
                self.schedule_repair(self.random_duration(5, 400), Repair::SlowDisk(target));
            }
            Kind::StalledStore | Kind::StalledLog => {
                let until = self
                    .deadline
                    .min(Instant::now() + self.prolong(self.random_duration(1_000, 8_000)));
                match kind {
                    Kind::StalledStore => self.world().stall_store(&target, until),
                    _ => self.world().stall_log(&target, until),
                }
                self.operator.findings.meets(Condition::DiskStalled);
            }
            Kind::SlowReads => {
                self.world().slow_down_reads(&target, self.random_duration(200, 2_000));
            }
            Kind::ClockJump | Kind::ClockDrift => {
                let clock = self
                    .world()
                    .clock(&target)
                    .expect("every machine that the operator knows exists");
                clock.inject_fault(kind == Kind::ClockJump, &*self.random);
                self.schedule_repair(self.random_duration(500, 12_000), Repair::Clocks);
            }
            Kind::DiskFull => {
                self.operator.fill_disk(&target, self.below(300 << 10));
                self.schedule_repair(self.random_duration(300, 3_000), Repair::DiskFull(target));
            }
            Kind::FlipPage => return self.flip_page(&target),
            Kind::FlipLog => return self.flip_log(&target),
            Kind::LoseFile => return self.lose_file(&target),
            Kind::LoseDisk => {
                if self.below(2) == 0 {
                    self.operator.isolate(&target, &self.operator.names());
                    self.schedule_link_repair(self.random_duration(500, 3_000));
                }
                self.operator.replace(&target).await;
            }
            Kind::DeleteDirectory => {
                self.operator.mark_corrupted(&target);
                return self.with_disk(&target, MemDisk::delete_directory);
            }
            Kind::Transfer => {
                let Some((via, to)) = self.random_pair(None) else { return false };
                self.spawn_request(changes::transfer(self.operator.clone(), via, to));
            }
            Kind::RemoveAndRejoin => return self.remove_and_rejoin(None, Duration::ZERO),
            Kind::RemoveAfterFailure => {
                self.operator.take_down(&target, false, self.random_duration(1_000, 3_000));
                return self.remove_and_rejoin(Some(&target), self.random_duration(0, 1_000));
            }
            Kind::SlowFollowerDisks => self.slow_down_follower_disks(),
            Kind::LeaderIsolated => {
                self.operator.isolate(&target, &self.operator.names());
                self.schedule_link_repair(self.random_duration(300, 4_000));
            }
            Kind::DoubleFailover => self.fail_over_twice(target),
            Kind::Restart => {
                let (operator, downtime) = (self.operator.clone(), self.random_duration(0, 1_000));
                self.spawn_request(
                    async move { changes::restart(&operator, &target, downtime).await },
                );
            }
            Kind::Upgrade if self.operator.level() == NEWEST_LEVEL => return false,
            Kind::Upgrade => self.roll_out(|settings| settings.level = NEWEST_LEVEL),
            Kind::KeyRotation => {
                let key = self.operator.newest_key() + 1;
                self.roll_out(move |settings| settings.key = settings.key.max(key));
            }
            Kind::ScaleUp => return self.add_machine(target).await,
            Kind::ScaleDown => {
                let Some((via, name)) = self.random_pair(None) else { return false };
                self.spawn_request(changes::retire(self.operator.clone(), via, name));
            }
            Kind::KubeadmJoin => return self.join_with_kubeadm(&target),
            Kind::KubeadmReset => return self.reset_with_kubeadm(target),
            Kind::Defragment => {
                self.spawn_request(etcd_admin::defragment(self.operator.clone(), target))
            }
            Kind::Bucket(fault) => self.break_bucket(fault),
        }
        true
    }

    fn roll_out(&self, change: impl Fn(&mut Settings) + 'static) {
        self.spawn_request(changes::roll_out(self.operator.clone(), self.deadline, change));
    }

    fn break_bucket(&mut self, fault: BucketFault) {
        let backup = &self.operator.backup;
        match fault {
            BucketFault::Down => backup.bucket.state().is_down = true,
            BucketFault::Flaky => backup.bucket.state().is_flaky = true,
            BucketFault::Slow => backup.bucket.state().is_slow = true,
            BucketFault::Throttled => backup.bucket.state().throttled = self.below(12),
            BucketFault::DeniesReads => backup.bucket.state().denies_reads = true,
            BucketFault::Damaged => return backup.damage(self.operator),
        }
        self.schedule_repair(self.random_duration(300, 6_000), Repair::Bucket);
    }

    fn fail_over_twice(&self, first: String) {
        let (operator, deadline) = (self.operator.clone(), self.deadline);
        operator.backup.bucket.state().is_slow = true;
        operator.isolate(&first, &operator.names());
        let second_at = Instant::now() + self.random_duration(1_000, 2_000);
        self.spawn_request(async move {
            sleep_until(second_at.min(deadline)).await;
            let (world, names) = (&operator.world, operator.names());
            world.network.heal();
            let second = names.iter().find(|name| **name != first && world.is_leader(name));
            if let Some(second) = second.filter(|_| Instant::now() < deadline) {
                operator.isolate(second, &names);
            }
        });
    }

    fn with_disk(&self, name: &str, action: impl FnOnce(&MemDisk)) -> bool {
        if !self.world().is_running(name) {
            return false;
        }
        action(&self.operator.random_disk(name));
        self.operator.mark_disk_errors(name);
        true
    }

    fn fail_call(&self, name: &str, calls: Calls, fault: DiskFault) -> bool {
        let nth = self.below(20);
        self.with_disk(name, |disk| disk.fail(calls, nth, fault))
    }

    fn slow_down_follower_disks(&self) {
        let (world, fsync) = (self.world().clone(), self.random_duration(100, 700));
        let until = self.deadline.min(Instant::now() + self.random_duration(2_000, 6_000));
        let mut followers = self.operator.names();
        followers.retain(|name| !world.is_leader(name));
        self.spawn_request(async move { world.slow_down_disks(&followers, fsync, until).await });
    }

    fn spawn_request(&self, request: impl Future<Output = ()> + 'static) {
        self.admin_requests.push(request.boxed_local());
    }
}
