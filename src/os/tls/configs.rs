//! The rustls client and server configurations. Every handshake uses the certificates and trust store that are loaded
//! at that time.

use std::fmt;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    ServerConfig, SignatureScheme,
};

use super::trust::{CertRole, Refusal, common_name, issuer_name};
use super::{Tls, provider};

/// The maximum number of characters that are logged of a name in a rejected certificate.
const MAX_NAME_CHARS: usize = 128;

/// Returns the client configuration of a node without TLS, which trusts no server.
pub fn no_tls() -> ClientConfig {
    ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the provider supports TLS 1.2 and 1.3")
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth()
}

impl Tls {
    /// Returns the client configuration for connections to other nodes.
    pub(crate) fn peer_client_config(self: &Arc<Tls>) -> ClientConfig {
        let mut config = ClientConfig::builder_with_provider(self.provider())
            .with_safe_default_protocol_versions()
            .expect("the provider supports TLS 1.2 and 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Verifier::new(self, CertRole::Node)))
            .with_client_cert_resolver(Arc::new(CertResolver(self.clone())));
        config.resumption = Resumption::disabled();
        config
    }

    /// Returns the server configuration for the peer port, which requires a node certificate.
    /// It serves one connection. The reason for a rejection is stored in `rejection_reason`, because
    /// the handshake's error carries only the TLS alert.
    pub(super) fn peer_server_config(
        self: &Arc<Tls>,
        rejection_reason: Arc<OnceLock<String>>,
    ) -> ServerConfig {
        self.server(Verifier {
            rejection_reason: Some(rejection_reason),
            ..Verifier::new(self, CertRole::Node)
        })
    }

    /// Returns the server configuration for client ports. Whether a certificate is required is decided per request, so
    /// that health probes need none.
    pub fn https(self: &Arc<Tls>) -> ServerConfig {
        self.server(Verifier { is_optional: true, ..Verifier::new(self, CertRole::Client) })
    }

    /// Returns the server configuration for client ports as in etcd: with a CA, the handshake requires a certificate.
    pub fn strict_https(self: &Arc<Tls>) -> ServerConfig {
        self.server(Verifier::new(self, CertRole::Client))
    }

    fn provider(&self) -> Arc<CryptoProvider> {
        let (mut provider, allowed) =
            (Arc::unwrap_or_clone(provider()), &self.source.cipher_suites);
        provider.cipher_suites.retain(|it| allowed.is_empty() || allowed.contains(&it.suite()));
        Arc::new(provider)
    }

    fn server(self: &Arc<Tls>, verifier: Verifier) -> ServerConfig {
        let mut config = ServerConfig::builder_with_provider(self.provider())
            .with_safe_default_protocol_versions()
            .expect("the provider supports TLS 1.2 and 1.3")
            .with_client_cert_verifier(Arc::new(verifier))
            .with_cert_resolver(Arc::new(CertResolver(self.clone())));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config
    }
}

/// The resolver that presents this node's current certificate.
struct CertResolver(Arc<Tls>);

impl CertResolver {
    fn key(&self) -> Arc<CertifiedKey> {
        self.0.files.load().certified_key.clone()
    }
}

impl fmt::Debug for CertResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificate in {}", self.0.source.display())
    }
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.key())
    }
}

impl ResolvesClientCert for CertResolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.key())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The verifier of the other side's certificate.
struct Verifier {
    tls: Arc<Tls>,
    role: CertRole,
    /// Whether the other side may omit its certificate.
    is_optional: bool,
    rejection_reason: Option<Arc<OnceLock<String>>>,
}

impl Verifier {
    fn new(tls: &Arc<Tls>, role: CertRole) -> Verifier {
        Verifier { tls: tls.clone(), role, is_optional: false, rejection_reason: None }
    }

    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: Option<&str>,
    ) -> Result<(), Refusal> {
        if self.tls.source.trusts_anyone {
            return Ok(());
        }
        let chain: Vec<CertificateDer<'_>> =
            [leaf].into_iter().chain(intermediates).cloned().collect();
        let files = self.tls.files.load();
        let role = match self.role {
            CertRole::Client => self.tls.role_on_client_port(leaf),
            CertRole::Node => CertRole::Node,
        };
        files.trust.check(&chain, role)?;
        files.trust.check_allowed(&chain, &self.tls.source)?;
        host.map_or(Ok(()), |host| files.trust.check_host(&chain, host))
    }

    /// Logs the rejection of a caller's certificate, and returns the error that selects the TLS alert.
    fn reject(&self, certificate: &CertificateDer<'_>, refusal: Refusal) -> Error {
        let port = match self.role {
            CertRole::Client => "client",
            CertRole::Node => "peer",
        };
        let reason =
            format!("the certificate of {} {refusal}", printable(common_name(certificate)));
        self.tls.rejections.warn(
            std::time::Instant::now(),
            format_args!(
                "TLS handshake rejected on a {port} port: {reason}; its issuer is {}",
                printable(issuer_name(certificate)),
            ),
        );
        if let Some(rejection_reason) = &self.rejection_reason {
            rejection_reason.get_or_init(|| reason);
        }
        Error::InvalidCertificate(refusal.cause)
    }

    fn reject_signature(&self, certificate: &CertificateDer<'_>) -> Error {
        self.reject(certificate, Refusal::new(CertificateError::BadSignature))
    }
}

/// Escapes and truncates a name from an unverified certificate.
fn printable(name: Option<String>) -> String {
    let escaped = |name: String| name.escape_debug().take(MAX_NAME_CHARS).collect();
    name.map_or_else(|| "(no common name)".to_owned(), escaped)
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the verifier of {} for the role {:?}", self.tls.source.display(), self.role)
    }
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    provider().signature_verification_algorithms
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(leaf, intermediates, Some(&host.to_str())).map_err(|refusal| {
            Error::General(format!("the certificate of {} {refusal}", printable(common_name(leaf))))
        })?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn offer_client_auth(&self) -> bool {
        self.tls.source.ca.is_some() || matches!(self.role, CertRole::Node)
    }

    fn client_auth_mandatory(&self) -> bool {
        self.offer_client_auth() && !self.is_optional
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // No hints: the trusted CAs may change, and clients have only one certificate to present.
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(leaf, intermediates, None).map_err(|refusal| self.reject(leaf, refusal))?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &algorithms())
            .map_err(|_| self.reject_signature(certificate))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &algorithms())
            .map_err(|_| self.reject_signature(certificate))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        // Offer P-521 although its signatures cannot be verified. Otherwise a client with such a key would withhold
        // its certificate or abort the handshake, and this node could not log why the client was rejected.
        let mut schemes = algorithms().supported_schemes();
        schemes.push(SignatureScheme::ECDSA_NISTP521_SHA512);
        schemes
    }
}
