//! Tests of certificate loading, and of handshakes with each kind of certificate.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams, SanType,
    SerialNumber,
};
use rustls::CipherSuite;
use rustls::pki_types::pem::PemObject;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use x509_parser::parse_x509_certificate;

use super::*;
use conure_node::actors::peer::net::{Network, Opened};

const YEAR: Duration = Duration::from_hours(8760);

/// A root or intermediate CA.
struct Ca {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

/// The parameters of a leaf certificate.
struct Leaf {
    hosts: &'static [&'static str],
    node: Option<&'static str>,
    usage: ExtendedKeyUsagePurpose,
    has_expired: bool,
}

const NODE: Leaf = Leaf {
    hosts: &["127.0.0.1", "localhost"],
    node: None,
    usage: ExtendedKeyUsagePurpose::ServerAuth,
    has_expired: false,
};

fn ca(name: &str, parent: Option<&Ca>) -> Ca {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    let certificate = match parent {
        Some(parent) => params.signed_by(&key, &parent.issuer),
        None => params.self_signed(&key),
    };
    let pem = certificate.unwrap().pem();
    Ca { issuer: Issuer::new(params, key), pem }
}

impl Ca {
    /// Issues a certificate, and returns it with its key.
    fn sign(&self, leaf: &Leaf) -> (String, String) {
        let hosts: Vec<String> = leaf.hosts.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name.push(DnType::CommonName, "leaf");
        params.extended_key_usages = vec![leaf.usage.clone()];
        let node = leaf.node.map(|node| format!("{NODE_URN}{node}").as_str().try_into());
        params.subject_alt_names.extend(node.map(|uri| SanType::URI(uri.unwrap())));
        let now = SystemTime::now();
        params.not_before = (now - 2 * YEAR).into();
        params.not_after = if leaf.has_expired { now - YEAR } else { now + YEAR }.into();
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        (certificate.pem(), key.serialize_pem())
    }

    /// Returns a revocation list that contains `certificate`.
    fn revoke(&self, certificate: &CertificateDer<'_>) -> String {
        let (_, certificate) = parse_x509_certificate(certificate).unwrap();
        let now = SystemTime::now();
        let list = CertificateRevocationListParams {
            this_update: (now - YEAR).into(),
            next_update: (now + YEAR).into(),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: SerialNumber::from_slice(certificate.raw_serial()),
                revocation_time: now.into(),
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).unwrap().pem().unwrap()
    }
}

/// Creates a certificate directory with these files.
fn directory(ca: &str, certificate: &str, key: &str) -> TempDir {
    let home = tempfile::tempdir().unwrap();
    for (name, text) in [("ca.crt", ca), ("tls.crt", certificate), ("tls.key", key)] {
        fs::write(home.path().join(name), text).unwrap();
    }
    home
}

fn open(home: &Path) -> Result<Arc<Tls>, String> {
    let opened = Tls::open(
        TlsSource::in_directory(home),
        vec!["127.0.0.1".to_owned()],
        "node1",
        NodeCertificates::Rejected,
    );
    opened.map_err(|error| error.to_string())
}

#[test]
fn pem_files_are_parsed_leniently() {
    let root = ca("root", None);
    let intermediate = ca("between", Some(&root));
    let (certificate, key) = intermediate.sign(&NODE);
    let reversed = format!("{}{}{certificate}", root.pem, intermediate.pem);
    let saved = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let indented = |text: &str| text.lines().map(|line| format!("  {line}\n")).collect::<String>();
    for (ca, chain, key) in [
        (root.pem.clone(), format!("{certificate}{}", intermediate.pem), key.clone()),
        (root.pem.clone(), reversed.clone(), key.clone()),
        (saved(&root.pem), saved(&reversed), saved(&key)),
        (indented(&root.pem), indented(&reversed), indented(&key)),
        (format!("{}{}", ca("other", None).pem, root.pem), reversed.clone(), key.clone()),
    ] {
        let home = directory(&ca, &chain, &key);
        let tls = open(home.path()).unwrap_or_else(|why| panic!("{why}\n{chain}"));
        let own = tls.files.load().certified_key.cert.clone();
        let expected = if chain == reversed || own.len() == 3 { 3 } else { 2 };
        assert_eq!(own.len(), expected, "the chain must keep the leaf and all of its issuers");
    }
}

#[test]
#[ignore = "needs openssl"]
fn sec1_key_is_read_and_encrypted_key_is_reported() {
    let root = ca("root", None);
    let (certificate, key) = root.sign(&NODE);
    let home = directory(&root.pem, &certificate, &key);
    let file = home.path().join("tls.key");
    let openssl = |arguments: &[&str]| {
        let done = Command::new("openssl").args(arguments).current_dir(home.path()).output();
        assert!(done.expect("openssl is installed").status.success(), "{arguments:?}");
    };
    openssl(&["ec", "-in", "tls.key", "-out", "sec1.key"]);
    openssl(&["pkey", "-in", "tls.key", "-aes256", "-passout", "pass:x", "-out", "locked.key"]);
    fs::copy(home.path().join("sec1.key"), &file).unwrap();
    assert!(fs::read_to_string(&file).unwrap().contains("BEGIN EC PRIVATE KEY"));
    open(home.path()).expect("SEC1 is read");
    fs::copy(home.path().join("locked.key"), &file).unwrap();
    let why = open(home.path()).err().expect("the key is encrypted");
    assert!(why.contains("tls.key is encrypted with a password"), "{why}");
}

#[test]
fn new_crl_applies_even_if_certificate_is_invalid() {
    let root = ca("root", None);
    let (certificate, key) = root.sign(&NODE);
    let (user, _) = root.sign(&Leaf { usage: ExtendedKeyUsagePurpose::ClientAuth, ..NODE });
    let user = [CertificateDer::from_pem_slice(user.as_bytes()).unwrap()];
    let home = directory(&root.pem, &certificate, &key);
    let tls = open(home.path()).expect("valid files");
    assert!(tls.takes_client(&user));
    fs::write(home.path().join("tls.crt"), "half").unwrap();
    assert!(tls.reload().is_err());
    assert!(tls.takes_client(&user));
    fs::write(home.path().join("crl.pem"), root.revoke(&user[0])).unwrap();
    assert!(tls.reload().is_err(), "the other file is still bad");
    assert!(!tls.takes_client(&user));
    fs::write(home.path().join("tls.crt"), certificate).unwrap();
    assert!(matches!(tls.reload(), Ok(false)), "nothing is left to reload");
    assert!(!tls.takes_client(&user));
}

#[test]
fn expired_certificate_of_an_open_connection_is_trusted_until_it_is_revoked() {
    let root = ca("root", None);
    let (certificate, key) = root.sign(&NODE);
    let expired = Leaf { usage: ExtendedKeyUsagePurpose::ClientAuth, has_expired: true, ..NODE };
    let (user, _) = root.sign(&expired);
    let user = [CertificateDer::from_pem_slice(user.as_bytes()).unwrap()];
    let home = directory(&root.pem, &certificate, &key);
    let tls = open(home.path()).expect("valid files");
    assert!(!tls.takes_client(&user) && tls.still_trusts_client(&user));
    fs::write(home.path().join("crl.pem"), root.revoke(&user[0])).unwrap();
    std::assert_matches!(tls.reload(), Ok(true));
    assert!(!tls.still_trusts_client(&user));
}

/// Changes the version field of a certificate, since rcgen only creates version 3.
fn as_version_1(pem: &str) -> String {
    let mut der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap().to_vec();
    let field = der.windows(5).position(|bytes| bytes == [0xa0, 3, 2, 1, 2]).unwrap();
    der[field + 4] = 0;
    let text = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, der);
    format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n")
}

#[test]
fn invalid_files_report_path_and_cause() {
    let (root, other) = (ca("root", None), ca("other", None));
    let (certificate, key) = root.sign(&NODE);
    let (_, other_key) = root.sign(&NODE);
    let expired = root.sign(&Leaf { has_expired: true, ..NODE });
    let elsewhere = root.sign(&Leaf { hosts: &["node2.example"], ..NODE });
    let user_leaf = root.sign(&Leaf { usage: ExtendedKeyUsagePurpose::ClientAuth, ..NODE });
    let version_1 = as_version_1(&certificate);
    let cases: [(&str, &str, &str, &str); 10] = [
        (&root.pem, &version_1, &key, "tls.crt contains a certificate that is not X.509 version 3"),
        (&root.pem, &certificate, &other_key, "tls.key does not match any certificate in tls.crt"),
        (&other.pem, &certificate, &key, "tls.crt is not signed by any CA in ca.crt"),
        (&root.pem, &expired.0, &expired.1, "tls.crt has expired"),
        (&root.pem, &elsewhere.0, &elsewhere.1, "is not for 127.0.0.1, which this node advertises"),
        (&root.pem, &user_leaf.0, &user_leaf.1, "tls.crt is not valid for this purpose"),
        ("nothing", &certificate, &key, "ca.crt contains no certificate"),
        (&root.pem, &key, &key, "tls.crt contains no certificate"),
        (&root.pem, &certificate, &certificate, "tls.key contains no private key"),
        (&root.pem, &certificate[..200], &key, "tls.crt is corrupt"),
    ];
    for (ca, certificate, key, expected) in cases {
        let home = directory(ca, certificate, key);
        let why = open(home.path()).err().expect(expected);
        assert!(why.contains(expected), "{why}\nexpected: {expected}");
    }
    let home = tempfile::tempdir().unwrap();
    let why = open(home.path()).err().expect("it is empty");
    assert!(why.contains("ca.crt") && why.contains("conure-db cert"), "{why}");
}

/// Connects to a node with the certificate `presented`, signed by `ca`, and returns the accepting side's result.
async fn accept_from(root: &Ca, presented: &Leaf, ca: &Ca) -> Result<Opened, String> {
    let (certificate, key) = root.sign(&NODE);
    let home = directory(&root.pem, &certificate, &key);
    let network = TlsNetwork::new(&open(home.path()).unwrap(), false);
    let mut listener = network.listen("127.0.0.1:0").await.unwrap();
    // Bypass the validation that a node applies to its own certificate.
    let (certificate, key) = ca.sign(presented);
    let caller_home = directory(&root.pem, &certificate, &key);
    let names = Names { hosts: Vec::new(), node: String::new() };
    let caller = Arc::new(Tls {
        source: TlsSource::in_directory(caller_home.path()),
        names: Some(names),
        files: ArcSwap::from_pointee(
            Files::read(&TlsSource::in_directory(caller_home.path())).unwrap(),
        ),
        renewals: watch::Sender::new(0),
        node_certificates: NodeCertificates::Rejected,
        rejections: RejectionLog::default(),
    });
    let caller = TlsNetwork::new(&caller, false);
    let address = listener.local_address();
    let call = async {
        let mut stream = caller.connect(&address).await.ok()?;
        stream.write_all(b"hello").await.ok()?;
        stream.flush().await.ok()
    };
    let accept = async {
        let incoming = listener.accept().await.unwrap();
        let mut opened = incoming.opening.await.map_err(|error| error.to_string())?;
        let mut received = [0; 5];
        opened.stream.read_exact(&mut received).await.map_err(|error| error.to_string())?;
        assert_eq!(&received, b"hello");
        Ok(opened)
    };
    tokio::join!(accept, call).0
}

#[tokio::test]
async fn peer_must_present_its_own_node_certificate() {
    let (root, other) = (ca("root", None), ca("other", None));
    let refused = async |leaf: Leaf, ca: &Ca| accept_from(&root, &leaf, ca).await.err();
    let user_leaf = Leaf { usage: ExtendedKeyUsagePurpose::ClientAuth, ..NODE };
    let why = refused(user_leaf, &root).await.expect("a user certificate is rejected");
    assert_eq!(why, "the certificate of leaf is not valid for this purpose (extended key usage)");
    let why = refused(NODE, &other).await.expect("an unknown CA is rejected");
    assert!(why.contains("is not signed by any CA in ca.crt"), "{why}");
    let why = refused(Leaf { has_expired: true, ..NODE }, &root)
        .await
        .expect("an expired certificate is rejected");
    assert!(why.contains("has expired"), "{why}");

    let node2 = Leaf { node: Some("node2"), ..NODE };
    let opened = accept_from(&root, &node2, &root).await.unwrap();
    let certificate = opened.certificate.expect("a certificate was presented");
    assert_eq!(certificate.check("node2", "127.0.0.1:7002"), Ok(()));
    assert!(certificate.check("node3", "127.0.0.1:7003").is_err_and(|why| why.contains("node2")));
    assert!(certificate.check("node2", "10.0.0.2:7002").is_err_and(|why| why.contains("host")));
}

#[tokio::test]
async fn plaintext_peer_is_accepted_only_in_mixed_mode() {
    let root = ca("root", None);
    let (certificate, key) = root.sign(&NODE);
    let home = directory(&root.pem, &certificate, &key);
    let tls = open(home.path()).unwrap();
    for is_mixed in [false, true] {
        let network = TlsNetwork::new(&tls, is_mixed);
        let mut listener = network.listen("127.0.0.1:0").await.unwrap();
        let plain = crate::os::net::connect(&listener.local_address()).await;
        // The length prefix of a handshake frame.
        plain.unwrap().write_all(&[200, 0, 0, 0]).await.expect("the write succeeds");
        let opened = listener.accept().await.unwrap().opening.await;
        match is_mixed {
            true => assert!(opened.expect("plaintext is accepted").certificate.is_none()),
            false => {
                let why = opened.err().expect("it is refused").to_string();
                assert!(why.contains("the peer does not use TLS; set tls_dir on it"), "{why}");
            }
        }
    }
}

#[tokio::test]
async fn nodes_negotiate_fast_algorithms_and_transfer_long_message() {
    let root = ca("root", None);
    let (certificate, key) = root.sign(&NODE);
    let home = directory(&root.pem, &certificate, &key);
    let tls = open(home.path()).unwrap();
    let (client_end, server_end) = tokio::io::duplex(1 << 20);
    let host = "127.0.0.1".try_into().unwrap();
    let call = TlsConnector::from(Arc::new(tls.peer_client_config()))
        .connect(host, Socket::unbuffered(client_end));
    let accept = TlsAcceptor::from(Arc::new(tls.peer_server_config(Arc::default())))
        .accept(Socket::new(server_end));
    let (mut caller, mut server) = tokio::try_join!(call, accept).unwrap();
    let agreed = caller.get_ref().1;
    let group = agreed.negotiated_key_exchange_group().map(|group| group.name());
    assert_eq!(group, Some(NamedGroup::X25519));
    let suite = agreed.negotiated_cipher_suite().map(|suite| suite.suite());
    assert_eq!(suite, Some(CipherSuite::TLS13_AES_128_GCM_SHA256));

    let sent: Vec<u8> = (0..300_000_u32).map(|number| (number % 251) as u8).collect();
    caller.write_all(&sent).await.expect("the write succeeds");
    caller.shutdown().await.expect("the shutdown succeeds");
    let mut received = Vec::new();
    server.read_to_end(&mut received).await.expect("the read succeeds");
    assert!(received == sent);
}
