//! Internal messages between the actors of one node: log, storage and membership.
//!
//! The HTTP layer does not see these. Their handlers wait only for the disk, and the storage actor also for its
//! checkpoint writer. None waits for an actor above it, so sends cannot form a cycle.

use std::io;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::entry::{AppliedEntry, Committed};
use crate::storage::backup::Import;
use crate::storage::kv::{AppliedState, Entry, KvReader, KvSnapshot};
use crate::storage::log::Log;
use crate::types::Outcome;

/// A callback that runs once, when the staged log writes are durable or have definitely failed.
pub type Persisted = Box<dyn FnOnce(Result<(), io::Error>) + Send>;

/// To the log actor: make all staged writes durable, then call `done`. Many of these requests share one fsync.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Persist {
    pub done: Persisted,
}

/// To the log actor: like [`Persist`], for entries that only advance the lease clock.
#[derive(Message)]
#[rtype(result = "()")]
pub struct PersistTicks(pub Persist);

/// To the log actor: write the commit index soon, without an fsync.
#[derive(Message)]
#[rtype(result = "()")]
pub struct SaveCommitted;

/// To the log actor: test that the disk stores data now. Returns the usual duration of an fsync.
#[derive(Message)]
#[rtype(result = "Result<Duration, io::Error>")]
pub struct ProbeDisk {
    /// Held until the probe ends, so that probes do not accumulate in the mailbox while the disk stalls.
    pub _turn: OwnedMutexGuard<()>,
    /// The wait for the actor counts too, as it does for a vote.
    pub sent_at: tokio::time::Instant,
}

/// To the log actor: discard the log and create an empty one, for a new incarnation of the node.
#[derive(Message)]
#[rtype(result = "Result<Log, io::Error>")]
pub struct WipeLog;

/// To the log or storage actor: handle no message until then. A simulated disk cannot block, so this stands in for one that
/// hangs.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Suspend(pub Instant);

/// To the storage actor: apply committed entries in order, normally in one commit. Refused if `life` is not the store's
/// current generation, because an abandoned Raft instance may still have work in flight.
#[derive(Message)]
#[rtype(result = "Result<Vec<Outcome>, io::Error>")]
pub struct Apply {
    /// The generation of the store that the sender belongs to.
    pub life: u64,
    pub entries: Vec<Entry>,
}

/// Like `Apply`, for entries that are still encoded. The response has the outcomes and the proposal ids of each entry.
#[derive(Message)]
#[rtype(result = "Result<Vec<AppliedEntry>, io::Error>")]
pub struct ApplyCommitted {
    /// The generation of the store that the sender belongs to.
    pub life: u64,
    pub entries: Vec<Committed>,
}

/// To the storage actor: start the disk reads that applying this entry will need. It may never be committed.
#[derive(Message)]
#[rtype(result = "()")]
pub struct ReadAhead(pub Committed);

/// To the storage actor: checkpoint the current state and return it, pinned.
#[derive(Message)]
#[rtype(result = "Result<KvSnapshot, io::Error>")]
pub struct TakeSnapshot;

/// To the storage actor: return the pinned state of the last checkpoint, or `None` before the first.
#[derive(Message)]
#[rtype(result = "Option<KvSnapshot>")]
pub struct LastSnapshot;

/// To the storage actor: start receiving a snapshot, abandoning any transfer in progress. Returns the transfer number.
#[derive(Message)]
#[rtype(result = "Result<u64, io::Error>")]
pub struct BeginReceive;

/// To the storage actor: a chunk of the snapshot that is being received.
#[derive(Message)]
#[rtype(result = "Result<(), io::Error>")]
pub struct Receive {
    pub transfer: u64,
    /// The chunk number, from 0. A duplicate is ignored, and a chunk that arrives early waits for its predecessors.
    pub sequence: u64,
    /// The bytes of the chunk.
    pub piece: Bytes,
}

/// To the storage actor: all chunks have been sent. Returns the log position of the received state.
#[derive(Message)]
#[rtype(result = "Result<AppliedState, io::Error>")]
pub struct FinishReceive {
    pub transfer: u64,
}

/// To the storage actor: atomically replace the current state with a received one.
#[derive(Message)]
#[rtype(result = "Result<(), io::Error>")]
pub struct Install {
    /// The generation of the store that the sender belongs to.
    pub life: u64,
    pub transfer: u64,
}

/// To the storage actor: atomically replace the empty state of a new node with a restored one.
#[derive(Message)]
#[rtype(result = "Result<(), io::Error>")]
pub struct InstallRestored(pub Import);

/// To the storage actor: discard a received state, if it still exists.
#[derive(Message)]
#[rtype(result = "()")]
pub struct DropReceived {
    pub transfer: u64,
}

/// To the storage actor: delete the part of a snapshot that has arrived, because this node no longer takes part in Raft.
#[derive(Message)]
#[rtype(result = "()")]
pub struct AbortReceive;

/// To the storage actor: discard the state and create an empty store. Returns the store's new generation: the number of
/// wipes since this node started.
#[derive(Message)]
#[rtype(result = "Result<u64, io::Error>")]
pub struct WipeStore;

/// To the storage actor: return a reader of the store.
#[derive(Message)]
#[rtype(result = "KvReader")]
pub struct GetReader;

/// To any actor: finish pending work, make it durable if possible, and stop.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Close;
