//! Who asks, by what a request shows: a token, a name and a password, a certificate, or a node's proof.
//!
//! What is shown and wrong is refused, and never taken for nothing. Browsers are asked for a token and not for a password: they
//! would keep that, and send it along for whatever page asks.

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tokio::time::Instant;

use super::super::refusal::Refusal;
use super::super::{Frontend, node, trace};
use super::passwords::names_of;
use super::signed::{ClientCertificate, Shown, Signed};
use super::{May, Who};
use crate::proof;
use crate::types::{ANONYMOUS, hash_of};

/// What a request shows.
pub struct Credentials<'a> {
    /// A scheme and what it takes, as the header `Authorization` has them.
    pub authorization: Option<&'a [u8]>,
    pub certificate: Option<Arc<ClientCertificate>>,
    pub from: Option<IpAddr>,
    pub arrived: Instant,
}

impl Credentials<'_> {
    /// The token, where it is spelt as programs do. [`who`] reads all other spellings.
    pub(super) fn token(&self) -> Option<&[u8]> {
        self.authorization?.strip_prefix(b"Bearer ")
    }
}

fn unknown(why: &str) -> Refusal {
    Refusal::Unauthorized(why.to_owned())
}

/// Who asks; a refusal where one has to sign in and has not.
pub async fn who(shown: Credentials<'_>, state: &Frontend) -> Result<May, Refusal> {
    let may = |signed| may_of(signed, state);
    let Some(given) = shown.authorization else {
        return without_credentials(shown.certificate, state).map(may);
    };
    let given = std::str::from_utf8(given).ok().filter(|text| text.is_ascii());
    let given = given.ok_or_else(|| unknown("the header Authorization is no text"))?;
    let (scheme, rest) = given.split_once(' ').unwrap_or((given, ""));
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        by_token(rest, state).await
    } else if scheme.eq_ignore_ascii_case("basic") {
        by_password(rest, shown.from, state).await.map(may)
    } else if scheme == proof::SCHEME {
        let now_ms = state.security.wall.unix_ms();
        match state.options.node_secrets.iter().any(|secret| proof::is_proven(secret, rest, now_ms))
        {
            true => Ok(may(Who::Node.into())),
            false => Err(unknown(
                "the node does not prove the cluster secret: set the same cluster_secret on all nodes, and look at \
                 their clocks",
            )),
        }
    } else {
        Err(unknown("Authorization takes Bearer and a token, or Basic, a name and a password"))
    }
}

fn may_of(signed: Signed, state: &Frontend) -> May {
    May::new(state.security.access(), Arc::new(signed))
}

fn without_credentials(
    certificate: Option<Arc<ClientCertificate>>,
    state: &Frontend,
) -> Result<Signed, Refusal> {
    let access = state.security.access();
    if let Some(certificate) = certificate {
        let name = certificate.name.clone();
        return match access.users.contains_key(&name) {
            _ if !certificate.counts() => {
                let why = format!(
                    "the certificate of {name} counts no more: it was revoked, or has ended"
                );
                Err(unknown(&why))
            }
            true => Ok(Signed { who: Who::User(name), by: Shown::Certificate(certificate) }),
            false => Err(unknown(&format!("the certificate is of {name}, who is no user"))),
        };
    }
    match access.users.contains_key(ANONYMOUS) {
        true => Ok(Who::User(ANONYMOUS.to_owned()).into()),
        false => {
            Err(unknown("sign in first: `conuresh login`, or a token in the header Authorization"))
        }
    }
}

async fn by_token(token: &str, state: &Frontend) -> Result<May, Refusal> {
    let known = || {
        let access = state.security.access.borrow();
        May::of_token(&access, token.as_bytes(), Instant::now(), &*state.security.log_ms)
    };
    if let Some(may) = known() {
        return Ok(may);
    }
    if state.options.admin_token == Some(hash_of(token)) {
        return Ok(may_of(Who::Operator.into(), state));
    }
    // It may have been made a moment ago at another node.
    node::catch_up(state).await?;
    known().ok_or_else(|| {
        unknown("this token is not known, or no more: sign in again, by `conuresh login`")
    })
}

async fn by_password(
    encoded: &str,
    from: Option<IpAddr>,
    state: &Frontend,
) -> Result<Signed, Refusal> {
    let decoded = STANDARD.decode(encoded).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let Some((name, password)) = decoded.as_deref().and_then(|text| text.split_once(':')) else {
        return Err(unknown("Basic takes a name, a colon and a password, in base64"));
    };
    trace::note_tried(name);
    let access = state.security.access();
    let user = access.users.get(name);
    let hash = user.and_then(|user| user.password.as_deref());
    let names = names_of(name, from);
    match state.passwords.check(hash, password, &names).await? {
        true => Ok(Signed {
            who: Who::User(name.to_owned()),
            by: Shown::Password(hash.unwrap_or_default().to_owned()),
        }),
        false => Err(unknown("there is no such user, or the password is another one")),
    }
}
