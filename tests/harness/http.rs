//! HTTP requests to one node, and assertions on the responses.

use bytes::Bytes;
use reqwest::{Method, header::HeaderMap};
use serde_json::Value;

use crate::harness::process::{Node, until};

/// A fully read response.
#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl Reply {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("{error} in {:?}", self.text()))
    }

    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("")
    }

    /// Returns the code of a problem document, or an empty string for any other response.
    pub fn code(&self) -> String {
        match self.header("content-type") {
            "application/problem+json" => {
                self.json()["code"].as_str().unwrap_or_default().to_owned()
            }
            _ => String::new(),
        }
    }

    /// Asserts the plain response to a successful write: status 200 and the body `OK`.
    #[track_caller]
    pub fn assert_ok(&self) -> &Reply {
        assert_eq!((self.status, self.text().as_str()), (200, "OK\n"));
        self
    }

    /// Asserts a problem document with this status and code, whose detail contains `expected`.
    #[track_caller]
    pub fn assert_problem(&self, status: u16, code: &str, expected: &str) -> &Reply {
        assert_eq!((self.status, self.code().as_str()), (status, code), "{}", self.text());
        let detail = self.json()["detail"].as_str().unwrap_or_default().to_owned();
        assert!(detail.contains(expected), "{detail:?} does not contain {expected:?}");
        self
    }
}

impl Node {
    /// Sends a request. Only transport failures are errors; any HTTP status is a `Reply`.
    pub async fn request(
        &self,
        method: Method,
        target: &str,
        headers: &[(&str, &str)],
        body: impl Into<reqwest::Body>,
    ) -> reqwest::Result<Reply> {
        let body = body.into();
        // Send the length as curl does: reqwest omits it for an empty body, and a PUT without a length is refused.
        let is_empty = body.as_bytes().is_some_and(<[u8]>::is_empty) && method == Method::PUT;
        let mut request = self.http.request(method, self.url() + target).body(body);
        if is_empty {
            request = request.header("content-length", "0");
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = request.send().await?;
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        Ok(Reply { status, headers, body: response.bytes().await?.into() })
    }

    pub async fn try_get(&self, target: &str) -> reqwest::Result<Reply> {
        self.request(Method::GET, target, &[], "").await
    }

    pub async fn get(&self, target: &str) -> Reply {
        self.expect_reply(self.try_get(target).await)
    }

    /// Polls until the response has `status`. On a busy machine the cluster may briefly have no leader.
    pub async fn get_until(&self, status: u16, target: &str) -> Reply {
        until(&format!("{status} for {target}"), async || {
            self.try_get(target).await.ok().filter(|reply| reply.status == status)
        })
        .await
    }

    pub async fn try_put(
        &self,
        target: &str,
        body: impl Into<reqwest::Body>,
    ) -> reqwest::Result<Reply> {
        self.request(Method::PUT, target, &[], body).await
    }

    pub async fn put(&self, target: &str, body: impl Into<reqwest::Body>) -> Reply {
        self.expect_reply(self.try_put(target, body).await)
    }

    /// Puts a value exactly once, by retrying with one idempotency key until the put succeeds. Unlike `put`, it
    /// tolerates a leader change, during which a single attempt may be refused or have an unknown outcome.
    pub async fn put_with_retries(&self, target: &str, body: impl Into<Bytes>) {
        let (key, body) = (format!("{:x}:1", rand::random::<u128>()), body.into());
        let what = format!("the outcome of a put to {target}");
        let reply = until(&what, async || {
            let headers = [("idempotency-key", key.as_str())];
            let reply = self.request(Method::PUT, target, &headers, body.clone()).await;
            // A node that has finished preparing its directory closes the connections of its probe server.
            reply.ok().filter(|reply| !matches!(reply.status, 503 | 504))
        });
        reply.await.assert_ok();
    }

    pub async fn delete(&self, target: &str) -> Reply {
        self.expect_reply(self.request(Method::DELETE, target, &[], "").await)
    }

    pub async fn post(&self, target: &str, body: &str) -> Reply {
        let json = [("content-type", "application/json")];
        self.expect_reply(self.request(Method::POST, target, &json, body.to_owned()).await)
    }

    /// Returns the value of an unlabelled metric, or `None` if it is missing or the request fails.
    pub async fn metric(&self, name: &str) -> Option<f64> {
        let text = self.try_get("/metrics").await.ok()?.text();
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
        value.parse().ok()
    }

    /// Returns the index of the oldest entry in the node's log.
    pub async fn first_log_index(&self) -> Option<u64> {
        self.get("/raft/stats").await.json()["first_log_index"].as_u64()
    }

    /// Sends `POST /join` for `other` with only the required fields: its name and its Raft address.
    pub async fn join(&self, other: &Node) -> Reply {
        let (id, address) = (&other.name, other.raft_addr());
        self.post("/join", &format!(r#"{{"ID":"{id}","RaftAddr":"{address}"}}"#)).await
    }

    pub async fn remove(&self, name: &str) -> Reply {
        self.post("/remove", &format!(r#"{{"ID":"{name}"}}"#)).await
    }

    pub async fn transfer(&self, name: &str) -> Reply {
        self.post("/transfer", &format!(r#"{{"ID":"{name}"}}"#)).await
    }

    #[track_caller]
    fn expect_reply(&self, reply: reqwest::Result<Reply>) -> Reply {
        reply.unwrap_or_else(|error| panic!("request to {} failed: {error:?}", self.name))
    }
}
