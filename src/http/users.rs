//! Users, roles and tokens: `/login`, `/whoami` and `/access`.
//!
//! Passwords come in, and go into the log as hashes.

use std::num::NonZeroU32;

use actix_web::HttpRequest;
use serde::de::DeserializeOwned;

use super::body::{Cap, RequestBody};
use super::error::{Answer, Code, Problem};
use super::gate::{self, Who, tokens};
use super::reply::Reply;
use super::{State, certificate_of, kv, trace};
use crate::api::access as api;
use crate::api::item::spelt;
use crate::text;
use crate::types::{
    ADMIN, AccessChange, AccessRefusal, MAX_PREFIX_BYTES, MAX_PREFIXES, Operation, Outcome,
    hash_of, is_node_name, token_id,
};

/// Longest body; a role with the most of the longest prefixes fits.
const MAX_BODY_BYTES: usize = 1024 * 1024;

/// Shortest password: what is shorter is guessed in days, whatever it costs to try.
const MIN_PASSWORD_CHARS: usize = 8;

/// `POST /login`: a token in place of a password or a certificate.
pub async fn login(request: &HttpRequest, body: &mut RequestBody, state: &State) -> Answer {
    let wanted: api::Login = match read(body, state).await? {
        sent if sent.is_empty() => api::Login::default(),
        sent => parse(&sent)?,
    };
    let user = match (wanted.user, &trace::caller().who) {
        (Some(user), _) => user,
        (None, Who::User(user)) => user.clone(),
        (None, Who::Anyone | Who::Node | Who::Operator) => {
            let why = r#"a token is of a user: name one, as in {"user":"ada"}"#;
            return Err(Problem::new(Code::BadBody, why));
        }
    };
    let ttl = wanted.ttl.as_deref().map(text::duration).transpose();
    let ttl = ttl.map_err(|why| Problem::new(Code::BadBody, why.to_string()).at("ttl"))?;
    let ttl_ms = u64::try_from(ttl.unwrap_or(tokens::USUAL_TTL).as_millis()).unwrap_or(u64::MAX);
    let token = tokens::draw(state);
    let hash = hash_of(&token);
    let change = AccessChange::AddToken { hash, user: user.clone(), ttl_ms };
    trace::note_about(&user);
    gate::check_change(state, &change)?;
    carry_out(change, request, state).await?;
    let made = state.security.access().tokens.get(&hash).map(|token| token.expires_at_ms);
    let log_ms = (state.security.log_ms)();
    let expires_at_ms = made.unwrap_or(if ttl_ms == 0 { 0 } else { log_ms.saturating_add(ttl_ms) });
    Ok(Reply::sorted(&api::LoggedIn { user, token, expires_at_ms }))
}

/// `GET /whoami`
pub fn who_am_i(state: &State) -> Reply {
    let user = match &trace::caller().who {
        Who::Anyone => None,
        who => Some(who.name().to_owned()),
    };
    let access = state.security.access();
    let known = user.as_ref().and_then(|user| access.users.get(user));
    let roles = known.map(|user| user.roles.clone()).unwrap_or_default();
    Reply::sorted(&api::WhoAmI { user, roles })
}

/// `GET /access`: all of it, as this node has applied it.
pub fn list(state: &State) -> Reply {
    let access = state.security.access();
    let users = access.users.iter().map(|(name, user)| api::User {
        name: name.clone(),
        roles: user.roles.clone(),
        has_password: user.password.is_some(),
        rate: user.rate.map(NonZeroU32::get),
    });
    let tokens = access.tokens.iter().map(|(hash, token)| api::Token {
        id: token_id(hash),
        user: token.user.clone(),
        expires_at_ms: token.expires_at_ms,
    });
    let ranges = access.ranges.iter().flat_map(|(role, rights)| {
        rights.iter().map(|right| {
            let (start, start_base64) = spelt(&right.range.start);
            let (end, end_base64) = right.range.end.as_deref().map(spelt).unwrap_or_default();
            api::RangeRight {
                role: role.clone(),
                start: start.map(Into::into),
                start_base64,
                end: end.map(Into::into),
                end_base64,
                read: right.read,
                write: right.write,
            }
        })
    });
    Reply::sorted(&api::Access {
        users: users.collect(),
        roles: access.roles.clone(),
        ranges: ranges.collect(),
        tokens: tokens.collect(),
    })
}

/// `POST /access`: one change.
pub async fn change(request: &HttpRequest, body: &mut RequestBody, state: &State) -> Answer {
    let wanted = parse(&read(body, state).await?)?;
    trace::note_about(&about(&wanted));
    let mut change = change_of(wanted, request, state)?;
    gate::check_change(state, &change)?;
    if let AccessChange::SetUser { password: Some(password), .. } = &mut change {
        *password = hashed(std::mem::take(password), state).await?;
    }
    carry_out(change, request, state).await?;
    Ok(Reply::ok())
}

/// What the log says of a change.
fn about(change: &api::Change) -> String {
    match change {
        api::Change::SetUser { name, roles: None, .. } => format!("set_password:{name}"),
        api::Change::SetUser { name, roles: Some(roles), .. } => {
            format!("set_user:{name}:{}", roles.join(","))
        }
        api::Change::SetRate { name, per_second } => format!("set_rate:{name}:{per_second}"),
        api::Change::RemoveUser { name } => format!("remove_user:{name}"),
        api::Change::SetRole { name, .. } => format!("set_role:{name}"),
        api::Change::RemoveRole { name } => format!("remove_role:{name}"),
        // Whoever mistakes a token for its id would find it in the log.
        api::Change::RemoveToken { .. } => "remove_token".to_owned(),
    }
}

/// The change that is wanted. A password in it is not hashed yet.
fn change_of(
    wanted: api::Change,
    request: &HttpRequest,
    state: &State,
) -> Result<AccessChange, Problem> {
    Ok(match wanted {
        api::Change::SetUser { name, roles, password } => {
            check_name(&name)?;
            let by_certificate = certificate_of(request).is_some_and(|it| it.name == name);
            let access = state.security.access();
            let has_one = access.users.get(&name).is_some_and(|user| user.password.is_some());
            if password.is_none() && !by_certificate && !has_one && gate::is_open(state) {
                let why = "the first user needs a password, or nobody could sign in";
                return Err(Problem::new(Code::BadBody, why).at("password"));
            }
            AccessChange::SetUser { name, roles, password }
        }
        api::Change::SetRate { name, per_second } => {
            AccessChange::SetRate { name, rate: NonZeroU32::new(per_second) }
        }
        api::Change::RemoveUser { name } => AccessChange::RemoveUser { name },
        api::Change::SetRole { name, role } => {
            check_name(&name)?;
            check_prefixes("read", &role.read)?;
            check_prefixes("write", &role.write)?;
            AccessChange::SetRole { name, role }
        }
        api::Change::RemoveRole { name } => AccessChange::RemoveRole { name },
        api::Change::RemoveToken { id } => {
            let access = state.security.access();
            let hash = access.tokens.keys().find(|hash| token_id(hash) == id);
            // No token has this hash. So one that there is not is refused like somebody else's, and to admins as unknown.
            AccessChange::RemoveToken { hash: hash.copied().unwrap_or_default() }
        }
    })
}

async fn hashed(password: String, state: &State) -> Result<String, Problem> {
    if password.chars().count() < MIN_PASSWORD_CHARS {
        let why = format!("a password has {MIN_PASSWORD_CHARS} characters or more");
        return Err(Problem::new(Code::BadBody, why).at("password"));
    }
    Ok(state.passwords.hash(password, state.security.random.next_u128()).await?)
}

async fn carry_out(
    change: AccessChange,
    request: &HttpRequest,
    state: &State,
) -> Result<(), Problem> {
    let operation = Operation::Access(Box::new(change));
    match kv::carry_out(operation, None, true, state.admission.hold(), request, state).await? {
        Outcome::AccessRefused(refusal) => Err(refused(&refusal)),
        Outcome::None => Ok(()),
        outcome => Err(kv::not_written(outcome)),
    }
}

fn refused(refusal: &AccessRefusal) -> Problem {
    Problem::new(Code::Refused, refusal.to_string())
}

fn check_name(name: &str) -> Result<(), Problem> {
    match is_node_name(name) {
        true => Ok(()),
        false => {
            let why = "a name is 1 to 64 of A-Z a-z 0-9 . _ -";
            Err(Problem::new(Code::BadBody, why).at("name"))
        }
    }
}

fn check_prefixes(field: &str, prefixes: &[String]) -> Result<(), Problem> {
    let fits = prefixes.len() <= MAX_PREFIXES
        && prefixes.iter().all(|prefix| prefix.len() <= MAX_PREFIX_BYTES);
    match fits {
        true => Ok(()),
        false => {
            let why = format!("takes up to {MAX_PREFIXES} prefixes of {MAX_PREFIX_BYTES} bytes");
            Err(Problem::new(Code::BadBody, why).at(field))
        }
    }
}

async fn read(body: &mut RequestBody, state: &State) -> Result<bytes::Bytes, Problem> {
    let mut hold = state.admission.hold();
    body.read(Cap::fixed(MAX_BODY_BYTES), state.options.timeouts.request, &mut hold).await
}

fn parse<T: DeserializeOwned>(sent: &[u8]) -> Result<T, Problem> {
    serde_json::from_slice(text::without_mark(sent)).map_err(|error| {
        let example =
            format!(r#"{{"set_user":{{"name":"ada","roles":["{ADMIN}"],"password":"…"}}}}"#);
        Problem::new(Code::BadBody, format!("{error}; the body is JSON such as {example}"))
    })
}
