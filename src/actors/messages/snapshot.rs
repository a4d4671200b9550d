//! The messages of a snapshot transfer that can be resumed (`raft::replication::transfer`).

use std::io;

use actix::Message;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::storage::backup::StreamPosition;
use crate::types::{LogId, NodeId};

/// To the storage actor: start receiving this snapshot, abandoning any transfer in progress.
#[derive(Clone, Debug, Message, Serialize, Deserialize)]
#[rtype(result = "Result<(), io::Error>")]
pub struct SnapshotOffer {
    /// The random number of the transfer.
    pub transfer: u64,
    /// The member that has pinned the state.
    pub source: NodeId,
    /// The term in which it leads. A deposed leader must not replace the transfer of its successor.
    pub term: u64,
    /// The last entry that the state has applied.
    pub last: LogId,
    /// Raft's description of the snapshot, encoded.
    pub meta: Bytes,
    /// An estimate of the length of the stream.
    pub expected_bytes: u64,
}

/// To the storage actor: the source is about to continue. Returns where, or `None` if all chunks have arrived.
#[derive(Message)]
#[rtype(result = "Result<Option<StreamPosition>, io::Error>")]
pub struct ResumeReceive {
    pub transfer: u64,
}

/// To the storage actor: return the [`ReceiverState`] of this node.
#[derive(Message)]
#[rtype(result = "ReceiverState")]
pub struct GetReceiverState;

/// A node's applied state and incomplete snapshot, from which a leader can continue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReceiverState {
    pub applied: Option<LogId>,
    pub pending: Option<PendingSnapshot>,
}

/// A snapshot that a node is receiving.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PendingSnapshot {
    pub offer: SnapshotOffer,
    pub received_bytes: u64,
    pub is_complete: bool,
    /// The time for which nothing has arrived.
    pub idle_ms: u64,
}
