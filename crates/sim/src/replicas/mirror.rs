//! A watcher that maintains a copy of its node's records from events alone.
//!
//! The previous record of each event must match the copy, and the copy must equal the node's state whenever both are at
//! the same revision. This detects a change without an event, whether it comes from a client, a merge or a full resync.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::time::{sleep, timeout};

use conure_node::actors::messages::{Batch, Watch};
use conure_storage::storage::kv::KvSnapshot;
use conuredb::types::{Key, KeyRange, Record};

use super::load;
use crate::client;
use crate::report::Findings;
use crate::world::World;

/// The interval of progress notifications, and of checks that the node is still running.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

type Records = BTreeMap<Key, Record>;

/// Watches randomly chosen nodes one after another, each for as long as it runs.
pub async fn follow(world: &World, findings: &Findings, names: &[String]) {
    loop {
        let node = &names[world.random.below(names.len() as u64) as usize];
        if let Err(message) = watch(world, findings, node).await {
            findings.violation(world, format_args!("watch at {node}: {message}"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn watch(world: &World, findings: &Findings, node: &str) -> Result<(), String> {
    let start_count = world.start_count(node);
    let state = || world.state(node).filter(|_| world.start_count(node) == start_count);
    let Some((mut copy, revision)) = state().map(|it| (records(&it), it.revision())) else {
        return Ok(());
    };
    let request = Watch {
        range: KeyRange::prefix(""),
        from: Some(revision + 1),
        previous: true,
        progress_every: Some(POLL_INTERVAL),
    };
    let Ok(mut watching) = client::watch(world, node, request).await else { return Ok(()) };
    loop {
        let received = timeout(POLL_INTERVAL, watching.feed.next()).await;
        let Some(state) = state() else { return Ok(()) };
        let Ok(received) = received else { continue };
        let batch = received
            .ok_or("the stream ended without an error")?
            .map_err(|error| error.to_string())?;
        apply_batch(&mut copy, &batch)?;
        findings.checked(batch.events.len() as u64);
        if batch.through == state.revision() && copy != records(&state) {
            return Err(format!(
                "the events produce {copy:?}, but the node has {:?}",
                records(&state)
            ));
        }
    }
}

fn apply_batch(copy: &mut Records, batch: &Batch) -> Result<(), String> {
    for event in &batch.events {
        let replaced = match event.record.clone() {
            Some(record) => copy.insert(event.key.clone(), record),
            None => copy.remove(&event.key),
        };
        if replaced != event.previous {
            return Err(format!(
                "the copy of {} was {replaced:?}, but the event's previous record is {:?}",
                event.key, event.previous
            ));
        }
    }
    Ok(())
}

fn records(state: &KvSnapshot) -> Records {
    let record =
        |key: Key| Some((key.clone(), state.get(&key).expect("in-memory storage failed")?));
    load::keys().filter_map(record).collect()
}
