//! The API of metaStore, on a listener of its own where every path is a key.
//!
//! | request | answer |
//! |---|---|
//! | `PUT /{key}` | 204, when a majority has the value on disk |
//! | `GET /{key}` | 200 and the value; 404 |
//! | `POST /{id}`, its body a peer's URL | 204: the node of this number is a member, or will be when it starts |
//! | `DELETE /{id}` | 204: the node of this number is none |
//! | `POST /join` | as in the API of its own, by which nodes come in |
//!
//! The key is all of the target behind the first slash, a `?` too. `DELETE` never removes a key, since a key called `3`
//! would remove a node. Refusals are a line of text that begins as those of metaStore do.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actix::prelude::Recipient;
use actix_web::http::header::{self, HeaderValue};
use actix_web::http::uri::PathAndQuery;
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpRequest, rt};
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::body::{Cap, RequestBody};
use super::error::{Answer, Code, Problem};
use super::gate::Needs;
use super::reply::Reply;
use super::route::method_label;
use super::{State, cluster, kv, node, target, trace};
use crate::actors::messages::{Consistency, Join, Read, Remove, RequestError};
use crate::text;
use crate::types::{AskedBy, Condition, Key, Lifetime, Operation, Outcome};

/// What this listener takes.
const METHODS: HeaderValue = HeaderValue::from_static("PUT, GET, POST, DELETE");

/// For how long a node that was announced and does not run is waited for, and how often it is tried.
const PATIENCE: Duration = Duration::from_secs(3_600);
const PAUSE: Duration = Duration::from_secs(1);

/// Nodes that are waited for at a time.
const MAX_AWAITED: usize = 64;

/// What one has to have for a request: what is no key is a node.
pub fn needs(request: &HttpRequest) -> Needs {
    match *request.method() {
        Method::GET | Method::HEAD | Method::PUT => Needs::Keys,
        Method::POST if rest_of(request) == "join" => Needs::Join,
        _ => Needs::Operate,
    }
}

/// Answers a request.
pub async fn answer(request: &HttpRequest, body: &mut RequestBody, state: &State) -> Answer {
    let rest = rest_of(request);
    match *request.method() {
        Method::GET | Method::HEAD => get(target::key_of_path(rest)?, request, state).await,
        Method::PUT => put(target::key_of_path(rest)?, request, body, state).await,
        Method::POST if rest == "join" => cluster::join(request, body, state).await,
        Method::POST => add(rest, request, body, state).await,
        Method::DELETE => remove(rest, request, state).await,
        _ => Err(Problem::new(
            Code::MethodNotAllowed,
            "this address takes PUT, GET, POST and DELETE",
        )
        .header(header::ALLOW, METHODS)),
    }
}

/// What stands behind the first slash: a key or a number.
pub fn rest_of(request: &HttpRequest) -> &str {
    let target = request.uri().path_and_query().map_or("", PathAndQuery::as_str);
    target.strip_prefix('/').unwrap_or(target)
}

/// A refusal in the words of metaStore, with the reason behind them.
pub fn refuse(problem: Problem, request: &HttpRequest) -> Reply {
    match *request.method() {
        Method::GET | Method::HEAD if problem.is(Code::KeyNotFound) => {
            problem.into_text("Failed to GET", false)
        }
        Method::GET | Method::HEAD => problem.into_text("Failed to GET", true),
        ref method => problem.into_text(&format!("Failed on {}", method_label(method)), true),
    }
}

async fn get(key: Key, request: &HttpRequest, state: &State) -> Answer {
    let timeout = state.options.barrier_timeout;
    let question = Read { consistency: Consistency::Linearizable, timeout, forward: true };
    let (view, _permit) = node::read(question, request, state).await?;
    let record = view.view.get(&key).map_err(|error| Problem::from_node(error, request))?;
    let Some(record) = record else { return Err(Problem::new(Code::KeyNotFound, "")) };
    let mut hold = state.admission.hold();
    hold.grow(record.value.len())?;
    Ok(Reply::new(StatusCode::OK, "application/octet-stream", record.value).holding(hold))
}

async fn put(key: Key, request: &HttpRequest, body: &mut RequestBody, state: &State) -> Answer {
    let mut hold = state.admission.hold();
    let cap = Cap::of_values(&state.options);
    let value = body.read(cap, state.options.timeouts.request, &mut hold).await?;
    let permit = state.admission.write()?;
    let (condition, lifetime) = (Condition::default(), Lifetime::Unbounded);
    let operation = Operation::Put { key, value, condition, lifetime };
    let outcome = node::write(state, operation, None, true, permit, hold).await;
    match outcome.map_err(|error| Problem::from_node(error, request))? {
        Outcome::Put { .. } => Ok(Reply::no_content()),
        outcome => Err(kv::not_written(outcome)),
    }
}

/// `POST /{id}`: lets a node in.
async fn add(rest: &str, request: &HttpRequest, body: &mut RequestBody, state: &State) -> Answer {
    let name = name_of(rest, "a node is added by its number: POST /4 with its URL as the body")?;
    let raft_addr = address_in(&cluster::receive(body, state).await?)?;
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
    state.awaited.forget(&name);
    let permit = state.admission.admin()?;
    let joined = node::ask(&state.gateway.join, join.clone(), timeout, permit, node::lost_change);
    match joined.await {
        Ok(_) => Ok(Reply::no_content()),
        // Nobody answers there yet.
        Err(RequestError::NotReady { .. }) => {
            state.awaited.expect(join, state.gateway.join.clone())?;
            Ok(Reply::no_content())
        }
        Err(error) => Err(Problem::from_node(error, request)),
    }
}

/// `DELETE /{id}`: takes a node out.
async fn remove(rest: &str, request: &HttpRequest, state: &State) -> Answer {
    let name = name_of(
        rest,
        "DELETE takes the node of a number out of the cluster; a key is deleted by `conuresh delete KEY`, or by DELETE \
         /kv/KEY at http_addr",
    )?;
    state.awaited.forget(&name);
    let timeout = state.options.join_timeout;
    let message = Remove { name, timeout, trace: trace::id() };
    let permit = state.admission.admin()?;
    let removed = node::ask(&state.gateway.remove, message, timeout, permit, node::lost_change);
    match removed.await {
        Ok(_) => Ok(Reply::no_content()),
        Err(error) => Err(Problem::from_node(error, request)),
    }
}

/// The name of the node that a number means.
fn name_of(rest: &str, usage: &str) -> Result<String, Problem> {
    match rest.parse::<u64>() {
        Ok(number) if rest.bytes().all(|byte| byte.is_ascii_digit()) => Ok(number.to_string()),
        _ => Err(Problem::parameter("path", format_args!("{rest:?} is no number: {usage}"))),
    }
}

/// Where peers reach the node whose URL was sent.
fn address_in(body: &Bytes) -> Result<String, Problem> {
    let given = String::from_utf8_lossy(text::without_mark(body)).into_owned();
    cluster::address_of("the body", text::unquoted(&given))
}

/// Nodes that were announced before they ran, with when each is given up.
#[derive(Clone, Default)]
pub struct Awaited(Arc<Mutex<BTreeMap<String, Instant>>>);

impl Awaited {
    /// Lets the node in when it answers.
    fn expect(&self, join: Join, joins: Recipient<Join>) -> Result<(), Problem> {
        let until = Instant::now() + PATIENCE;
        let mut awaited = self.lock();
        if awaited.len() >= MAX_AWAITED {
            let detail =
                format!("{MAX_AWAITED} nodes that do not run are waited for; start those first");
            return Err(Problem::new(Code::Overloaded, detail));
        }
        awaited.insert(join.name.clone(), until);
        drop(awaited);
        log::info!("{} is let in when it answers at {}", join.name, join.raft_addr);
        rt::spawn(self.clone().let_in(join, joins, until));
        Ok(())
    }

    async fn let_in(self, join: Join, joins: Recipient<Join>, until: Instant) {
        // Another request about this node is the newer word.
        while self.lock().get(&join.name) == Some(&until) {
            sleep(PAUSE).await;
            match joins.send(join.clone()).await {
                Ok(Err(RequestError::NotReady { .. })) if Instant::now() < until => continue,
                Ok(Ok(())) => log::info!("{} was let in", join.name),
                Ok(Err(error)) => log::warn!("{} is not let in: {error}", join.name),
                Err(_) => {} // this node is closing
            }
            self.forget(&join.name);
        }
    }

    fn forget(&self, name: &str) {
        self.lock().remove(name);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_names_a_node_and_nothing_else_does() {
        for (rest, name) in
            [("4", "4"), ("04", "4"), ("18446744073709551615", "18446744073709551615")]
        {
            assert_eq!(name_of(rest, "").ok().as_deref(), Some(name));
        }
        for rest in ["", "+4", "4/", "4?x", "my-key", "18446744073709551616"] {
            assert!(name_of(rest, "").is_err(), "{rest}");
        }
    }

    #[test]
    fn the_url_of_a_peer_is_read_as_people_send_it() {
        for body in [
            "http://127.0.0.1:42379",
            "127.0.0.1:42379",
            "http://127.0.0.1:42379/\r\n",
            "\"http://127.0.0.1:42379\"",
            "\u{feff}http://127.0.0.1:42379",
        ] {
            let address = address_in(&Bytes::copy_from_slice(body.as_bytes()));
            assert_eq!(address.ok().as_deref(), Some("127.0.0.1:42379"), "{body:?}");
        }
        for body in ["", "http://", "127.0.0.1", "https://a:1/b", "a:0"] {
            assert!(address_in(&Bytes::copy_from_slice(body.as_bytes())).is_err(), "{body:?}");
        }
    }
}
