//! `POST /txn`: comparisons, and the operations of one of two branches, in one atomic write.
//!
//! The body is read against a limit, then item by item, so that a refusal says which item is wrong and why.
//! Bytes are text, or base64 under the name with `_base64`, as everywhere. What a transaction means stands in
//! [`crate::types::Txn`]; here is its JSON.

mod answer;
mod fields;

use actix_web::HttpRequest;
use bytes::Bytes;
use serde_json_borrow::Value;

use self::fields::{Fields, KEY, VALUE};
use super::body::{Cap, RequestBody};
use super::contract::parameters;
use super::error::{Answer, Code, Problem};
use super::kv::{carry_out, not_written};
use super::reply::Reply;
use super::target::{self, Params};
use super::{State, headers};
use crate::api::txn::TxnDone;
use crate::text;
use crate::types::{
    Compare, Key, KeyError, KeyRange, MAX_TXN_RANGE_ITEMS, Operand, Operation, Outcome, Relation,
    Txn, TxnOp,
};

/// Records that a range reads when it does not say.
const DEFAULT_LIMIT: usize = 100;

/// The lists of the body: comparisons, and the operations of either branch.
const LISTS: [&str; 3] = ["compare", "success", "failure"];

const EXAMPLE: &str = r#"{"compare":[{"key":"a","version":1}],"success":[{"op":"put","key":"a","value":"1"}],"failure":[{"op":"get","key":"a"}]}"#;

/// Carries a transaction out.
pub async fn post(request: &HttpRequest, body: &mut RequestBody, state: &State) -> Answer {
    let params = Params::parse(request.uri().query(), &[parameters::TXN])?;
    let forward = state.forwards(params.flag("redirect")?);
    let request_id = headers::request_id(request.headers())?;
    let (options, mut hold) = (&state.options, state.admission.hold());
    let cap = Cap::of_transactions(options);
    let bytes = body.read(cap, options.timeouts.request, &mut hold).await?;
    let txn = parse(&bytes, options.limits.max_txn_ops, Cap::of_values(options))?;
    drop(bytes);
    let operation = Operation::Txn(txn.clone());
    match carry_out(operation, request_id, forward, hold, request, state).await? {
        Outcome::Txn { succeeded, revision, results } => {
            let mut hold = state.admission.hold();
            hold.grow(answer::max_json_bytes(&results))?;
            let results = txn.branch(succeeded).iter().zip(results).map(answer::answer).collect();
            Ok(Reply::json(&TxnDone { succeeded, revision, results })
                .revision(revision)
                .holding(hold))
        }
        outcome => Err(not_written(outcome)),
    }
}

fn parse(bytes: &[u8], max_ops: usize, cap: Cap) -> Result<Txn, Problem> {
    let hinted = |problem: Problem| problem.hint(&format!("the body is JSON such as {EXAMPLE}"));
    let body = serde_json::from_slice(text::without_mark(bytes));
    let body = body.map_err(|error| hinted(bad(error.to_string())))?;
    let lists = lists(&body).map_err(hinted)?;
    for (list, items) in LISTS.iter().zip(&lists) {
        if items.len() > max_ops {
            let detail = format!(
                "{list} has {} items, a list of a transaction has at most {max_ops} \
                 (limits.max_txn_ops)",
                items.len()
            );
            return Err(Problem::new(Code::TooManyOps, detail).with("max_ops", max_ops));
        }
    }
    let [compare, success, failure] = lists;
    let compare = each("compare", compare, comparison)?;
    let success = each("success", success, |fields| operation(fields, cap))?;
    let failure = each("failure", failure, |fields| operation(fields, cap))?;
    Txn::new(compare, success, failure).map_err(|error| bad(error.to_string()))
}

fn lists<'a>(body: &'a Value<'a>) -> Result<[Vec<Fields<'a>>; 3], Problem> {
    let mut body = Fields::of(body)?;
    let mut lists = [const { Vec::new() }; 3];
    for (name, list) in LISTS.into_iter().zip(&mut lists) {
        *list = each(name, body.list(name)?, Fields::of)?;
    }
    body.end()?;
    Ok(lists)
}

fn bad(detail: String) -> Problem {
    Problem::new(Code::BadBody, detail)
}

/// Reads the items of a list; an error begins with the item's place.
fn each<A, B>(
    list: &str,
    items: impl IntoIterator<Item = A>,
    read: impl Fn(A) -> Result<B, Problem>,
) -> Result<Vec<B>, Problem> {
    let one = |(at, item)| read(item).map_err(|problem| problem.at(&format!("{list}[{at}]")));
    items.into_iter().enumerate().map(one).collect()
}

fn comparison(mut fields: Fields<'_>) -> Result<Compare, Problem> {
    let key = fields.bytes(KEY)?;
    let is = fields.text("is")?;
    let operands = [
        fields.bytes(VALUE)?.map(Operand::Value),
        fields.take::<Option<_>>("version")?.map(Operand::Version),
        fields.take::<Option<_>>("create_revision")?.map(Operand::CreateRevision),
        fields.take::<Option<_>>("mod_revision")?.map(Operand::ModRevision),
        fields.take::<Option<_>>("exists")?.map(Operand::Exists),
    ];
    fields.end()?;
    let is = match is {
        None => Relation::Equal,
        Some(name) => {
            let known = Relation::NAMES.iter().find(|(known, _)| *known == name);
            let none = || bad(format!("{name:?} is none of = != < <= > >=")).at("is");
            known.ok_or_else(none)?.1
        }
    };
    let mut operands = operands.into_iter().flatten();
    let (Some(to), None) = (operands.next(), operands.next()) else {
        let detail = "compare with one of value, version, create_revision, mod_revision and exists";
        return Err(bad(detail.to_owned()));
    };
    if matches!(to, Operand::Exists(_)) && !matches!(is, Relation::Equal | Relation::NotEqual) {
        return Err(bad("exists is true or false, and compared by = or !=".to_owned()));
    }
    Ok(Compare { key: key_of(key)?, is, to })
}

fn operation(mut fields: Fields<'_>, cap: Cap) -> Result<TxnOp, Problem> {
    let op = match fields.get("op") {
        Some(Value::Str(op)) => &**op,
        Some(_) => return Err(bad("takes put, get, range or delete".to_owned()).at("op")),
        None => return Err(bad("missing field `op`".to_owned())),
    };
    match op {
        "put" => {
            let (key, value) = (fields.bytes(KEY)?, fields.bytes(VALUE)?);
            let (ttl, lease) = (fields.text("ttl")?, fields.text("lease")?);
            fields.end()?;
            let value = value.ok_or_else(|| bad("a put needs value or value_base64".to_owned()))?;
            if value.len() > cap.bytes {
                return Err(cap.exceeded());
            }
            let ttl = ttl.map(text::duration).transpose();
            let ttl =
                ttl.map_err(|why| bad(format!("takes a duration, such as 30s: {why}")).at("ttl"))?;
            let lifetime = target::lifetime(ttl, lease)?;
            Ok(TxnOp::Put { key: key_of(key)?, value, lifetime })
        }
        "get" => {
            let key = fields.bytes(KEY)?;
            fields.end()?;
            Ok(TxnOp::Get { key: key_of(key)? })
        }
        "range" => {
            let bounds = fields.bounds()?;
            let limit = fields.take::<Option<_>>("limit")?.unwrap_or(DEFAULT_LIMIT);
            let (reverse, keys_only) = (fields.take("reverse")?, fields.take("keys_only")?);
            fields.end()?;
            if !(1..=MAX_TXN_RANGE_ITEMS).contains(&limit) {
                return Err(bad(format!("takes 1 to {MAX_TXN_RANGE_ITEMS}")).at("limit"));
            }
            let range = range_of(bounds)?;
            let range =
                range.ok_or_else(|| bad("a range needs prefix, start or end".to_owned()))?;
            Ok(TxnOp::Range { range, limit, reverse, keys_only })
        }
        "delete" => {
            let (key, bounds) = (fields.bytes(KEY)?, fields.bounds()?);
            fields.end()?;
            let range = match (range_of(bounds)?, key) {
                (None, key) => KeyRange::only(&key_of(key)?),
                (Some(range), None) => range,
                (Some(_), Some(_)) => {
                    return Err(bad("a delete is of a key, or of a range".to_owned()));
                }
            };
            Ok(TxnOp::Delete { range })
        }
        _ => {
            let known = "`put`, `get`, `range`, `delete`";
            Err(bad(format!("unknown variant `{op}`, expected one of {known}")))
        }
    }
}

fn key_of(bytes: Option<Bytes>) -> Result<Key, Problem> {
    Ok(Key::new(bytes.ok_or(KeyError::Empty)?)?)
}

fn range_of([prefix, start, end]: [Option<Bytes>; 3]) -> Result<Option<KeyRange>, Problem> {
    if prefix.is_none() && start.is_none() && end.is_none() {
        return Ok(None);
    }
    if end.as_ref().is_some_and(Bytes::is_empty) {
        let detail = "is empty; leave it out to reach the last key";
        return Err(bad(detail.to_owned()).at("end"));
    }
    let between = KeyRange { start: start.unwrap_or_default(), end };
    Ok(Some(KeyRange::prefix(prefix.unwrap_or_default()).intersect(&between)))
}
