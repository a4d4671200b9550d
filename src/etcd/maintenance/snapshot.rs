//! `Snapshot`: streams the whole store in etcd's file format. `GET /backup` does the same in ConureDB's format.
//!
//! A blocking thread reads and hashes the chunks at the client's pace. Snapshots share the admission permits of
//! backups.

use std::sync::Arc;

use bytes::Bytes;
use ring::digest::{Context, SHA256};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::Status;

use crate::etcd::cluster::members::CLUSTER_VERSION;
use crate::etcd::error::{self, EtcdError, from_node_error};
use crate::etcd::proto::SnapshotRequest;
use crate::etcd::proto::SnapshotResponse;
use crate::etcd::rpc::call::Call;
use crate::etcd::rpc::stream::{RequestStream, ResponseSender};
use crate::frontend::{access_control, node};
use conure_node::actors::messages::{Consistency, EtcdFile, Read, unless_cancelled};

/// The bytes of the file per message.
const CHUNK_BYTES: usize = 32 * 1024;

/// The messages by which the reading thread may be ahead, so that it need not be woken for each.
const QUEUED_CHUNKS: usize = 32;

/// Sends the file, and then its SHA-256.
pub(crate) async fn snapshot(
    _: RequestStream<SnapshotRequest>,
    responses: ResponseSender<SnapshotResponse>,
    call: Arc<Call>,
) -> Result<(), Status> {
    let frontend = call.frontend();
    let revoked = access_control::backup_revocation(frontend);
    tokio::select! {
        result = send_snapshot(&responses, &call) => result,
        error = revoked => Err(from_node_error(error)),
    }
}

async fn send_snapshot(
    responses: &ResponseSender<SnapshotResponse>,
    call: &Call,
) -> Result<(), Status> {
    let frontend = call.frontend();
    let permit = frontend.admission.backup().map_err(error::from_refusal)?;
    // Without a leader, fall back to the local state: that is when a snapshot is needed most.
    let consistency = match call.state().has_leader {
        true => Consistency::Linearizable,
        false => Consistency::Stale { max_stale: None },
    };
    // `barrier_timeout` is the timeout of a linearizable read.
    let request = Read { consistency, timeout: frontend.options.barrier_timeout, forward: true };
    let opened = node::start_etcd_snapshot(request, permit, frontend).await;
    let (file, permit) = opened.map_err(from_node_error)?;
    let (sender, mut receiver) = mpsc::channel(QUEUED_CHUNKS);
    let reading = spawn_blocking(move || {
        let _permit = permit;
        read_chunks(file, &sender)
    });
    while let Some(response) = receiver.recv().await {
        match timeout(frontend.options.stall_timeout, responses.send(Ok(response))).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Ok(()),
            Err(_) => return Err(EtcdError::TimedOut.into()),
        }
    }
    reading.await.unwrap_or_else(|_| Err(EtcdError::Stopped.into()))
}

/// Produces the chunks and the final checksum, stopping early if the receiver is dropped.
fn read_chunks(file: EtcdFile, sender: &mpsc::Sender<SnapshotResponse>) -> Result<(), Status> {
    let log_error = |error| {
        log::error!("failed to stream an etcd snapshot: {error}");
        from_node_error(error)
    };
    // `file` is a function that scans the store for the file's length, and returns that length and the chunks.
    let client = sender.clone();
    let Some(opened) = unless_cancelled(move || client.is_closed(), file) else {
        log::info!("etcd snapshot cancelled by its client");
        return Ok(());
    };
    let (mut remaining_bytes, chunks) = opened.map_err(log_error)?;
    // Without the SHA extensions of the CPU, ring is twice as fast as the sha2 crate.
    let mut hasher = Context::new(&SHA256);
    let response = |remaining_bytes, blob| SnapshotResponse {
        remaining_bytes,
        blob,
        version: CLUSTER_VERSION.into(),
    };
    for chunk in chunks {
        let mut chunk = chunk.map_err(log_error)?;
        hasher.update(&chunk);
        while !chunk.is_empty() {
            let blob = chunk.split_to(CHUNK_BYTES.min(chunk.len()));
            remaining_bytes -= blob.len() as u64;
            if sender.blocking_send(response(remaining_bytes, blob)).is_err() {
                return Ok(());
            }
        }
    }
    // Sending fails only if the client has disconnected.
    let _ = sender.blocking_send(response(0, Bytes::copy_from_slice(hasher.finish().as_ref())));
    Ok(())
}
