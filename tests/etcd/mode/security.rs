//! Certificates and logins in etcd mode.

use std::fs;
use std::path::Path;

use conure_harness::node::clean_command;
use tempfile::TempDir;
use tokio::process::Command;

use super::{Process, free_address, initial_cluster, start_cluster, status_of, wait_for_voters};
use crate::etcd::etcdctl::{Etcdctl, text};

/// A CA, with certificates for the nodes `a` and `b` and for the user `root`.
struct Authority(TempDir);

impl Authority {
    fn new() -> Authority {
        let dir = tempfile::tempdir().unwrap();
        for line in ["ca", "node a 127.0.0.1", "node b 127.0.0.1", "user root"] {
            let mut command = clean_command(Path::new(env!("CARGO_BIN_EXE_conure-db")));
            let output = command.arg("cert").args(line.split(' ')).current_dir(&dir).output();
            assert!(output.unwrap().status.success(), "{line}");
        }
        Authority(dir)
    }

    fn file(&self, name: &str) -> String {
        format!("{}/certs/{name}", self.0.path().display())
    }

    fn flags(&self, prefix: &str, name: &str) -> String {
        let (own, ca) = (self.file(name), self.file("ca.crt"));
        format!(
            "--{prefix}cert-file={own}/tls.crt --{prefix}key-file={own}/tls.key --{prefix}trusted-ca-file={ca}"
        )
    }

    fn as_root(&self) -> String {
        format!("--cert {0}/tls.crt --key {0}/tls.key", self.file("root"))
    }

    /// Reads a key with curl, and returns the HTTP status: 000 if the handshake fails.
    async fn read(&self, url: &str, flags: &str) -> String {
        let line = format!(
            r#"-so /dev/null -w %{{http_code}} --noproxy * --cacert {} {flags} -d {{"key":"YQ=="}} {url}/v3/kv/range"#,
            self.file("ca.crt")
        );
        text(&Command::new("curl").args(line.split_whitespace()).output().await.unwrap().stdout)
    }
}

#[tokio::test]
#[ignore = "needs curl etcdctl"]
async fn clients_and_peers_have_separate_authorities() {
    let (clients, peers) = (Authority::new(), Authority::new());
    let mut all = ["a", "b"].map(Process::new);
    all.iter_mut().for_each(|process| process.peer = process.peer.replace("http", "https"));
    let [a, b] = [(); 2].map(|()| format!("https://{}", free_address()));
    let list = initial_cluster(&all);
    let own_flags = [(&a, "--client-cert-auth --tls-min-version=TLS1.3"), (&b, "")];
    for (process, (url, flags)) in all.iter_mut().zip(own_flags) {
        let tls = [clients.flags("", process.name), peers.flags("peer-", process.name)].join(" ");
        process.spawn(&format!(
            "{list} {tls} {flags} --listen-client-urls={url},http://{}",
            process.client
        ));
    }
    wait_for_voters(&mut all[1].ready().await, 2).await;
    let root = clients.as_root();
    for url in [&a, &b] {
        assert_eq!(clients.read(url, &root).await, "200");
        assert_eq!(clients.read(url, "").await, "000");
        assert_eq!(clients.read(url, &peers.as_root()).await, "000");
        assert_eq!(clients.read(&url.replace("https", "http"), "").await, "000");
    }
    assert_eq!(clients.read(&a, &format!("{root} --tls-max 1.2")).await, "000");

    let plain = Etcdctl { endpoint: all[1].client.clone() };
    for line in ["user add root:secret", "auth enable"] {
        assert!(plain.run(line).await.status.success(), "{line}");
    }
    assert_eq!(clients.read(&a, &root).await, "200");
    assert_eq!(clients.read(&b, &root).await, "400", "the name needs --client-cert-auth");
    assert_eq!(status_of(format!("http://{}/metrics", plain.endpoint)).await, 200);
}

#[tokio::test]
#[ignore = "needs curl"]
async fn certificate_without_a_ca_only_encrypts_with_the_listed_suites() {
    let (authority, mut process) = (Authority::new(), Process::new("a"));
    let url = format!("https://{}", free_address());
    process.spawn(&format!(
        "{} --trusted-ca-file= --listen-client-http-urls={url} --tls-max-version=TLS1.2 \
         --cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA,TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
        authority.flags("", "a")
    ));
    process.ready().await;
    for (flags, status) in [
        ("", "200"),
        (&authority.as_root(), "200"),
        ("--tlsv1.3", "000"),
        ("--ciphers ECDHE-ECDSA-AES128-GCM-SHA256", "000"),
    ] {
        assert_eq!(authority.read(&url, flags).await, status, "{flags}");
    }
}

#[tokio::test]
#[ignore = "needs curl"]
async fn only_allowed_names_connect() {
    let authority = Authority::new();
    let mut all = ["a", "b"].map(Process::new);
    all.iter_mut().for_each(|process| process.peer = process.peer.replace("http", "https"));
    let (list, url) = (initial_cluster(&all), format!("https://{}", free_address()));
    // Only the other member requires certificates of its clients.
    let exception = "--set=drop_protections=client_cert_auth";
    all[1].spawn(&format!("{list} {exception} {}", authority.flags("peer-", "b")));
    let tls = format!(
        "{list} {} {} --listen-client-http-urls={url}",
        authority.flags("", "a"),
        authority.flags("peer-", "a")
    );
    for (flags, logged, status) in [
        (
            "--peer-cert-allowed-cn=a --client-cert-allowed-hostname=root",
            "none of the allowed common names",
            "000",
        ),
        (
            "--peer-cert-allowed-hostname=x --client-cert-allowed-cn=x",
            "none of the allowed hosts",
            "000",
        ),
        (
            "--peer-cert-allowed-hostname=x,127.0.0.1 --client-cert-allowed-cn=x,root",
            "promoted to voter",
            "200",
        ),
    ] {
        all[0].spawn(&format!("{tls} {flags}"));
        all[0].wait_for_log(logged).await;
        assert_eq!(authority.read(&url, &authority.as_root()).await, status, "{flags}");
        all[0].kill().await;
    }
}

#[tokio::test]
#[ignore = "needs curl"]
async fn one_self_signed_certificate_serves_everything_until_it_is_revoked() {
    let (authority, key) = (Authority::new(), rcgen::KeyPair::generate().unwrap());
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".into()]).unwrap();
    (params.is_ca, params.serial_number) =
        (rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained), Some(200.into()));
    let pem = params.self_signed(&key).unwrap().pem();
    for (name, text) in
        [("ca.crt", &pem), ("root/tls.crt", &pem), ("root/tls.key", &key.serialize_pem())]
    {
        fs::write(authority.file(name), text).unwrap();
    }
    let (this_update, next_update) = (params.not_before, params.not_after);
    let revoked = rcgen::RevokedCertParams {
        serial_number: 200.into(),
        revocation_time: this_update,
        reason_code: None,
        invalidity_date: None,
    };
    let list = rcgen::CertificateRevocationListParams {
        this_update,
        next_update,
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![revoked],
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };
    fs::write(
        authority.file("crl.der"),
        list.signed_by(&rcgen::Issuer::new(params, key)).unwrap().der(),
    )
    .unwrap();

    let mut all = ["a", "b"].map(Process::new);
    all.iter_mut().for_each(|process| process.peer = process.peer.replace("http", "https"));
    let tls = [authority.flags("", "root"), authority.flags("peer-", "root")].join(" ");
    start_cluster(&mut all, &tls).await;
    // This port serves both schemes.
    let url = format!("https://{}", all[1].client);
    for (crl, status) in [(String::new(), "200"), (authority.file("crl.der"), "000")] {
        all[1].kill().await;
        all[1].spawn(&format!("{tls} --listen-client-http-urls={url} --client-crl-file={crl}"));
        wait_for_voters(&mut all[1].ready().await, 2).await;
        assert_eq!(authority.read(&url, &authority.as_root()).await, status);
    }
}

#[tokio::test]
#[ignore = "needs curl"]
async fn generated_certificate_can_be_pinned_across_restarts() {
    let (authority, mut process) = (Authority::new(), Process::new("a"));
    let url = format!("https://{}", free_address());
    let flags = format!("--auto-tls --listen-client-http-urls={url}");
    process.spawn(&flags);
    process.ready().await;
    fs::copy(process.home.path().join("a.etcd/fixtures/client/cert.pem"), authority.file("ca.crt"))
        .unwrap();
    process.kill().await;
    process.spawn(&flags);
    process.ready().await;
    assert_eq!(authority.read(&url, "").await, "200");
}
