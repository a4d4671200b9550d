//! The certificates for clients and for peers, and the TLS options of both.
//!
//! As in etcd, the scheme of each URL decides whether its port uses TLS.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use conure_base::config::{Config, HttpAddr};
use conuredb::os::tls::{Tls, TlsSource};
use rustls::{CipherSuite, SupportedCipherSuite};

use super::files;
use super::topology::Topology;
use super::values::Values;

/// The certificates that some URL needs.
pub struct Certificates {
    pub client: Option<Arc<Tls>>,
    pub peer: Option<Arc<Tls>>,
    /// Whether peers without TLS are allowed too.
    pub is_mixed: bool,
    /// Whether the client ports with TLS admit only clients with a certificate.
    pub requires_client_certificate: bool,
}

/// The names of the flags for one side.
struct Side {
    certificate: &'static str,
    key: &'static str,
    ca: &'static str,
    crl: &'static str,
    auth: &'static str,
    auto: &'static str,
    common_names: &'static str,
    hosts: &'static str,
    /// The place of a generated certificate in the data directory, which is etcd's.
    folder: &'static str,
}

const CLIENT: Side = Side {
    certificate: "cert-file",
    key: "key-file",
    ca: "trusted-ca-file",
    crl: "client-crl-file",
    auth: "client-cert-auth",
    auto: "auto-tls",
    common_names: "client-cert-allowed-cn",
    hosts: "client-cert-allowed-hostname",
    folder: "fixtures/client",
};

const PEER: Side = Side {
    certificate: "peer-cert-file",
    key: "peer-key-file",
    ca: "peer-trusted-ca-file",
    crl: "peer-crl-file",
    auth: "peer-client-cert-auth",
    auto: "peer-auto-tls",
    common_names: "peer-cert-allowed-cn",
    hosts: "peer-cert-allowed-hostname",
    folder: "fixtures/peer",
};

impl Certificates {
    pub fn load(
        values: &Values,
        topology: &Topology,
        config: &mut Config,
    ) -> Result<Certificates, String> {
        let Topology { client_listeners, metrics_listeners, peer_listeners, .. } = topology;
        CLIENT.check_plaintext(values, client_listeners, &mut config.warnings)?;
        PEER.check_plaintext(values, peer_listeners, &mut config.warnings)?;
        let client = CLIENT.load(
            values,
            &[&client_listeners[..], metrics_listeners].concat(),
            &topology.client_urls,
            config,
        )?;
        let peer =
            PEER.load(values, peer_listeners, std::slice::from_ref(&topology.peer_url), config)?;
        let has_anonymous_certificates =
            values.get(CLIENT.ca).is_some() && !values.is_on(CLIENT.auth);
        if topology.http_listener.is_some() && client.is_some() && has_anonymous_certificates {
            let reason = "the HTTP API takes the name in a client certificate as the user";
            return Err(format!("--http-addr: {reason}; confirm that with --client-cert-auth"));
        }
        let is_mixed = values.is_on("peer-tls-mixed");
        if is_mixed {
            config.warnings.push("--peer-tls-mixed admits peers without a certificate; remove it once all members use https".into());
        }
        let requires_client_certificate = client.is_some() && values.get(CLIENT.ca).is_some();
        Ok(Certificates { client, peer, is_mixed, requires_client_certificate })
    }
}

impl Side {
    /// Returns a flag that demands a verified certificate of the other side.
    fn restriction(&self, values: &Values) -> Option<&'static str> {
        let list =
            [self.common_names, self.hosts].into_iter().find(|flag| values.get(flag).is_some());
        list.or(values.is_on(self.auth).then_some(self.auth))
    }

    /// Refuses a certificate requirement that would apply to no port, and warns about unprotected ports.
    fn check_plaintext(
        &self,
        values: &Values,
        urls: &[HttpAddr],
        warnings: &mut Vec<String>,
    ) -> Result<(), String> {
        let plaintext = || urls.iter().filter(|url| !url.is_https);
        if let Some(flag) = self.restriction(values)
            && plaintext().count() == urls.len()
        {
            return Err(format!(
                "--{flag} cannot apply to {}; listen on an https URL, or remove the flag",
                urls[0]
            ));
        }
        let expects_tls = values.get(self.certificate).or(values.get(self.ca)).is_some()
            || values.is_on(self.auto);
        for url in plaintext().filter(|url| expects_tls || !url.at.is_loopback()) {
            warnings.push(format!("{url} is unencrypted and requires no certificate"));
        }
        Ok(())
    }

    fn load(
        &self,
        values: &Values,
        urls: &[HttpAddr],
        advertised: &[HttpAddr],
        config: &mut Config,
    ) -> Result<Option<Arc<Tls>>, String> {
        let Some(url) = urls.iter().find(|url| url.is_https) else { return Ok(None) };
        let path = |flag| values.text(flag).map(PathBuf::from);
        let required =
            |flag| path(flag).ok_or_else(|| format!("listening on {url} needs --{flag}"));
        let mut source = TlsSource::default();
        let is_peer = self.ca == PEER.ca;
        let is_generated =
            values.is_on(self.auto) && path(self.certificate).or(path(self.key)).is_none();
        let folder = config.data_dir.join(self.folder);
        (source.certificate, source.key) = if is_generated {
            (folder.join("cert.pem"), folder.join("key.pem"))
        } else {
            (required(self.certificate)?, required(self.key)?)
        };
        (source.ca, source.crl) = (path(self.ca), path(self.crl));
        source.trusts_anyone = is_generated && is_peer;
        source.allowed_common_names = allowed_names(values, self.common_names)?;
        source.allowed_hosts = allowed_names(values, self.hosts)?;
        source.cipher_suites = cipher_suites(values)?;
        self.check_trust(values, &source)?;
        if is_generated {
            generate(&source.certificate, &source.key, &[urls, advertised].concat()).map_err(
                |error| {
                    format!(
                        "--{}: cannot create a certificate in {}: {error}",
                        self.auto,
                        folder.display()
                    )
                },
            )?;
            config.warnings.push(format!(
                "--{} encrypts connections but does not authenticate: anyone can pose as a member",
                self.auto
            ));
        } else if is_peer && source.ca.is_none() {
            config.warnings.push(format!(
                "without --{}, only peers with this member's own certificate are trusted",
                self.ca
            ));
        }
        Tls::open_files(source, is_peer.then_some(&*advertised[0].at.host))
            .map(Some)
            .map_err(|error| error.to_string())
    }

    /// Refuses a restriction that could not be enforced.
    fn check_trust(&self, values: &Values, source: &TlsSource) -> Result<(), String> {
        let file = [self.crl, self.ca].into_iter().find(|flag| values.get(flag).is_some());
        match self.restriction(values).or(file) {
            Some(flag) if source.trusts_anyone => Err(format!(
                "--{} trusts every peer, which contradicts --{flag}; remove one of them",
                self.auto
            )),
            // etcd would fall back to the system's CAs, which sign certificates for anyone.
            Some(flag) if source.ca.is_none() => Err(format!("--{flag} needs --{}", self.ca)),
            _ => Ok(()),
        }
    }
}

fn allowed_names(values: &Values, flag: &str) -> Result<Vec<String>, String> {
    let Some(value) = values.get(flag) else { return Ok(Vec::new()) };
    let names = Vec::from_iter(value.items().map(String::from));
    if names.is_empty() { Err(value.invalid("a name")) } else { Ok(names) }
}

/// Creates a self-signed certificate that does not expire, unless there is one.
fn generate(certificate: &Path, key: &Path, urls: &[HttpAddr]) -> io::Result<()> {
    if certificate.exists() && key.exists() {
        return Ok(());
    }
    let hosts = urls.iter().filter(|url| !url.at.is_wildcard()).map(|url| url.at.host.clone());
    let generated =
        rcgen::generate_simple_self_signed(Vec::from_iter(hosts)).map_err(io::Error::other)?;
    files::replace(key, generated.signing_key.serialize_pem().as_bytes())?;
    files::replace(certificate, generated.cert.pem().as_bytes())
}

/// Returns the supported cipher suites that the flags allow. As in Go, `--cipher-suites` does not restrict TLS 1.3.
fn cipher_suites(values: &Values) -> Result<Vec<CipherSuite>, String> {
    let is_version = |flag, version| match values.get(flag) {
        Some(value) if !["TLS1.2", "TLS1.3"].contains(&&*value.text) => {
            Err(value.invalid("TLS1.2 or TLS1.3"))
        }
        _ => Ok(values.text(flag) == Some(version)),
    };
    let allows_1_2 = !is_version("tls-min-version", "TLS1.3")?;
    let allows_1_3 = !is_version("tls-max-version", "TLS1.2")?;
    let list = values.get("cipher-suites");
    // Go also knows the ChaCha20 suites without the name of their hash.
    let is_listed = |name: &str| {
        list.is_none_or(|list| list.items().any(|it| name == it || name == format!("{it}_SHA256")))
    };
    let is_allowed = |suite: &SupportedCipherSuite| match suite {
        SupportedCipherSuite::Tls12(_) => {
            allows_1_2 && suite.suite().as_str().is_some_and(is_listed)
        }
        SupportedCipherSuite::Tls13(_) => allows_1_3,
    };
    let supported = conuredb::client::crypto().cipher_suites;
    let allowed: Vec<_> = supported.into_iter().filter(is_allowed).collect();
    match list {
        Some(list) if allows_1_2 && allowed.iter().all(|suite| suite.tls13().is_some()) => {
            Err(list
                .invalid("an ECDHE suite with AES-GCM or ChaCha20, or --tls-min-version=TLS1.3"))
        }
        _ if allowed.is_empty() => Err("--tls-min-version is above --tls-max-version".into()),
        _ => Ok(allowed.iter().map(SupportedCipherSuite::suite).collect()),
    }
}
