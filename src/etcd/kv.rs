//! `Range`, `Put` and `DeleteRange`.
//!
//! A write that tells what it replaced, or leaves a part of that, is a transaction of one part (`txn`).

use std::sync::Arc;

use bytes::Bytes;
use tonic::Status;

use super::call::Call;
use super::error::{EtcdError, not_written};
use super::part;
use super::proto::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use super::txn::Answer;
use crate::types::{Condition, Key, KeyRange, MAX_KEY_BYTES, Operation, Outcome, TxnPart};

/// The keys that a request is about: `key` alone, those from it up to `end`, or, where `end` is a zero byte, all from it on.
pub fn range_of(key: &Bytes, end: &Bytes) -> Result<KeyRange, Status> {
    // No key is longer, so neither is a bound that means anything; and what goes into the log has a bound.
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

pub async fn range(request: RangeRequest, call: Arc<Call>) -> Result<RangeResponse, Status> {
    let _ = call.key.set(request.key.clone());
    Answer::to_read(request.serializable, &call).await?.range(&request).await
}

pub async fn put(request: PutRequest, call: Arc<Call>) -> Result<PutResponse, Status> {
    let _ = call.key.set(request.key.clone());
    match part::of_put(&request, &call)? {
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
                outcome => Err(not_written(outcome)),
            }
        }
        // In a box, so that a plain put does not carry its room.
        part => Box::pin(async { Answer::to_write(part, &call).await?.put(&request).await }).await,
    }
}

pub async fn delete_range(
    request: DeleteRangeRequest,
    call: Arc<Call>,
) -> Result<DeleteRangeResponse, Status> {
    let _ = call.key.set(request.key.clone());
    let range = range_of(&request.key, &request.range_end)?;
    if request.prev_kv {
        let part = TxnPart::Delete { range, with_previous: true };
        return Answer::to_write(part, &call).await?.delete(&request).await;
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
        outcome => Err(not_written(outcome)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_names_one_key_a_range_or_all_that_follow() {
        let range = |key: &'static [u8], end: &'static [u8]| {
            range_of(&Bytes::from_static(key), &Bytes::from_static(end)).ok()
        };
        let has =
            |range: &Option<KeyRange>, key: &[u8]| range.as_ref().expect("a range").contains(key);
        let one = range(b"a", b"");
        assert!(has(&one, b"a") && !has(&one, b"a\0") && !has(&one, b"b"));
        let all = range(b"\0", b"\0");
        assert!(has(&all, b"\0") && has(&all, b"\xff\xff"));
        let some = range(b"a", b"c");
        assert!(has(&some, b"bz") && !has(&some, b"c"));
        assert!(range(b"c", b"a").expect("no error").is_empty());
        assert_eq!(range(b"", b"\0"), None);
    }
}
