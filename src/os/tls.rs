//! The TLS configuration of a node: its certificate and trusted CAs, reloaded when their files change.
//!
//! | file | contents |
//! |---|---|
//! | `source`, `files` | the paths of a node's certificate files; their loading and validation |
//! | `trust` | verification of certificate chains, by role |
//! | `configs` | rustls client and server configurations that always use the current files |
//! | `net` | the encrypted network between nodes |
//! | `socket` | the buffered socket below a connection |
//! | `user` | loading of a client's certificate files |
//!
//! Session resumption is disabled, because a resumed connection would skip certificate verification.

mod configs;
mod files;
mod net;
mod socket;
mod source;
mod trust;
mod user;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::join_all;
use rustls::NamedGroup;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use tokio::time::sleep;

pub use self::configs::no_tls;
pub use self::files::TlsError;
pub(crate) use self::files::read_certificates;
use self::files::{Files, Lifetime, Names};
pub use self::net::TlsNetwork;
pub use self::socket::Socket;
pub use self::source::TlsSource;
pub use self::trust::NODE_URN;
use self::trust::{CertRole, is_server_only};
pub use self::user::{read_ca, read_identity};
use crate::env::Clock;
use crate::logs::RejectionLog;
use crate::metrics::Metrics;
use crate::os::OsClock;

/// The interval at which the files are checked for changes. Certificates are renewed weeks before they expire.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

const DAY_SECONDS: u64 = 86_400;

/// The policy for node certificates that are presented on client ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeCertificates {
    /// A node certificate, which is valid only for server authentication, fails the handshake.
    Rejected,
    /// Node certificates are accepted, because eventually consistent (KVS) nodes replicate over HTTPS.
    Accepted,
    /// Node certificates are accepted, and this node presents its own to seeds, which require a client certificate.
    Presented,
}

/// A node's reloadable certificates and trust store.
pub struct Tls {
    source: TlsSource,
    names: Option<Names>,
    files: ArcSwap<Files>,
    /// The number of times that changed files were loaded.
    renewals: watch::Sender<u64>,
    node_certificates: NodeCertificates,
    rejections: RejectionLog,
}

impl Tls {
    /// Loads a node's files. Its certificate must be valid for all `hosts`, the names by which others reach this node.
    pub fn open(
        source: TlsSource,
        hosts: Vec<String>,
        node: &str,
        node_certificates: NodeCertificates,
    ) -> Result<Arc<Tls>, TlsError> {
        let names = Names { hosts, node: node.to_owned() };
        Tls::load(source, Some(names), node_certificates)
    }

    /// Loads separate files. With `peer_host`, the certificate is for the peer port, and must be trusted for that host.
    pub fn open_files(source: TlsSource, peer_host: Option<&str>) -> Result<Arc<Tls>, TlsError> {
        let names = peer_host
            .filter(|_| !source.trusts_anyone)
            .map(|host| Names { hosts: vec![host.into()], node: String::new() });
        Tls::load(source, names, NodeCertificates::Rejected)
    }

    fn load(
        source: TlsSource,
        names: Option<Names>,
        node_certificates: NodeCertificates,
    ) -> Result<Arc<Tls>, TlsError> {
        let files = Files::read(&source)?.validate(names.as_ref())?;
        let renewals = watch::Sender::new(0);
        let (files, rejections) = (ArcSwap::from_pointee(files), RejectionLog::default());
        Ok(Arc::new(Tls { source, names, files, renewals, node_certificates, rejections }))
    }

    /// Polls the files of a node's certificates forever, and reloads them when they change. The previous files stay in use
    /// until the new ones are valid. The metrics show the certificate that expires first.
    pub async fn follow(all: Vec<Arc<Tls>>, metrics: Arc<Metrics>) {
        join_all(all.iter().map(|tls| tls.follow_among(&all, &metrics))).await;
    }

    async fn follow_among(&self, all: &[Arc<Tls>], metrics: &Metrics) {
        // Files are replaced one at a time, so they may be inconsistent for a moment. A single failed check is not
        // reported.
        let mut failures = 0;
        let mut last_warning = None;
        let earliest = |time: fn(&Lifetime) -> u64| {
            all.iter()
                .filter_map(|tls| tls.files.load().lifetimes.iter().map(time).min())
                .min()
                .unwrap_or(0)
        };
        loop {
            metrics.tls_renew_by_seconds.set(earliest(|it| it.renew_by));
            metrics.tls_expires_seconds.set(earliest(|it| it.expires_at));
            let warning = self.expiry_warning();
            if warning != last_warning {
                warning.iter().for_each(|warning| log::warn!("{warning}"));
                last_warning = warning;
            }
            sleep(RELOAD_INTERVAL).await;
            match self.reload() {
                Ok(is_new) => {
                    failures = 0;
                    if is_new {
                        log::info!("reloaded TLS certificates from {}", self.source.display());
                    }
                }
                Err(error) => {
                    failures += 1;
                    if failures > 1 {
                        metrics.tls_reload_failures.inc();
                    }
                    if failures == 2 {
                        log::error!(
                            "failed to reload TLS certificates, keeping the previous ones: {error}"
                        );
                    }
                }
            }
        }
    }

    /// Returns a warning, which changes daily, if the renewal of a certificate is overdue.
    fn expiry_warning(&self) -> Option<String> {
        let (files, now) = (self.files.load(), OsClock.unix_ms() / 1_000);
        let first =
            files.lifetimes.iter().filter(|it| it.renew_by < now).min_by_key(|it| it.expires_at)?;
        let state = match first.expires_at.checked_sub(now).map(|left| left / DAY_SECONDS) {
            None => "has expired".to_owned(),
            Some(0) => "expires within a day".to_owned(),
            Some(1) => "expires in 1 day".to_owned(),
            Some(days) => format!("expires in {days} days"),
        };
        Some(format!(
            "the certificate chain in {} {state}: renew the certificate of {}, or clients and nodes will reject this node",
            self.source.display(),
            first.subject
        ))
    }

    /// Reloads the files if they have changed, and returns whether they had. A new revocation list takes effect even if
    /// another file is invalid.
    fn reload(&self) -> Result<bool, TlsError> {
        let current = self.files.load_full();
        let found = Files::read(&self.source).and_then(|files| match files.is_same(&current) {
            true => Ok(None),
            false => files.validate(self.names.as_ref()).map(Some),
        });
        let (new, problem) = match found {
            Ok(new) => (new, None),
            Err(problem) => (current.with_current_crl()?, Some(problem)),
        };
        let is_new = new.is_some();
        if let Some(files) = new {
            self.files.store(Arc::new(files));
            self.renewals.send_modify(|number| *number += 1);
        }
        problem.map_or(Ok(is_new), Err)
    }

    /// Returns whether a client's chain would be accepted now.
    #[cfg(test)]
    fn takes_client(&self, chain: &[CertificateDer<'_>]) -> bool {
        self.files.load().trust.check(chain, CertRole::Client).is_ok()
    }

    /// Returns whether the chain of an open client connection is still trusted, even if it has expired since the handshake.
    pub fn still_trusts_client(&self, chain: &[CertificateDer<'_>]) -> bool {
        let Some(leaf) = chain.first() else { return false };
        self.files.load().trust.trusts_despite_expiry(chain, self.role_on_client_port(leaf))
    }

    fn role_on_client_port(&self, leaf: &CertificateDer<'_>) -> CertRole {
        let accepts_nodes = self.node_certificates != NodeCertificates::Rejected;
        if accepts_nodes && is_server_only(leaf) { CertRole::Node } else { CertRole::Client }
    }

    /// Returns the certificate chain and key, as PEM, that this node presents to seeds.
    pub(crate) fn seed_identity(&self) -> Option<Vec<u8>> {
        self.must_present_certificate().then(|| self.files.load().identity_pem()).flatten()
    }

    /// Returns whether the client ports of other nodes are expected to require this node's certificate.
    pub(crate) fn must_present_certificate(&self) -> bool {
        self.node_certificates == NodeCertificates::Presented
    }

    /// Returns the CA certificates that sign node certificates, as PEM.
    pub fn ca(&self) -> Vec<u8> {
        self.files.load().ca_pem().to_vec()
    }
}

/// Returns the cryptography provider.
fn provider() -> Arc<CryptoProvider> {
    let mut provider = crate::client::crypto();
    // rustls picks P-384 whenever a client supports it, even if the client sent an X25519 key share. That costs a round
    // trip and slow arithmetic.
    provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    Arc::new(provider)
}

#[cfg(test)]
mod tests;
