//! Writes as HTTP requests, and the responses that docs/API.md promises for their outcomes.

use conuredb::client::txn_document;
use conuredb::types::{
    AccessChange, Condition, ExtendedTxn, Increment, KeyRange, Lifetime, Modification,
    ModifyRefusal, Operation, Outcome, PutRule, TxnOp, TxnResult,
};
use serde_json::{Value, json};

use super::expected::{self, fits};
use super::{Method, Reply, Request};
use crate::deadlines::Deadlines;

/// The codes of the errors that report an outcome of the state machine.
const OUTCOME_CODES: [&str; 7] = [
    "quota_exceeded",
    "condition_failed",
    "key_not_found",
    "lease_not_found",
    "out_of_bounds",
    "not_an_integer",
    "key_has_lease",
];

/// Returns the request for an operation, if the API has one. Keys must need no escaping.
pub fn request(operation: &Operation) -> Option<Request> {
    let post = |path, document: Value| Request::new(Method::POST, path).body(document.to_string());
    Some(match operation {
        Operation::Put { key, value, condition, lifetime } => {
            let query = match lifetime {
                Lifetime::Unbounded => String::new(),
                Lifetime::Ttl { ms } => format!("?ttl={ms}ms"),
                Lifetime::Lease(id) => format!("?lease={id}"),
            };
            conditional(Method::PUT, format!("/kv/{key}{query}"), *condition).body(value.clone())
        }
        Operation::PutKeepingExpiry { key, value, condition } => {
            conditional(Method::PUT, format!("/kv?key={key}&ttl=keep"), *condition)
                .body(value.clone())
        }
        Operation::Delete { key, condition } => {
            conditional(Method::DELETE, format!("/kv/{key}"), *condition)
        }
        Operation::DeleteRange { range } => Request::new(Method::DELETE, range_target(range)?),
        Operation::DeleteRangeUpTo { range, limit } => {
            Request::new(Method::DELETE, format!("{}&limit={limit}", range_target(range)?))
        }
        Operation::Modify { key, condition, modification } => conditional(
            Method::POST,
            format!("/kv/{key}?{}", modification_query(modification)?),
            *condition,
        ),
        Operation::Txn(txn) => post("/txn", txn_document(txn)),
        Operation::ExtendedTxn(txn) => post("/txn", extended_document(txn)),
        Operation::LeaseGrant { ttl_ms: ms @ 1_000.. } => {
            post("/leases", json!({"ttl": format!("{ms}ms")}))
        }
        Operation::LeaseKeepAlive { id } => {
            Request::new(Method::POST, format!("/leases/{id}/keepalive"))
        }
        Operation::LeaseRevoke { id } => Request::new(Method::DELETE, format!("/leases/{id}")),
        Operation::Access(change) => match &**change {
            AccessChange::RemoveUser { name } => {
                post("/access", json!({"remove_user": {"name": name}}))
            }
            _ => return None,
        },
        _ => return None,
    })
}

/// Returns whether the request for an operation can carry an `Idempotency-Key`.
pub fn takes_idempotency_key(operation: &Operation) -> bool {
    !matches!(operation, Operation::LeaseKeepAlive { .. } | Operation::Access(_))
}

/// Returns whether a response tells what the state machine did.
pub fn has_outcome(reply: &Reply) -> bool {
    reply.status == 200 || OUTCOME_CODES.contains(&reply.code()) && reply.json["applied"] == "no"
}

/// Returns whether `reply` is the response to `operation` with this outcome.
pub fn reports(
    reply: &Reply,
    operation: &Operation,
    outcome: &Outcome,
    deadlines: &Deadlines,
) -> bool {
    let (status, document) = match outcome {
        Outcome::None => return reply.status == 200,
        Outcome::Put { revision, create_revision, version } => (
            200,
            json!({"revision": revision, "create_revision": create_revision, "version": version}),
        ),
        Outcome::Deleted { count, revision } => {
            let more = matches!(operation, Operation::DeleteRangeUpTo { .. }).then_some(false);
            (200, json!({"deleted": count, "revision": revision, "more": more}))
        }
        Outcome::PartlyDeleted { count, revision } => {
            (200, json!({"deleted": count, "revision": revision, "more": true}))
        }
        Outcome::ConditionFailed { current, revision } => (
            412,
            json!({"code": "condition_failed", "current_revision": current, "revision": revision}),
        ),
        Outcome::Txn { succeeded, revision, results } => {
            let (Operation::Txn(txn) | Operation::ExtendedTxn(ExtendedTxn { txn, .. })) = operation
            else {
                return false;
            };
            let pairs = txn.branch(*succeeded).iter().zip(results).enumerate();
            let results = pairs
                .map(|(index, (op, result))| txn_result(op, result, &reply.json["results"][index]));
            (
                200,
                json!({"succeeded": succeeded, "revision": revision, "results": Value::from_iter(results)}),
            )
        }
        Outcome::Lease(lease) => (
            200,
            json!({"id": lease.id.to_string(), "ttl_ms": lease.ttl_ms, "expires_at_ms": lease.expires_at_ms}),
        ),
        Outcome::QuotaExceeded(exceeded) => (
            409,
            json!({
                "code": "quota_exceeded", "prefix": String::from_utf8_lossy(&exceeded.prefix), "used": exceeded.used,
                "limit": exceeded.limit, "retryable": false,
            }),
        ),
        Outcome::NoLease(_) => (404, json!({"code": "lease_not_found"})),
        Outcome::Modified(modified) if modified.has_value => {
            (200, expected::record(&modified.record, false))
        }
        // A large value is read back, and is the current one if its revision has been trimmed.
        Outcome::Modified(modified) => {
            return reply.status == 200 && reply.revision >= Some(modified.record.mod_revision);
        }
        Outcome::NotModified { cause, revision, .. } => {
            let (status, code, value) = match cause {
                ModifyRefusal::NoKey => (404, "key_not_found", None),
                ModifyRefusal::Leased(_) => (409, "key_has_lease", None),
                ModifyRefusal::NotAnInteger => (409, "not_an_integer", None),
                ModifyRefusal::TargetExists => (412, "condition_failed", None),
                ModifyRefusal::OutOfBounds { current, .. } => {
                    (412, "out_of_bounds", Some(current.to_string()))
                }
                _ => return false,
            };
            (status, json!({"code": code, "revision": revision, "current_value": value}))
        }
        _ => return false,
    };
    reply.status == status && fits(&reply.json, &document, deadlines)
}

fn txn_result(op: &TxnOp, result: &TxnResult, actual: &Value) -> Value {
    match result {
        TxnResult::Put { create_revision, version } => {
            json!({"op": "put", "create_revision": create_revision, "version": version})
        }
        TxnResult::Added { value, create_revision, version } => {
            json!({"op": "add", "value": value.to_string(), "create_revision": create_revision, "version": version})
        }
        TxnResult::Deleted { count } => json!({"op": "delete", "deleted": count}),
        TxnResult::Found { items, has_more } if actual["forgotten"] != true => {
            let keys_only = matches!(op, TxnOp::Range { keys_only: true, .. });
            let mut items =
                items.iter().map(|(key, record)| expected::item(key.as_bytes(), record, keys_only));
            match op {
                TxnOp::Get { .. } => json!({"op": "get", "item": items.next()}),
                _ => json!({"op": "range", "items": Value::from_iter(items), "more": has_more}),
            }
        }
        _ => json!({"forgotten": true}),
    }
}

fn conditional(method: Method, target: String, condition: Condition) -> Request {
    let request = Request::new(method, target);
    match condition {
        Condition::None => request,
        Condition::Absent => request.header("if-none-match", "*"),
        Condition::Present => request.header("if-match", "*"),
        Condition::ModRevision(revision) => request.header("if-match", format!("\"{revision}\"")),
    }
}

fn range_target(range: &KeyRange) -> Option<String> {
    let [start, end] =
        [&range.start, range.end.as_ref()?].map(|bound| String::from_utf8_lossy(bound));
    Some(format!("/kv?start={start}&end={end}"))
}

fn modification_query(modification: &Modification) -> Option<String> {
    Some(match modification {
        Modification::Add(increment) => {
            let options = add_options(increment).map(|(name, text)| format!("&{name}={text}"));
            format!("add={}{}", increment.delta, String::from_iter(options))
        }
        Modification::Touch { ttl_ms } => format!("ttl={ttl_ms}ms"),
        Modification::Copy { to, overwrites, is_rename } => {
            format!(
                "{}={to}&overwrite={overwrites}",
                if *is_rename { "rename_to" } else { "copy_to" }
            )
        }
        _ => return None,
    })
}

fn add_options(increment: &Increment) -> impl Iterator<Item = (&'static str, String)> {
    let min = increment.min.map(|min| ("min", min.to_string()));
    let max = increment.max.map(|max| ("max", max.to_string()));
    [min, max, increment.ttl_ms.map(|ms| ("ttl", format!("{ms}ms")))].into_iter().flatten()
}

fn extended_document(extended: &ExtendedTxn) -> Value {
    let mut document = txn_document(&extended.txn);
    for (index, rule) in &extended.rules {
        let (branch, index) = extended.locate(*index);
        let op = &mut document[branch][index];
        if let PutRule::Add(increment) = rule {
            *op = json!({"op": "add", "key": op["key"], "delta": increment.delta});
            add_options(increment).for_each(|(name, text)| op[name] = text.into());
        } else {
            op["ttl"] = "keep".into();
        }
    }
    document
}
