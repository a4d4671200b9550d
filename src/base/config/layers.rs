//! Configuration layers, one for each source. The `config` crate merges them.
//!
//! Every value keeps its origin, a description of its source, through the merge: `file conure.yml`, `environment
//! variable CONURE_NODE_ID`, `flag --node-id`. Unknown keys are detected in each layer before the merge, so that a
//! misspelt key is an error even if it overrides nothing.

use config::{Map, Source, Value, ValueKind};

use super::error::{ConfigError, ConfigErrors};
use super::settings::{self, find};
use super::{Config, HostPort, check, elections, paths, value, variables, yaml};
use crate::text;

/// The default HTTPS port.
const HTTPS_PORT: u16 = 8_443;

/// The values from one source, by dotted key. Contains only known keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layer {
    values: Map<String, Value>,
}

impl Source for Layer {
    fn clone_into_box(&self) -> Box<dyn Source + Send + Sync> {
        Box::new(self.clone())
    }

    fn collect(&self) -> Result<Map<String, Value>, config::ConfigError> {
        Ok(self.values.clone())
    }
}

impl Layer {
    pub(super) fn text(&self, key: &str) -> Option<&str> {
        value::literal(&self.values.get(key)?.kind).ok()
    }

    fn add(&mut self, key: String, origin: &str, kind: ValueKind, errors: &mut Vec<ConfigError>) {
        let Some(setting) = find(&key) else {
            // Without the right separator, the value is part of the key, and it may be a secret.
            let key = match key.split_once([' ', '\t', ':', '=']) {
                Some((known, _)) if find(known).is_some() => format!("{known} …"),
                _ => key,
            };
            let nearest = nearest(&key);
            return errors.push(ConfigError::UnknownKey {
                key,
                origin: origin.to_owned(),
                nearest,
            });
        };
        let origin = origin.to_owned();
        // No setting is a table, and a table would lose its origin in the merge.
        if matches!(kind, ValueKind::Table(_)) {
            let (key, good, problem) = (setting.key, setting.expected, "is a section".to_owned());
            return errors.push(ConfigError::BadValue { key, origin, problem, good });
        }
        if self.values.insert(key, Value::new(Some(&origin), kind)).is_some() {
            errors.push(ConfigError::Duplicate { key: setting.key, origin });
        }
    }
}

/// Builds the layer for a YAML file. Accepts nested sections and dotted keys such as `limits.max_value_bytes: 1`.
pub(crate) fn file(path: &str, text: &str, errors: &mut Vec<ConfigError>) -> Layer {
    let mut layer = Layer::default();
    let origin = format!("file {path}");
    match yaml::parse_yaml(text) {
        Ok(table) => add_table(&mut layer, "", table, &origin, errors),
        Err(source) => errors.push(ConfigError::NotYaml { path: path.to_owned(), source }),
    }
    layer
}

fn add_table(
    layer: &mut Layer,
    section: &str,
    table: Map<String, Value>,
    origin: &str,
    errors: &mut Vec<ConfigError>,
) {
    let mut entries: Vec<_> = table.into_iter().collect();
    entries.sort_by(|(a, _), (b, _)| a.cmp(b));
    for (name, value) in entries {
        let key = format!("{section}{name}");
        let is_section = || settings::all().any(|s| s.key.starts_with(&format!("{key}.")));
        match value.kind {
            ValueKind::Table(inner) if find(&key).is_none() => {
                add_table(layer, &format!("{key}."), inner, origin, errors);
            }
            // A section whose lines are all commented out.
            ValueKind::Nil if is_section() => {}
            kind => layer.add(key, origin, kind, errors),
        }
    }
}

/// Builds the layer for the environment. An empty variable counts as unset, because compose files produce one from
/// `${SEEDS:-}` and env files from `SEEDS=""`.
pub(crate) fn environment(
    variables: impl IntoIterator<Item = (String, String)>,
    errors: &mut Vec<ConfigError>,
) -> Layer {
    let mut layer = Layer::default();
    for (name, key, text) in variables::settings(variables) {
        // A value that consists only of quotes normally counts as empty. It is kept if it is a cluster secret, or
        // names a directory with a node's data, because an existing deployment may rely on it.
        let is_literal = key.ends_with("cluster_secret") || paths::holds_node(&text);
        if text.is_empty() || text::unquoted(&text).is_empty() && !is_literal {
            continue;
        }
        let origin = format!("environment variable {name}");
        layer.add(key, &origin, ValueKind::String(text), errors);
    }
    layer
}

/// Builds the layer for the flags, from the key, flag and text of each.
pub(crate) fn flags(given: Vec<(String, String, String)>, errors: &mut Vec<ConfigError>) -> Layer {
    let mut layer = Layer::default();
    for (key, flag, text) in given {
        layer.add(key, &format!("flag {flag}"), ValueKind::String(text), errors);
    }
    layer
}

/// Builds the layer for the defaults of a mode of the binary, such as `kvs` or `metastore`.
pub(crate) fn mode(defaults: &[(String, String)], errors: &mut Vec<ConfigError>) -> Layer {
    let mut layer = Layer::default();
    for (key, text) in defaults {
        layer.add(key.clone(), "mode", ValueKind::String(text.clone()), errors);
    }
    layer
}

/// Merges `layers` over the defaults, later layers taking precedence, and validates the result.
pub(crate) fn merge(
    layers: Vec<Layer>,
    mut errors: Vec<ConfigError>,
) -> Result<Config, ConfigErrors> {
    let mut builder = config::Config::builder();
    for layer in layers {
        builder = builder.add_source(layer);
    }
    let merged = builder.build().map(|merged| merged.cache);
    let merged =
        merged.unwrap_or_else(|why| unreachable!("merging in-memory layers cannot fail: {why}"));
    let mut config = Config::default();
    for setting in settings::all() {
        let Some(value) = lookup(&merged, setting.key) else { continue };
        let origin = value.origin().unwrap_or("default").to_owned();
        let warning_count = config.warnings.len();
        let result = (setting.set)(&mut config, &value.kind);
        for warning in &mut config.warnings[warning_count..] {
            *warning = format!("{origin}: {} {warning}", setting.key);
        }
        match result {
            Ok(()) => {
                config.origins.insert(setting.key, origin);
            }
            Err(problem) => errors.push(ConfigError::BadValue {
                key: setting.key,
                origin,
                problem,
                good: setting.expected,
            }),
        }
    }
    if config.has_tls() {
        // HTTPS takes the interfaces that HTTP would have had, so it opens no others. Plain HTTP then defaults to loopback.
        config
            .https_addr
            .get_or_insert(HostPort { host: config.http_addr.host.clone(), port: HTTPS_PORT });
        if !config.origins.contains_key("http_addr") {
            config.http_addr.host = "127.0.0.1".to_owned();
        }
    }
    elections::derive(&mut config);
    check::warn(&mut config);
    check::check(&config, &mut errors);
    match errors.is_empty() {
        true => Ok(config),
        false => Err(ConfigErrors(errors)),
    }
}

fn lookup<'a>(root: &'a Value, key: &str) -> Option<&'a Value> {
    key.split('.').try_fold(root, |value, name| match &value.kind {
        ValueKind::Table(table) => table.get(name),
        _ => None,
    })
}

/// Names that other software uses for some settings, for suggestions.
const SYNONYMS: [(&str, &str); 8] = [
    ("port", "http_addr"),
    ("host", "http_addr"),
    ("httpport", "http_addr"),
    ("httphost", "http_addr"),
    ("raftport", "raft_addr"),
    ("rafthost", "raft_addr"),
    ("name", "node_id"),
    ("data", "data_dir"),
];

/// Returns the known key that is most similar to `key`, if any: one that differs only in separators
/// (`LIMITS_MAX_VALUE_BYTES` with one underscore instead of two), has `key` as its last part, or is at most two edits
/// away.
fn nearest(key: &str) -> Option<&'static str> {
    let letters = |key: &str| key.replace(['.', '_', '-'], "").to_ascii_lowercase();
    let wanted = letters(key);
    let last = |key: &'static str| key.rsplit('.').next().unwrap_or(key);
    if let Some((_, key)) = SYNONYMS.iter().find(|(word, _)| *word == wanted) {
        return Some(key);
    }
    let mut keys = settings::all().map(|setting| setting.key);
    keys.clone().find(|known| letters(known) == wanted || letters(last(known)) == wanted).or_else(
        || keys.find(|known| known.len() > 4 && strsim::levenshtein(&letters(known), &wanted) <= 2),
    )
}
