//! Chunked snapshot transfer between nodes.
//!
//! The sender streams a pinned state and waits for each chunk to be acknowledged before it sends the next. A slow
//! receiver thus applies backpressure, and neither side buffers more than one chunk. The transfer is rate-limited
//! ([`Pace`]) to leave capacity for client writes. The receiver builds a new store next to the current one and installs
//! it with one rename (`crate::storage::backup`).
//!
//! If the connection breaks, the sender resends the current chunk over a new one for up to ten seconds, and the
//! receiver acknowledges duplicates. If either node restarts, the transfer starts over; no progress is persisted.

use std::io;
use std::time::Duration;

use actix::Addr;
use bytes::Bytes;
use openraft::alias::SnapshotOf;
use openraft::raft::SnapshotResponse;
use tokio::time::{Instant, sleep, sleep_until};

use super::peers::{PeerError, ask};
use crate::actors::messages::RequestError;
use crate::actors::messages::internal::{
    BeginReceive, DropReceived, FinishReceive, Install, Receive,
};
use crate::actors::peer::link::Link;
use crate::actors::raft::rpc::{Request, Response};
use crate::actors::raft::state_machine::SnapshotData;
use crate::actors::raft::types::{Raft, SnapshotMeta, TypeConfig, Vote, raft_log_id};
use crate::actors::storage::StorageActor;
use crate::metrics::Metrics;
use crate::storage::backup::Export;
use crate::storage::error::StorageError;
use crate::storage::kv::KvSnapshot;

/// The error from sending a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// The receiver or the network failed.
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// A local storage error: this node cannot read the state that it is sending.
    #[error(transparent)]
    Own(#[from] StorageError),
}

/// The time for which a chunk is retried over new connections.
const RESUME_TIMEOUT: Duration = Duration::from_secs(10);

/// The delay between those retries.
const RESUME_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The timeout and rate limit of a snapshot transfer.
#[derive(Debug, Clone, Copy)]
pub struct Pace {
    /// The time that the receiver has to acknowledge a chunk.
    pub timeout: Duration,
    /// The average rate, enforced by sleeping between chunks; 0 means unlimited.
    pub bytes_per_second: u64,
}

impl Pace {
    /// Returns the time that a chunk of this size takes at the configured rate.
    fn time_for(&self, chunk_bytes: usize) -> Duration {
        match self.bytes_per_second {
            0 => Duration::ZERO,
            rate => Duration::from_secs_f64(chunk_bytes as f64 / rate as f64),
        }
    }
}

/// Sends a snapshot.
pub async fn send(
    link: Link,
    vote: Vote,
    snapshot: SnapshotOf<TypeConfig, SnapshotData>,
    pace: Pace,
    metrics: &Metrics,
) -> Result<SnapshotResponse<TypeConfig>, SendError> {
    let SnapshotData::Pinned(pinned) = snapshot.snapshot else {
        let detail = "cannot send a received snapshot before it is installed".into();
        return Err(PeerError::Failed(RequestError::Storage { detail }).into());
    };
    let response = ask(&link, &Request::SnapshotBegin, pace.timeout).await?;
    let Response::SnapshotBegun { transfer } = response else {
        return Err(PeerError::Mismatch.into());
    };
    let mut export = Export::new(*pinned);
    let mut sequence = 0;
    while let Some(chunk) = export.next_chunk()? {
        let next_at = Instant::now() + pace.time_for(chunk.len());
        let chunk_bytes = chunk.len() as u64;
        let request = Request::SnapshotPiece { transfer, sequence, piece: Bytes::from(chunk) };
        deliver(&link, &request, pace.timeout).await?;
        metrics.snapshot_sent_bytes.inc_by(chunk_bytes);
        sequence += 1;
        sleep_until(next_at).await;
    }
    log::info!("sent a snapshot of {sequence} chunks to {}", link.address());
    let end = Request::SnapshotEnd { transfer, vote, meta: snapshot.meta };
    match ask(&link, &end, pace.timeout).await? {
        Response::SnapshotEnd(response) => Ok(response),
        _ => Err(PeerError::Mismatch.into()),
    }
}

/// Sends one chunk, reconnecting for up to `RESUME_TIMEOUT`.
async fn deliver(link: &Link, chunk: &Request, timeout: Duration) -> Result<(), PeerError> {
    let deadline = Instant::now() + RESUME_TIMEOUT;
    loop {
        match ask(link, chunk, timeout).await {
            Ok(_) => return Ok(()),
            Err(PeerError::Link(error)) if Instant::now() < deadline => {
                log::info!("snapshot transfer interrupted, retrying: {error}");
                sleep(RESUME_RETRY_DELAY).await;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Replaces the local store with a pinned state of another store in the same process.
pub async fn copy(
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

fn unavailable(error: impl std::fmt::Display) -> RequestError {
    RequestError::NotReady { reason: error.to_string() }
}

fn map_storage_error<T>(result: Result<T, io::Error>) -> Result<T, RequestError> {
    result.map_err(|error| RequestError::Storage { detail: error.to_string() })
}

/// Starts receiving a snapshot.
pub async fn begin(storage: &Addr<StorageActor>) -> Result<Response, RequestError> {
    let transfer = map_storage_error(storage.send(BeginReceive).await.map_err(unavailable)?)?;
    Ok(Response::SnapshotBegun { transfer })
}

/// Stores a received chunk.
pub async fn receive_chunk(
    storage: &Addr<StorageActor>,
    transfer: u64,
    sequence: u64,
    chunk: Bytes,
) -> Result<Response, RequestError> {
    map_storage_error(
        storage.send(Receive { transfer, sequence, piece: chunk }).await.map_err(unavailable)?,
    )?;
    Ok(Response::SnapshotPieceTaken)
}
#[doc(hidden)]
pub use self::receive_chunk as piece;

/// Finishes receiving a snapshot: verifies it against its metadata and has Raft install it.
pub async fn end(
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
