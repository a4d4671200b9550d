//! Certificates: a cluster that has them, one that changes over, renewed and revoked ones; and a secret that is replaced.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use conuredb::api::access::Change;
use conuredb::client::{Client, ClientOptions, ReadOptions, Tls};
use conuredb::types::Condition;
use reqwest::StatusCode;
use tempfile::TempDir;

use crate::cluster::{CALM, Cluster};
use crate::harness::{Node, PATIENCE, conure_db, conuresh_at, run, until};
use crate::load::Load;

const OK: StatusCode = StatusCode::OK;

/// A CA and what it signs, made by `conure-db cert`.
struct Certificates {
    home: TempDir,
}

impl Certificates {
    async fn of(nodes: &[&str]) -> Certificates {
        let certificates = Certificates { home: tempfile::tempdir().expect("a directory") };
        certificates.make(&["ca"]).await;
        for node in nodes {
            certificates.make(&["node", node]).await;
        }
        certificates
    }

    async fn make(&self, arguments: &[&str]) {
        let mut command = conure_db();
        command.arg("cert").args(arguments).current_dir(self.home.path());
        let done = run(command).await;
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join("certs").join(name)
    }

    fn flag(&self, node: &str) -> String {
        format!("--tls-dir={}", self.path(node).display())
    }

    /// A client of HTTPS.
    fn client(&self, port: u16) -> Client {
        let ca = std::fs::read(self.path("ca.crt")).expect("the CA");
        let options = ClientOptions {
            timeout: PATIENCE,
            patience: PATIENCE,
            tls: Tls { ca: Some(ca), identity: None },
            ..ClientOptions::new(rand::random())
        };
        Client::new(vec![format!("https://localhost:{port}")], options).expect("a good address")
    }
}

fn free_port() -> u16 {
    conure_harness::free_port().expect("a free port")
}

/// What `openssl s_client` says when it shows this certificate.
async fn shown_by_openssl(address: &str, certificate: &Path) {
    let mut command = Command::new("openssl");
    command.args(["s_client", "-connect", address]).stdin(Stdio::null());
    command.arg("-cert").arg(certificate.join("tls.crt"));
    command.arg("-key").arg(certificate.join("tls.key"));
    run(command).await;
}

#[tokio::test]
async fn a_cluster_with_certificates_serves_https_and_takes_no_user_for_a_node() {
    let certificates = Certificates::of(&["node1", "node2"]).await;
    // As pods of one template have it: it names hosts, and no node.
    certificates.make(&["node", "pods", "--shared"]).await;
    certificates.make(&["user", "ada"]).await;
    let ports = [free_port(), free_port(), free_port()];
    let mut nodes: Vec<Node> = Vec::new();
    for (number, port) in ports.iter().enumerate() {
        let name = format!("node{}", number + 1);
        let tls = certificates.flag(["node1", "node2", "pods"][number]);
        let https = format!("--https-addr=localhost:{port}");
        let seeds = nodes.first().map(|first| format!("--seeds={}", first.url()));
        let seeds = seeds.as_deref().unwrap_or("--bootstrap");
        nodes.push(Node::start(&name, &[CALM, &[&tls, &https, seeds]].concat()).await);
    }
    let cluster = Cluster { nodes };
    cluster.nodes[0].wait_for_voters(3).await;
    let client = certificates.client(ports[2]);
    client.put(b"k", "v", Condition::None).await.expect("a write");
    let value = client.get(b"k", ReadOptions::default()).await.expect("a read");
    assert_eq!(value.expect("it was written").bytes, "v");

    let members = cluster.nodes[0].members().await.expect("members");
    assert!(members.servers.iter().all(|it| it.http_address.starts_with("https://")));
    let plain = Client::new(
        vec![format!("https://localhost:{}", ports[0])],
        ClientOptions { patience: std::time::Duration::ZERO, ..ClientOptions::new(rand::random()) },
    );
    let refused = plain.expect("a good address").status().await.expect_err("nobody trusts this CA");
    assert!(refused.to_string().contains("name the file of its CA"), "{refused}");

    let node = &cluster.nodes[0];
    shown_by_openssl(&node.raft_addr(), &certificates.path("ada")).await;
    until("the refusal in the log", async || {
        node.log_lines("the certificate of ada is for another use").into_iter().next()
    })
    .await;
}

#[tokio::test]
async fn a_cluster_changes_over_to_tls_under_load() {
    let names = ["node1", "node2", "node3"];
    let certificates = Certificates::of(&names).await;
    let mut cluster = Cluster::start(3, &[]).await;
    let load = Load::start(&cluster, 4);
    for is_mixed in [true, false] {
        for (number, name) in names.iter().enumerate() {
            load.progress(50).await;
            let https = format!("--https-addr=localhost:{}", free_port());
            let tls = certificates.flag(name);
            let mixed = format!("--tls-mixed={is_mixed}");
            let node = &mut cluster.nodes[number];
            node.set_flags(&[CALM, &[&tls, &https, &mixed]].concat());
            assert!(node.terminate().await.success());
            node.restart().await;
            node.wait_until_ready().await;
        }
    }
    load.progress(50).await;
    load.stop().await.holds_on(&cluster).await;
    let refusals = cluster.nodes[2].log_lines("speaks no TLS");
    assert!(refusals.is_empty(), "{refusals:#?}");
}

#[tokio::test]
async fn the_cluster_secret_is_replaced_under_load() {
    let first = [CALM, &["--cluster-secret=open sesame"]].concat();
    let mut cluster = Cluster::start_with(3, &first).await;
    let load = Load::start(&cluster, 4);
    let second = ["--cluster-secret=open barley", "--former-cluster-secret=open sesame"];
    for secrets in [&second[..], &second[..1]] {
        for node in &mut cluster.nodes {
            load.progress(50).await;
            node.set_flags(&[CALM, secrets].concat());
            assert!(node.terminate().await.success());
            node.restart().await;
            node.wait_until_ready().await;
        }
    }
    load.progress(50).await;
    load.stop().await.holds_on(&cluster).await;
}

#[tokio::test]
async fn renewed_certificates_are_taken_into_use_and_revoked_ones_are_refused() {
    let certificates = Certificates::of(&["node1"]).await;
    let port = free_port();
    let (tls, https) = (certificates.flag("node1"), format!("--https-addr=localhost:{port}"));
    let node = Node::start("node1", &[CALM, &[&tls, &https]].concat()).await;
    let client = certificates.client(port);
    client.put(b"k", "v", Condition::None).await.expect("a write");
    let new = async |count: usize| {
        until("new certificates to be in use", async || {
            (node.log_lines("are new: from now on they count").len() == count).then_some(())
        })
        .await;
    };
    let ca = std::fs::read(certificates.path("ca.crt")).expect("the CA");
    let trusted = reqwest::Certificate::from_pem_bundle(&ca).expect("a CA");
    let plain = conure_harness::http().tls_certs_only(trusted).build().expect("a client");
    let watch = plain.get(format!("https://localhost:{port}/watch?key=k")).send();
    let mut watch = watch.await.expect("a watch");
    certificates.make(&["node", "node1", "--force"]).await;
    new(1).await;
    client.put(b"k", "w", Condition::None).await.expect("requests go on");
    let mut told = String::new();
    while !told.contains("event: put") {
        let chunk = watch.chunk().await.expect("the watch goes on").expect("it does not end");
        told.push_str(&String::from_utf8_lossy(&chunk));
    }

    certificates.make(&["user", "ada"]).await;
    let ada = |name: &str| std::fs::read(certificates.path("ada").join(name)).expect("a file");
    let identity = [ada("tls.crt"), ada("tls.key")].concat();
    let http = conure_harness::http()
        .tls_certs_only(reqwest::Certificate::from_pem_bundle(&ada("ca.crt")).expect("a CA"))
        .identity(reqwest::Identity::from_pem(&identity).expect("an identity"));
    let http = http.build().expect("a client");
    let get =
        async |target: &str| http.get(format!("https://localhost:{port}{target}")).send().await;
    let (name, roles) = ("ada".to_owned(), Some(vec!["admin".to_owned()]));
    let first = Change::SetUser { name, roles, password: Some("open sesame".to_owned()) };
    client.change_access(&first).await.expect("the first user");
    let watch = get("/watch?prefix=").await.expect("a watch");
    assert_eq!((watch.status(), get("/status").await.expect("an answer").status()), (OK, OK));

    // Though another CA signs by now.
    certificates.make(&["ca", "--add"]).await;
    certificates.make(&["revoke", "ada"]).await;
    std::fs::copy(certificates.path("crl.pem"), certificates.path("node1/crl.pem"))
        .expect("a copy");
    let refused = until("requests on the open connection to be refused", async || {
        let answer = get("/status").await.expect("the connection stays");
        (answer.status() != OK).then_some(answer)
    })
    .await;
    let said = refused.text().await.expect("a problem");
    assert!(said.contains("the certificate of ada counts no more"), "{said}");
    assert!(watch.text().await.expect("it ends").contains("forbidden"));
    let stranger = conure_harness::http()
        .tls_certs_only(reqwest::Certificate::from_pem_bundle(&ada("ca.crt")).expect("a CA"))
        .identity(reqwest::Identity::from_pem(&identity).expect("an identity"));
    let again = stranger.build().expect("a client").get(format!("https://localhost:{port}/livez"));
    assert!(again.send().await.is_err(), "a revoked certificate is shown");
}

#[tokio::test]
async fn whoever_cannot_speak_with_a_node_is_told_what_to_set() {
    let certificates = Certificates::of(&["node1"]).await;
    certificates.make(&["user", "ada"]).await;
    certificates.make(&["revoke", "ada"]).await;
    std::fs::copy(certificates.path("crl.pem"), certificates.path("node1/crl.pem"))
        .expect("a copy");
    let port = free_port();
    let (tls, https) = (certificates.flag("node1"), format!("--https-addr=localhost:{port}"));
    let node = Node::start("node1", &[CALM, &[&tls, &https]].concat()).await;
    let plain = node.url().replace("http://", "https://");
    let (secure, wrong) = (format!("https://localhost:{port}"), format!("http://localhost:{port}"));
    let path = |name: &str| certificates.path(name).display().to_string();
    let (ca, ca_key) = (path("ca.crt"), path("ca.key"));
    let (cert, key) = (path("ada/tls.crt"), path("ada/tls.key"));
    for (url, flags, told) in [
        (&plain, &["--ca", &ca][..], "is it http://?"),
        (&wrong, &[], "is it https://?"),
        (&secure, &["--ca", &ca_key], "ca.key holds no certificate"),
        (&secure, &["--ca", &ca, "--cert", &cert, "--key", &ca], "ca.crt holds no private key"),
        (
            &secure,
            &["--ca", &ca, "--cert", &cert, "--key", &ca_key],
            "ca.key is not the key of a certificate",
        ),
        (&secure, &["--ca", &ca, "--cert", &cert, "--key", &key], "was revoked"),
    ] {
        // On a busy machine the time may be over before the node has said anything.
        until(&format!("{url} {flags:?} to be told {told}"), async || {
            let done = run(conuresh_at(url, &[flags, &["--timeout=2s", "status"]].concat())).await;
            assert!(!done.status.success(), "{url} {flags:?}");
            String::from_utf8_lossy(&done.stderr).contains(told).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn with_tls_and_users_a_node_joins_and_a_backup_is_taken_by_files_as_people_have_them() {
    let certificates = Certificates::of(&["node1", "node2"]).await;
    certificates.make(&["user", "ada"]).await;
    let start = async |name: &str, port: u16, how: &str| {
        let (tls, https) = (certificates.flag(name), format!("--https-addr=localhost:{port}"));
        Node::start(name, &[CALM, &[&tls, &https, "--cluster-secret=open sesame", how]].concat())
            .await
    };
    let port = free_port();
    let (url, _first) =
        (format!("https://localhost:{port}"), start("node1", port, "--bootstrap").await);
    let (name, roles) = ("ada".to_owned(), Some(vec!["admin".to_owned()]));
    let first = Change::SetUser { name, roles, password: Some("open sesame".to_owned()) };
    certificates.client(port).change_access(&first).await.expect("the first user");
    let _second = start("node2", free_port(), &format!("--seeds={url}")).await;

    // As an editor of Windows saves them, and the CA before the certificate.
    let saved = |flag: &str, names: &[&str]| {
        let read = |name: &&str| std::fs::read_to_string(certificates.path(name)).expect("a file");
        let text: String = names.iter().map(read).collect();
        let path = certificates.path(flag);
        std::fs::write(&path, format!("\u{feff}{}", text.replace('\n', "\r\n"))).expect("room");
        format!("--{flag}={}", path.display())
    };
    let (ca, key) = (saved("ca", &["ca.crt"]), saved("key", &["ada/tls.key"]));
    let cert = saved("cert", &["ca.crt", "ada/tls.crt"]);
    let says = async |words: &[&str]| {
        let done = run(conuresh_at(&url, &[&[&*ca, &cert, &key], words].concat())).await;
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        String::from_utf8_lossy(&done.stdout).into_owned()
    };
    assert_eq!(says(&["whoami"]).await, "ada: admin\n");
    until("two voters", async || {
        (says(&["members"]).await.matches(" voter").count() == 2).then_some(())
    })
    .await;
    let backup = certificates.path("backup");
    says(&["backup", &backup.display().to_string()]).await;
    assert!(backup.metadata().is_ok_and(|file| file.len() > 0));
}
