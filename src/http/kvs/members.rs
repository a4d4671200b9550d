//! Who belongs to an eventually consistent store: `/members…` and `/health`.

use std::collections::BTreeMap;

use actix_web::HttpRequest;
use actix_web::http::{Method, StatusCode};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::actors::messages::RequestError;
use crate::actors::messages::replica::{
    AddReplica, Exchange, GetDigest, GetReplicas, Leave, ReplicaMember, Replicas,
};
use crate::codec::MAX_ENCODED_BYTES;
use crate::http::body::{Cap, RequestBody};
use crate::http::cluster::{address_of, decode, parse, receive};
use crate::http::error::{Answer, Code, Problem};
use crate::http::node::{self, lost_change};
use crate::http::reply::Reply;
use crate::http::route::method_not_allowed;
use crate::http::{State, gate, target::Params};
use crate::text;

/// A member, as the original KVS spells it.
#[derive(Debug, Serialize, Deserialize)]
struct Member {
    id: String,
    address: String,
    #[serde(default)]
    last_seen: u64,
    #[serde(default)]
    joined_timestamp: u64,
}

#[derive(Deserialize)]
struct Left {
    id: Option<String>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

impl Left {
    /// Who is to leave. Without a name it is this node, which a misspelt field must not send away.
    fn name(self) -> Result<Option<String>, Problem> {
        match (self.id, self.others.into_keys().next()) {
            (None, Some(field)) => Err(Problem::new(
                Code::BadBody,
                format!(
                    r#"the body has {field:?} and no "id"; name the node as in {LEFT}, or send no body to have this one leave"#
                ),
            )),
            (id, _) => Ok(id),
        }
    }
}

const LEFT: &str = r#"{"id":"node2"}"#;

#[derive(Serialize)]
struct Health<'a> {
    status: &'a str,
    mode: &'a str,
    member_count: usize,
    node_id: &'a str,
}

#[derive(Serialize)]
struct Digest {
    keys: u64,
    digest: String,
    vector: String,
}

pub async fn answer(
    rest: &str,
    replicas: &Replicas,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> Answer {
    Params::parse(request.uri().query(), &[])?;
    let is_get = [Method::GET, Method::HEAD].contains(request.method());
    match (rest, is_get, request.method() == Method::POST) {
        ("", true, _) => listed(replicas).await,
        ("digest", true, _) => digest(replicas, request, state).await,
        ("join", _, true) => {
            let member: Member =
                parse(body, state, r#"{"id":"node2","address":"127.0.0.1:8082"}"#).await?;
            add(&member, replicas, request, state).await?;
            listed(replicas).await
        }
        ("leave", _, true) => leave(replicas, request, body, state).await,
        ("gossip", _, true) => {
            let told: Vec<Member> =
                parse(body, state, r#"[{"id":"node2","address":"127.0.0.1:8082"}]"#).await?;
            let known = members(replicas).await?;
            for member in told.iter().filter(|it| !known.iter().any(|known| known.name == it.id)) {
                // Who does not answer is no member.
                let _ = add(member, replicas, request, state).await;
            }
            listed(replicas).await
        }
        ("sync", _, true) => exchange(replicas, request, body, state).await,
        ("" | "digest", ..) => Err(method_not_allowed("GET, HEAD")),
        ("join" | "leave" | "gossip" | "sync", ..) => Err(method_not_allowed("POST")),
        _ => Err(Problem::new(
            Code::NotFound,
            "there are /members/, and join, leave, gossip and digest below it",
        )),
    }
}

fn closing() -> Problem {
    Problem::new(Code::NotReady, "the node is closing")
}

async fn members(replicas: &Replicas) -> Result<Vec<ReplicaMember>, Problem> {
    let all = replicas.members.send(GetReplicas).await.map_err(|_| closing())?;
    Ok(all.into_iter().filter(|member| !member.is_missing).collect())
}

async fn listed(replicas: &Replicas) -> Answer {
    let members = members(replicas).await?.into_iter().map(|member| Member {
        id: member.name,
        address: member.address,
        last_seen: member.last_seen_ms,
        joined_timestamp: member.joined_ms,
    });
    Ok(Reply::json(&members.collect::<Vec<_>>()))
}

pub async fn health(replicas: &Replicas, state: &State) -> Answer {
    let mode = match (replicas.mode.is_syncing(), state.options.is_read_only) {
        (true, _) => "syncing",
        (false, true) => "read-only",
        (false, false) => "normal",
    };
    let member_count = members(replicas).await?.len().max(1);
    let node_id = &state.options.node_name;
    Ok(Reply::json(&Health { status: "ok", mode, member_count, node_id }))
}

async fn add(
    member: &Member,
    replicas: &Replicas,
    request: &HttpRequest,
    state: &State,
) -> Result<(), Problem> {
    let address = address_of("address", &member.address)?;
    let (limit, permit) = (state.options.join_timeout, state.admission.admin()?);
    let adding = AddReplica { address };
    let added = node::ask(&replicas.add, adding, limit, permit, lost_change).await;
    added.map(drop).map_err(|error| Problem::from_node(error, request))
}

async fn leave(
    replicas: &Replicas,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> Answer {
    let sent = receive(body, state).await?;
    let name = match text::without_mark(&sent) {
        [] => None,
        sent => decode::<Option<Left>>(sent, LEFT)?.map_or(Ok(None), Left::name)?,
    };
    // It waits for half a minute until another node has everything.
    let (limit, permit) = (2 * state.options.join_timeout, state.admission.admin()?);
    let left = node::ask(&replicas.leave, Leave { name }, limit, permit, lost_change).await;
    left.map(|_| Reply::no_content()).map_err(|error| Problem::from_node(error, request))
}

async fn digest(replicas: &Replicas, request: &HttpRequest, state: &State) -> Answer {
    let (limit, permit) = (state.options.join_timeout, state.admission.admin()?);
    let found = node::ask(&replicas.digest, GetDigest, limit, permit, lost_change).await;
    let (found, _) = found.map_err(|error| Problem::from_node(error, request))?;
    Ok(Reply::json(&Digest { keys: found.keys, digest: found.digest, vector: found.vector }))
}

/// `POST /members/sync`: what nodes say to each other.
async fn exchange(
    replicas: &Replicas,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> Answer {
    // What nodes say is sealed by their secret. Without one, anybody could say it.
    if state.options.node_secrets.is_empty() && !gate::is_open(state) {
        return Err(Problem::new(
            Code::Forbidden,
            "there are users here, and nodes prove nothing: set the same cluster_secret_file on all nodes",
        ));
    }
    let mut hold = state.admission.member_hold();
    let limit = state.options.timeouts.request;
    let question = body.read(Cap::fixed(MAX_ENCODED_BYTES), limit, &mut hold).await?;
    let from = request.peer_addr().map(|address| address.ip());
    let asked = Exchange { question, from };
    let lost = |reason| RequestError::NotReady { reason };
    let answer = node::ask(&replicas.exchange, asked, limit, hold, lost).await;
    let (answer, hold) = answer.map_err(|error| Problem::from_node(error, request))?;
    Ok(Reply::new(StatusCode::OK, "application/octet-stream", answer).holding(hold))
}
