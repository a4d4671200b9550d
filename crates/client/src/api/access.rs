//! Who may do what: users, roles, tokens.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// What a role allows. Nothing is allowed that no role of a user allows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Role {
    /// Keys that begin with one of these may be read.
    pub read: Vec<String>,
    /// Keys that begin with one of these may be written.
    pub write: Vec<String>,
    /// Status and metrics.
    pub monitor: bool,
    /// Members, the lead, compactions, what is logged.
    pub operate: bool,
    /// The whole store as a file.
    pub backup: bool,
    /// Everything, users and roles too.
    pub admin: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct User {
    pub name: String,
    pub roles: Vec<String>,
    pub has_password: bool,
    /// Requests a second at each node; left out where there is no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<u32>,
}

/// A token as it is listed: by a part of its checksum, which nobody can sign in with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Token {
    pub id: String,
    pub user: String,
    /// 0 for one that lasts until it is removed.
    pub expires_at_ms: u64,
}

/// A right to keys that no prefix names. Clients of etcd's API give them, and `set_role` takes them away.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RangeRight {
    pub role: String,
    /// The first key, as text or in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_base64: Option<String>,
    /// What comes behind the last key; left out where there is no end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end_base64: Option<String>,
    pub read: bool,
    pub write: bool,
}

/// All of it, as `GET /access` tells.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Access {
    pub users: Vec<User>,
    pub roles: BTreeMap<String, Role>,
    pub ranges: Vec<RangeRight>,
    pub tokens: Vec<Token>,
}

/// The body of `POST /access`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Change {
    /// Adds a user, or changes one; what is left out stays as it is.
    SetUser {
        name: String,
        #[serde(default)]
        roles: Option<Vec<String>>,
        #[serde(default)]
        password: Option<String>,
    },
    /// Limits a user's requests about keys at each node; 0 takes the limit away.
    SetRate { name: String, per_second: u32 },
    /// Removes a user, and the tokens.
    RemoveUser { name: String },
    SetRole {
        name: String,
        #[serde(flatten)]
        role: Role,
    },
    /// Removes a role, from all users too.
    RemoveRole { name: String },
    /// Removes a token by its id.
    RemoveToken { id: String },
}

/// The body of `POST /login`, which may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Login {
    /// For whom the token is, if that is another user.
    pub user: Option<String>,
    /// How long it lasts, such as `12h`; `0s` until it is removed.
    pub ttl: Option<String>,
}

/// The answer to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoggedIn {
    pub user: String,
    pub token: String,
    pub expires_at_ms: u64,
}

/// Who asks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WhoAmI {
    /// None where nobody has to sign in.
    pub user: Option<String>,
    pub roles: Vec<String>,
}
