//! Routing, and the processing common to all requests.
//!
//! Routes are matched on the raw path against the table in [`super::contract`]. The web framework's router is not used
//! because it partly decodes a path before matching: keys that contain a newline would not be found, and `%25` would
//! not be decoded to `%` like other escapes.
//!
//! Every request passes through [`serve`], which assigns its ID, records metrics, enforces the header size limit and
//! names the serving node in the response.

use std::sync::Arc;

use actix_web::body::{BodySize, MessageBody};
use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{ConnectionType, Method};
use actix_web::{HttpRequest, HttpResponse, web};
use tokio::time::Instant;

use super::access_control::{self, ClientCertificate, Credentials, RequiredPermission};
use super::access_log::{RequestInfo, RequestTracker};
use super::admin::{cluster, log_level, users};
use super::contract::{self, Endpoint, Resource};
use super::error::{Code, HandlerResult, Problem};
use super::protocol::body::RequestBody;
use super::protocol::connection::Control;
use super::protocol::cors;
use super::protocol::headers::{REQUEST_ID, SERVED_BY};
use super::protocol::target::{self, Params};
use super::trace::RequestContext;
use super::{
    State, client_certificate, console, host, kv, kvs, leases, listener, metastore, replay, scan,
    txn, watch,
};
use crate::frontend::refusal::Refusal;
use crate::frontend::request_key::RequestKey;
use crate::frontend::top::{self, StreamKind};
use crate::frontend::{protected_mode, trace};

/// Health probes, which need no client certificate because a kubelet cannot present one.
const PROBES: [&str; 2] = ["/livez", "/readyz"];

/// The other paths that are served beyond the limit on connections, so that monitoring and `doctor` can report it.
const DIAGNOSTICS: [&str; 4] = ["/health", "/metrics", "/status", "/cluster/health"];

/// The paths that the setting `local_status` opens to loopback clients.
const LOCAL_STATUS: [&str; 3] = ["/status", "/raft/config", "/raft/stats"];

const NEEDS_TLS: &str = "this node has TLS, so it serves plain HTTP only to its own machine; use the HTTP API at https_addr, or set \
    plain_http (CONURE_PLAIN_HTTP=true) on the node";

/// Handles a request. This is the server's only service.
pub(crate) async fn serve(
    request: HttpRequest,
    payload: web::Payload,
    root_state: web::Data<State>,
) -> HttpResponse {
    let (state, path) = root_state.store_for_path(request.uri().path());
    let started = Instant::now();
    let client_request_id = request.headers().get(REQUEST_ID).and_then(|id| id.to_str().ok());
    let context = RequestContext::new(request.peer_addr(), client_request_id, &state.request_ids);
    let is_metastore = state.options.bare_addrs.contains(&listener::listen_address(&request));
    let matched = if is_metastore { None } else { contract::find(path) };
    let is_console = !is_metastore && matched.is_none() && console::is_requested(path, &request);
    let mut body = RequestBody::new(&request, payload);
    let allowed_origin = cors::allowed(&request, &state.options.origins);
    let required = required_permission(&request, path, matched, is_metastore, state);
    let (route, key_field, path_param) = match matched {
        Some((resource, path_param)) => (resource.label, resource.path.key_field(), path_param),
        // `bare` is the route label of the metaStore listener.
        None if is_metastore => ("bare", "key", Some(metastore::raw_target(&request))),
        None if is_console => ("console", "key", None),
        None if state.gateway.replica.is_some() => (kvs::label(path), "key", None),
        None => ("none", "key", None),
    };
    if let Some(key) = RequestKey::from_target(path_param, request.uri().query()) {
        context.key.get_or_init(|| key);
    }
    let tracker = RequestTracker::start(
        state,
        RequestInfo {
            context: &context,
            started,
            method: method_label(request.method()),
            route,
            key_field,
            required,
            is_access_control: ["login", "access"].contains(&route),
            waits_for_other_clients: false,
        },
    );
    let certificate = request.conn_data::<Arc<ClientCertificate>>();
    let connection = request.conn_data::<Control>();
    let handling = async {
        if let Some(connection) = connection.filter(|it| it.handle().is_in_lobby())
            && (is_metastore || !PROBES.contains(&path) && !DIAGNOSTICS.contains(&path))
        {
            let _paused = connection.pause_reading();
            Box::pin(connection.handle().wait_for_permit()).await?;
        }
        check_header_size(&request, state.options.limits.max_header_bytes)?;
        let restrictions = listener::restrictions(&request, state);
        host::check(restrictions, hosts(&request), state).await?;
        if allowed_origin.is_none() {
            // The console's files are public. Behind a proxy that rewrites `Host`, its own modules look cross-origin.
            if !is_console {
                cors::check(&request)?;
            }
        } else if let Some(reply) = cors::preflight(&request) {
            return Ok(reply);
        }
        if required != RequiredPermission::Nothing || !PROBES.contains(&path) {
            if restrictions.lacks_required_tls {
                return Err(Problem::new(Code::LocalOnly, NEEDS_TLS));
            }
            if restrictions.needs_credentials
                && (is_metastore || !kvs::is_authenticated_replication(path, &request, state))
            {
                protected_mode::check(|| extract_credentials(&request, started), required, state)
                    .await?;
            }
            let checked = access_control::check_certificate(certificate, required, state);
            checked.map_err(|refusal| Refusal::Unauthorized(refusal.to_string()))?;
        }
        if state.gateway.replica.is_some() && path != "/livez" {
            kvs::support::check_membership(&request, state)?;
        }
        if access_control::startup::must_catch_up(required, state) && needs_current_users(&request)
        {
            Box::pin(access_control::startup::catch_up(state)).await?;
        }
        if route == "login" && access_control::is_auth_disabled(state) {
            // The first user may have just been created.
            Box::pin(access_control::refresh_rules(state)).await;
        }
        if let Err(refusal) =
            access_control::authenticate(|| extract_credentials(&request, started), required, state)
                .await
        {
            // A rate-limited write may be the retry of one that was applied, so its handler refuses it, after looking
            // that up (see `replay`). The handlers of a KVS node do not, so there it is refused at once.
            let resource = matched.filter(|_| state.gateway.replica.is_none());
            let operation = resource.and_then(|(resource, _)| resource.operation(request.method()));
            replay::defer_rate_limit(
                refusal,
                operation.map(|operation| operation.endpoint),
                &request,
            )?;
        }
        if is_console {
            return console::serve(path, &request, state);
        }
        match is_metastore {
            // Boxed, so that it does not enlarge the future of every other request.
            true => Box::pin(metastore::handle(&request, &mut body, state)).await,
            false => match try_kvs_api(path, matched, &request, &mut body, state).await {
                Some(result) => result,
                None => dispatch(&request, &mut body, state, matched).await,
            },
        }
    };
    let reply = match context.clone().scope(handling).await {
        Ok(reply) => reply,
        Err(problem) => {
            if let Some(limit) = problem.exceeded_limit() {
                state.metrics.limit_reached(limit);
            }
            let refusal = async {
                let problem = explain_forbidden(problem, required, &request, state);
                if is_metastore {
                    return metastore::error_reply(problem, &request);
                }
                let problem = replay::mark_if_applied_earlier(problem, &request, state).await;
                let result = if route == "watch" {
                    watch::postpone(problem, &request)
                } else {
                    Err(problem)
                };
                result
                    .unwrap_or_else(|problem| problem.with("request_id", &*context.id).into_reply())
            };
            Box::pin(context.clone().scope(refusal)).await
        }
    };
    // A connection in the lobby ends with this response, and others wait for its place.
    if !connection.is_some_and(|it| it.handle().is_in_lobby()) {
        body.discard().await;
    }
    let id = HeaderValue::from_str(&context.id).expect("request IDs are visible ASCII");
    let id_headers = [(SERVED_BY, state.served_by.clone()), (REQUEST_ID, id)];
    let stream_kind =
        if route == "watch" { StreamKind::Subscription } else { StreamKind::Transfer };
    let reply = reply.counting_stream(|| top::count_stream(context.clone(), stream_kind, state));
    let mut response = reply.finish(id_headers, body.into_unread());
    if state.gateway.replica.is_some() && matched.is_some() {
        kvs::support::filter_headers(response.headers_mut());
    }
    // Close the connection before its client certificate expires, so that a client with a renewed certificate
    // reconnects without seeing an error.
    if certificate
        .is_some_and(|certificate| !certificate.is_valid_for(state.options.keep_alive, state))
    {
        response.head_mut().set_connection_type(ConnectionType::Close);
    }
    // A load balancer gives the client's next connection to another node. Without one, the client queues behind those that wait.
    if state.drain.is_in_progress() || connection.is_some_and(|it| it.handle().should_give_way()) {
        response.head_mut().set_connection_type(ConnectionType::Close);
    }
    // A watcher that was refused must not keep the memory that is left for new connections.
    if route == "watch" && response.status() == StatusCode::TOO_MANY_REQUESTS {
        response.head_mut().set_connection_type(ConnectionType::Close);
    }
    if let Some(allowed_origin) = allowed_origin {
        cors::add_cors_headers(allowed_origin, &mut response);
    }
    context.add_bytes(request.uri().path_and_query().map_or(0, |target| target.as_str().len()));
    if let BodySize::Sized(len_bytes) = response.body().size() {
        context.add_bytes(len_bytes as usize);
    }
    tracker.finish(response.status().as_u16(), started.elapsed());
    response
}

/// Replaces a 403 whose cause is not a missing permission, but a change of the access rules during the request.
fn explain_forbidden(
    problem: Problem,
    required: RequiredPermission,
    request: &HttpRequest,
    state: &State,
) -> Problem {
    if !problem.is(Code::Forbidden) || required == RequiredPermission::Nothing {
        return problem;
    }
    let cause = match Problem::of_lapse(&access_control::StreamAuth::capture(state)) {
        None => return problem,
        // The credentials were ignored, and may be valid.
        Some(_) if trace::permissions().is_none() && has_credentials(request) => {
            Problem::new(Code::NotReady, "authentication has just been enabled; retry the request")
        }
        Some(lapse) => lapse,
    };
    problem.replace_with(cause)
}

fn hosts(request: &HttpRequest) -> impl Iterator<Item = &str> {
    request
        .headers()
        .get_all(header::HOST)
        .map(|host| host.to_str().unwrap_or(host::NON_ASCII_HOST))
}

fn extract_credentials(request: &HttpRequest, arrived: Instant) -> Credentials<'_> {
    let authorization = request.headers().get(header::AUTHORIZATION).map(HeaderValue::as_bytes);
    Credentials {
        authorization,
        certificate: authorization.is_none().then(|| client_certificate(request)).flatten(),
        peer: request.peer_addr().map(|peer| peer.ip()),
        arrived,
    }
}

/// Returns whether a request must be authenticated against up-to-date users and roles: it presents credentials and is
/// not a stale read.
fn needs_current_users(request: &HttpRequest) -> bool {
    has_credentials(request) && !target::has_true_flag(request.uri().query(), "stale")
}

fn has_credentials(request: &HttpRequest) -> bool {
    request.headers().contains_key(header::AUTHORIZATION) || client_certificate(request).is_some()
}

/// Returns the permission that a request requires.
fn required_permission(
    request: &HttpRequest,
    path: &str,
    matched: Option<(&'static Resource, Option<&str>)>,
    is_metastore: bool,
    state: &State,
) -> RequiredPermission {
    if is_metastore {
        return metastore::required_permission(request);
    }
    if state.options.has_local_status
        && LOCAL_STATUS.contains(&path)
        && request.peer_addr().is_some_and(|peer| peer.ip().to_canonical().is_loopback())
        && hosts(request).all(host::is_private)
    {
        return RequiredPermission::Nothing;
    }
    if state.gateway.replica.is_some()
        && let Some(required) = kvs::required_permission(path, request.method())
    {
        return required;
    }
    let operation = matched.and_then(|(resource, _)| resource.operation(request.method()));
    // An unknown route needs no permission: it is refused for every client.
    operation
        .map_or(RequiredPermission::Nothing, |operation| operation.endpoint.required_permission())
}

/// Handles the request with the KVS API, which takes precedence over the native API on a KVS node. Returns `None` if
/// the KVS API does not apply.
async fn try_kvs_api(
    path: &str,
    matched: Option<(&'static Resource, Option<&str>)>,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> Option<HandlerResult> {
    let replicas = state.gateway.replica.as_ref()?;
    if let Some(operation) = matched.and_then(|(resource, _)| resource.operation(request.method()))
        && let Err(problem) = kvs::support::check(operation, request, state)
    {
        return Some(Err(problem));
    }
    kvs::handle(path, replicas, request, body, state).await
}

async fn dispatch(
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
    matched: Option<(&'static Resource, Option<&str>)>,
) -> HandlerResult {
    let Some((resource, path_param)) = matched else {
        return Err(Problem::new(
            Code::NotFound,
            "unknown path; GET /openapi.json lists all endpoints",
        ));
    };
    let Some(operation) = resource.operation(request.method()) else {
        return Err(method_not_allowed(&resource.allowed_methods()));
    };
    if operation.parameters.is_empty() {
        Params::parse(request.uri().query(), &[])?;
    }
    // The lease ID, used only by routes that have one in their path.
    let id = path_param.unwrap_or_default();
    let is_range = path_param.is_none() && scan::is_range_request(request);
    // An async function's future is as large as the largest future that it awaits, and is moved several times. So all
    // but the most frequent handlers are boxed.
    match operation.endpoint {
        Endpoint::Plain(_, handler) => {
            let params = Params::parse(request.uri().query(), operation.parameters)?;
            handler(params, request, state).await
        }
        Endpoint::Read if is_range => Box::pin(scan::get(request, state)).await,
        Endpoint::Read => kv::get(request, path_param, state).await,
        Endpoint::Put => kv::put(request, path_param, body, state).await,
        Endpoint::Delete if is_range => Box::pin(scan::delete(request, state)).await,
        Endpoint::Delete => Box::pin(kv::delete(request, path_param, state)).await,
        Endpoint::Modify => Box::pin(kv::modify::post(request, path_param, body, state)).await,
        Endpoint::Txn => Box::pin(txn::post(request, body, state)).await,
        Endpoint::ListLeases => Box::pin(leases::list(request, state)).await,
        Endpoint::GrantLease => Box::pin(leases::grant(request, body, state)).await,
        Endpoint::GetLease => Box::pin(leases::show(request, id, state)).await,
        Endpoint::RevokeLease => Box::pin(leases::revoke(request, id, state)).await,
        Endpoint::KeepAlive => Box::pin(leases::keep_alive(request, id, state)).await,
        Endpoint::Watch => Box::pin(watch::get(request, state)).await,
        Endpoint::Join => Box::pin(cluster::join(request, body, state)).await,
        Endpoint::Remove => Box::pin(cluster::remove(request, body, state)).await,
        Endpoint::Transfer => Box::pin(cluster::transfer(request, body, state)).await,
        Endpoint::SetLogLevel => Box::pin(log_level::put(request, body, state)).await,
        Endpoint::Login => Box::pin(users::login(request, body, state)).await,
        Endpoint::ChangeAccess => Box::pin(users::change(request, body, state)).await,
    }
}

/// Returns a 405 error that lists the resource's `allowed` methods.
pub(crate) fn method_not_allowed(allowed: &str) -> Problem {
    let header = HeaderValue::from_str(allowed).expect("names of methods are visible ASCII");
    Problem::new(Code::MethodNotAllowed, format!("allowed methods: {allowed}"))
        .header(header::ALLOW, header)
}

/// Enforces the configured header size limit. Memory use is bounded by the parser's own, larger limits.
fn check_header_size(request: &HttpRequest, max_bytes: usize) -> Result<(), Problem> {
    let line = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let fields = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
    let len_bytes = line + fields.sum::<usize>();
    if len_bytes <= max_bytes {
        return Ok(());
    }
    Err(Problem::new(
        Code::HeadTooLarge,
        format!(
            "request line and headers are {len_bytes} bytes, which exceeds the limit of {max_bytes}"
        ),
    ))
}

/// Returns a method's name for metrics and logs.
pub(crate) fn method_label(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::HEAD => "HEAD",
        Method::PUT => "PUT",
        Method::DELETE => "DELETE",
        Method::POST => "POST",
        _ => "other",
    }
}
