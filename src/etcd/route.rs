//! Finds what answers a request, and does what every request shares: an id, rights, measures, a line in the log.

use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use http::uri::Authority;
use http::{Method, Request, Response};
use hyper::body::Incoming;
use scopeguard::{ScopeGuard, guard};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use tonic::body::Body;

use super::body::Held;
use super::call::Call;
use super::endpoint::Endpoint;
use super::error::{self, EtcdError, http_status};
use super::stream::{conversation, finds_leader, wants_leader};
use super::unary::unary;
use super::{
    Etcd, accounts, auth, changes, compact, defragment, gateway, hash, kv, lease, members, plain,
    range_stream, snapshot, turns, txn, watch,
};
use crate::frontend::access::{CLIENT_LEFT, Finished, Spelt};
use crate::frontend::gate::{self, ClientCertificate, Credentials};
use crate::frontend::refusal::Refusal;
use crate::frontend::trace::Current;
use crate::frontend::{host, origin};
use crate::metrics::InFlight;

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// A client, as its connection shows it.
pub struct Client {
    pub address: SocketAddr,
    pub certificate: Option<Arc<ClientCertificate>>,
    /// Whether it should have encrypted what it says, and has not.
    pub is_exposed: bool,
    /// Ends the connection.
    pub cut: Notify,
}

/// Answers a request whose head was read at a time.
pub async fn serve(
    request: Request<Incoming>,
    started: Instant,
    client: Arc<Client>,
    etcd: Arc<Etcd>,
) -> Response<Body> {
    let frontend = etcd.frontend.clone();
    let _in_flight = InFlight::new(&frontend.metrics.http_in_flight);
    let endpoint = Endpoint::of(request.version(), request.uri().path());
    let is_grpc = is_grpc(&request, endpoint);
    let given = request.headers().get(&REQUEST_ID).and_then(|id| id.to_str().ok());
    let (current, is_named) = (Current::new(given, &frontend.ids), given.is_some());
    let longest = endpoint.longest(&frontend.options);
    let call = Call::new(etcd, client.address.ip(), request.headers(), started, longest);
    let method = if *request.method() == Method::GET { "GET" } else { "POST" };
    let route = endpoint.label();
    let tell = |status, elapsed| {
        let finished = Finished {
            current: &current,
            method,
            route,
            key: &|| Spelt::of_bytes(call.key.get().map_or(&[], |key| &key[..])),
            named: "key",
            client: Some(client.address),
            needs: endpoint.needs(),
            is_about_access: endpoint.is_about_access(),
            status,
            elapsed,
        };
        finished.tell(&frontend);
    };
    let unanswered = guard((), |()| tell(CLIENT_LEFT, started.elapsed()));

    let answering = current.clone().scope(answer(request, endpoint, &client, call.clone()));
    let mut response = tokio::select! {
        biased;
        response = answering => response,
        error = time_limit(endpoint, &call) => Status::from(error).into_http(),
    };
    if !is_grpc && let Some(status) = response.extensions().get::<Status>().cloned() {
        response = gateway::refuse(status);
    }
    // Clients of gRPC show an id that they did not bring with errors alone, and both ends pay for each header.
    let tells_id = is_named || !is_grpc || response.extensions().get::<Status>().is_some();
    if tells_id && let Ok(mut id) = HeaderValue::from_str(&current.id) {
        // No other reply has it, so HTTP/2 is not to put it into the table of what comes again.
        id.set_sensitive(true);
        response.headers_mut().insert(REQUEST_ID, id);
    }

    let status = match response.extensions().get::<Status>() {
        Some(status) => http_status(status),
        None => response.status().as_u16(),
    };
    let elapsed = match endpoint.is_patient() {
        // To wait for others is not slow.
        true => current.node_time(),
        false => started.elapsed(),
    };
    frontend.metrics.observe_request(route, method, status, elapsed);
    ScopeGuard::into_inner(unanswered);
    tell(status, elapsed);
    match call.take_hold() {
        Some(hold) => {
            let stall = frontend.options.stall_timeout;
            response.map(|body| Body::new(Held::new(body, hold).cut_stalled(stall, client)))
        }
        None => response,
    }
}

/// Resolves when a call has to end without an answer, and says why. One that waits for others lasts as long as its client does,
/// and the server.
async fn time_limit(endpoint: Endpoint, call: &Call) -> EtcdError {
    if endpoint.is_patient() {
        let _ = call.etcd.closing.subscribe().wait_for(|is_closing| *is_closing).await;
        return EtcdError::Stopped;
    }
    sleep_until(call.deadline).await;
    EtcdError::TimedOut
}

async fn answer(
    request: Request<Incoming>,
    endpoint: Endpoint,
    client: &Client,
    call: Arc<Call>,
) -> Response<Body> {
    if let Err(refusal) = enter(&request, endpoint, client, &call).await {
        return match endpoint {
            Endpoint::Metrics => plain::refused(&refusal),
            _ => refusal.into_http(),
        };
    }
    answered(request, endpoint, call).await
}

/// What answers a request that may be answered. It is in a box: a future is moved several times before it begins, and would be as
/// large as the largest of these.
fn answered(
    request: Request<Incoming>,
    endpoint: Endpoint,
    call: Arc<Call>,
) -> BoxFuture<'static, Response<Body>> {
    match endpoint {
        Endpoint::Range => unary(request, call, kv::range),
        Endpoint::RangeStream => conversation(request, call, range_stream::range_stream),
        Endpoint::Put => unary(request, call, kv::put),
        Endpoint::DeleteRange => unary(request, call, kv::delete_range),
        Endpoint::Txn => unary(request, call, txn::txn),
        Endpoint::Compact => unary(request, call, compact::compact),
        Endpoint::LeaseGrant => unary(request, call, lease::grant),
        Endpoint::LeaseRevoke => unary(request, call, lease::revoke),
        Endpoint::Watch => conversation(request, call, watch::watch),
        Endpoint::LeaseKeepAlive => conversation(request, call, lease::keep_alive),
        Endpoint::LeaseTimeToLive => unary(request, call, lease::time_to_live),
        Endpoint::LeaseLeases => unary(request, call, lease::leases),
        Endpoint::Lock => unary(request, call, turns::lock),
        Endpoint::Unlock => unary(request, call, turns::unlock),
        Endpoint::Campaign => unary(request, call, turns::campaign),
        Endpoint::Proclaim => unary(request, call, turns::proclaim),
        Endpoint::Leader => unary(request, call, turns::leader),
        Endpoint::Observe => conversation(request, call, turns::observe),
        Endpoint::Resign => unary(request, call, turns::resign),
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
        Endpoint::Snapshot => conversation(request, call, snapshot::snapshot),
        Endpoint::MemberAdd => unary(request, call, changes::add),
        Endpoint::MemberRemove => unary(request, call, changes::remove),
        Endpoint::MemberPromote => unary(request, call, changes::promote),
        Endpoint::MemberUpdate => unary(request, call, changes::update),
        Endpoint::MoveLeader => unary(request, call, changes::move_leader),
        Endpoint::Defragment => unary(request, call, defragment::defragment),
        Endpoint::Health => unary(request, call, members::health),
        Endpoint::Plain | Endpoint::Metrics => Box::pin(async move {
            let (uri, method) = (request.uri(), request.method());
            plain::answer(method, uri.path(), uri.query(), call).await
        }),
        Endpoint::Unknown => {
            let path = request.uri().path();
            let why = format!("{path} is not served here; docs/ETCD.md says what is");
            Box::pin(ready(Status::unimplemented(why).into_http()))
        }
    }
}

fn is_grpc(request: &Request<Incoming>, endpoint: Endpoint) -> bool {
    !matches!(endpoint, Endpoint::Plain | Endpoint::Metrics) && !gateway::is_asked(request)
}

/// Refuses those who may not ask, and what cannot be answered now.
async fn enter(
    request: &Request<Incoming>,
    endpoint: Endpoint,
    client: &Client,
    call: &Call,
) -> Result<(), Status> {
    check_page(request, endpoint, client, call).await.map_err(error::of_refusal)?;
    let headers = request.headers();
    if client.is_exposed && endpoint != Endpoint::Plain {
        let why = "this node has TLS: call it by https://, and with the certificate of its CA";
        return Err(Status::failed_precondition(why));
    }
    let shown = authorization(headers);
    let credentials = || Credentials {
        authorization: shown.as_deref(),
        certificate: client.certificate.clone(),
        from: Some(client.address.ip()),
        arrived: call.arrived,
    };
    let entered = gate::enter(credentials, endpoint.needs(), call.frontend()).await;
    entered.map_err(|refusal| error::of_gate(refusal, shown.as_deref()))?;
    let misses_leader = wants_leader(headers) && !call.state().has_leader;
    match misses_leader && !Box::pin(finds_leader(call)).await {
        true => Err(EtcdError::NoLeader.into()),
        false => Ok(()),
    }
}

/// Refuses what web pages ask. A browser sends JSON for any of them, and, where it is encrypted, what looks like gRPC.
async fn check_page(
    request: &Request<Incoming>,
    endpoint: Endpoint,
    client: &Client,
    call: &Call,
) -> Result<(), Refusal> {
    let headers = request.headers();
    let host = request.uri().authority().map(Authority::as_str);
    let said = |name| match name {
        "host" if host.is_some() => host,
        _ => headers.get(name).map(|value| value.to_str().unwrap_or("?.")),
    };
    origin::check([Method::GET, Method::HEAD].contains(request.method()), said)?;
    // Clients of gRPC name anything, and pages whose names point here have no certificate for HTTP/2.
    let named = said("host").filter(|_| !is_grpc(request, endpoint));
    host::check(Some(client.address.ip()), named, call.frontend()).await
}

/// What a client shows: as `authorization`, or a token alone as clients of etcd send it.
fn authorization(headers: &HeaderMap) -> Option<Vec<u8>> {
    let shown = headers.get(AUTHORIZATION).or_else(|| headers.get("token"))?.as_bytes();
    Some(match shown.contains(&b' ') {
        true => shown.to_vec(),
        false => [b"Bearer ", shown].concat(),
    })
}
