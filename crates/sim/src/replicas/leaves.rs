//! The last phase of a run: members leave, several at once and during faults, and their disks are discarded.
//!
//! Every write has a key of its own, so that no later write can hide its loss.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bytes::Bytes;
use conure_node::actors::messages::replica::Leave;
use conuredb::types::{Condition, Lifetime, Operation};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{POLL_INTERVAL, REPAIR_TIMEOUT, Scenario, replica_state};
use crate::client::{self, key_of};

const LEAVE_TIMEOUT: Duration = Duration::from_mins(1);

/// The time for which clients write and faults change. A leave that still waits then meets the last faults.
const LOAD_DURATION: Duration = Duration::from_secs(4);

struct Phase<'a> {
    scenario: &'a Scenario<'a>,
    /// The nodes that have not been discarded.
    remaining: RefCell<Vec<String>>,
    acknowledged: RefCell<Vec<String>>,
    writes: Cell<u64>,
}

pub(super) async fn run(scenario: &Scenario<'_>) {
    let remaining = RefCell::new(scenario.names.clone());
    let phase =
        Phase { scenario, remaining, acknowledged: RefCell::default(), writes: Cell::new(0) };
    let count = 1 + phase.below(scenario.names.len() as u64) as usize;
    let leaves = join_all(scenario.names[..count].iter().map(|name| phase.leave(name)));
    let clients = join_all(scenario.names.iter().map(|name| phase.write_to(name)));
    let load = async { tokio::join!(biased; clients, phase.cut_links()) };
    let _ = tokio::join!(biased; leaves, timeout(LOAD_DURATION, load));
    phase.verify().await;
}

impl Phase<'_> {
    fn below(&self, bound: u64) -> u64 {
        self.scenario.world.random.below(bound)
    }

    fn any_node(&self) -> &str {
        &self.scenario.names[self.below(self.scenario.names.len() as u64) as usize]
    }

    fn has_left(&self, name: &str) -> bool {
        replica_state(self.scenario.world, name).is_none_or(|replica| replica.is_apart)
    }

    /// Writes to a node for as long as it is a member. Later writes would belong to another store.
    async fn write_to(&self, name: &str) {
        while !self.has_left(name) {
            let key = format!("unique/{}", self.writes.replace(self.writes.get() + 1));
            let (condition, lifetime) = (Condition::None, Lifetime::Unbounded);
            let put =
                Operation::Put { key: key_of(&key), value: Bytes::new(), condition, lifetime };
            if client::write(self.scenario.world, name, put, None).await.is_ok() {
                self.acknowledged.borrow_mut().push(key);
            }
            sleep(Duration::from_millis(1 + self.below(150))).await;
        }
    }

    async fn cut_links(&self) {
        let (names, network) = (&self.scenario.names, &self.scenario.world.network);
        loop {
            network.heal();
            let (side, other_side) = names.split_at(self.below(names.len() as u64) as usize);
            let is_one_way = self.below(4) == 0;
            for (one, other) in
                side.iter().flat_map(|one| other_side.iter().map(move |it| (one, it)))
            {
                network.cut(one, other);
                if !is_one_way {
                    network.cut(other, one);
                }
            }
            sleep(Duration::from_millis(200 + self.below(3_000))).await;
        }
    }

    async fn leave(&self, name: &str) {
        let Scenario { world, findings, .. } = self.scenario;
        // Few possible delays make simultaneous leaves common.
        sleep(Duration::from_millis(500 * (1 + self.below(3)))).await;
        let via = if self.below(2) == 0 { name } else { self.any_node() };
        let Some(replicas) = world.gateway(via).and_then(|it| it.replica) else { return };
        let result =
            timeout(LEAVE_TIMEOUT, replicas.leave.send(Leave { name: Some(name.into()) })).await;
        world.trace(format_args!("leave of {name} through {via}: {result:?}"));
        if matches!(result, Ok(Ok(Ok(())))) {
            findings.record_fault("left");
            world.crash(name);
            world.lose_disk(name);
            self.remaining.borrow_mut().retain(|it| it != name);
        } else {
            findings.record_fault("leave refused");
        }
    }

    /// Checks that all remaining members get every acknowledged write.
    async fn verify(&self) {
        let Scenario { world, findings, .. } = self.scenario;
        world.network.heal();
        let deadline = Instant::now() + REPAIR_TIMEOUT;
        while let Some(key) = self.find_missing_key() {
            if Instant::now() > deadline {
                return findings.lost(world, format_args!("{key} is missing after a leave"));
            }
            for name in &self.scenario.names {
                self.scenario.join_if_outdated(name).await;
            }
            sleep(POLL_INTERVAL).await;
        }
        findings.checked(self.acknowledged.borrow().len() as u64);
    }

    fn find_missing_key(&self) -> Option<String> {
        let remaining = self.remaining.borrow();
        // A node may have left although the response to its leave was lost.
        let members = remaining.iter().filter(|name| !self.has_left(name));
        let states = Vec::from_iter(members.filter_map(|name| self.scenario.world.state(name)));
        let is_missing = |key: &&String| {
            states.is_empty()
                || states.iter().any(|state| !matches!(state.get(&key_of(key)), Ok(Some(_))))
        };
        self.acknowledged.borrow().iter().find(is_missing).cloned()
    }
}
