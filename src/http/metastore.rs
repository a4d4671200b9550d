//! The metaStore API, on a separate listener where every path is a key.
//!
//! | request | response |
//! |---|---|
//! | `PUT /{key}` | 204, once a majority has the value on disk |
//! | `GET /{key}` | 200 with the value, or 404 |
//! | `POST /{id}` with a peer URL as the body | 204: node `id` is a member, or will be when it starts |
//! | `DELETE /{id}` | 204: node `id` is no longer a member |
//! | `POST /join` | as in the native API; nodes use it to join |
//!
//! The key is the entire request target after the first slash, including any `?`. `DELETE` never removes a key, because
//! `DELETE /3` could not distinguish the key `3` from node 3. An error is a line of text that starts with the same
//! words as in metaStore.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::Recipient;
use actix_web::http::header::{self, HeaderValue};
use actix_web::http::uri::PathAndQuery;
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpRequest, rt};
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::access_control::RequiredPermission;
use super::admin::cluster;
use super::error::{Code, HandlerResult, Problem};
use super::protocol::body::{RequestBody, SizeLimit};
use super::protocol::headers::Representation;
use super::protocol::reply::Reply;
use super::protocol::target;
use super::route::method_label;
use super::{State, kv, node, trace};
use crate::frontend::eventual::{self, Claim, NO_LEADER, Need};
use crate::sync::Mutex;
use crate::text;
use crate::types::{AskedBy, Condition, Key, Lifetime, Operation, Outcome};
use conure_node::actors::messages::{Consistency, Join, Read, Remove, RequestError};

/// The methods that this listener accepts.
const METHODS: HeaderValue = HeaderValue::from_static("PUT, GET, POST, DELETE");

/// The timeout and the retry interval for adding a node that is not running yet.
const PENDING_JOIN_TIMEOUT: Duration = Duration::from_hours(1);
const JOIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of added nodes that are not running yet.
const MAX_PENDING_JOINS: usize = 64;

/// Returns the permission that a request requires. A request that does not access a key changes the membership.
pub(crate) fn required_permission(request: &HttpRequest) -> RequiredPermission {
    match *request.method() {
        Method::GET | Method::HEAD | Method::PUT => RequiredPermission::Keys,
        Method::POST if raw_target(request) == "join" => RequiredPermission::Join,
        _ => RequiredPermission::Operate,
    }
}

/// Handles a request.
pub(crate) async fn handle(
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    let target = raw_target(request);
    match *request.method() {
        Method::PUT => eventual::check(Claim::Write, state)?,
        Method::POST | Method::DELETE => Need::Consensus(NO_LEADER).check(state)?,
        _ => {}
    }
    match *request.method() {
        Method::GET | Method::HEAD => get(target::key_from_path(target)?, request, state).await,
        Method::PUT => put(target::key_from_path(target)?, request, body, state).await,
        Method::POST if target == "join" => cluster::join(request, body, state).await,
        Method::POST => add(target, request, body, state).await,
        Method::DELETE => remove(target, request, state).await,
        _ => Err(Problem::new(
            Code::MethodNotAllowed,
            "allowed methods on this port: PUT, GET, POST and DELETE",
        )
        .header(header::ALLOW, METHODS)),
    }
}

/// Returns the request's path and query without the leading slash: a key or a node number.
pub(crate) fn raw_target(request: &HttpRequest) -> &str {
    let target = request.uri().path_and_query().map_or("", PathAndQuery::as_str);
    target.trim_prefix('/')
}

/// Formats an error in metaStore's wording, followed by the reason.
pub(crate) fn error_reply(problem: Problem, request: &HttpRequest) -> Reply {
    match *request.method() {
        Method::GET | Method::HEAD if problem.is(Code::KeyNotFound) => {
            problem.into_text("Failed to GET", false)
        }
        Method::GET | Method::HEAD => problem.into_text("Failed to GET", true),
        ref method => problem.into_text(&format!("Failed on {}", method_label(method)), true),
    }
}

async fn get(key: Key, request: &HttpRequest, state: &State) -> HandlerResult {
    let timeout = state.options.barrier_timeout;
    let read = Read { consistency: Consistency::Linearizable, timeout, forward: true };
    let absence = eventual::check(Claim::Absence, state);
    let (view, _permit) = node::read(read, request, state).await?;
    let (record, hold) =
        kv::read_record(&view.view, &key, Representation::Raw, request, state).await?;
    let Some(record) = record else {
        absence?;
        return Err(Problem::new(Code::KeyNotFound, ""));
    };
    Ok(Reply::new(StatusCode::OK, "application/octet-stream", record.value).holding(hold))
}

async fn put(
    key: Key,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    let mut hold = state.admission.hold();
    let limit = SizeLimit::for_values(&state.options);
    let value = body.read(limit, state.options.timeouts.request, &mut hold).await?;
    let (condition, lifetime) = (Condition::default(), Lifetime::Unbounded);
    let operation = Operation::Put { key, value, condition, lifetime };
    match node::write(state, operation, None, true, hold, request).await?.unstamped() {
        Outcome::Put { .. } => Ok(Reply::no_content()),
        outcome => Err(kv::outcome_to_problem(outcome)),
    }
}

/// `POST /{id}`: adds a node.
async fn add(
    target: &str,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    let name = parse_node_name(
        target,
        "to add a node, send POST /4 (its number) with its URL as the body",
    )?;
    let raft_addr = parse_peer_address(&cluster::read_body(body, state).await?)?;
    let timeout = state.options.join_timeout;
    let join = Join {
        name: name.clone(),
        raft_addr,
        http_addr: String::new(),
        voter: true,
        asked_by: AskedBy::Operator,
        timeout,
        trace: trace::id(),
    };
    state.pending_joins.remove(&name);
    let permit = state.admission.admin()?;
    let joined =
        node::call(&state.gateway.join, join.clone(), timeout, permit, node::outcome_unknown);
    match joined.await {
        Ok(_) => Ok(Reply::no_content()),
        // The node is not reachable yet.
        Err(RequestError::NotReady { .. }) => {
            state.pending_joins.retry_in_background(join, state.gateway.join.clone())?;
            Ok(Reply::no_content())
        }
        Err(error) => Err(Problem::from_node(error, request)),
    }
}

/// `DELETE /{id}`: removes a node.
async fn remove(target: &str, request: &HttpRequest, state: &State) -> HandlerResult {
    let name = parse_node_name(
        target,
        "on this port DELETE removes a node from the cluster by its number; to delete a key, use `conuresh \
         delete KEY`, or DELETE /kv/KEY at http_addr",
    )?;
    state.pending_joins.remove(&name);
    let timeout = state.options.join_timeout;
    let message = Remove { name, timeout, trace: trace::id() };
    let permit = state.admission.admin()?;
    let removed =
        node::call(&state.gateway.remove, message, timeout, permit, node::outcome_unknown);
    match removed.await {
        Ok(_) => Ok(Reply::no_content()),
        Err(error) => Err(Problem::from_node(error, request)),
    }
}

/// Converts a node number to the node's name.
fn parse_node_name(target: &str, usage: &str) -> Result<String, Problem> {
    match target.parse::<u64>() {
        Ok(number) if target.bytes().all(|byte| byte.is_ascii_digit()) => Ok(number.to_string()),
        _ => Err(Problem::parameter(
            "path",
            format_args!("{target:?} is not a node number: {usage}"),
        )),
    }
}

/// Parses the peer address from the URL in a request body.
fn parse_peer_address(body: &Bytes) -> Result<String, Problem> {
    let url = String::from_utf8_lossy(text::strip_bom(body)).into_owned();
    cluster::parse_address("request body", text::unquoted(&url))
}

/// The nodes that were added before they started, by name, each with the deadline for retrying its join.
#[derive(Clone, Default)]
pub(crate) struct PendingJoins(Arc<Mutex<BTreeMap<String, Instant>>>);

impl PendingJoins {
    /// Keeps trying to add the node in the background until it responds.
    fn retry_in_background(&self, join: Join, recipient: Recipient<Join>) -> Result<(), Problem> {
        let deadline = Instant::now() + PENDING_JOIN_TIMEOUT;
        let mut pending = self.0.lock();
        if pending.len() >= MAX_PENDING_JOINS {
            let detail = format!(
                "too many pending joins: {MAX_PENDING_JOINS} added nodes are not running yet; start those first"
            );
            return Err(Problem::new(Code::Overloaded, detail));
        }
        pending.insert(join.name.clone(), deadline);
        drop(pending);
        log::info!(
            "join pending: {} will be added once it is reachable at {}",
            join.name,
            join.raft_addr
        );
        rt::spawn(self.clone().retry_join(join, recipient, deadline));
        Ok(())
    }

    /// Retries the join until it succeeds, fails, times out, or is canceled by a later request about the same node.
    /// Such a request may remove or replace the node's entry during any `await`, so the task recognizes its own entry
    /// by `deadline`.
    async fn retry_join(self, join: Join, recipient: Recipient<Join>, deadline: Instant) {
        loop {
            sleep(JOIN_RETRY_INTERVAL).await;
            if self.0.lock().get(&join.name) != Some(&deadline) {
                return;
            }
            match recipient.send(join.clone()).await {
                Ok(Err(RequestError::NotReady { .. })) if Instant::now() < deadline => continue,
                Ok(Ok(())) => log::info!("pending join completed: {} is now a member", join.name),
                Ok(Err(error)) => log::warn!("pending join of {} failed: {error}", join.name),
                Err(_) => {} // this node is shutting down
            }
            break;
        }
        let mut pending = self.0.lock();
        if pending.get(&join.name) == Some(&deadline) {
            pending.remove(&join.name);
        }
    }

    fn remove(&self, name: &str) {
        self.0.lock().remove(name);
    }
}

#[cfg(test)]
mod tests {
    use actix::{Actor, Context, Handler, ResponseFuture};

    use super::*;

    /// A membership actor that records the address of each join, and accepts it after half a retry interval.
    #[derive(Clone, Default)]
    struct Membership(Arc<Mutex<Vec<String>>>);

    impl Membership {
        fn add_pending_join(&self, pending: &PendingJoins, raft_addr: &str) {
            let join = Join {
                name: "4".into(),
                raft_addr: raft_addr.into(),
                http_addr: String::new(),
                voter: true,
                asked_by: AskedBy::Operator,
                timeout: JOIN_RETRY_INTERVAL,
                trace: None,
            };
            assert!(pending.retry_in_background(join, self.clone().start().recipient()).is_ok());
        }

        fn joined(&self) -> Vec<String> {
            self.0.lock().clone()
        }
    }

    impl Actor for Membership {
        type Context = Context<Self>;
    }

    impl Handler<Join> for Membership {
        type Result = ResponseFuture<Result<(), RequestError>>;

        fn handle(&mut self, join: Join, _: &mut Context<Self>) -> Self::Result {
            self.0.lock().push(join.raft_addr);
            Box::pin(async {
                sleep(JOIN_RETRY_INTERVAL / 2).await;
                Ok(())
            })
        }
    }

    #[actix_web::test]
    async fn join_cancelled_between_retries_is_not_sent() {
        tokio::time::pause();
        let (pending, membership) = (PendingJoins::default(), Membership::default());
        membership.add_pending_join(&pending, "old:1");
        sleep(JOIN_RETRY_INTERVAL / 2).await;
        pending.remove("4");
        sleep(3 * JOIN_RETRY_INTERVAL).await;
        assert_eq!(membership.joined(), [""; 0]);
    }

    #[actix_web::test]
    async fn superseded_join_does_not_cancel_its_successor() {
        tokio::time::pause();
        let (pending, membership) = (PendingJoins::default(), Membership::default());
        membership.add_pending_join(&pending, "old:1");
        // The first join is in flight.
        sleep(JOIN_RETRY_INTERVAL * 5 / 4).await;
        membership.add_pending_join(&pending, "new:1");
        sleep(JOIN_RETRY_INTERVAL / 2).await;
        assert!(
            pending.0.lock().contains_key("4"),
            "the first join has ended, and the second is pending"
        );
        sleep(3 * JOIN_RETRY_INTERVAL).await;
        assert_eq!(membership.joined(), ["old:1", "new:1"]);
        assert!(pending.0.lock().is_empty());
    }

    #[test]
    fn node_name_must_be_a_number() {
        for (target, name) in
            [("4", "4"), ("04", "4"), ("18446744073709551615", "18446744073709551615")]
        {
            assert_eq!(parse_node_name(target, "").ok().as_deref(), Some(name));
        }
        for target in ["", "+4", "4/", "4?x", "my-key", "18446744073709551616"] {
            assert!(parse_node_name(target, "").is_err(), "{target}");
        }
    }

    #[test]
    fn peer_url_parses_in_common_formats() {
        for body in [
            "http://127.0.0.1:42379",
            "127.0.0.1:42379",
            "http://127.0.0.1:42379/\r\n",
            "\"http://127.0.0.1:42379\"",
            "\u{feff}http://127.0.0.1:42379",
        ] {
            let address = parse_peer_address(&Bytes::copy_from_slice(body.as_bytes()));
            assert_eq!(address.ok().as_deref(), Some("127.0.0.1:42379"), "{body:?}");
        }
        for body in ["", "http://", "127.0.0.1", "https://a:1/b", "a:0"] {
            assert!(
                parse_peer_address(&Bytes::copy_from_slice(body.as_bytes())).is_err(),
                "{body:?}"
            );
        }
    }
}
