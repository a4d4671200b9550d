//! Clients of the eventually consistent store. They write and read at any node, and record the writes that must not be
//! lost.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use conure_node::actors::messages::replica::AwaitVersion;
use conure_node::actors::messages::{Consistency, Read, Write};
use conure_storage::eventual::{HybridTimestamp, Stamp};
use conuredb::types::{Condition, Key, Lifetime, Operation, Outcome};

use crate::report::Findings;
use crate::world::World;

const CLIENTS: u64 = 2;
const KEYS: u64 = 8;

/// A write that was acknowledged.
#[derive(Debug, Clone)]
struct AcknowledgedWrite {
    node: String,
    stamp: Stamp,
    /// `None` for a delete.
    value: Option<Bytes>,
    /// Whether every copy of the write may have been lost.
    may_be_lost: bool,
}

pub struct Load<'a> {
    world: &'a World,
    findings: &'a Findings,
    names: Vec<String>,
    /// Whether directories are lost. Nodes may then do a full resync, which can change the timestamps of versions.
    loses_directories: bool,
    written: RefCell<BTreeMap<Key, Vec<AcknowledgedWrite>>>,
    /// Every value that a client tried to write, with its key.
    values: RefCell<BTreeMap<Bytes, Key>>,
    /// Keys with a delete that got no response.
    unacknowledged_deletes: RefCell<BTreeSet<Key>>,
    value_counter: Cell<u64>,
    is_stopped: Cell<bool>,
}

/// Returns all keys that clients write.
pub fn keys() -> impl Iterator<Item = Key> {
    (0..KEYS).map(key)
}

fn key(number: u64) -> Key {
    Key::new(Bytes::from(format!("key/{number}")))
        .expect("the workload's keys are short and not empty")
}

impl<'a> Load<'a> {
    pub fn new(
        world: &'a World,
        findings: &'a Findings,
        names: Vec<String>,
        loses_directories: bool,
    ) -> Load<'a> {
        let (written, values, unacknowledged_deletes) =
            (RefCell::default(), RefCell::default(), RefCell::default());
        let (value_counter, is_stopped) = (Cell::new(0), Cell::new(false));
        Load {
            world,
            findings,
            names,
            loses_directories,
            written,
            values,
            unacknowledged_deletes,
            value_counter,
            is_stopped,
        }
    }

    pub fn stop(&self) {
        self.is_stopped.set(true);
    }

    pub async fn run(&self) {
        join_all((0..CLIENTS).map(|_| self.client())).await;
    }

    async fn client(&self) {
        let random = &self.world.random;
        while !self.is_stopped.get() {
            sleep(Duration::from_millis(random.below(100))).await;
            let node = self.names[random.below(self.names.len() as u64) as usize].clone();
            let key = key(random.below(KEYS));
            match random.below(10) {
                0..5 => self.write(node, key, false).await,
                5..7 => self.write(node, key, true).await,
                _ => drop(self.read(&node, &key).await),
            }
        }
    }

    async fn write(&self, node: String, key: Key, is_delete: bool) {
        let Some(gateway) = self.world.gateway(&node) else { return };
        if gateway.replica.as_ref().is_none_or(|replicas| replicas.local.is_syncing()) {
            return;
        }
        self.value_counter.set(self.value_counter.get() + 1);
        // Every fourth value is long enough to be compressed.
        let width = if self.value_counter.get().is_multiple_of(4) { 200 } else { 0 };
        let (value, condition) = (
            Bytes::from(format!("{} by {node:width$}", self.value_counter.get())),
            Condition::None,
        );
        let operation = match is_delete {
            true => Operation::Delete { key: key.clone(), condition },
            false => {
                let (key, value, lifetime) = (key.clone(), value.clone(), Lifetime::Unbounded);
                self.values.borrow_mut().insert(value.clone(), key.clone());
                Operation::Put { key, value, condition, lifetime }
            }
        };
        let start_count = self.world.start_count(&node);
        let node_timeout = Duration::from_secs(2);
        let write = Write {
            operation,
            request_id: None,
            timeout: node_timeout,
            forward: false,
            trace: None,
        };
        let response = timeout(2 * node_timeout, gateway.write.send(write)).await;
        let is_still_running =
            self.world.start_count(&node) == start_count && self.world.is_running(&node);
        let Ok(Ok(Ok(Outcome::Stamped { stamp, .. }))) = response.as_ref().map(|it| it.as_ref())
        else {
            if is_delete {
                self.unacknowledged_deletes.borrow_mut().insert(key);
            }
            return;
        };
        let stamp = *stamp;
        if !is_still_running {
            // A response from a node that has died would not reach the client.
            if is_delete {
                self.unacknowledged_deletes.borrow_mut().insert(key);
            }
            return;
        }
        self.findings.checked(1);
        self.world.trace(format_args!(
            "{node} acknowledged {key} {stamp:?} {}",
            if is_delete { "deleted" } else { "put" }
        ));
        let value = (!is_delete).then_some(value);
        let written = AcknowledgedWrite { node: node.clone(), stamp, value, may_be_lost: false };
        self.written.borrow_mut().entry(key.clone()).or_default().push(written);
        self.check_visible(&node, &key, &stamp);
        if self.world.random.below(4) == 0 {
            self.check_await_version(key, &stamp).await;
        }
    }

    /// Checks that a random node, after waiting for a version, returns that version or a newer one.
    async fn check_await_version(&self, key: Key, written: &Stamp) {
        let node = &self.names[self.world.random.below(self.names.len() as u64) as usize];
        let Some(replicas) = self.world.gateway(node).and_then(|it| it.replica) else { return };
        let (start_count, node_timeout) =
            (self.world.start_count(node), Duration::from_millis(100));
        let request =
            AwaitVersion { key: key.clone(), version: written.name, timeout: node_timeout };
        let has_arrived =
            matches!(timeout(2 * node_timeout, replicas.wait.send(request)).await, Ok(Ok(Ok(()))));
        if has_arrived && self.world.start_count(node) == start_count {
            self.findings.checked(1);
            self.check_visible(node, &key, written);
        }
    }

    /// Checks that a node has the version `written`, or a newer one.
    fn check_visible(&self, node: &str, key: &Key, written: &Stamp) {
        let Some(state) = self.world.state(node) else { return };
        if self.loses_directories {
            return;
        }
        let current = state.stamp(key).expect("in-memory storage failed");
        if current.is_some_and(|current| written.beats(&current)) {
            let message =
                format!("{node} returned {current:?} for {key} after it had the newer {written:?}");
            self.findings.violation(self.world, message);
        }
    }

    async fn read(&self, node: &str, key: &Key) -> Option<Bytes> {
        let gateway = self.world.gateway(node)?;
        let consistency = Consistency::Stale { max_stale: None };
        let read = Read { consistency, timeout: Duration::from_secs(2), forward: false };
        let view =
            timeout(Duration::from_secs(4), gateway.read.send(read)).await.ok()?.ok()?.ok()?;
        let value = view.view.get(key).ok()??.value;
        self.findings.checked(1);
        let is_known = self.values.borrow().get(&value) == Some(key);
        if !is_known {
            self.findings.violation(
                self.world,
                format_args!(
                    "{node} returned {value:?} for {key}, which no client wrote to that key"
                ),
            );
        }
        Some(value)
    }

    /// Notes that a node's disk was lost or rolled back. The writes that it acknowledged may be lost unless another
    /// running node has them.
    pub fn record_disk_loss(&self, node: &str) {
        let others = self.names.iter().filter(|other| *other != node);
        let replicas = others.filter_map(|other| self.world.state(other)?.replica().ok()?);
        // Collect the version vectors of the nodes that are not in a full resync (`before` is set during one).
        let vectors: Vec<_> =
            replicas.filter(|it| it.before.is_none()).map(|it| it.standing.vector).collect();
        for written in self.written.borrow_mut().values_mut().flatten() {
            let dot = written.stamp.name;
            let has_copy = written.node != node || vectors.iter().any(|vector| vector.covers(dot));
            written.may_be_lost |= !has_copy;
        }
    }

    /// Checks that no acknowledged write was lost: the converged version of its key is that write, or supersedes it.
    pub async fn verify(&self) {
        let all = self.written.borrow().clone();
        for (key, written) in &all {
            let node = &self.names[0];
            let current = self.read(node, key).await;
            let Some(state) = self.world.state(node) else { return };
            let stamp = state.stamp(key).expect("in-memory storage failed");
            // A delete without a response may have been applied.
            let may_be_deleted = self.unacknowledged_deletes.borrow().contains(key);
            for write in written.iter().filter(|written| !written.may_be_lost) {
                let is_later = |other: &&AcknowledgedWrite| {
                    other.stamp.beats(&write.stamp) && other.stamp.name != write.stamp.name
                };
                let is_accounted_for = match (&current, &stamp) {
                    (Some(value), _) if Some(value) == write.value.as_ref() => true,
                    (Some(_), Some(stamp)) => stamp.beats(&write.stamp),
                    _ => {
                        write.value.is_none()
                            || written.iter().any(|other| other.value.is_none() && is_later(&other))
                            || may_be_deleted
                    }
                };
                let was_purged =
                    current.as_ref().is_some_and(|value| was_purged(written, value, write));
                // Skip this check if directories are lost: a full resync may have changed the timestamp of a version.
                if !is_accounted_for && !was_purged && !self.loses_directories {
                    self.findings.lost(
                        self.world,
                        format_args!(
                            "{key}: {write:?}; the converged version is {current:?} {stamp:?}"
                        ),
                    );
                }
            }
            if current.is_none() && self.loses_directories {
                let has_deletion =
                    written.iter().any(|written| written.value.is_none() || written.may_be_lost);
                if !has_deletion && !may_be_deleted {
                    self.findings.lost(
                        self.world,
                        format_args!("{key} is missing, but no client deleted it"),
                    );
                }
            }
        }
    }
}

/// Returns whether `write` was deleted, and its tombstone purged, before the current version or one of its ancestors
/// (the versions that it overwrote, transitively) was written. That later write found the key absent, so its timestamp
/// may be lower than that of `write`.
fn was_purged(written: &[AcknowledgedWrite], current: &Bytes, write: &AcknowledgedWrite) -> bool {
    let is_deletion = |other: &AcknowledgedWrite| {
        other.value.is_none() && (other.stamp == write.stamp || other.stamp.beats(&write.stamp))
    };
    let mut at = written.iter().position(|other| other.value.as_ref() == Some(current));
    while let Some(index) = at {
        let base = written[index].stamp.base;
        if base == HybridTimestamp::default() {
            return written[..index].iter().any(is_deletion);
        }
        at = written[..index].iter().position(|other| other.stamp.time == base);
    }
    false
}
