//! The section `tls`: a node's certificates inside its settings file, as an alternative to `tls_dir`.
//!
//! [`Config`] does not keep them. They are read from the file when they are needed, so that a renewal takes effect without a restart.

use std::path::Path;

use super::error::{ConfigError, ConfigErrors};
use super::{Config, layers};

/// The keys for the CAs, the certificate chain, its key and the revocation lists. Only the last is optional.
pub(super) const KEYS: [&str; 4] = ["tls.ca", "tls.certificate", "tls.key", "tls.crl"];

impl Config {
    /// Returns whether the node has certificates, in a directory or in its settings file.
    pub fn has_tls(&self) -> bool {
        self.tls_dir.is_some() || self.tls_file().is_some()
    }

    /// Returns the settings file if it holds the node's certificates.
    pub fn tls_file(&self) -> Option<&Path> {
        self.origins.get("tls.certificate")?.strip_prefix("file ").map(Path::new)
    }
}

/// Adds an error if the section is incomplete, is not in the file, or comes with `tls_dir`.
pub(super) fn check(config: &Config, errors: &mut Vec<ConfigError>) {
    let given = Vec::from_iter(
        KEYS.into_iter().filter_map(|key| Some((key, config.origins.get(key)?.clone()))),
    );
    let (problem, mend) = if given.is_empty() {
        return;
    } else if given.iter().any(|(_, origin)| !origin.starts_with("file ")) {
        ("certificates can be given only in the settings file", "move them there, or use tls_dir")
    } else if !KEYS[..3].iter().all(|key| config.origins.contains_key(key)) {
        ("the section tls is incomplete", "give ca, certificate and key, as `conure-db init` does")
    } else if config.tls_dir.is_some() {
        ("tls_dir gives certificates too", "remove one of them")
    } else {
        return;
    };
    errors.push(ConfigError::Conflict { keys: given, problem: problem.to_owned(), mend });
}

/// Returns the CAs, the certificate, its key and the revocation lists in the text of a settings file. A missing one is empty.
pub fn read_tls_section(path: &str, text: &str) -> Result<[String; 4], ConfigErrors> {
    let mut errors = Vec::new();
    let layer = layers::file(path, text, &mut errors);
    // A mistake in another setting must not keep a certificate from being renewed.
    errors.retain(|error| matches!(error, ConfigError::NotYaml { .. }));
    if !errors.is_empty() {
        return Err(ConfigErrors(errors));
    }
    Ok(KEYS.map(|key| layer.text(key).unwrap_or_default().to_owned()))
}
