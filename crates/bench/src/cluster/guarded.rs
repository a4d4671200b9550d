//! ConureDB with TLS, or with users: the same nodes, and clients that take part in it.
//!
//! An address says how it is asked: `https://` before it stands for TLS, a token and an `@` for a user.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, OnceLock};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

use super::conure::{Nodes, program};
use super::error::ClusterError;
use super::http::HttpClient;

/// What signs the nodes' certificates, by which the clients of this process know them.
static TRUSTED: OnceLock<TlsConnector> = OnceLock::new();

/// Names under which the nodes are asked.
pub const HOST: &str = "localhost";

/// The first user, who makes the other.
const ADMIN: &str = r#"{"set_user":{"name":"bench","roles":["admin"],"password":"correct horse"}}"#;

/// The clients are an application, which writes its own keys alone. Its scans have no end.
const APPLICATION: [&str; 2] = [
    r#"{"set_role":{"name":"app","read":[""],"write":["bench-"]}}"#,
    r#"{"set_user":{"name":"app","roles":["app"]}}"#,
];

/// `bench:correct horse`
const PASSWORD: &str = "Basic YmVuY2g6Y29ycmVjdCBob3JzZQ==";

/// Certificates for nodes of these names, in a directory for each.
pub fn certificates(names: &[String], dir: &Path) -> Result<PathBuf, ClusterError> {
    let made = dir.join("certs");
    let make = |arguments: &[&str]| {
        let mut command = Command::new(program()?);
        command.arg("cert").args(arguments).arg("--dir").arg(&made);
        let done = command.output().map_err(ClusterError::io("make certificates"))?;
        match done.status.success() {
            true => Ok(()),
            false => Err(ClusterError::Ended {
                node: "conure-db cert".to_owned(),
                status: done.status.to_string(),
                said: String::from_utf8_lossy(&done.stderr).into_owned(),
            }),
        }
    };
    make(&["ca"])?;
    names.iter().try_for_each(|name| make(&["node", name]))?;
    let pem = std::fs::read(made.join("ca.crt")).map_err(ClusterError::io("read the CA"))?;
    let bad = |what: String| ClusterError::io("use the CA")(std::io::Error::other(what));
    let ca = CertificateDer::from_pem_slice(&pem).map_err(|error| bad(error.to_string()))?;
    let mut roots = RootCertStore::empty();
    roots.add(ca).map_err(|error| bad(error.to_string()))?;
    let config = ClientConfig::builder_with_provider(Arc::new(conuredb::client::crypto()))
        .with_safe_default_protocol_versions()
        .map_err(|error| bad(error.to_string()))?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let _ = TRUSTED.set(TlsConnector::from(Arc::new(config)));
    Ok(made)
}

/// What encrypts a connection to a node that was started here.
pub fn connector() -> Option<(TlsConnector, ServerName<'static>)> {
    Some((TRUSTED.get()?.clone(), ServerName::try_from(HOST).ok()?))
}

/// Makes a user, who is asked for from then on.
pub async fn sign_in(nodes: Nodes) -> Result<Nodes, ClusterError> {
    let refused = |source| ClusterError::Request {
        system: super::args::System::Users,
        doing: "making a user before",
        key: "(none)".into(),
        source,
    };
    let mut client = HttpClient::connect(&nodes.addresses[0]).await.map_err(refused)?;
    client.send("POST", "/access", ADMIN.as_bytes()).await.map_err(refused)?;
    client.authorize(PASSWORD);
    for change in APPLICATION {
        client.send("POST", "/access", change.as_bytes()).await.map_err(refused)?;
    }
    let said = client.send("POST", "/login", br#"{"user":"app"}"#).await.map_err(refused)?;
    let said: serde_json::Value = serde_json::from_slice(&said).unwrap_or_default();
    let token = said["token"].as_str().unwrap_or_default();
    let addresses = nodes.addresses.iter().map(|address| format!("{token}@{address}")).collect();
    Ok(Nodes { addresses, ..nodes })
}
