//! Selection of the environment variables that are node settings.
//!
//! Not every variable that starts with `CONURE_` is a setting. Kubernetes, and Docker for linked containers, inject
//! variables for every service named `conure-…` into every container. Such service variables must be ignored, whereas a
//! misspelt setting must stop the node. The name alone is ambiguous: `CONURE_HTTP_PORT` may be either. Service
//! variables are therefore recognized by their values and by the variables that accompany them:
//!
//! ```text
//! Kubernetes  CONURE_DB_SERVICE_HOST=10.0.0.7   CONURE_DB_SERVICE_PORT=8081   CONURE_DB_SERVICE_PORT_HTTP=8081
//! Docker      CONURE_DB_NAME=/me/conure-db   CONURE_DB_ENV_…=…
//! both        CONURE_DB_PORT=tcp://10.0.0.7:8081   CONURE_DB_PORT_8081_TCP_ADDR=10.0.0.7 …
//! ```

use std::collections::BTreeSet;

/// The prefix of the environment variables that are settings. Two underscores represent the dot in a key.
const PREFIX: &str = "CONURE_";

/// Variables with the prefix that are not node settings: the path of the settings file, and the options of `conuresh`.
const OTHER_VARIABLES: &[&str] = &[
    "CONURE_CONFIG",
    "CONURE_SERVER",
    "CONURE_CA",
    "CONURE_CERT",
    "CONURE_KEY",
    "CONURE_PROFILE",
    "CONURE_TOKEN",
    "CONURE_TOKEN_FILE",
    "CONURE_USER",
    "CONURE_PASSWORD",
];

/// Returns the name, key and text of each variable that is a setting, including misspelt ones.
pub(crate) fn settings(
    variables: impl IntoIterator<Item = (String, String)>,
) -> impl Iterator<Item = (String, String, String)> {
    let prefixed = variables.into_iter().filter(|(name, _)| name.starts_with(PREFIX));
    let prefixed: Vec<(String, String)> = prefixed.collect();
    let services: BTreeSet<String> =
        prefixed.iter().filter_map(|(name, text)| service(name, text)).map(str::to_owned).collect();
    prefixed.into_iter().filter_map(move |(name, text)| {
        if OTHER_VARIABLES.contains(&name.as_str()) || is_service_variable(&services, &name, &text)
        {
            return None;
        }
        let key = name[PREFIX.len()..].to_ascii_lowercase().replace("__", ".");
        Some((name, key, text))
    })
}

/// Returns the service whose existence this variable indicates, if any.
fn service<'a>(name: &'a str, text: &str) -> Option<&'a str> {
    let from_port = || name.strip_suffix("_PORT").filter(|_| text.contains("://"));
    let from_container = || name.strip_suffix("_NAME").filter(|_| text.starts_with('/'));
    name.strip_suffix("_SERVICE_HOST").or_else(from_port).or_else(from_container)
}

/// Returns whether a variable describes one of `services`.
fn is_service_variable(services: &BTreeSet<String>, name: &str, text: &str) -> bool {
    let belongs_to = |service: &String| {
        name.strip_prefix(service.as_str()).is_some_and(|suffix| match suffix {
            "_SERVICE_HOST" => true,
            "_PORT" => text.contains("://"),
            "_NAME" => text.starts_with('/'),
            _ => {
                ["_SERVICE_PORT", "_PORT_", "_ENV_"].iter().any(|prefix| suffix.starts_with(prefix))
            }
        })
    };
    services.iter().any(belongs_to)
}
