//! `Range`, `Put` and `DeleteRange`.
//!
//! A write that returns the previous values, or keeps the current value or lease, runs as a single-operation
//! transaction (`txn`).

pub(crate) mod compact;
pub(crate) mod convert;
pub(crate) mod listing;
pub(crate) mod page_counts;
pub(crate) mod range_stream;
pub(crate) mod scan;
pub(crate) mod txn;

use std::sync::Arc;

use bytes::Bytes;
use tonic::Status;

use super::error::{EtcdError, from_rejected_write};
use super::rpc::call::Call;
use crate::frontend::node::log_range_delete;
use crate::frontend::trace;

use super::proto::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use crate::types::{Condition, Key, KeyRange, MAX_KEY_BYTES, Operation, Outcome, TxnPart};
use txn::ResponseBuilder;

/// Returns the range of a request: only `key` if `end` is empty, all keys from `key` on if `end` is a zero byte, and
/// `key..end` otherwise.
pub(crate) fn key_range(key: &Bytes, end: &Bytes) -> Result<KeyRange, Status> {
    // A bound never needs to be longer than the successor of the longest key. The check also limits the size of the
    // log entry.
    if key.len().max(end.len()) > MAX_KEY_BYTES + 1 {
        return Err(EtcdError::TooLarge.into());
    }
    let end = match &end[..] {
        _ if key.is_empty() => return Err(EtcdError::EmptyKey.into()),
        [] => Some([&key[..], &[0]].concat().into()),
        [0] => None,
        _ => Some(end.clone()),
    };
    Ok(KeyRange { start: key.clone(), end })
}

pub(crate) async fn range(request: RangeRequest, call: Arc<Call>) -> Result<RangeResponse, Status> {
    trace::record_key(&request.key);
    ResponseBuilder::for_read(request.serializable, &call).await?.range(&request).await
}

pub(crate) async fn put(request: PutRequest, call: Arc<Call>) -> Result<PutResponse, Status> {
    trace::record_key(&request.key);
    match convert::from_put(&request, &call)? {
        TxnPart::Put {
            key,
            value: Some(value),
            lifetime: Some(lifetime),
            with_previous: false,
        } => {
            let condition = Condition::None;
            let operation = Operation::Put { key, value, condition, lifetime };
            match call.write(operation).await? {
                Outcome::Put { revision, .. } => {
                    Ok(PutResponse { header: call.header(revision), prev_kv: None })
                }
                outcome => Err(from_rejected_write(outcome)),
            }
        }
        // Boxed, so that this large future does not enlarge the future of a plain put.
        part => {
            Box::pin(async { ResponseBuilder::for_write(part, &call).await?.put(&request).await })
                .await
        }
    }
}

pub(crate) async fn delete_range(
    request: DeleteRangeRequest,
    call: Arc<Call>,
) -> Result<DeleteRangeResponse, Status> {
    let is_range = !request.range_end.is_empty();
    let response = delete_keys(request, call).await?;
    if is_range && let Some(header) = &response.header {
        log_range_delete(response.deleted as u64, header.revision as u64);
    }
    Ok(response)
}

async fn delete_keys(
    request: DeleteRangeRequest,
    call: Arc<Call>,
) -> Result<DeleteRangeResponse, Status> {
    trace::record_key(&request.key);
    let range = key_range(&request.key, &request.range_end)?;
    if request.prev_kv {
        let part = TxnPart::Delete { range, with_previous: true };
        return ResponseBuilder::for_write(part, &call).await?.delete(&request).await;
    }
    let operation = match Key::new(request.key) {
        Ok(key) if request.range_end.is_empty() => {
            Operation::Delete { key, condition: Condition::None }
        }
        _ => Operation::DeleteRange { range },
    };
    match call.write(operation).await? {
        Outcome::Deleted { count, revision } => Ok(DeleteRangeResponse {
            header: call.header(revision),
            deleted: count as i64,
            prev_kvs: Vec::new(),
        }),
        outcome => Err(from_rejected_write(outcome)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_end_selects_one_key_a_range_or_an_open_range() {
        let range = |key: &'static [u8], end: &'static [u8]| {
            key_range(&Bytes::from_static(key), &Bytes::from_static(end)).ok()
        };
        let contains = |range: &Option<KeyRange>, key: &[u8]| {
            range.as_ref().expect("the range is valid").contains(key)
        };
        let one = range(b"a", b"");
        assert!(contains(&one, b"a") && !contains(&one, b"a\0") && !contains(&one, b"b"));
        let all = range(b"\0", b"\0");
        assert!(contains(&all, b"\0") && contains(&all, b"\xff\xff"));
        let bounded = range(b"a", b"c");
        assert!(contains(&bounded, b"bz") && !contains(&bounded, b"c"));
        assert!(range(b"c", b"a").expect("a reversed range is not an error").is_empty());
        assert_eq!(range(b"", b"\0"), None);
    }
}
