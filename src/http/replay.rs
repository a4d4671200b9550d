//! Retried writes that are refused before the state machine can recognize their `Idempotency-Key`.
//!
//! The state machine recognizes a retry by consulting the session table when it applies the log entry. A retry may
//! never get that far: the disk is full, the node is overloaded, the user is over the rate limit, or there is no
//! leader. Reporting `applied: "no"` would then be wrong if the first attempt was applied. So after a refusal, and only
//! then, this module reads the session table directly:
//!
//! * [`stored_outcome`] returns the stored result in place of the refusal;
//! * [`mark_if_applied_earlier`] changes `applied` to `unknown` where the result cannot be returned, because the body
//!   was not read or the user has lost the permission.

use actix_web::http::Method;
use actix_web::{HttpMessage, HttpRequest};

use super::contract::Endpoint;
use super::error::{Code, Problem};
use super::protocol::headers;
use super::{State, access_control, trace};
use crate::frontend::node;
use crate::frontend::refusal::Refusal;
use crate::types::{Operation, Outcome, RequestId};
use conure_node::actors::messages::{Consistency, Read};

/// A request extension that marks a write as over its user's rate limit. The write is still parsed, so that the outcome
/// of an earlier attempt can be looked up, but it is never proposed.
struct RateLimited(Refusal);

/// Postpones the rate-limit refusal of a write with an idempotency key until [`check_deferred_refusal`]. Returns any
/// other refusal at once.
pub(crate) fn defer_rate_limit(
    refusal: Refusal,
    endpoint: Option<Endpoint>,
    request: &HttpRequest,
) -> Result<(), Refusal> {
    use Endpoint::{Delete, GrantLease, KeepAlive, Modify, Put, RevokeLease, Txn};
    // These handlers all write through `kv::execute_write`, which checks for the deferred refusal, and have no other
    // effect.
    let is_write = matches!(
        endpoint,
        Some(Put | Modify | Delete | Txn | GrantLease | RevokeLease | KeepAlive)
    );
    // Once a user is authenticated, `access_control::authenticate` returns `Overloaded` only for the rate limit.
    let is_rate_limit = matches!(refusal, Refusal::Overloaded(_)) && trace::permissions().is_some();
    if !(is_write && is_rate_limit && idempotency_key(request).is_some()) {
        return Err(refusal);
    }
    request.extensions_mut().insert(RateLimited(refusal));
    Ok(())
}

/// Returns the refusal that [`defer_rate_limit`] has postponed, if any.
pub(crate) fn check_deferred_refusal(request: &HttpRequest) -> Result<(), Refusal> {
    request.extensions().get::<RateLimited>().map_or(Ok(()), |limited| Err(limited.0.clone()))
}

/// Returns the outcome of an earlier attempt of a write that has just failed with `problem`.
pub(crate) async fn stored_outcome(
    problem: &Problem,
    operation: &Operation,
    request: &HttpRequest,
    state: &State,
) -> Option<Outcome> {
    // The client follows the redirect, and the leader will find the stored outcome.
    if problem.is(Code::NotLeader) {
        return None;
    }
    trace::record_write(operation.action(), operation.plan().as_ref());
    let authorized =
        access_control::authorize(state, operation.clone(), idempotency_key(request)).ok()?;
    let request_id = authorized.request_id?;
    if let Some(outcome) = look_up_session(&request_id, Some(operation), STALE, state).await {
        return Some(outcome);
    }
    // This node may not have applied the first attempt yet, so try a linearizable read. That is worthwhile only after
    // a full disk or overload: after other failures the cluster is unlikely to be able to serve such a read.
    if problem.is(Code::StorageFull) || problem.is(Code::Overloaded) {
        return look_up_session(&request_id, Some(operation), Consistency::Linearizable, state)
            .await;
    }
    None
}

/// Reports the outcome of a refused write as unknown if this node has applied a write with its idempotency key.
pub(crate) async fn mark_if_applied_earlier(
    problem: Problem,
    request: &HttpRequest,
    state: &State,
) -> Problem {
    const EARLY_REFUSALS: [Code; 7] = [
        Code::Unauthorized,
        Code::Overloaded,
        Code::Forbidden,
        Code::ReadOnly,
        Code::RequestTimeout,
        Code::ValueTooLarge,
        Code::TooManyOps,
    ];
    let is_write = [Method::PUT, Method::DELETE, Method::POST].contains(request.method());
    let is_candidate = is_write && EARLY_REFUSALS.iter().any(|code| problem.is(*code));
    let Some(request_id) = idempotency_key(request).filter(|_| is_candidate) else {
        return problem;
    };
    let request_id = match trace::permissions() {
        Some(permissions) => request_id.of_user(permissions.caller().who.name()),
        // Authentication is off, or was enabled after the first attempt.
        None => request_id,
    };
    match look_up_session(&request_id, None, STALE, state).await {
        None | Some(Outcome::NotOwner(_)) => problem,
        Some(_) => problem.applied_earlier(),
    }
}

const STALE: Consistency = Consistency::Stale { max_stale: None };

fn idempotency_key(request: &HttpRequest) -> Option<RequestId> {
    headers::idempotency_key(request.headers()).ok().flatten()
}

async fn look_up_session(
    request_id: &RequestId,
    operation: Option<&Operation>,
    consistency: Consistency,
    state: &State,
) -> Option<Outcome> {
    let read = Read { consistency, timeout: state.options.barrier_timeout, forward: true };
    let (read, _permit) =
        node::read_unrestricted(read, state.admission.read().ok()?, state).await.ok()?;
    read.view.session_outcome(request_id, operation).ok().flatten()
}
