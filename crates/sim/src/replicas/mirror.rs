//! A watcher that keeps a copy of its node's records by events alone.
//!
//! Each event has to replace what the copy has, and the copy has to be the node's state whenever it has come as far. So a change
//! that is not told shows, whether a client made it, a merge, or a node that returns.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::time::{sleep, timeout};

use conuredb::actors::messages::{Batch, Watch};
use conuredb::storage::kv::KvSnapshot;
use conuredb::types::{Key, KeyRange, Record};

use super::load;
use crate::client;
use crate::report::Findings;
use crate::world::World;

/// How often it looks whether its node still runs, and the node says how far it has come.
const LOOK_EVERY: Duration = Duration::from_millis(500);

type Records = BTreeMap<Key, Record>;

/// Watches one of these nodes after the other, each for as long as it runs.
pub async fn follow(world: &World, findings: &Findings, names: &[String]) {
    loop {
        let node = &names[world.random.below(names.len() as u64) as usize];
        if let Err(what) = watch(world, findings, node).await {
            findings.violation(world, format_args!("a watch at {node}: {what}"));
        }
        sleep(LOOK_EVERY).await;
    }
}

async fn watch(world: &World, findings: &Findings, node: &str) -> Result<(), String> {
    let start = world.starts(node);
    let state = || world.state(node).filter(|_| world.starts(node) == start);
    let Some((mut copy, revision)) = state().map(|it| (records(&it), it.revision())) else {
        return Ok(());
    };
    let question = Watch {
        range: KeyRange::prefix(""),
        from: Some(revision + 1),
        previous: true,
        progress_every: Some(LOOK_EVERY),
    };
    let Ok(mut watching) = client::watch(world, node, question).await else { return Ok(()) };
    loop {
        let told = timeout(LOOK_EVERY, watching.feed.next()).await;
        let Some(state) = state() else { return Ok(()) };
        let Ok(told) = told else { continue };
        let batch = told.ok_or("it ended without a reason")?.map_err(|error| error.to_string())?;
        take(&mut copy, &batch)?;
        findings.checked(batch.events.len() as u64);
        if batch.through == state.revision() && copy != records(&state) {
            return Err(format!("events make {copy:?} of {:?}", records(&state)));
        }
    }
}

fn take(copy: &mut Records, batch: &Batch) -> Result<(), String> {
    for event in &batch.events {
        let replaced = match event.record.clone() {
            Some(record) => copy.insert(event.key.clone(), record),
            None => copy.remove(&event.key),
        };
        if replaced != event.previous {
            return Err(format!("{} had {replaced:?}, not {:?}", event.key, event.previous));
        }
    }
    Ok(())
}

fn records(state: &KvSnapshot) -> Records {
    let record = |key: Key| Some((key.clone(), state.get(&key).expect("memory does not fail")?));
    load::keys().filter_map(record).collect()
}
