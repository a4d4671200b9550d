//! TLS of a node: its own certificate, those that it trusts, and both read anew when their files change.
//!
//! | file | what it tells |
//! |---|---|
//! | `files` | the directory of a node, read and judged as a whole |
//! | `trust` | what a certificate has to be, in whose place |
//! | `sides` | the two as rustls asks for them, always as of now |
//! | `net` | the network between nodes, encrypted |
//! | `socket` | what lies below a connection |
//! | `user` | the files of a client |
//!
//! No session is resumed: a resumed connection is one whose certificate nobody looks at again.

mod files;
mod net;
mod sides;
mod socket;
mod trust;
mod user;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::NamedGroup;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use tokio::time::sleep;

pub use self::files::TlsError;
use self::files::{Files, Names};
pub use self::net::TlsNetwork;
pub use self::sides::no_tls;
pub use self::socket::Socket;
pub use self::trust::NODE_URN;
use self::trust::Use;
pub use self::user::{read_ca, read_identity};
use crate::env::Clock;
use crate::metrics::Metrics;
use crate::os::OsClock;

/// How often the files are looked at. Certificates are renewed weeks before they end.
const LOOK_EVERY: Duration = Duration::from_secs(10);

const DAY_MS: u64 = 24 * 3_600 * 1_000;

/// From so many days before its end on, a certificate is spoken of once a day.
const TELL_DAYS_BEFORE: u64 = 14;

/// See the module.
pub struct Tls {
    dir: PathBuf,
    names: Names,
    files: ArcSwap<Files>,
    renewals: watch::Sender<u64>,
}

impl Tls {
    /// Reads the directory. The certificate in it has to be for all these hosts, by which others reach this node.
    pub fn open(dir: PathBuf, hosts: Vec<String>, node: &str) -> Result<Arc<Tls>, TlsError> {
        let names = Names { hosts, node: node.to_owned() };
        let files = Files::read(&dir)?.checked(&names)?;
        let renewals = watch::Sender::new(0);
        Ok(Arc::new(Tls { dir, names, files: ArcSwap::from_pointee(files), renewals }))
    }

    /// Takes over what is put into the directory, if it is sound. What was there stays in use until then.
    pub async fn follow(self: Arc<Tls>, metrics: Arc<Metrics>) {
        // Files are replaced one after the other, so what is wrong at one look alone is none.
        let mut failures = 0;
        let mut told = None;
        loop {
            let expires_at = self.files.load().expires_at;
            metrics.tls_expires_seconds.set(expires_at);
            let days_left = (expires_at * 1_000).saturating_sub(OsClock.unix_ms()) / DAY_MS;
            if days_left < TELL_DAYS_BEFORE && told != Some(days_left) {
                told = Some(days_left);
                log::warn!(
                    "the certificate in {} ends in {days_left} days: renew it, or others will not speak with this node",
                    self.dir.display()
                );
            }
            sleep(LOOK_EVERY).await;
            match self.look() {
                Ok(is_new) => {
                    failures = 0;
                    if is_new {
                        log::info!(
                            "the certificates in {} are new: from now on they count",
                            self.dir.display()
                        );
                    }
                }
                Err(error) => {
                    failures += 1;
                    if failures > 1 {
                        metrics.tls_reload_failures.inc();
                    }
                    if failures == 2 {
                        log::error!("{error}; the certificates from before stay in use");
                    }
                }
            }
        }
    }

    /// Takes new files into use, if there are some.
    fn look(&self) -> Result<bool, TlsError> {
        let used = self.files.load_full();
        let found = Files::read(&self.dir).and_then(|files| match files.is_same(&used) {
            true => Ok(None),
            false => files.checked(&self.names).map(Some),
        });
        let (new, problem) = match found {
            Ok(new) => (new, None),
            Err(problem) => (used.revoking_anew()?, Some(problem)),
        };
        let is_new = new.is_some();
        if let Some(files) = new {
            self.files.store(Arc::new(files));
            self.renewals.send_modify(|number| *number += 1);
        }
        problem.map_or(Ok(is_new), Err)
    }

    /// Whether a chain is taken from a client now.
    pub fn takes_client(&self, chain: &[CertificateDer<'_>]) -> bool {
        self.files.load().trust.check(chain, Use::Client).is_ok()
    }

    /// The certificates that sign those of nodes, as text.
    pub fn ca(&self) -> Vec<u8> {
        self.files.load().ca_pem().to_vec()
    }
}

/// What encrypts and signs.
fn provider() -> Arc<CryptoProvider> {
    let mut provider = crate::client::crypto();
    // rustls takes P-384 whenever a client knows it, though that began with X25519: a round trip more, and slow arithmetic.
    provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    Arc::new(provider)
}

#[cfg(test)]
mod tests;
