//! The watchers of a round. Each must receive every change, from any available node, despite all faults.
//!
//! They use the Rust client, which resumes automatically. A revision changes one key, or each key of a transaction
//! once. The event streams are therefore complete if revisions never decrease, the versions of each key are
//! consecutive, every acknowledged write appears with exactly its keys, and all watchers received the same events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use conure_harness::{DEFAULT_TIMEOUT, POLL_INTERVAL};
use conure_simulation::recorder::Recorder;
use conuredb::client::{ClientOptions, Event, EventKind, Keys, Watch};
use conuredb::types::Revision;
use tokio::task::JoinSet;

use crate::Failure;
use crate::findings::Findings;
use crate::fleet::Fleet;
use crate::workload::Workload;

/// The time that a watcher keeps retrying while no node responds: longer than any fault.
const WATCH_TIMEOUT: Duration = Duration::from_mins(3);

/// The events that one watcher received.
#[derive(Default)]
struct Received {
    changes: Vec<KeyChange>,
    /// The error that ended the watch, if any.
    error: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyChange {
    revision: Revision,
    key: Bytes,
    kind: EventKind,
    /// The key's version after a put.
    version: u64,
}

impl From<Event> for KeyChange {
    fn from(Event { kind, item, .. }: Event) -> KeyChange {
        KeyChange { revision: item.mod_revision, key: item.key, kind, version: item.version }
    }
}

/// The watchers of a round, one per node.
pub struct Watchers {
    received: Vec<Arc<Mutex<Received>>>,
    /// Aborted on drop.
    _running: JoinSet<()>,
}

fn lock(received: &Mutex<Received>) -> MutexGuard<'_, Received> {
    received.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Watchers {
    /// Starts one watcher at each node. Must be called before the first write.
    pub async fn start(fleet: &Fleet, prefix: &str) -> Result<Watchers, Failure> {
        let leader = fleet.leader().await?;
        let status = fleet.status(leader).await.ok_or("the leader did not respond")?;
        let from = status.revision + 1;
        let (mut all, mut running) = (Vec::new(), JoinSet::new());
        for first in 0..fleet.count() {
            let mut servers: Vec<String> =
                fleet.endpoints.iter().map(|endpoint| endpoint.url.clone()).collect();
            servers.rotate_left(first);
            let options = ClientOptions {
                timeout: WATCH_TIMEOUT,
                patience: WATCH_TIMEOUT,
                ..ClientOptions::new(rand::random())
            };
            let keys = Keys::Prefix(Bytes::from(prefix.to_owned()));
            let watch = Watch { from: Some(from), ..Watch::new(keys) };
            let mut watcher = fleet.access.client(servers, options)?.watch(watch);
            let received = Arc::new(Mutex::new(Received::default()));
            all.push(received.clone());
            running.spawn(async move {
                while let Some(event) = watcher.next().await {
                    match event {
                        Ok(event) => lock(&received).changes.push(event.into()),
                        Err(error) => lock(&received).error = Some(error.to_string()),
                    }
                }
            });
        }
        Ok(Watchers { received: all, _running: running })
    }

    /// Checks the received events against the acknowledged writes. All writers must have stopped.
    pub async fn verify(&self, workload: &Workload, findings: &Findings) {
        let acknowledged = workload.history().acknowledged.clone();
        let Some((last, keys)) = acknowledged.last_key_value() else { return };
        let deadline = Instant::now() + DEFAULT_TIMEOUT;
        let is_behind = |received: &Mutex<Received>| {
            let received = lock(received);
            let newest = received.changes.iter().rev().skip_while(|change| change.revision > *last);
            let last_count = newest.take_while(|change| change.revision == *last).count();
            received.error.is_none() && last_count < keys.len()
        };
        while self.received.iter().any(|received| is_behind(received)) && Instant::now() < deadline
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let mut first: Option<Vec<KeyChange>> = None;
        for (number, received) in self.received.iter().enumerate() {
            let received = lock(received);
            let report =
                |message: &str| findings.violation(format_args!("watcher {number}: {message}"));
            if let Some(error) = &received.error {
                report(&format!("the watch failed: {error}"));
                continue;
            }
            let until = received.changes.partition_point(|change| change.revision <= *last);
            let changes = &received.changes[..until];
            findings.checked(changes.len() as u64);
            if let Err(message) = check_events(changes, &acknowledged) {
                report(&message);
            }
            match &first {
                None => first = Some(changes.to_vec()),
                Some(first) if first != changes => {
                    let mismatch = first.iter().zip(changes).find(|(one, other)| one != other);
                    report(&format!("its events differ from those of watcher 0: {mismatch:?}"));
                }
                Some(_) => {}
            }
        }
    }
}

/// Checks that the events are in order and without gaps, and contain every acknowledged write in full.
fn check_events(
    changes: &[KeyChange],
    acknowledged: &BTreeMap<Revision, BTreeSet<String>>,
) -> Result<(), String> {
    let mut versions: BTreeMap<&Bytes, u64> = BTreeMap::new();
    let mut revisions: BTreeMap<Revision, BTreeSet<&[u8]>> = BTreeMap::new();
    let mut last = 0;
    for change in changes {
        let is_new = revisions.entry(change.revision).or_default().insert(&change.key);
        if change.revision < last || !is_new {
            return Err(format!("{change:?} is repeated or out of order after revision {last}"));
        }
        last = change.revision;
        let version = versions.entry(&change.key).or_default();
        let is_consecutive = match change.kind {
            EventKind::Put => change.version == *version + 1,
            EventKind::Delete | EventKind::Expire => *version > 0,
        };
        if !is_consecutive {
            return Err(format!("{change:?} does not follow version {version}"));
        }
        *version = if change.kind == EventKind::Put { change.version } else { 0 };
    }
    for (revision, keys) in acknowledged {
        let received = revisions.get(revision);
        if received
            .is_none_or(|received| !received.iter().copied().eq(keys.iter().map(String::as_bytes)))
        {
            return Err(format!(
                "revision {revision} changed {keys:?}, but the watcher received {received:?}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(revision: Revision, key: &'static str, version: u64) -> KeyChange {
        KeyChange { revision, key: Bytes::from(key), kind: EventKind::Put, version }
    }

    fn delete(revision: Revision, key: &'static str) -> KeyChange {
        KeyChange { revision, key: Bytes::from(key), kind: EventKind::Delete, version: 0 }
    }

    #[test]
    fn gaps_duplicates_and_reordering_are_detected() {
        let complete = [
            put(1, "a", 1),
            put(2, "b", 1),
            delete(3, "a"),
            put(3, "b", 2),
            put(4, "a", 1),
            put(5, "b", 3),
        ];
        let mut acknowledged: BTreeMap<Revision, BTreeSet<String>> = BTreeMap::new();
        for change in &complete {
            let key = String::from_utf8(change.key.to_vec()).unwrap();
            acknowledged.entry(change.revision).or_default().insert(key);
        }
        assert_eq!(check_events(&complete, &acknowledged), Ok(()));
        for gap in 0..complete.len() {
            let mut received = complete.to_vec();
            received.remove(gap);
            assert!(check_events(&received, &acknowledged).is_err(), "without change {gap}");
        }
        for duplicate in 0..complete.len() {
            let mut received = complete.to_vec();
            received.insert(duplicate, complete[duplicate].clone());
            assert!(check_events(&received, &BTreeMap::new()).is_err(), "change {duplicate} twice");
        }
        for one in [0, 1, 3, 4] {
            let mut swapped = complete.to_vec();
            swapped.swap(one, one + 1);
            assert!(check_events(&swapped, &BTreeMap::new()).is_err(), "change {one} late");
        }
        let with_more = [&complete[..], &[put(5, "c", 1)]].concat();
        assert!(check_events(&with_more, &acknowledged).is_err(), "a key that no client wrote");
        assert!(
            check_events(&[put(1, "a", 2)], &BTreeMap::new()).is_err(),
            "the first version is missing"
        );
    }
}
