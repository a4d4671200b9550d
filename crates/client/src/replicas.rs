//! The membership of an eventually consistent (KVS) store, for `conuresh`.
//!
//! Its members are not added to the failover list, because each has its own revisions.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use tokio::time::Instant;

use super::Client;
use super::call::{Call, Retry};
use super::error::ClientError;
use crate::api::cluster::Member;

/// The time within which a server completes or refuses a leave.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(65);

#[doc(hidden)]
impl Client {
    /// Returns the names and addresses of the members that were seen recently.
    pub async fn replicas(&self) -> Result<Vec<Member>, ClientError> {
        self.call(&Call::get("/members/")).await?.json()
    }

    /// Returns a document that is equal on nodes with equal data.
    pub async fn replica_digest(&self) -> Result<serde_json::Value, ClientError> {
        self.call(&Call::get("/members/digest")).await?.json()
    }

    /// Adds the node `id` at `address`, and merges its store with this one.
    pub async fn join_replica(&self, id: &str, address: &str) -> Result<(), ClientError> {
        self.post("/members/join", json!({ "id": id, "address": address }), Retry::Always).await
    }

    /// Declares the server, which must be the node `id`, a store of its own.
    pub async fn declare_standalone(&self, id: &str) -> Result<(), ClientError> {
        self.post("/members/standalone", json!({ "id": id }), Retry::Always).await
    }

    /// Makes the node `id` leave, in one attempt through the current server.
    pub async fn remove_replica(&self, id: &str, is_forced: bool) -> Result<(), ClientError> {
        self.request_leave(id, if is_forced { "?force=true" } else { "" }).await
    }

    /// Like [`Client::remove_replica`], but fails if the node is unreachable.
    pub async fn remove_reachable_replica(&self, id: &str) -> Result<(), ClientError> {
        self.request_leave(id, "?handover=true").await
    }

    async fn request_leave(&self, id: &str, query: &str) -> Result<(), ClientError> {
        let call = Call {
            method: Method::POST,
            body: json!({ "id": id }).to_string().into(),
            attempt_timeout: Some(LEAVE_TIMEOUT),
            ..Call::get(format!("/members/leave{query}"))
        };
        let result =
            self.attempt(self.current_server(), &call, Instant::now() + LEAVE_TIMEOUT).await;
        result.map(drop).map_err(|failure| failure.error)
    }
}
