//! Fault injection. The seed determines the kind, time and target of each fault.
//!
//! Each seed has its own fault rate and uses about half of the kinds, so that some runs have only packet loss and
//! others only disk faults. Most faults heal after a while.
//!
//! All bit flips of a run hit the same machine. In the log, they hit only records that a later record marks as synced.
//! Corruption in the last flush before a crash is indistinguishable from a torn write, because nothing proves that this
//! flush completed (see `storage::log`).

mod plan;

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep_until};

use self::plan::Kind;
pub use self::plan::Plan;
use super::client::{join, remove, transfer};
use super::net::LinkQuality;
use super::operator::Operator;
use super::world::World;
use conuredb::storage::disk::{Calls, Disk, Fault as DiskFault, MemDisk};
use conuredb::storage::kv;
use conuredb::storage::log::inspect;

/// The interval at which the simulated operator checks the machines.
const SUPERVISE_INTERVAL: Duration = Duration::from_millis(100);

/// A disk call that fails with no effect or a partial effect.
const IO_ERROR: DiskFault = DiskFault::Error(std::io::ErrorKind::Other);

/// The action that ends a lasting fault.
enum Repair {
    Links,
    Pause(String),
    SlowDisk(String),
    DiskFull(String),
}

/// The executor of a fault plan.
pub struct Faults<'a> {
    operator: &'a Operator,
    plan: Plan,
    deadline: Instant,
    repairs: Vec<(Instant, Repair)>,
    /// Membership changes, leadership transfers and slow disks in progress.
    admin_requests: FuturesUnordered<LocalBoxFuture<'static, ()>>,
}

impl<'a> Faults<'a> {
    pub fn new(operator: &'a Operator, plan: Plan) -> Faults<'a> {
        let deadline = Instant::now() + plan.duration;
        Faults {
            operator,
            plan,
            deadline,
            repairs: Vec::new(),
            admin_requests: FuturesUnordered::new(),
        }
    }

    fn world(&self) -> &World {
        &self.operator.world
    }

    fn below(&self, bound: u64) -> u64 {
        self.world().random.below(bound)
    }

    fn random_duration(&self, min_ms: u64, spread_ms: u64) -> Duration {
        Duration::from_millis(min_ms + self.below(spread_ms))
    }

    fn random_machine(&self) -> String {
        let names = self.operator.names();
        names[self.below(names.len() as u64) as usize].clone()
    }

    /// Chooses two different machines.
    fn random_pair(&self) -> (String, String) {
        let names = self.operator.names();
        let one = self.below(names.len() as u64) as usize;
        let other = (one + 1 + self.below(names.len() as u64 - 1) as usize) % names.len();
        (names[one].clone(), names[other].clone())
    }

    /// Chooses a machine for a clock fault, always from the same minority. The cluster derives the length of a total
    /// outage from a majority of the wall clocks, so a majority must stay correct.
    fn clock_victim(&self) -> String {
        let names = self.operator.names();
        let offset = self.below((names.len() as u64 - 1) / 2) as usize;
        names[(self.plan.victim + offset) % names.len()].clone()
    }

    fn corruption_victim(&self) -> String {
        self.operator.names()[self.plan.victim].clone()
    }

    /// Injects faults for the duration of the plan, then ends those that are still active.
    pub async fn run(mut self) {
        let deadline = self.deadline;
        let mut next_fault_at =
            Instant::now() + self.random_duration(50, self.plan.max_interval.as_millis() as u64);
        while Instant::now() < deadline {
            let wake_at = (Instant::now() + SUPERVISE_INTERVAL).min(next_fault_at).min(deadline);
            tokio::select! {
                biased;
                Some(()) = self.admin_requests.next(), if !self.admin_requests.is_empty() => {}
                () = sleep_until(wake_at) => {}
            }
            self.run_due_repairs();
            if Instant::now() >= next_fault_at {
                self.inject_random().await;
                next_fault_at = Instant::now()
                    + self.random_duration(20, self.plan.max_interval.as_millis() as u64);
            }
            self.operator.supervise().await;
        }
        self.operator.repair_faults();
        self.operator.start_all().await;
        while self.admin_requests.next().await.is_some() {}
    }

    fn run_due_repairs(&mut self) {
        let now = Instant::now();
        let (due, later) =
            std::mem::take(&mut self.repairs).into_iter().partition(|(at, _)| *at <= now);
        self.repairs = later;
        let due: Vec<(Instant, Repair)> = due;
        for (_, repair) in due {
            match repair {
                Repair::Links => {
                    self.world().trace("links heal");
                    self.world().network.heal();
                }
                Repair::Pause(name) => {
                    self.world().trace(format_args!("{name} resumes"));
                    self.world().network.set_paused(&name, false);
                    self.world().set_paused(&name, false);
                }
                Repair::SlowDisk(name) => self.world().set_paused(&name, false),
                Repair::DiskFull(name) => {
                    self.world().set_free_space(&name, None);
                    self.operator.set_disk_full(&name, false);
                }
            }
        }
    }

    fn schedule_repair(&mut self, after: Duration, repair: Repair) {
        self.repairs.push((Instant::now() + after, repair));
    }

    /// Injects one random fault.
    async fn inject_random(&mut self) {
        let (kind, name) = self.plan.kinds[self.below(self.plan.kinds.len() as u64) as usize];
        if self.inject(kind, name).await {
            self.operator.findings.record_fault(name);
        }
    }

    /// Injects a fault of this kind. Returns `false` if it had nothing to act on.
    async fn inject(&mut self, kind: Kind, label: &str) -> bool {
        let target = match kind {
            Kind::ClockJump | Kind::ClockDrift => self.clock_victim(),
            Kind::LongPause => {
                let mut names = self.operator.names().into_iter();
                names.find(|name| self.world().is_leader(name)).unwrap_or(self.random_machine())
            }
            _ if kind.destroys_data() => self.corruption_victim(),
            _ => self.random_machine(),
        };
        self.world().trace(format_args!("FAULT {label} ({target})"));
        match kind {
            Kind::Crash | Kind::Kill => {
                let downtime = self.random_duration(0, 2_500);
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
                self.degrade_links(kind);
                self.schedule_repair(self.random_duration(100, 4_000), Repair::Links);
            }
            Kind::Reset => {
                let (one, other) = self.random_pair();
                self.world().network.reset(&one, &other);
            }
            Kind::QuorumLoss => {
                let names = self.operator.names();
                names.iter().for_each(|name| self.operator.isolate(name, &names));
                self.schedule_repair(self.random_duration(300, 4_000), Repair::Links);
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
            Kind::StalledStore => {
                let until = self.deadline.min(Instant::now() + self.random_duration(1_000, 8_000));
                self.world().stall_store(&target, until);
            }
            Kind::SlowReads => {
                self.world().slow_down_reads(&target, self.random_duration(200, 2_000));
            }
            Kind::ClockJump | Kind::ClockDrift => {
                let clock = self
                    .world()
                    .clock(&target)
                    .expect("every machine that the operator knows exists");
                clock.inject_fault(kind == Kind::ClockJump, &*self.world().random);
            }
            Kind::DiskFull => {
                self.world().set_free_space(&target, Some(self.below(300 << 10)));
                self.operator.set_disk_full(&target, true);
                self.schedule_repair(self.random_duration(300, 3_000), Repair::DiskFull(target));
            }
            Kind::FlipPage => return self.flip_page(&target),
            Kind::FlipLog => return self.flip_log(&target),
            Kind::LoseDisk => {
                if self.below(2) == 0 {
                    self.operator.isolate(&target, &self.operator.names());
                    self.schedule_repair(self.random_duration(500, 3_000), Repair::Links);
                }
                self.operator.replace(&target).await;
            }
            Kind::DeleteDirectory => {
                self.operator.mark_corrupted(&target);
                return self.with_disk(&target, MemDisk::delete_directory);
            }
            Kind::Transfer => {
                let (via, to) = self.random_pair();
                let world = self.world().clone();
                self.spawn_request(async move {
                    let result = transfer(&world, &via, &to).await;
                    world.trace(format_args!("transfer to {to}: {result:?}"));
                });
            }
            Kind::RemoveAndRejoin => self.remove_and_rejoin(self.random_pair(), Duration::ZERO),
            Kind::RemoveAfterFailure => {
                self.operator.take_down(&target, false, self.random_duration(1_000, 3_000));
                let pair = std::iter::repeat_with(|| self.random_pair())
                    .find(|(via, name)| *via != target && *name != target);
                self.remove_and_rejoin(
                    pair.expect("the search is endless"),
                    self.random_duration(0, 1_000),
                );
            }
            Kind::SlowFollowerDisks => self.slow_down_follower_disks(),
        }
        true
    }

    fn with_disk(&self, name: &str, action: impl FnOnce(&MemDisk)) -> bool {
        if !self.world().is_running(name) {
            return false;
        }
        action(&self.world().disk(name).expect("a running node has a machine"));
        self.operator.mark_disk_errors(name);
        true
    }

    fn fail_call(&self, name: &str, calls: Calls, fault: DiskFault) -> bool {
        let nth = self.below(20);
        self.with_disk(name, |disk| disk.fail(calls, nth, fault))
    }

    fn degrade_links(&self, kind: Kind) {
        let network = &self.world().network;
        let (one, other) = self.random_pair();
        match kind {
            Kind::Partition => {
                // Split the machines at random, with at least one on each side.
                let names = self.operator.names();
                let inside = |name: &String| *name == one || (*name != other && self.below(2) == 0);
                let (ours, theirs): (Vec<_>, Vec<_>) = names.iter().partition(|name| inside(name));
                self.world().trace(format_args!("partition: {ours:?} and {theirs:?}"));
                for (one, other) in
                    ours.iter().flat_map(|one| theirs.iter().map(move |it| (one, it)))
                {
                    network.cut(one, other);
                    network.cut(other, one);
                }
            }
            Kind::OneWayCut => network.cut(&one, &other),
            Kind::LinkCut => {
                network.cut(&one, &other);
                network.cut(&other, &one);
            }
            Kind::Refused => {
                // Refuse connections on one link, or on all links of the leader. In the latter case the leader keeps
                // running, but appears dead to the others, and one of them takes over. Among five machines, one
                // follower stays with the leader.
                let names = self.operator.names();
                let leader = names.iter().find(|name| self.world().is_leader(name));
                match leader.filter(|_| self.below(2) == 0) {
                    Some(leader) => {
                        let (minority, majority): (Vec<_>, Vec<_>) = names
                            .iter()
                            .partition(|name| *name == leader || names.len() >= 5 && **name == one);
                        for name in minority {
                            majority.iter().for_each(|other| network.refuse(name, other));
                        }
                    }
                    None => network.refuse(&one, &other),
                }
            }
            _ => {
                let quality = match kind {
                    Kind::Loss => LinkQuality {
                        lost_per_mille: 20 + self.below(300),
                        ..LinkQuality::default()
                    },
                    _ => LinkQuality {
                        delay: self.random_duration(10, 400),
                        ..LinkQuality::default()
                    },
                };
                network.degrade(&one, &other, quality);
            }
        }
    }

    /// Flips a bit in the B-tree file. The node is stopped first half of the time, so that no cache hides the flip.
    fn flip_page(&self, name: &str) -> bool {
        self.take_down_to_flip(name);
        let disk = self.world().disk(name).expect("every machine that the operator knows exists");
        let Some(file) = disk.contents().remove(kv::FILE) else { return false };
        let offset = self.below(file.len() as u64);
        disk.flip_bit(kv::FILE, offset, self.below(8) as u8);
        self.operator.mark_corrupted(name);
        true
    }

    /// Flips a bit in a log record that a later record marks as synced.
    fn flip_log(&self, name: &str) -> bool {
        self.take_down_to_flip(name);
        let Some((file, offset)) = self.durable_record_byte(name) else { return false };
        let disk = self.world().disk(name).expect("every machine that the operator knows exists");
        disk.flip_bit(&file, offset, self.below(8) as u8);
        self.operator.mark_corrupted(name);
        true
    }

    fn take_down_to_flip(&self, name: &str) {
        if self.below(2) == 0 {
            let is_power_cut = self.below(2) == 0;
            let downtime = self.random_duration(0, 500);
            self.operator.take_down(name, is_power_cut, downtime);
        }
    }

    /// Chooses a byte in a log record that a later record marks as synced, and returns its file and offset.
    fn durable_record_byte(&self, name: &str) -> Option<(String, u64)> {
        let disk = MemDisk::from_contents(self.world().disk(name)?.contents());
        let survey = inspect::survey(&disk).ok()?;
        let segments = survey.segments;
        let segment = segments.get(self.below(segments.len() as u64) as usize)?;
        let dump = inspect::dump(&disk, segment.sequence).ok()??;
        // Each record stores in `synced` the number of the last record that was durable when it was written, which
        // proves that record durable. A power cut could destroy the proof, so only records that are themselves proven
        // durable count as proof.
        let synced = dump.records.iter().map(|record| record.synced).max()?;
        let durable = dump.records.iter().filter(|record| record.number <= synced);
        let proven = durable.map(|record| record.synced).max()?;
        let last = dump.records.iter().rposition(|record| record.number <= proven)?;
        let begin = dump.records[0].offset;
        let end = dump.records[last].offset + 16;
        let file = segment.file.strip_prefix(&disk.locate(""))?.to_string();
        Some((file, begin + self.below(end - begin)))
    }

    fn slow_down_follower_disks(&self) {
        let (world, fsync) = (self.world().clone(), self.random_duration(100, 700));
        let until = self.deadline.min(Instant::now() + self.random_duration(2_000, 6_000));
        let mut followers = self.operator.names();
        followers.retain(|name| !world.is_leader(name));
        self.spawn_request(async move { world.slow_down_disks(&followers, fsync, until).await });
    }

    /// Removes the member `name` through `via` after a wait, and adds it again.
    fn remove_and_rejoin(&self, (via, name): (String, String), wait: Duration) {
        let world = self.world().clone();
        let delay = self.random_duration(0, 1_500);
        self.spawn_request(async move {
            tokio::time::sleep(wait).await;
            let removed = remove(&world, &via, &name).await;
            world.trace(format_args!("remove {name}: {removed:?}"));
            tokio::time::sleep(delay).await;
            let joined = join(&world, &via, &name).await;
            world.trace(format_args!("join {name}: {joined:?}"));
        });
    }

    fn spawn_request(&self, request: impl Future<Output = ()> + 'static) {
        self.admin_requests.push(request.boxed_local());
    }
}
