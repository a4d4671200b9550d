//! Checks that revisions which clients remember from before a restore are not mistaken for new ones.
//!
//! The backup is taken under load, so the cluster advances beyond it. After its restore, the writes made after the
//! backup are repeated, on the same keys in the same order. The following must then hold:
//!
//! ```text
//! watches and historical reads   fail because their old revision is no longer retained
//! conditional writes             match only the exact record that the client knows
//! all writes                     get revisions greater than any issued before
//! ```

use bytes::Bytes;
use tokio::time::{Duration, sleep};

use super::client;
use super::environment::options;
use super::operator::Operator;
use super::recovery::new_node;
use super::timeline::{RecordInfo, Timeline};
use super::values;
use super::world::World;
use conure_node::actors::messages::{Consistency, NotKept, RequestError, Watch};
use conure_storage::storage::backup::file::Backup;
use conure_storage::storage::backup::restore::{NO_PREDECESSORS, restore};
use conuredb::types::{
    Condition, Expiry, Key, KeyRange, Lifetime, Operation, Outcome, QuotaLimits, Record, Revision,
};

/// The latest time of the backup, from the start of the load.
const MAX_BACKUP_DELAY_MS: u64 = 4_000;

/// The number of writes made after the backup that are repeated, and the number of latest writes whose revisions
/// clients remember.
const REPEATED_WRITES: usize = 15;
const REMEMBERED_WRITES: usize = 20;

/// The value written after a restore.
const VALUE: &[u8] = b"of another life";

/// A backup of the whole store.
pub struct BackupFile {
    bytes: Vec<u8>,
    pub revision: Revision,
    quotas: Vec<(Bytes, QuotaLimits)>,
}

impl BackupFile {
    /// Takes a backup of a running node at a random time.
    pub async fn take(operator: &Operator) -> Option<BackupFile> {
        let world = &operator.world;
        sleep(Duration::from_millis(world.random.below(MAX_BACKUP_DELAY_MS))).await;
        let name = operator.names().into_iter().find(|name| world.is_running(name))?;
        let (state, cluster_id) = (world.state(&name)?, (world.gateway(&name)?.state)().cluster_id);
        let (revision, mut bytes) = (state.revision(), Vec::new());
        let quotas = state.quotas().ok()?;
        let mut backup = Backup::new(state, cluster_id, 0)?;
        // A corrupted disk yields no backup.
        while let Some(chunk) = backup.next_chunk().ok()? {
            bytes.extend_from_slice(&chunk);
        }
        world.trace(format_args!("backup taken at revision {revision}"));
        Some(BackupFile { bytes, revision, quotas })
    }

    /// Does what `conure-db restore` does on a machine with empty disks.
    pub fn restore_onto(&self, world: &World, name: &str) -> Result<(), String> {
        let disk = world.open_files(name).map_err(|error| error.to_string())?;
        let restored = restore(
            &disk,
            options(name, &[]).store,
            &new_node(world, name, name)?,
            &*self.bytes,
            NO_PREDECESSORS,
        );
        let revision = restored.map_err(|error| error.to_string())?.revision;
        world.trace(format_args!("restored on {name} at revision {revision}"));
        Ok(())
    }

    /// Checks that the restored cluster has the quotas of the backup, and removes them.
    pub async fn remove_quotas(&self, world: &World, node: &str) -> Result<(), String> {
        let read = client::view(world, node, Consistency::Linearizable).await;
        let quotas = read.and_then(|it| it.view.quotas()).map_err(|error| error.to_string())?;
        if quotas != self.quotas {
            return Err(format!("the quotas {:?} were restored as {quotas:?}", self.quotas));
        }
        for (prefix, _) in quotas {
            let removal = Operation::SetQuota { prefix, limits: None };
            client::write(world, node, removal, None).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

/// Checks a restored cluster through two of its nodes. `timeline` is the history of the original cluster, and `newest`
/// the highest revision issued before the restore.
pub async fn check_remembered_revisions(
    world: &World,
    [first, second]: [&str; 2],
    backup_revision: Revision,
    timeline: &Timeline,
    newest: Revision,
) -> Result<(), String> {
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
    Ok(())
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
