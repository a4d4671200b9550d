//! Chunked snapshot transfer between nodes.
//!
//! The sender streams a pinned state through a sliding window of unacknowledged chunks (`window`), so the round-trip
//! time does not limit the throughput, and a slow receiver applies backpressure. The window keeps the link's queue short, and the
//! disk's pacer puts the log first, which leaves capacity for client writes. A configured rate ([`Pace`]) is a further cap. The receiver builds a new store next to the current one and installs
//! it with one rename (`crate::storage::backup`).
//!
//! If the connection breaks, the sender reconnects and resumes from the oldest unacknowledged
//! chunk; the receiver ignores duplicates.
//!
//! A transfer also survives longer outages, a restart of the receiver and a change of leader. Its `source` sends the chunks, and the
//! current leader (`catch_up`) completes it. `actors::transfer_timeouts` says when each of them gives up.

mod catch_up;
mod source;
mod window;

use std::io;
use std::time::Duration;

use actix::Addr;
use bytes::Bytes;
use openraft::alias::SnapshotOf;
use openraft::raft::SnapshotResponse;
use tokio::time::{Instant, sleep_until};

use self::catch_up::CatchUp;
pub(crate) use self::source::Sources;
use self::window::Window;
use super::network::PeerClient;
use super::peers::PeerError;
use crate::actors::messages::RequestError;
use crate::actors::messages::internal::{
    BeginReceive, DropReceived, FinishReceive, Install, Receive,
};
use crate::actors::messages::snapshot::{GetReceiverState, ResumeReceive, SnapshotOffer};
use crate::actors::raft::blocking::read_from_disk;
use crate::actors::raft::rpc::Response;
use crate::actors::raft::state_machine::SnapshotData;
use crate::actors::raft::types::{Raft, SnapshotMeta, TypeConfig, Vote, log_id, raft_log_id};
use crate::actors::storage::StorageActor;
use crate::actors::transfer_timeouts::MAX_CHUNK_INTERVAL;
use crate::metrics::Metrics;
use crate::storage::backup::Export;
use crate::storage::error::StorageError;
use crate::storage::kv::KvSnapshot;

/// The error from sending a snapshot.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    /// The receiver or the network failed.
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// A local storage error: this node cannot read the state that it is sending.
    #[error(transparent)]
    Own(#[from] StorageError),
}

/// The maximum delay that the sender makes up for by exceeding the rate limit. Without this allowance, every late timer
/// and every pause of the receiver would lower the average rate.
const MAX_BURST: Duration = Duration::from_millis(100);

/// The timeout and the limits of a snapshot transfer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    /// The time for which a chunk may make no progress.
    pub timeout: Duration,
    /// The average rate, enforced by sleeping between chunks; 0 means unlimited.
    pub bytes_per_second: u64,
    /// The limit on the chunks that wait for their acknowledgement.
    pub max_window_bytes: usize,
}

impl Pace {
    /// Returns the time that a chunk of this size takes at the configured rate.
    fn time_for(&self, chunk_bytes: usize) -> Duration {
        match self.bytes_per_second {
            0 => Duration::ZERO,
            rate => {
                Duration::from_secs_f64(chunk_bytes as f64 / rate as f64).min(MAX_CHUNK_INTERVAL)
            }
        }
    }
}

/// Brings the peer of `client` up to a snapshot.
pub(super) async fn send(
    client: &PeerClient,
    vote: Vote,
    snapshot: SnapshotOf<TypeConfig, SnapshotData>,
    pace: Pace,
) -> Result<SnapshotResponse<TypeConfig>, SendError> {
    let last = snapshot.meta.last_log_id.ok_or_else(abandoned)?;
    CatchUp::new(client, vote, pace, log_id(&last), snapshot).run().await
}

/// Sends all chunks at the configured rate and waits until they are acknowledged. Returns their number.
async fn send_chunks(
    mut export: Export,
    may_block: bool,
    window: &mut Window,
    pace: Pace,
    metrics: &Metrics,
) -> Result<u64, SendError> {
    let mut next_at = Instant::now();
    loop {
        let reading = read_from_disk(may_block, move || (export.next_chunk(), export));
        let chunk;
        (chunk, export) = window.advance_during(reading, metrics).await?;
        let Some(chunk) = chunk? else { break };
        window.advance_during(sleep_until(next_at), metrics).await?;
        while !window.has_room() {
            window.advance(metrics).await?;
        }
        next_at += next_at.elapsed().saturating_sub(MAX_BURST) + pace.time_for(chunk.len());
        window.push(Bytes::from(chunk));
    }
    while !window.is_empty() {
        window.advance(metrics).await?;
    }
    Ok(window.next_sequence())
}

/// Replaces the local store with a pinned state of another store in the same process.
pub(crate) async fn copy(
    storage: &Addr<StorageActor>,
    generation: u64,
    pinned: KvSnapshot,
) -> Result<(), io::Error> {
    let closed = |_| io::Error::other("the storage actor has stopped");
    let transfer = storage.send(BeginReceive).await.map_err(closed)??;
    let mut export = Export::new(pinned);
    let mut sequence = 0;
    while let Some(chunk) = export.next_chunk().map_err(io::Error::other)? {
        let chunk = Bytes::from(chunk);
        storage.send(Receive { transfer, sequence, piece: chunk }).await.map_err(closed)??;
        sequence += 1;
    }
    storage.send(FinishReceive { transfer }).await.map_err(closed)??;
    storage.send(Install { life: generation, transfer }).await.map_err(closed)?
}

/// Returns whether a peer that has failed in this way may succeed later.
fn is_transient(error: &PeerError) -> bool {
    matches!(error, PeerError::Link(_) | PeerError::Failed(RequestError::NotReady { .. }))
}

fn abandoned() -> PeerError {
    PeerError::Failed(RequestError::Storage {
        detail: "the snapshot transfer was abandoned".into(),
    })
}

fn unavailable(error: impl std::fmt::Display) -> RequestError {
    RequestError::NotReady { reason: error.to_string() }
}

fn map_storage_error<T>(result: Result<T, io::Error>) -> Result<T, RequestError> {
    result.map_err(|error| RequestError::Storage { detail: error.to_string() })
}

/// Starts receiving a snapshot.
pub(crate) async fn accept_offer(
    storage: &Addr<StorageActor>,
    offer: SnapshotOffer,
) -> Result<Response, RequestError> {
    respond_to_begin(storage.send(offer).await.map_err(unavailable)?.map(|()| Response::Done))
}

/// Returns the position at which a transfer continues.
pub(crate) async fn position(
    storage: &Addr<StorageActor>,
    transfer: u64,
) -> Result<Response, RequestError> {
    let position = storage.send(ResumeReceive { transfer }).await.map_err(unavailable)?;
    map_storage_error(position).map(Response::SnapshotPosition)
}

pub(crate) async fn receiver_state(storage: &Addr<StorageActor>) -> Result<Response, RequestError> {
    storage.send(GetReceiverState).await.map(Response::ReceiverState).map_err(unavailable)
}

pub(crate) fn respond_to_begin(result: io::Result<Response>) -> Result<Response, RequestError> {
    match result {
        // The cause was logged when the disk filled up, so do not have the caller log each refusal.
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            Ok(Response::Failed(RequestError::Storage { detail: error.to_string() }))
        }
        result => map_storage_error(result),
    }
}

/// Stores a received chunk.
pub(crate) async fn receive_chunk(
    storage: &Addr<StorageActor>,
    transfer: u64,
    sequence: u64,
    chunk: Bytes,
) -> Result<Response, RequestError> {
    match storage.send(Receive { transfer, sequence, piece: chunk }).await.map_err(unavailable)? {
        // When a transfer is aborted, a whole window of chunks may still arrive. Refuse them with `Response::Failed`
        // instead of `Err`, which the caller would log for each chunk.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Ok(Response::Failed(RequestError::Storage { detail: error.to_string() }))
        }
        result => map_storage_error(result).map(|()| Response::SnapshotPieceTaken),
    }
}

/// Finishes receiving a snapshot: verifies it against its metadata and has Raft install it.
pub(crate) async fn end(
    storage: &Addr<StorageActor>,
    raft: &Raft,
    transfer: u64,
    vote: Vote,
    meta: SnapshotMeta,
) -> Result<Response, RequestError> {
    let received =
        map_storage_error(storage.send(FinishReceive { transfer }).await.map_err(unavailable)?)?;
    let response = if received.last.map(raft_log_id) == meta.last_log_id {
        let snapshot = openraft::Snapshot { meta, snapshot: SnapshotData::Received { transfer } };
        raft.install_full_snapshot(vote, snapshot).await.map_err(unavailable)
    } else {
        let detail = format!(
            "snapshot mismatch: its metadata ends at {:?}, but its data ends at {:?}",
            meta.last_log_id, received.last
        );
        Err(RequestError::Storage { detail })
    };
    storage.do_send(DropReceived { transfer });
    Ok(Response::SnapshotEnd(response?))
}
