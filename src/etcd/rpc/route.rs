//! Dispatch of requests to handlers, and the steps common to all requests: request id, authorization, metrics and
//! logging.

use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue, ORIGIN};
use http::uri::Authority;
use http::{Method, Request, Response};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::body::Body;
use tonic::{Code, Status};

use super::call::Call;
use super::endpoint::Endpoint;
use super::gateway;
use super::stream::{requires_leader, streaming, wait_for_leader};
use super::unary::{unary, waiting};
use crate::etcd::auth::{self, accounts};
use crate::etcd::cluster::{members, membership};
use crate::etcd::error::{self, EtcdError, http_status};
use crate::etcd::kv::{self, compact, range_stream, txn};
use crate::etcd::lease::{self, keep_alive};
use crate::etcd::maintenance::{defragment, hash, http_endpoints, probes, snapshot};
use crate::etcd::transport::body::RequestBody;
use crate::etcd::{Etcd, concurrency, watch};
use crate::frontend::access_control::{self, CertificateRefusal, ClientCertificate, Credentials};
use crate::frontend::access_log::{RequestInfo, RequestTracker};
use crate::frontend::connections::{Busy, ConnectionHandle};
use crate::frontend::eventual::Obstacle;
use crate::frontend::protected_mode::{self, Restrictions};
use crate::frontend::refusal::Refusal;
use crate::frontend::trace::RequestContext;
use crate::frontend::{host, origin};
use conure_node::actors::messages::diagnostics::Backlog;

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The client of one connection.
pub(crate) struct Client {
    pub address: SocketAddr,
    pub certificate: Option<Arc<ClientCertificate>>,
    pub restrictions: Restrictions,
    /// Whether the client's port serves only metrics, probes and the version.
    pub is_for_monitoring: bool,
    /// `None` in a simulation, which has no listener.
    pub connection: Option<ConnectionHandle>,
    /// A signal that closes the connection.
    pub disconnect: Notify,
    /// A signal that makes the client open another connection for its new calls.
    pub reconnect: Notify,
    /// The share of the reserve of calls that the connection may still use.
    pub reserved_calls: Arc<Semaphore>,
}

impl Client {
    /// Keeps the connection from being closed as an idle one, until the result is dropped.
    pub(crate) fn begin_request(&self) -> Option<Busy> {
        self.connection.as_ref().map(ConnectionHandle::begin_request)
    }
}

/// The status that the logs show for a stream whose responses are refusals.
#[derive(Clone)]
struct DeniedInResponses(u16);

/// Serves a request whose headers were read at `started`.
pub(crate) async fn serve(
    mut request: Request<RequestBody>,
    started: Instant,
    client: Arc<Client>,
    etcd: Arc<Etcd>,
) -> Response<Body> {
    let frontend = etcd.frontend.clone();
    gateway::normalize(&mut request);
    let endpoint = select_endpoint(&request, &client, &etcd);
    let is_grpc = is_grpc(&request, endpoint);
    let client_request_id = request.headers().get(&REQUEST_ID).and_then(|id| id.to_str().ok());
    let (context, has_client_request_id) = (
        RequestContext::new(Some(client.address), client_request_id, &frontend.request_ids),
        client_request_id.is_some(),
    );
    let required = endpoint.required_permission(&etcd.options.policy);
    // The load balancer gives the client's next connection to another node.
    if frontend.drain.is_in_progress() {
        client.reconnect.notify_one();
    }
    let max_timeout = endpoint.max_timeout(&frontend.options);
    let call = Call::new(etcd, client.clone(), request.headers(), started, max_timeout);
    let observation = call
        .etcd
        .grpc_metrics
        .start(endpoint.label())
        .map(|started| call.observation.get_or_init(|| started));
    let tracker = RequestTracker::start(
        &frontend,
        RequestInfo {
            context: &context,
            started,
            method: if *request.method() == Method::GET { "GET" } else { "POST" },
            route: endpoint.label(),
            key_field: "key",
            required,
            is_access_control: endpoint.is_auth_call(),
            waits_for_other_clients: endpoint.waits_for_other_clients(),
        },
    );

    let handling = context.clone().scope(handle(request, endpoint, &client, call.clone()));
    let mut response = tokio::select! {
        biased;
        response = handling => response,
        error = wait_for_abort(endpoint, &call) => Status::from(error).into_http(),
    };
    if client.connection.as_ref().is_some_and(ConnectionHandle::is_in_lobby) {
        client.reconnect.notify_one();
    }
    if let Some(status) = response.extensions().get().and_then(|status| call.corrected(status)) {
        response = status.into_http();
    }
    let failure = response.extensions().get::<Status>();
    failure.inspect(|status| error::report_limit(status, &frontend.metrics));
    let error_code = failure.map(|status| status.code() as usize);
    if !is_grpc && let Some(status) = response.extensions().get::<Status>().cloned() {
        response = gateway::error_response(status, endpoint.is_streaming());
    }
    // gRPC clients show a server-generated id only with errors, so it is omitted from successful responses: each
    // header costs time on both sides.
    let returns_id =
        has_client_request_id || !is_grpc || response.extensions().get::<Status>().is_some();
    if returns_id && let Ok(mut id) = HeaderValue::from_str(&context.id) {
        // The id is unique, so keep it out of the HPACK dynamic table.
        id.set_sensitive(true);
        response.headers_mut().insert(REQUEST_ID, id);
    }

    let status = match response.extensions().get::<Status>() {
        Some(status) => http_status(status),
        None => response
            .extensions()
            .get()
            .map_or(response.status().as_u16(), |DeniedInResponses(status)| *status),
    };
    let elapsed = match endpoint.waits_for_other_clients() {
        // Waiting for other clients does not count as latency.
        true => context.node_time(),
        false => started.elapsed(),
    };
    tracker.finish(status, elapsed);
    if let Some(observation) = observation {
        observation.respond(error_code, elapsed);
    }
    response
}

/// Returns the endpoint of a request. A call that this port does not serve is treated like any unknown path.
fn select_endpoint(request: &Request<RequestBody>, client: &Client, etcd: &Etcd) -> Endpoint {
    if request.method() == Method::OPTIONS {
        return Endpoint::Plain;
    }
    let is_disabled = client.is_for_monitoring
        || !etcd.options.policy.has_json_gateway && gateway::is_gateway_request(request);
    match Endpoint::from_path(request.version(), request.uri().path()) {
        endpoint @ (Endpoint::Metrics | Endpoint::ClusterHealth) => endpoint,
        endpoint @ Endpoint::ClusterTop if !client.is_for_monitoring => endpoint,
        _ if is_disabled => Endpoint::Plain,
        endpoint => endpoint,
    }
}

/// Resolves with an error when a call must be aborted. A call that waits for other clients has no deadline, and is
/// aborted only by a shutdown.
async fn wait_for_abort(endpoint: Endpoint, call: &Call) -> EtcdError {
    if endpoint.waits_for_other_clients() {
        let _ = call.etcd.closing.subscribe().wait_for(|is_closing| *is_closing).await;
        return EtcdError::Stopped;
    }
    sleep_until(call.deadline()).await;
    // A large request or response has more time.
    while !call.time_left().is_zero() {
        sleep(call.time_left()).await;
    }
    EtcdError::TimedOut
}

async fn handle(
    request: Request<RequestBody>,
    endpoint: Endpoint,
    client: &Client,
    call: Arc<Call>,
) -> Response<Body> {
    if let Err(refusal) = admit(&request, endpoint, client, &call).await {
        return match endpoint {
            Endpoint::Metrics | Endpoint::ClusterHealth | Endpoint::ClusterTop => {
                http_endpoints::error_response(&refusal)
            }
            Endpoint::Watch if error::asks_for_login(&refusal) => {
                let denial = DeniedInResponses(http_status(&refusal));
                let mut response = streaming(request, call, move |requests, responses, call| {
                    watch::refuse_all(requests, responses, call, refusal)
                })
                .await;
                response.extensions_mut().insert(denial);
                response
            }
            _ => refusal.into_http(),
        };
    }
    if !matches!(endpoint, Endpoint::Lock | Endpoint::Campaign) {
        return dispatch(request, endpoint, call).await;
    }
    let revoked = Box::pin(access_control::credential_revocation(call.frontend()));
    tokio::select! {
        biased;
        response = dispatch(request, endpoint, call) => response,
        refusal = revoked => error::from_node_error(refusal).into_http(),
    }
}

/// Returns the handler's future for an admitted request. It is boxed because it is moved several times before it
/// starts, and would otherwise be as large as the largest handler.
fn dispatch(
    request: Request<RequestBody>,
    endpoint: Endpoint,
    call: Arc<Call>,
) -> BoxFuture<'static, Response<Body>> {
    match endpoint {
        Endpoint::Range => unary(request, call, kv::range),
        Endpoint::RangeStream => streaming(request, call, range_stream::range_stream),
        Endpoint::Put => unary(request, call, kv::put),
        Endpoint::DeleteRange => unary(request, call, kv::delete_range),
        Endpoint::Txn => unary(request, call, txn::txn),
        Endpoint::Compact => unary(request, call, compact::compact),
        Endpoint::LeaseGrant => unary(request, call, lease::grant),
        Endpoint::LeaseRevoke => unary(request, call, lease::revoke),
        Endpoint::Watch => streaming(request, call, watch::watch),
        Endpoint::LeaseKeepAlive => streaming(request, call, keep_alive::keep_alive),
        Endpoint::LeaseTimeToLive => unary(request, call, lease::time_to_live),
        Endpoint::LeaseLeases => unary(request, call, lease::leases),
        Endpoint::Lock => waiting(request, call, concurrency::lock),
        Endpoint::Unlock => unary(request, call, concurrency::unlock),
        Endpoint::Campaign => waiting(request, call, concurrency::campaign),
        Endpoint::Proclaim => unary(request, call, concurrency::proclaim),
        Endpoint::Leader => unary(request, call, concurrency::leader),
        Endpoint::Observe => streaming(request, call, concurrency::observe),
        Endpoint::Resign => unary(request, call, concurrency::resign),
        Endpoint::Authenticate => unary(request, call, auth::authenticate),
        Endpoint::AuthEnable => unary(request, call, accounts::enable),
        Endpoint::AuthDisable => unary(request, call, accounts::disable),
        Endpoint::AuthStatus => unary(request, call, accounts::status),
        Endpoint::UserAdd => unary(request, call, accounts::user_add),
        Endpoint::UserGet => unary(request, call, accounts::user_get),
        Endpoint::UserList => unary(request, call, accounts::user_list),
        Endpoint::UserDelete => unary(request, call, accounts::user_delete),
        Endpoint::UserChangePassword => unary(request, call, accounts::user_change_password),
        Endpoint::UserGrantRole => unary(request, call, accounts::user_grant_role),
        Endpoint::UserRevokeRole => unary(request, call, accounts::user_revoke_role),
        Endpoint::RoleAdd => unary(request, call, accounts::role_add),
        Endpoint::RoleGet => unary(request, call, accounts::role_get),
        Endpoint::RoleList => unary(request, call, accounts::role_list),
        Endpoint::RoleDelete => unary(request, call, accounts::role_delete),
        Endpoint::RoleGrantPermission => unary(request, call, accounts::role_grant_permission),
        Endpoint::RoleRevokePermission => unary(request, call, accounts::role_revoke_permission),
        Endpoint::MemberList => unary(request, call, members::member_list),
        Endpoint::Status => unary(request, call, members::status),
        Endpoint::Alarm => unary(request, call, members::alarm),
        Endpoint::Hash => unary(request, call, hash::hash),
        Endpoint::HashKv => unary(request, call, hash::hash_kv),
        Endpoint::Snapshot => streaming(request, call, snapshot::snapshot),
        Endpoint::MemberAdd => unary(request, call, membership::add),
        Endpoint::MemberRemove => unary(request, call, membership::remove),
        Endpoint::MemberPromote => unary(request, call, membership::promote),
        Endpoint::MemberUpdate => unary(request, call, membership::update),
        Endpoint::MoveLeader => unary(request, call, membership::move_leader),
        Endpoint::Defragment => unary(request, call, defragment::defragment),
        Endpoint::Health => unary(request, call, members::health),
        Endpoint::HealthWatch => streaming(request, call, probes::watch_health),
        Endpoint::Plain | Endpoint::Metrics | Endpoint::ClusterHealth => {
            Box::pin(async move { http_endpoints::serve(&request.into_parts().0, call).await })
        }
        Endpoint::ClusterTop => {
            Box::pin(async move { http_endpoints::top(&request.into_parts().0, call).await })
        }
        Endpoint::Unknown => {
            let path = request.uri().path();
            let message =
                format!("{path} is not implemented; see docs/ETCD.md for the supported calls");
            // etcd's gateway has this route, and answers others with 404.
            let is_unknown =
                gateway::strip_path_prefix(path).is_some_and(|it| it != "maintenance/downgrade");
            let code = if is_unknown { Code::NotFound } else { Code::Unimplemented };
            Box::pin(ready(Status::new(code, message).into_http()))
        }
    }
}

fn is_grpc(request: &Request<RequestBody>, endpoint: Endpoint) -> bool {
    !endpoint.is_plain_http() && !gateway::is_gateway_request(request)
}

/// Runs the checks that precede every handler: origin, TLS, protected mode, certificate, authorization and, if requested, the presence
/// of a leader.
async fn admit(
    request: &Request<RequestBody>,
    endpoint: Endpoint,
    client: &Client,
    call: &Call,
) -> Result<(), Status> {
    if let Some(connection) = client.connection.as_ref().filter(|it| it.is_in_lobby())
        && !endpoint.is_diagnostic()
    {
        // Nothing has been done, so a client may retry any call.
        Box::pin(connection.wait_for_permit()).await.map_err(error::from_stream_refusal)?;
    }
    check_browser_request(request, endpoint, client, call).await.map_err(error::from_refusal)?;
    let headers = request.headers();
    let required = endpoint.required_permission(&call.etcd.options.policy);
    if client.restrictions.lacks_required_tls && endpoint != Endpoint::Plain {
        let message = "this node requires TLS: connect with https:// and the certificate of its CA";
        return Err(Status::failed_precondition(message));
    }
    let credential = authorization(headers);
    let credentials = || Credentials {
        authorization: credential.as_deref(),
        certificate: client.certificate.clone(),
        peer: Some(client.address.ip()),
        arrived: call.arrived,
    };
    if !matches!(endpoint, Endpoint::Plain | Endpoint::Health | Endpoint::HealthWatch) {
        if client.restrictions.needs_credentials {
            let checked = protected_mode::check(credentials, required, call.frontend()).await;
            checked.map_err(|refusal| match refusal {
                Refusal::Node(error) => not_caught_up(error.to_string(), headers),
                refusal => error::from_refusal(refusal),
            })?;
        }
        let certificate = client.certificate.as_ref();
        let checked = access_control::check_certificate(certificate, required, call.frontend());
        checked.map_err(|refusal| match refusal {
            // The client retries on a new connection, with its renewed certificate.
            CertificateRefusal::Expired(_) => Status::unavailable(refusal.to_string()),
            _ => Status::unauthenticated(refusal.to_string()),
        })?;
    }
    if endpoint == Endpoint::Metrics && call.etcd.options.policy.has_open_metrics {
        if credential.is_some() || client.certificate.is_some() {
            // A caller whose credentials fail gets only the series that name nobody.
            drop(access_control::authenticate(credentials, required, call.frontend()).await);
        }
        return Ok(());
    }
    if endpoint.needs_current_state()
        && access_control::startup::backlog(call.frontend()) != Backlog::Nothing
    {
        let timeout = call.frontend().options.barrier_timeout.min(call.time_left() * 9 / 10);
        let caught_up =
            Box::pin(access_control::startup::wait_for_backlog(timeout, call.frontend())).await;
        caught_up.map_err(|error| not_caught_up(error.to_string(), headers))?;
    }
    if (credential.is_some() || client.certificate.is_some())
        && access_control::startup::must_catch_up(required, call.frontend())
    {
        let message = "this node has just started and cannot verify credentials until it has reached a leader; retry, or \
            use another node";
        let caught_up = Box::pin(access_control::startup::catch_up(call.frontend())).await;
        caught_up.map_err(|_| not_caught_up(message.to_owned(), headers))?;
    }
    let authorized = access_control::authenticate(credentials, required, call.frontend()).await;
    authorized.map_err(|refusal| error::from_auth_failure(refusal, credential.as_deref()))?;
    endpoint.need().check(call.frontend()).map_err(|obstacle| match obstacle {
        Obstacle::NotReady(_) => Status::unavailable(obstacle.to_string()),
        _ => Status::failed_precondition(obstacle.to_string()),
    })?;
    let needs_missing_leader = requires_leader(headers) && !call.state().has_leader;
    match needs_missing_leader && !Box::pin(wait_for_leader(call)).await {
        true => Err(EtcdError::NoLeader.into()),
        false => Ok(()),
    }
}

/// Returns the error of a node that has not reached a leader since it started. Go clients abandon a watch on etcd's
/// `no leader`, so only clients that require a leader get that error. The others get `message`, on which they retry.
fn not_caught_up(message: String, headers: &HeaderMap) -> Status {
    if requires_leader(headers) { EtcdError::NoLeader.into() } else { Status::unavailable(message) }
}

/// Refuses cross-site and DNS rebinding requests. Any web page can make a browser send JSON to this port and, over TLS,
/// requests that look like gRPC.
async fn check_browser_request(
    request: &Request<RequestBody>,
    endpoint: Endpoint,
    client: &Client,
    call: &Call,
) -> Result<(), Refusal> {
    let headers = request.headers();
    let host = request.uri().authority().map(Authority::as_str);
    let header_value = |name| match name {
        "host" if host.is_some() => host,
        _ => headers.get(name).map(|value| value.to_str().unwrap_or(host::NON_ASCII_HOST)),
    };
    origin::check([Method::GET, Method::HEAD].contains(request.method()), header_value)?;
    let checked_host = header_value("host").filter(|_| may_be_rebinding(request, endpoint));
    host::check(client.restrictions, checked_host, call.frontend()).await
}

/// Returns whether a DNS rebinding page could send this request and gain from it. Other requests may name any host, as
/// those from a local proxy do.
fn may_be_rebinding(request: &Request<RequestBody>, endpoint: Endpoint) -> bool {
    // A browser speaks HTTP/2 only over TLS, and this node's certificate is not valid for the host name of such a page.
    if is_grpc(request, endpoint) {
        return false;
    }
    let first_segment = request.uri().path().split('/').nth(1);
    let is_public = matches!(first_segment, Some("version" | "health" | "livez" | "readyz"))
        || request.method() == Method::OPTIONS;
    // A browser sends `Origin` with every POST, but not with a GET to the page's own origin.
    request.headers().contains_key(ORIGIN) || request.method() != Method::POST && !is_public
}

/// Returns the credentials in the form of an `Authorization` header. etcd clients send a bare token, which gets the
/// `Bearer` scheme.
fn authorization(headers: &HeaderMap) -> Option<Vec<u8>> {
    let credential = headers.get("token").or_else(|| headers.get(AUTHORIZATION))?.as_bytes();
    Some(match credential.contains(&b' ') {
        true => credential.to_vec(),
        false => [b"Bearer ", credential].concat(),
    })
}
