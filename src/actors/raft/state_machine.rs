//! openraft's state machine, implemented on the storage actor.
//!
//! An openraft snapshot is a checkpoint of the store: the state is already on disk, so the snapshot is just a pinned
//! root. openraft purges the log only up to the last snapshot, which guarantees that an entry is retained until a
//! checkpoint includes its effects.

use std::io;
use std::sync::Arc;

use actix::{Addr, MailboxError};
use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, TryStreamExt, stream};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, alias::SnapshotOf};

use super::format;
use super::log_store::LogStore;
use super::replication::transfer;
use super::survey::MAX_LAG;
use super::tracker::ProposalTracker;
use super::types::{
    Entry, Outcomes, RaftLogId, SnapshotMeta, StoredMembership, TypeConfig, expected_bytes, log_id,
    members, raft_log_id,
};
use crate::actors::fatal_cause::FatalCause;
use crate::actors::messages::Member;
use crate::actors::messages::entry::{AppliedEntry, Committed};
use crate::actors::messages::internal::{
    ApplyCommitted, GetReader, Install, LastSnapshot, TakeSnapshot,
};
use crate::actors::storage::{PrepareBacklog, StorageActor};
use crate::storage::kv::{self, KvSnapshot, Payload};
use crate::types::LogId;

/// The batch size in bytes at which no more entries are added to one storage commit.
const APPLY_BYTES: usize = 1 << 20;

/// The data of a snapshot.
pub enum SnapshotData {
    /// A pinned state of this node, to be sent.
    Pinned(Box<KvSnapshot>),
    /// A received state that awaits installation, identified by its transfer number.
    Received { transfer: u64 },
}

/// The state machine as openraft sees it.
pub struct StateMachine {
    storage: Addr<StorageActor>,
    /// The generation of the store that this state machine belongs to.
    generation: u64,
    tracker: Arc<ProposalTracker>,
    fatal_cause: FatalCause,
    /// The source of the entries, for which openraft passes only placeholders.
    log: LogStore,
}

fn actor_stopped(_: MailboxError) -> io::Error {
    io::Error::other("the storage actor has stopped")
}

fn io_error(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::other(error)
}

impl StateMachine {
    /// Creates a state machine that reports the entries that it applies or skips to `tracker`.
    pub(super) fn new(
        storage: Addr<StorageActor>,
        generation: u64,
        tracker: Arc<ProposalTracker>,
        fatal_cause: FatalCause,
        log: LogStore,
    ) -> StateMachine {
        StateMachine { storage, generation, tracker, fatal_cause, log }
    }

    async fn apply_in_batches(
        &self,
        entries: impl Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin,
    ) -> io::Result<()> {
        let mut entries = entries.fuse();
        // Wait for the first entry. Further entries join the same commit only if they are ready.
        while let Some(first) = entries.next().await {
            let mut batch = vec![first?];
            let mut len_bytes = expected_bytes(batch.iter().map(|(entry, _)| entry));
            while len_bytes < APPLY_BYTES
                && let Some(Some(next)) = entries.next().now_or_never()
            {
                let next = next?;
                let index = batch[0].0.log_id.index + batch.len() as u64;
                assert_eq!(next.0.log_id.index, index, "entries are applied without gaps");
                len_bytes += expected_bytes([&next.0]);
                batch.push(next);
            }
            let applied_end = batch[0].0.log_id.index + batch.len() as u64;
            self.apply_batch(batch).await?;
            let log_end = self.log.next_index();
            // A backlog consists of large entries, or of many.
            if len_bytes >= APPLY_BYTES || log_end > applied_end + MAX_LAG {
                let remaining = applied_end..log_end;
                self.storage.send(PrepareBacklog(remaining)).await.map_err(actor_stopped)?;
            }
        }
        Ok(())
    }

    /// Applies one batch and sends the outcomes to the waiting proposals.
    async fn apply_batch(&self, batch: Vec<EntryResponder<TypeConfig>>) -> Result<(), io::Error> {
        let mut entries = Vec::with_capacity(batch.len());
        let mut responders = Vec::with_capacity(batch.len());
        for (entry, responder) in batch {
            responders.push((log_id(&entry.log_id).term, responder));
            entries.push(committed(entry)?);
        }
        let message = ApplyCommitted { life: self.generation, entries };
        let applied = self.storage.send(message).await.map_err(actor_stopped)??;
        assert_eq!(applied.len(), responders.len(), "the store applies the whole batch");
        for ((term, responder), entry) in responders.into_iter().zip(applied) {
            self.tracker.note_term(term);
            match responder {
                // This node proposed the entry and never discarded it, so the proposer does not consult the tracker.
                Some(responder) => responder.send(Outcomes(entry.outcomes)),
                None => self.report_proposals(term, &entry),
            }
        }
        Ok(())
    }

    /// Reports the entry's proposal ids to the tracker. An id before a command gets that command's outcome, and an id
    /// at the end of the entry gets all outcomes.
    fn report_proposals(&self, term: u64, AppliedEntry { outcomes, proposals }: &AppliedEntry) {
        for (id, position) in proposals {
            self.tracker.note_applied(*id, term, || match outcomes.get(*position) {
                Some(outcome) => vec![outcome.clone()],
                None => outcomes.clone(),
            });
        }
    }
}

impl Drop for StateMachine {
    fn drop(&mut self) {
        self.tracker.abandon_through(u64::MAX);
    }
}

/// Converts an openraft entry for the storage actor.
pub(super) fn committed(entry: Entry) -> Result<Committed, io::Error> {
    let id = log_id(&entry.log_id);
    let payload = match entry.payload {
        EntryPayload::Normal(batch) => match batch.leadership() {
            Some(leadership) => Payload::Opening(leadership),
            None => return Ok(Committed::Commands { id, batch }),
        },
        EntryPayload::Blank => Payload::Blank,
        EntryPayload::Membership(membership) => {
            let members = membership.nodes().map(|(id, _)| *id).collect();
            let entry = format::encode(&membership).map_err(io_error)?;
            Payload::Membership { entry, members }
        }
    };
    Ok(Committed::Decoded(kv::Entry { id, payload }))
}

/// Decodes a stored membership into openraft's type.
pub(super) fn stored_membership(
    stored: Option<(LogId, Bytes)>,
) -> Result<StoredMembership, io::Error> {
    match stored {
        None => Ok(StoredMembership::default()),
        Some((id, bytes)) => {
            let membership = format::decode(&bytes)?;
            Ok(StoredMembership::new(Some(raft_log_id(id)), membership))
        }
    }
}

/// Returns the members recorded in `state`, or an empty list if it has no membership yet.
pub fn stored_members(state: &KvSnapshot) -> Result<Vec<Member>, io::Error> {
    Ok(members(&stored_membership(state.membership().map_err(io_error)?)?))
}

/// Returns the last applied log id and the membership of a pinned state.
fn state_of(snapshot: &KvSnapshot) -> Result<(Option<RaftLogId>, StoredMembership), io::Error> {
    let state = snapshot.applied_state().map_err(io_error)?;
    Ok((state.last.map(raft_log_id), stored_membership(state.membership)?))
}

fn snapshot_of(pinned: KvSnapshot) -> Result<SnapshotOf<TypeConfig, SnapshotData>, io::Error> {
    let (last_log_id, last_membership) = state_of(&pinned)?;
    Ok(openraft::Snapshot {
        meta: SnapshotMeta { last_log_id, last_membership },
        snapshot: SnapshotData::Pinned(Box::new(pinned)),
    })
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<RaftLogId>, StoredMembership), io::Error> {
        let reader = self.storage.send(GetReader).await.map_err(actor_stopped)?;
        state_of(&reader.snapshot()).inspect_err(|error| self.fatal_cause.note(error))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        if self.log.is_conformant {
            return self.apply_in_batches(entries).await;
        }
        let placeholders: Vec<_> = entries.try_collect().await?;
        let start = placeholders.first().map_or(0, |(first, _)| first.log_id.index);
        let stored = self
            .log
            .stream(start..start + placeholders.len() as u64)
            .map(Some)
            .chain(stream::repeat_with(|| None));
        let entries =
            stream::iter(placeholders).zip(stored).map(|((placeholder, responder), stored)| {
                let entry = stored.transpose()?.filter(|entry| entry.log_id == placeholder.log_id);
                let missing = || {
                    io::Error::other(format!(
                        "the log lacks the committed entry {}",
                        placeholder.log_id
                    ))
                };
                Ok((entry.ok_or_else(missing)?, responder))
            });
        self.apply_in_batches(entries.boxed()).await
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { storage: self.storage.clone(), fatal_cause: self.fatal_cause.clone() }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        data: SnapshotData,
    ) -> Result<(), io::Error> {
        // The snapshot may contain pending proposals, whose ids this node will never see. Proposals that start after
        // this call cannot be in it.
        self.tracker.abandon_through(meta.last_log_id.map_or(0, |id| log_id(&id).term));
        match data {
            // The receiver has already verified it against its metadata (`super::replication::transfer`).
            SnapshotData::Received { transfer } => self
                .storage
                .send(Install { life: self.generation, transfer })
                .await
                .map_err(actor_stopped)?,
            SnapshotData::Pinned(pinned) => transfer::copy(&self.storage, self.generation, *pinned)
                .await
                .inspect_err(|error| self.fatal_cause.note(error)),
        }
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, SnapshotData>>, io::Error> {
        self.storage
            .send(LastSnapshot)
            .await
            .map_err(actor_stopped)?
            .map(snapshot_of)
            .transpose()
            .inspect_err(|error| self.fatal_cause.note(error))
    }
}

/// Takes checkpoints on openraft's behalf.
pub struct SnapshotBuilder {
    storage: Addr<StorageActor>,
    fatal_cause: FatalCause,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, SnapshotData>, io::Error> {
        snapshot_of(self.storage.send(TakeSnapshot).await.map_err(actor_stopped)??)
            .inspect_err(|error| self.fatal_cause.note(error))
    }
}
