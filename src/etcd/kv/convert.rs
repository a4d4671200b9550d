//! Validation of requests, and their conversion to the operations that are stored in the log.

use tonic::Status;

use super::key_range;
use super::scan::RangeQuery;
use crate::etcd::error::{self, EtcdError, caused_by};
use crate::etcd::proto::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use crate::etcd::rpc::call::Call;
use crate::metrics::Limit;
use crate::types::{
    Key, KeyError, LeaseId, Lifetime, NestedTxn, RangeCompare, RangeOperand, Relation, TxnPart,
};

/// The default limit of items in each list of a transaction, as in etcd. A nested transaction has the limit of its
/// parent minus the length of the parent's longest list.
pub(crate) const MAX_ITEMS: usize = 128;

/// The maximum nesting depth of transactions, which follows from [`MAX_ITEMS`].
pub(crate) const MAX_DEPTH: usize = MAX_ITEMS;

/// The maximum total number of comparisons and operations in a transaction and those nested in it. Every member has to
/// decode and evaluate them all, and the limits per list alone would allow billions. The largest transaction with one
/// level of nesting has fewer than 25,000.
pub(crate) const MAX_TOTAL_ITEMS: usize = 32_768;

/// Reports a transaction that exceeds [`MAX_TOTAL_ITEMS`].
pub(crate) fn too_many_in_total() -> Status {
    error::invalid(format_args!(
        "too many operations in txn request: unlike etcd, ConureDB allows at most {MAX_TOTAL_ITEMS} comparisons \
         and operations in all nested transactions together"
    ))
}

pub(crate) fn from_put(request: &PutRequest, call: &Call) -> Result<TxnPart, Status> {
    let PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease } = request;
    let key = Key::new(key.clone()).map_err(|error| match error {
        KeyError::Empty => EtcdError::EmptyKey.into(),
        KeyError::TooLong { .. } => caused_by(Limit::KeySize, EtcdError::TooLarge.into()),
    })?;
    if *ignore_value && !value.is_empty() {
        return Err(EtcdError::ValueProvided.into());
    }
    if *ignore_lease && *lease != 0 {
        return Err(EtcdError::LeaseProvided.into());
    }
    if value.len() > call.frontend().options.limits.max_value_bytes {
        return Err(EtcdError::TooLarge.into());
    }
    let lifetime = LeaseId::new(*lease as u64).map_or(Lifetime::Unbounded, Lifetime::Lease);
    Ok(TxnPart::Put {
        key,
        value: (!ignore_value).then(|| value.clone()),
        lifetime: (!ignore_lease).then_some(lifetime),
        with_previous: *prev_kv,
    })
}

pub(crate) fn from_delete(request: &DeleteRangeRequest) -> Result<TxnPart, Status> {
    let range = key_range(&request.key, &request.range_end)?;
    Ok(TxnPart::Delete { range, with_previous: request.prev_kv })
}

fn from_range(request: &RangeRequest) -> Result<TxnPart, Status> {
    let range = RangeQuery::from_request(request)?.range;
    Ok(TxnPart::Read {
        range,
        revision: u64::try_from(request.revision).ok().filter(|revision| *revision > 0),
    })
}

pub(crate) fn from_txn(request: &TxnRequest, call: &Call) -> Result<TxnPart, Status> {
    let txn = TxnPart::Txn(to_nested_txn(request, call.etcd.options.policy.max_txn_ops, call)?);
    if total_items(request) > MAX_TOTAL_ITEMS {
        return Err(too_many_in_total());
    }
    if txn.has_duplicate_key() {
        return Err(EtcdError::DuplicateKey.into());
    }
    Ok(txn)
}

fn total_items(request: &TxnRequest) -> usize {
    let ops = request.success.iter().chain(&request.failure);
    let op_items = |op: &RequestOp| 1 + op.request_txn.as_ref().map_or(0, total_items);
    request.compare.len() + ops.map(op_items).sum::<usize>()
}

fn to_nested_txn(request: &TxnRequest, max_items: usize, call: &Call) -> Result<NestedTxn, Status> {
    let TxnRequest { compare, success, failure } = request;
    let longest = compare.len().max(success.len()).max(failure.len());
    let nested_max_items = max_items.checked_sub(longest).ok_or(EtcdError::TooManyOps)?;
    let parts = |requests: &[RequestOp]| -> Result<Vec<TxnPart>, Status> {
        requests.iter().map(|request| from_op(request, nested_max_items, call)).collect()
    };
    Ok(NestedTxn {
        compare: compare.iter().map(from_compare).collect::<Result<_, _>>()?,
        success: parts(success)?,
        failure: parts(failure)?,
    })
}

fn from_op(request: &RequestOp, max_items: usize, call: &Call) -> Result<TxnPart, Status> {
    match request {
        RequestOp { request_range: Some(range), .. } => from_range(range),
        RequestOp { request_put: Some(put), .. } => from_put(put, call),
        RequestOp { request_delete_range: Some(delete), .. } => from_delete(delete),
        RequestOp { request_txn: Some(txn), .. } => {
            Ok(TxnPart::Txn(to_nested_txn(txn, max_items, call)?))
        }
        _ => Err(EtcdError::KeyNotFound.into()),
    }
}

pub(crate) fn from_compare(compare: &Compare) -> Result<RangeCompare, Status> {
    let range = key_range(&compare.key, &compare.range_end)?;
    let unknown =
        |what| Status::invalid_argument(format!("etcdserver: invalid comparison: {what}"));
    let relation = match compare.result {
        0 => Relation::Equal,
        1 => Relation::Greater,
        2 => Relation::Less,
        3 => Relation::NotEqual,
        _ => return Err(unknown("unknown result")),
    };
    let operand = match compare.target {
        0 => RangeOperand::Version(compare.version.unwrap_or_default()),
        1 => RangeOperand::CreateRevision(compare.create_revision.unwrap_or_default()),
        2 => RangeOperand::ModRevision(compare.mod_revision.unwrap_or_default()),
        3 => RangeOperand::Value(compare.value.clone().unwrap_or_default()),
        4 => RangeOperand::Lease(compare.lease.unwrap_or_default()),
        _ => return Err(unknown("unknown target")),
    };
    Ok(RangeCompare { range, is: relation, to: operand })
}
