//! The decision, for each route, parameter and header of the contract, whether an eventually consistent store keeps its
//! promise. The router enforces these tables, and the OpenAPI document of such a store is filtered by them.
//!
//! Each table returns `None` for a name that nobody has decided on, which fails the test below.

use actix_web::HttpRequest;
use actix_web::http::header::HeaderMap;

use crate::api::cluster::{REQUIRE_HEADER, REQUIRE_MEMBER};
use crate::frontend::eventual::{
    self, Claim, NO_LEADER, NO_TXNS_OR_LEASES, Need, Obstacle, USERS_ARE_IN_FILE,
};
use crate::frontend::trace;
use crate::http::contract::Operation;
use crate::http::error::{Code, Problem};
use crate::http::protocol::target;
use crate::http::{State, kv, scan};

const NO_MODIFICATIONS: &str = "a KVS node does not support add, touch, copy or rename: the last writer wins, so \
    concurrent changes would be lost; use a Raft store";
const NO_RANGE_DELETES: &str = "a KVS node does not support range deletes; delete one key at a time, as `conuresh \
    delete --prefix` does";
const NO_BOUND: &str = "a KVS node reads its own data, and cannot know which writes it lacks; omit `consistency` and \
    `max_stale`, or wait for one version with /kv/KEY?after=UUID";
const NO_RESTART_CHECK: &str =
    "a KVS node does not check its restart; run `conure-db kvs --check-config`";
const NO_QUOTAS: &str = "an eventually consistent store has no quotas by prefix: each node accepts writes on its own, so no \
    limit could be exact; limit its size with quota_bytes, or use a Raft store";
const USERS_OF_CLUSTER: &str =
    "the eventually consistent store has the users of its Raft cluster; omit /eventual";

/// The two kinds of eventually consistent store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Store {
    Standalone,
    AlongsideCluster,
}

impl Store {
    pub(crate) fn of(state: &State) -> Store {
        if state.cluster().is_some() { Store::AlongsideCluster } else { Store::Standalone }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Support {
    /// The promise holds if the node can provide this.
    Needs(Need),
    Refused(Code, &'static str),
}

const ALWAYS: Support = Support::Needs(Need::Nothing);

const fn claims(claim: Claim) -> Support {
    Support::Needs(Need::Claim(claim))
}

/// Returns the decision on an operation, by its ID.
pub(crate) fn of_operation(id: &str, store: Store) -> Option<Support> {
    Some(match id {
        "watch" => ALWAYS,
        // Their handlers also check a miss.
        "read" | "readKey" => claims(Claim::Value),
        "put" | "putKey" | "deleteKey" => claims(Claim::Write),
        "delete" => Support::Needs(Need::Update),
        "backup" | "pastKeys" => claims(Claim::AllKeys),
        "readyz" => claims(Claim::Readiness),
        "modify" | "modifyKey" => Support::Refused(Code::Refused, NO_MODIFICATIONS),
        "txn" | "leases" | "grantLease" | "lease" | "revokeLease" | "keepLeaseAlive" => {
            Support::Refused(Code::NotFound, NO_TXNS_OR_LEASES)
        }
        "quotas" | "setQuota" | "removeQuota" => Support::Refused(Code::Refused, NO_QUOTAS),
        "members" | "raftStats" | "join" | "remove" | "transfer" => {
            Support::Refused(Code::NotFound, NO_LEADER)
        }
        "login" | "whoAmI" | "access" | "changeAccess" if store == Store::AlongsideCluster => {
            Support::Refused(Code::NotFound, USERS_OF_CLUSTER)
        }
        "changeAccess" => Support::Refused(Code::NotFound, USERS_ARE_IN_FILE),
        "login" | "whoAmI" | "access" | "permissions" => ALWAYS,
        "status" | "health" | "clusterHealth" | "livez" | "metrics" | "openapi" => ALWAYS,
        "logLevel" | "setLogLevel" | "compact" | "backups" | "clusterTop" => ALWAYS,
        _ => return None,
    })
}

/// Returns the decision on a query parameter of a supported operation.
pub(crate) fn of_parameter(name: &str, operation: &str) -> Option<Support> {
    Some(match name {
        "prefix" | "start" | "end" | "limit" if operation == "delete" => {
            Support::Refused(Code::NotFound, NO_RANGE_DELETES)
        }
        "lease" => Support::Refused(Code::NotFound, NO_TXNS_OR_LEASES),
        "consistency" | "max_stale" => Support::Refused(Code::BadParameter, NO_BOUND),
        "restart" => Support::Refused(Code::BadParameter, NO_RESTART_CHECK),
        "history" => claims(Claim::AllKeys),
        // Its handler checks for all keys, because a browser must get that refusal as an ended stream.
        "initial" => ALWAYS,
        // Every read is local, and no node is a follower.
        "stale" | "redirect" => ALWAYS,
        // Revisions are those of this node. A cursor and `revision_from` name their node, and others refuse them.
        "revision" | "revision_from" | "from_revision" | "at" | "cursor" => ALWAYS,
        // A read with one of these is a range request, which `check` guards.
        "prefix" | "start" | "end" | "limit" | "reverse" | "keys_only" | "contains" => ALWAYS,
        "count_only" | "usage" | "delimiter" | "by" | "duration" => ALWAYS,
        "key" | "value" | "ttl" | "prev" | "plain" | "node" | "user" | "verbose" => ALWAYS,
        _ => return None,
    })
}

/// Returns whether a header, named in lower case, is honored in requests and kept in responses.
pub(crate) fn keeps_header(name: &str) -> Option<bool> {
    match name {
        // The age of the data is unknown, and there are no leases and no leader.
        "x-conure-stale-ms" | "x-conure-lease" | "location" => Some(false),
        // These refer to the revisions and the log of this node.
        "etag" | "if-match" | "if-none-match" | "idempotency-key" | "last-event-id" => Some(true),
        "x-conure-revision" | "x-conure-applied-index" | "x-conure-cluster-id" => Some(true),
        "x-conure-last-page" => Some(true),
        "x-conure-deleted" | "x-conure-ttl" | "x-conure-served-by" | "x-request-id" => Some(true),
        "cache-control" | "vary" | "content-disposition" | "x-accel-buffering" => Some(true),
        "content-security-policy" | "cross-origin-resource-policy" => Some(true),
        "x-content-type-options" | "retry-after" | "www-authenticate" => Some(true),
        _ => None,
    }
}

/// Refuses a client that requires a member if this node has left. This precedes authentication, because the users of such a
/// node may be outdated.
pub(crate) fn check_membership(request: &HttpRequest, state: &State) -> Result<(), Problem> {
    let Some(required) = request.headers().get(REQUIRE_HEADER) else { return Ok(()) };
    if !required.as_bytes().eq_ignore_ascii_case(REQUIRE_MEMBER.as_bytes()) {
        return Err(Problem::parameter("X-Conure-Require", "must be `member`"));
    }
    trace::require_member();
    Ok(eventual::check(Claim::Store, state)?)
}

/// Refuses a request whose promise this node cannot keep now.
pub(crate) fn check(
    operation: &Operation,
    request: &HttpRequest,
    state: &State,
) -> Result<(), Problem> {
    if operation.id.starts_with("modify") && !kv::modify::is_requested(request) {
        // The handler answers 405.
        return Ok(());
    }
    let is_scan = operation.id == "read" && scan::is_range_request(request);
    let parameters =
        target::names(request.uri().query()).filter_map(|name| of_parameter(name, operation.id));
    let decisions = of_operation(operation.id, Store::of(state)).into_iter().chain(parameters);
    for decision in decisions.chain(is_scan.then_some(claims(Claim::AllKeys))) {
        match decision {
            Support::Needs(need) => need.check(state)?,
            Support::Refused(code, reason) => return Err(Problem::new(code, reason)),
        }
    }
    Ok(())
}

/// Removes the response headers that would be untrue.
pub(crate) fn filter_headers(headers: &mut HeaderMap) {
    headers.retain(|name, _| keeps_header(name.as_str()) != Some(false));
}

impl From<Obstacle> for Problem {
    fn from(obstacle: Obstacle) -> Problem {
        let code = match obstacle {
            Obstacle::NotReady(_) => Code::NotReady,
            Obstacle::ReadOnly => Code::ReadOnly,
            Obstacle::Unsupported(_) => Code::NotFound,
        };
        Problem::new(code, obstacle.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::contract::{self, parameters};

    #[test]
    fn every_route_parameter_and_header_is_decided() {
        let mut undecided = Vec::new();
        for operation in contract::operations() {
            match of_operation(operation.id, Store::Standalone) {
                None => undecided.push(operation.id),
                Some(Support::Refused(..)) => continue,
                Some(Support::Needs(_)) => {}
            }
            let names = operation.parameters.iter().copied().flatten().map(|it| it.name);
            undecided.extend(names.filter(|name| of_parameter(name, operation.id).is_none()));
            let of_responses = operation.responses.iter().flat_map(|it| it.headers);
            let headers = of_responses.chain(operation.headers).chain(parameters::COMMON_HEADERS);
            undecided.extend(
                headers
                    .map(|it| it.name)
                    .filter(|name| keeps_header(&name.to_lowercase()).is_none()),
            );
        }
        assert_eq!(undecided, [""; 0], "decide whether a KVS node keeps these promises");
    }
}
