//! The unary calls of the `Lease` service. Renewals are in `keep_alive`.

pub(crate) mod keep_alive;

use std::sync::Arc;

use bytes::Bytes;
use tokio::task::yield_now;
use tonic::Status;

use super::error::{EtcdError, from_node_error, from_rejected_write};
use super::proto::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use super::rpc::call::Call;
use crate::frontend::access_control::lease_filter;
use crate::frontend::admission::UNCOUNTED_BYTES;
use crate::frontend::trace;
use crate::types::{ETCD_MAX_TTL_S, Key, Lease, LeaseId, Operation, Outcome};
use conure_node::actors::messages::View;

/// The minimum TTL. Shorter ones are raised to it, as in etcd.
const MIN_TTL_S: i64 = 2;

/// The number of leases listed before yielding to other tasks.
const BATCH_LEASES: usize = 1_024;

/// The maximum size of a lease in a list response.
const LIST_ENTRY_BYTES: usize = 16;

pub(crate) async fn grant(
    request: LeaseGrantRequest,
    call: Arc<Call>,
) -> Result<LeaseGrantResponse, Status> {
    if request.ttl > ETCD_MAX_TTL_S {
        return Err(EtcdError::LeaseTtlTooLarge.into());
    }
    let ttl = request.ttl.max(MIN_TTL_S);
    let id = new_lease(LeaseId::new(request.id as u64), ttl as u64, &call).await?;
    let (header, id) = (call.current_header(), id.number() as i64);
    Ok(LeaseGrantResponse { header, id, ttl, error: String::new() })
}

/// Grants a lease. The store allocates the id if `id` is `None`.
pub(crate) async fn new_lease(
    id: Option<LeaseId>,
    ttl_s: u64,
    call: &Call,
) -> Result<LeaseId, Status> {
    let ttl_ms = ttl_s * 1_000;
    let operation = match id {
        // `LeaseGrantAs` grants a lease with the ID that the client chose.
        Some(id) => Operation::LeaseGrantAs { id, ttl_ms },
        None => Operation::LeaseGrant { ttl_ms },
    };
    match call.write(operation).await? {
        Outcome::Lease(lease) => Ok(lease.id),
        Outcome::ConditionFailed { .. } => Err(EtcdError::LeaseExists.into()),
        outcome => Err(from_rejected_write(outcome)),
    }
}

pub(crate) async fn revoke(
    request: LeaseRevokeRequest,
    call: Arc<Call>,
) -> Result<LeaseRevokeResponse, Status> {
    let id = LeaseId::new(request.id as u64).ok_or(EtcdError::LeaseNotFound)?;
    trace::record_subject(&id.to_string());
    match call.write(Operation::LeaseRevoke { id }).await? {
        Outcome::Deleted { revision, .. } => {
            Ok(LeaseRevokeResponse { header: call.header(revision) })
        }
        outcome => Err(from_rejected_write(outcome)),
    }
}

/// The tag of `LeaseTimeToLiveResponse::keys`.
pub(crate) const KEYS_TAG: u32 = 5;

/// The size at which a batch of a lease's keys ends.
const BATCH_KEY_BYTES: usize = 4 << 10;

/// The keys of a lease, which are read again while they are sent, as the records of a listing are.
pub(crate) struct LeaseKeys {
    view: Arc<dyn View>,
    id: LeaseId,
    /// Their length in protobuf.
    pub encoded_bytes: usize,
}

impl LeaseKeys {
    /// Returns some of the keys after `last`, and advances that. Returns `None` at the end.
    pub(crate) async fn next_batch(
        &self,
        last: &mut Option<Key>,
    ) -> Result<Option<Vec<Bytes>>, Status> {
        if last.is_some() {
            yield_now().await;
        }
        let (mut batch, mut len_bytes) = (Vec::new(), 0);
        for key in self.view.lease_keys(self.id, last.as_ref()) {
            let key = key.map_err(from_node_error)?;
            len_bytes += key.as_bytes().len();
            batch.push(last.insert(key).clone().into_bytes());
            if len_bytes >= BATCH_KEY_BYTES {
                break;
            }
        }
        Ok(Some(batch).filter(|batch| !batch.is_empty()))
    }
}

/// Returns the remaining TTL of a lease. A missing lease has a TTL of -1 and is not an error.
pub(crate) async fn time_to_live(
    request: LeaseTimeToLiveRequest,
    call: Arc<Call>,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let (state, _permit) = call.read(false).await?;
    let view = &*state.view;
    let mut response = LeaseTimeToLiveResponse {
        header: call.header(view.revision()),
        id: request.id,
        ttl: -1,
        ..LeaseTimeToLiveResponse::default()
    };
    let Some(id) = LeaseId::new(request.id as u64) else { return Ok(response) };
    let lease = call.frontend().reads.run(&state.view, &id, |view, id| view.lease(*id)).await;
    let Some(lease) = lease.map_err(from_node_error)? else { return Ok(response) };
    let Lease { ttl_ms, expires_at_ms, .. } = lease;
    response.ttl = (expires_at_ms.saturating_sub(state.now_ms) / 1_000) as i64;
    response.granted_ttl = (ttl_ms / 1_000) as i64;
    if request.keys {
        let (mut keys, mut count) =
            (LeaseKeys { view: state.view.clone(), id, encoded_bytes: 0 }, 0);
        let mut last = None;
        while let Some(batch) = keys.next_batch(&mut last).await? {
            count += batch.len();
            keys.encoded_bytes += prost::encoding::bytes::encoded_len_repeated(KEYS_TAG, &batch);
            response.keys.extend(batch);
            if keys.encoded_bytes > UNCOUNTED_BYTES {
                response.keys.clear();
            }
            call.check_deadline()?;
        }
        if keys.encoded_bytes > UNCOUNTED_BYTES {
            call.set_lease_keys(keys);
        }
        // The view omits the keys that the caller may not read.
        if call.etcd.options.policy.is_etcd_mode && count < lease.keys as usize {
            return Err(EtcdError::PermissionDenied.into());
        }
    }
    Ok(response)
}

/// Lists the leases whose keys the caller may read. etcd mode refuses the call if there are others, as etcd does.
pub(crate) async fn leases(
    _: LeaseLeasesRequest,
    call: Arc<Call>,
) -> Result<LeaseLeasesResponse, Status> {
    let (state, _permit) = call.read(false).await?;
    let is_visible = lease_filter(call.frontend(), &*state.view);
    let (mut leases, mut last) = (Vec::new(), None);
    loop {
        let before = last;
        for lease in state.view.leases(last).take(BATCH_LEASES) {
            let lease = lease.map_err(from_node_error)?;
            if is_visible(&lease).map_err(from_node_error)? {
                leases.push(LeaseStatus { id: lease.id.number() as i64 });
            } else if call.etcd.options.policy.is_etcd_mode {
                return Err(EtcdError::PermissionDenied.into());
            }
            last = Some(lease.id);
        }
        if last == before {
            return Ok(LeaseLeasesResponse { header: call.header(state.view.revision()), leases });
        }
        call.reserve(leases.len() * LIST_ENTRY_BYTES)?;
        yield_now().await;
        call.check_deadline()?;
    }
}
