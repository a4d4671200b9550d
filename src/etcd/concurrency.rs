//! The `Lock` and `Election` services. A lock and an election are both a named wait queue with one key per client. In
//! an election, each key also holds the value that its candidate proposes.
//!
//! They serve clients that do not implement etcd's lock and election recipes themselves. Clients that do implement them
//! use the same queues.

pub(crate) mod queue;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use tonic::Status;

use super::error::{EtcdError, from_node_error, from_refusal};
use super::proto::{
    CampaignRequest, CampaignResponse, DeleteRangeRequest, KeyValue, LeaderKey, LeaderRequest,
    LeaderResponse, LockRequest, LockResponse, ProclaimRequest, ProclaimResponse, ResignRequest,
    ResignResponse, UnlockRequest, UnlockResponse,
};
use super::rpc::call::Call;
use super::rpc::stream::{RequestStream, ResponseSender};
use super::{kv, lease};
use crate::frontend::access_control;
use crate::frontend::admission::Subscription;
use crate::memory;
use crate::types::{Key, KeyRange, LeaseId, Lifetime, Revision, TxnOp};
use conure_node::actors::messages::RequestError;
use queue::{Queue, Waiter, is_created_at, is_resumable, stored_key, transact, watch_changes};

/// The TTL of the lease that the server grants if the client specifies none.
const DEFAULT_TTL_S: u64 = 60;

/// The size up to which the values on their way to an observer are part of the cost of its stream.
const MAX_UNCOUNTED_VALUE_BYTES: usize = 1_024;

/// The error texts of these services in etcd, which have no `etcdserver: ` prefix.
const EXPIRED: &str = "mutex: session is expired";
const NO_LEADER: &str = "election: no leader";
const NOT_LEADER: &str = "election: not leader";
const MISSING_LEADER_KEY: &str = r#""leader" field must be provided"#;

/// Returns the lease that the client specified, or grants a new one if `id` is 0.
async fn lease_or_grant(id: i64, call: &Call) -> Result<LeaseId, Status> {
    match LeaseId::new(id as u64) {
        Some(id) => Ok(id),
        None => lease::new_lease(None, DEFAULT_TTL_S, call).await,
    }
}

pub(crate) async fn lock(request: LockRequest, call: Arc<Call>) -> Result<LockResponse, Status> {
    let lease = lease_or_grant(request.lease, &call).await?;
    let (waiter, _) = Waiter::join(Queue::new(&request.name), lease, Bytes::new(), &call).await?;
    let revision = waiter.wait(&call).await?.ok_or(Status::unknown(EXPIRED))?;
    Ok(LockResponse { header: call.header(revision), key: waiter.key.into_bytes() })
}

pub(crate) async fn unlock(
    request: UnlockRequest,
    call: Arc<Call>,
) -> Result<UnlockResponse, Status> {
    let delete = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    let deleted = kv::delete_range(delete, call).await?;
    Ok(UnlockResponse { header: deleted.header })
}

/// Waits until the client is the leader. If it is already the leader or a candidate, its value is updated.
pub(crate) async fn campaign(
    request: CampaignRequest,
    call: Arc<Call>,
) -> Result<CampaignResponse, Status> {
    let CampaignRequest { name: shared_name, lease, value } = request;
    // The name shares its buffer with the value, which must be freed before the wait.
    let name = Bytes::copy_from_slice(&shared_name);
    drop(shared_name);
    let lease = lease_or_grant(lease, &call).await?;
    let waiter = become_candidate(&name, lease, value, &call).await?;
    let revision = waiter.wait(&call).await?.ok_or(Status::unknown(EXPIRED))?;
    let (rev, lease) = (waiter.create_revision as i64, lease.number() as i64);
    let leader = Some(LeaderKey { name, key: waiter.key.into_bytes(), rev, lease });
    Ok(CampaignResponse { header: call.header(revision), leader })
}

/// Joins the queue of an election, or updates the value of a candidate that has joined before.
async fn become_candidate(
    name: &Bytes,
    lease: LeaseId,
    value: Bytes,
    call: &Call,
) -> Result<Waiter, Status> {
    let (waiter, previous) = Waiter::join(Queue::new(name), lease, value.clone(), call).await?;
    if previous.is_some_and(|previous| previous != value) {
        put_value(&waiter.key, waiter.create_revision, lease, value, call).await?;
    }
    Ok(waiter)
}

/// Sets the value of a candidate's key, provided that the key's create revision is still `created`.
async fn put_value(
    key: &Key,
    created: Revision,
    lease: LeaseId,
    value: Bytes,
    call: &Call,
) -> Result<Revision, Status> {
    let put = TxnOp::Put { key: key.clone(), value, lifetime: Lifetime::Lease(lease) };
    match transact(vec![is_created_at(key, created)], put, call).await? {
        (true, revision) => Ok(revision),
        (false, _) => Err(Status::unknown(NOT_LEADER)),
    }
}

fn leader_key(leader: &LeaderKey) -> Result<Key, Status> {
    Key::new(leader.key.clone()).map_err(|_| EtcdError::EmptyKey.into())
}

pub(crate) async fn proclaim(
    request: ProclaimRequest,
    call: Arc<Call>,
) -> Result<ProclaimResponse, Status> {
    let leader = request.leader.ok_or(Status::unknown(MISSING_LEADER_KEY))?;
    let (key, lease) = (leader_key(&leader)?, lease_or_grant(leader.lease, &call).await?);
    let revision = put_value(&key, leader.rev as u64, lease, request.value, &call).await?;
    Ok(ProclaimResponse { header: call.header(revision) })
}

/// Gives up leadership. Succeeds even if it was already lost.
pub(crate) async fn resign(
    request: ResignRequest,
    call: Arc<Call>,
) -> Result<ResignResponse, Status> {
    let leader = request.leader.ok_or(Status::unknown(MISSING_LEADER_KEY))?;
    let key = leader_key(&leader)?;
    let delete = TxnOp::Delete { range: KeyRange::only(&key) };
    let compare = vec![is_created_at(&key, leader.rev as u64)];
    let (_, revision) = transact(compare, delete, &call).await?;
    Ok(ResignResponse { header: call.header(revision) })
}

pub(crate) async fn leader(
    request: LeaderRequest,
    call: Arc<Call>,
) -> Result<LeaderResponse, Status> {
    let (state, _permit) = call.read(false).await?;
    let first = Queue::new(&request.name).holder(&state.view, &call).await?;
    let kv = first.ok_or(Status::unknown(NO_LEADER))?;
    Ok(LeaderResponse { header: call.header(state.view.revision()), kv: Some(kv) })
}

/// Streams the election's leader (the client at the head of the queue): the current one, each new one, and each update
/// of its value.
pub(crate) async fn observe(
    mut requests: RequestStream<LeaderRequest>,
    responses: ResponseSender<LeaderResponse>,
    call: Arc<Call>,
) -> Result<(), Status> {
    let Some(request) = requests.next().await else { return Ok(()) };
    let queue = Queue::new(&request?.name);
    let key_bytes = 2 * queue.0.start.len();
    let _watcher_permit = call.frontend().admission.watcher_of(key_bytes).map_err(from_refusal)?;
    let revoked = access_control::revocation(call.frontend(), queue.0.clone());
    tokio::select! {
        result = send_leader_changes(&queue, &responses, &call) => result,
        error = revoked => Err(from_node_error(error)),
    }
}

async fn send_leader_changes(
    queue: &Queue,
    responses: &ResponseSender<LeaderResponse>,
    call: &Call,
) -> Result<(), Status> {
    let auth = access_control::StreamAuth::capture(call.frontend());
    let send = async |kv: KeyValue, revision: Revision| {
        // The permission is checked after the value was read, so the access rules are at least as new as the value.
        let kv =
            auth.check_read(&queue.0).map_err(from_node_error).and_then(|()| charged(kv, call));
        let is_ok = kv.is_ok();
        let response = kv.map(|kv| LeaderResponse { header: call.header(revision), kv: Some(kv) });
        responses.send(response).await.is_ok() && is_ok
    };
    let mut seen_revision = call.for_next_request().read(false).await?.0.view.revision();
    loop {
        // Look up the leader at the revision at which the previous one left, so that no leader is skipped.
        let leader = {
            let call = call.for_next_request();
            let (state, _permit) = call.read_after_applying(seen_revision).await?;
            let view = state.view.at(seen_revision).unwrap_or(state.view);
            seen_revision = view.revision();
            queue.holder(&view, &call).await?
        };
        let range = match &leader {
            Some(leader) => KeyRange::only(&stored_key(leader)),
            None => queue.0.clone(),
        };
        let has_leader = leader.is_some();
        if let Some(leader) = leader
            && !send(leader, seen_revision).await
        {
            return Ok(());
        }
        let mut feed = match watch_changes(range, seen_revision, call).await {
            // History was trimmed since the read, so the leader is looked up again.
            Err(RequestError::RevisionTrimmed { .. }) => continue,
            feed => feed.map_err(from_node_error)?,
        };
        'leader: while let Some(batch) = feed.next().await {
            if batch.as_ref().is_err_and(is_resumable) {
                break;
            }
            for event in &batch.map_err(from_node_error)?.events {
                seen_revision = event.revision;
                match &event.record {
                    Some(record) if has_leader => {
                        if !send(
                            KeyValue::of(event.key.clone().into_bytes(), record.clone()),
                            seen_revision,
                        )
                        .await
                        {
                            return Ok(());
                        }
                    }
                    _ => break 'leader,
                }
            }
        }
    }
}

/// Counts a leader's value in the memory of the clients until it is encoded, because an observer may read nothing.
fn charged(mut kv: KeyValue, call: &Call) -> Result<KeyValue, Status> {
    if kv.value.len() > MAX_UNCOUNTED_VALUE_BYTES {
        let value = Subscription::Value { len_bytes: kv.value.len() };
        let charge = call.frontend().admission.stream(value).map_err(from_refusal)?;
        kv.value = memory::keeping(kv.value, charge);
    }
    Ok(kv)
}
