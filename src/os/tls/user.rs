//! Loading of a client's certificate files. They are parsed as leniently as those of a node, and re-encoded as
//! canonical PEM for the client library.

use std::path::Path;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::files::{TlsError, certificates, decode_text, leaf_expiry, parse_key_pair};
use crate::env::Clock;
use crate::os::OsClock;

/// Reads the CA certificates in a file and returns them as PEM.
pub fn read_ca(path: &Path) -> Result<Vec<u8>, TlsError> {
    let trusted = certificates(&read(path)?).map_err(|problem| bad(path, problem))?;
    Ok(encode_certificates(&trusted).into_bytes())
}

/// Reads a certificate chain and its private key, and returns them as PEM.
pub fn read_identity(certificate: &Path, key: &Path) -> Result<Vec<u8>, TlsError> {
    let (private_key, certified_key) =
        parse_key_pair((certificate, &read(certificate)?), (key, &read(key)?))?;
    if leaf_expiry(&certified_key) < OsClock.unix_ms() / 1_000 {
        let why = "contains an expired certificate; issue a new one with `conure-db cert user NAME --force`";
        return Err(bad(certificate, why.to_owned()));
    }
    Ok(identity_pem(&certified_key.cert, &private_key))
}

/// Encodes a certificate chain, followed by its private key, as PEM.
pub(super) fn identity_pem(
    chain: &[CertificateDer<'_>],
    private_key: &PrivateKeyDer<'_>,
) -> Vec<u8> {
    let label = match private_key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    (encode_certificates(chain) + &encode_pem(label, private_key.secret_der())).into_bytes()
}

fn read(path: &Path) -> Result<String, TlsError> {
    let bytes = std::fs::read(path).map_err(|why| bad(path, format!("cannot be read: {why}")))?;
    decode_text(&bytes, path)
}

fn bad(path: &Path, problem: String) -> TlsError {
    TlsError::Bad { path: path.to_owned(), problem }
}

fn encode_certificates(certificates: &[CertificateDer<'_>]) -> String {
    certificates.iter().map(|certificate| encode_pem("CERTIFICATE", certificate)).collect()
}

pub(super) fn encode_pem(label: &str, der: &[u8]) -> String {
    pem::encode(&pem::Pem::new(label, der))
}
