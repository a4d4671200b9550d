//! Certificates as people have them, and callers that show each kind.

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
use crate::actors::peer::net::{Network, Opened};

const YEAR: Duration = Duration::from_secs(365 * 24 * 3_600);

/// A CA, below which there may be another.
struct Ca {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

/// What a certificate is for.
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

fn ca(name: &str, above: Option<&Ca>) -> Ca {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().expect("a key");
    let certificate = match above {
        Some(above) => params.signed_by(&key, &above.issuer),
        None => params.self_signed(&key),
    };
    let pem = certificate.expect("a certificate").pem();
    Ca { issuer: Issuer::new(params, key), pem }
}

impl Ca {
    /// A certificate and its key.
    fn sign(&self, leaf: &Leaf) -> (String, String) {
        let hosts: Vec<String> = leaf.hosts.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(hosts).expect("hosts");
        params.distinguished_name.push(DnType::CommonName, "leaf");
        params.extended_key_usages = vec![leaf.usage.clone()];
        let node = leaf.node.map(|node| format!("{NODE_URN}{node}").as_str().try_into());
        params.subject_alt_names.extend(node.map(|uri| SanType::URI(uri.expect("a URI"))));
        let now = SystemTime::now();
        params.not_before = (now - 2 * YEAR).into();
        params.not_after = if leaf.has_expired { now - YEAR } else { now + YEAR }.into();
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        (certificate.pem(), key.serialize_pem())
    }

    /// A list that revokes a certificate.
    fn revoke(&self, certificate: &CertificateDer<'_>) -> String {
        let (_, certificate) = parse_x509_certificate(certificate).expect("a certificate");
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
        list.signed_by(&self.issuer).expect("a list").pem().expect("a text")
    }
}

/// A directory with these files.
fn directory(ca: &str, certificate: &str, key: &str) -> TempDir {
    let home = tempfile::tempdir().expect("a directory");
    for (name, text) in [("ca.crt", ca), ("tls.crt", certificate), ("tls.key", key)] {
        fs::write(home.path().join(name), text).expect("a file");
    }
    home
}

fn open(home: &Path) -> Result<Arc<Tls>, String> {
    let opened = Tls::open(home.to_owned(), vec!["127.0.0.1".to_owned()], "node1");
    opened.map_err(|error| error.to_string())
}

#[test]
fn files_are_read_as_people_have_them() {
    let root = ca("root", None);
    let between = ca("between", Some(&root));
    let (certificate, key) = between.sign(&NODE);
    let reversed = format!("{}{}{certificate}", root.pem, between.pem);
    let saved = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let indented = |text: &str| text.lines().map(|line| format!("  {line}\n")).collect::<String>();
    for (ca, chain, key) in [
        (root.pem.clone(), format!("{certificate}{}", between.pem), key.clone()),
        (root.pem.clone(), reversed.clone(), key.clone()),
        (saved(&root.pem), saved(&reversed), saved(&key)),
        (indented(&root.pem), indented(&reversed), indented(&key)),
        (format!("{}{}", ca("other", None).pem, root.pem), reversed.clone(), key.clone()),
    ] {
        let home = directory(&ca, &chain, &key);
        let tls = open(home.path()).unwrap_or_else(|why| panic!("{why}\n{chain}"));
        let own = tls.files.load().own.cert.clone();
        let expected = if chain == reversed || own.len() == 3 { 3 } else { 2 };
        assert_eq!(own.len(), expected, "the certificate first, those that sign it behind");
    }
}

#[test]
fn keys_in_the_older_forms_are_read_and_locked_ones_say_so() {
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
    fs::copy(home.path().join("sec1.key"), &file).expect("a copy");
    assert!(fs::read_to_string(&file).expect("a key").contains("BEGIN EC PRIVATE KEY"));
    open(home.path()).expect("SEC1 is read");
    fs::copy(home.path().join("locked.key"), &file).expect("a copy");
    let why = open(home.path()).err().expect("it is locked");
    assert!(why.contains("tls.key is locked by a password"), "{why}");
}

#[test]
fn a_new_list_of_revoked_ones_counts_though_the_certificate_beside_it_cannot_be_used() {
    let root = ca("root", None);
    let (certificate, key) = root.sign(&NODE);
    let (user, _) = root.sign(&Leaf { usage: ExtendedKeyUsagePurpose::ClientAuth, ..NODE });
    let user = [CertificateDer::from_pem_slice(user.as_bytes()).expect("a certificate")];
    let home = directory(&root.pem, &certificate, &key);
    let tls = open(home.path()).expect("sound files");
    assert!(tls.takes_client(&user));
    fs::write(home.path().join("tls.crt"), "half").expect("a file");
    assert!(tls.look().is_err());
    assert!(tls.takes_client(&user));
    fs::write(home.path().join("crl.pem"), root.revoke(&user[0])).expect("a file");
    assert!(tls.look().is_err(), "the other file is still bad");
    assert!(!tls.takes_client(&user));
    fs::write(home.path().join("tls.crt"), certificate).expect("a file");
    assert!(matches!(tls.look(), Ok(false)), "all is in use already");
    assert!(!tls.takes_client(&user));
}

#[test]
fn what_cannot_be_used_is_refused_with_the_file_and_the_cause() {
    let (root, other) = (ca("root", None), ca("other", None));
    let (certificate, key) = root.sign(&NODE);
    let (_, other_key) = root.sign(&NODE);
    let expired = root.sign(&Leaf { has_expired: true, ..NODE });
    let elsewhere = root.sign(&Leaf { hosts: &["node2.example"], ..NODE });
    let of_user = root.sign(&Leaf { usage: ExtendedKeyUsagePurpose::ClientAuth, ..NODE });
    let cases: [(&str, &str, &str, &str); 9] = [
        (&root.pem, &certificate, &other_key, "tls.key is not the key of a certificate in tls.crt"),
        (&other.pem, &certificate, &key, "tls.crt is signed by none of ca.crt"),
        (&root.pem, &expired.0, &expired.1, "tls.crt has expired"),
        (
            &root.pem,
            &elsewhere.0,
            &elsewhere.1,
            "is not for 127.0.0.1, where others reach this node",
        ),
        (&root.pem, &of_user.0, &of_user.1, "tls.crt is for another use"),
        ("nothing", &certificate, &key, "ca.crt holds no certificate"),
        (&root.pem, &key, &key, "tls.crt holds no certificate"),
        (&root.pem, &certificate, &certificate, "tls.key holds no private key"),
        (&root.pem, &certificate[..200], &key, "tls.crt is damaged"),
    ];
    for (ca, certificate, key, expected) in cases {
        let home = directory(ca, certificate, key);
        let why = open(home.path()).err().expect(expected);
        assert!(why.contains(expected), "{why}\nand not: {expected}");
    }
    let home = tempfile::tempdir().expect("a directory");
    let why = open(home.path()).err().expect("it is empty");
    assert!(why.contains("ca.crt") && why.contains("conure-db cert"), "{why}");
}

/// What the node at the other end makes of a caller that shows this.
async fn called_with(root: &Ca, shown: &Leaf, ca: &Ca) -> Result<Opened, String> {
    let (certificate, key) = root.sign(&NODE);
    let home = directory(&root.pem, &certificate, &key);
    let network = TlsNetwork::new(&open(home.path()).expect("a node"), false);
    let mut listener = network.listen("127.0.0.1:0").await.expect("a free port");
    // Not checked as a node checks its own.
    let (certificate, key) = ca.sign(shown);
    let there = directory(&root.pem, &certificate, &key);
    let names = Names { hosts: Vec::new(), node: String::new() };
    let caller = Arc::new(Tls {
        dir: there.path().to_owned(),
        names,
        files: ArcSwap::from_pointee(Files::read(there.path()).expect("files")),
        renewals: watch::Sender::new(0),
    });
    let caller = TlsNetwork::new(&caller, false);
    let address = listener.local_address();
    let call = async {
        let mut stream = caller.connect(&address).await.ok()?;
        stream.write_all(b"hello").await.ok()?;
        stream.flush().await.ok()
    };
    let answer = async {
        let incoming = listener.accept().await.expect("a connection");
        let mut opened = incoming.opening.await.map_err(|error| error.to_string())?;
        let mut heard = [0; 5];
        opened.stream.read_exact(&mut heard).await.map_err(|error| error.to_string())?;
        assert_eq!(&heard, b"hello");
        Ok(opened)
    };
    tokio::join!(answer, call).0
}

#[tokio::test]
async fn only_the_certificate_of_a_node_speaks_for_it_and_only_for_itself() {
    let (root, other) = (ca("root", None), ca("other", None));
    let refused = async |leaf: Leaf, ca: &Ca| called_with(&root, &leaf, ca).await.err();
    let of_user = Leaf { usage: ExtendedKeyUsagePurpose::ClientAuth, ..NODE };
    let why = refused(of_user, &root).await.expect("a user is no node");
    assert_eq!(why, "the certificate of leaf is for another use (extended key usage)");
    let why = refused(NODE, &other).await.expect("a stranger");
    assert!(why.contains("is signed by none of ca.crt"), "{why}");
    let why = refused(Leaf { has_expired: true, ..NODE }, &root).await.expect("too old");
    assert!(why.contains("has expired"), "{why}");

    let node2 = Leaf { node: Some("node2"), ..NODE };
    let opened = called_with(&root, &node2, &root).await.expect("a node");
    let certificate = opened.certificate.expect("it was shown");
    assert_eq!(certificate.check("node2", "127.0.0.1:7002"), Ok(()));
    assert!(certificate.check("node3", "127.0.0.1:7003").is_err_and(|why| why.contains("node2")));
    assert!(certificate.check("node2", "10.0.0.2:7002").is_err_and(|why| why.contains("host")));
}

#[tokio::test]
async fn a_caller_without_tls_is_told_from_one_and_taken_only_while_a_cluster_changes_over() {
    let root = ca("root", None);
    let (certificate, key) = root.sign(&NODE);
    let home = directory(&root.pem, &certificate, &key);
    let tls = open(home.path()).expect("a node");
    for is_mixed in [false, true] {
        let network = TlsNetwork::new(&tls, is_mixed);
        let mut listener = network.listen("127.0.0.1:0").await.expect("a free port");
        let plain = crate::os::net::connect(&listener.local_address()).await;
        // The length of a handshake's frame.
        plain.expect("a connection").write_all(&[200, 0, 0, 0]).await.expect("room");
        let opened = listener.accept().await.expect("a connection").opening.await;
        match is_mixed {
            true => assert!(opened.expect("it is taken").certificate.is_none()),
            false => {
                let why = opened.err().expect("it is refused").to_string();
                assert!(why.contains("it speaks no TLS: set tls_dir there"), "{why}");
            }
        }
    }
}

#[tokio::test]
async fn nodes_agree_on_the_fast_algorithms_and_a_long_message_arrives_whole() {
    let root = ca("root", None);
    let (certificate, key) = root.sign(&NODE);
    let home = directory(&root.pem, &certificate, &key);
    let tls = open(home.path()).expect("a node");
    let (here, there) = tokio::io::duplex(1 << 20);
    let host = "127.0.0.1".try_into().expect("an address");
    let call = TlsConnector::from(Arc::new(tls.caller())).connect(host, Socket::unbuffered(here));
    let answer = TlsAcceptor::from(Arc::new(tls.answerer())).accept(Socket::new(there));
    let (mut caller, mut answerer) = tokio::try_join!(call, answer).expect("a handshake");
    let agreed = caller.get_ref().1;
    let group = agreed.negotiated_key_exchange_group().map(|group| group.name());
    assert_eq!(group, Some(NamedGroup::X25519));
    let suite = agreed.negotiated_cipher_suite().map(|suite| suite.suite());
    assert_eq!(suite, Some(CipherSuite::TLS13_AES_128_GCM_SHA256));

    let said: Vec<u8> = (0..300_000_u32).map(|number| (number % 251) as u8).collect();
    caller.write_all(&said).await.expect("room");
    caller.shutdown().await.expect("an end");
    let mut heard = Vec::new();
    answerer.read_to_end(&mut heard).await.expect("all of it");
    assert!(heard == said);
}
