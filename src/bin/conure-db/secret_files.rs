//! Follows the files with a node's secrets, which Kubernetes and other tools replace while it runs.
//!
//! A new admin token takes effect. The cluster secrets and the encryption keys need a restart, which the node's health then asks for.
//! Certificates and the users file of a KVS node have their own readers.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use conure_base::config::Config;
use conure_node::actors::messages::Gateway;
use conuredb::frontend::options::AdminToken;
use conuredb::types::TokenHash;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::options::admin_token_hash;

const INTERVAL: Duration = Duration::from_secs(2);

/// The files, and what the node has read from them.
pub struct SecretFiles {
    config: Config,
    /// The setting, the path and the digest of each file that is read only at the start.
    fixed: Vec<(&'static str, PathBuf, blake3::Hash)>,
}

impl SecretFiles {
    /// Call this soon after the files were loaded.
    pub fn read(config: &Config) -> Arc<SecretFiles> {
        let files = config.files_read_at_start().into_iter();
        let fixed = files.filter_map(|(key, path)| digest(&path).map(|it| (key, path, it)));
        Arc::new(SecretFiles { config: config.clone(), fixed: fixed.collect() })
    }

    /// Runs until the node stops.
    pub async fn follow(self: Arc<Self>, admin_token: AdminToken, gateway: Gateway) {
        let (mut last_error, mut last_changed) = (None, Vec::new());
        while !self.fixed.is_empty() || self.config.admin_token_file.is_some() {
            sleep(INTERVAL).await;
            // A file system may hang.
            let files = self.clone();
            let read = spawn_blocking(move || (files.admin_token(), files.changed())).await;
            let (Ok((token, changed)), true) = (read, gateway.status.connected()) else { return };
            match &token {
                Ok(Some(hash)) if admin_token.replace(*hash) => {
                    log::info!("reloaded admin_token_file; the previous token is no longer valid");
                }
                Err(error) if last_error.as_ref() != Some(error) => {
                    log::error!("keeping the previous admin token: {error}");
                }
                _ => {}
            }
            for setting in changed.iter().filter(|it| !last_changed.contains(*it)) {
                log::warn!("{setting} has changed, which takes effect only after a restart");
            }
            gateway.diagnostics.set_changed_files(&changed);
            (last_error, last_changed) = (token.err(), changed);
        }
    }

    fn admin_token(&self) -> Result<Option<TokenHash>, String> {
        // A pipe cannot be read twice.
        if self.config.admin_token_file.as_ref().is_some_and(|it| it.exists() && !it.is_file()) {
            return Ok(None);
        }
        let token = self.config.read_admin_token().map_err(|error| error.to_string())?;
        Ok(token.as_ref().map(admin_token_hash))
    }

    /// Returns the settings whose files have other contents now. The check of a restart reports those that cannot be read.
    fn changed(&self) -> Vec<&'static str> {
        let changed = self.fixed.iter().filter(|it| digest(&it.1).is_some_and(|now| now != it.2));
        changed.map(|(setting, ..)| *setting).collect()
    }
}

fn digest(path: &Path) -> Option<blake3::Hash> {
    path.is_file()
        .then(|| fs::read(path).ok())
        .flatten()
        .map(|bytes| blake3::hash(bytes.trim_ascii()))
}
