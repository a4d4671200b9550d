//! The simulated operator. It restarts dead nodes, and reports a violation if a node exits or rejects its disk without
//! an injected fault.
//!
//! A node with a corrupted disk replaces itself with a new incarnation; the operator only starts it. If it cannot
//! start, it gets an empty disk and joins through its seeds under its old name.
//!
//! At most one machine per run is ever corrupted, because a cluster of three tolerates no more.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::checkpoints;
use super::environment::{CLOCK_RATES, etcd_url, options, raft_addr, scale_timing};
use super::report::Findings;
use super::slow_links;
use super::world::World;
use conuredb::actors::node::NodeOptions;
use conuredb::actors::raft::context::RaftTiming;
use conuredb::storage::disk::{Disk, MemDisk};
use conuredb::storage::identity::{Identity, Standing};
use conuredb::types::{NodeId, Retention};

/// The delay before a node that exited is restarted.
const RESTART_DELAY: Duration = Duration::from_millis(300);

/// The time that a node may keep running without its data directory. The node checks for the directory every second,
/// and this allows for two failed checks.
const MISSING_DIRECTORY_TIMEOUT: Duration = Duration::from_millis(3_500);

/// The number of exits due to corruption after which the operator gives a node an empty disk. This is needed if the
/// node's stored state predates the joining of its peers, because they then do not replace it.
const MAX_CORRUPTION_EXITS: u32 = 8;

/// The number of failed starts after which a machine is considered lost.
const MAX_FAILED_STARTS: u32 = 20;

/// The operator's record of a machine.
#[derive(Default)]
struct MachineState {
    /// The history retention configured for the node.
    retention: Retention,
    /// The time of the next start, while the node is down.
    restart_at: Option<Instant>,
    /// The incarnation whose data was corrupted, and which may therefore report corruption.
    corrupted_id: Option<NodeId>,
    /// Whether disk errors were injected, so that the node may exit.
    has_disk_errors: bool,
    /// Whether the disk is full, which may prevent a start.
    is_full: bool,
    /// The number of disk calls after which the next start loses power.
    power_cut_after_calls: Option<u64>,
    /// Consecutive failed starts.
    failed_starts: u32,
    /// The number of exits due to corruption by the current incarnation.
    corruption_exits: u32,
    /// The time since which the node has been running without a data directory.
    directory_missing_since: Option<Instant>,
    /// The newest access rules that the node has applied to clients.
    auth_epoch: u64,
}

/// Returns whether a fatal error reports corruption. Matches on the message text, which is all that a real operator
/// has.
fn reports_corruption(reason: &str) -> bool {
    reason.contains("corrupt") || reason.contains("damaged")
}

/// Reads the Raft id and the membership status from the identity file on a disk.
fn incarnation(disk: MemDisk) -> Option<(NodeId, Standing)> {
    let disk: Arc<dyn Disk> = Arc::new(disk);
    let identity = Identity::load(&disk).ok()??;
    Some((identity.node_id, identity.standing))
}

/// The operator of all machines of a run. Clones share their state.
#[derive(Clone)]
pub struct Operator {
    pub world: World,
    pub findings: Findings,
    machines: Rc<RefCell<BTreeMap<String, MachineState>>>,
    /// The machine names, in order. Clients choose nodes from this list.
    pub names: Rc<RefCell<Vec<String>>>,
    /// The Raft addresses of the initial cluster; empty if the machines join through seeds.
    initial_cluster: Rc<RefCell<Vec<String>>>,
    /// The time of the last machine replacement.
    replaced_at: Rc<RefCell<Option<Instant>>>,
}

impl Operator {
    pub fn new(world: &World, findings: &Findings) -> Operator {
        Operator {
            world: world.clone(),
            findings: findings.clone(),
            machines: Rc::default(),
            names: Rc::default(),
            initial_cluster: Rc::default(),
            replaced_at: Rc::default(),
        }
    }

    pub fn names(&self) -> Vec<String> {
        self.names.borrow().clone()
    }

    pub fn replaced_at(&self) -> Option<Instant> {
        *self.replaced_at.borrow()
    }

    /// Configures these machines to bootstrap their cluster together.
    pub fn set_initial_cluster(&self, names: &[String]) {
        *self.initial_cluster.borrow_mut() = names.iter().map(|name| raft_addr(name)).collect();
    }

    /// Sets a machine up and starts its node.
    pub async fn set_up(&self, name: &str, retention: Retention) {
        let machine = MachineState { retention, ..MachineState::default() };
        self.machines.borrow_mut().insert(name.to_string(), machine);
        self.start(name).await;
        self.names.borrow_mut().push(name.to_string());
    }

    fn with_machine<T>(&self, name: &str, change: impl FnOnce(&mut MachineState) -> T) -> T {
        change(
            self.machines
                .borrow_mut()
                .get_mut(name)
                .expect("every machine is set up before it is used"),
        )
    }

    /// Returns the history retention configured for the node on a machine.
    pub fn retention(&self, name: &str) -> Retention {
        self.with_machine(name, |machine| machine.retention)
    }

    pub fn mark_corrupted(&self, name: &str) {
        // Copy the contents, so that this also works on a disk without power.
        let disk = self.world.disk(name).map(|disk| MemDisk::from_contents(disk.contents()));
        let incarnation = disk.and_then(incarnation).map(|(node_id, _)| node_id);
        self.with_machine(name, |machine| machine.corrupted_id = incarnation);
    }

    /// Returns whether a machine's data is still corrupted. A new incarnation clears this state.
    pub fn is_corrupted(&self, name: &str) -> bool {
        let Some(corrupted_id) = self.with_machine(name, |machine| machine.corrupted_id) else {
            return false;
        };
        match self.world.disk(name).and_then(incarnation) {
            Some((current_id, status))
                if current_id != corrupted_id && status != Standing::Resetting =>
            {
                self.world.trace(format_args!("{name} has become a new incarnation"));
                self.with_machine(name, |machine| {
                    *machine = MachineState { corrupted_id: None, corruption_exits: 0, ..*machine }
                });
                self.findings.clear_storage_errors(name);
                self.findings.record_fault("damaged_node_replaced");
                *self.replaced_at.borrow_mut() = Some(Instant::now());
                false
            }
            _ => true,
        }
    }

    /// Returns whether a node still has to be replaced after it detected corruption or lost its directory.
    pub fn awaits_repair(&self) -> bool {
        let is_deleted = |name| self.world.disk(name).is_some_and(|disk| disk.is_deleted());
        let is_lost = |name| self.world.has_detected_corruption(name) || is_deleted(name);
        self.names().iter().any(|name| self.is_corrupted(name) && is_lost(name))
    }

    /// Checks that a node whose directory was deleted stops in time.
    fn check_directory(&self, name: &str) {
        // A disk without power fails every call with another error, so the node cannot see the deletion.
        let is_deleted =
            self.world.disk(name).is_some_and(|disk| disk.is_deleted() && disk.has_power());
        let is_still_running =
            is_deleted && self.world.is_running(name) && !self.world.is_paused(name);
        let since = self.with_machine(name, |machine| {
            let since = machine.directory_missing_since.unwrap_or_else(Instant::now);
            machine.directory_missing_since = is_still_running.then_some(since);
            machine.directory_missing_since
        });
        if since.is_some_and(|since| since.elapsed() > MISSING_DIRECTORY_TIMEOUT) {
            let message = format!("{name} is still running without its data directory");
            self.findings.violation(&self.world, message);
            self.with_machine(name, |machine| machine.directory_missing_since = None);
        }
    }

    /// Checks that a node applies no older access rules than it did before, across crashes and replacements.
    fn check_access_rules(&self, name: &str) {
        let gateway = self
            .world
            .gateway(name)
            .filter(|it| it.has_access_rules() && (it.state)().cluster_id.is_some());
        let Some(epoch) = gateway.map(|gateway| gateway.security.access().epoch) else { return };
        let before =
            self.with_machine(name, |machine| std::mem::replace(&mut machine.auth_epoch, epoch));
        if epoch < before {
            self.findings.violation(
                &self.world,
                format!("{name} went back from auth epoch {before} to {epoch}"),
            );
        }
    }

    /// Cuts all links between `isolated` and the other machines in `names`.
    pub fn isolate(&self, isolated: &str, names: &[String]) {
        self.world.trace(format_args!("{isolated} is partitioned from the others"));
        for other in names.iter().filter(|other| *other != isolated) {
            self.world.network.cut(isolated, other);
            self.world.network.cut(other, isolated);
        }
    }

    pub fn mark_disk_errors(&self, name: &str) {
        self.with_machine(name, |machine| machine.has_disk_errors = true);
    }

    pub fn set_disk_full(&self, name: &str, is_full: bool) {
        self.with_machine(name, |machine| machine.is_full = is_full);
    }

    /// Cuts a machine's power or kills its node, and schedules a restart.
    pub fn take_down(&self, name: &str, is_power_cut: bool, restart_after: Duration) {
        self.check_access_rules(name);
        match is_power_cut {
            true => self.world.crash(name),
            false => self.world.kill(name),
        }
        let restart_at = Some(Instant::now() + restart_after);
        self.with_machine(name, |machine| {
            *machine = MachineState {
                restart_at,
                has_disk_errors: false,
                power_cut_after_calls: None,
                ..*machine
            }
        });
    }

    /// Schedules another power cut during recovery, after `calls` disk calls.
    pub fn cut_power_during_recovery(&self, name: &str, calls: u64) {
        self.with_machine(name, |machine| machine.power_cut_after_calls = Some(calls));
    }

    /// Replaces a machine's disk with an empty one, and starts its node.
    pub async fn replace(&self, name: &str) {
        self.world.crash(name);
        self.world.lose_disk(name);
        self.findings.record_fault("machine_replaced");
        *self.replaced_at.borrow_mut() = Some(Instant::now());
        self.with_machine(name, |machine| {
            *machine = MachineState { retention: machine.retention, ..MachineState::default() }
        });
        Box::pin(self.start(name)).await;
    }

    /// Checks every machine once, and restarts or replaces nodes as needed.
    pub async fn supervise(&self) {
        for name in self.names() {
            self.check_access_rules(&name);
            let fatal_error = self.world.fatal_error(&name);
            // The fatal error may come from a corrupted incarnation that has just been replaced.
            let was_corrupted = fatal_error.is_some()
                && self.with_machine(&name, |machine| machine.corrupted_id.is_some());
            let is_corrupted = self.is_corrupted(&name) || was_corrupted;
            let start_count = self.world.start_count(&name);
            let has_read_error =
                self.world.is_running(&name) && self.findings.has_storage_error(&name, start_count);
            let has_disk_errors = self.with_machine(&name, |machine| machine.has_disk_errors);
            match &fatal_error {
                Some(reason) => {
                    self.world.trace(format_args!("{name} hit a fatal error: {reason}"))
                }
                None if has_read_error && !is_corrupted => {
                    self.world.trace(format_args!("{name} refuses reads"));
                }
                None => {
                    self.check_directory(&name);
                    self.start_if_due(&name).await;
                    continue;
                }
            }
            let reason = fatal_error.as_deref().unwrap_or("a read was refused");
            if !is_corrupted && (!has_disk_errors || reports_corruption(reason)) {
                let message = format!("{name} failed, and no injected fault explains it: {reason}");
                self.findings.violation(&self.world, message);
            }
            if is_corrupted && reports_corruption(reason) {
                let exits = self.with_machine(&name, |machine| {
                    machine.corruption_exits += 1;
                    machine.corruption_exits
                });
                if exits > MAX_CORRUPTION_EXITS {
                    self.replace(&name).await;
                    continue;
                }
            }
            // Sometimes cut the power after a disk error too, since unsynced data may be lost.
            let is_power_cut = has_disk_errors && self.world.random.below(2) == 0;
            self.take_down(&name, is_power_cut, RESTART_DELAY);
        }
    }

    async fn start_if_due(&self, name: &str) {
        let restart_at = self.with_machine(name, |machine| machine.restart_at);
        if restart_at.is_some_and(|restart_at| restart_at <= Instant::now())
            && !self.world.is_running(name)
        {
            self.start(name).await;
        }
    }

    /// Starts all nodes that are down.
    pub async fn start_all(&self) {
        for name in self.names() {
            self.with_machine(&name, |machine| machine.power_cut_after_calls = None);
            if !self.world.is_running(&name) {
                self.start(&name).await;
            }
        }
    }

    async fn start(&self, name: &str) {
        let names = self.names();
        let seeds: Vec<&str> =
            names.iter().map(String::as_str).filter(|other| *other != name).collect();
        let (power_cut_after_calls, retention) = self.with_machine(name, |machine| {
            (machine.power_cut_after_calls.take(), machine.retention)
        });
        if let Some(calls) = power_cut_after_calls
            && let Some(disk) = self.world.disk(name)
        {
            disk.cut_power_after(calls);
            self.mark_disk_errors(name);
        }
        let (slowest, fastest) = CLOCK_RATES.into_inner();
        let rate = slowest + self.world.random.below(u64::from(fastest - slowest) + 1) as u32;
        let cluster = self.initial_cluster.borrow().clone();
        let etcd_url = Some(etcd_url(name, self.world.start_count(name) + 1));
        let options = match cluster.is_empty() {
            true => options(name, &seeds),
            false => NodeOptions { cluster, ..options(name, &[]) },
        };
        let timing = slow_links::choose_timing(&self.world, options.timing);
        let timing = scale_timing(checkpoints::adjust_timing(timing), rate);
        // Some nodes have lease reads disabled, so that failover is faster when such a node is the leader.
        let drift = timing.lease_clock_drift.filter(|_| self.world.random.below(3) > 0);
        let timing = RaftTiming { lease_clock_drift: drift, ..timing };
        let options = NodeOptions { retention, timing, etcd_url, ..options };
        let Err(error) = self.world.try_start(name, options).await else {
            self.check_access_rules(name);
            self.with_machine(name, |machine| {
                *machine = MachineState { restart_at: None, failed_starts: 0, ..*machine }
            });
            return;
        };
        self.world.trace(format_args!("{name} failed to start: {error}"));
        let is_corrupted = self.is_corrupted(name);
        let (has_disk_errors, is_full, failed) = self.with_machine(name, |machine| {
            machine.failed_starts += 1;
            (machine.has_disk_errors, machine.is_full, machine.failed_starts)
        });
        let is_corruption_error = reports_corruption(&error.to_string());
        if is_corruption_error && is_corrupted {
            return Box::pin(self.replace(name)).await;
        } else if is_full && !is_corruption_error {
            self.world.set_free_space(name, None);
            self.set_disk_full(name, false);
        } else if !has_disk_errors || is_corruption_error || failed > MAX_FAILED_STARTS {
            let message =
                format!("{name} failed to start, and no injected fault explains it: {error}");
            self.findings.violation(&self.world, message);
            return Box::pin(self.replace(name)).await;
        }
        self.take_down(name, has_disk_errors, RESTART_DELAY);
    }

    /// Ends all faults: resumes nodes, frees full disks, stops disk errors and heals the network.
    pub fn repair_faults(&self) {
        for name in self.names() {
            self.world.set_paused(&name, false);
            self.world.network.set_paused(&name, false);
            if self.with_machine(&name, |machine| std::mem::take(&mut machine.is_full)) {
                self.world.set_free_space(&name, None);
            }
            if let Some(disk) = self.world.disk(&name) {
                disk.clear_faults();
            }
        }
        self.world.network.heal();
        self.world.trace("all faults repaired");
    }
}
