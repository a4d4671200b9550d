//! Access rules that come from a file instead of the log, for a KVS node.
//!
//! Nothing about a login is stored or replicated. Each node derives the same signing key for a user from the cluster
//! secret and that user's password hash and token hashes. A [signed token](super::tokens) is therefore valid on every node
//! with the same file, and any change of the user's credentials revokes it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rcgen::KeyPair;
use tokio::sync::watch;

use super::tokens::{key_from_seed, table_key};
use crate::frontend::Frontend;
use crate::frontend::options::{Options, Users};
use crate::types::{Access, Token, TokenHash, TokenKind, User};
use conure_node::actors::messages::replica::{LocalReplica, Replicas, UsersFileStatus};

const KEY_CONTEXT: &str = "ConureDB login key of a users file 1";

/// The handle through which the reader of a users file changes the rules of a front end.
pub struct FileUsers {
    rules: watch::Sender<Arc<Access>>,
    /// The current cluster secret, and the previous one during a rotation.
    secrets: Vec<Bytes>,
    local: Arc<LocalReplica>,
}

impl FileUsers {
    /// Puts the first rules of a file in force, for a server of `replicas` that has these options.
    pub fn new(rules: Access, replicas: &Replicas, options: &Options) -> FileUsers {
        let (secrets, local) = (secrets_of(options), replicas.local.clone());
        let users = FileUsers { rules: watch::Sender::default(), secrets, local };
        users.apply(rules);
        users
    }

    /// Returns the value of [`Options::users`] with which a front end follows the file.
    pub fn users(&self) -> Users {
        Users::OfFile(self.rules.subscribe())
    }

    /// Puts new rules in force.
    pub fn apply(&self, mut rules: Access) {
        let hashes = token_hashes(&rules);
        let canonical = serde_json::json!([rules.users, rules.roles, hashes]).to_string();
        let digest = Some(blake3::hash(canonical.as_bytes()).to_string());
        for (name, user) in &rules.users {
            for key in
                self.secrets.iter().filter_map(|it| derive_key(it, name, user, hashes.get(name)))
            {
                let entry = Token { user: name.clone(), expires_at_ms: 0, number: 0 };
                rules.tokens.insert(table_key(&key), entry);
            }
        }
        rules.epoch = self.rules.borrow().epoch + 1;
        self.rules.send_replace(Arc::new(rules));
        self.local
            .users_file
            .store(UsersFileStatus { digest, ..UsersFileStatus::default() }.into());
    }

    /// Keeps the rules, and reports in the node's health that the file is invalid.
    pub fn report_error(&self, error: String) {
        let status = UsersFileStatus::clone(&self.local.users_file.load());
        self.local.users_file.store(UsersFileStatus { error: Some(error), ..status }.into());
    }

    /// Reports the probable mistakes of the rules in force in the node's health.
    pub fn report_warnings(&self, warnings: Vec<String>) {
        let status = UsersFileStatus::clone(&self.local.users_file.load());
        self.local.users_file.store(UsersFileStatus { warnings, ..status }.into());
    }
}

/// Returns the keys that sign the logins of a user: one for each secret, since other nodes may have only one of them.
pub(super) fn signing_keys(name: &str, rules: &Access, state: &Frontend) -> Vec<KeyPair> {
    let hashes = token_hashes(rules);
    let derive =
        |secret: &Bytes| derive_key(secret, name, rules.users.get(name)?, hashes.get(name));
    secrets_of(&state.options).iter().filter_map(derive).collect()
}

fn secrets_of(options: &Options) -> Vec<Bytes> {
    let secrets = &options.node_secrets;
    if secrets.is_empty() { vec![Bytes::new()] } else { secrets.clone() }
}

/// Returns the hashes of the file's tokens, by user.
fn token_hashes(rules: &Access) -> BTreeMap<String, Vec<TokenHash>> {
    let mut hashes = BTreeMap::<_, Vec<_>>::new();
    for (hash, token) in &rules.tokens {
        if TokenKind::from_key(hash) == TokenKind::Stored {
            hashes.entry(token.user.clone()).or_default().push(*hash);
        }
    }
    hashes
}

/// Returns `None` if nothing secret would enter the key. Token hashes alone do not count, because the holder of a token
/// can compute them.
fn derive_key(
    secret: &[u8],
    name: &str,
    user: &User,
    token_hashes: Option<&Vec<TokenHash>>,
) -> Option<KeyPair> {
    if secret.is_empty() && user.password.is_none() {
        return None;
    }
    let material = serde_json::json!([secret, name, user.password, token_hashes]).to_string();
    key_from_seed(&blake3::derive_key(KEY_CONTEXT, material.as_bytes())).ok()
}
