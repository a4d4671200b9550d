//! Cluster administration: status, health, membership changes, compaction and log level.
//!
//! Repeating a join or a removal leaves the cluster in the same state, but a repeated removal fails with "unknown
//! node". Of the two, only a join is therefore retried when its outcome is unknown.

use bytes::Bytes;
use reqwest::Method;
use reqwest::header::{CONTENT_TYPE, HeaderName};
use serde_json::json;

use super::Client;
use super::call::{Call, Reply, Retry};
use super::error::ClientError;
use crate::api::cluster::{Compacting, Health, Join, MemberName, Members, Status, StorageStatus};
use crate::api::health::ClusterHealth;

/// The result of a readiness check, with the reasons that the node reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ready {
    /// Whether the node is ready to serve requests.
    pub ready: bool,
    /// The node's report on its readiness, as text for display.
    pub reasons: String,
}

/// A node's log filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLevel {
    /// The node's name.
    pub node: String,
    /// The filter, such as `info` or `debug`.
    pub filter: String,
}

impl Client {
    /// Returns the status of the current server, or of the next reachable one.
    ///
    /// # Errors
    ///
    /// Fails with the [common errors](ClientError#common-errors).
    pub async fn status(&self) -> Result<Status, ClientError> {
        self.call(&Call::get("/status")).await?.json()
    }

    /// Returns the verdict on the cluster and its problems, from the current server or the next reachable one.
    ///
    /// # Errors
    ///
    /// Fails with the [common errors](ClientError#common-errors).
    pub async fn cluster_health(&self) -> Result<ClusterHealth, ClientError> {
        self.call(&Call::get("/cluster/health")).await?.json()
    }

    /// Returns the names of the members whose disk is full, as the current server knows them.
    ///
    /// # Errors
    ///
    /// Fails with the [common errors](ClientError#common-errors).
    pub async fn full_members(&self) -> Result<Vec<String>, ClientError> {
        Ok(self.storage_status().await?.full_members)
    }

    /// Returns what the connected node reports about its storage, such as the ratio of compression.
    ///
    /// # Errors
    ///
    /// Fails with the [common errors](ClientError#common-errors).
    pub async fn storage_status(&self) -> Result<StorageStatus, ClientError> {
        self.call(&Call::get("/status")).await?.json()
    }

    /// Lists the members of the cluster, and immediately adds their HTTP addresses to this client's failover list.
    ///
    /// # Errors
    ///
    /// Fails with the [common errors](ClientError#common-errors).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(client: conure_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let members = client.members().await?;
    /// for member in &members.servers {
    ///     println!("{} at {}, leader: {}", member.id, member.http_address, members.is_led_by(member));
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn members(&self) -> Result<Members, ClientError> {
        let members = self.call(&Call::get("/raft/config")).await?.json()?;
        self.discover_servers(&members);
        Ok(members)
    }

    /// Returns the Raft statistics of a node as untyped JSON, because new releases add fields.
    ///
    /// # Errors
    ///
    /// Fails with the [common errors](ClientError#common-errors).
    pub async fn stats(&self) -> Result<serde_json::Value, ClientError> {
        self.call(&Call::get("/raft/stats")).await?.json()
    }

    /// Adds a node to the cluster. Succeeds if it is already a member.
    ///
    /// The request is idempotent and is retried even if its outcome is unknown.
    ///
    /// # Errors
    ///
    /// Refused with `node_conflict` if the node conflicts with an existing member, and with `not_ready` if it cannot be
    /// reached. Also fails with the [common errors](ClientError#common-errors).
    pub async fn join(&self, join: &Join) -> Result<(), ClientError> {
        self.post("/join", json!(join), Retry::Always).await
    }

    /// Removes the node `id` from the cluster permanently. A node behind a load balancer first drains, for at most 5 s or a sixth of
    /// the client's timeout, whichever is longer.
    ///
    /// The request is not retried once its outcome is unknown.
    ///
    /// # Errors
    ///
    /// Refused with `unknown_node` if there is no such member, and with `refused` if it is the last voter.
    pub async fn remove(&self, id: &str) -> Result<(), ClientError> {
        let call = Call {
            method: Method::POST,
            body: json!(MemberName { id: id.to_owned() }).to_string().into(),
            retry: Retry::IfNotApplied,
            attempt_timeout: Some(self.timeout()),
            ..Call::get("/remove")
        };
        let wait = format!("wait={}", self.timeout().as_secs());
        let call = call.header(CONTENT_TYPE, "application/json");
        self.call(&call.header(HeaderName::from_static("prefer"), wait)).await.map(drop)
    }

    /// Transfers leadership to the node `id`.
    ///
    /// The request is not retried once its outcome is unknown.
    ///
    /// # Errors
    ///
    /// Refused with `unknown_node` if there is no such member, and with `not_ready` if it has not responded recently.
    /// Also fails with the [common errors](ClientError#common-errors).
    pub async fn transfer(&self, id: &str) -> Result<(), ClientError> {
        self.post("/transfer", json!(MemberName { id: id.to_owned() }), Retry::IfNotApplied).await
    }

    /// Returns the health summary of the current server (`GET /health`). Does not retry or fail over.
    ///
    /// This is a liveness check: it succeeds without a quorum too.
    ///
    /// # Errors
    ///
    /// Fails with the [common errors](ClientError#common-errors).
    pub async fn health(&self) -> Result<Health, ClientError> {
        let call = Call { retry: Retry::Never, ..Call::get("/health") };
        self.call(&call).await?.json()
    }

    /// Checks that the current server is running, with or without a quorum (`GET /livez`). Needs no credentials.
    ///
    /// # Errors
    ///
    /// Fails if the server does not respond with success. The request is not retried.
    pub async fn live(&self) -> Result<(), ClientError> {
        self.call(&Call { retry: Retry::Never, ..Call::get("/livez") }).await.map(drop)
    }

    /// Checks whether the current server is ready to serve requests (`GET /readyz`). Does not retry or fail over.
    ///
    /// A server that is not ready yields `Ok` with `ready` set to `false`.
    ///
    /// # Errors
    ///
    /// Fails with the [common errors](ClientError#common-errors), except for responses with status 503.
    pub async fn ready(&self) -> Result<Ready, ClientError> {
        let call = Call { retry: Retry::Never, ..Call::get("/readyz?verbose") };
        match self.call(&call).await {
            Ok(reply) => {
                let reasons = String::from_utf8_lossy(&reply.body).into_owned();
                Ok(Ready { ready: true, reasons })
            }
            Err(ClientError::Refused { problem, .. }) if problem.status == 503 => {
                Ok(Ready { ready: false, reasons: problem.to_string() })
            }
            Err(error) => Err(error),
        }
    }

    /// Starts compacting the database file of the current server, or of the next reachable one.
    ///
    /// Returns without waiting for completion. Poll [`Status::compacting`] on that server to follow the progress.
    ///
    /// # Errors
    ///
    /// Fails with the [common errors](ClientError#common-errors). The request is not retried once its outcome is
    /// unknown.
    pub async fn compact(&self) -> Result<Compacting, ClientError> {
        let call =
            Call { method: Method::POST, retry: Retry::IfNotApplied, ..Call::get("/compact") };
        self.call(&call).await?.json()
    }

    /// Returns the log filter of the current server. Does not retry or fail over.
    ///
    /// # Errors
    ///
    /// Fails with the [common errors](ClientError#common-errors).
    pub async fn log_level(&self) -> Result<LogLevel, ClientError> {
        let call = Call { retry: Retry::Never, ..Call::get("/log-level") };
        self.call(&call).await.map(LogLevel::from_reply)
    }

    /// Sets the log filter of the current server only. Does not retry or fail over.
    ///
    /// # Errors
    ///
    /// Refused if `filter` is invalid. Also fails with the [common errors](ClientError#common-errors).
    pub async fn set_log_level(&self, filter: &str) -> Result<LogLevel, ClientError> {
        let body = Bytes::from(filter.to_owned());
        let (method, retry) = (Method::PUT, Retry::Never);
        let call = Call { method, body, retry, ..Call::get("/log-level") };
        self.call(&call.header(CONTENT_TYPE, "text/plain")).await.map(LogLevel::from_reply)
    }

    pub(super) async fn post(
        &self,
        path: &str,
        body: serde_json::Value,
        retry: Retry,
    ) -> Result<(), ClientError> {
        let body = Bytes::from(body.to_string());
        let call = Call { method: Method::POST, body, retry, ..Call::get(path) };
        self.call(&call.header(CONTENT_TYPE, "application/json")).await.map(drop)
    }
}

impl LogLevel {
    fn from_reply(reply: Reply) -> LogLevel {
        let node = reply.headers.get("x-conure-served-by").and_then(|node| node.to_str().ok());
        LogLevel {
            node: node.unwrap_or(&reply.server).to_owned(),
            filter: String::from_utf8_lossy(&reply.body).trim_end().to_owned(),
        }
    }
}
