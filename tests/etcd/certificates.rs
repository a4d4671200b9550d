//! Client certificates on all ports: required, rejected, and expiring on an open connection.

use std::fs;
use std::mem::DropGuard;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use conure_harness::{DEFAULT_TIMEOUT, NodeProcess, free_port, node, until};
use conuredb::etcd::proto::*;
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::Code;

use crate::etcd::client::{Client, code_and_message, get, put};
use crate::etcd::node::{grpc_client, start_node};
use crate::etcd::watch::{create, key_watch, try_watch};

const DAY: Duration = Duration::from_hours(24);

struct Ca {
    issuer: Issuer<'static, KeyPair>,
    root: String,
    /// The intermediate certificates that are sent after a leaf certificate of this CA.
    chain: String,
}

struct Identity {
    chain: String,
    key: String,
}

fn in_days(days: u32) -> SystemTime {
    SystemTime::now() + days * DAY
}

fn certificate_params(name: &str, expires: SystemTime) -> CertificateParams {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_after = expires.into();
    params
}

impl Ca {
    fn new(name: &str, expires: SystemTime, parent: Option<&Ca>) -> Ca {
        let (mut params, key) = (certificate_params(name, expires), KeyPair::generate().unwrap());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let (root, chain) = match parent {
            None => (params.self_signed(&key).unwrap().pem(), String::new()),
            Some(ca) => (ca.root.clone(), params.signed_by(&key, &ca.issuer).unwrap().pem()),
        };
        Ca { issuer: Issuer::new(params, key), root, chain }
    }

    fn sign(&self, name: &str, usage: ExtendedKeyUsagePurpose, expires: SystemTime) -> Identity {
        let (mut params, key) = (certificate_params(name, expires), KeyPair::generate().unwrap());
        params.extended_key_usages = vec![usage];
        let leaf = params.signed_by(&key, &self.issuer).unwrap();
        Identity { chain: leaf.pem() + &self.chain, key: key.serialize_pem() }
    }

    fn tls_dir(&self, name: &str) -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        let identity = self.sign(name, ServerAuth, in_days(365));
        for (file, pem) in
            [("ca.crt", &self.root), ("tls.crt", &identity.chain), ("tls.key", &identity.key)]
        {
            fs::write(dir.path().join(file), pem).unwrap();
        }
        dir
    }

    /// Starts a node with a certificate of this CA.
    async fn start(&self, name: &str, flags: &[&str]) -> TlsNode {
        let (dir, https) = (self.tls_dir(name), free_address());
        let tls = [format!("--tls-dir={}", dir.path().display()), format!("--https-addr={https}")];
        let node = start_node(name, &[&[&*tls[0], &*tls[1]], flags].concat()).await;
        TlsNode { etcd: node.etcd_addr().unwrap(), node, https, _dir: dir }
    }

    async fn connect(&self, address: &str, identity: Option<&Identity>) -> TlsStream<TcpStream> {
        let certificates = |pem: &str| -> Vec<CertificateDer<'static>> {
            CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect()
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(&self.root));
        let config = ClientConfig::builder_with_provider(Arc::new(conuredb::client::crypto()));
        let config = config.with_safe_default_protocol_versions().unwrap();
        let config = config.with_root_certificates(roots);
        let config = match identity {
            None => config.with_no_client_auth(),
            Some(Identity { chain, key }) => {
                let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
                config.with_client_auth_cert(certificates(chain), key).unwrap()
            }
        };
        let socket = TcpStream::connect(address).await.unwrap();
        let host = "127.0.0.1".try_into().unwrap();
        TlsConnector::from(Arc::new(config)).connect(host, socket).await.unwrap()
    }

    async fn grpc(&self, address: &str, identity: Option<&Identity>) -> Client {
        Client::from_stream(address, self.connect(address, identity).await).await.unwrap().0
    }

    async fn get(&self, address: &str, identity: Option<&Identity>, path: &str) -> String {
        self.send(address, identity, &format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n"))
            .await
    }

    /// Returns the first bytes of the response, or the TLS alert.
    async fn send(&self, address: &str, identity: Option<&Identity>, request: &str) -> String {
        let mut stream = self.connect(address, identity).await;
        // If the server rejects the certificate, the read below reports it.
        let _ = stream.write_all(request.as_bytes()).await;
        let mut response = vec![0; 4_096];
        match stream.read(&mut response).await {
            Ok(len) => String::from_utf8_lossy(&response[..len]).into_owned(),
            Err(error) => error.to_string(),
        }
    }
}

struct TlsNode {
    node: NodeProcess,
    https: String,
    etcd: String,
    _dir: TempDir,
}

fn free_address() -> String {
    format!("127.0.0.1:{}", free_port().unwrap())
}

async fn plain_get(node: &NodeProcess, path: &str) -> reqwest::Response {
    let client = conure_harness::http().build().unwrap();
    client.get(format!("{}{path}", node.url())).send().await.unwrap()
}

async fn wait_for_log(node: &NodeProcess, text: &str) {
    let found = until(text, DEFAULT_TIMEOUT, async || node.log_lines(text).pop()).await;
    found.unwrap_or_else(|error| panic!("{error}\n{}", node.log()));
}

#[tokio::test]
async fn client_cert_auth_guards_every_port_and_admits_probes() {
    let ca = Ca::new("authority", in_days(900), None);
    let bare_http_addr = free_address();
    let first = ca
        .start("node1", &["--client-cert-auth", &format!("--bare-http-addr={bare_http_addr}")])
        .await;
    let app = ca.sign("app", ClientAuth, in_days(9));
    let server = ca.sign("server", ServerAuth, in_days(9));
    ca.grpc(&first.etcd, Some(&app)).await.put(put("k", "v")).await;

    for (address, path) in
        [(&first.https, "/kv/k"), (&bare_http_addr, "/k"), (&first.etcd, "/v3/kv/range")]
    {
        for refused in [None, Some(&server)] {
            let response = ca.get(address, refused, path).await;
            assert!(response.starts_with("HTTP/1.1 401"), "{path}: {response}");
        }
    }
    for (address, path) in [(&first.https, "/kv/k"), (&bare_http_addr, "/k")] {
        assert!(ca.get(address, Some(&app), path).await.starts_with("HTTP/1.1 200"), "{path}");
    }
    for mut refused in [ca.grpc(&first.etcd, None).await, grpc_client(&first.node).await] {
        let (code, message) = code_and_message(refused.try_range(get("k")).await);
        assert!(code == Code::Unauthenticated && message.contains("client_cert_auth"), "{message}");
    }
    for (path, status) in [("/kv/k", 401), ("/metrics", 401), ("/livez", 200), ("/readyz", 200)] {
        assert_eq!(plain_get(&first.node, path).await.status(), status, "{path}");
    }
}

#[tokio::test]
async fn node_joins_through_a_seed_that_requires_certificates() {
    let ca = Ca::new("authority", in_days(900), None);
    let first = ca.start("node1", &["--client-cert-auth"]).await;
    let app = ca.sign("app", ClientAuth, in_days(9));
    ca.grpc(&first.etcd, Some(&app)).await.put(put("k", "v")).await;
    let seeds = format!("--seeds=https://{}", first.https);
    let second = ca.start("node2", &["--client-cert-auth", &seeds]).await;
    let mut client = ca.grpc(&second.etcd, Some(&app)).await;
    let joined =
        until("node2 to join", DEFAULT_TIMEOUT, async || client.try_range(get("k")).await.ok());
    assert_eq!(joined.await.unwrap().count, 1);
}

#[tokio::test]
async fn kvs_nodes_replicate_while_their_port_requires_certificates() {
    let ca = Ca::new("authority", in_days(900), None);
    let ports = [(); 2].map(|()| free_port().unwrap());
    let [first, second] = ports.map(|port| format!("127.0.0.1:{port}"));
    let start = |name: &str, port: u16, seeds: &str| {
        let temp_dir = ca.tls_dir(name);
        let config = format!(
            "node_id: {name}\nbind_address: 127.0.0.1\nport: {port}\nseed_nodes: [{seeds}]\n"
        );
        fs::write(temp_dir.path().join("kvs.yaml"), config).unwrap();
        let mut command = node::clean_command(Path::new(env!("CARGO_BIN_EXE_conure-db")));
        command.args(["kvs", "kvs.yaml"]).current_dir(temp_dir.path()).stderr(Stdio::null());
        command.env("CONURE_TLS_DIR", temp_dir.path()).env("CONURE_CLIENT_CERT_AUTH", "true");
        let process = command.env("CONURE_HTTPS_ADDR", free_address()).spawn().unwrap();
        DropGuard::new((process, temp_dir), |(mut process, _home)| {
            let _ = process.kill().and_then(|()| process.wait());
        })
    };
    let _nodes = [start("node1", ports[0], ""), start("node2", ports[1], &format!("{first:?}"))];
    let app = ca.sign("app", ClientAuth, in_days(9));
    let succeeds = async |address: &str, request: &str| {
        let attempt = async || {
            TcpStream::connect(address).await.ok()?;
            ca.send(address, Some(&app), request).await.starts_with("HTTP/1.1 200").then_some(())
        };
        until(request, DEFAULT_TIMEOUT, attempt).await.unwrap();
    };
    succeeds(&first, "PUT /kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n1").await;
    succeeds(&second, "GET /kv/k HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
    for path in ["/kv/k", "/members/sync"] {
        assert!(ca.get(&second, None, path).await.starts_with("HTTP/1.1 401"), "{path}");
    }
}

#[tokio::test]
async fn rejected_certificate_gets_tls_alert_and_is_logged_on_every_port() {
    let (ca, other) =
        (Ca::new("authority", in_days(900), None), Ca::new("other", in_days(900), None));
    let tls = ca.start("node1", &[]).await;
    let ports =
        [(&tls.https, ClientAuth), (&tls.etcd, ClientAuth), (&tls.node.raft_addr(), ServerAuth)];
    for (port, (address, usage)) in ports.into_iter().enumerate() {
        let wrong_usage = if usage == ClientAuth { ServerAuth } else { ClientAuth };
        for (issuer, usage, expires, alert, reason) in [
            (&ca, usage.clone(), SystemTime::now() - DAY, "CertificateExpired", "has expired"),
            (&other, usage, in_days(9), "UnknownCA", "is not signed by any CA in ca.crt"),
            (
                &ca,
                wrong_usage,
                in_days(9),
                "UnsupportedCertificate",
                "is not valid for this purpose",
            ),
        ] {
            let name = format!("client{port}");
            let response =
                ca.get(address, Some(&issuer.sign(&name, usage, expires)), "/livez").await;
            assert!(response.contains(alert), "{address}: {response}");
            wait_for_log(&tls.node, &format!("the certificate of {name} {reason}")).await;
        }
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn expired_chain_closes_the_connection_but_keeps_its_watches() {
    let ca = Ca::new("authority", in_days(900), None);
    let tls = ca.start("node1", &[]).await;
    let renewed = ca.sign("root", ClientAuth, in_days(9));
    let mut writer = ca.grpc(&tls.etcd, Some(&renewed)).await;
    enable_auth_for_root(&mut writer).await.expect("authentication is enabled");

    let expiring_in = |seconds| {
        let expires = SystemTime::now() + Duration::from_secs(seconds);
        Ca::new("brief", expires, Some(&ca)).sign("root", ClientAuth, in_days(9))
    };
    // On a busy machine the chain may expire before the watch starts, so each attempt doubles the chain's validity
    // period.
    let mut seconds = 1;
    let attempts = until("a watch", DEFAULT_TIMEOUT, async || {
        seconds *= 2;
        let stream = ca.connect(&tls.etcd, Some(&expiring_in(seconds))).await;
        let (mut client, _) = Client::from_stream(&tls.etcd, stream).await.ok()?;
        client.is_open().await.then_some(())?;
        let mut stream = try_watch(&mut client, create(key_watch("k"))).await.ok()?;
        stream.try_next().await.ok().map(|_| (client, stream))
    });
    let (mut client, mut stream) = attempts.await.unwrap();
    // HTTPS closes a connection before its certificate chain expires, so that the client reconnects with a new one.
    let expiring = expiring_in(70);
    assert!(ca.get(&tls.https, Some(&expiring), "/kv/k").await.contains("connection: close"));
    assert!(!ca.get(&tls.https, Some(&renewed), "/kv/k").await.contains("connection: close"));

    let drained =
        until("GOAWAY", DEFAULT_TIMEOUT, async || (!client.is_open().await).then_some(())).await;
    drained.unwrap();
    // The watch revalidates its certificate every second.
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    writer.put(put("k", "v")).await;
    assert_eq!(stream.next().await.events.len(), 1);
}

async fn enable_auth_for_root(client: &mut Client) -> Result<AuthResponse, tonic::Status> {
    let options = Some(UserAddOptions { no_password: true });
    let user = AuthUserAddRequest { name: "root".into(), password: String::new(), options };
    client.unary::<_, AuthResponse>("/etcdserverpb.Auth/UserAdd", user).await?;
    let role = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    client.unary::<_, AuthResponse>("/etcdserverpb.Auth/UserGrantRole", role).await?;
    client.unary("/etcdserverpb.Auth/AuthEnable", AuthRequest {}).await
}

#[tokio::test]
async fn root_without_password_enables_auth_only_with_a_certificate() {
    let ca = Ca::new("authority", in_days(900), None);
    let tls = ca.start("node1", &[]).await;
    let mut anonymous = ca.grpc(&tls.etcd, None).await;
    assert!(
        code_and_message(enable_auth_for_root(&mut anonymous).await)
            .1
            .contains("root has no password")
    );

    let mut root = ca.grpc(&tls.etcd, Some(&ca.sign("root", ClientAuth, in_days(9)))).await;
    let enabled =
        root.unary::<_, AuthResponse>("/etcdserverpb.Auth/AuthEnable", AuthRequest {}).await;
    enabled.expect("authentication is enabled");
    root.put(put("k", "v")).await;
    assert_eq!(
        code_and_message(anonymous.try_range(get("k")).await).1,
        "etcdserver: user name is empty"
    );
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn expiry_metric_and_warning_follow_the_first_certificate_to_expire() {
    let soon = in_days(3);
    let metric = format!(
        "conuredb_tls_expires_seconds {}",
        soon.duration_since(UNIX_EPOCH).unwrap().as_secs()
    );
    for (root_expiry, intermediate_expiry, first) in
        [(in_days(900), soon, "intermediate"), (soon, in_days(900), "root")]
    {
        let root = Ca::new("root", root_expiry, None);
        let tls =
            Ca::new("intermediate", intermediate_expiry, Some(&root)).start("node1", &[]).await;
        wait_for_log(&tls.node, &format!("expires in 2 days: renew the certificate of CN={first}"))
            .await;
        assert!(
            plain_get(&tls.node, "/metrics")
                .await
                .text()
                .await
                .expect("read failed")
                .contains(&metric)
        );
    }
}

#[test]
fn cert_command_refuses_a_wildcard_that_cannot_match() {
    let temp_dir = tempfile::tempdir().unwrap();
    let cert = |arguments: &[&str]| {
        let mut command = node::clean_command(Path::new(env!("CARGO_BIN_EXE_conure-db")));
        command.arg("cert").args(arguments).current_dir(temp_dir.path()).output().unwrap()
    };
    assert!(cert(&["ca"]).status.success());
    let refused = cert(&["node", "pods", "*.peers", "--shared"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("at least two labels"));
    assert!(cert(&["node", "pods", "*.peers.svc", "--shared"]).status.success());
}
