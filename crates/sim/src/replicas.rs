//! Real nodes of an eventually consistent store under faults, from a seed to the verdict.
//!
//! Three to ten nodes take writes while links are cut, also one way, nodes crash and have wrong clocks. In some runs directories
//! are lost, cloned or put back in an older copy, and silent members are forgotten. Then all faults end: soon every node has the same, and no deletion is
//! left. The rules themselves run by the million over maps (`rules`); here it is the actors, the log and the disk that are tried.
//!
//! ```text
//! load      clients, and what each key may be at the end     courier   questions over the simulated network
//! mirror    a watcher, who has to come to what its node has
//! ```

pub mod courier;
mod load;
mod mirror;

use std::time::Duration;

use futures_util::future::join_all;
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep};

use conuredb::actors::messages::replica::{DataDigest, GetDigest};
use conuredb::actors::peer::handshake::Secret;
use conuredb::actors::replica::ReplicaOptions;
use conuredb::storage::disk::MemDisk;
use conuredb::storage::kv::replica::Replica;

use self::load::Load;
use crate::report::{Findings, SeedReport};
use crate::world::{Listener, World};

/// How long things go wrong.
const TROUBLE: Duration = Duration::from_secs(15);

/// After the last fault all have the same within this time.
const EQUAL_WITHIN: Duration = Duration::from_secs(5);

/// The same where directories were lost: two proofs, after which orphans are told anew, and a walk.
const MENDED_WITHIN: Duration = Duration::from_secs(30);

/// And no deletion is left within this one more.
const SETTLED_WITHIN: Duration = Duration::from_secs(60);

/// Silence after which members are forgotten: within a run, or not.
const IMPATIENT: Duration = Duration::from_secs(5);
const PATIENT: Duration = Duration::from_secs(3_600);

const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Runs a seed.
pub fn run(seed: u64, listener: Listener) -> SeedReport {
    let (mut report, trace) = World::run_before(listener, seed, |world| async move {
        let findings = Findings::default();
        Scenario::draw(&world, &findings).run().await;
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
    /// Whether directories are lost, cloned and put back.
    loses: bool,
    /// For how long members may be silent.
    patience: Duration,
}

fn options(name: &str, names: &[String], patience: Duration) -> ReplicaOptions {
    let address = |name: &String| format!("{name}:8080");
    ReplicaOptions {
        name: name.into(),
        address: address(&name.to_owned()),
        seeds: names.iter().filter(|other| *other != name).map(address).collect(),
        secret: Secret::new("simulated"),
        list_pause: (Duration::from_secs(5), Duration::from_secs(9)),
        proof_pause: Duration::from_secs(7),
        walk_pause: Duration::from_secs(2),
        patience,
        piece_bytes: 300,
        piece_pause: (Duration::ZERO, Duration::ZERO),
    }
}

impl<'a> Scenario<'a> {
    fn draw(world: &'a World, findings: &'a Findings) -> Scenario<'a> {
        // Each node speaks with each other, so the time of a run grows with the square of their number.
        let most = if world.random.below(16) == 0 { 10 } else { 5 };
        let count = 3 + world.random.below(most - 2);
        let names = (1..=count).map(|number| format!("n{number}")).collect();
        let loses = world.random.below(3) == 0;
        let forgets = loses && world.random.below(2) == 0;
        Scenario {
            world,
            findings,
            names,
            loses,
            patience: if forgets { IMPATIENT } else { PATIENT },
        }
    }

    async fn run(self) {
        let Scenario { world, findings, names, loses, patience } = &self;
        world.note(format_args!(
            "{} nodes, directories are lost: {loses}, patience: {patience:?}",
            names.len()
        ));
        join_all(names.iter().map(|name| self.start(name))).await;
        let load = Load::new(world, findings, names.clone(), *loses);
        let trouble = async {
            self.trouble(&load).await;
            load.stop();
        };
        let all = async {
            futures_util::future::join(trouble, load.run()).await;
            if self.come_to_rest().await {
                load.judge().await;
            }
        };
        tokio::select! {
            biased;
            () = all => {}
            () = mirror::follow(world, findings, names) => {}
        }
    }

    async fn start(&self, name: &str) {
        self.world.start_replica(name, options(name, &self.names, self.patience)).await;
    }

    async fn trouble(&self, load: &Load<'_>) {
        let world = self.world;
        let end = Instant::now() + TROUBLE;
        let mut copies: Vec<(String, MemDisk)> = Vec::new();
        while Instant::now() < end {
            sleep(Duration::from_millis(100 + world.random.below(900))).await;
            let pick = || self.names[world.random.below(self.names.len() as u64) as usize].clone();
            let (one, other) = (pick(), pick());
            let kinds = if self.loses { 13 } else { 9 };
            match world.random.below(kinds) {
                0 | 1 => {
                    self.findings.fault("crash");
                    world.crash(&one);
                }
                2 | 3 => self.restart_all().await,
                4 if one != other => {
                    self.findings.fault("cut");
                    world.network.cut(&one, &other);
                    if world.random.below(2) == 0 {
                        world.network.cut(&other, &one);
                    }
                }
                5 => {
                    self.findings.fault("partition");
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
                    self.findings.fault("clock");
                    if let Some(clock) = world.clock(&one) {
                        let most_ms = if world.random.below(4) == 0 { 3_600_000 } else { 2_000 };
                        clock.jump(world.random.below(2 * most_ms) as i64 - most_ms as i64);
                    }
                }
                9 => copies.extend(world.disk(&one).map(|disk| (one, disk.fork()))),
                10 if !copies.is_empty() => {
                    let (name, copy) =
                        copies.swap_remove(world.random.below(copies.len() as u64) as usize);
                    self.findings.fault("put back");
                    world.crash(&name);
                    load.note_lost(&name);
                    world.put_back(&name, copy);
                }
                11 => {
                    self.findings.fault("lost disk");
                    world.crash(&one);
                    load.note_lost(&one);
                    copies.retain(|(name, _)| *name != one);
                    world.lose_disk(&one);
                }
                12 if one != other => {
                    let Some(clone) = world.disk(&other).map(|disk| disk.fork()) else { continue };
                    self.findings.fault("cloned");
                    world.crash(&one);
                    load.note_lost(&one);
                    world.note(format_args!("the disk of {other} is cloned"));
                    world.put_back(&one, clone);
                }
                _ => {}
            }
        }
    }

    async fn restart_all(&self) {
        for name in self.names.iter().filter(|name| !self.world.runs(name)) {
            self.start(name).await;
        }
    }

    async fn come_to_rest(&self) -> bool {
        let world = self.world;
        world.network.heal();
        self.restart_all().await;
        world.note("rest");
        let limit = if self.loses { MENDED_WITHIN } else { EQUAL_WITHIN };
        if let Err(differ) =
            self.wait(limit, |all| all.windows(2).all(|two| two[0] == two[1])).await
        {
            self.findings.violation(world, format_args!("not equal within {limit:?}: {differ:?}"));
            return false;
        }
        let begun = Instant::now();
        while self.names.iter().any(|name| self.has_deletions(name)) {
            if begun.elapsed() > SETTLED_WITHIN {
                self.findings.violation(world, "deletions are not forgotten");
                return false;
            }
            sleep(LOOK_EVERY).await;
        }
        let returns: u64 = self.names.iter().map(|name| world.returns(name)).sum();
        if returns > 0 && !self.loses {
            self.findings.violation(world, "a member returned that was never away");
        }
        if self.names.iter().any(|name| world.differences(name) > 0) {
            self.findings.violation(world, "data differed under equal vectors, and were mended");
        }
        for reason in world.fatal() {
            self.findings.violation(world, reason);
        }
        true
    }

    /// Waits until the digests of all nodes are as wanted.
    async fn wait(
        &self,
        limit: Duration,
        is_good: impl Fn(&[Option<DataDigest>]) -> bool,
    ) -> Result<(), Vec<Option<DataDigest>>> {
        let begun = Instant::now();
        loop {
            let mut digests = Vec::new();
            for name in &self.names {
                digests.push(self.digest(name).await);
            }
            if digests.iter().all(Option::is_some) && is_good(&digests) {
                return Ok(());
            }
            if begun.elapsed() > limit {
                return Err(digests);
            }
            sleep(LOOK_EVERY).await;
        }
    }

    async fn digest(&self, name: &str) -> Option<DataDigest> {
        let replicas = self.world.gateway(name)?.replica?;
        let is_syncing = replicas.mode.is_syncing() || self.known(name)?.before.is_some();
        let digest = replicas.digest.send(GetDigest).await.ok()?.ok()?;
        (!is_syncing).then_some(digest)
    }

    fn known(&self, name: &str) -> Option<Replica> {
        self.world.state(name)?.replica().ok()?
    }

    fn has_deletions(&self, name: &str) -> bool {
        let (Some(state), Some(known)) = (self.world.state(name), self.known(name)) else {
            return true;
        };
        let limits =
            conuredb::storage::kv::replica::Limits { bytes: usize::MAX, looked_at: usize::MAX };
        let all = state.everything(&known, &None, &known.standing.vector, limits);
        all.is_ok_and(|found| found.records.iter().any(|carried| carried.is_deleted()))
    }
}

#[cfg(test)]
mod tests;
