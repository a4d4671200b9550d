//! The certificates of a client, from files as people have them: read like those of a node, and spelt anew as the client's
//! library takes them.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::files::{TlsError, certificates, end_of, paired, text_of};
use crate::env::Clock;
use crate::os::OsClock;

/// The CAs in a file, as PEM.
pub fn read_ca(path: &Path) -> Result<Vec<u8>, TlsError> {
    let trusted = certificates(&read(path)?).map_err(|problem| bad(path, problem))?;
    Ok(spelt_all(&trusted).into_bytes())
}

/// A certificate, those that sign it and its key, as PEM.
pub fn read_identity(certificate: &Path, key: &Path) -> Result<Vec<u8>, TlsError> {
    let (secret, own) = paired((certificate, &read(certificate)?), (key, &read(key)?))?;
    if end_of(&own) < OsClock.unix_ms() / 1_000 {
        let why = "holds a certificate that has expired: `conure-db cert user NAME --force` makes a new one";
        return Err(bad(certificate, why.to_owned()));
    }
    let label = match secret {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    Ok((spelt_all(&own.cert) + &spelt(label, secret.secret_der())).into_bytes())
}

fn read(path: &Path) -> Result<String, TlsError> {
    let bytes = std::fs::read(path).map_err(|why| bad(path, format!("cannot be read: {why}")))?;
    text_of(&bytes, path)
}

fn bad(path: &Path, problem: String) -> TlsError {
    TlsError::Bad { path: path.to_owned(), problem }
}

fn spelt_all(certificates: &[CertificateDer<'_>]) -> String {
    certificates.iter().map(|certificate| spelt("CERTIFICATE", certificate)).collect()
}

fn spelt(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der))
}
