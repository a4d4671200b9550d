//! Quotas by prefix: `/quotas`.

use actix_web::HttpRequest;
use bytes::Bytes;
use tokio::time::Instant;

use crate::api::usage::{Quota, Quotas};
use crate::http::error::{Code, HandlerResult, Problem};
use crate::http::kv::item::max_json_bytes;
use crate::http::protocol::reply::Reply;
use crate::http::protocol::target::Params;
use crate::http::scan::usage;
use crate::http::{State, kv, node, trace};
use crate::types::{
    KeyRange, MAX_PREFIX_BYTES, Operation, Outcome, QuotaLimits, QuotaRefusal, since,
};

/// `GET`: measures the prefixes that have a quota and that the caller may read.
pub(crate) async fn list(params: Params, request: &HttpRequest, state: &State) -> HandlerResult {
    let deadline = Instant::now() + state.options.timeouts.request;
    let (read, _permit) = node::read(node::read_request(&params, state)?, request, state).await?;
    let limits = state.reads.run(&read.view, &(), |view, ()| view.quotas()).await;
    let limits = limits.map_err(|error| Problem::from_node(error, request))?;
    let mut hold = state.admission.hold();
    let json_bytes = limits.iter().map(|(prefix, _)| max_json_bytes(prefix.len())).sum();
    hold.wait_for(json_bytes, deadline).await?;
    let mut document = Quotas::default();
    document.revision = read.view.revision();
    for (prefix, limits) in limits {
        let range = KeyRange::prefix(prefix.clone());
        let usage = usage::measure(&state.reads, &read.view, range, true, deadline).await;
        let usage = usage.map_err(|error| error.into_problem(request))?;
        let mut quota = Quota::default();
        (quota.prefix, quota.bytes, quota.keys) = (prefix, usage.bytes, usage.keys);
        (quota.max_bytes, quota.max_keys) = (limits.bytes, limits.keys);
        document.quotas.push(quota);
    }
    Ok(Reply::json(&document).holding(hold))
}

/// `PUT`: replaces the limits of a prefix.
pub(crate) async fn set(params: Params, request: &HttpRequest, state: &State) -> HandlerResult {
    let limit = |name| params.count(name).map(|count| count.map(|count| count as u64));
    let limits = QuotaLimits { bytes: limit("max_bytes")?, keys: limit("max_keys")? };
    if limits == QuotaLimits::default() {
        let detail = "give at least one of them; DELETE removes a quota";
        return Err(Problem::parameter("max_bytes, max_keys", detail));
    }
    let [bytes, keys] = [limits.bytes, limits.keys].map(Option::unwrap_or_default);
    trace::record_subject(&format!("set_quota:{bytes}:{keys}"));
    change(prefix(&params)?, Some(limits), request, state).await
}

/// `DELETE`: removes the quota of a prefix.
pub(crate) async fn remove(params: Params, request: &HttpRequest, state: &State) -> HandlerResult {
    trace::record_subject("remove_quota");
    change(prefix(&params)?, None, request, state).await
}

fn prefix(params: &Params) -> Result<Bytes, Problem> {
    params.bytes("prefix").filter(|prefix| prefix.len() <= MAX_PREFIX_BYTES).ok_or_else(|| {
        let detail = format!(
            "is required, with at most {MAX_PREFIX_BYTES} bytes; an empty one covers all keys"
        );
        Problem::parameter("prefix", detail)
    })
}

async fn change(
    prefix: Bytes,
    limits: Option<QuotaLimits>,
    request: &HttpRequest,
    state: &State,
) -> HandlerResult {
    node::require_level(since::QUOTAS, "quotas", state).await?;
    let (operation, hold) = (Operation::SetQuota { prefix, limits }, state.admission.hold());
    match kv::execute_write(operation, None, true, hold, request, state).await? {
        Outcome::None => Ok(Reply::ok()),
        Outcome::QuotaRefused(refusal) => {
            let code =
                if refusal == QuotaRefusal::NotFound { Code::NotFound } else { Code::Refused };
            Err(Problem::new(code, refusal.to_string()))
        }
        outcome => Err(kv::outcome_to_problem(outcome)),
    }
}
