//! Signing in, and who may do what.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use reqwest::Method;
use reqwest::header::CONTENT_TYPE;
use serde_json::json;

use super::Client;
use super::call::{Call, Retry};
use super::error::ClientError;
use crate::api::access::{Access, Change, LoggedIn, Login, WhoAmI};

/// By what a client signs in, if not by its certificate ([`super::Tls`]).
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    /// Of [`Client::login`].
    Token(String),
    Password {
        user: String,
        password: String,
    },
    /// The value of the header `Authorization`.
    Header(String),
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Credentials(not shown)")
    }
}

impl Credentials {
    pub(super) fn header(&self) -> String {
        match self {
            Credentials::Token(token) => format!("Bearer {token}"),
            Credentials::Password { user, password } => {
                format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
            }
            Credentials::Header(header) => header.clone(),
        }
    }
}

impl Client {
    /// The same client, of somebody who signs in. Only servers get to see it that were given, or that the cluster tells of.
    pub fn signed_in(self, by: &Credentials) -> Client {
        Client { authorization: Some(by.header().into()), ..self }
    }

    /// The same client, of nobody.
    pub fn signed_out(self) -> Client {
        Client { authorization: None, ..self }
    }

    /// A token for whoever asks, or for another user. It lasts as long as told, 12 hours unless it is, and for good when that is
    /// zero.
    pub async fn login(
        &self,
        user: Option<&str>,
        ttl: Option<Duration>,
    ) -> Result<LoggedIn, ClientError> {
        let ttl = ttl.map(|ttl| format!("{}ms", ttl.as_millis()));
        let login = Login { user: user.map(str::to_owned), ttl };
        self.post_document("/login", json!(login), Retry::Unapplied).await?.json()
    }

    pub async fn who_am_i(&self) -> Result<WhoAmI, ClientError> {
        self.call(&Call::get("/whoami")).await?.json()
    }

    /// Users, roles and tokens.
    pub async fn access(&self) -> Result<Access, ClientError> {
        self.call(&Call::get("/access")).await?.json()
    }

    /// Each change has the same effect once and twice, but that what is gone cannot be removed again.
    pub async fn change_access(&self, change: &Change) -> Result<(), ClientError> {
        let retry = match change {
            Change::SetUser { .. } | Change::SetRate { .. } | Change::SetRole { .. } => {
                Retry::Always
            }
            Change::RemoveUser { .. } | Change::RemoveRole { .. } | Change::RemoveToken { .. } => {
                Retry::Unapplied
            }
        };
        self.post_document("/access", json!(change), retry).await.map(drop)
    }

    async fn post_document(
        &self,
        path: &str,
        body: serde_json::Value,
        retry: Retry,
    ) -> Result<super::call::Reply, ClientError> {
        let body = Bytes::from(body.to_string());
        let call = Call { method: Method::POST, body, retry, ..Call::get(path) };
        self.call(&call.header(CONTENT_TYPE, "application/json")).await
    }
}
