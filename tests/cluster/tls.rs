//! TLS: a cluster with certificates, migration to TLS, certificate renewal and revocation, and cluster secret rotation.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use conuredb::api::access::Change;
use conuredb::client::{Client, ClientOptions, ReadOptions, Tls};
use conuredb::types::Condition;
use reqwest::StatusCode;
use tempfile::TempDir;

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS};
use crate::harness::load::Load;
use crate::harness::process::{DEFAULT_TIMEOUT, Node, conure_db, conuresh_at, run, until};

const OK: StatusCode = StatusCode::OK;

/// A CA and the certificates it signs, created by `conure-db cert`.
struct Certificates {
    temp_dir: TempDir,
}

impl Certificates {
    async fn for_nodes(nodes: &[&str]) -> Certificates {
        let certificates = Certificates { temp_dir: tempfile::tempdir().unwrap() };
        certificates.generate(&["ca"]).await;
        for node in nodes {
            certificates.generate(&["node", node]).await;
        }
        certificates
    }

    async fn generate(&self, arguments: &[&str]) {
        let mut command = conure_db();
        command.arg("cert").args(arguments).current_dir(self.temp_dir.path());
        let output = run(command).await;
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.temp_dir.path().join("certs").join(name)
    }

    fn tls_dir_flag(&self, node: &str) -> String {
        format!("--tls-dir={}", self.path(node).display())
    }

    /// Returns an HTTPS client that trusts the CA.
    fn client(&self, port: u16) -> Client {
        let ca = std::fs::read(self.path("ca.crt")).unwrap();
        let options = ClientOptions {
            timeout: DEFAULT_TIMEOUT,
            patience: DEFAULT_TIMEOUT,
            tls: Tls { ca: Some(ca), identity: None },
            ..ClientOptions::new(rand::random())
        };
        Client::new(vec![format!("https://localhost:{port}")], options).unwrap()
    }
}

fn free_port() -> u16 {
    conure_harness::free_port().unwrap()
}

/// Connects with `openssl s_client`, presenting this client certificate.
async fn connect_with_openssl(address: &str, certificate: &Path) {
    let mut command = Command::new("openssl");
    command.args(["s_client", "-connect", address]).stdin(Stdio::null());
    command.arg("-cert").arg(certificate.join("tls.crt"));
    command.arg("-key").arg(certificate.join("tls.key"));
    run(command).await;
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn tls_cluster_serves_https_and_refuses_user_certificate_as_peer() {
    let certificates = Certificates::for_nodes(&["node1", "node2"]).await;
    // A shared certificate, as for the pods of one Kubernetes template: it contains host names but no node name.
    certificates.generate(&["node", "pods", "--shared"]).await;
    certificates.generate(&["user", "ada"]).await;
    let ports = [free_port(), free_port(), free_port()];
    let mut nodes: Vec<Node> = Vec::new();
    for (number, port) in ports.iter().enumerate() {
        let name = format!("node{}", number + 1);
        let tls = certificates.tls_dir_flag(["node1", "node2", "pods"][number]);
        let https = format!("--https-addr=localhost:{port}");
        let seeds = nodes.first().map(|first| format!("--seeds={}", first.url()));
        let seeds = seeds.as_deref().unwrap_or("--bootstrap");
        nodes.push(Node::start(&name, &[&tls, &https, seeds]).await);
    }
    let cluster = Cluster { nodes };
    cluster.nodes[0].wait_for_voters(3).await;
    let client = certificates.client(ports[2]);
    client.put(b"k", "v", Condition::None).await.unwrap();
    let value = client.get(b"k", ReadOptions::default()).await.unwrap();
    assert_eq!(value.expect("the key exists").bytes, "v");

    let members = cluster.nodes[0].members().await.unwrap();
    assert!(members.servers.iter().all(|member| member.http_address.starts_with("https://")));
    let client_without_ca = Client::new(
        vec![format!("https://localhost:{}", ports[0])],
        ClientOptions { patience: std::time::Duration::ZERO, ..ClientOptions::new(rand::random()) },
    );
    let refused = client_without_ca.unwrap().status().await.expect_err("the CA is not trusted");
    assert!(refused.to_string().contains("specify the CA certificate"), "{refused}");

    let node = &cluster.nodes[0];
    connect_with_openssl(&node.raft_addr(), &certificates.path("ada")).await;
    until("the refusal in the log", async || {
        node.log_lines("the certificate of ada is not valid for this purpose").into_iter().next()
    })
    .await;
}

#[tokio::test]
async fn failed_tls_handshake_is_no_evidence_of_a_lost_cluster() {
    let certificates = Certificates::for_nodes(&["node1"]).await;
    let mut cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
    let (node, original) = (&mut cluster.nodes[0], certificates.path("original"));
    node.kill();
    std::fs::rename(node.data_dir(), &original).unwrap();
    let mut recover = conure_db();
    recover
        .args(["recover", "--quorum-is-lost", "--data-dir"])
        .arg(original)
        .arg("--into")
        .arg(node.data_dir());
    assert!(run(recover).await.status.success());
    node.set_flags(&[
        &certificates.tls_dir_flag("node1"),
        &format!("--https-addr=localhost:{}", free_port()),
    ]);
    node.restart().await;
    until("the refusal", async || node.log_lines("but cannot be asked").into_iter().next()).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn cluster_migrates_to_tls_under_load() {
    let names = ["node1", "node2", "node3"];
    let certificates = Certificates::for_nodes(&names).await;
    let mut cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
    let load = Load::start(&cluster, 4);
    for is_mixed in [true, false] {
        for (number, name) in names.iter().enumerate() {
            load.wait_for_writes(50).await;
            let https = format!("--https-addr=localhost:{}", free_port());
            let tls = certificates.tls_dir_flag(name);
            let mixed = format!("--tls-mixed={is_mixed}");
            let node = &mut cluster.nodes[number];
            node.set_flags(&[RELAXED_TIMEOUTS, &[&tls, &https, &mixed]].concat());
            assert!(node.terminate().await.success());
            node.restart().await;
            node.wait_until_ready().await;
        }
    }
    load.wait_for_writes(50).await;
    load.stop().await.verify(&cluster).await;
    let refusals = cluster.nodes[2].log_lines("does not use TLS");
    assert!(refusals.is_empty(), "{refusals:#?}");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn cluster_secret_is_rotated_under_load() {
    let first = [RELAXED_TIMEOUTS, &["--cluster-secret=open sesame"]].concat();
    let mut cluster = Cluster::start(3, &first).await;
    let load = Load::start(&cluster, 4);
    let second = ["--cluster-secret=open barley", "--former-cluster-secret=open sesame"];
    for secrets in [&second[..], &second[..1]] {
        for node in &mut cluster.nodes {
            load.wait_for_writes(50).await;
            node.set_flags(&[RELAXED_TIMEOUTS, secrets].concat());
            assert!(node.terminate().await.success());
            node.restart().await;
            node.wait_until_ready().await;
        }
    }
    load.wait_for_writes(50).await;
    load.stop().await.verify(&cluster).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn renewed_certificates_are_reloaded_and_revoked_ones_refused() {
    let certificates = Certificates::for_nodes(&["node1"]).await;
    let port = free_port();
    let (tls, https) =
        (certificates.tls_dir_flag("node1"), format!("--https-addr=localhost:{port}"));
    let node = Node::start("node1", &[&tls, &https]).await;
    let client = certificates.client(port);
    client.put(b"k", "v", Condition::None).await.unwrap();
    let wait_for_reloads = async |count: usize| {
        until("new certificates to be in use", async || {
            (node.log_lines("reloaded TLS certificates from").len() >= count).then_some(())
        })
        .await;
    };
    let ca = std::fs::read(certificates.path("ca.crt")).unwrap();
    let trusted = reqwest::Certificate::from_pem_bundle(&ca).unwrap();
    let http_client = conure_harness::http().tls_certs_only(trusted).build().unwrap();
    let watch = http_client.get(format!("https://localhost:{port}/watch?key=k")).send();
    let mut watch = watch.await.unwrap();
    certificates.generate(&["node", "node1", "--force"]).await;
    wait_for_reloads(1).await;
    client.put(b"k", "w", Condition::None).await.expect("requests still succeed");
    let mut events = String::new();
    while !events.contains("event: put") {
        let chunk = watch.chunk().await.unwrap().unwrap();
        events.push_str(&String::from_utf8_lossy(&chunk));
    }

    certificates.generate(&["user", "ada"]).await;
    let read_ada_file = |name: &str| std::fs::read(certificates.path("ada").join(name)).unwrap();
    let identity = [read_ada_file("tls.crt"), read_ada_file("tls.key")].concat();
    let http = conure_harness::http()
        .tls_certs_only(reqwest::Certificate::from_pem_bundle(&read_ada_file("ca.crt")).unwrap())
        .identity(reqwest::Identity::from_pem(&identity).unwrap());
    let http = http.build().unwrap();
    let get =
        async |target: &str| http.get(format!("https://localhost:{port}{target}")).send().await;
    let (name, roles) = ("ada".to_owned(), Some(vec!["admin".to_owned()]));
    let add_admin = Change::SetUser { name, roles, password: Some("open sesame".to_owned()) };
    client.change_access(&add_admin).await.unwrap();
    let watch = get("/watch?prefix=").await.unwrap();
    assert_eq!((watch.status(), get("/status").await.unwrap().status()), (OK, OK));

    // A certificate can be revoked even after the CA that signed it has been succeeded by a newer one.
    certificates.generate(&["ca", "--add"]).await;
    certificates.generate(&["revoke", "ada"]).await;
    std::fs::copy(certificates.path("crl.pem"), certificates.path("node1/crl.pem")).unwrap();
    // Send nothing meanwhile: a request during which the revocation takes effect succeeds, and closes the connection.
    wait_for_reloads(2).await;
    let refused = until("requests on the open connection to be refused", async || {
        let response = get("/status").await.unwrap();
        (response.status() != OK).then_some(response)
    })
    .await;
    let body = refused.text().await.unwrap();
    assert!(body.contains("the certificate of ada is no longer valid"), "{body}");
    assert!(watch.text().await.expect("the watch is closed").contains("unauthorized"));
    let revoked_client = conure_harness::http()
        .tls_certs_only(reqwest::Certificate::from_pem_bundle(&read_ada_file("ca.crt")).unwrap())
        .identity(reqwest::Identity::from_pem(&identity).unwrap());
    let again = revoked_client.build().unwrap().get(format!("https://localhost:{port}/livez"));
    assert!(again.send().await.is_err(), "a revoked certificate must be refused");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn tls_errors_in_shell_name_the_fix() {
    let certificates = Certificates::for_nodes(&["node1"]).await;
    certificates.generate(&["user", "ada"]).await;
    certificates.generate(&["revoke", "ada"]).await;
    std::fs::copy(certificates.path("crl.pem"), certificates.path("node1/crl.pem")).unwrap();
    let port = free_port();
    let (tls, https) =
        (certificates.tls_dir_flag("node1"), format!("--https-addr=localhost:{port}"));
    let node = Node::start("node1", &[&tls, &https]).await;
    let plain = node.url().replace("http://", "https://");
    let (secure, wrong) = (format!("https://localhost:{port}"), format!("http://localhost:{port}"));
    let path = |name: &str| certificates.path(name).display().to_string();
    let (ca, ca_key) = (path("ca.crt"), path("ca.key"));
    let (cert, key) = (path("ada/tls.crt"), path("ada/tls.key"));
    for (url, flags, expected) in [
        (&plain, &["--ca", &ca][..], "try http://"),
        (&wrong, &[], "try https://"),
        (&secure, &["--ca", &cert], "unknown CA"),
        (&secure, &["--ca", &ca_key], "ca.key contains no certificate"),
        (&secure, &["--ca", &ca, "--cert", &cert, "--key", &ca], "ca.crt contains no private key"),
        (
            &secure,
            &["--ca", &ca, "--cert", &cert, "--key", &ca_key],
            "ca.key does not match any certificate",
        ),
        (&secure, &["--ca", &ca, "--cert", &cert, "--key", &key], "may be expired, revoked"),
    ] {
        // On a busy machine the shell may time out before the node responds.
        until(&format!("{url} {flags:?} to report {expected}"), async || {
            let output =
                run(conuresh_at(url, &[flags, &["--timeout=2s", "status"]].concat())).await;
            assert!(!output.status.success(), "{url} {flags:?}");
            let error = String::from_utf8_lossy(&output.stderr);
            let is_misleading = error.contains("unknown CA") && error.contains("start a node");
            assert!(!is_misleading, "a server that shows a certificate is running: {error}");
            error.contains(expected).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn join_and_backup_work_with_tls_users_and_windows_style_pem_files() {
    let certificates = Certificates::for_nodes(&["node1", "node2"]).await;
    certificates.generate(&["user", "ada"]).await;
    let start = async |name: &str, port: u16, join_flag: &str| {
        let (tls, https) =
            (certificates.tls_dir_flag(name), format!("--https-addr=localhost:{port}"));
        Node::start(name, &[&tls, &https, "--cluster-secret=open sesame", join_flag]).await
    };
    let port = free_port();
    let (url, _first) =
        (format!("https://localhost:{port}"), start("node1", port, "--bootstrap").await);
    let (name, roles) = ("ada".to_owned(), Some(vec!["admin".to_owned()]));
    let add_admin = Change::SetUser { name, roles, password: Some("open sesame".to_owned()) };
    certificates.client(port).change_access(&add_admin).await.unwrap();
    let _second = start("node2", free_port(), &format!("--seeds={url}")).await;

    // Save the files as a Windows editor would, with a byte order mark and CRLF line endings. The certificate file
    // also has the CA's certificate before the user's.
    let save_windows_style = |flag: &str, names: &[&str]| {
        let read = |name: &&str| std::fs::read_to_string(certificates.path(name)).unwrap();
        let text: String = names.iter().map(read).collect();
        let path = certificates.path(flag);
        std::fs::write(&path, format!("\u{feff}{}", text.replace('\n', "\r\n")))
            .expect("the file is written");
        format!("--{flag}={}", path.display())
    };
    let (ca, key) =
        (save_windows_style("ca", &["ca.crt"]), save_windows_style("key", &["ada/tls.key"]));
    let cert = save_windows_style("cert", &["ca.crt", "ada/tls.crt"]);
    let shell = async |arguments: &[&str]| {
        let output = run(conuresh_at(&url, &[&[&*ca, &cert, &key], arguments].concat())).await;
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    assert_eq!(shell(&["whoami"]).await, "ada: admin\n");
    until("two voters", async || {
        (shell(&["members"]).await.matches(" voter").count() == 2).then_some(())
    })
    .await;
    let backup = certificates.path("backup");
    shell(&["backup", &backup.display().to_string()]).await;
    assert!(backup.metadata().is_ok_and(|file| file.len() > 0));
}
