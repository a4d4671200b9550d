//! The `LeaseKeepAlive` stream.
//!
//! Clients send the keep-alives of all their leases on one stream, and every renewal is a log entry. Requests are
//! therefore read into a bounded [`Backlog`] while a commit is in flight, and the next commit renews all of them, each
//! lease once. Every request gets a response, in request order.
//!
//! A renewal is idempotent, so it is retried across a leader change and the stream stays open.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;

use futures_util::{FutureExt, StreamExt};
use tonic::Status;

use crate::etcd::error::{EtcdError, from_node_error, from_rejected_write};
use crate::etcd::proto::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use crate::etcd::rpc::call::Call;
use crate::etcd::rpc::stream::{RequestStream, ResponseSender};
use crate::frontend::access_control;
use crate::frontend::admission::MemoryHold;
use crate::types::{LeaseId, Operation, Outcome, Renewal};

/// The maximum number of requests per commit. At 100 ms per commit, this allows 40,000 renewals a second. Applying a
/// full batch takes about 10 ms.
const MAX_BATCH: usize = 4_096;

/// The maximum number of requests that wait for a commit. Beyond that, flow control slows the client down.
const MAX_BACKLOG: usize = 4 * MAX_BATCH;

/// The memory charged per waiting request: its id in the backlog, in the batch, in the operation and in the outcome.
const REQUEST_BYTES: usize = 64;

/// Renews the requested leases until the client closes the stream or its credential is revoked. A lease that does not
/// exist is reported with a TTL of 0.
pub(crate) async fn keep_alive(
    requests: RequestStream<LeaseKeepAliveRequest>,
    responses: ResponseSender<LeaseKeepAliveResponse>,
    call: Arc<Call>,
) -> Result<(), Status> {
    let revoked = access_control::credential_revocation(call.frontend());
    let backlog = Backlog::new(requests, call.frontend().admission.hold());
    tokio::select! {
        biased;
        refusal = revoked => Err(from_node_error(refusal)),
        served = serve_batches(backlog, &responses, &call) => served,
    }
}

async fn serve_batches(
    mut backlog: Backlog,
    responses: &ResponseSender<LeaseKeepAliveResponse>,
    call: &Call,
) -> Result<(), Status> {
    while let Some(batch) = backlog.next_batch().await? {
        access_control::extensions::record_stream_use(call.frontend());
        tokio::select! {
            biased;
            served = serve_batch(&batch, responses, call) => served?,
            never = backlog.fill() => match never {},
        }
    }
    Ok(())
}

/// The lease ids that were received and are not yet part of a batch.
struct Backlog {
    requests: RequestStream<LeaseKeepAliveRequest>,
    ids: VecDeque<i64>,
    /// The length of the batch in flight.
    in_flight: usize,
    /// The result with which the request stream ended. It is reported only after all earlier requests have been
    /// answered.
    end: Option<Result<(), Status>>,
    hold: MemoryHold,
}

impl Backlog {
    fn new(requests: RequestStream<LeaseKeepAliveRequest>, hold: MemoryHold) -> Backlog {
        Backlog { requests, ids: VecDeque::new(), in_flight: 0, end: None, hold }
    }

    /// Waits for a request and returns it with all that have arrived, or `None` at the end of the stream.
    async fn next_batch(&mut self) -> Result<Option<Vec<i64>>, Status> {
        self.in_flight = 0;
        if self.ids.is_empty() {
            // An idle stream holds no memory.
            self.ids = VecDeque::new();
            self.hold.release();
            if self.end.is_none() {
                self.read().await;
            }
        }
        self.fill().now_or_never();
        if self.ids.is_empty() {
            return self.end.take().transpose().map(|_| None);
        }
        self.in_flight = self.ids.len().min(MAX_BATCH);
        Ok(Some(self.ids.drain(..self.in_flight).collect()))
    }

    /// Reads requests while the backlog and the budget have capacity. Cancel-safe.
    async fn fill(&mut self) -> Infallible {
        while self.end.is_none()
            && self.ids.len() < MAX_BACKLOG
            && self.hold.try_grow((self.in_flight + self.ids.len() + 1) * REQUEST_BYTES)
        {
            self.read().await;
        }
        pending().await
    }

    async fn read(&mut self) {
        match self.requests.next().await {
            Some(Ok(request)) => self.ids.push_back(request.id),
            Some(Err(status)) => self.end = Some(Err(status)),
            None => self.end = Some(Ok(())),
        }
    }
}

/// Renews a batch and sends its responses.
async fn serve_batch(
    batch: &[i64],
    responses: &ResponseSender<LeaseKeepAliveResponse>,
    call: &Call,
) -> Result<(), Status> {
    let lease_id = |id: i64| LeaseId::new(id as u64);
    let mut ids: Vec<LeaseId> = batch.iter().copied().filter_map(lease_id).collect();
    ids.sort_unstable();
    ids.dedup();
    let renewals = renew(&ids, call).await?;
    let header = call.current_header();
    for &id in batch {
        let position = lease_id(id).and_then(|id| ids.binary_search(&id).ok());
        let ttl = match position.and_then(|position| renewals.get(position)) {
            Some(Renewal::Renewed { ttl_ms }) => (ttl_ms / 1_000) as i64,
            Some(Renewal::Denied) => return Err(EtcdError::PermissionDenied.into()),
            Some(Renewal::NotFound) | None => 0,
        };
        let response = LeaseKeepAliveResponse { header: header.clone(), id, ttl };
        responses.send(Ok(response)).await.map_err(|_| EtcdError::Stopped)?;
    }
    Ok(())
}

/// Renews distinct leases and returns the result for each, in the same order.
async fn renew(ids: &[LeaseId], call: &Call) -> Result<Vec<Renewal>, Status> {
    let operation = match *ids {
        [] => return Ok(Vec::new()),
        [id] => Operation::LeaseKeepAlive { id },
        _ => Operation::LeaseKeepAliveBatch { ids: ids.to_vec() },
    };
    match commit(operation, call).await? {
        Outcome::Renewals(renewals) => Ok(renewals),
        outcome => Renewal::from_outcome(&outcome)
            .map(|it| vec![it])
            .ok_or_else(|| from_rejected_write(outcome)),
    }
}

async fn commit(operation: Operation, call: &Call) -> Result<Outcome, Status> {
    call.retry(|attempt| {
        let operation = operation.clone();
        async move { attempt.write(operation).await }
    })
    .await
}
