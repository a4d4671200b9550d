//! The end of some runs: any number of machines go back to disk snapshots or are wiped at once, or one is cloned.
//!
//! Nobody can know better before the first contact with a member that has the newer data. From then on, all nodes that serve give
//! the same answers, and none lacks a key silently. The operator then follows the remedies, and the cluster must become healthy.

mod aftermath;
mod clients;

use std::collections::BTreeSet;

use conuredb::types::NEWEST_LEVEL;
use tokio::time::{Duration, sleep};

use self::clients::Clients;
use crate::client::members;
use crate::environment::raft_addr;
use crate::features::{Choose, Feature};
use crate::operator::convergence::{CONVERGENCE_TIMEOUT, converge};
use crate::operator::{Operator, changes};
use crate::probe::Probe;
use crate::slow_links::adjust_deadline;
use crate::trial::FOREVER;

/// The features that this phase runs.
pub const FEATURES: [Feature; 3] = [Feature::Clone, Feature::Revert, Feature::Wipe];

/// The time within which a running peer with a working link calls a node, and that node has asked it back.
const CONTACT_TIME: Duration = Duration::from_secs(3);

/// The machine that gets a copy of a member's disk.
const COPY: &str = "copy";

pub async fn run(operator: &Operator) -> Result<(), String> {
    let accidents = Accidents { operator, clients: Clients::new(operator) };
    accidents.prepare().await?;
    if operator.features.has(Feature::Clone) && operator.names().len() > 1 {
        accidents.clone_member().await?;
    }
    if operator.features.has(Feature::Revert) {
        accidents.revert().await?;
    }
    if operator.features.has(Feature::Wipe) {
        accidents.wipe().await?;
    }
    Ok(())
}

struct Accidents<'a> {
    operator: &'a Operator,
    clients: Clients<'a>,
}

impl Accidents<'_> {
    /// Completes any upgrade, because the previous release cannot compare histories, and gives every node the first key.
    async fn prepare(&self) -> Result<(), String> {
        let operator = self.operator;
        changes::raise_quota(operator).await;
        for name in operator.names() {
            if operator.settings(&name).level < NEWEST_LEVEL {
                operator.change_settings(&name, |settings| settings.level = NEWEST_LEVEL);
                operator.take_down(&name, false, Duration::ZERO);
            }
        }
        converge(operator, CONVERGENCE_TIMEOUT, "its upgrade").await?;
        let is_raised = async || match operator.level() {
            NEWEST_LEVEL => self.clients.write_first_key().await,
            level => Err(format!("it is {level}")),
        };
        Probe::new(operator, 0).until("the newest level and a write", is_raised).await?;
        converge(operator, CONVERGENCE_TIMEOUT, "a write").await
    }

    /// Returns one, several or all machines, and the others.
    fn choose_victims(&self) -> (Vec<String>, Vec<String>) {
        let (mut others, random) = (self.operator.names(), &self.operator.world.random);
        let count = 1 + random.below(others.len() as u64);
        let take = |_| others.remove(random.below(others.len() as u64) as usize);
        (Vec::from_iter((0..count).map(take)), others)
    }

    async fn pause(&self, max_ms: u64) {
        sleep(Duration::from_millis(self.operator.world.random.below(max_ms))).await;
    }

    /// Lets clients use the members for up to this time.
    async fn load(&self, max_ms: u64) {
        self.clients.run_during(&self.operator.names(), self.pause(max_ms)).await;
    }

    async fn revert(&self) -> Result<(), String> {
        let (Operator { world, findings, .. }, operator) = (self.operator, self.operator);
        let (victims, others) = self.choose_victims();
        self.load(500).await;
        let (before, mut snapshots) = (self.clients.required(), Vec::new());
        for name in &victims {
            snapshots.push(world.snapshot_disks(name));
            self.load(world.random.pick(&[1, 300])).await;
        }
        self.load(1_500).await;
        if let Some(leader) = operator.leader().filter(|_| world.random.one_in(2)) {
            operator.take_down(&leader, false, Duration::from_millis(world.random.below(1_000)));
            operator.supervise_while(self.load(3_000)).await;
            operator.start_all().await;
            self.load(1_000).await;
        }
        if operator.actual_voters().len() >= 3 && world.random.one_in(4) {
            findings.record_coverage("member_replaced_before_revert");
            operator.expect_removals();
            operator.replace(&world.random.pick(&operator.names())).await;
            converge(operator, CONVERGENCE_TIMEOUT, "a replacement").await?;
            self.load(500).await;
        }

        let known = self.clients.keys_at(&others);
        let is_late = self.hide(&others, &victims).await;
        self.clients.require(if is_late { before } else { &before | &known });
        for (name, disks) in victims.iter().zip(snapshots) {
            operator.revert(name, disks);
        }
        findings.record_fault(match (victims.len(), others.len()) {
            (_, 0) => "reverted_all",
            (1, _) => "reverted_one",
            _ => "reverted_several",
        });
        let recovery = async {
            self.start_in_turn(&victims).await;
            self.pause(4_000).await;
            self.make_contact().await;
        };
        self.clients.run_during(&operator.names(), recovery).await;
        aftermath::check_and_repair(operator, &self.clients, &known).await
    }

    async fn wipe(&self) -> Result<(), String> {
        let (Operator { world, findings, .. }, operator) = (self.operator, self.operator);
        let (victims, others) = self.choose_victims();
        self.load(500).await;
        let known = self.clients.keys_at(&others);
        let is_late = self.hide(&others, &victims).await;
        let has_backup = victims.iter().all(|name| operator.settings(name).has_backup);
        if !others.is_empty() || !has_backup {
            self.clients.require(known.clone());
        }
        operator.update_initial_cluster();
        victims.iter().for_each(|name| operator.wipe(name));
        self.clients.wiped.replace(victims.clone());
        let founder = world.random.pick(&victims);
        let bootstraps = others.is_empty() || !world.random.one_in(3);
        operator.change_settings(&founder, |it| it.bootstraps = bootstraps && !it.is_learner);
        findings.record_fault(match (victims.len(), others.len()) {
            (_, 0) => "wiped_all",
            (1, _) => "wiped_one",
            _ => "wiped_several",
        });
        let recovery = async {
            self.start_in_turn(&victims).await;
            self.pause(5_000).await;
            self.make_contact().await;
        };
        // Until the contact, a second cluster may serve.
        self.clients.set_checking(!is_late);
        self.clients.run_during(&operator.names(), recovery).await;
        if is_late {
            self.clients.require(BTreeSet::new());
        }
        self.clients.set_checking(true);
        operator.change_settings(&founder, |settings| settings.bootstraps = false);
        if others.is_empty() {
            self.load(5_000).await;
            return Ok(());
        }
        aftermath::check_and_repair(operator, &self.clients, &known).await
    }

    /// Starts a copy of a running member's disk on another machine. The original then restarts, and must keep its place.
    async fn clone_member(&self) -> Result<(), String> {
        let (Operator { world, findings, .. }, operator) = (self.operator, self.operator);
        let original = world.random.pick(&operator.names());
        self.load(500).await;
        let disks = world.snapshot_disks(&original);
        self.load(world.random.pick(&[1, 1_000])).await;
        findings.record_fault("cloned");
        let contact = async {
            operator.start_copy(COPY, &original, disks).await?;
            sleep(adjust_deadline(world, CONTACT_TIME)).await;
            Ok::<_, String>(())
        };
        self.clients.run_during(&operator.names(), contact).await?;
        let reboot = async {
            operator.take_down(&original, world.random.one_in(2), FOREVER);
            self.pause(2_000).await;
            operator.expect_removals();
            operator.start(&original).await;
            converge(operator, CONVERGENCE_TIMEOUT, "the restart of a cloned member").await
        };
        let nodes = [operator.names(), vec![COPY.to_owned()]].concat();
        self.clients.run_during(&nodes, reboot).await?;
        world.crash(COPY);
        let listed = members(world, &original).await.unwrap_or_default();
        match listed.iter().find(|it| it.name == original && it.raft_addr != raft_addr(&original)) {
            Some(member) => Err(format!("a clone has taken the place of {member:?}")),
            None => Ok(()),
        }
    }

    /// In half of the runs, stops the machines that have the newer data, or cuts them off. Returns whether it did.
    async fn hide(&self, others: &[String], victims: &[String]) -> bool {
        let (operator, random) = (self.operator, &self.operator.world.random);
        let is_late = !others.is_empty() && random.one_in(2);
        if is_late {
            // A node knows no more after its restart than its saved commit index says.
            sleep(Duration::from_millis(50)).await;
        }
        for name in others.iter().filter(|_| is_late) {
            match random.one_in(2) {
                true => operator.take_down(name, false, FOREVER),
                false => operator.isolate(name, victims),
            }
        }
        is_late
    }

    async fn start_in_turn(&self, names: &[String]) {
        for name in names {
            self.operator.start(name).await;
            self.pause(self.operator.world.random.pick(&[1, 1_000])).await;
        }
    }

    async fn make_contact(&self) {
        let world = &self.operator.world;
        world.network.heal();
        self.operator.start_all().await;
        world.trace("all machines run and are connected");
        sleep(adjust_deadline(world, CONTACT_TIME)).await;
    }
}
