//! The certificates for clients and for peers, and the TLS options of both.
//!
//! As in etcd, the scheme of each URL decides whether its port uses TLS.

use std::path::PathBuf;
use std::sync::Arc;

use conuredb::config::HttpAddr;
use conuredb::os::tls::{Tls, TlsSource};
use rustls::{CipherSuite, SupportedCipherSuite};

use super::topology::Topology;
use super::values::Values;

/// The certificates that some URL needs.
pub struct Certificates {
    pub client: Option<Arc<Tls>>,
    pub peer: Option<Arc<Tls>>,
}

/// The names of the flags for one side.
struct Side {
    certificate: &'static str,
    key: &'static str,
    ca: &'static str,
    crl: &'static str,
    auth: &'static str,
}

const CLIENT: Side = Side {
    certificate: "cert-file",
    key: "key-file",
    ca: "trusted-ca-file",
    crl: "client-crl-file",
    auth: "client-cert-auth",
};

const PEER: Side = Side {
    certificate: "peer-cert-file",
    key: "peer-key-file",
    ca: "peer-trusted-ca-file",
    crl: "peer-crl-file",
    auth: "peer-client-cert-auth",
};

impl Certificates {
    pub fn load(
        values: &Values,
        topology: &Topology,
        warnings: &mut Vec<String>,
    ) -> Result<Certificates, String> {
        let Topology { client_listeners, metrics_listeners, peer_listeners, .. } = topology;
        CLIENT.check_plaintext(values, client_listeners, warnings)?;
        PEER.check_plaintext(values, peer_listeners, warnings)?;
        let client =
            CLIENT.load(values, &[&client_listeners[..], metrics_listeners].concat(), None)?;
        let peer = PEER.load(values, peer_listeners, Some(&topology.peer_url.at.host))?;
        let has_anonymous_certificates =
            values.get(CLIENT.ca).is_some() && !values.is_on(CLIENT.auth);
        if topology.http_listener.is_some() && client.is_some() && has_anonymous_certificates {
            let reason = "the HTTP API takes the name in a client certificate as the user";
            return Err(format!("--http-addr: {reason}; confirm that with --client-cert-auth"));
        }
        Ok(Certificates { client, peer })
    }
}

impl Side {
    /// Refuses a certificate requirement that would apply to no port, and warns about unprotected ports.
    fn check_plaintext(
        &self,
        values: &Values,
        urls: &[HttpAddr],
        warnings: &mut Vec<String>,
    ) -> Result<(), String> {
        let plaintext = || urls.iter().filter(|url| !url.is_https);
        if values.is_on(self.auth) && plaintext().count() == urls.len() {
            return Err(format!(
                "--{} cannot apply to {}; listen on an https URL, or remove the flag",
                self.auth, urls[0]
            ));
        }
        let expects_tls = values.get(self.certificate).or(values.get(self.ca)).is_some();
        for url in plaintext().filter(|url| expects_tls || !url.at.is_loopback()) {
            warnings.push(format!("{url} is unencrypted and requires no certificate"));
        }
        Ok(())
    }

    fn load(
        &self,
        values: &Values,
        urls: &[HttpAddr],
        peer_host: Option<&str>,
    ) -> Result<Option<Arc<Tls>>, String> {
        let Some(url) = urls.iter().find(|url| url.is_https) else { return Ok(None) };
        let path = |flag| values.text(flag).map(PathBuf::from);
        let required =
            |flag| path(flag).ok_or_else(|| format!("listening on {url} needs --{flag}"));
        let mut source = TlsSource::default();
        (source.certificate, source.key) = (required(self.certificate)?, required(self.key)?);
        source.crl = path(self.crl);
        // etcd would fall back to the system's CAs, which sign certificates for anyone.
        let needs_ca = peer_host.is_some() || values.is_on(self.auth) || source.crl.is_some();
        source.ca = if needs_ca { Some(required(self.ca)?) } else { path(self.ca) };
        source.cipher_suites = cipher_suites(values)?;
        Tls::open_files(source, peer_host).map(Some).map_err(|error| error.to_string())
    }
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
