//! A temporary node for the tests of an application.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use super::{Client, ClientOptions};

/// An empty node on free local ports, run from the `conure-db` on the `PATH`. It exits and deletes its data when it is
/// dropped, or when this process ends in any way.
///
/// # Examples
///
/// ```no_run
/// use conure_client::testing::TemporaryNode;
/// use conure_client::types::Condition;
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let node = TemporaryNode::start(&[])?;
/// node.client().put(b"greeting", "hello", Condition::Absent).await?;
/// # Ok(())
/// # }
/// ```
pub struct TemporaryNode {
    client: Client,
    addresses: Addresses,
    _process: Process,
}

#[derive(serde::Deserialize)]
struct Addresses {
    http: String,
    etcd: Option<String>,
}

struct Process(Child);

impl TemporaryNode {
    /// Starts a node with these further flags, and blocks until it serves requests.
    ///
    /// # Errors
    ///
    /// Fails if `conure-db` cannot be run, or exits at once. The node writes the cause to standard error.
    pub fn start(flags: &[&str]) -> io::Result<TemporaryNode> {
        let mut command = Command::new("conure-db");
        command.arg("--temporary").args(flags).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process(command.spawn().map_err(|error| {
            let message = format!("cannot run conure-db: {error}; add its directory to PATH");
            io::Error::new(error.kind(), message)
        })?);
        let mut line = String::new();
        if let Some(stdout) = process.0.stdout.take() {
            BufReader::new(stdout).read_line(&mut line)?;
        }
        let addresses: Addresses = serde_json::from_str(&line)
            .map_err(|_| io::Error::other("conure-db did not start; see its error output"))?;
        let options = ClientOptions::new(RandomState::new().hash_one(&line).into());
        let client =
            Client::new(vec![addresses.http.clone()], options).map_err(io::Error::other)?;
        Ok(TemporaryNode { client, addresses, _process: process })
    }

    /// Returns a client of the node.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the URL of the HTTP API.
    pub fn url(&self) -> &str {
        &self.addresses.http
    }

    /// Returns the URL of the etcd API, unless a flag has disabled that.
    pub fn etcd_url(&self) -> Option<&str> {
        self.addresses.etcd.as_deref()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // This first closes the node's standard input, upon which it exits.
        let _ = self.0.wait();
    }
}
