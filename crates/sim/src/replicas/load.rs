//! Clients of an eventually consistent store: they write and read at any node, and remember what must not be lost.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use conuredb::actors::messages::replica::AwaitVersion;
use conuredb::actors::messages::{Consistency, Read, Write};
use conuredb::eventual::{Moment, Stamp};
use conuredb::types::{Condition, Key, Lifetime, Operation, Outcome};

use crate::report::Findings;
use crate::world::World;

const CLIENTS: u64 = 2;
const KEYS: u64 = 8;

/// A write that was acknowledged.
#[derive(Debug, Clone)]
struct Written {
    node: String,
    stamp: Stamp,
    /// Nothing of a deletion.
    value: Option<Bytes>,
    /// Perhaps nobody has it any more.
    is_unsure: bool,
}

pub struct Load<'a> {
    world: &'a World,
    findings: &'a Findings,
    names: Vec<String>,
    /// Whether nodes may return, and give versions another time.
    loses: bool,
    written: RefCell<BTreeMap<Key, Vec<Written>>>,
    /// All that was ever to be written.
    values: RefCell<BTreeMap<Bytes, Key>>,
    /// Keys of which a delete was not answered.
    deletes: RefCell<BTreeSet<Key>>,
    next: Cell<u64>,
    is_over: Cell<bool>,
}

/// All keys that clients write.
pub fn keys() -> impl Iterator<Item = Key> {
    (0..KEYS).map(key)
}

fn key(number: u64) -> Key {
    Key::new(Bytes::from(format!("key/{number}"))).expect("a short key")
}

impl<'a> Load<'a> {
    pub fn new(
        world: &'a World,
        findings: &'a Findings,
        names: Vec<String>,
        loses: bool,
    ) -> Load<'a> {
        let (written, values, deletes) =
            (RefCell::default(), RefCell::default(), RefCell::default());
        let (next, is_over) = (Cell::new(0), Cell::new(false));
        Load { world, findings, names, loses, written, values, deletes, next, is_over }
    }

    pub fn stop(&self) {
        self.is_over.set(true);
    }

    pub async fn run(&self) {
        join_all((0..CLIENTS).map(|_| self.client())).await;
    }

    async fn client(&self) {
        let random = &self.world.random;
        while !self.is_over.get() {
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

    async fn write(&self, node: String, key: Key, is_deleted: bool) {
        let Some(gateway) = self.world.gateway(&node) else { return };
        if gateway.replica.as_ref().is_none_or(|replicas| replicas.mode.is_syncing()) {
            return;
        }
        self.next.set(self.next.get() + 1);
        let (value, condition) =
            (Bytes::from(format!("{} by {node}", self.next.get())), Condition::None);
        let operation = match is_deleted {
            true => Operation::Delete { key: key.clone(), condition },
            false => {
                let (key, value, lifetime) = (key.clone(), value.clone(), Lifetime::Unbounded);
                self.values.borrow_mut().insert(value.clone(), key.clone());
                Operation::Put { key, value, condition, lifetime }
            }
        };
        let start = self.world.starts(&node);
        let limit = Duration::from_secs(2);
        let write =
            Write { operation, request_id: None, timeout: limit, forward: false, trace: None };
        let answered = timeout(2 * limit, gateway.write.send(write)).await;
        let is_there = self.world.starts(&node) == start && self.world.runs(&node);
        let Ok(Ok(Ok(Outcome::Stamped { stamp, .. }))) = answered.as_ref().map(|it| it.as_ref())
        else {
            if is_deleted {
                self.deletes.borrow_mut().insert(key);
            }
            return;
        };
        let stamp = *stamp;
        if !is_there {
            // The answer of a node that is gone reaches nobody.
            if is_deleted {
                self.deletes.borrow_mut().insert(key);
            }
            return;
        }
        self.findings.checked(1);
        self.world.note(format_args!(
            "{node} has {key} {stamp:?} {}",
            if is_deleted { "deleted" } else { "put" }
        ));
        let value = (!is_deleted).then_some(value);
        let written = Written { node: node.clone(), stamp, value, is_unsure: false };
        self.written.borrow_mut().entry(key.clone()).or_default().push(written);
        self.check_shown(&node, &key, &stamp);
        if self.world.random.below(4) == 0 {
            self.check_after(key, &stamp).await;
        }
    }

    /// Any node that was asked to wait for a version shows it, or what is greater.
    async fn check_after(&self, key: Key, written: &Stamp) {
        let node = &self.names[self.world.random.below(self.names.len() as u64) as usize];
        let Some(replicas) = self.world.gateway(node).and_then(|it| it.replica) else { return };
        let (start, limit) = (self.world.starts(node), Duration::from_millis(100));
        let wanted = AwaitVersion { key: key.clone(), version: written.name, timeout: limit };
        let has_arrived =
            matches!(timeout(2 * limit, replicas.wait.send(wanted)).await, Ok(Ok(Ok(()))));
        if has_arrived && self.world.starts(node) == start {
            self.findings.checked(1);
            self.check_shown(node, &key, written);
        }
    }

    /// A node shows a version that it said it has, or what is greater.
    fn check_shown(&self, node: &str, key: &Key, written: &Stamp) {
        let Some(state) = self.world.state(node) else { return };
        if self.loses {
            return;
        }
        let shown = state.stamp(key).expect("memory does not fail");
        if shown.is_some_and(|shown| written.beats(&shown)) {
            let what = format!("{node} shows {shown:?} of {key} after it had {written:?}");
            self.findings.violation(self.world, what);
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
                format_args!("{node} shows {value:?} of {key}, which nobody wrote there"),
            );
        }
        Some(value)
    }

    /// The disk of a node is gone, or is an older one: what no other node that runs has may be lost.
    pub fn note_lost(&self, node: &str) {
        let others = self.names.iter().filter(|other| *other != node);
        let known = others.filter_map(|other| self.world.state(other)?.replica().ok()?);
        let vectors: Vec<_> =
            known.filter(|it| it.before.is_none()).map(|it| it.standing.vector).collect();
        for written in self.written.borrow_mut().values_mut().flatten() {
            let dot = written.stamp.name;
            let is_held = written.node != node || vectors.iter().any(|vector| vector.covers(dot));
            written.is_unsure |= !is_held;
        }
    }

    /// Each key has, at every node, a version that may be the last.
    pub async fn judge(&self) {
        let all = self.written.borrow().clone();
        for (key, written) in &all {
            let node = &self.names[0];
            let shown = self.read(node, key).await;
            let Some(state) = self.world.state(node) else { return };
            let stamp = state.stamp(key).expect("memory does not fail");
            // A delete that was not answered may have been carried out.
            let is_doubtful = self.deletes.borrow().contains(key);
            for lost in written.iter().filter(|written| !written.is_unsure) {
                let is_later =
                    |by: &&Written| by.stamp.beats(&lost.stamp) && by.stamp.name != lost.stamp.name;
                let is_won = match (&shown, &stamp) {
                    (Some(value), _) if Some(value) == lost.value.as_ref() => true,
                    (Some(_), Some(stamp)) => stamp.beats(&lost.stamp),
                    _ => {
                        lost.value.is_none()
                            || written.iter().any(|by| by.value.is_none() && is_later(&by))
                            || is_doubtful
                    }
                };
                let is_forgotten =
                    shown.as_ref().is_some_and(|value| is_forgotten(written, value, lost));
                // A node that returned may have given a version another time.
                if !is_won && !is_forgotten && !self.loses {
                    self.findings.lost(
                        self.world,
                        format_args!("{key}: {lost:?}; there is {shown:?} {stamp:?}"),
                    );
                }
            }
            if shown.is_none() && self.loses {
                let has_deletion =
                    written.iter().any(|written| written.value.is_none() || written.is_unsure);
                if !has_deletion && !is_doubtful {
                    self.findings
                        .lost(self.world, format_args!("{key} is gone, and nobody deleted it"));
                }
            }
        }
    }
}

/// Whether a version was deleted, and that forgotten, before the one was written that there is, or one that this followed upon.
/// That one replaced nothing, so its time may be any.
fn is_forgotten(written: &[Written], shown: &Bytes, lost: &Written) -> bool {
    let is_deletion = |by: &Written| {
        by.value.is_none() && (by.stamp == lost.stamp || by.stamp.beats(&lost.stamp))
    };
    let mut at = written.iter().position(|by| by.value.as_ref() == Some(shown));
    while let Some(found) = at {
        let base = written[found].stamp.base;
        if base == Moment::default() {
            return written[..found].iter().any(is_deletion);
        }
        at = written[..found].iter().position(|by| by.stamp.time == base);
    }
    false
}
