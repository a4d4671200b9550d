//! ConureDB with TLS or authentication enabled, and the client setup for each.
//!
//! An address encodes how to connect: the prefix `https://` selects TLS, and the prefix `token@` authenticates with
//! that token.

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

/// The TLS connector of this process's clients, which trusts the CA of the nodes.
static CONNECTOR: OnceLock<TlsConnector> = OnceLock::new();

/// The host name that clients use for the nodes.
pub const HOST: &str = "localhost";

/// The first user, an admin who creates the application's user.
const ADMIN: &str = r#"{"set_user":{"name":"bench","roles":["admin"],"password":"correct horse"}}"#;

/// The role and user of the clients: an application that writes only its own keys. It may read all keys, because its
/// scans have no upper bound.
const APPLICATION: [&str; 2] = [
    r#"{"set_role":{"name":"app","read":[""],"write":["bench-"]}}"#,
    r#"{"set_user":{"name":"app","roles":["app"]}}"#,
];

/// Basic authentication for `bench:correct horse`.
const ADMIN_AUTHORIZATION: &str = "Basic YmVuY2g6Y29ycmVjdCBob3JzZQ==";

/// Creates a CA and a certificate for each named node, in one subdirectory per node.
pub fn create_certificates(names: &[String], dir: &Path) -> Result<PathBuf, ClusterError> {
    let certs_dir = dir.join("certs");
    let run_cert = |arguments: &[&str]| {
        let mut command = Command::new(program()?);
        command.arg("cert").args(arguments).arg("--dir").arg(&certs_dir);
        let output = command.output().map_err(ClusterError::io("generate certificates"))?;
        match output.status.success() {
            true => Ok(()),
            false => Err(ClusterError::Exited {
                node: "conure-db cert".to_owned(),
                status: output.status.to_string(),
                output: String::from_utf8_lossy(&output.stderr).into_owned(),
            }),
        }
    };
    run_cert(&["ca"])?;
    names.iter().try_for_each(|name| run_cert(&["node", name]))?;
    let pem = std::fs::read(certs_dir.join("ca.crt"))
        .map_err(ClusterError::io("read the CA certificate"))?;
    let ca_error =
        |reason: String| ClusterError::io("load the CA certificate")(std::io::Error::other(reason));
    let ca = CertificateDer::from_pem_slice(&pem).map_err(|error| ca_error(error.to_string()))?;
    let mut roots = RootCertStore::empty();
    roots.add(ca).map_err(|error| ca_error(error.to_string()))?;
    let config = ClientConfig::builder_with_provider(Arc::new(conuredb::client::crypto()))
        .with_safe_default_protocol_versions()
        .map_err(|error| ca_error(error.to_string()))?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let _ = CONNECTOR.set(TlsConnector::from(Arc::new(config)));
    Ok(certs_dir)
}

/// Returns the TLS connector and server name for nodes that this run started.
pub fn connector() -> Option<(TlsConnector, ServerName<'static>)> {
    Some((CONNECTOR.get()?.clone(), ServerName::try_from(HOST).ok()?))
}

/// Creates the users, which enables authentication. Returns the nodes with a token in each address.
pub async fn enable_auth(nodes: Nodes) -> Result<Nodes, ClusterError> {
    let request_error = |source| ClusterError::Request {
        system: super::args::System::TokenAuth,
        operation: "creating a user",
        key: None,
        source,
    };
    let mut client = HttpClient::connect(&nodes.addresses[0]).await.map_err(request_error)?;
    client.send("POST", "/access", ADMIN.as_bytes()).await.map_err(request_error)?;
    client.authorize(ADMIN_AUTHORIZATION);
    for change in APPLICATION {
        client.send("POST", "/access", change.as_bytes()).await.map_err(request_error)?;
    }
    let response =
        client.send("POST", "/login", br#"{"user":"app"}"#).await.map_err(request_error)?;
    let response: serde_json::Value = serde_json::from_slice(&response).unwrap_or_default();
    let token = response["token"].as_str().unwrap_or_default();
    let addresses = nodes.addresses.iter().map(|address| format!("{token}@{address}")).collect();
    Ok(Nodes { addresses, ..nodes })
}
