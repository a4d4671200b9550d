//! The certificates, secrets and users of the production profile.

use std::path::{Path, PathBuf};

use conure_harness::node::clean_command;
use conure_harness::{DEFAULT_TIMEOUT, free_port, until};
use conuredb::client::{Client, ClientOptions, Credentials};
use serde_json::{Value, json};

use crate::Failure;
use crate::http::Http;

/// The TLS settings and credentials of a client. The default suits a cluster without TLS and users.
#[derive(Clone, Default)]
pub struct Access {
    /// The certificate of the CA, as PEM.
    pub ca: Option<Vec<u8>>,
    pub token: Option<String>,
}

impl Access {
    pub fn client(
        &self,
        servers: Vec<String>,
        mut options: ClientOptions,
    ) -> Result<Client, Failure> {
        options.tls.ca.clone_from(&self.ca);
        let client = Client::new(servers, options)?;
        Ok(match &self.token {
            Some(token) => client.with_credentials(&Credentials::Token(token.clone())),
            None => client,
        })
    }
}

pub struct Security {
    directory: PathBuf,
    https_ports: Vec<u16>,
    /// Has the token in `admin_token_file`.
    pub operator: Access,
}

impl Security {
    /// Creates the files of `count` nodes in `directory`.
    pub fn create(program: &Path, directory: &Path, count: usize) -> Result<Security, Failure> {
        let cert = |arguments: &[&str]| -> Result<(), Failure> {
            let output = clean_command(program)
                .current_dir(directory)
                .arg("cert")
                .args(arguments)
                .output()?;
            let error = || {
                format!(
                    "failed to create a certificate: {}",
                    String::from_utf8_lossy(&output.stderr)
                )
            };
            if output.status.success() { Ok(()) } else { Err(error().into()) }
        };
        cert(&["ca"])?;
        (1..=count).try_for_each(|number| cert(&["node", &format!("node{number}")]))?;
        let token = random_secret();
        std::fs::write(directory.join("token"), &token)?;
        std::fs::write(directory.join("secret"), random_secret())?;
        Ok(Security {
            directory: directory.to_owned(),
            https_ports: (0..count).map(|_| free_port()).collect::<Result<_, _>>()?,
            operator: Access {
                ca: Some(std::fs::read(directory.join("certs/ca.crt"))?),
                token: Some(token),
            },
        })
    }

    pub fn flags(&self, node: usize) -> [String; 4] {
        let directory = self.directory.display();
        [
            format!("--tls-dir={directory}/certs/node{}", node + 1),
            format!("--https-addr=127.0.0.1:{}", self.https_ports[node]),
            format!("--cluster-secret-file={directory}/secret"),
            format!("--set=admin_token_file={directory}/token"),
        ]
    }

    pub fn url(&self, node: usize) -> String {
        format!("https://127.0.0.1:{}", self.https_ports[node])
    }

    /// Enables authentication, and returns the access of a user who may use only the keys of the workload.
    pub async fn add_users(&self, http: &Http) -> Result<Access, Failure> {
        let post = async |path: &str, body: Value| {
            let url = format!("{}{path}", self.url(0));
            let attempt = async || {
                http.post(url.clone(), body.clone()).await.ok().filter(|it| it.status == 200)
            };
            until(&format!("{path} to succeed"), DEFAULT_TIMEOUT, attempt).await
        };
        post(
            "/access",
            json!({"set_user": {"name": "root", "roles": ["admin"], "password": random_secret()}}),
        )
        .await?;
        post(
            "/access",
            json!({"set_role": {"name": "app", "read": ["soak/"], "write": ["soak/"]}}),
        )
        .await?;
        post("/access", json!({"set_user": {"name": "app", "roles": ["app"]}})).await?;
        let login = post("/login", json!({"user": "app", "ttl": "0s"})).await?.json();
        let token = login["token"].as_str().ok_or("a login returned no token")?;
        Ok(Access { token: Some(token.to_owned()), ..self.operator.clone() })
    }
}

fn random_secret() -> String {
    format!("{:032x}", rand::random::<u128>())
}
