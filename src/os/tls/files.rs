//! Loading of a node's certificate, key, CAs and revocation lists.
//!
//! Parsing is lenient. It accepts Windows line endings, a byte-order mark, indented lines, a chain in any order, and a
//! key in PKCS#8, PKCS#1 or SEC1.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use super::provider;
use super::source::TlsSource;
use super::trust::{CertRole, Refusal, Trust};
use super::user::{encode_pem, identity_pem};
use crate::text::{self, NotText};
use conure_base::config::read_tls_section;

/// The reason why certificate files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error(
        "cannot read {}: {source}; `tls_dir` must contain ca.crt, tls.crt and tls.key, which `conure-db cert` generates",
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
        "the certificate in {} is not for {host}, which this node advertises; issue one with `conure-db cert \
         node {node} {host}`, or change raft_advertise_addr and http_advertise_addr",
        .path.display()
    )]
    OtherHost { path: PathBuf, host: String, node: String },
}

/// The names of the node that a certificate is validated for.
pub(crate) struct Names {
    /// The hosts for which the certificate must be valid.
    pub hosts: Vec<String>,
    /// The node's name. It is used only in error messages.
    pub node: String,
}

/// The parsed contents of a certificate directory.
pub(crate) struct Files {
    source: TlsSource,
    /// The contents of the four files, kept to detect changes.
    texts: [String; 4],
    pub certified_key: Arc<CertifiedKey>,
    pub trust: Trust,
    /// The certificate, its issuers and the CA.
    pub lifetimes: Vec<Lifetime>,
}

/// A renewal is overdue in the last fifth of a lifetime. Automatic issuers renew when a third or a fifth is left.
const RENEWAL_DIVISOR: u64 = 5;
const MAX_RENEWAL_SECONDS: u64 = 30 * 86_400;

/// The end of one certificate's lifetime, in seconds since 1970.
pub(crate) struct Lifetime {
    pub subject: String,
    pub expires_at: u64,
    /// The time from which the log, the health of the cluster and the alert rule warn.
    pub renew_by: u64,
}

impl Lifetime {
    fn of(certificate: &X509Certificate<'_>) -> Lifetime {
        let validity = certificate.validity();
        let [begins_at, expires_at] = [validity.not_before, validity.not_after]
            .map(|it| it.timestamp().max(0).cast_unsigned());
        let margin =
            MAX_RENEWAL_SECONDS.min(expires_at.saturating_sub(begins_at) / RENEWAL_DIVISOR);
        Lifetime {
            subject: certificate.subject().to_string(),
            expires_at,
            renew_by: expires_at - margin,
        }
    }
}

impl Files {
    pub(crate) fn read(source: &TlsSource) -> Result<Files, TlsError> {
        if source.is_settings_file {
            return Files::parse(source, read_settings_file(source)?);
        }
        let ca = source.ca.as_deref().map(|path| read(source, path)).transpose()?;
        let (chain, key) = (read(source, &source.certificate)?, read(source, &source.key)?);
        Files::parse(source, [ca.unwrap_or_default(), chain, key, read_crl(source)?])
    }

    /// Returns these files with the directory's current revocation list, if that has changed. Revocations thus take
    /// effect even while another file in the directory is invalid.
    pub(crate) fn with_current_crl(&self) -> Result<Option<Files>, TlsError> {
        let ([ca, certificate, key, previous], list) = (&self.texts, read_crl(&self.source)?);
        if list.is_empty() || list == *previous {
            return Ok(None);
        }
        Files::parse(&self.source, [ca.clone(), certificate.clone(), key.clone(), list]).map(Some)
    }

    fn parse(source: &TlsSource, texts: [String; 4]) -> Result<Files, TlsError> {
        let bad = |path: &Option<PathBuf>, problem: String| TlsError::Bad {
            path: path.clone().unwrap_or_default(),
            problem,
        };
        let [ca, chain, key, crl] = &texts;
        let trusted = if source.ca.is_some() { certificates(ca) } else { Ok(Vec::new()) };
        let trusted = trusted.map_err(|problem| bad(&source.ca, problem))?;
        let crls = CertificateRevocationListDer::pem_slice_iter(crl.as_bytes());
        let crls =
            crls.collect::<Result<Vec<_>, _>>().map_err(|why| bad(&source.crl, corrupt(&why)))?;
        let trust =
            Trust::with_anchors(&trusted).map_err(|why| bad(&source.ca, why.to_string()))?;
        let trust =
            trust.with_revocation_lists(&crls).map_err(|why| bad(&source.crl, why.to_string()))?;
        let (_, certified_key) = parse_key_pair((&source.certificate, chain), (&source.key, key))?;
        let lifetimes = lifetimes(&certified_key.cert, &trusted).unwrap_or_default();
        let trust = match (&source.dir, &source.ca) {
            (Some(_), _) => trust,
            _ if source.is_settings_file => trust,
            (None, Some(_)) => trust.with_pinned(trusted),
            (None, None) => trust.with_pinned(certified_key.cert[..1].to_vec()),
        };
        Ok(Files {
            source: source.clone(),
            texts,
            certified_key: Arc::new(certified_key),
            trust,
            lifetimes,
        })
    }

    /// Checks that the certificate is a trusted server certificate for all of the node's hosts. Without `names` it is only
    /// for clients, which may trust another CA and use any name.
    pub(crate) fn validate(self, names: Option<&Names>) -> Result<Files, TlsError> {
        let Some(names) = names else { return Ok(self) };
        let path = || self.source.certificate.clone();
        let refused = |refusal| TlsError::Refused { path: path(), refusal };
        self.trust.check(&self.certified_key.cert, CertRole::Node).map_err(refused)?;
        for host in &names.hosts {
            if self.trust.check_host(&self.certified_key.cert, host).is_err() {
                if let Some(wildcard) = short_wildcard(&self.certified_key.cert[0], host) {
                    let problem = format!(
                        "is not valid for {host}: the wildcard {wildcard} is too short; use a name with at least two labels \
                         after `*.`, such as {wildcard}.default.svc, or list each host"
                    );
                    return Err(TlsError::Bad { path: path(), problem });
                }
                if self.source.dir.is_none() {
                    let problem = format!(
                        "is not valid for {host}, which this node advertises; issue one that is"
                    );
                    return Err(TlsError::Bad { path: path(), problem });
                }
                let (host, node) = (host.clone(), names.node.clone());
                return Err(TlsError::OtherHost { path: path(), host, node });
            }
        }
        Ok(self)
    }

    pub(crate) fn is_same(&self, other: &Files) -> bool {
        self.texts == other.texts
    }

    /// Returns the certificate chain and the private key as PEM.
    pub(crate) fn identity_pem(&self) -> Option<Vec<u8>> {
        Some(identity_pem(&self.certified_key.cert, &private_key(&self.texts[2]).ok()?))
    }

    pub(crate) fn ca_pem(&self) -> &[u8] {
        self.texts[0].as_bytes()
    }
}

/// The path and contents of a file.
type PemFile<'a> = (&'a Path, &'a str);

/// Parses a private key and its certificate chain. Returns the key, and the key paired with the chain in TLS order.
pub(super) fn parse_key_pair(
    (chain_path, chain): PemFile<'_>,
    (key_path, key): PemFile<'_>,
) -> Result<(PrivateKeyDer<'static>, CertifiedKey), TlsError> {
    let bad = |path: &Path, problem: String| TlsError::Bad { path: path.to_owned(), problem };
    let private_key_der = private_key(key).map_err(|problem| bad(key_path, problem))?;
    let key = provider().key_provider.load_private_key(private_key_der.clone_key());
    let key = key.map_err(|why| bad(key_path, format!("contains an unusable key: {why}")))?;
    let chain = certificates(chain).map_err(|problem| bad(chain_path, problem))?;
    let matches_key = |certificate: &CertificateDer<'static>| {
        CertifiedKey::new(vec![certificate.clone()], key.clone()).keys_match().is_ok()
    };
    let Some(first) = chain.iter().position(matches_key) else {
        // Whether the key matches a certificate that cannot be used is unknown.
        let unusable = chain.first().and_then(|it| webpki::EndEntityCert::try_from(it).err());
        if let Some(error) = unusable {
            return Err(bad(
                chain_path,
                format!("contains a certificate that {}", Refusal::from(error)),
            ));
        }
        let name = chain_path.file_name().unwrap_or_default().display();
        return Err(bad(key_path, format!("does not match any certificate in {name}")));
    };
    Ok((private_key_der, CertifiedKey::new(order_chain(chain, first), key)))
}

/// Returns the expiry of the leaf certificate, in seconds since 1970.
pub(super) fn leaf_expiry(certified_key: &CertifiedKey) -> u64 {
    parse_x509_certificate(&certified_key.cert[0])
        .map_or(0, |(_, it)| it.validity().not_after.timestamp().cast_unsigned())
}

/// Follows the issuers of a chain's leaf up to the root, and returns their lifetimes. Of several
/// certificates for one issuer, as after a renewal of the CA, the one that expires last is followed.
fn lifetimes(
    chain: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
) -> Option<Vec<Lifetime>> {
    let (_, mut current) = parse_x509_certificate(chain.first()?).ok()?;
    let issuers = chain[1..].iter().chain(trusted);
    let mut issuers: Vec<_> =
        issuers.filter_map(|der| Some(parse_x509_certificate(der).ok()?.1)).collect();
    issuers.sort_by_key(|issuer| issuer.validity().not_after.timestamp());
    let mut lifetimes = Vec::new();
    loop {
        lifetimes.push(Lifetime::of(&current));
        let issuer = current.issuer().as_raw();
        let next = issuers.iter().rposition(|it| it.subject().as_raw() == issuer);
        match next.filter(|_| current.subject().as_raw() != issuer) {
            Some(next) => current = issuers.remove(next),
            None => return Some(lifetimes),
        }
    }
}

/// Returns the certificate's wildcard for `host` if it has only one label after the `*.`. Such a wildcard never
/// matches.
fn short_wildcard(certificate: &CertificateDer<'_>, host: &str) -> Option<String> {
    let (_, domain) = host.split_once('.').filter(|(_, domain)| !domain.contains('.'))?;
    let wildcard = format!("*.{domain}");
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    let names = &certificate.subject_alternative_name().ok()??.value.general_names;
    let is_listed =
        names.iter().any(|it| matches!(it, GeneralName::DNSName(it) if *it == wildcard));
    is_listed.then_some(wildcard)
}

/// Reads the four texts from the section `tls` of a settings file.
fn read_settings_file(source: &TlsSource) -> Result<[String; 4], TlsError> {
    let path = &source.certificate;
    let bad = |problem| TlsError::Bad { path: path.clone(), problem };
    let bytes = std::fs::read(path).map_err(|error| bad(format!("cannot be read: {error}")))?;
    let text =
        text::decode(&bytes).map_err(|source| TlsError::NotText { path: path.clone(), source })?;
    read_tls_section(&path.to_string_lossy(), &text)
        .map_err(|errors| bad(format!("is invalid: {errors}")))
}

/// Reads a PEM file. A revocation list in DER is converted.
fn read(files: &TlsSource, path: &Path) -> Result<String, TlsError> {
    let path = path.to_owned();
    match std::fs::read(&path) {
        Ok(bytes) if parse_x509_crl(&bytes).is_ok_and(|(rest, _)| rest.is_empty()) => {
            Ok(encode_pem("X509 CRL", &bytes))
        }
        Ok(bytes) => decode_text(&bytes, &path),
        Err(source) if files.dir.is_some() => Err(TlsError::Unreadable { path, source }),
        Err(error) => {
            let problem = format!("cannot be read: {error}; check the path and its permissions");
            Err(TlsError::Bad { path, problem })
        }
    }
}

/// Decodes a file as text and trims each line.
pub(super) fn decode_text(bytes: &[u8], path: &Path) -> Result<String, TlsError> {
    let text = text::decode(bytes);
    let text = text.map_err(|source| TlsError::NotText { path: path.to_owned(), source })?;
    Ok(text.lines().map(text::trimmed).collect::<Vec<_>>().join("\n"))
}

/// Reads the revocation lists, or returns an empty string if the file is missing. A file without any list is an error,
/// since it would silently revoke nothing.
fn read_crl(files: &TlsSource) -> Result<String, TlsError> {
    if files.is_settings_file {
        return read_settings_file(files).map(|[.., lists]| lists);
    }
    let Some(path) = &files.crl else { return Ok(String::new()) };
    match read(files, path) {
        Ok(text) if !text.contains("BEGIN X509 CRL") => {
            let problem =
                "contains no certificate revocation list: expected -----BEGIN X509 CRL-----";
            Err(TlsError::Bad { path: path.clone(), problem: problem.to_owned() })
        }
        Err(TlsError::Unreadable { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            Ok(String::new())
        }
        read => read,
    }
}

fn corrupt(why: &impl std::fmt::Display) -> String {
    format!("is corrupt: {why}")
}

pub(super) fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let read = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
    match read.map_err(|why| corrupt(&why))? {
        none if none.is_empty() => {
            Err("contains no certificate: expected -----BEGIN CERTIFICATE-----".to_owned())
        }
        certificates => Ok(certificates),
    }
}

/// Reads the certificates of a PEM file.
pub(crate) fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let bytes =
        std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let pem = decode_text(&bytes, path).map_err(|error| error.to_string())?;
    certificates(&pem).map_err(|why| format!("{} {why}", path.display()))
}

fn private_key(pem: &str) -> Result<PrivateKeyDer<'static>, String> {
    // OpenSSL marks both formats of encrypted keys with this word.
    if pem.contains("ENCRYPTED") {
        return Err("is encrypted with a password; decrypt it with `openssl pkey -in tls.key -out unlocked.key`"
            .to_owned());
    }
    let mut keys = PrivateKeyDer::pem_slice_iter(pem.as_bytes());
    match keys.next() {
        Some(read) => read.map_err(|why| corrupt(&why)),
        None => Err("contains no private key: expected -----BEGIN PRIVATE KEY-----".to_owned()),
    }
}

/// Orders a chain as TLS sends it: the certificate at `first`, then each issuer in turn.
fn order_chain(
    mut others: Vec<CertificateDer<'static>>,
    first: usize,
) -> Vec<CertificateDer<'static>> {
    let mut chain = vec![others.remove(first)];
    while let Some(next) = chain.last().and_then(|last| issuer_among(&others, last)) {
        chain.push(others.remove(next));
    }
    chain
}

fn issuer_among(others: &[CertificateDer<'_>], certificate: &CertificateDer<'_>) -> Option<usize> {
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    others.iter().position(|other| {
        parse_x509_certificate(other)
            .is_ok_and(|(_, other)| other.subject().as_raw() == certificate.issuer().as_raw())
    })
}
