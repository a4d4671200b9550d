//! Plain HTTP requests, sent once to one node, as curl would send them.

use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{AUTHORIZATION, HeaderMap};
use reqwest::{Certificate, Method};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::Failure;
use crate::security::Access;

/// A client with its own connection pool.
#[derive(Clone)]
pub struct Http(reqwest::Client);

/// A fully read response.
pub struct Reply {
    pub status: u16,
    headers: HeaderMap,
    pub body: Bytes,
}

/// The reason why there is no response.
#[derive(Debug)]
pub enum SendError {
    /// The connection could not be established.
    NotSent,
    /// The request may have arrived.
    NoResponse,
}

impl Http {
    /// Creates a client with the request timeout `timeout`.
    pub fn new(timeout: Duration) -> Result<Http, Failure> {
        Http::with_access(timeout, &Access::default())
    }

    pub fn with_access(timeout: Duration, access: &Access) -> Result<Http, Failure> {
        let mut client = conure_harness::http().tcp_nodelay(true);
        if let Some(ca) = &access.ca {
            client = client.tls_certs_only([Certificate::from_pem(ca)?]);
        }
        if let Some(token) = &access.token {
            client = client.default_headers(HeaderMap::from_iter([(
                AUTHORIZATION,
                format!("Bearer {token}").parse()?,
            )]));
        }
        Ok(Http(client.timeout(timeout).build()?))
    }

    pub async fn send(
        &self,
        method: Method,
        url: String,
        headers: &[(&str, String)],
        body: Bytes,
    ) -> Result<Reply, SendError> {
        let mut request = self.0.request(method.clone(), url);
        if method != Method::GET {
            // `reqwest` omits `Content-Length` for an empty body, and a node could then not distinguish that body from
            // a missing one.
            request = request.header("content-length", body.len()).body(body);
        }
        for (name, value) in headers {
            request = request.header(*name, value);
        }
        let response = request.send().await.map_err(|error| match error.is_connect() {
            true => SendError::NotSent,
            false => SendError::NoResponse,
        })?;
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        let body = response.bytes().await.map_err(|_| SendError::NoResponse)?;
        Ok(Reply { status, headers, body })
    }

    pub async fn get(&self, url: String) -> Result<Reply, SendError> {
        self.send(Method::GET, url, &[], Bytes::new()).await
    }

    /// Gets a JSON document. Returns `None` on any failure.
    pub async fn get_json<T: DeserializeOwned>(&self, url: String) -> Option<T> {
        let reply = self.get(url).await.ok().filter(|reply| reply.status == 200)?;
        serde_json::from_slice(&reply.body).ok()
    }

    /// Posts an administrative request with a JSON body.
    pub async fn post(&self, url: String, body: Value) -> Result<Reply, SendError> {
        let json = [("content-type", "application/json".to_owned())];
        self.send(Method::POST, url, &json, Bytes::from(body.to_string())).await
    }
}

impl Reply {
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// Returns the value of a numeric header.
    pub fn numeric_header(&self, name: &str) -> Option<u64> {
        self.headers.get(name)?.to_str().ok()?.parse().ok()
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns whether the error response guarantees that the request had no effect.
    pub fn was_refused(&self) -> bool {
        self.json()["applied"] == "no"
    }
}
