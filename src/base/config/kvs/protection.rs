//! The settings of the default mode that protect a KVS node or its data. Unlike the others, they may be in its configuration
//! file, and a generated file keeps those that variables have set.

use std::collections::BTreeMap;

use config::ValueKind;
use serde_json::json;

use crate::config::{settings, yaml};

/// Pairs of settings that exclude each other. A variable for one overrides the other in the file.
const ALTERNATIVES: [[&str; 2]; 2] =
    [["cluster_secret", "cluster_secret_file"], ["encryption_key_file", "encryption_key_command"]];

pub(super) fn is_protective(key: &str) -> bool {
    const KEYS: [&str; 12] = [
        "admin_token_file",
        "audit",
        "backup_to",
        "client_cert_auth",
        "console",
        "former_cluster_secret_file",
        "http_advertise_addr",
        "https_addr",
        "open",
        "plain_http",
        "quota_bytes",
        "tls_dir",
    ];
    let is_in_section = ["backup.", "limits."].iter().any(|section| key.starts_with(section));
    KEYS.contains(&key)
        || ALTERNATIVES.as_flattened().contains(&key)
        || is_in_section && settings::find(key).is_some()
}

/// Returns the text of a value, or the problem with it. A key without a value must not turn a protection off.
pub(super) fn text_of(raw: &ValueKind) -> Result<String, &'static str> {
    match raw {
        ValueKind::Nil => Err("has no value"),
        ValueKind::Array(_) | ValueKind::Table(_) => Err("must be a single value"),
        scalar => Ok(scalar.to_string()),
    }
}

/// Returns the protective settings of a valid configuration file, as a file of the default mode. `variables` are the keys
/// that variables set.
pub(super) fn extract(text: &str, variables: &BTreeMap<String, String>) -> String {
    let is_overridden = |key: &str| {
        ALTERNATIVES
            .iter()
            .any(|pair| pair.contains(&key) && pair.iter().any(|it| variables.contains_key(*it)))
    };
    let entries = yaml::parse_yaml(text).into_iter().flatten().filter_map(|(key, value)| {
        let key =
            Some(super::normalize(&key)).filter(|key| is_protective(key) && !is_overridden(key))?;
        let text = text_of(&value.kind).ok()?;
        Some(if matches!(value.kind, ValueKind::String(_)) {
            line(&key, &text)
        } else {
            format!("{key}: {text}\n")
        })
    });
    format!("---\n{}", String::from_iter(entries))
}

pub(super) fn line(key: &str, text: &str) -> String {
    format!("{key}: {}\n", json!(text))
}
