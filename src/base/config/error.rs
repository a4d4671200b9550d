//! Configuration errors.
//!
//! Each error names the key, the source of its value, and the remedy. [`ConfigErrors`] collects all of them, so that
//! the operator can fix a file in one pass instead of restarting once per error. No error contains a secret.

use std::fmt;
use std::io;

use crate::text::NotText;

/// A single configuration error. `origin` is the source of the value, such as `file conure.yml` or `flag --node-id`.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(
        "cannot read {path}, set by {origin}: {source}; check the path and the file's permissions"
    )]
    Unreadable { path: String, origin: String, source: io::Error },

    #[error("cannot read {path}, set by {origin}: {source}{hint}")]
    NotText { path: String, origin: String, source: NotText, hint: &'static str },

    #[error("file {path} is not YAML with `key: value` lines: {source}")]
    NotYaml { path: String, source: Box<dyn std::error::Error + Send + Sync> },

    #[error("{origin}: unknown setting {key:?}; {}", suggestion(*.nearest))]
    UnknownKey { key: String, origin: String, nearest: Option<&'static str> },

    #[error("{origin}: {key} is given twice; remove one of them")]
    Duplicate { key: &'static str, origin: String },

    #[error("{origin}: {key} {problem}; expected {good}")]
    BadValue {
        key: &'static str,
        origin: String,
        problem: String,
        /// A description of valid values, with an example.
        good: &'static str,
    },

    /// Settings that are valid on their own but incompatible with each other.
    #[error("{}: {problem}; {mend}", join_keys(.keys))]
    Conflict {
        /// Each key with the source of its value.
        keys: Vec<(&'static str, String)>,
        problem: String,
        /// The remedy.
        mend: &'static str,
    },
}

/// All errors of a configuration; never empty.
#[derive(Debug)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (nth, error) in self.0.iter().enumerate() {
            write!(f, "{}{error}", if nth > 0 { "\n" } else { "" })?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigErrors {}

impl From<ConfigError> for ConfigErrors {
    fn from(error: ConfigError) -> ConfigErrors {
        ConfigErrors(vec![error])
    }
}

fn suggestion(nearest: Option<&str>) -> String {
    match nearest {
        Some(key) => format!("did you mean {key:?}?"),
        None => "`conure-db --check-config` lists all settings".to_owned(),
    }
}

fn join_keys(keys: &[(&str, String)]) -> String {
    let named: Vec<String> = keys.iter().map(|(key, origin)| format!("{key} ({origin})")).collect();
    named.join(", ")
}
