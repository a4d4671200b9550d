//! The differences from etcd 3.7 that the comparison accepts, each with its reason.

use std::collections::BTreeSet;

use conuredb::etcd::proto::*;

use super::request::{Reply, Request, Response, spans_of};

/// Returns whether a request must not be sent. etcd panics if a put keeps the value or the lease of a key that the same transaction has
/// deleted, which only a range without an end can do.
pub fn is_excluded(request: &Request) -> bool {
    let Request::Txn(txn) = request else { return false };
    let whole = RequestOp { request_txn: Some(txn.clone()), ..RequestOp::default() };
    let deletes = spans_of(&whole, |op| op.request_delete_range.is_some());
    deletes.iter().any(|(_, end)| end == "\0")
        && any_put(txn, |put| put.ignore_value || put.ignore_lease)
}

/// Returns whether two different replies are both correct.
pub fn is_accepted_difference(request: &Request, etcd: &Reply, other: &Reply) -> bool {
    match (request, etcd, other) {
        (Request::Watch(start), Ok(Response::Watch(etcd)), Ok(Response::Watch(other))) => {
            *etcd == without_first_deleted_values(*start, other.clone())
        }
        _ => reports_another_error(request, etcd, other),
    }
}

/// Clears `prev_kv` in the delete events at `start`, the first revision of a watch. If history was compacted to exactly
/// that revision, ConureDB still has the deleted values and etcd does not.
fn without_first_deleted_values(start: i64, mut response: WatchResponse) -> WatchResponse {
    for event in &mut response.events {
        if event.r#type != 0 && event.kv.as_ref().is_some_and(|kv| kv.mod_revision == start) {
            event.prev_kv = None;
        }
    }
    response
}

/// Clears `prev_kv` where a revision changes a key again. etcd reports the key as it was before the revision, and ConureDB what the
/// event has replaced, as both do in the response to the transaction.
pub fn clear_repeated_previous(events: &mut [Event]) {
    let mut seen = BTreeSet::new();
    for event in events {
        if !seen.insert(event.kv.as_ref().map(|kv| (kv.mod_revision, kv.key.clone()))) {
            event.prev_kv = None;
        }
    }
}

/// Returns whether both systems refused a request, for different reasons that both apply.
///
/// A request may fail for several reasons. etcd reports the first operation that fails, and within a put it checks the
/// lease before the key. ConureDB checks puts before reads, and the key before the lease.
fn reports_another_error(request: &Request, etcd: &Reply, other: &Reply) -> bool {
    let is_ambiguous = |put: &PutRequest| put.ignore_value && put.lease != 0;
    let has_ambiguous_put = match request {
        Request::Put(put) => is_ambiguous(put),
        Request::Txn(txn) => any_put(txn, is_ambiguous),
        _ => false,
    };
    let fails_with =
        |reply: &Reply, text| matches!(reply, Err((_, message)) if message.ends_with(text));
    let (no_lease, no_key) = ("requested lease not found", "key not found");
    let has_bad_read =
        fails_with(etcd, "is a future revision") || fails_with(etcd, "has been compacted");
    let has_bad_put = fails_with(other, no_lease) || fails_with(other, no_key);
    has_ambiguous_put && fails_with(etcd, no_lease) && fails_with(other, no_key)
        || matches!(request, Request::Txn(_)) && has_bad_read && has_bad_put
}

fn any_put(txn: &TxnRequest, matches: fn(&PutRequest) -> bool) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| {
        op.request_put.as_ref().is_some_and(matches)
            || op.request_txn.as_ref().is_some_and(|txn| any_put(txn, matches))
    })
}

/// Restricts a range to options that both systems interpret in the same way.
pub fn restrict_range(range: &mut RangeRequest) {
    // With a limit, a sort target and no sort order, etcd sorts only the first keys. ConureDB sorts all of them.
    if range.limit > 0 && range.sort_target != 0 && range.sort_order == 0 {
        range.sort_order = 1;
    }
    // In a transaction etcd may report a negative revision as compacted. Elsewhere a negative revision means the
    // current one, as it does in ConureDB.
    range.revision = range.revision.max(0);
}

/// Clears the fields of a reply that are not compared.
pub fn normalize(request: &Request, reply: &mut Reply) {
    let Ok(body) = reply else { return };
    match (request, &mut *body) {
        (Request::Range(request), Response::Range(response)) => clear_leases(request, response),
        (Request::Txn(request), Response::Txn(response)) => clear_txn_leases(request, response),
        _ => {}
    }
    match body {
        Response::Range(inner) => normalize_header(&mut inner.header),
        Response::Put(inner) => normalize_header(&mut inner.header),
        Response::DeleteRange(inner) => normalize_header(&mut inner.header),
        Response::Txn(inner) => normalize_txn(inner),
        Response::Compact(inner) => normalize_header(&mut inner.header),
        Response::LeaseGrant(inner) => normalize_header(&mut inner.header),
        Response::LeaseRevoke(inner) => normalize_header(&mut inner.header),
        Response::LeaseTimeToLive(inner) => {
            normalize_header(&mut inner.header);
            // The remaining time depends on the clock. A missing lease has -1.
            inner.ttl = inner.ttl.min(0);
            // etcd does not sort the keys.
            inner.keys.sort_unstable();
        }
        Response::LeaseLeases(inner) => {
            normalize_header(&mut inner.header);
            // The order is by expiry, which depends on the clock.
            inner.leases.sort_unstable_by_key(|lease| lease.id);
        }
        // ConureDB adds a reason when it cancels a watch as compacted.
        Response::Watch(inner) if inner.compact_revision > 0 => inner.cancel_reason.clear(),
        Response::Watch(_) => {}
    }
}

/// Clears the lease IDs in a `keys_only` response. etcd 3.7 serves such a request from an index that has no lease IDs,
/// unless it has to sort by value. Earlier etcd releases and ConureDB include the lease IDs.
fn clear_leases(request: &RangeRequest, response: &mut RangeResponse) {
    const SORT_BY_VALUE: i32 = 4;
    if request.keys_only && request.sort_target != SORT_BY_VALUE {
        response.kvs.iter_mut().for_each(|kv| kv.lease = 0);
    }
}

fn clear_txn_leases(request: &TxnRequest, response: &mut TxnResponse) {
    let ops = if response.succeeded { &request.success } else { &request.failure };
    for (op, result) in ops.iter().zip(&mut response.responses) {
        if let (Some(request), Some(response)) = (&op.request_range, &mut result.response_range) {
            clear_leases(request, response);
        }
        if let (Some(request), Some(response)) = (&op.request_txn, &mut result.response_txn) {
            clear_txn_leases(request, response);
        }
    }
}

/// Clears the cluster ID, the member ID and the term.
fn normalize_header(header: &mut Option<ResponseHeader>) {
    if let Some(header) = header {
        *header = ResponseHeader { revision: header.revision, ..ResponseHeader::default() };
    }
}

fn normalize_txn(txn: &mut TxnResponse) {
    normalize_header(&mut txn.header);
    for response in &mut txn.responses {
        if let Some(inner) = &mut response.response_range {
            normalize_header(&mut inner.header);
        }
        if let Some(inner) = &mut response.response_put {
            normalize_header(&mut inner.header);
        }
        if let Some(inner) = &mut response.response_delete_range {
            normalize_header(&mut inner.header);
        }
        if let Some(inner) = &mut response.response_txn {
            normalize_txn(inner);
            // etcd leaves the header of a nested transaction empty. ConureDB fills in the revision.
            inner.header = None;
        }
    }
}
