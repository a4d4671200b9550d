//! Certificates and logins in etcd mode.

use std::path::Path;

use conure_harness::node::clean_command;
use tempfile::TempDir;
use tokio::process::Command;

use super::{Process, free_address, initial_cluster, status_of, wait_for_voters};
use crate::etcdctl::{Etcdctl, text};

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
