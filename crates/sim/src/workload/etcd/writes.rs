//! Single writes and lease calls through the etcd API.

use std::time::Duration;

use conure_node::actors::messages::RequestError;
use conuredb::etcd::proto::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse,
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest, PutResponse, ResponseHeader,
};
use conuredb::types::{Condition, KeyRange, LeaseId, Lifetime, Operation, Outcome, Revision};
use prost::Message;

use crate::grpc::{Status, code};
use crate::reference::WriteCall;
use crate::workload::routes::failure;
use crate::workload::{Workload, admin};

/// The shortest TTL that the API grants.
const LEASE_TTL_MS: u64 = 2_000;

pub enum EtcdWrite {
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Grant(LeaseGrantRequest),
    Revoke(LeaseRevokeRequest),
}

/// The part of an outcome that a response contains.
#[derive(Debug)]
enum Response {
    Put(Revision),
    Deleted(Revision, u64),
    Granted { id: u64, ttl_ms: u64 },
    Revoked(Revision),
    NoLease,
    QuotaExceeded(String),
}

impl EtcdWrite {
    /// Returns the request for an operation, if the API has one.
    pub fn new(operation: &Operation) -> Option<EtcdWrite> {
        let ttl = LEASE_TTL_MS as i64 / 1_000;
        Some(match operation.clone() {
            Operation::Put { key, value, condition: Condition::None, lifetime } => {
                let lease = match lifetime {
                    Lifetime::Unbounded => 0,
                    Lifetime::Lease(id) => id.number() as i64,
                    Lifetime::Ttl { .. } => return None,
                };
                EtcdWrite::Put(PutRequest {
                    key: key.into_bytes(),
                    value,
                    lease,
                    ..Default::default()
                })
            }
            Operation::Delete { key, condition: Condition::None } => {
                EtcdWrite::Delete(DeleteRangeRequest {
                    key: key.into_bytes(),
                    ..Default::default()
                })
            }
            Operation::DeleteRange { range: KeyRange { start, end } } => {
                EtcdWrite::Delete(DeleteRangeRequest {
                    key: start,
                    range_end: end?,
                    prev_kv: false,
                })
            }
            Operation::LeaseGrant { ttl_ms: LEASE_TTL_MS } => {
                EtcdWrite::Grant(LeaseGrantRequest { ttl, id: 0 })
            }
            Operation::LeaseGrantAs { id, ttl_ms: LEASE_TTL_MS } => {
                EtcdWrite::Grant(LeaseGrantRequest { ttl, id: id.number() as i64 })
            }
            Operation::LeaseRevoke { id } => {
                EtcdWrite::Revoke(LeaseRevokeRequest { id: id.number() as i64 })
            }
            _ => return None,
        })
    }
}

impl Response {
    fn reports(&self, outcome: &Outcome) -> bool {
        match (self, outcome) {
            (Response::Put(reported), Outcome::Put { revision, .. })
            | (Response::Revoked(reported), Outcome::Deleted { revision, .. }) => {
                reported == revision
            }
            (Response::Deleted(reported, keys), Outcome::Deleted { revision, count }) => {
                (reported, keys) == (revision, count)
            }
            (Response::Granted { id, ttl_ms }, Outcome::Lease(lease)) => {
                (*id, *ttl_ms) == (lease.id.number(), lease.ttl_ms)
            }
            (Response::NoLease, Outcome::NoLease(_)) => true,
            (Response::QuotaExceeded(message), Outcome::QuotaExceeded(exceeded)) => {
                message.ends_with(&exceeded.to_string())
            }
            _ => false,
        }
    }
}

impl Workload {
    pub(in crate::workload) async fn write_by_etcd(
        &self,
        node: &str,
        write: &EtcdWrite,
        call: &WriteCall,
    ) -> Result<Outcome, RequestError> {
        let response = match self.send_write(node, write).await {
            Ok(response) => response,
            Err(status) if status.code == code::NOT_FOUND => Response::NoLease,
            Err(status)
                if status.code == code::FAILED_PRECONDITION
                    && status.message.contains("quota exceeded") =>
            {
                Response::QuotaExceeded(status.message)
            }
            Err(status) => {
                self.recover(&status).await;
                return Err(failure(status.is_refusal(), status));
            }
        };
        self.claim(call, &response, |outcome| response.reports(outcome))
    }

    /// Renews a lease, and returns whether it exists.
    pub(in crate::workload) async fn renew_by_etcd(
        &self,
        node: &str,
        id: LeaseId,
    ) -> Result<bool, Status> {
        let request = LeaseKeepAliveRequest { id: id.number() as i64 };
        let response: LeaseKeepAliveResponse =
            self.call_as_admin(node, "Lease/LeaseKeepAlive", &request).await?;
        Ok(response.ttl > 0)
    }

    /// Returns the number of keys of a lease, if it exists.
    pub(in crate::workload) async fn count_keys_by_etcd(
        &self,
        node: &str,
        id: LeaseId,
    ) -> Result<Option<u64>, Status> {
        let request = LeaseTimeToLiveRequest { id: id.number() as i64, keys: true };
        let response: LeaseTimeToLiveResponse =
            self.call_as_admin(node, "Lease/LeaseTimeToLive", &request).await?;
        Ok((response.ttl >= 0).then_some(response.keys.len() as u64))
    }

    async fn send_write(&self, node: &str, write: &EtcdWrite) -> Result<Response, Status> {
        let revision =
            |header: Option<ResponseHeader>| header.map_or(0, |it| it.revision as Revision);
        Ok(match write {
            EtcdWrite::Put(request) => {
                let PutResponse { header, .. } =
                    self.call_as_admin(node, "KV/Put", request).await?;
                Response::Put(revision(header))
            }
            EtcdWrite::Delete(request) => {
                let DeleteRangeResponse { header, deleted, .. } =
                    self.call_as_admin(node, "KV/DeleteRange", request).await?;
                Response::Deleted(revision(header), deleted as u64)
            }
            EtcdWrite::Grant(request) => {
                let LeaseGrantResponse { id, ttl, .. } =
                    self.call_as_admin(node, "Lease/LeaseGrant", request).await?;
                Response::Granted { id: id as u64, ttl_ms: ttl as u64 * 1_000 }
            }
            EtcdWrite::Revoke(request) => {
                let LeaseRevokeResponse { header } =
                    self.call_as_admin(node, "Lease/LeaseRevoke", request).await?;
                Response::Revoked(revision(header))
            }
        })
    }

    async fn call_as_admin<A: Message + Default>(
        &self,
        node: &str,
        method: &str,
        request: &impl Message,
    ) -> Result<A, Status> {
        self.call(node, &admin(), &format!("/etcdserverpb.{method}"), request, Duration::ZERO).await
    }
}
