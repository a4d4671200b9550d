//! The simulated operator, and its record of the machines.
//!
//! ```text
//! settings      the settings of each node
//! supervision   starts dead nodes, and explains their exits
//! changes       upgrades, key rotations and changes of the members
//! etcd_admin    the same changes through etcd's API
//! copies        starts machines from disk snapshots
//! removals      explains why a member was removed
//! convergence   waits until the cluster is healthy
//! conditions    observes the nodes for the count of pairs
//! ```
//!
//! At most one machine per run is ever corrupted, because a cluster of three tolerates no more.

pub mod changes;
pub mod conditions;
pub mod convergence;
mod copies;
pub mod etcd_admin;
mod removals;
pub mod settings;
mod supervision;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::Instant;

use self::removals::Removals;
use self::settings::Settings;
use super::backups::oracle::Backup;
use super::coverage::Condition;
use super::environment::raft_addr;
use super::exemptions::LOST_IDENTITY;
use super::features::{Choose, Features};
use super::report::Findings;
use super::world::{World, limit_free_space};
use conure_storage::storage::disk::MemDisk;
use conure_storage::storage::identity::{Identity, Standing};
use conuredb::types::{Level, NodeId};

/// The delay before a node that exited is restarted.
const RESTART_DELAY: Duration = Duration::from_millis(300);

/// The operator's record of a machine.
#[derive(Default)]
struct MachineState {
    settings: Settings,
    /// Whether the machine was taken for lost, so that its cluster may be superseded.
    is_given_up: bool,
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
    /// The removed incarnation that the operator has restarted so that it rejoins.
    rejoining_id: Option<NodeId>,
    /// The time since which the node has been running without a data directory.
    directory_missing_since: Option<Instant>,
    /// The newest access rules that the node has applied to clients.
    auth_epoch: u64,
}

/// The operator of all machines of a run. Clones share their state.
#[derive(Clone)]
pub struct Operator {
    pub world: World,
    pub findings: Findings,
    pub features: Features,
    pub backup: Rc<Backup>,
    pub had_wrong_clock: Rc<Cell<bool>>,
    /// Whether the nodes' tasks are held up at random.
    pub delays_tasks: Rc<Cell<bool>>,
    removals: Rc<Removals>,
    /// The member that `odd_voters` kept from voting when the cluster was last healthy.
    waiting_learner: Rc<RefCell<Option<String>>>,
    /// The error that all wall clocks have in common.
    clock_error_ms: Rc<Cell<i64>>,
    machines: Rc<RefCell<BTreeMap<String, MachineState>>>,
    /// The machines that are meant to be members, in order. Clients choose nodes from this list.
    pub names: Rc<RefCell<Vec<String>>>,
    /// The Raft addresses of the initial cluster; empty if the machines join through seeds.
    initial_cluster: Rc<RefCell<Vec<String>>>,
    /// The time of the last machine replacement.
    replaced_at: Rc<RefCell<Option<Instant>>>,
    /// The time until which a removal without a response may still be executed.
    removal_deadline: Rc<Cell<Option<Instant>>>,
}

impl Operator {
    pub fn new(world: &World, findings: &Findings, features: Features, backup: Backup) -> Operator {
        Operator {
            world: world.clone(),
            findings: findings.clone(),
            features,
            backup: Rc::new(backup),
            had_wrong_clock: Rc::default(),
            delays_tasks: Rc::default(),
            removals: Rc::default(),
            waiting_learner: Rc::default(),
            clock_error_ms: Rc::default(),
            machines: Rc::default(),
            names: Rc::default(),
            initial_cluster: Rc::default(),
            replaced_at: Rc::default(),
            removal_deadline: Rc::default(),
        }
    }

    pub fn names(&self) -> Vec<String> {
        self.names.borrow().clone()
    }

    pub fn voters(&self) -> Vec<String> {
        self.names().into_iter().filter(|name| !self.settings(name).is_learner).collect()
    }

    /// Returns the members that had a vote when the cluster was last healthy.
    pub fn actual_voters(&self) -> Vec<String> {
        let waiting = self.waiting_learner.borrow();
        self.voters().into_iter().filter(|name| waiting.as_ref() != Some(name)).collect()
    }

    /// Returns all machines, including the retired ones.
    pub fn machines(&self) -> Vec<String> {
        self.machines.borrow().keys().cloned().collect()
    }

    /// Returns a node that considers itself the leader.
    pub fn leader(&self) -> Option<String> {
        self.names().into_iter().find(|name| self.world.is_leader(name))
    }

    /// Returns the protocol level of the cluster.
    pub fn level(&self) -> Level {
        self.names()
            .iter()
            .filter_map(|name| Some(self.world.state(name)?.level()))
            .max()
            .unwrap_or(0)
    }

    pub fn newest_key(&self) -> u64 {
        self.machines.borrow().values().map(|machine| machine.settings.key).max().unwrap_or(0)
    }

    pub fn replaced_at(&self) -> Option<Instant> {
        *self.replaced_at.borrow()
    }

    /// Configures these machines to bootstrap their cluster together.
    pub fn set_initial_cluster(&self, names: &[String]) {
        *self.initial_cluster.borrow_mut() = names.iter().map(|name| raft_addr(name)).collect();
    }

    pub fn is_in_initial_cluster(&self, name: &str) -> bool {
        self.initial_cluster.borrow().contains(&raft_addr(name))
    }

    /// Makes the member list name the current machines, if the nodes have such a list.
    pub fn update_initial_cluster(&self) {
        if !self.initial_cluster.borrow().is_empty() {
            self.set_initial_cluster(&self.voters());
        }
    }

    /// Gives all wall clocks the same error. Returns whether that changed any.
    pub fn set_clocks(&self, error_ms: i64) -> bool {
        self.clock_error_ms.set(error_ms);
        let clocks = self.machines().into_iter().filter_map(|name| self.world.clock(&name));
        let has_changed = clocks.filter(|clock| clock.set_error(error_ms)).count() > 0;
        self.had_wrong_clock.update(|had| had || has_changed);
        has_changed
    }

    /// Ends the faults of single clocks.
    pub fn synchronize_clocks(&self) {
        self.findings
            .meets_if(Condition::ClockCorrected, self.set_clocks(self.clock_error_ms.get()));
    }

    /// Sets a machine up and starts its node.
    pub async fn set_up(&self, name: &str, settings: Settings) {
        self.prepare(name, settings);
        self.start(name).await;
        self.names.borrow_mut().push(name.to_string());
    }

    /// Sets a machine up without a node.
    pub fn prepare(&self, name: &str, settings: Settings) {
        self.world.trace(format_args!("{name} has {settings:?}"));
        self.world.set_up(name, MemDisk::new()).set_error(self.clock_error_ms.get());
        if settings.has_log_disk {
            self.world.add_log_disk(name);
        }
        let machine = MachineState { settings, ..MachineState::default() };
        self.machines.borrow_mut().insert(name.to_string(), machine);
        self.free_disks(name);
    }

    fn with_machine<T>(&self, name: &str, change: impl FnOnce(&mut MachineState) -> T) -> T {
        change(
            self.machines
                .borrow_mut()
                .get_mut(name)
                .expect("every machine is set up before it is used"),
        )
    }

    pub fn settings(&self, name: &str) -> Settings {
        self.with_machine(name, |machine| machine.settings)
    }

    /// Changes the settings for the next start of a node.
    pub fn change_settings(&self, name: &str, change: impl FnOnce(&mut Settings)) {
        self.with_machine(name, |machine| change(&mut machine.settings));
    }

    pub fn give_up(&self, name: &str) {
        self.with_machine(name, |machine| machine.is_given_up = true);
    }

    /// Reads the Raft id and the membership status from the identity file of a machine.
    fn incarnation(&self, name: &str) -> Option<(NodeId, Standing)> {
        let identity = Identity::load(&self.world.copy_files(name).ok()?).ok()??;
        Some((identity.node_id, identity.standing))
    }

    /// Records that the data of a machine is about to be corrupted.
    pub fn mark_corrupted(&self, name: &str) {
        let incarnation = self.incarnation(name).map(|(node_id, _)| node_id);
        self.with_machine(name, |machine| {
            machine.corrupted_id = incarnation.or(machine.corrupted_id).or(Some(0))
        });
    }

    /// Returns whether a machine's data is still corrupted. A new incarnation clears this state, but only once the process
    /// that the corruption has stopped is gone.
    pub fn is_corrupted(&self, name: &str) -> bool {
        let Some(corrupted_id) = self.with_machine(name, |machine| machine.corrupted_id) else {
            return false;
        };
        match self.incarnation(name) {
            Some((current_id, status))
                if current_id != corrupted_id
                    && status != Standing::Resetting
                    && self.world.fatal_error(name).is_none() =>
            {
                self.world.trace(format_args!("{name} has become a new incarnation"));
                self.with_machine(name, |machine| {
                    *machine = MachineState { corrupted_id: None, ..*machine }
                });
                self.findings.clear_storage_errors(name);
                self.findings.record_fault("damaged_node_replaced");
                *self.replaced_at.borrow_mut() = Some(Instant::now());
                false
            }
            _ => true,
        }
    }

    /// Cuts all links between `isolated` and the other machines in `names`.
    pub fn isolate(&self, isolated: &str, names: &[String]) {
        self.world.trace(format_args!("{isolated} is partitioned from {names:?}"));
        for other in names.iter().filter(|other| *other != isolated) {
            self.world.network.cut(isolated, other);
            self.world.network.cut(other, isolated);
        }
    }

    pub fn mark_disk_errors(&self, name: &str) {
        self.with_machine(name, |machine| machine.has_disk_errors = true);
    }

    /// Chooses the disk of a machine that a fault hits.
    pub fn random_disk(&self, name: &str) -> MemDisk {
        let disks = self.world.disks(name);
        self.findings.meets_if(Condition::OneOfTwoDisks, disks.len() == 2);
        let index = self.world.random.pick(&[0, disks.len() - 1]);
        self.world.trace(format_args!(
            "the fault hits disk {} of {} on {name}",
            index + 1,
            disks.len()
        ));
        disks[index].clone()
    }

    pub fn fill_disk(&self, name: &str, free_bytes: u64) {
        limit_free_space(&self.random_disk(name), Some(free_bytes));
        self.with_machine(name, |machine| machine.is_full = true);
    }

    /// Returns whether a disk is filled, or its node has not yet noticed the free space.
    pub fn lacks_space(&self, name: &str) -> bool {
        self.with_machine(name, |machine| machine.is_full) || self.world.is_disk_full(name)
    }

    pub fn free_disks(&self, name: &str) {
        self.world
            .disks(name)
            .iter()
            .for_each(|disk| disk.set_capacity(self.settings(name).disk_bytes));
        self.with_machine(name, |machine| machine.is_full = false);
    }

    /// Cuts a machine's power or kills its node, and schedules a restart.
    pub fn take_down(&self, name: &str, is_power_cut: bool, restart_after: Duration) {
        self.check_access_rules(name);
        self.findings.meets_if(Condition::MemberJustKilled, self.world.is_running(name));
        let has_lost_log_disk =
            matches!(&self.world.disks(name)[..], [_, disk] if disk.is_deleted());
        if self.findings.exempts(LOST_IDENTITY, has_lost_log_disk) {
            self.wipe(name);
        }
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
        self.wipe(name);
        Box::pin(self.start(name)).await;
    }

    /// Stops a machine and empties its disks.
    pub fn wipe(&self, name: &str) {
        self.findings.meets(Condition::MemberWiped);
        self.world.crash(name);
        self.world.lose_disk(name);
        self.findings.record_fault("machine_replaced");
        *self.replaced_at.borrow_mut() = Some(Instant::now());
        self.with_machine(name, |machine| {
            *machine = MachineState {
                settings: machine.settings,
                is_given_up: machine.is_given_up,
                ..MachineState::default()
            }
        });
        self.free_disks(name);
    }

    /// Ends all faults: resumes nodes, frees full disks, stops disk errors and heals the network.
    pub fn repair_faults(&self) {
        for name in self.machines() {
            self.world.set_paused(&name, false);
            self.world.network.set_paused(&name, false);
            self.free_disks(&name);
            self.world.disks(&name).iter().for_each(MemDisk::clear_faults);
        }
        self.delays_tasks.set(false);
        self.backup.bucket.heal();
        self.world.network.heal();
        self.world.trace("all faults repaired");
    }
}
