//! The service `Lease`.

use std::sync::Arc;

use futures_util::StreamExt;
use tokio::task::yield_now;
use tonic::Status;

use super::call::Call;
use super::error::{EtcdError, not_written, of_node};
use super::proto::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use super::stream::{Answers, Said};
use crate::frontend::gate::MayStill;
use crate::types::{ETCD_MAX_TTL_S, Lease, LeaseId, Operation, Outcome};

/// What a grant takes for less, in seconds: as etcd.
const MIN_TTL_S: i64 = 2;

/// Leases that are listed before others have their turn.
const TURN_LEASES: usize = 1_024;

/// What a lease takes in a list, at the most.
const LISTED_BYTES: usize = 16;

pub async fn grant(
    request: LeaseGrantRequest,
    call: Arc<Call>,
) -> Result<LeaseGrantResponse, Status> {
    if request.ttl > ETCD_MAX_TTL_S {
        return Err(EtcdError::LeaseTooLong.into());
    }
    let ttl = request.ttl.max(MIN_TTL_S);
    let id = new_lease(LeaseId::new(request.id as u64), ttl as u64, &call).await?;
    let (header, id) = (call.header_now(), id.number() as i64);
    Ok(LeaseGrantResponse { header, id, ttl, error: String::new() })
}

/// Grants a lease, with an id of the store's where there is none.
pub async fn new_lease(id: Option<LeaseId>, ttl_s: u64, call: &Call) -> Result<LeaseId, Status> {
    let ttl_ms = ttl_s * 1_000;
    let operation = match id {
        Some(id) => Operation::LeaseGrantAs { id, ttl_ms },
        None => Operation::LeaseGrant { ttl_ms },
    };
    match call.write(operation).await? {
        Outcome::Lease(lease) => Ok(lease.id),
        Outcome::ConditionFailed { .. } => Err(EtcdError::LeaseExists.into()),
        outcome => Err(not_written(outcome)),
    }
}

pub async fn revoke(
    request: LeaseRevokeRequest,
    call: Arc<Call>,
) -> Result<LeaseRevokeResponse, Status> {
    let id = LeaseId::new(request.id as u64).ok_or(EtcdError::LeaseNotFound)?;
    match call.write(Operation::LeaseRevoke { id }).await? {
        Outcome::Deleted { revision, .. } => {
            Ok(LeaseRevokeResponse { header: call.header(revision) })
        }
        outcome => Err(not_written(outcome)),
    }
}

/// Gives leases their whole time again, one for each message. One that is not there has 0 seconds, which is no error.
pub async fn keep_alive(
    mut said: Said<LeaseKeepAliveRequest>,
    answers: Answers<LeaseKeepAliveResponse>,
    call: Arc<Call>,
) -> Result<(), Status> {
    let may = MayStill::of(call.frontend());
    while let Some(request) = said.next().await {
        let LeaseKeepAliveRequest { id } = request?;
        may.now().map_err(of_node)?;
        let call = call.next();
        let ttl_ms = match LeaseId::new(id as u64) {
            None => 0,
            Some(id) => match call.write(Operation::LeaseKeepAlive { id }).await? {
                Outcome::Lease(lease) => lease.ttl_ms,
                Outcome::NoLease(_) => 0,
                outcome => return Err(not_written(outcome)),
            },
        };
        let header = call.header_now();
        let answer = LeaseKeepAliveResponse { header, id, ttl: (ttl_ms / 1_000) as i64 };
        if answers.send(Ok(answer)).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Tells how long a lease has still to live. One that is not there has -1 seconds, which is no error.
pub async fn time_to_live(
    request: LeaseTimeToLiveRequest,
    call: Arc<Call>,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let (state, _permit) = call.read(false).await?;
    let view = &*state.view;
    let mut told = LeaseTimeToLiveResponse {
        header: call.header(view.revision()),
        id: request.id,
        ttl: -1,
        ..LeaseTimeToLiveResponse::default()
    };
    let Some(id) = LeaseId::new(request.id as u64) else { return Ok(told) };
    let Some(lease) = view.lease(id).map_err(of_node)? else { return Ok(told) };
    let Lease { ttl_ms, expires_at_ms, .. } = lease;
    told.ttl = (expires_at_ms.saturating_sub(state.now_ms) / 1_000) as i64;
    told.granted_ttl = (ttl_ms / 1_000) as i64;
    if request.keys {
        let mut len_bytes = 0;
        for key in view.lease_keys(id, None) {
            let key = key.map_err(of_node)?.into_bytes();
            len_bytes += key.len();
            call.reserve(len_bytes)?;
            told.keys.push(key);
        }
    }
    Ok(told)
}

pub async fn leases(_: LeaseLeasesRequest, call: Arc<Call>) -> Result<LeaseLeasesResponse, Status> {
    let (state, _permit) = call.read(false).await?;
    let (mut leases, mut last) = (Vec::new(), None);
    loop {
        let before = leases.len();
        for lease in state.view.leases(last).take(TURN_LEASES) {
            let Lease { id, .. } = lease.map_err(of_node)?;
            leases.push(LeaseStatus { id: id.number() as i64 });
            last = Some(id);
        }
        if leases.len() == before {
            return Ok(LeaseLeasesResponse { header: call.header(state.view.revision()), leases });
        }
        call.reserve(leases.len() * LISTED_BYTES)?;
        yield_now().await;
        call.check_time()?;
    }
}
