//! The plain HTTP endpoints on the etcd port: `/version`, `/health`, `/cluster/health`, `/cluster/top`, `/metrics`,
//! `/debug/vars` and the probes.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{self, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use http_body_util::Full;
use serde_json::json;
use tonic::Status;
use tonic::body::Body;

use super::probes;
use crate::etcd::cluster::members::{self, CLUSTER_VERSION, VERSION};
use crate::etcd::error::http_status;
use crate::etcd::rpc::call::Call;
use crate::frontend::access_control::RequiredPermission::Monitor;
use crate::frontend::{access_control, node, top};
use crate::metrics;

pub(crate) const JSON: &str = "application/json";

/// The headers of every response. As on the HTTP port, they prevent caching and rendering as a page.
const COMMON_HEADERS: [(HeaderName, &str); 4] = [
    (header::CACHE_CONTROL, "private, no-cache"),
    (header::CONTENT_SECURITY_POLICY, "sandbox; default-src 'none'"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
];

pub(crate) async fn serve(request: &Parts, call: Arc<Call>) -> Response<Body> {
    let (method, path, query) = (&request.method, request.uri.path(), request.uri.query());
    // As in etcd, this is no health check. It is the default method of HAProxy's checks.
    if method == Method::OPTIONS {
        return Response::new(Body::empty());
    }
    let (checks, query) = (probes::checks_for_path(path), query.unwrap_or_default());
    let is_known_path =
        matches!(path, "/version" | "/health" | "/metrics" | "/cluster/health" | "/debug/vars")
            || !checks.is_empty();
    if is_known_path && !matches!(*method, Method::GET | Method::HEAD) {
        return wrong_method();
    }
    match path {
        "/version" => {
            // The fields are in etcd's order, because scripts extract them by position.
            let version = format!(
                r#"{{"etcdserver":"{VERSION}","etcdcluster":"{CLUSTER_VERSION}","storage":"{CLUSTER_VERSION}"}}"#
            );
            reply(StatusCode::OK, JSON, full_body(version))
        }
        "/health" => {
            let checked = members::check_health(query, &call).await;
            let (status, reason) = match checked.and_then(|()| Ok(probes::report_ready(&call)?)) {
                Ok(()) => (StatusCode::OK, String::new()),
                Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason),
            };
            let is_healthy = (status == StatusCode::OK).to_string();
            let health = json!({ "health": is_healthy, "reason": reason });
            reply(status, JSON, full_body(health.to_string()))
        }
        "/cluster/health" => {
            let health = node::cluster_health(call.frontend()).await;
            reply(StatusCode::OK, JSON, full_body(json!(health).to_string()))
        }
        "/debug/vars" => match node::status(call.frontend()).await {
            Ok(status) => {
                let [id, lead] = [call.state().node_id, status.leader.map_or(0, |it| it.node_id)]
                    .map(|id| format!("{id:x}"));
                let (term, commit, applied) =
                    (status.term, status.commit_index, status.applied_index);
                let raft = json!({ "id": id, "lead": lead, "term": term, "commit": commit, "applied": applied });
                reply(StatusCode::OK, JSON, full_body(json!({ "raft.status": raft }).to_string()))
            }
            Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, &error.to_string()),
        },
        "/metrics" => {
            let accept =
                request.headers.get_all(header::ACCEPT).iter().flat_map(HeaderValue::to_str);
            let format = metrics::Format::negotiate(accept, metrics::Format::Classic);
            // Without users, the other ports may still be protected by certificates or by their addresses.
            let is_public =
                call.client.is_for_monitoring && access_control::is_auth_disabled(call.frontend());
            let may_monitor = access_control::reauthorize(call.frontend(), Monitor).is_ok();
            let tenants = (may_monitor && !is_public).then(|| call.frontend().tenant_series());
            let grpc = &call.etcd.grpc_metrics;
            match call.frontend().metrics.encode_for_etcd(grpc, VERSION, tenants) {
                Ok(metrics) => {
                    reply(StatusCode::OK, format.content_type(), full_body(format.convert(metrics)))
                }
                Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
            }
        }
        _ if !checks.is_empty() => match probes::run_all(path, checks, query, &call).await {
            Ok(lines)
                if query
                    .split('&')
                    .any(|parameter| parameter.split('=').next() == Some("verbose")) =>
            {
                text(StatusCode::OK, &format!("{lines}ok"))
            }
            Ok(_) => text(StatusCode::OK, "ok"),
            Err(lines) => text(StatusCode::SERVICE_UNAVAILABLE, lines.trim_end()),
        },
        _ if call.client.is_for_monitoring => {
            text(StatusCode::NOT_FOUND, "not found: this port serves only /metrics and the probes")
        }
        _ if !call.etcd.options.policy.has_json_gateway => {
            text(StatusCode::NOT_FOUND, "not found: the JSON gateway is disabled; use gRPC")
        }
        _ => text(
            StatusCode::NOT_FOUND,
            "not found: this port serves etcd's API over gRPC, and as JSON under /v3/; see docs/ETCD.md for \
             the supported calls",
        ),
    }
}

/// Serves `/cluster/top`. It is apart from [`serve`], which a port for monitoring uses for every path without a login.
pub(crate) async fn top(request: &Parts, call: Arc<Call>) -> Response<Body> {
    if !matches!(request.method, Method::GET | Method::HEAD) {
        return wrong_method();
    }
    let parameters = request.uri.query().unwrap_or_default().split_terminator('&');
    let parameters = parameters.map(|it| it.split_once('=').unwrap_or((it, "")));
    let unknown = parameters.clone().find(|(name, _)| !["by", "duration"].contains(name));
    let lookup = |name: &str| Some(parameters.clone().find(|it| it.0 == name)?.1.to_owned());
    let query = match unknown {
        Some((name, _)) => Err((name, "unknown parameter; use by or duration".to_owned())),
        None => top::Query::parse(lookup),
    };
    match query {
        Ok(query) => {
            let top = top::of_cluster(query, call.frontend()).await;
            reply(StatusCode::OK, JSON, full_body(json!(top).to_string()))
        }
        Err((name, detail)) => text(StatusCode::BAD_REQUEST, &format!("{name}: {detail}")),
    }
}

fn wrong_method() -> Response<Body> {
    let mut refusal = text(StatusCode::METHOD_NOT_ALLOWED, "method not allowed; use GET");
    refusal.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
    refusal
}

/// Returns whether the query contains `name=value`. No name or value used here needs percent-decoding.
pub(crate) fn has_parameter(query: &str, name: &str, value: &str) -> bool {
    query.split('&').any(|parameter| parameter.split_once('=') == Some((name, value)))
}

/// Builds the plain-text response to a refused request, with the matching HTTP status.
pub(crate) fn error_response(refusal: &Status) -> Response<Body> {
    let status = StatusCode::from_u16(http_status(refusal));
    text(status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), refusal.message())
}

fn text(status: StatusCode, line: &str) -> Response<Body> {
    reply(status, "text/plain; charset=utf-8", full_body(format!("{line}\n")))
}

fn full_body(body: String) -> Body {
    Body::new(Full::new(Bytes::from(body)))
}

pub(crate) fn reply(status: StatusCode, media_type: &'static str, body: Body) -> Response<Body> {
    let mut reply = Response::new(body);
    *reply.status_mut() = status;
    let headers = reply.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    headers.extend(COMMON_HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    reply
}
