//! Disaster recovery from a single surviving node after the quorum is permanently lost.
//!
//! The recovered state is the node's checkpoint plus all later entries of its log. A single node cannot determine which
//! of the last entries were committed, so all are applied:
//!
//! * Every acknowledged write that this node received is included.
//! * A write that was never acknowledged may be included.
//! * Acknowledged writes that this node never received are missing, and their number is unknown.
//!
//! The directory is opened as at a normal start, which includes crash recovery. To leave it unmodified, open it through
//! an [`OverlayDisk`]. The entries are applied in memory. The state is then restored
//! like a backup ([`crate::storage::backup::restore`]), into another directory and as a new cluster. It records the
//! old cluster as its predecessor, so that the lost nodes stop if they ever return (`membership::succession`).

use std::io::{self, Read};
use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::directory::{Contents, Decision, Directory, DirectoryError, Part, decide};
use super::lineage::predecessors_after;
use crate::actors::messages::Member;
use crate::actors::raft::replay::decode_into;
use crate::actors::raft::state_machine::stored_membership;
use crate::actors::raft::types::members;
use crate::storage::backup::file::Backup;
use crate::storage::backup::restore::{NewNode, RestoreError, Restored, restore};
use crate::storage::disk::{Disk, OverlayDisk};
use crate::storage::error::StorageError;
use crate::storage::identity::{self, Identity, IdentityError, Standing};
use crate::storage::kv::{self, Kv, KvSnapshot};
use crate::storage::log::{Log, LogError, LogOptions};
use crate::storage::store::StoreOptions;
use crate::types::{ClusterId, Compression, LogId};

/// Bytes of entries that are read and applied at once.
const READ_BYTES: u64 = 4 << 20;

/// The advice for a survivor with damaged files.
pub const REMEDY: &str = "Keep this directory, and recover from another node or restore a backup. If there is neither, \
    `conure-db recover --salvage` uses what is intact";

/// The reason why a directory cannot be used for recovery.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("{directory} is not a node's data directory: the file {} is missing", identity::FILE)]
    NoNode { directory: String },
    #[error(
        "according to {file}, this node was {what}, so its data is not the cluster's current state; recover from another node"
    )]
    Outside { file: String, what: &'static str },
    #[error("{directory} holds no usable cluster data; there is nothing to recover")]
    Empty { directory: String },
    #[error(
        "{}. One of them is damaged or was replaced; recover from another node, or restore a backup",
        describe_gap(.applied, .purged)
    )]
    Gap { applied: Option<LogId>, purged: LogId },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("failed to decode a log entry or the membership: {0}")]
    Entry(io::Error),
}

impl From<DirectoryError> for RecoverError {
    fn from(error: DirectoryError) -> RecoverError {
        match error {
            DirectoryError::Identity(error) => error.into(),
            DirectoryError::Log(error) => error.into(),
            DirectoryError::Storage(error) => error.into(),
            DirectoryError::Gap { applied, purged } => RecoverError::Gap { applied, purged },
        }
    }
}

/// Returns the encoded predecessors with which a restored `state` replaces its cluster. A KVS node has no Raft peers, and
/// gets none. Neither does a state whose cluster is unknown.
///
/// # Errors
///
/// Fails if the state cannot be read.
pub fn encode_predecessors(
    state: &KvSnapshot,
    cluster_id: ClusterId,
) -> io::Result<Option<Vec<u8>>> {
    if !cluster_id.is_some() || state.replica().map_err(io::Error::other)?.is_some() {
        return Ok(None);
    }
    Ok(Some(serde_json::to_vec(&predecessors_after(state, cluster_id)?)?))
}

/// Describes a log that was purged beyond the last entry that the store has applied.
pub(crate) fn describe_gap(applied: &Option<LogId>, purged: &LogId) -> String {
    let store = match applied {
        Some(applied) => format!("ends at log index {}", applied.index),
        None => "has applied no entries".to_owned(),
    };
    format!(
        "gap between the store and the log: the store {store}, but the log starts after index {}",
        purged.index
    )
}

/// The state recovered from a surviving node.
pub struct Survivor {
    pub identity: Identity,
    /// The log id of its last checkpoint.
    pub checkpoint: Option<LogId>,
    /// The number of log entries replayed after the checkpoint.
    pub replayed: u64,
    /// Its last entry.
    pub last: LogId,
    /// The members of the lost cluster, as far as this node knows.
    pub members: Vec<Member>,
    state: KvSnapshot,
}

impl Survivor {
    /// Reads a data directory. No node may be running on it.
    /// `compression` applies to the values in its log.
    pub fn open(disk: &Arc<dyn Disk>, compression: Compression) -> Result<Survivor, RecoverError> {
        let identity = Identity::load(disk)?;
        let identity =
            identity.ok_or_else(|| RecoverError::NoNode { directory: disk.locate("") })?;
        let unusable = match identity.standing {
            // Corrupt files are rejected below. If they open, they may be the only copy left.
            Standing::Invited
            | Standing::Founder
            | Standing::Damaged
            | Standing::Removed
            | Standing::Diverged => None,
            Standing::Resetting => Some("being reset"),
            Standing::Restoring => Some("being restored from a backup"),
            Standing::LogRegressed => Some("rolled back to an older state"),
        };
        if let Some(what) = unusable {
            return Err(RecoverError::Outside { file: disk.locate(identity::FILE), what });
        }
        let mut directory = examine(disk, Some(&identity))?;
        if let Decision::Refuse(fault) = decide(&directory.contents, || false) {
            return Err(directory.error(fault, REMEDY).into());
        }
        Survivor::from_parts(disk, identity, directory, compression)
    }

    /// Like [`Survivor::open`], but uses whatever is intact in a damaged directory, and also returns a description of each loss.
    /// Without an identity, the cluster is unknown, and the node takes the name of the first member.
    pub fn salvage(
        disk: &Arc<dyn Disk>,
        compression: Compression,
    ) -> Result<(Survivor, Vec<&'static str>), RecoverError> {
        let refusal = match Survivor::open(disk, compression) {
            Err(error @ RecoverError::Outside { .. }) => return Err(error),
            Err(error) => error,
            Ok(survivor) => return Ok((survivor, Vec::new())),
        };
        let identity = match Identity::load(disk) {
            Err(IdentityError::Damaged { .. }) => None,
            identity => identity?,
        };
        let io = |source| IdentityError::Io { file: disk.locate(""), source };
        let disk: Arc<dyn Disk> = Arc::new(OverlayDisk::new(disk.clone()).map_err(io)?);
        let mut losses = Vec::new();
        let Contents { log, store, .. } = examine(&disk, identity.as_ref())?.contents;
        if log == Part::Corrupt {
            Log::accept_lost_tail(&*disk).map_err(io)?;
        }
        if matches!(store, Part::Corrupt | Part::Foreign) {
            disk.remove(kv::FILE).map_err(io)?;
        }
        let mut directory = examine(&disk, identity.as_ref())?;
        let checkpoint = directory.kv.as_ref().and_then(|kv| kv.reader().snapshot().applied());
        directory.log.take_if(|(log, ..)| log.state().gap_after(checkpoint).is_some());
        match (&directory.log, checkpoint) {
            (None, None) if identity.is_none() => return Err(refusal),
            (None, _) => losses.push("the log is unusable, so all writes and changes of users after the checkpoint are missing"),
            (Some(_), _) if log == Part::Corrupt => losses.push("the log has lost its end, with any writes and changes of users there"),
            (Some(_), _) => {}
        }
        let unknown = Identity {
            name: String::new(),
            node_id: 0,
            cluster_id: ClusterId::NONE,
            standing: Standing::Damaged,
            is_eventual: false,
        };
        let mut survivor = Survivor::from_parts(
            &disk,
            identity.clone().unwrap_or(unknown),
            directory,
            compression,
        )?;
        // Such a checkpoint would become an empty store without users.
        if survivor.state.is_unwritten() {
            return Err(RecoverError::Empty { directory: disk.locate("") });
        }
        if identity.is_none() {
            survivor.identity.name.extend(survivor.members.iter().map(|it| &*it.name).min());
            losses.push("the identity is lost, so old members that return will not stop, and the backup needs a new location");
        }
        Ok((survivor, losses))
    }

    fn from_parts(
        disk: &Arc<dyn Disk>,
        identity: Identity,
        directory: Directory,
        compression: Compression,
    ) -> Result<Survivor, RecoverError> {
        let mut kv =
            directory.kv.map_or_else(|| Kv::open(disk.clone(), StoreOptions::default()), Ok)?;
        kv.set_replay_compression(compression);
        let checkpoint = kv.reader().snapshot().applied();
        let replayed = directory.log.map_or(Ok(0), |(log, ..)| replay(&log, &mut kv))?;
        let state = kv.reader().snapshot();
        let last =
            state.applied().ok_or_else(|| RecoverError::Empty { directory: disk.locate("") })?;
        let membership = stored_membership(state.applied_state()?.membership);
        let members = members(&membership.map_err(RecoverError::Entry)?);
        Ok(Survivor { identity, checkpoint, replayed, last, members, state })
    }

    /// Returns whether this node is itself the result of a recovery.
    pub fn has_founded_a_successor(&self) -> Result<bool, StorageError> {
        Ok(self.identity.standing == Standing::Founder && self.state.predecessors()?.is_some())
    }

    /// Creates `node` in an empty directory, as the only member of the lost cluster's successor.
    ///
    /// # Errors
    ///
    /// Fails like [`crate::storage::backup::restore::restore`].
    pub fn recover(self, disk: &Arc<dyn Disk>, node: &NewNode) -> Result<Restored, RestoreError> {
        restore(
            disk,
            StoreOptions::default(),
            node,
            self.into_backup(node.now_ms),
            &encode_predecessors,
        )
    }

    /// Returns the recovered state as the bytes of a backup.
    ///
    /// # Panics
    /// Never: `open` rejects an empty state.
    pub fn into_backup(self, now_ms: u64) -> impl Read {
        let backup = Backup::new(self.state, self.identity.cluster_id, now_ms);
        BackupReader {
            backup: backup.expect("`Survivor::open` rejects a state that has applied no entry"),
            unread: Bytes::new(),
        }
    }
}

fn examine(disk: &Arc<dyn Disk>, identity: Option<&Identity>) -> Result<Directory, DirectoryError> {
    Directory::examine(disk, identity, &LogOptions::default(), &StoreOptions::default())
}

/// Applies the log entries that the store does not have yet. Returns their number.
fn replay(log: &Log, kv: &mut Kv) -> Result<u64, RecoverError> {
    let mut next = kv.reader().snapshot().applied().map_or(0, |applied| applied.index + 1);
    let end = log.state().last.map_or(0, |last| last.index + 1);
    let first = next;
    while next < end {
        let entries = log.read(next..end, READ_BYTES)?;
        next += entries.len() as u64;
        let mut decoded = Vec::with_capacity(entries.len());
        for entry in &entries {
            decode_into(entry, &mut decoded).map_err(RecoverError::Entry)?;
        }
        kv.apply(decoded)?;
    }
    Ok(end.saturating_sub(first))
}

/// A `Read` adapter that generates a backup on demand.
struct BackupReader {
    backup: Backup,
    unread: Bytes,
}

impl Read for BackupReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() {
            self.unread = self.backup.next_chunk().map_err(io::Error::other)?.unwrap_or_default();
        }
        let len = buffer.len().min(self.unread.len());
        self.unread.copy_to_slice(&mut buffer[..len]);
        Ok(len)
    }
}
