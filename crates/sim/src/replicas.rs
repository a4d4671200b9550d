//! Simulation of real nodes of the eventually consistent store (KVS) under faults.
//!
//! Three to ten nodes accept writes during partitions (also one-way), crashes and clock jumps. In some runs, data
//! directories are lost, cloned or restored from an older copy, and unresponsive members are evicted. After all faults
//! end, the nodes must converge and purge all tombstones. In other runs the nodes listen on every interface, share one
//! seed name and change their IP addresses, and a node of another store takes over a member's previous address.
//!
//! `rules` checks the replication rules in millions of runs on model nodes. This module tests the real actors, log and
//! disk.
//!
//! ```text
//! load       clients, and the values that each key may have at the end
//! leaves     the second phase, in which members leave and are discarded
//! absence    the third phase, in which a node returns after the tombstones are purged
//! failover   the last phase, in which clients fail over while nodes are wiped and removed
//! inspect    the state of a node, without a request
//! mirror     a watcher whose copy must match its node
//! transport  the transport between replicas, over the simulated network
//! addresses  IP addresses and DNS names
//! ```

mod absence;
pub mod addresses;
mod failover;
mod inspect;
mod leaves;
mod load;
mod mirror;
pub mod transport;

use std::cell::OnceCell;
use std::time::Duration;

use futures_util::future::join_all;
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep};

use conure_node::actors::messages::replica::JoinReplica;
use conure_node::actors::messages::replica::{DataDigest, GetDigest};
use conure_node::actors::peer::handshake::Secret;
use conure_node::actors::replica::ReplicaOptions;
use conure_storage::storage::disk::MemDisk;

use self::addresses::PORT;
use self::inspect::{has_tombstones, is_outdated, replica_state, store_id};
use self::load::Load;
use crate::exemptions::OUTDATED_WRITES;
use crate::features::Choose;
use crate::report::{Findings, SeedReport};
use crate::world::{TraceListener, World};

/// The duration of the fault phase.
const FAULT_DURATION: Duration = Duration::from_secs(15);

/// The deadline for convergence after the last fault.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The convergence deadline if directories were lost. It allows for two checksum comparisons, after which orphaned
/// versions (those that no member's version vector covers) are reissued, and for an anti-entropy scan.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(30);

/// The convergence deadline if nodes have moved: they must first detect that their listed addresses are stale.
const REDISCOVERY_TIMEOUT: Duration = Duration::from_secs(15);

/// The additional time within which all tombstones must be purged.
const TOMBSTONE_GC_TIMEOUT: Duration = Duration::from_mins(1);

/// Timeouts after which unresponsive members are evicted: one shorter than a run, one longer.
const SHORT_EVICTION_TIMEOUT: Duration = Duration::from_secs(5);
const LONG_EVICTION_TIMEOUT: Duration = Duration::from_hours(1);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The seed name that resolves to all members, in runs where their addresses change.
const SEED_NAME: &str = "peers:8080";

/// The machine of a node that belongs to another store.
const FOREIGN: &str = "foreign";

/// Runs a seed.
pub fn run(seed: u64, listener: TraceListener) -> SeedReport {
    let (mut report, trace) = World::run_with_listener(listener, seed, |world| async move {
        let findings = Findings::default();
        Scenario::generate(&world, &findings).run().await;
        findings.into_report(seed, world.now_ms())
    });
    let digest = Sha256::digest(trace.as_bytes());
    report.digest = digest.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    report
}

struct Scenario<'a> {
    world: &'a World,
    findings: &'a Findings,
    names: Vec<String>,
    /// Whether directories are lost, cloned and restored from older copies.
    loses_directories: bool,
    /// Whether IP addresses change and are reused.
    changes_addresses: bool,
    /// Whether all nodes listed each other before the first fault.
    was_membership_complete: OnceCell<bool>,
    /// The timeout after which an unresponsive member is evicted.
    eviction_timeout: Duration,
}

fn options(name: &str, names: &[String], eviction_timeout: Duration) -> ReplicaOptions {
    let address = |name: &String| format!("{name}:8080");
    ReplicaOptions {
        name: name.into(),
        address: address(&name.to_owned()),
        seeds: names.iter().filter(|other| *other != name).map(address).collect(),
        secret: Secret::new("simulated"),
        // These three are the intervals of member list gossip, checksum comparisons and anti-entropy scans.
        list_pause: (Duration::from_secs(5), Duration::from_secs(9)),
        proof_pause: Duration::from_secs(7),
        walk_pause: Duration::from_secs(2),
        patience: eviction_timeout,
        // The size of a chunk, and the throttling delays between chunks.
        piece_bytes: 300,
        piece_pause: (Duration::ZERO, Duration::ZERO),
    }
}

/// Returns the options of a node that listens on every interface.
fn wildcard_options(name: &str, seeds: &[&str], eviction_timeout: Duration) -> ReplicaOptions {
    let seeds = seeds.iter().map(ToString::to_string).collect();
    ReplicaOptions {
        address: format!("0.0.0.0:{PORT}"),
        seeds,
        ..options(name, &[], eviction_timeout)
    }
}

impl<'a> Scenario<'a> {
    fn generate(world: &'a World, findings: &'a Findings) -> Scenario<'a> {
        // Every node talks to every other, so the cost of a run is quadratic in their number.
        let max_nodes = if world.random.below(16) == 0 { 10 } else { 5 };
        let count = 3 + world.random.below(max_nodes - 2);
        let names = (1..=count).map(|number| format!("n{number}")).collect();
        let loses_directories = world.random.below(3) == 0;
        let evicts = loses_directories && world.random.below(2) == 0;
        Scenario {
            world,
            findings,
            names,
            loses_directories,
            was_membership_complete: OnceCell::new(),
            changes_addresses: world.random.below(3) == 0,
            eviction_timeout: if evicts { SHORT_EVICTION_TIMEOUT } else { LONG_EVICTION_TIMEOUT },
        }
    }

    async fn run(self) {
        let Scenario {
            world,
            findings,
            names,
            loses_directories,
            changes_addresses,
            eviction_timeout,
            ..
        } = &self;
        world.trace(format_args!(
            "{} nodes, directory loss: {loses_directories}, address changes: {changes_addresses}, eviction timeout: {eviction_timeout:?}",
            names.len()
        ));
        if *changes_addresses {
            for name in names {
                world.addresses.assign_new(name);
            }
            world.addresses.publish(SEED_NAME, names);
            // The foreign node has the same name as a member, as happens when two stores use the same configuration
            // files.
            world.start_replica(FOREIGN, wildcard_options(&names[0], &[], *eviction_timeout)).await;
        }
        join_all(names.iter().map(|name| self.start(name))).await;
        let load = Load::new(world, findings, names.clone(), *loses_directories);
        let faults = async {
            self.inject_faults(&load).await;
            load.stop();
        };
        let all = async {
            futures_util::future::join(faults, load.run()).await;
            let has_converged = self.converge().await;
            if has_converged {
                load.verify().await;
            }
            has_converged
        };
        let has_converged = tokio::select! {
            biased;
            has_converged = all => has_converged,
            () = mirror::follow(world, findings, names) => false,
        };
        if has_converged {
            leaves::run(&self).await;
            names.iter().map(String::as_str).chain([FOREIGN]).for_each(|name| world.crash(name));
            if world.random.one_in(3) {
                absence::run(world, findings).await;
            }
            failover::run(world, findings).await;
        }
    }

    async fn start(&self, name: &str) {
        let options = if self.changes_addresses {
            wildcard_options(name, &[SEED_NAME], self.eviction_timeout)
        } else {
            options(name, &self.names, self.eviction_timeout)
        };
        self.world.start_replica(name, options).await;
    }

    /// Changes the address of `one`, and crashes it in half of the cases. Its previous address is left unused, or goes
    /// to `other` or to the foreign node.
    fn move_node(&self, one: &str, other: &str) {
        let (world, addresses) = (self.world, &self.world.addresses);
        self.findings.record_fault("moved");
        if world.random.below(2) == 0 {
            world.crash(one);
        }
        let previous = addresses.ip(one).expect("every member has an address");
        world.trace(format_args!("{one} moves from {previous} to {}", addresses.assign_new(one)));
        let new_owner = match world.random.below(3) {
            0 => other,
            1 => FOREIGN,
            _ => return,
        };
        world.trace(format_args!("{new_owner} moves to {previous}"));
        addresses.assign(new_owner, previous);
    }

    /// Checks that all members have the same store ID, and that the foreign node has a different ID and lists no other
    /// member.
    async fn check_store_ids(&self) {
        let (world, deadline) = (self.world, Instant::now() + CONVERGENCE_TIMEOUT);
        let ids = loop {
            let ids: Vec<_> = self.names.iter().map(|name| store_id(world, name)).collect();
            if ids.iter().all(|id| id.is_some() && *id == ids[0]) {
                break ids;
            }
            if Instant::now() > deadline {
                self.findings.violation(world, format_args!("the store IDs differ: {ids:?}"));
                return;
            }
            sleep(POLL_INTERVAL).await;
        };
        let has_other_members =
            replica_state(self.world, FOREIGN).is_some_and(|it| it.members.present().count() > 1);
        if has_other_members || store_id(world, FOREIGN) == ids[0] {
            self.findings.violation(world, "another store was merged into this one");
        }
    }

    async fn inject_faults(&self, load: &Load<'_>) {
        let world = self.world;
        let end = Instant::now() + FAULT_DURATION;
        let mut copies: Vec<(String, MemDisk)> = Vec::new();
        while Instant::now() < end {
            sleep(Duration::from_millis(100 + world.random.below(900))).await;
            self.was_membership_complete
                .get_or_init(|| self.names.iter().all(|name| self.knows_all_members(name)));
            let pick = || self.names[world.random.below(self.names.len() as u64) as usize].clone();
            let (one, other) = (pick(), pick());
            if self.changes_addresses && world.random.below(4) == 0 {
                self.move_node(&one, &other);
            }
            let kinds = if self.loses_directories { 13 } else { 9 };
            match world.random.below(kinds) {
                0 | 1 => {
                    self.findings.record_fault("crash");
                    world.crash(&one);
                }
                2 | 3 => self.start_crashed_nodes().await,
                4 if one != other => {
                    self.findings.record_fault("cut");
                    world.network.cut(&one, &other);
                    if world.random.below(2) == 0 {
                        world.network.cut(&other, &one);
                    }
                }
                5 => {
                    self.findings.record_fault("partition");
                    let parts = 2 + world.random.below(2);
                    let part: Vec<u64> =
                        self.names.iter().map(|_| world.random.below(parts)).collect();
                    for (from, a) in self.names.iter().enumerate() {
                        for (to, b) in self.names.iter().enumerate() {
                            if part[from] != part[to] {
                                world.network.cut(a, b);
                            }
                        }
                    }
                }
                6 | 7 => world.network.heal(),
                8 => {
                    self.findings.record_fault("clock");
                    if let Some(clock) = world.clock(&one) {
                        let max_jump_ms =
                            if world.random.below(4) == 0 { 3_600_000 } else { 2_000 };
                        clock.jump(world.random.below(2 * max_jump_ms) as i64 - max_jump_ms as i64);
                    }
                }
                9 => copies.extend(world.disk(&one).map(|disk| (one, disk.fork()))),
                10 if !copies.is_empty() => {
                    let (name, copy) =
                        copies.swap_remove(world.random.below(copies.len() as u64) as usize);
                    self.findings.record_fault("put back");
                    world.crash(&name);
                    load.record_disk_loss(&name);
                    world.roll_back_disk(&name, copy);
                }
                11 => {
                    self.findings.record_fault("lost disk");
                    world.crash(&one);
                    load.record_disk_loss(&one);
                    copies.retain(|(name, _)| *name != one);
                    world.lose_disk(&one);
                }
                12 if one != other => {
                    let Some(clone) = world.disk(&other).map(|disk| disk.fork()) else { continue };
                    self.findings.record_fault("cloned");
                    world.crash(&one);
                    load.record_disk_loss(&one);
                    world.trace(format_args!("the disk of {other} is cloned"));
                    world.roll_back_disk(&one, clone);
                }
                _ => {}
            }
        }
    }

    async fn start_crashed_nodes(&self) {
        for name in self.names.iter().filter(|name| !self.world.is_running(name)) {
            self.start(name).await;
        }
    }

    async fn converge(&self) -> bool {
        let world = self.world;
        world.network.heal();
        self.start_crashed_nodes().await;
        world.trace("all faults repaired");
        let timeout = if self.loses_directories { REPAIR_TIMEOUT } else { CONVERGENCE_TIMEOUT };
        let timeout =
            if self.changes_addresses { timeout.max(REDISCOVERY_TIMEOUT) } else { timeout };
        if let Err(digests) =
            self.wait_for_digests(timeout, |all| all.windows(2).all(|two| two[0] == two[1])).await
        {
            self.findings.violation(
                world,
                format_args!("nodes did not converge within {timeout:?}: {digests:?}"),
            );
            return false;
        }
        let started_at = Instant::now();
        while self.names.iter().any(|name| has_tombstones(world, name)) {
            if started_at.elapsed() > TOMBSTONE_GC_TIMEOUT {
                self.findings.violation(world, "tombstones were not purged in time");
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.check_store_ids().await;
        let resyncs: u64 = self.names.iter().map(|name| world.full_resyncs(name)).sum();
        // A node that first contacts the others after they have purged tombstones does need a full resync.
        if resyncs > 0
            && !self.loses_directories
            && self.was_membership_complete.get() == Some(&true)
        {
            self.findings.violation(
                world,
                "a member did a full resync although it never lost its data or its membership",
            );
        }
        if self.names.iter().any(|name| world.divergences(name) > 0) {
            self.findings.violation(
                world,
                "data diverged despite equal version vectors, and had to be repaired",
            );
        }
        for reason in world.all_fatal_errors() {
            self.findings.violation(world, reason);
        }
        true
    }

    /// Waits until the digests of all nodes satisfy `predicate`.
    async fn wait_for_digests(
        &self,
        timeout: Duration,
        predicate: impl Fn(&[Option<DataDigest>]) -> bool,
    ) -> Result<(), Vec<Option<DataDigest>>> {
        let started_at = Instant::now();
        loop {
            let mut digests = Vec::new();
            for name in &self.names {
                self.join_if_outdated(name).await;
                digests.push(self.digest(name).await);
            }
            if digests.iter().all(Option::is_some) && predicate(&digests) {
                return Ok(());
            }
            if started_at.elapsed() > timeout {
                return Err(digests);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Does what an operator does who wants to keep the writes of a node that was evicted.
    async fn join_if_outdated(&self, name: &str) {
        let (world, other) = (self.world, self.world.random.pick(&self.names));
        if let Some(replicas) = world.gateway(&other).and_then(|it| it.replica)
            && replica_state(world, &other).is_some_and(|it| other != name && !it.is_apart)
            && self
                .findings
                .exempts(OUTDATED_WRITES, self.loses_directories && is_outdated(world, name))
        {
            let address = world.addresses.ip(name).map_or(name.to_owned(), |ip| ip.to_string());
            let request =
                JoinReplica { address: format!("{address}:{PORT}"), ..join_request(name) };
            world.trace(format_args!("join of {name}: {:?}", replicas.join.send(request).await));
        }
    }

    async fn digest(&self, name: &str) -> Option<DataDigest> {
        let replicas = self.world.gateway(name)?.replica?;
        // `before` is set during a full resync.
        let is_syncing =
            replicas.local.is_syncing() || replica_state(self.world, name)?.before.is_some();
        let digest = replicas.digest.send(GetDigest).await.ok()?.ok()?;
        (!is_syncing).then_some(digest)
    }

    fn knows_all_members(&self, name: &str) -> bool {
        replica_state(self.world, name)
            .is_some_and(|it| it.members.present().count() == self.names.len())
    }
}

#[cfg(test)]
mod tests;

/// Returns the request with which an operator merges the store of a node into that of the recipient.
fn join_request(name: &str) -> JoinReplica {
    JoinReplica { name: name.into(), address: format!("{name}:{PORT}"), merges_stores: true }
}
