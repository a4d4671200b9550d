//! `Auth.Authenticate`: exchanges a name and a password for a token.

pub(crate) mod accounts;

use std::sync::Arc;

use tonic::{Code, Status};

use super::error::{self, EtcdError, from_rejected_write};
use super::proto::{AuthenticateRequest, AuthenticateResponse};
use super::rpc::call::Call;
use crate::frontend::access_control::tokens::Lifetime;
use crate::frontend::access_control::{self, tokens};
use crate::frontend::refusal::Refusal;
use crate::frontend::{node, trace};
use crate::types::{AccessChange, AccessRefusal, Operation, Outcome, hash_of};

/// Issues a signed token, which is verified by its signature and is not stored. etcd's Go client (client/v3) logs in
/// for every process and every stream, too often to store each token.
pub(crate) async fn authenticate(
    request: AuthenticateRequest,
    call: Arc<Call>,
) -> Result<AuthenticateResponse, Status> {
    let token = log_in(request, &call).await.map_err(|status| match status.code() {
        // `PermissionDenied` here means that the password was changed during the login.
        Code::PermissionDenied => EtcdError::AuthFailed.into(),
        // client/v3 logs in before it resumes a watch. It abandons the watch on any error text that it recognizes as
        // etcd's, such as `no leader`, and retries on other texts. The suffix makes the text unrecognizable.
        Code::Unavailable => Status::unavailable(format!("{}; retry the login", status.message())),
        _ => status,
    })?;
    Ok(AuthenticateResponse { header: call.current_header(), token })
}

async fn log_in(request: AuthenticateRequest, call: &Call) -> Result<String, Status> {
    let frontend = call.frontend();
    // The user may have been created a moment ago at another node.
    node::catch_up(frontend).await.map_err(login_error)?;
    if access_control::is_auth_disabled(frontend) {
        return Err(EtcdError::AuthNotEnabled.into());
    }
    let AuthenticateRequest { name: user, password } = request;
    access_control::log_in(&user, &password, call.client_ip, frontend)
        .await
        .map_err(login_error)?;
    trace::record_subject(&user);
    let token = tokens::generate(frontend, None);
    let ttl_ms = call.etcd.options.policy.token_ttl.as_millis() as u64;
    let add_token = AccessChange::AddToken { hash: hash_of(&token), user: user.clone(), ttl_ms };
    access_control::check_change(frontend, &add_token).map_err(login_error)?;
    let lifetime = if call.etcd.options.policy.extends_tokens {
        Lifetime::Sliding { idle_ms: ttl_ms }
    } else {
        Lifetime::Fixed { ttl_ms }
    };
    match tokens::sign(frontend, &user, lifetime, None).await.map_err(login_error)? {
        Ok(Some(issued)) => return Ok(issued.token),
        // Some member is too old to verify signed tokens, so fall back to a stored token.
        Ok(None) => {}
        Err(refusal) => return Err(from_rejected_write(Outcome::AccessRefused(refusal))),
    }
    match call.write(Operation::Access(Box::new(add_token))).await? {
        Outcome::None => Ok(token),
        // The quota of stored tokens applies because the protocol level was raised meanwhile. The new level supports
        // signed tokens, so a retry by the client gets one.
        Outcome::AccessRefused(AccessRefusal::TooMany) => {
            Err(Status::unavailable("the cluster has just been upgraded; log in again"))
        }
        outcome => Err(from_rejected_write(outcome)),
    }
}

/// Converts a refusal. Overload is `Unavailable`, which clients retry; they give up a watch on `ResourceExhausted`.
fn login_error(refusal: Refusal) -> Status {
    match refusal {
        Refusal::Unauthorized(_) => EtcdError::AuthFailed.into(),
        Refusal::Overloaded(_) => error::from_stream_refusal(refusal),
        refusal => error::from_refusal(refusal),
    }
}
