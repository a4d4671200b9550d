//! Signing in, by the service `Auth`.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tonic::Status;

use super::call::Call;
use super::error::{self, EtcdError, not_written};
use super::proto::{AuthenticateRequest, AuthenticateResponse};
use crate::frontend::gate::{self, Credentials, Needs, tokens};
use crate::frontend::{node, trace};
use crate::types::{AccessChange, Operation, Outcome, hash_of};

/// A token for a name and a password. When it has ended, clients sign in again.
pub async fn authenticate(
    request: AuthenticateRequest,
    call: Arc<Call>,
) -> Result<AuthenticateResponse, Status> {
    let frontend = call.frontend();
    // The user may have been made a moment ago at another node.
    node::catch_up(frontend).await.map_err(error::of_refusal)?;
    if gate::is_open(frontend) {
        return Err(EtcdError::NoUsers.into());
    }
    let AuthenticateRequest { name: user, password } = request;
    let shown = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
    let shown = Some(shown.as_bytes());
    let credentials = || Credentials {
        authorization: shown,
        certificate: None,
        from: Some(call.from),
        arrived: call.arrived,
    };
    let entered = gate::enter(credentials, Needs::Login, frontend).await;
    entered.map_err(|refusal| error::of_gate(refusal, shown))?;
    trace::note_about(&user);
    let token = tokens::draw(frontend);
    let ttl_ms = tokens::USUAL_TTL.as_millis() as u64;
    let change = AccessChange::AddToken { hash: hash_of(&token), user, ttl_ms };
    gate::check_change(frontend, &change).map_err(error::of_refusal)?;
    match call.write(Operation::Access(Box::new(change))).await? {
        Outcome::None => Ok(AuthenticateResponse { header: call.header_now(), token }),
        outcome => Err(not_written(outcome)),
    }
}
