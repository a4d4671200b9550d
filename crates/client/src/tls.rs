//! TLS with servers: whose certificates are trusted, and the client's own.

use std::fmt;

use reqwest::ClientBuilder;

use super::error::ClientError;
use super::servers::Servers;

/// Certificates as PEM, the text of the files that `conure-db cert` makes.
#[derive(Clone, Default)]
pub struct Tls {
    /// Those that sign the servers' certificates. Without any, those count that the system trusts.
    pub ca: Option<Vec<u8>>,
    /// The client's own certificate and its key, one behind the other, if it signs in by that.
    pub identity: Option<Vec<u8>>,
}

impl Tls {
    pub(super) fn is_set(&self) -> bool {
        self.ca.is_some() || self.identity.is_some()
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ca, identity) = (self.ca.is_some(), self.identity.is_some());
        f.debug_struct("Tls").field("ca", &ca).field("identity", &identity).finish()
    }
}

#[cfg(not(feature = "tls"))]
pub fn builder(_: &Tls, servers: &Servers) -> Result<ClientBuilder, ClientError> {
    match servers.has_tls() {
        true => Err(ClientError::BadServer {
            server: servers.current(),
            why: "this program has no TLS, which is the feature `tls` of conure-client".to_owned(),
        }),
        false => Ok(reqwest::Client::builder()),
    }
}

/// What encrypts and signs.
#[cfg(feature = "tls")]
#[expect(
    deprecated,
    reason = "the other provider, aws-lc-rs, is a C library that takes minutes to compile"
)]
pub fn crypto() -> rustls::crypto::CryptoProvider {
    let mut provider = rustls::crypto::ring::default_provider();
    // First, as in browsers and Go: the key exchange is no stronger, and it takes ten rounds where AES-256 takes fourteen.
    let first = rustls::CipherSuite::TLS13_AES_128_GCM_SHA256;
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != first);
    // A handshake begins with the first, and the provider has P-384 there, which nodes do not take.
    provider.kx_groups.sort_by_key(|group| group.name() != rustls::NamedGroup::X25519);
    provider
}

/// What makes the HTTP client. Without servers at `https://` it reads no certificates of the system.
#[cfg(feature = "tls")]
pub fn builder(tls: &Tls, servers: &Servers) -> Result<ClientBuilder, ClientError> {
    // The library takes the process's default. One that the program has set stays.
    let _ = crypto().install_default();
    let mut builder = reqwest::Client::builder();
    let trusted = tls.ca.as_deref().map(reqwest::Certificate::from_pem_bundle).transpose();
    match trusted.map_err(ClientError::Setup)? {
        Some(trusted) => builder = builder.tls_certs_only(trusted),
        None if !servers.has_tls() => builder = builder.tls_certs_only([]),
        None => {}
    }
    if let Some(identity) = &tls.identity {
        let identity = reqwest::Identity::from_pem(identity).map_err(ClientError::Setup)?;
        builder = builder.identity(identity);
    }
    Ok(builder)
}
