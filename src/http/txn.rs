//! `POST /txn`: evaluates comparisons and executes one of two branches, in one atomic write.
//!
//! The body is read within a size limit and then parsed item by item, so that an error names the invalid item and the
//! reason. As elsewhere in the API, bytes are given as text, or as base64 in a field with the suffix `_base64`.
//! [`crate::types::Txn`] defines the semantics, and this module the JSON format.

mod fields;
mod response;

use std::time::Duration;

use actix_web::HttpRequest;
use bytes::Bytes;
use serde_json_borrow::Value;
use tokio::time::Instant;

use self::fields::{Fields, KEY, VALUE};
use super::State;
use super::contract::parameters;
use super::error::{Code, HandlerResult, Problem};
use super::kv::{execute_write, modify, outcome_to_problem};
use super::protocol::body::{RequestBody, SizeLimit};
use super::protocol::headers;
use super::protocol::reply::Reply;
use super::protocol::target::{self, Params};
use crate::api::txn::ExtendedTxnDone;
use crate::frontend::json_shape::JsonShape;
use crate::text;
use crate::types::{
    Compare, ExtendedOp, ExtendedTxn, Key, KeyError, KeyRange, MAX_TXN_OPS, MAX_TXN_RANGE_ITEMS,
    Modification, Operand, Operation, Outcome, Relation, TxnOp, TxnResult,
};

/// The number of records that a range reads if it has no `limit`.
const DEFAULT_LIMIT: usize = 100;

/// The lists of the body: comparisons, and the operations of either branch.
const LISTS: [&str; 3] = ["compare", "success", "failure"];

/// The maximum number of JSON values in a body: enough for the longest lists that any setting allows, with every field
/// set. The parsed tree needs up to 100 bytes per value.
const MAX_VALUES: usize = LISTS.len() * (MAX_TXN_OPS + 1) * 16;

const EXAMPLE: &str = r#"{"compare":[{"key":"a","version":1}],"success":[{"op":"put","key":"a","value":"1"}],"failure":[{"op":"get","key":"a"}]}"#;

/// Parses and executes a transaction.
pub(crate) async fn post(
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    let params = Params::parse(request.uri().query(), &[parameters::TXN])?;
    let forward = state.should_forward(params.flag("redirect")?);
    let request_id = headers::idempotency_key(request.headers())?;
    let (options, mut hold) = (&state.options, state.admission.hold());
    let body_limit = SizeLimit::for_transactions(options);
    let bytes = body.read(body_limit, options.timeouts.request, &mut hold).await?;
    let extended = parse(&bytes, options.limits.max_txn_ops, SizeLimit::for_values(options))?;
    drop(bytes);
    // A session stores a checksum of the encoding, so a retry needs the same form on every release.
    let operation = if extended.rules.is_empty() {
        Operation::Txn(extended.txn.clone())
    } else {
        Operation::ExtendedTxn(extended.clone())
    };
    let request_bytes = operation.payload_bytes();
    match execute_write(operation, request_id, forward, hold, request, state).await? {
        Outcome::Txn { succeeded, revision, mut results } => {
            let mut hold = state.admission.hold();
            let (len_bytes, deadline) =
                (response::max_json_bytes(&results), Instant::now() + options.timeouts.request / 2);
            let present_bytes = request_bytes + results.iter().map(found_bytes).sum::<usize>();
            if let Err(refusal) = hold.wait_with(present_bytes, len_bytes, deadline).await {
                // A transaction that has written must not be reported as refused. If its results cannot even wait for the
                // byte budget, those of its reads are omitted from the response instead, by marking them `Forgotten`.
                let is_read = |result: &TxnResult| {
                    matches!(result, TxnResult::Found { .. } | TxnResult::Forgotten)
                };
                if results.iter().all(is_read) {
                    return Err(refusal.into());
                }
                let reads = results.iter_mut().filter(|result| is_read(result));
                reads.for_each(|result| *result = TxnResult::Forgotten);
            }
            let results = extended
                .txn
                .branch(succeeded)
                .iter()
                .zip(results)
                .map(response::to_response)
                .collect();
            Ok(Reply::json(&ExtendedTxnDone::new(succeeded, revision, results))
                .revision(revision)
                .holding(hold))
        }
        Outcome::NotModified { cause, index, revision }
            if let Some((_, key, increment)) = extended.adds().find(|(at, ..)| *at == index) =>
        {
            let (branch, index) = extended.locate(index);
            Err(modify::refusal(cause, key, &Modification::Add(*increment), revision)
                .at(&format!("{branch}[{index}]")))
        }
        outcome => Err(outcome_to_problem(outcome)),
    }
}

fn found_bytes(result: &TxnResult) -> usize {
    let TxnResult::Found { items, .. } = result else { return 0 };
    items.iter().map(|(key, record)| key.as_bytes().len() + record.value.len()).sum()
}

fn parse(bytes: &[u8], max_ops: usize, value_limit: SizeLimit) -> Result<ExtendedTxn, Problem> {
    if bytes.len() > MAX_VALUES && JsonShape::measure(bytes).values > MAX_VALUES {
        let detail = format!(
            "the body has more than {MAX_VALUES} JSON values; each list of a transaction is limited to \
             {max_ops} items (limits.max_txn_ops)"
        );
        return Err(Problem::new(Code::TooManyOps, detail).with("max_ops", max_ops));
    }
    let with_example = |problem: Problem| problem.hint(&format!("expected JSON such as {EXAMPLE}"));
    let body = serde_json::from_slice(text::strip_bom(bytes));
    let body = body.map_err(|error| with_example(bad_body(error.to_string())))?;
    let lists = parse_lists(&body).map_err(with_example)?;
    for (list, items) in LISTS.iter().zip(&lists) {
        if items.len() > max_ops {
            let detail = format!(
                "{list} has {} items, which exceeds the limit of {max_ops} per list (limits.max_txn_ops)",
                items.len()
            );
            return Err(Problem::new(Code::TooManyOps, detail).with("max_ops", max_ops));
        }
    }
    let [compare, success, failure] = lists;
    let compare = parse_each("compare", compare, parse_comparison)?;
    let success = parse_each("success", success, |fields| parse_operation(fields, value_limit))?;
    let failure = parse_each("failure", failure, |fields| parse_operation(fields, value_limit))?;
    ExtendedTxn::new(compare, success, failure).map_err(|error| bad_body(error.to_string()))
}

fn parse_lists<'a>(body: &'a Value<'a>) -> Result<[Vec<Fields<'a>>; 3], Problem> {
    let mut body = Fields::new(body)?;
    let mut lists = [const { Vec::new() }; 3];
    for (name, list) in LISTS.into_iter().zip(&mut lists) {
        *list = parse_each(name, body.list(name)?, Fields::new)?;
    }
    body.finish()?;
    Ok(lists)
}

fn bad_body(detail: String) -> Problem {
    Problem::new(Code::BadBody, detail)
}

/// Parses the items of a list, prefixing an error with the item's location.
fn parse_each<A, B>(
    list: &str,
    items: impl IntoIterator<Item = A>,
    mut parse_item: impl FnMut(A) -> Result<B, Problem>,
) -> Result<Vec<B>, Problem> {
    let parse_at =
        |(index, item)| parse_item(item).map_err(|problem| problem.at(&format!("{list}[{index}]")));
    items.into_iter().enumerate().map(parse_at).collect()
}

fn parse_comparison(mut fields: Fields<'_>) -> Result<Compare, Problem> {
    let key = fields.bytes(KEY)?;
    let relation = fields.text("is")?;
    let operands = [
        fields.bytes(VALUE)?.map(Operand::Value),
        fields.scalar::<Option<_>>("version")?.map(Operand::Version),
        fields.scalar::<Option<_>>("create_revision")?.map(Operand::CreateRevision),
        fields.scalar::<Option<_>>("mod_revision")?.map(Operand::ModRevision),
        fields.scalar::<Option<_>>("exists")?.map(Operand::Exists),
    ];
    fields.finish()?;
    let relation = match relation {
        None => Relation::Equal,
        Some(name) => {
            let known = Relation::NAMES.iter().find(|(known, _)| *known == name);
            let unknown_operator = || {
                bad_body(format!("invalid operator {name:?}; expected one of = != < <= > >="))
                    .at("is")
            };
            known.ok_or_else(unknown_operator)?.1
        }
    };
    let mut operands = operands.into_iter().flatten();
    let (Some(operand), None) = (operands.next(), operands.next()) else {
        let detail = "a comparison requires exactly one of value, version, create_revision, mod_revision and exists";
        return Err(bad_body(detail.to_owned()));
    };
    if matches!(operand, Operand::Exists(_))
        && !matches!(relation, Relation::Equal | Relation::NotEqual)
    {
        return Err(bad_body(
            "exists is a boolean and can be compared only with = or !=".to_owned(),
        ));
    }
    Ok(Compare { key: required_key(key)?, is: relation, to: operand })
}

fn parse_operation(mut fields: Fields<'_>, value_limit: SizeLimit) -> Result<ExtendedOp, Problem> {
    let op = match fields.get("op") {
        Some(Value::Str(op)) => &**op,
        Some(_) => {
            return Err(bad_body("must be put, get, range, delete or add".to_owned()).at("op"));
        }
        None => return Err(bad_body("missing field `op`".to_owned())),
    };
    match op {
        "put" => parse_put(fields, value_limit),
        "add" => parse_add(fields),
        "get" => {
            let key = fields.bytes(KEY)?;
            fields.finish()?;
            Ok(TxnOp::Get { key: required_key(key)? }.into())
        }
        "range" => {
            let bounds = fields.bounds()?;
            let limit = fields.scalar::<Option<_>>("limit")?.unwrap_or(DEFAULT_LIMIT);
            let (reverse, keys_only) = (fields.scalar("reverse")?, fields.scalar("keys_only")?);
            fields.finish()?;
            if !(1..=MAX_TXN_RANGE_ITEMS).contains(&limit) {
                return Err(
                    bad_body(format!("must be between 1 and {MAX_TXN_RANGE_ITEMS}")).at("limit")
                );
            }
            let range = range_from_bounds(bounds)?;
            let range = range
                .ok_or_else(|| bad_body("a range requires prefix, start or end".to_owned()))?;
            Ok(TxnOp::Range { range, limit, reverse, keys_only }.into())
        }
        "delete" => {
            let (key, bounds) = (fields.bytes(KEY)?, fields.bounds()?);
            fields.finish()?;
            let range = match (range_from_bounds(bounds)?, key) {
                (None, key) => KeyRange::only(&required_key(key)?),
                (Some(range), None) => range,
                (Some(_), Some(_)) => {
                    return Err(bad_body(
                        "a delete accepts either a key or a range, not both".to_owned(),
                    ));
                }
            };
            Ok(TxnOp::Delete { range }.into())
        }
        _ => {
            let known = "`put`, `get`, `range`, `delete`, `add`";
            Err(bad_body(format!("unknown variant `{op}`, expected one of {known}")))
        }
    }
}

fn parse_put(mut fields: Fields<'_>, value_limit: SizeLimit) -> Result<ExtendedOp, Problem> {
    let (key, value) = (fields.bytes(KEY)?, fields.bytes(VALUE)?);
    let (ttl, lease) = (fields.text("ttl")?, fields.text("lease")?);
    fields.finish()?;
    let value = value.ok_or_else(|| bad_body("a put requires value or value_base64".to_owned()))?;
    if value.len() > value_limit.bytes {
        return Err(value_limit.exceeded());
    }
    let ttl = ttl.map(|ttl| match ttl {
        target::KEEP_TTL => Ok(target::Ttl::Keep),
        ttl => parse_ttl(ttl).map(target::Ttl::Set),
    });
    Ok(match (target::lifetime(ttl.transpose()?, lease)?, required_key(key)?) {
        (Some(lifetime), key) => TxnOp::Put { key, value, lifetime }.into(),
        (None, key) => ExtendedOp::PutKeepingExpiry { key, value },
    })
}

fn parse_add(mut fields: Fields<'_>) -> Result<ExtendedOp, Problem> {
    let (key, delta) = (fields.bytes(KEY)?, fields.integer("delta")?);
    let (min, max, ttl) = (fields.integer("min")?, fields.integer("max")?, fields.text("ttl")?);
    fields.finish()?;
    let delta = delta.ok_or_else(|| bad_body("an add requires delta, such as -1".to_owned()))?;
    let ttl_ms = ttl.map(|ttl| target::ttl_ms(parse_ttl(ttl)?)).transpose()?;
    Ok(ExtendedOp::Add {
        key: required_key(key)?,
        increment: modify::increment(delta, min, max, ttl_ms)?,
    })
}

fn parse_ttl(ttl: &str) -> Result<Duration, Problem> {
    text::duration(ttl)
        .map_err(|error| bad_body(format!("must be a duration, such as 30s: {error}")).at("ttl"))
}

fn required_key(bytes: Option<Bytes>) -> Result<Key, Problem> {
    Ok(Key::new(bytes.ok_or(KeyError::Empty)?)?)
}

fn range_from_bounds(
    [prefix, start, end]: [Option<Bytes>; 3],
) -> Result<Option<KeyRange>, Problem> {
    if prefix.is_none() && start.is_none() && end.is_none() {
        return Ok(None);
    }
    if end.as_ref().is_some_and(Bytes::is_empty) {
        let detail = "must not be empty; omit it to include the last key";
        return Err(bad_body(detail.to_owned()).at("end"));
    }
    let between = KeyRange { start: start.unwrap_or_default(), end };
    Ok(Some(KeyRange::prefix(prefix.unwrap_or_default()).intersect(&between)))
}
