//! The client certificate of a connection, which may expire or be revoked long after the handshake.
//!
//! Once that happens, the connection accepts no new requests and is closed, so that the client reconnects with its
//! renewed certificate. Responses that are already streaming continue after expiry, but end on revocation.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::super::{Frontend, trace};
use super::RequiredPermission;
use crate::sync::Mutex;
use conure_node::actors::messages::RequestError;

/// The time for which the result of a chain verification is reused. A verification takes some tenths of a millisecond.
const VERIFICATION_TTL: Duration = Duration::from_secs(1);

/// The grace period after expiry, for requests sent before the client learned that the connection is closing.
const EXPIRY_GRACE_MS: u64 = 1_000;

/// The longest sleep before the wall clock is read again, since the clock may be set forward.
const MAX_SLEEP: Duration = Duration::from_mins(1);

/// A certificate chain that the TLS handshake has verified.
pub(crate) struct ClientCertificate {
    /// The common name; empty if there is none.
    pub name: String,
    /// Whether it is a server certificate, which nodes present to each other. It never identifies a user.
    pub(crate) is_node: bool,
    /// The earliest expiry in the chain, in Unix time.
    expires_at_ms: u64,
    is_trusted: Box<dyn Fn() -> bool + Send + Sync>,
    /// The time and the result of the last call of `is_trusted`.
    last_verified: Mutex<(Instant, bool)>,
    /// Notified when a request is refused because the certificate has expired or was revoked.
    refused: Notify,
}

/// The reason why a connection's certificate does not permit a request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateRefusal {
    #[error(
        "this node requires a client certificate (client_cert_auth): connect with https:// and present a certificate \
         signed by its CA, with --cert and --key; `conure-db cert user NAME` creates one"
    )]
    Missing,
    #[error(
        "the certificate of {0} is not valid for client authentication (extended key usage): create a client \
         certificate with `conure-db cert user NAME`"
    )]
    ServerOnly(String),
    #[error("the certificate of {0} has expired: reconnect with a renewed one")]
    Expired(String),
    #[error(
        "the certificate of {0} is no longer valid: it was revoked, or its CA is no longer trusted"
    )]
    Revoked(String),
}

impl ClientCertificate {
    /// Wraps a chain that was just verified. `is_trusted` verifies it again, ignoring expiry.
    pub(crate) fn new(
        name: String,
        is_node: bool,
        expires_at_ms: u64,
        is_trusted: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Arc<ClientCertificate> {
        Arc::new(ClientCertificate {
            name,
            is_node,
            expires_at_ms,
            is_trusted: Box::new(is_trusted),
            last_verified: Mutex::new((Instant::now(), true)),
            refused: Notify::new(),
        })
    }

    /// Returns whether the chain is still trusted, regardless of expiry.
    pub(crate) fn is_still_trusted(&self) -> bool {
        let mut last = self.last_verified.lock();
        if last.0.elapsed() >= VERIFICATION_TTL {
            *last = (Instant::now(), (self.is_trusted)());
        }
        last.1
    }

    /// Returns the name of the user that the certificate identifies, if any.
    pub(crate) fn user(&self) -> Option<&str> {
        (!self.is_node && !self.name.is_empty()).then_some(&self.name)
    }

    /// Returns whether the connection can stay open for the duration `idle` without outliving the certificate.
    pub(crate) fn is_valid_for(&self, idle: Duration, state: &Frontend) -> bool {
        let until_ms = state.security.wall.unix_ms().saturating_add(idle.as_millis() as u64);
        until_ms < self.expires_at_ms && self.is_still_trusted()
    }

    /// Resolves when the connection should be drained: when the certificate expires, or once a request was refused
    /// because it had expired or been revoked.
    pub(crate) async fn invalidated(&self, state: &Frontend) {
        let expired = async {
            loop {
                match self.expires_at_ms.saturating_sub(state.security.wall.unix_ms()) {
                    0 => return,
                    remaining_ms => sleep(Duration::from_millis(remaining_ms).min(MAX_SLEEP)).await,
                }
            }
        };
        tokio::select! {
            () = expired => {}
            () = self.refused.notified() => {}
        }
    }

    pub(super) fn check_not_revoked(&self) -> Result<(), RequestError> {
        if self.is_still_trusted() {
            return Ok(());
        }
        let detail = CertificateRefusal::Revoked(self.name.clone()).to_string();
        Err(RequestError::Forbidden { detail })
    }

    fn check(
        &self,
        required: RequiredPermission,
        state: &Frontend,
    ) -> Result<(), CertificateRefusal> {
        let is_allowed_for_nodes = matches!(
            required,
            RequiredPermission::Nothing
                | RequiredPermission::Login
                | RequiredPermission::Monitor
                | RequiredPermission::Join
        );
        if self.is_node && state.options.client_cert_auth && !is_allowed_for_nodes {
            return Err(CertificateRefusal::ServerOnly(self.name.clone()));
        }
        let refusal = if !self.is_still_trusted() {
            CertificateRefusal::Revoked(self.name.clone())
        } else if state.security.wall.unix_ms() >= self.expires_at_ms + EXPIRY_GRACE_MS {
            CertificateRefusal::Expired(self.name.clone())
        } else {
            return Ok(());
        };
        self.refused.notify_one();
        Err(refusal)
    }
}

/// Checks the client certificate of a request's connection. A missing certificate is refused only if `client_cert_auth`
/// is set. Only health probes skip this check.
pub(crate) fn check_certificate(
    certificate: Option<&Arc<ClientCertificate>>,
    required: RequiredPermission,
    state: &Frontend,
) -> Result<(), CertificateRefusal> {
    let Some(certificate) = certificate else {
        let is_required = state.options.client_cert_auth;
        return if is_required { Err(CertificateRefusal::Missing) } else { Ok(()) };
    };
    trace::record_certificate(certificate.clone());
    certificate.check(required, state).inspect_err(|refusal| {
        state
            .tls_rejection_log
            .warn(Instant::now().into_std(), format_args!("request refused: {refusal}"));
    })
}

#[cfg(test)]
mod tests {
    use super::CertificateRefusal::{Expired, Missing, Revoked, ServerOnly};

    #[test]
    fn shell_recognizes_every_refusal() {
        for refusal in
            [Missing, ServerOnly("ada".into()), Expired("ada".into()), Revoked("ada".into())]
        {
            assert!(refusal.to_string().contains("certificate"), "{refusal}");
        }
    }
}
