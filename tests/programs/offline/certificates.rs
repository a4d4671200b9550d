//! `conure-db cert`: the type of the keys it generates, and a CA with a key of another type.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P384_SHA384,
};
use tempfile::TempDir;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_NIST_EC_P384, OID_SIG_ECDSA_WITH_SHA256, OID_SIG_ECDSA_WITH_SHA384, Oid,
};
use x509_parser::pem::Pem;
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use conuredb::os::tls::{NodeCertificates, Tls, TlsError, TlsSource};

fn run_cert(home: &TempDir, arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_conure-db"));
    let output = command.arg("cert").args(arguments).current_dir(home.path()).output();
    output.expect("the binary should start")
}

fn cert(home: &TempDir, arguments: &[&str]) {
    let output = run_cert(home, arguments);
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
}

fn open_node1(certs: &Path) -> Result<Arc<Tls>, TlsError> {
    let source = TlsSource::in_directory(&certs.join("node1"));
    Tls::open(source, vec!["localhost".into()], "node1", NodeCertificates::Rejected)
}

fn pem(path: &Path) -> Pem {
    let text = fs::read(path).unwrap();
    Pem::iter_from_buffer(&text).next().unwrap().expect("PEM")
}

/// Returns the curve of a certificate's key, and its signature algorithm.
fn algorithms(path: &Path) -> (Oid<'static>, Oid<'static>) {
    let pem = pem(path);
    let certificate = pem.parse_x509().unwrap();
    let curve = certificate.public_key().algorithm.parameters.as_ref().unwrap();
    let signature = &certificate.signature_algorithm.algorithm;
    (curve.as_oid().unwrap().to_owned(), signature.to_owned())
}

/// Creates a CA with a P-384 key.
fn create_p384_ca(home: &TempDir, mut params: CertificateParams) {
    params.distinguished_name.push(DnType::CommonName, "ConureDB CA 00000001");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384).unwrap();
    let certificate = params.self_signed(&key).unwrap();
    let certs = home.path().join("certs");
    fs::create_dir(&certs).unwrap();
    fs::write(certs.join("ca.crt"), certificate.pem()).unwrap();
    fs::write(certs.join("ca.key"), key.serialize_pem()).unwrap();
}

#[test]
fn generated_keys_use_p256() {
    let home = tempfile::tempdir().unwrap();
    cert(&home, &["ca"]);
    cert(&home, &["node", "node1"]);
    cert(&home, &["user", "ada"]);
    for name in ["ca.crt", "node1/tls.crt", "ada/tls.crt"] {
        let algorithms = algorithms(&home.path().join("certs").join(name));
        assert_eq!(algorithms, (OID_EC_P256, OID_SIG_ECDSA_WITH_SHA256), "{name}");
    }
}

#[test]
fn p384_ca_renews_and_revokes() {
    let home = tempfile::tempdir().unwrap();
    create_p384_ca(&home, CertificateParams::default());
    let certs = home.path().join("certs");
    assert_eq!(algorithms(&certs.join("ca.crt")).0, OID_NIST_EC_P384);
    for arguments in [&["node", "node1"][..], &["node", "node1", "--force"]] {
        cert(&home, arguments);
        let algorithms = algorithms(&certs.join("node1/tls.crt"));
        assert_eq!(algorithms, (OID_EC_P256, OID_SIG_ECDSA_WITH_SHA384));
        let opened = open_node1(&certs);
        opened.expect("a certificate that the CA has signed");
    }
    cert(&home, &["revoke", "node1"]);
    let list = pem(&certs.join("crl.pem"));
    let (_, list) = CertificateRevocationList::from_der(&list.contents).unwrap();
    assert_eq!(list.signature_algorithm.algorithm, OID_SIG_ECDSA_WITH_SHA384);
    fs::copy(certs.join("crl.pem"), certs.join("node1/crl.pem")).unwrap();
    let refused = open_node1(&certs);
    assert!(refused.is_err_and(|why| why.to_string().contains("revoked")));
}

#[test]
fn expired_ca_signs_nothing_and_expiring_ca_warns() {
    let (now, day) = (SystemTime::now(), Duration::from_hours(24));
    for (expires_at, code, message) in [(now - day, 2, "expired on"), (now + day, 0, "expires on")]
    {
        let home = tempfile::tempdir().unwrap();
        let mut params = CertificateParams::default();
        params.not_after = expires_at.into();
        create_p384_ca(&home, params);
        for kind in ["node", "user"] {
            let output = run_cert(&home, &[kind, kind]);
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.code() == Some(code) && stderr.contains(message), "{stderr}");
            assert_eq!(home.path().join("certs").join(kind).exists(), code == 0);
        }
        cert(&home, &["ca", "--add"]);
        assert_eq!(run_cert(&home, &["node", "node2"]).stderr, b"");
    }
}
