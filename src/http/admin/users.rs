//! Users, roles and tokens: `/login`, `/whoami` and `/access`.
//!
//! Passwords are hashed before they enter the Raft log.

use std::num::NonZeroU32;
use std::time::Duration;

use actix_web::HttpRequest;
use serde::de::DeserializeOwned;

use crate::api::access as api;
use crate::api::item::text_or_base64;
use crate::frontend::MIN_PASSWORD_CHARS;
use crate::http::access_control::delegation::Parent;
use crate::http::access_control::tokens::{self, IssuedToken, Lifetime};
use crate::http::access_control::{self, Principal};
use crate::http::error::{Code, HandlerResult, Problem};
use crate::http::protocol::body::{RequestBody, SizeLimit};
use crate::http::protocol::reply::Reply;
use crate::http::{State, client_certificate, kv, kvs, node, trace};
use crate::text;
use crate::types::{
    ACCOUNT_NAME_RULE, ADMIN, Access, AccessChange, AccessRefusal, MAX_PERMANENT_TOKENS,
    MAX_PREFIX_BYTES, MAX_PREFIXES, MAX_TOKENS_OF_USER, Operation, Outcome, TokenDetails, hash_of,
    is_account_name, since, token_id,
};

/// The maximum body size. It fits a role with the maximum number of prefixes, of 60 bytes each.
const MAX_BODY_BYTES: usize = 1024 * 1024;

const MAX_LABEL_BYTES: usize = 128;

/// `POST /login`: exchanges a password or certificate for a token.
pub(crate) async fn login(
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    let requested: api::Login = match read_body(body, state).await? {
        bytes if bytes.is_empty() => api::Login::default(),
        bytes => parse(&bytes)?,
    };
    let user = match (requested.user, &trace::caller().who) {
        (Some(user), _) => user,
        (None, Principal::User(user)) => user.clone(),
        (None, Principal::Unauthenticated | Principal::Node | Principal::AdminToken) => {
            let detail =
                r#"missing user: specify the user to issue the token for, as in {"user":"ada"}"#;
            return Err(Problem::new(Code::BadBody, detail));
        }
    };
    let ttl = requested.ttl.as_deref().map(text::duration).transpose();
    let ttl = ttl.map_err(|detail| Problem::new(Code::BadBody, detail.to_string()).at("ttl"))?;
    trace::record_subject(&user);
    if let Some(label) = &requested.label {
        check_label(label, state).await?;
    }
    let to_ms = |ttl: Duration| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
    let (requested_ms, default_ms) = (ttl.map(to_ms), to_ms(tokens::DEFAULT_TTL));
    let parent = Parent::of_request(state)?;
    let ttl_ms = match &parent {
        Some(parent) => parent.limit_ttl(requested_ms, default_ms, (state.security.log_ms)())?,
        None => requested_ms.unwrap_or(default_ms),
    };
    let IssuedToken { token, expires_at_ms } =
        issue_token(&user, ttl_ms, requested.label, parent.as_ref(), request, state).await?;
    let expires_at_ms = parent.map_or(expires_at_ms, |it| expires_at_ms.min(it.expires_at_ms));
    let token_id = token_id(&hash_of(&token));
    Ok(Reply::sorted_json(&api::LoggedIn { user, token, token_id, expires_at_ms }))
}

async fn check_label(label: &str, state: &State) -> Result<(), Problem> {
    if !(1..=MAX_LABEL_BYTES).contains(&label.len()) || !label.chars().all(text::is_displayable) {
        let detail = format!("must be 1 to {MAX_LABEL_BYTES} bytes without control characters");
        return Err(Problem::new(Code::BadBody, detail).at("label"));
    }
    if state.gateway.replica.is_some() {
        let detail = "a KVS node does not store tokens, so they have no labels; omit the label";
        return Err(Problem::new(Code::Refused, detail));
    }
    Ok(node::require_level(since::TOKEN_DETAILS, "labels", state).await?)
}

/// Issues a stored token, which is listed and can be revoked individually, or a signed token if the user's quota of
/// stored tokens is used up. A token with a label is always stored.
async fn issue_token(
    user: &str,
    ttl_ms: u64,
    label: Option<String>,
    parent: Option<&Parent>,
    request: &HttpRequest,
    state: &State,
) -> Result<IssuedToken, Problem> {
    let token = tokens::generate(state, parent);
    let hash = hash_of(&token);
    // A TTL of 0 means that the token never expires.
    let must_be_stored = ttl_ms == 0 || label.is_some();
    let add_token = match label {
        None => AccessChange::AddToken { hash, user: user.to_owned(), ttl_ms },
        Some(label) => AccessChange::AddLabeledToken { hash, user: user.to_owned(), ttl_ms, label },
    };
    access_control::check_change(state, &add_token)?;
    let sign = async || -> Result<Option<IssuedToken>, Problem> {
        // Catch up first: a lagging node could sign with a key that has been revoked.
        node::catch_up(state).await?;
        tokens::sign(state, user, Lifetime::Fixed { ttl_ms }, parent).await?.map_err(|refusal| {
            match refusal {
                AccessRefusal::TooMany => token_limit_problem(user, ttl_ms),
                refusal => refusal_to_problem(&refusal),
            }
        })
    };
    let now_ms = (state.security.log_ms)();
    if !must_be_stored
        && (state.has_users_file() || !state.security.access().has_token_quota(user, now_ms))
        && let Some(issued) = sign().await?
    {
        return Ok(issued);
    }
    match propose(add_token, request, state).await? {
        Ok(()) => {}
        Err(AccessRefusal::TooMany) => {
            let signed = if must_be_stored { None } else { sign().await? };
            return signed.ok_or_else(|| token_limit_problem(user, ttl_ms));
        }
        Err(refusal) => return Err(refusal_to_problem(&refusal)),
    }
    let stored = state.security.access().tokens.get(&hash).map(|token| token.expires_at_ms);
    let expected = if ttl_ms == 0 { 0 } else { now_ms.saturating_add(ttl_ms) };
    Ok(IssuedToken { token, expires_at_ms: stored.unwrap_or(expected) })
}

/// Returns the error for [`AccessRefusal::TooMany`] when a token is issued. The refusal's own message is not used,
/// because it is about users and roles.
fn token_limit_problem(user: &str, ttl_ms: u64) -> Problem {
    let reason = if ttl_ms == 0 {
        format!(
            "the limit of {MAX_PERMANENT_TOKENS} non-expiring tokens per user, or the cluster's limit on stored \
             tokens, is reached; remove one with `token remove`, or set a ttl"
        )
    } else {
        format!(
            "the cluster's limit on stored tokens is reached, or for one with a label that of {MAX_TOKENS_OF_USER} expiring \
             tokens per user; remove some with `token remove`, or wait until some expire"
        )
    };
    Problem::new(Code::Refused, format!("cannot store another token for {user}: {reason}"))
}

/// `GET /whoami`
pub(crate) fn who_am_i(state: &State) -> Reply {
    let user = match &trace::caller().who {
        Principal::Unauthenticated => None,
        principal => Some(principal.name().to_owned()),
    };
    let access = state.security.access();
    let account = user.as_ref().and_then(|user| access.users.get(user));
    let roles = account.map(|user| user.roles.clone()).unwrap_or_default();
    let mut document = serde_json::json!(api::WhoAmI { user, roles });
    if let Some(replicas) = &state.gateway.replica {
        document["mode"] = kvs::mode_name(replicas, state).into();
    }
    Reply::json(&document)
}

/// `GET /access`: returns all users, roles and tokens, as applied on this node.
pub(crate) fn list(state: &State) -> HandlerResult {
    let access = state.security.access();
    let users = access.users.iter().map(|(name, user)| api::User {
        name: name.clone(),
        roles: user.roles.clone(),
        has_password: user.password.is_some(),
        rate: user.rate.map(NonZeroU32::get),
    });
    let mut details =
        state.gateway.diagnostics.token_details().map_err(Problem::without_request)?;
    let tokens = tokens::listed_entries(&access).map(|(hash, token)| {
        let TokenDetails { label, created_at_ms, last_used_at_ms } =
            details.remove(hash).unwrap_or_default();
        let (id, user, expires_at_ms) = (token_id(hash), token.user.clone(), token.expires_at_ms);
        api::Token { id, user, expires_at_ms, label, created_at_ms, last_used_at_ms }
    });
    Ok(Reply::sorted_json(&api::Access {
        users: users.collect(),
        roles: access.roles.clone(),
        ranges: range_permissions(&access).collect(),
        tokens: tokens.collect(),
    }))
}

/// Returns the permissions of all roles on ranges that are not prefixes.
pub(crate) fn range_permissions(access: &Access) -> impl Iterator<Item = api::RangePermission> {
    access.ranges.iter().flat_map(|(role, permissions)| {
        permissions.iter().map(|permission| {
            let (start, start_base64) = text_or_base64(&permission.range.start);
            let (end, end_base64) =
                permission.range.end.as_deref().map(text_or_base64).unwrap_or_default();
            api::RangePermission {
                role: role.clone(),
                start: start.map(Into::into),
                start_base64,
                end: end.map(Into::into),
                end_base64,
                read: permission.read,
                write: permission.write,
            }
        })
    })
}

/// `POST /access`: applies one change.
pub(crate) async fn change(
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    let requested = parse(&read_body(body, state).await?)?;
    trace::record_subject(&describe_change(&requested));
    let mut change = to_access_change(requested, request, state)?;
    access_control::check_change(state, &change)?;
    if let AccessChange::SetUser { password: Some(password), .. } = &mut change {
        *password = hash_password(std::mem::take(password), state).await?;
    }
    propose(change, request, state).await?.map_err(|refusal| refusal_to_problem(&refusal))?;
    // A follower responds only once the change is in force on it.
    access_control::refresh_rules(state).await;
    Ok(Reply::ok())
}

/// Describes a change for the access log.
fn describe_change(change: &api::Change) -> String {
    match change {
        api::Change::SetUser { name, roles: None, .. } => format!("set_password:{name}"),
        api::Change::SetUser { name, roles: Some(roles), .. } => {
            format!("set_user:{name}:{}", roles.join(","))
        }
        api::Change::SetRate { name, per_second } => format!("set_rate:{name}:{per_second}"),
        api::Change::RemoveUser { name } => format!("remove_user:{name}"),
        api::Change::SetRole { name, .. } => format!("set_role:{name}"),
        api::Change::RemoveRole { name } => format!("remove_role:{name}"),
        // Omit the ID: a client that mistakenly sent the token itself would leak it into the log.
        api::Change::RemoveToken { .. } => "remove_token".to_owned(),
    }
}

/// Validates and converts the requested change. A password in the result is not hashed yet.
fn to_access_change(
    requested: api::Change,
    request: &HttpRequest,
    state: &State,
) -> Result<AccessChange, Problem> {
    Ok(match requested {
        api::Change::SetUser { name, roles, password } => {
            check_name(&name)?;
            let by_certificate = client_certificate(request)
                .is_some_and(|certificate| certificate.user() == Some(name.as_str()));
            let access = state.security.access();
            let has_password = access.users.get(&name).is_some_and(|user| user.password.is_some());
            if password.is_none()
                && !by_certificate
                && !has_password
                && access_control::is_auth_disabled(state)
            {
                let detail = "required for the first user, who could not log in otherwise";
                return Err(Problem::new(Code::BadBody, detail).at("password"));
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
        api::Change::RemoveToken { id } => tokens::revocation_for(&id, state),
    })
}

async fn hash_password(password: String, state: &State) -> Result<String, Problem> {
    if password.chars().count() < MIN_PASSWORD_CHARS {
        let detail = format!("must be at least {MIN_PASSWORD_CHARS} characters long");
        return Err(Problem::new(Code::BadBody, detail).at("password"));
    }
    Ok(state.passwords.hash(password, state.security.random.next_u128()).await?)
}

async fn propose(
    change: AccessChange,
    request: &HttpRequest,
    state: &State,
) -> Result<Result<(), AccessRefusal>, Problem> {
    let operation = Operation::Access(Box::new(change));
    match kv::execute_write(operation, None, true, state.admission.hold(), request, state).await? {
        Outcome::AccessRefused(refusal) => Ok(Err(refusal)),
        Outcome::None => Ok(Ok(())),
        outcome => Err(kv::outcome_to_problem(outcome)),
    }
}

fn refusal_to_problem(refusal: &AccessRefusal) -> Problem {
    Problem::new(Code::Refused, refusal.to_string())
}

fn check_name(name: &str) -> Result<(), Problem> {
    match is_account_name(name) {
        true => Ok(()),
        false => {
            let detail = format!("must be {ACCOUNT_NAME_RULE}");
            Err(Problem::new(Code::BadBody, detail).at("name"))
        }
    }
}

fn check_prefixes(field: &str, prefixes: &[String]) -> Result<(), Problem> {
    let is_within_limits = prefixes.len() <= MAX_PREFIXES
        && prefixes.iter().all(|prefix| prefix.len() <= MAX_PREFIX_BYTES);
    match is_within_limits {
        true => Ok(()),
        false => {
            let detail = format!(
                "must have at most {MAX_PREFIXES} prefixes, each of at most {MAX_PREFIX_BYTES} bytes"
            );
            Err(Problem::new(Code::BadBody, detail).at(field))
        }
    }
}

async fn read_body(body: &mut RequestBody, state: &State) -> Result<bytes::Bytes, Problem> {
    let mut hold = state.admission.hold();
    body.read(SizeLimit::fixed(MAX_BODY_BYTES), state.options.timeouts.request, &mut hold).await
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Problem> {
    serde_json::from_slice(text::strip_bom(bytes)).map_err(|error| {
        let example =
            format!(r#"{{"set_user":{{"name":"ada","roles":["{ADMIN}"],"password":"…"}}}}"#);
        Problem::new(Code::BadBody, format!("{error}; expected JSON such as {example}"))
    })
}
