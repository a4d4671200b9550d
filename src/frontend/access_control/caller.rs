//! The authenticated caller of a request, and the revalidation of its credential while the request runs.
//!
//! Expiry is checked only when a request starts: ending a watch on expiry would break most clients, which do not
//! restart a watch that the server has canceled. Revocation is checked for as long as the request runs. A credential is
//! revoked when its user is removed or gets a new password, when its token is removed or, as the admin token,
//! replaced, or when its certificate is no longer trusted.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::super::{Frontend, trace};
use super::tokens::PresentedToken;
use super::{ClientCertificate, Permissions, Principal};
use crate::frontend::refusal::Refusal;
use crate::types::{Access, KeyRange, TokenHash};
use conure_node::actors::messages::RequestError;

/// The interval at which a stream checks whether its client certificate was revoked.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The credential that a request presented.
#[derive(Clone, Debug, Default)]
pub enum Credential {
    /// No credential that the replicated state can revoke. The request presented nothing, a certificate, or a secret
    /// from the node's settings.
    #[default]
    Nothing,
    Token(Arc<PresentedToken>),
    /// The hash against which the password was verified.
    Password(String),
}

/// A caller and its credential.
#[derive(Clone, Debug, Default)]
pub struct AuthenticatedCaller {
    /// The principal that was authenticated.
    pub who: Principal,
    /// The credential with which the principal was authenticated.
    pub by: Credential,
}

impl From<Principal> for AuthenticatedCaller {
    fn from(principal: Principal) -> AuthenticatedCaller {
        AuthenticatedCaller { who: principal, by: Credential::Nothing }
    }
}

impl AuthenticatedCaller {
    /// Returns whether the credential has been revoked according to `access`.
    pub(super) fn is_revoked(&self, access: &Access) -> bool {
        let Principal::User(name) = &self.who else { return false };
        let Some(user) = access.users.get(name) else { return true };
        match &self.by {
            Credential::Nothing => false,
            Credential::Token(token) => token.is_revoked(user, access),
            Credential::Password(hash) => user.password.as_ref() != Some(hash),
        }
    }
}

/// Authorizes a long-running response, such as a watch, against the current rules.
pub(crate) struct StreamAuth {
    access: watch::Receiver<Arc<Access>>,
    caller: Arc<AuthenticatedCaller>,
    certificate: Option<Arc<ClientCertificate>>,
    /// This node's admin token. With one, authentication is required even without users.
    admin_token: watch::Receiver<Option<TokenHash>>,
    /// That token when the request began.
    first_admin_token: Option<TokenHash>,
    /// See [`trace::require_credentials`].
    requires_credentials: bool,
    checked_at: Instant,
}

impl StreamAuth {
    /// Captures the caller of the current request.
    pub(crate) fn capture(state: &Frontend) -> StreamAuth {
        StreamAuth {
            access: state.security.access.clone(),
            caller: trace::caller(),
            certificate: trace::with_certificate(Arc::clone),
            admin_token: state.options.admin_token.0.subscribe(),
            first_admin_token: state.options.admin_token.hash(),
            requires_credentials: trace::requires_credentials(),
            checked_at: Instant::now(),
        }
    }

    /// Checks that the caller may still read a range.
    pub(crate) fn check_read(&self, range: &KeyRange) -> Result<(), RequestError> {
        self.permissions()?.map_or(Ok(()), |permissions| permissions.read(range))
    }

    /// Checks that the caller may still take a backup.
    pub(crate) fn check_backup(&self) -> Result<(), RequestError> {
        let check = |permissions: Permissions| {
            permissions.require(permissions.granted().may_back_up(), || "take backups".to_owned())
        };
        self.permissions()?.map_or(Ok(()), check)
    }

    /// Returns the caller's current permissions, or `None` if authentication is off.
    ///
    /// # Errors
    ///
    /// Fails if the credential has been revoked.
    pub(crate) fn permissions(&self) -> Result<Option<Permissions>, RequestError> {
        if let Some(certificate) = &self.certificate {
            certificate.check_not_revoked()?;
        }
        if self.caller.who == Principal::AdminToken
            && *self.admin_token.borrow() != self.first_admin_token
        {
            let detail = "the admin token has been replaced; use the new one".into();
            return Err(RequestError::Forbidden { detail });
        }
        let access = self.access.borrow().clone();
        if self.first_admin_token.is_none() && access.is_open() && !self.requires_credentials {
            return Ok(None);
        }
        let permissions = Permissions::new(access, self.caller.clone());
        permissions.check_not_revoked()?;
        Ok(Some(permissions))
    }

    /// Returns the refusal of a caller who has to authenticate again: its credential was revoked, or authentication was
    /// enabled, after the request had been admitted.
    pub(crate) fn lapse(&self) -> Option<Refusal> {
        match self.permissions() {
            Err(revoked) => Some(Refusal::Unauthorized(revoked.to_string())),
            Ok(Some(_)) if self.caller.who == Principal::Unauthenticated => Some(
                Refusal::Unauthorized("authentication has just been enabled; log in".to_owned()),
            ),
            Ok(_) => None,
        }
    }

    /// Waits until the caller's permissions may have changed.
    pub(crate) async fn changed(&mut self) {
        let next_check = self.checked_at + CERTIFICATE_CHECK_INTERVAL;
        tokio::select! {
            changed = self.access.changed() => if changed.is_err() {
                std::future::pending().await
            },
            Ok(()) = self.admin_token.changed(), if self.caller.who == Principal::AdminToken => {}
            () = sleep_until(next_check), if self.certificate.is_some() => {}
        }
        self.checked_at = Instant::now();
        // Called for its side effect. `PresentedToken::is_revoked` distinguishes a token that was purged after expiry
        // from a revoked one by the auth epochs in which it has seen the token. It must therefore see every epoch,
        // even on an idle stream.
        self.caller.is_revoked(&self.access.borrow());
    }
}

/// Resolves when the caller of the current request may no longer read a range.
pub(crate) fn revocation(
    state: &Frontend,
    range: KeyRange,
) -> impl Future<Output = RequestError> + use<> {
    first_refusal(StreamAuth::capture(state), move |auth| auth.check_read(&range))
}

/// Resolves when the caller of the current request may no longer take a backup.
pub(crate) fn backup_revocation(state: &Frontend) -> impl Future<Output = RequestError> + use<> {
    first_refusal(StreamAuth::capture(state), StreamAuth::check_backup)
}

/// Resolves when the credential of the current request is revoked.
pub(crate) fn credential_revocation(
    state: &Frontend,
) -> impl Future<Output = RequestError> + use<> {
    first_refusal(StreamAuth::capture(state), |auth| auth.permissions().map(drop))
}

async fn first_refusal(
    mut auth: StreamAuth,
    check: impl Fn(&StreamAuth) -> Result<(), RequestError>,
) -> RequestError {
    loop {
        if let Err(refusal) = check(&auth) {
            return refusal;
        }
        auth.changed().await;
    }
}
