//! Authentication, and management of users, roles and tokens.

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

/// Credentials for the `Authorization` header. For client certificates, see [`super::Tls`].
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    /// A bearer token from [`Client::login`].
    Token(String),
    /// A user name and password, sent with HTTP Basic authentication.
    Password {
        /// The user name.
        user: String,
        /// The password.
        password: String,
    },
    /// The literal value of the `Authorization` header.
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
    /// Returns this client with the given credentials attached to its requests.
    ///
    /// Credentials are sent only to the configured servers and to those discovered through them.
    pub fn with_credentials(self, credentials: &Credentials) -> Client {
        Client { authorization: Some(credentials.header().into()), ..self }
    }

    /// Returns this client without an `Authorization` header. A TLS client certificate is not affected.
    pub fn without_credentials(self) -> Client {
        Client { authorization: None, ..self }
    }

    /// Issues a token for the caller, or for `user`. Only an admin may request a token for another user.
    ///
    /// The token expires after `ttl`, which defaults to 12 hours. With a zero `ttl` it never expires. The request is
    /// not retried once its outcome is unknown.
    ///
    /// # Errors
    ///
    /// Refused with `unauthorized` if the credentials are invalid, and with `forbidden` if the caller may not request a
    /// token for `user`. Also fails with the [common errors](ClientError#common-errors).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use conure_client::Credentials;
    ///
    /// # async fn example(client: conure_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// // Exchange a password for a token, and use the token from then on.
    /// let password = Credentials::Password { user: "ada".to_owned(), password: "secret".to_owned() };
    /// let login = client.clone().with_credentials(&password).login(None, None).await?;
    /// let client = client.with_credentials(&Credentials::Token(login.token));
    /// println!("logged in as {:?}", client.who_am_i().await?.user);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn login(
        &self,
        user: Option<&str>,
        ttl: Option<Duration>,
    ) -> Result<LoggedIn, ClientError> {
        let ttl = ttl.map(|ttl| format!("{}ms", ttl.as_millis()));
        self.login_with(&Login { user: user.map(str::to_owned), ttl, label: None }).await
    }

    /// Works like [`Client::login`], and can give the token a label.
    ///
    /// # Errors
    ///
    /// The same as for [`Client::login`].
    pub async fn login_with(&self, login: &Login) -> Result<LoggedIn, ClientError> {
        self.post_document("/login", json!(login), Retry::IfNotApplied).await?.json()
    }

    /// Returns the user and roles that this client is authenticated as.
    ///
    /// # Errors
    ///
    /// Refused with `unauthorized` if the credentials are invalid. Also fails with the [common
    /// errors](ClientError#common-errors).
    pub async fn who_am_i(&self) -> Result<WhoAmI, ClientError> {
        self.call(&Call::get("/whoami")).await?.json()
    }

    /// Lists all users, roles and tokens.
    ///
    /// # Errors
    ///
    /// Fails with the [common errors](ClientError#common-errors).
    pub async fn access(&self) -> Result<Access, ClientError> {
        self.call(&Call::get("/access")).await?.json()
    }

    /// Changes a user, role or token.
    ///
    /// The `Set…` changes are idempotent and are retried even if their outcome is unknown. Removals are not, because a
    /// repeated removal would fail.
    ///
    /// # Errors
    ///
    /// Refused with `forbidden` if the caller may not make the change, and with `refused` if no admin would remain.
    /// Also fails with the [common errors](ClientError#common-errors).
    pub async fn change_access(&self, change: &Change) -> Result<(), ClientError> {
        let retry = match change {
            Change::SetUser { .. } | Change::SetRate { .. } | Change::SetRole { .. } => {
                Retry::Always
            }
            Change::RemoveUser { .. } | Change::RemoveRole { .. } | Change::RemoveToken { .. } => {
                Retry::IfNotApplied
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
