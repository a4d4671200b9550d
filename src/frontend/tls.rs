//! TLS for client connections, and client certificates.

use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use x509_parser::parse_x509_certificate;

use super::access_control::ClientCertificate;

/// The TLS handshake timeout, which keeps a client that never starts the handshake from occupying a connection.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether the certificate chain of an open connection is still trusted. Expiry is tracked separately.
pub type ClientVerifier = dyn Fn(&[CertificateDer<'_>]) -> bool + Send + Sync;

/// The TLS configuration of a client listener.
#[derive(Clone)]
pub struct ClientTls {
    pub config: ServerConfig,
    /// The verifier that rechecks the certificate chain of an open connection.
    pub judge: Arc<ClientVerifier>,
}

/// Describes the certificate chain that the handshake has verified, if the client presented one.
pub(crate) fn certificate_of(
    chain: Option<&[CertificateDer<'static>]>,
    verifier: &Arc<ClientVerifier>,
) -> Option<Arc<ClientCertificate>> {
    let chain = chain?;
    let mut parsed = chain.iter().map(|der| parse_x509_certificate(der).ok().map(|(_, it)| it));
    let leaf = parsed.next()??;
    let name = leaf.subject().iter_common_name().find_map(|name| name.as_str().ok());
    let is_node = leaf.extended_key_usage().ok()?.is_some_and(|usage| !usage.value.client_auth);
    // Issuers that are not valid now were not part of the verified path.
    let issuers = parsed.flatten().filter(|issuer| issuer.validity().is_valid());
    let last_second = issuers
        .map(|issuer| issuer.validity().not_after.timestamp())
        .fold(leaf.validity().not_after.timestamp(), i64::min);
    let expires_at_ms = (u64::try_from(last_second).ok()? + 1) * 1_000;
    // Replace control characters, because the name appears in log lines. No user has a name with the replacement.
    let name = name.unwrap_or_default().replace(char::is_control, "\u{fffd}");
    let (verifier, chain) = (verifier.clone(), chain.to_vec());
    Some(ClientCertificate::new(name, is_node, expires_at_ms, move || verifier(&chain)))
}
