//! The directory of a node's certificates: `ca.crt`, `tls.crt`, `tls.key`, and `crl.pem` if there is one. These are the
//! names in a TLS secret of Kubernetes.
//!
//! They are read as people have them: with line ends of Windows, a byte-order mark or blanks before the lines, the chain in
//! any order, the key in PKCS#8, PKCS#1 or SEC1.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::parse_x509_certificate;

use super::provider;
use super::trust::{Refusal, Trust, Use};
use crate::text::{self, NotText};

const CA: &str = "ca.crt";
const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";
const REVOKED: &str = "crl.pem";

/// Why a directory of certificates is not used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error(
        "cannot read {}: {source}; `tls_dir` holds ca.crt, tls.crt and tls.key, and `conure-db cert` makes them",
        .path.display()
    )]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("cannot read {}: {source}", .path.display())]
    NotText { path: PathBuf, source: NotText },
    #[error("{} {problem}", .path.display())]
    Bad { path: PathBuf, problem: String },
    #[error("the certificate in {} {refusal}", .path.display())]
    Refused { path: PathBuf, refusal: Refusal },
    #[error(
        "the certificate in {} is not for {host}, where others reach this node: make one that is, by \
         `conure-db cert node {node} {host}`, or change raft_advertise_addr and http_advertise_addr",
        .path.display()
    )]
    OtherHost { path: PathBuf, host: String, node: String },
}

/// What a certificate has to be for.
pub struct Names {
    pub hosts: Vec<String>,
    pub node: String,
}

/// What a directory holds.
pub struct Files {
    dir: PathBuf,
    /// The texts of the four files, by which a change is seen.
    texts: [String; 4],
    pub own: Arc<CertifiedKey>,
    pub trust: Trust,
    /// When the certificate ends, in seconds since 1970.
    pub expires_at: u64,
}

impl Files {
    pub fn read(dir: &Path) -> Result<Files, TlsError> {
        Files::of(dir, [read(dir, CA)?, read(dir, CERTIFICATE)?, read(dir, KEY)?, revoked(dir)?])
    }

    /// The same with the list of revoked certificates that the directory has now, if that is a new one. Whoever it names counts no
    /// more, though another file there cannot be used.
    pub fn revoking_anew(&self) -> Result<Option<Files>, TlsError> {
        let ([ca, certificate, key, former], list) = (&self.texts, revoked(&self.dir)?);
        if list.is_empty() || list == *former {
            return Ok(None);
        }
        Files::of(&self.dir, [ca.clone(), certificate.clone(), key.clone(), list]).map(Some)
    }

    fn of(dir: &Path, texts: [String; 4]) -> Result<Files, TlsError> {
        let bad = |file: &str, problem: String| TlsError::Bad { path: dir.join(file), problem };
        let [ca, chain, key, crl] = &texts;
        let trusted = certificates(ca).map_err(|problem| bad(CA, problem))?;
        let crls = CertificateRevocationListDer::pem_slice_iter(crl.as_bytes());
        let crls =
            crls.collect::<Result<Vec<_>, _>>().map_err(|why| bad(REVOKED, damaged(&why)))?;
        let trust = Trust::in_signers(&trusted).map_err(|why| bad(CA, why.to_string()))?;
        let trust = trust.without(&crls).map_err(|why| bad(REVOKED, why.to_string()))?;
        let (_, own) = paired((&dir.join(CERTIFICATE), chain), (&dir.join(KEY), key))?;
        let (expires_at, own) = (end_of(&own), Arc::new(own));
        Ok(Files { dir: dir.to_owned(), texts, own, trust, expires_at })
    }

    /// The same, if the certificate is good for a node with these names.
    pub fn checked(self, names: &Names) -> Result<Files, TlsError> {
        let path = || self.dir.join(CERTIFICATE);
        let refused = |refusal| TlsError::Refused { path: path(), refusal };
        self.trust.check(&self.own.cert, Use::Server).map_err(refused)?;
        for host in &names.hosts {
            if self.trust.check_host(&self.own.cert, host).is_err() {
                let (host, node) = (host.clone(), names.node.clone());
                return Err(TlsError::OtherHost { path: path(), host, node });
            }
        }
        Ok(self)
    }

    pub fn is_same(&self, other: &Files) -> bool {
        self.texts == other.texts
    }

    pub fn ca_pem(&self) -> &[u8] {
        self.texts[0].as_bytes()
    }
}

/// A file and its text.
type Read<'a> = (&'a Path, &'a str);

/// A key, and the same with its certificates as TLS sends them.
pub(super) fn paired(
    (chain_path, chain): Read<'_>,
    (key_path, key): Read<'_>,
) -> Result<(PrivateKeyDer<'static>, CertifiedKey), TlsError> {
    let bad = |path: &Path, problem: String| TlsError::Bad { path: path.to_owned(), problem };
    let secret = private_key(key).map_err(|problem| bad(key_path, problem))?;
    let key = provider().key_provider.load_private_key(secret.clone_key());
    let key =
        key.map_err(|why| bad(key_path, format!("holds a key that cannot be used: {why}")))?;
    let chain = certificates(chain).map_err(|problem| bad(chain_path, problem))?;
    let is_its = |certificate: &CertificateDer<'static>| {
        CertifiedKey::new(vec![certificate.clone()], key.clone()).keys_match().is_ok()
    };
    let Some(first) = chain.iter().position(is_its) else {
        let name = chain_path.file_name().unwrap_or_default().display();
        return Err(bad(key_path, format!("is not the key of a certificate in {name}")));
    };
    Ok((secret, CertifiedKey::new(ordered(chain, first), key)))
}

/// When a certificate ends, in seconds since 1970.
pub(super) fn end_of(own: &CertifiedKey) -> u64 {
    parse_x509_certificate(&own.cert[0])
        .map_or(0, |(_, it)| it.validity().not_after.timestamp().cast_unsigned())
}

fn read(dir: &Path, name: &str) -> Result<String, TlsError> {
    let path = dir.join(name);
    match std::fs::read(&path) {
        Ok(bytes) => text_of(&bytes, &path),
        Err(source) => Err(TlsError::Unreadable { path, source }),
    }
}

/// The text of a file, its lines without what stands around them.
pub(super) fn text_of(bytes: &[u8], path: &Path) -> Result<String, TlsError> {
    let text = text::decode_saved(bytes);
    let text = text.map_err(|source| TlsError::NotText { path: path.to_owned(), source })?;
    Ok(text.lines().map(text::trimmed).collect::<Vec<_>>().join("\n"))
}

/// The lists of those that count no more. A file without any would revoke nobody, whatever it was meant for.
fn revoked(dir: &Path) -> Result<String, TlsError> {
    match read(dir, REVOKED) {
        Ok(text) if !text.contains("BEGIN X509 CRL") => {
            let problem =
                "holds no list of revoked certificates: it begins with -----BEGIN X509 CRL-----";
            Err(TlsError::Bad { path: dir.join(REVOKED), problem: problem.to_owned() })
        }
        Err(TlsError::Unreadable { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            Ok(String::new())
        }
        read => read,
    }
}

fn damaged(why: &impl std::fmt::Display) -> String {
    format!("is damaged: {why}")
}

pub(super) fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let read = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
    match read.map_err(|why| damaged(&why))? {
        none if none.is_empty() => {
            Err("holds no certificate: it begins with -----BEGIN CERTIFICATE-----".to_owned())
        }
        certificates => Ok(certificates),
    }
}

fn private_key(pem: &str) -> Result<PrivateKeyDer<'static>, String> {
    // As OpenSSL marks both kinds of them.
    if pem.contains("ENCRYPTED") {
        return Err("is locked by a password: `openssl pkey -in tls.key -out unlocked.key` asks for it and writes the key \
                    without"
            .to_owned());
    }
    let mut keys = PrivateKeyDer::pem_slice_iter(pem.as_bytes());
    match keys.next() {
        Some(read) => read.map_err(|why| damaged(&why)),
        None => Err("holds no private key: it begins with -----BEGIN PRIVATE KEY-----".to_owned()),
    }
}

/// The chain from the certificate at `first` upwards, each signed by the next, as TLS sends it.
fn ordered(mut others: Vec<CertificateDer<'static>>, first: usize) -> Vec<CertificateDer<'static>> {
    let mut chain = vec![others.remove(first)];
    while let Some(next) = chain.last().and_then(|last| issuer_among(&others, last)) {
        chain.push(others.remove(next));
    }
    chain
}

fn issuer_among(others: &[CertificateDer<'_>], of: &CertificateDer<'_>) -> Option<usize> {
    let (_, of) = parse_x509_certificate(of).ok()?;
    others.iter().position(|other| {
        parse_x509_certificate(other)
            .is_ok_and(|(_, other)| other.subject().as_raw() == of.issuer().as_raw())
    })
}
