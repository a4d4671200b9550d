//! Request and response types that cover every call.

use bytes::Bytes;
use conuredb::etcd::proto::*;
use tonic::{Code, Status};

use super::events::history;
use crate::etcd::client::Client;

#[derive(Debug, Clone)]
pub enum Request {
    Range(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
    LeaseGrant(LeaseGrantRequest),
    LeaseRevoke(LeaseRevokeRequest),
    LeaseTimeToLive(LeaseTimeToLiveRequest),
    LeaseLeases(LeaseLeasesRequest),
    /// A watch of the history from this revision on.
    Watch(i64),
}

#[derive(Debug, Clone, PartialEq)]
pub enum Response {
    Range(RangeResponse),
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    Compact(CompactionResponse),
    LeaseGrant(LeaseGrantResponse),
    LeaseRevoke(LeaseRevokeResponse),
    LeaseTimeToLive(LeaseTimeToLiveResponse),
    LeaseLeases(LeaseLeasesResponse),
    Watch(WatchResponse),
}

pub type Reply = Result<Response, (Code, String)>;

/// A key range as requests specify it: `key` and `range_end`.
pub type Span = (Bytes, Bytes);

static NO_RANGE_END: Bytes = Bytes::new();

impl Request {
    pub async fn send(self, client: &mut Client) -> Reply {
        let result = match self {
            Request::Range(request) => client.try_range(request).await.map(Response::Range),
            Request::Put(request) => client.try_put(request).await.map(Response::Put),
            Request::DeleteRange(request) => {
                client.try_delete(request).await.map(Response::DeleteRange)
            }
            Request::Txn(request) => {
                client.unary("/etcdserverpb.KV/Txn", request).await.map(Response::Txn)
            }
            Request::Compact(request) => {
                client.unary("/etcdserverpb.KV/Compact", request).await.map(Response::Compact)
            }
            Request::LeaseGrant(request) => client
                .unary("/etcdserverpb.Lease/LeaseGrant", request)
                .await
                .map(Response::LeaseGrant),
            Request::LeaseRevoke(request) => client
                .unary("/etcdserverpb.Lease/LeaseRevoke", request)
                .await
                .map(Response::LeaseRevoke),
            Request::LeaseTimeToLive(request) => client
                .unary("/etcdserverpb.Lease/LeaseTimeToLive", request)
                .await
                .map(Response::LeaseTimeToLive),
            Request::LeaseLeases(request) => client
                .unary("/etcdserverpb.Lease/LeaseLeases", request)
                .await
                .map(Response::LeaseLeases),
            Request::Watch(from) => Ok(Response::Watch(history(from, client).await)),
        };
        result.map_err(|status: Status| (status.code(), status.message().to_owned()))
    }

    pub fn is_read(&self) -> bool {
        use Request::*;
        matches!(self, Range(_) | LeaseTimeToLive(_) | LeaseLeases(_) | Watch(_))
    }

    /// Returns whether the two requests have a key in common.
    pub fn overlaps(&self, other: &Request) -> bool {
        let others = other.spans();
        self.spans().iter().any(|span| others.iter().any(|other| overlap(span, other)))
    }

    fn spans(&self) -> Vec<Span> {
        let op = match self.clone() {
            Request::Range(request) => {
                RequestOp { request_range: Some(request), ..RequestOp::default() }
            }
            Request::Put(request) => {
                RequestOp { request_put: Some(request), ..RequestOp::default() }
            }
            Request::DeleteRange(request) => {
                RequestOp { request_delete_range: Some(request), ..RequestOp::default() }
            }
            Request::Txn(request) => {
                RequestOp { request_txn: Some(request), ..RequestOp::default() }
            }
            // Any key may be attached to a lease or affected by a compaction.
            _ => return vec![("\0".into(), "\0".into())],
        };
        spans_of(&op, |_| true)
    }
}

/// Returns the key ranges of the operations in `op` that satisfy `predicate`, including both branches of transactions.
pub fn spans_of(op: &RequestOp, predicate: fn(&RequestOp) -> bool) -> Vec<Span> {
    if let Some(txn) = &op.request_txn {
        let ops = txn.success.iter().chain(&txn.failure);
        return ops.flat_map(|op| spans_of(op, predicate)).collect();
    }
    let range = op.request_range.as_ref().map(|request| (&request.key, &request.range_end));
    let put = op.request_put.as_ref().map(|request| (&request.key, &NO_RANGE_END));
    let delete = op.request_delete_range.as_ref().map(|request| (&request.key, &request.range_end));
    let span = range.or(put).or(delete).filter(|_| predicate(op));
    span.into_iter().map(|(key, end)| (key.clone(), end.clone())).collect()
}

/// Returns whether two ranges overlap.
pub fn overlap(a: &Span, b: &Span) -> bool {
    let begins_within = |(key, _): &Span, (start, end): &Span| match &end[..] {
        [] => key == start,
        [0] => key >= start,
        _ => key >= start && key < end,
    };
    begins_within(a, b) || begins_within(b, a)
}
