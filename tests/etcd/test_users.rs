//! Test users, created through the HTTP API.

use conure_harness::NodeProcess;
use conuredb::api::access::{Change, Role};
use conuredb::client::{Client as HttpClient, Credentials};
use conuredb::types::{hash_of, token_id};

use crate::etcd::node::http_client;

const PASSWORD: &str = "correct horse";

/// A client for ada, the first user of a node, who has every permission.
pub struct Admin<'a> {
    node: &'a NodeProcess,
    http: HttpClient,
}

impl Admin<'_> {
    pub async fn create(node: &NodeProcess) -> Admin<'_> {
        let first = user("ada", &["admin"]);
        http_client(node).change_access(&first).await.unwrap();
        Admin { node, http: authenticated_client("ada", node) }
    }

    /// Creates a role, or replaces its permissions.
    pub async fn set_role(&self, name: &str, role: Role) {
        let change = Change::SetRole { name: name.to_owned(), role };
        self.http.change_access(&change).await.unwrap();
    }

    /// Creates a user and returns a token for that user.
    pub async fn add_user(&self, name: &str, roles: &[&str]) -> String {
        self.http.change_access(&user(name, roles)).await.unwrap();
        authenticated_client(name, self.node).login(None, None).await.unwrap().token
    }

    /// Limits the requests of a user per second; 0 removes the limit.
    pub async fn set_rate(&self, name: &str, per_second: u32) {
        let change = Change::SetRate { name: name.to_owned(), per_second };
        self.http.change_access(&change).await.unwrap();
    }

    /// Revokes a token.
    pub async fn revoke_token(&self, token: &str) {
        let change = Change::RemoveToken { id: token_id(&hash_of(token)) };
        self.http.change_access(&change).await.expect("the token is revoked");
    }
}

fn user(name: &str, roles: &[&str]) -> Change {
    Change::SetUser {
        name: name.to_owned(),
        roles: Some(roles.iter().map(|role| role.to_string()).collect()),
        password: Some(PASSWORD.to_owned()),
    }
}

fn authenticated_client(name: &str, node: &NodeProcess) -> HttpClient {
    let (user, password) = (name.to_owned(), PASSWORD.to_owned());
    http_client(node).with_credentials(&Credentials::Password { user, password })
}
