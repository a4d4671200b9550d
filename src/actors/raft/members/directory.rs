//! The examination of a data directory, which the start, `check` and `recover` share. It opens the files that exist,
//! creates none, and leaves the conclusion to `decision`.

mod decision;

use std::io;
use std::sync::Arc;

use openraft::EntryPayload;

pub use self::decision::{Contents, Decision, Fault, Part, decide};
use super::recover::describe_gap;
use crate::actors::raft::format;
use crate::actors::raft::replay::{logged_entries, logged_memberships};
use crate::actors::raft::state_machine::{stored_members, stored_membership};
use crate::actors::raft::types::Vote;
use crate::storage::disk::{Disk, OverlayDisk};
use crate::storage::error::StorageError;
use crate::storage::identity::{self, Identity, IdentityError, Standing};
use crate::storage::inspect::survey::Finding;
use crate::storage::kv::{self, Kv, KvSnapshot};
use crate::storage::log::{Log, LogError, LogOptions, LogState, LogWriter, Recovery};
use crate::storage::reserve;
use crate::storage::store::StoreOptions;
use crate::types::{LogId, NodeId};

/// Returns what keeps a stopped node from resuming with its files as they are. Changes nothing.
///
/// # Errors
///
/// Fails if a file cannot be read.
pub fn find_fault(disk: Arc<dyn Disk>) -> io::Result<Option<Finding>> {
    let disk: Arc<dyn Disk> = Arc::new(OverlayDisk::new(disk)?);
    let identity = Identity::load(&disk).map_err(io::Error::other)?;
    let directory = Directory::examine(
        &disk,
        identity.as_ref(),
        &LogOptions::default(),
        &StoreOptions::default(),
    );
    let contents = directory.map_err(io::Error::other)?.contents;
    let (name, problem) = match decide(&contents, || false) {
        Decision::Replace(fault) | Decision::Refuse(fault) => describe(fault),
        Decision::Resume if contents.store == Part::Missing => {
            (kv::FILE, "the store is missing; the next start rebuilds it from the log".into())
        }
        Decision::Create | Decision::Resume => return Ok(None),
    };
    Ok(Some(Finding {
        file: disk.locate(name),
        offset: 0,
        page: None,
        tree: None,
        entry: None,
        problem,
    }))
}

/// An examined directory, with those of its files that are intact.
pub struct Directory {
    pub contents: Contents,
    pub log: Option<(Log, LogWriter, Recovery)>,
    pub kv: Option<Kv>,
    disk: Arc<dyn Disk>,
    /// The error of the first corrupt file.
    corruption: Option<DirectoryError>,
}

#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("{}", describe_gap(.applied, .purged))]
    Gap { applied: Option<LogId>, purged: LogId },
}

impl Directory {
    /// Opens the log and the store, which includes their crash recovery.
    pub fn examine(
        disk: &Arc<dyn Disk>,
        identity: Option<&Identity>,
        log_options: &LogOptions,
        store_options: &StoreOptions,
    ) -> Result<Directory, DirectoryError> {
        let names =
            disk.list().map_err(|source| IdentityError::Io { file: disk.locate(""), source })?;
        let exists = |file: &str| names.iter().any(|name| name == file);
        let standing = identity.map(|it| it.standing);
        let contents = Contents {
            standing,
            has_cluster: identity.is_some_and(|it| it.cluster_id.is_some()),
            has_run: exists(reserve::FILE) || Log::has_commit_file(&names),
            log: Part::Missing,
            store: Part::Missing,
        };
        let mut this =
            Directory { contents, log: None, kv: None, disk: disk.clone(), corruption: None };
        // The other files are leftovers then, in any condition.
        if matches!(standing, Some(Standing::Resetting | Standing::Restoring)) {
            return Ok(this);
        }
        if Log::exists(&names) {
            this.contents.log = this.open_log(log_options)?;
        }
        if exists(kv::FILE) {
            this.contents.store = this.open_store(store_options)?;
        }
        this.verify_unapplied_entries()?;
        if let Some(identity) = identity {
            this.check_owner(identity)
                .and_then(|()| this.check_end_of_log(identity))
                .map_err(|source| IdentityError::Io { file: disk.locate(""), source })?;
        }
        Ok(this)
    }

    /// Returns the error that reports a fault of this directory.
    pub fn error(&mut self, fault: Fault, remedy: &str) -> DirectoryError {
        let (name, problem) = describe(fault);
        let file = self.disk.locate(name);
        match (fault, self.corruption.take()) {
            (Fault::LogCorrupt | Fault::StoreCorrupt, Some(error)) => error,
            (Fault::HalfRestored, _) => IdentityError::HalfRestored { file }.into(),
            (Fault::Gap { applied, purged }, _) => DirectoryError::Gap { applied, purged },
            _ => {
                let message = format!("{problem}, so the data directory is damaged. {remedy}");
                IdentityError::Io {
                    file,
                    source: io::Error::new(io::ErrorKind::InvalidData, message),
                }
                .into()
            }
        }
    }

    fn open_log(&mut self, options: &LogOptions) -> Result<Part<LogState>, LogError> {
        match Log::open_lazily(self.disk.clone(), options.clone()) {
            Ok(opened) => Ok(Part::Intact(self.log.insert(opened).0.state())),
            Err(error) => self.reject_log(error),
        }
    }

    /// Verifies the entries that the store lacks. Older ones are kept for other members, and left to the scrub.
    fn verify_unapplied_entries(&mut self) -> Result<(), LogError> {
        let applied = self.kv.as_ref().and_then(|kv| kv.reader().snapshot().applied());
        if let Some((log, ..)) = &self.log
            && let Err(error) = log.verify_from(applied.map_or(0, |id| id.index + 1))
        {
            self.contents.log = self.reject_log(error)?;
        }
        Ok(())
    }

    /// Sets aside a corrupt log. Returns any other error.
    fn reject_log(&mut self, error: LogError) -> Result<Part<LogState>, LogError> {
        if !error.is_corrupt() {
            return Err(error);
        }
        (self.log, self.corruption) = (None, Some(error.into()));
        Ok(Part::Corrupt)
    }

    fn open_store(&mut self, options: &StoreOptions) -> Result<Part<Option<LogId>>, StorageError> {
        let opened = Kv::open(self.disk.clone(), options.clone()).and_then(|kv| {
            let state = kv.reader().snapshot();
            // The owner is checked against these records.
            state.membership().and(state.incarnation_count()).map(|_| (kv, state.applied()))
        });
        match opened {
            Ok((kv, applied)) => {
                self.kv = Some(kv);
                Ok(Part::Intact(applied))
            }
            Err(error) if error.is_corrupt() => {
                self.corruption.get_or_insert(error.into());
                Ok(Part::Corrupt)
            }
            // Where no node has run, such a file is that of another program.
            Err(StorageError::Foreign { .. }) if self.contents.has_run => Ok(Part::Corrupt),
            Err(error) => Err(error),
        }
    }

    /// Sets aside a log that the other files show to have lost its end. Releases before 0.7 did not record its extent.
    fn check_end_of_log(&mut self, identity: &Identity) -> io::Result<()> {
        let Some((log, ..)) = &self.log else { return Ok(()) };
        let (LogState { last, vote, .. }, state) =
            (log.state(), self.kv.as_ref().map(|kv| kv.reader().snapshot()));
        let applied = state.as_ref().and_then(KvSnapshot::applied);
        let mut committed = log.committed().into_iter().chain(applied);
        if !committed.any(|id| id.term > 0 && last.is_none_or(|last| last.index < id.index)) {
            return Ok(());
        }
        // Other voters can commit an entry before it is flushed here, but not before this node has saved their leader's term.
        let stored =
            state.map_or(Ok(None), |state| state.membership()).map_err(io::Error::other)?;
        let mut membership = stored_membership(stored)?.membership().clone();
        for entry in logged_entries(log, applied.map_or(0, |id| id.index + 1)..u64::MAX) {
            if let EntryPayload::Membership(logged) = entry?.payload {
                membership = logged;
            }
        }
        if vote.is_none() || membership.voter_ids().eq([identity.node_id]) {
            (self.log, self.contents.log) = (None, Part::Corrupt);
        }
        Ok(())
    }

    /// Sets aside a log or a store that does not belong to the identity.
    fn check_owner(&mut self, identity: &Identity) -> io::Result<()> {
        if let Some((log, writer, _)) = &self.log
            && (writer.is_foreign_to(identity.node_id) || has_other_founder(log, identity)?)
        {
            (self.log, self.contents.log) = (None, Part::Foreign);
        }
        if let Some(kv) = &self.kv
            && is_of_other_cluster(
                &kv.reader().snapshot(),
                identity,
                self.log.as_ref().map(|(log, ..)| log),
            )?
        {
            (self.kv, self.contents.store) = (None, Part::Foreign);
        }
        Ok(())
    }
}

/// Returns whether the node has founded its cluster, but the first entry of the log names another node.
fn has_other_founder(log: &Log, identity: &Identity) -> io::Result<bool> {
    let first = logged_memberships(log, 0..1).next().transpose()?;
    Ok(identity.standing == Standing::Founder
        && first.is_some_and(|members| members.iter().all(|it| it.node_id != identity.node_id)))
}

/// Returns whether a store knows neither this node nor any node that the log names. The store of another member is as good
/// as the node's own, because both are states of one log.
fn is_of_other_cluster(
    state: &KvSnapshot,
    identity: &Identity,
    log: Option<&Log>,
) -> io::Result<bool> {
    let members = stored_members(state)?;
    let knows = |node_id: NodeId| {
        let is_member = members.iter().any(|member| member.node_id == node_id);
        io::Result::Ok(is_member || state.was_removed(node_id).map_err(io::Error::other)?)
    };
    if members.is_empty() || knows(identity.node_id)? {
        return Ok(false);
    }
    // Only a node that has joined can have a checkpoint from before its own membership.
    let Some(log) = log.filter(|_| identity.standing != Standing::Founder) else { return Ok(true) };
    let vote = log.state().vote.map(|vote| format::decode::<Vote>(&vote)).transpose()?;
    let mut named = Vec::from_iter(vote.map(|vote| vote.leader_id.voted_for));
    for members in logged_memberships(log, 0..u64::MAX) {
        named.extend(members?.iter().map(|member| member.node_id));
    }
    for node_id in &named {
        if knows(*node_id)? {
            return Ok(false);
        }
    }
    Ok(!named.is_empty())
}

/// Returns the name of the faulty file, and its problem.
fn describe(fault: Fault) -> (&'static str, String) {
    const SEGMENTS: &str = "log-*.seg";
    let (name, problem) = match fault {
        Fault::IdentityMissing => {
            (identity::FILE, "the identity is missing, although other files of a node exist")
        }
        Fault::IdentityForeign => {
            (identity::FILE, "the identity belongs to another node than the other files")
        }
        Fault::HalfRestored => (identity::FILE, "a restore into this directory did not finish"),
        Fault::LogMissing => (SEGMENTS, "the log is missing"),
        Fault::LogCorrupt => (SEGMENTS, "the log is corrupt or has lost its end"),
        Fault::LogForeign => (SEGMENTS, "the log and the identity belong to different nodes"),
        Fault::StoreMissing => (kv::FILE, "the store is missing"),
        Fault::StoreCorrupt => (kv::FILE, "the store is corrupt"),
        Fault::StoreForeign => (kv::FILE, "the store does not list this node as a member"),
        Fault::Gap { applied, purged } => return (kv::FILE, describe_gap(&applied, &purged)),
    };
    (name, problem.into())
}
