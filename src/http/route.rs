//! Finds the handler of a request and does what every request shares.
//!
//! Routes are matched on the raw path, by the table of [`super::contract`], because the web framework's router
//! decodes a path before it matches: keys with a newline would not be found and `%25` would be kept apart from its
//! byte.
//!
//! Every request passes [`serve`]: it gets an id, is measured, its head is held against the limit, and its reply
//! says who served it.

use actix_web::http::Method;
use actix_web::http::header::{self, HeaderValue};
use actix_web::{HttpRequest, HttpResponse, web};
use scopeguard::{ScopeGuard, guard};
use tokio::time::Instant;

use super::access::{CLIENT_LEFT, Finished, Spelt};
use super::body::RequestBody;
use super::contract::{self, Endpoint, Resource};
use super::error::{Answer, Code, Problem};
use super::gate::{self, Credentials, Needs};
use super::headers::{REQUEST_ID, SERVED_BY};
use super::target::Params;
use super::trace::Current;
use super::{
    State, bare, certificate_of, cluster, host, kv, kvs, leases, log_level, origin, scan, txn,
    users, watch,
};
use crate::metrics::InFlight;

/// Answers a request: the only service of the server.
pub async fn serve(
    request: HttpRequest,
    payload: web::Payload,
    shared: web::Data<State>,
) -> HttpResponse {
    let (state, path) = shared.of_path(request.uri().path());
    let started = Instant::now();
    let _in_flight = InFlight::new(&state.metrics.http_in_flight);
    let given = request.headers().get(REQUEST_ID).and_then(|id| id.to_str().ok());
    let current = Current::new(given, &state.ids);
    let is_bare = state.options.bare_addr == Some(request.app_config().local_addr());
    let found = if is_bare { None } else { contract::find(path) };
    let mut body = RequestBody::new(&request, payload);
    let page = origin::allowed(&request, &state.options.origins);
    let needs = needs_of(&request, path, found, is_bare, state);
    let (route, named, rest) = match found {
        Some((resource, rest)) => (resource.label, resource.path.names(), rest),
        None if is_bare => ("bare", "key", Some(bare::rest_of(&request))),
        None if state.gateway.replica.is_some() => (kvs::label(path), "key", None),
        None => ("none", "key", None),
    };
    let method = method_label(request.method());
    let tell = |status, elapsed| {
        let finished = Finished {
            current: &current,
            method,
            route,
            key: &|| Spelt::of(rest, request.uri().query()),
            named,
            client: request.peer_addr(),
            needs,
            is_about_access: ["login", "access"].contains(&route),
            status,
            elapsed,
        };
        finished.tell(state);
    };
    let unanswered = guard((), |()| tell(CLIENT_LEFT, started.elapsed()));
    let answering = async {
        check_head(&request, state.options.limits.max_header_bytes)?;
        check_host(&request, state).await?;
        if page.is_none() {
            origin::check(&request)?;
        } else if let Some(reply) = origin::preflight(&request) {
            return Ok(reply);
        }
        gate::enter(|| credentials_of(&request, started), needs, state).await?;
        match is_bare {
            // Boxed, so that other requests do not carry its room.
            true => Box::pin(bare::answer(&request, &mut body, state)).await,
            false => match other_api(path, &request, &mut body, state).await {
                Some(answer) => answer,
                None => answer(&request, &mut body, state, found).await,
            },
        }
    };
    let reply = match current.clone().scope(answering).await {
        Ok(reply) => reply,
        Err(problem) if is_bare => bare::refuse(problem, &request),
        Err(problem) => problem.with("request_id", &*current.id).into_reply(),
    };
    body.discard().await;
    let id = HeaderValue::from_str(&current.id).expect("an id is visible ASCII");
    let own = [(SERVED_BY, state.served_by.clone()), (REQUEST_ID, id)];
    let mut response = reply.finish(own, body.into_rest());
    if let Some(page) = page {
        origin::open_to(page, &mut response);
    }
    let (status, elapsed) = (response.status().as_u16(), started.elapsed());
    state.metrics.observe_request(route, method, status, elapsed);
    ScopeGuard::into_inner(unanswered);
    tell(status, elapsed);
    response
}

async fn check_host(request: &HttpRequest, state: &State) -> Result<(), Problem> {
    let named = request.headers().get_all(header::HOST);
    let named = named.map(|host| host.to_str().unwrap_or("?."));
    let from = request.peer_addr().map(|from| from.ip());
    Ok(host::check(from, named, state).await?)
}

fn credentials_of(request: &HttpRequest, arrived: Instant) -> Credentials<'_> {
    let authorization = request.headers().get(header::AUTHORIZATION).map(HeaderValue::as_bytes);
    Credentials {
        authorization,
        certificate: authorization.is_none().then(|| certificate_of(request)).flatten(),
        from: request.peer_addr().map(|from| from.ip()),
        arrived,
    }
}

/// What one has to have to ask this.
fn needs_of(
    request: &HttpRequest,
    path: &str,
    found: Option<(&'static Resource, Option<&str>)>,
    is_bare: bool,
    state: &State,
) -> Needs {
    if is_bare {
        return bare::needs(request);
    }
    if state.gateway.replica.is_some()
        && let Some(needs) = kvs::needs(path, request.method())
    {
        return needs;
    }
    let operation = found.and_then(|(resource, _)| resource.operation(request.method()));
    // What there is not is refused to everybody.
    operation.map_or(Needs::Nothing, |operation| operation.endpoint.needs())
}

/// The answer of the API that stands before the contract on some nodes, if the request is its own.
async fn other_api(
    path: &str,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> Option<Answer> {
    let replicas = state.gateway.replica.as_ref()?;
    kvs::answer(path, replicas, request, body, state).await
}

async fn answer(
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
    found: Option<(&'static Resource, Option<&str>)>,
) -> Answer {
    let Some((resource, rest)) = found else {
        return Err(Problem::new(
            Code::NotFound,
            "no resource has this path; GET /openapi.json names those that there are",
        ));
    };
    let Some(operation) = resource.operation(request.method()) else {
        return Err(method_not_allowed(&resource.allowed()));
    };
    if operation.parameters.is_empty() {
        Params::parse(request.uri().query(), &[])?;
    }
    // What the path says of a lease; only paths that do are asked for one.
    let id = rest.unwrap_or_default();
    let is_range = rest.is_none() && scan::is_asked(request);
    // A future is moved several times, and is as large as its largest arm: all but the most frequent are in boxes.
    match operation.endpoint {
        Endpoint::Plain(_, handler) => {
            let params = Params::parse(request.uri().query(), operation.parameters)?;
            handler(params, request, state).await
        }
        Endpoint::Read if is_range => Box::pin(scan::get(request, state)).await,
        Endpoint::Read => kv::get(request, rest, state).await,
        Endpoint::Put => kv::put(request, rest, body, state).await,
        Endpoint::Delete if is_range => Box::pin(scan::delete(request, state)).await,
        Endpoint::Delete => Box::pin(kv::delete(request, rest, state)).await,
        Endpoint::Txn => Box::pin(txn::post(request, body, state)).await,
        Endpoint::Leases => Box::pin(leases::list(request, state)).await,
        Endpoint::Grant => Box::pin(leases::grant(request, body, state)).await,
        Endpoint::Lease => Box::pin(leases::show(request, id, state)).await,
        Endpoint::Revoke => Box::pin(leases::revoke(request, id, state)).await,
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

/// The refusal of a method, with those that a resource takes.
pub fn method_not_allowed(allowed: &str) -> Problem {
    let header = HeaderValue::from_str(allowed).expect("names of methods are visible ASCII");
    Problem::new(Code::MethodNotAllowed, format!("this resource takes {allowed}"))
        .header(header::ALLOW, header)
}

/// Holds the head against the configured limit. The parser's own, larger limits bound the memory.
fn check_head(request: &HttpRequest, max_bytes: usize) -> Result<(), Problem> {
    let line = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let fields = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
    let len_bytes = line + fields.sum::<usize>();
    if len_bytes <= max_bytes {
        return Ok(());
    }
    Err(Problem::new(
        Code::HeadTooLarge,
        format!("the head has {len_bytes} bytes, at most {max_bytes} are served"),
    ))
}

/// A method's name in metrics and logs.
pub fn method_label(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::HEAD => "HEAD",
        Method::PUT => "PUT",
        Method::DELETE => "DELETE",
        Method::POST => "POST",
        _ => "other",
    }
}
