//! Checks that revisions which clients remember from before a restore are not mistaken for new ones.
//!
//! The backup is taken under load, so the cluster advances beyond it. At the end of the run the backup is restored
//! twice, on separate machines. The writes made after the backup are then repeated in both restored stores, on the same
//! keys in the same order. The following must then hold:
//!
//! ```text
//! watches and historical reads   fail because their old revision is no longer retained
//! conditional writes             match only the exact record that the client knows
//! all writes                     get revisions greater than any issued before
//! ```

use std::sync::Arc;

use tokio::time::{Duration, sleep};

use super::client::{self, wait_for_voters};
use super::environment::options;
use super::operator::Operator;
use super::timeline::{RecordInfo, Timeline};
use super::values;
use super::world::World;
use conuredb::actors::messages::{Consistency, NotKept, RequestError, Watch};
use conuredb::actors::raft::members::bootstrap::membership_of_one;
use conuredb::env::Clock;
use conuredb::storage::backup::file::Backup;
use conuredb::storage::backup::restore::{NewNode, restore};
use conuredb::storage::disk::{Disk, MemDisk};
use conuredb::types::{
    ClusterId, Condition, Expiry, Key, KeyRange, Lifetime, Operation, Outcome, Record, Revision,
};

/// One in this many runs ends with restores.
const RESTORE_ONE_IN: u64 = 4;

/// The latest time of the backup, from the start of the load.
const MAX_BACKUP_DELAY_MS: u64 = 4_000;

/// The number of writes made after the backup that are repeated, and the number of latest writes whose revisions
/// clients remember.
const REPEATED_WRITES: usize = 30;
const REMEMBERED_WRITES: usize = 60;

/// The value written after a restore.
const VALUE: &[u8] = b"of another life";

/// Takes a backup of a running node at a random time, if this run is chosen for restores.
pub async fn take_backup(operator: &Operator) -> Option<Vec<u8>> {
    let world = &operator.world;
    if world.random.below(RESTORE_ONE_IN) != 0 {
        return None;
    }
    sleep(Duration::from_millis(world.random.below(MAX_BACKUP_DELAY_MS))).await;
    let state = operator.names().iter().find_map(|name| world.state(name))?;
    let revision = state.revision();
    let mut backup = Backup::new(state, ClusterId(1), 0)?;
    let mut bytes = Vec::new();
    // A corrupted disk yields no backup.
    while let Some(chunk) = backup.next_chunk().ok()? {
        bytes.extend_from_slice(&chunk);
    }
    world.trace(format_args!("backup taken at revision {revision}"));
    Some(bytes)
}

/// Restores a backup twice. `timeline` is the change history of the original cluster.
pub async fn restore_twice(operator: &Operator, backup: &[u8], timeline: &Timeline) {
    let world = &operator.world;
    operator.names().iter().for_each(|name| world.kill(name));
    let mut newest = timeline.revision();
    for machines in [["r1", "r2"], ["r3", "r4"]] {
        match restore_and_check(world, machines, backup, timeline, newest).await {
            Ok(revision) => newest = revision,
            Err(message) => {
                let message = format!("after a restore on {}: {message}", machines[0]);
                return operator.findings.violation(world, message);
            }
        }
    }
    operator.findings.record_fault("restored_from_backup");
}

/// Restores the backup as a new cluster on two machines, checks that cluster, and returns its last revision. `newest`
/// is the highest revision issued before this restore.
async fn restore_and_check(
    world: &World,
    machines: [&str; 2],
    backup: &[u8],
    timeline: &Timeline,
    newest: Revision,
) -> Result<Revision, String> {
    let [first, second] = machines;
    let backup_revision = restore_on_machine(world, first, backup)?;
    world.start(first, &[]).await;
    world.start(second, &[first]).await;
    wait_for_voters(world, &machines, 2).await;

    for position in [1, backup_revision, backup_revision + 1, timeline.revision(), newest] {
        check_trimmed(world, second, position).await?;
    }
    let lost = timeline.changes().iter().filter(|change| change.revision > backup_revision);
    for change in lost.take(REPEATED_WRITES) {
        match put(world, first, &change.key, Condition::None).await? {
            Outcome::Put { revision, .. } if revision > newest => {}
            outcome => {
                return Err(format!(
                    "revision {newest} was issued before the restore, but a new put returned {outcome:?}"
                ));
            }
        }
    }
    for change in timeline.changes().iter().rev().take(REMEMBERED_WRITES) {
        if let Some(known) = &change.record {
            check_conditional_put(world, second, &change.key, known).await?;
        }
    }
    let read = client::view(world, second, Consistency::Linearizable).await;
    read.map(|read| read.view.revision()).map_err(|error| error.to_string())
}

/// Restores the backup onto a new machine's disk, and returns the backup's revision.
fn restore_on_machine(world: &World, name: &str, backup: &[u8]) -> Result<Revision, String> {
    let disk = MemDisk::new();
    let clock = world.set_up(name, disk.clone());
    let node_id = world.random.next_u64();
    let node = NewNode {
        name: name.into(),
        node_id,
        cluster_id: ClusterId(world.random.next_u128()),
        membership: membership_of_one(node_id, name).map_err(|error| error.to_string())?,
        now_ms: clock.unix_ms(),
    };
    let disk: Arc<dyn Disk> = Arc::new(disk);
    let restored = restore(&disk, options(name, &[]).store, &node, backup);
    let restored = restored.map_err(|error| error.to_string())?;
    world.trace(format_args!("restored on {name} at revision {}", restored.revision));
    Ok(restored.about.revision)
}

/// Checks that a watch resuming after `position`, and a read at it, fail because the revision is trimmed.
async fn check_trimmed(world: &World, node: &str, position: Revision) -> Result<(), String> {
    let request = Watch {
        range: KeyRange::prefix(""),
        from: Some(position + 1),
        previous: false,
        progress_every: Some(Duration::from_secs(1)),
    };
    match client::watch(world, node, request).await {
        Err(RequestError::RevisionTrimmed { .. }) => {}
        Err(error) => {
            return Err(format!(
                "a watch resuming after revision {position} failed with an unexpected error: {error}"
            ));
        }
        Ok(_) => {
            return Err(format!(
                "a watch resumed after revision {position}, which predates the restore"
            ));
        }
    }
    let read = client::view(world, node, Consistency::Linearizable).await;
    match read.map_err(|error| error.to_string())?.view.at(position) {
        Err(NotKept::Trimmed { .. }) => Ok(()),
        Err(NotKept::Future { .. }) => Err(format!(
            "revision {position} predates the restore, but is reported as a future revision"
        )),
        Ok(_) => {
            Err(format!("a read succeeded at revision {position}, which predates the restore"))
        }
    }
}

/// Checks that a put conditional on a record from before the restore succeeds only if that exact record exists.
async fn check_conditional_put(
    world: &World,
    node: &str,
    key: &Key,
    known: &RecordInfo,
) -> Result<(), String> {
    let read = client::view(world, node, Consistency::Linearizable).await;
    let current = read.and_then(|read| read.view.get(key)).map_err(|error| error.to_string())?;
    let is_same = |record: &Record| {
        record.mod_revision == known.revision && values::parse(&record.value) == Some(known.value)
    };
    let outcome = put(world, node, key, Condition::ModRevision(known.revision)).await?;
    match (outcome, current.as_ref().filter(|record| is_same(record))) {
        (Outcome::Put { .. }, Some(_)) | (Outcome::ConditionFailed { .. }, None) => Ok(()),
        // The record may have expired in between.
        (Outcome::ConditionFailed { .. }, Some(record)) if record.end != Expiry::Never => Ok(()),
        (outcome, _) => {
            let revision = current.map(|record| record.mod_revision);
            let known = known.revision;
            Err(format!(
                "{key} was at revision {revision:?}, but a put conditional on revision {known} returned {outcome:?}"
            ))
        }
    }
}

async fn put(
    world: &World,
    node: &str,
    key: &Key,
    condition: Condition,
) -> Result<Outcome, String> {
    let (key, value, lifetime) = (key.clone(), VALUE.into(), Lifetime::Unbounded);
    let operation = Operation::Put { key, value, condition, lifetime };
    client::write(world, node, operation, None).await.map_err(|error| error.to_string())
}
