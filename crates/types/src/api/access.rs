//! Access control documents: users, roles and tokens.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The permissions of a role. A user is denied everything that none of their roles grants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Role {
    /// Prefixes of the keys that may be read.
    pub read: Vec<String>,
    /// Prefixes of the keys that may be written.
    pub write: Vec<String>,
    /// Permission to read status and metrics.
    pub monitor: bool,
    /// Permission to change membership, transfer leadership, compact the file or the history, and set the log level.
    pub operate: bool,
    /// Permission to download a backup of the whole store.
    pub backup: bool,
    /// All permissions, including the management of users and roles.
    pub admin: bool,
}

/// A user in a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct User {
    /// The user name.
    pub name: String,
    /// The names of the user's roles.
    pub roles: Vec<String>,
    /// Whether the user has a password.
    pub has_password: bool,
    /// The rate limit in requests per second on each node. `None` if there is no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<u32>,
}

/// A token in a listing. It is identified by part of its hash, which cannot be used to authenticate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Token {
    /// The id by which the token can be removed.
    pub id: String,
    /// The user that the token authenticates.
    pub user: String,
    /// The expiry time in milliseconds since the Unix epoch, or 0 if the token never expires.
    pub expires_at_ms: u64,
    /// The label that it was given at its creation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The creation time in milliseconds since the Unix epoch, unless the token is older than release 0.9 or stands for logins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_at_ms: Option<u64>,
    /// The time of its last use, which may be up to ten minutes too early. `None` if no use has been recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_used_at_ms: Option<u64>,
}

/// A permission on a key range that is not a prefix. These are granted through the etcd API and removed by `set_role`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RangePermission {
    /// The role that has the permission.
    pub role: String,
    /// The inclusive start of the range. `start_base64` is set instead if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// The start of the range in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_base64: Option<String>,
    /// The exclusive end of the range. Both this and `end_base64` are absent if the range is unbounded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// The end of the range in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end_base64: Option<String>,
    /// Whether the keys may be read.
    pub read: bool,
    /// Whether the keys may be written.
    pub write: bool,
}

/// The response of `GET /access`: all users, roles, range permissions and tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Access {
    /// All users.
    pub users: Vec<User>,
    /// The roles, by name.
    pub roles: BTreeMap<String, Role>,
    /// The permissions on key ranges that are not prefixes.
    pub ranges: Vec<RangePermission>,
    /// The stored tokens.
    pub tokens: Vec<Token>,
}

/// The body of `POST /access`.
#[derive(Clone, derive_more::Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Change {
    /// Creates or updates a user. Omitted fields are left unchanged.
    SetUser {
        /// The user name.
        name: String,
        /// The roles, which replace the user's current ones.
        #[serde(default)]
        roles: Option<Vec<String>>,
        /// The new password.
        #[serde(default)]
        #[debug(skip)]
        password: Option<String>,
    },
    /// Limits the rate of a user's key requests on each node. 0 removes the limit.
    SetRate {
        /// The user name.
        name: String,
        /// The maximum number of requests per second.
        per_second: u32,
    },
    /// Removes a user and that user's tokens.
    RemoveUser {
        /// The user name.
        name: String,
    },
    /// Creates a role, or replaces its permissions.
    SetRole {
        /// The role name.
        name: String,
        /// The permissions of the role.
        #[serde(flatten)]
        role: Role,
    },
    /// Removes a role and revokes it from all users.
    RemoveRole {
        /// The role name.
        name: String,
    },
    /// Removes a token by its id.
    RemoveToken {
        /// The [`Token::id`] of the token.
        id: String,
    },
}

/// The body of `POST /login`, which may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Login {
    /// The user to issue the token for. Defaults to the caller.
    pub user: Option<String>,
    /// The token's TTL, such as `12h`. With `0s` it never expires.
    pub ttl: Option<String>,
    /// A text by which listings tell the token from others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
}

/// The response of `POST /login`.
#[derive(Clone, derive_more::Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoggedIn {
    /// The user that the token authenticates.
    pub user: String,
    /// The bearer token, for `Credentials::Token`.
    #[debug(skip)]
    pub token: String,
    /// The [`Token::id`] of the token.
    pub token_id: String,
    /// The expiry time in milliseconds since the Unix epoch, or 0 if the token never expires.
    pub expires_at_ms: u64,
}

/// The response of `GET /whoami`: the caller's identity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WhoAmI {
    /// The user name. `None` if authentication is not required.
    pub user: Option<String>,
    /// The names of the caller's roles.
    pub roles: Vec<String>,
}
