//! The decision, for each setting of the default mode, what its environment variable does on a KVS node.

use std::collections::BTreeMap;

use config::ValueKind;

use super::{KEYS, KvsConfig, node_id, protection, seeds};
use crate::config::error::{ConfigError, ConfigErrors};
use crate::config::{Cli, Config, files, paths, settings, variables};
use crate::text;

const NO_RAFT: &str = "a KVS node has no Raft peers; it finds its store through seed_nodes";
const NO_TXNS: &str = "a KVS node has no transactions";
const EVICTION: &str = "bootstrap_max_age_hours and /members/ govern the members of a KVS store";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// As docs/CONFIGURATION.md describes.
    Applies,
    /// It overrides a key of the KVS file.
    OverridesFile,
    /// It is dropped with a warning, for this reason.
    Ignored(&'static str),
    /// It does not do what it promises, and causes this warning. It is passed on, because existing nodes may depend on a
    /// side effect: the default of an advertised host, a limit, or a directory with data.
    Unsuited(&'static str),
    /// It would restrict access, so it stops the node. The text names what to use instead.
    Refused { key: &'static str, instead: &'static str },
}

/// Returns `None` for a key that nobody has decided on, which fails the test below.
fn effect_of(key: &str) -> Option<Effect> {
    use Effect::{Applies, Ignored, OverridesFile, Refused, Unsuited};
    Some(match key {
        "node_id" | "data_dir" | "seeds" | "users_file" => OverridesFile,
        // Manifests for the default mode set it. Obeying it would move the port of existing nodes, and expose them.
        "http_addr" => Ignored("set bind_address and port in the configuration file"),
        "bootstrap" | "cluster" | "join" | "tls_mixed" | "follower_mode" => Ignored(NO_RAFT),
        "raft.heartbeat_interval" | "raft.lease_clock_drift" => Ignored(NO_RAFT),
        "raft.election_timeout_min" | "raft.election_timeout_max" => Ignored(NO_RAFT),
        "raft.snapshot_bytes_per_second" => Ignored("set throttle_delay_ms and fetch_delay_ms"),
        "exit_when_removed" => Ignored("a KVS node that has left continues standalone"),
        "membership.remove_dead_after" | "membership.odd_voters" => Ignored(EVICTION),
        "membership.replace_damaged" | "membership.rejoin" => Ignored(EVICTION),
        "membership.listen_time" => Applies,
        "root_password_file" => Refused {
            key: "root_password_file",
            instead: "users_file in its place, which `kvs add-user` creates",
        },
        "root_password_hash" => Refused {
            key: "root_password_hash",
            instead: "users_file in its place, which `kvs add-user` creates",
        },
        "tls.ca" | "tls.certificate" | "tls.key" | "tls.crl" => {
            Refused { key: "tls", instead: "tls_dir in its place" }
        }
        "open" | "plain_http" | "trust_gateway" | "local_status" | "drop_protections" => Applies,
        "cluster_secret_mixed" | "encryption_key" => Applies,
        "limits.max_txn_ops" => Ignored(NO_TXNS),
        "limits.max_txn_bytes" => Unsuited(NO_TXNS),
        "raft_addr" | "raft_advertise_addr" => Unsuited(NO_RAFT),
        "eventual" => Unsuited("the second store under /eventual is not replicated"),
        "https_addr" | "http_advertise_addr" | "bare_http_addr" => Applies,
        "etcd_addr" | "etcd_advertise_url" | "http_origins" | "http_hosts" | "console" => Applies,
        "tls_dir" | "client_cert_auth" | "admin_token_file" => Applies,
        "cluster_secret" | "cluster_secret_file" => Applies,
        "former_cluster_secret" | "former_cluster_secret_file" => Applies,
        "encryption_key_file" | "encryption_key_command" | "workers" | "quota_bytes" => Applies,
        "memory_bytes" | "memory_request_bytes" => Applies,
        "log_level" | "log_format" | "log_slow_request" | "audit" => Applies,
        "barrier_timeout" | "timeouts.write" | "timeouts.request" | "timeouts.shutdown" => Applies,
        "timeouts.drain" => Applies,
        "limits.max_value_bytes" | "limits.max_header_bytes" | "limits.max_connections" => Applies,
        "limits.max_inflight_writes" | "limits.max_inflight_reads" => Applies,
        "limits.max_scan_results" | "limits.max_pinned_scans" | "limits.max_watchers" => Applies,
        "raft.checkpoint_log_bytes" | "raft.keep_log_entries" => Applies,
        "storage.cache_bytes" | "storage.log_segment_bytes" | "storage.log_dir" => Applies,
        "storage.scrub_bytes_per_second" | "storage.history_max_age" => Applies,
        "storage.history_max_changes" | "storage.history_max_bytes" | "storage.compression" => {
            Applies
        }
        "backup_to" | "backup.interval" | "backup.retention" | "backup.max_log_bytes" => Applies,
        "backup.snapshot_interval" | "backup.restore_if_empty" => Applies,
        "backup.verify_interval" | "backup.verify_bytes_per_second" => Applies,
        _ => return None,
    })
}

/// Returns the reason why a setting is of no use on a KVS node.
pub(super) fn objection_to(key: &str) -> Option<&'static str> {
    match effect_of(key)? {
        Effect::Ignored(reason) | Effect::Unsuited(reason) => Some(reason),
        Effect::Refused { key: "tls", .. } => {
            Some("a KVS node takes its certificates from tls_dir")
        }
        Effect::Refused { .. } => Some("a KVS node takes its users from users_file"),
        Effect::Applies | Effect::OverridesFile => None,
    }
}

/// The environment variables of a KVS node.
#[derive(Default)]
#[non_exhaustive]
pub struct Environment {
    pub node_id: Option<String>,
    pub data_dir: Option<String>,
    pub seed_nodes: Option<Vec<String>>,
    pub users_file: Option<String>,
    /// The other variables that are passed on, with their values.
    applied: Vec<(String, String)>,
    /// The values of those that protect the node, by key.
    protective: BTreeMap<String, String>,
    warnings: Vec<String>,
}

impl Environment {
    /// Reads the variables of this process.
    pub fn of_process() -> Result<Environment, ConfigErrors> {
        let (mut environment, mut errors) = (Environment::default(), Vec::new());
        let is_set = |text: &str| !text::unquoted(text).is_empty();
        if files::variables().any(|(name, text)| name == "CONURE_CONFIG" && is_set(&text)) {
            environment.warnings.push(
                "CONURE_CONFIG is ignored: give the file of a KVS node as its argument".into(),
            );
        }
        for (name, key, text) in variables::settings(files::variables()) {
            if effect_of(&key).is_none()
                && is_set(&text)
                && let Some((key, good)) = KEYS.into_iter().find(|(it, _)| *it == key)
            {
                let (origin, problem) = (
                    format!("environment variable {name}"),
                    "can be set only in the configuration file".into(),
                );
                errors.push(ConfigError::BadValue { key, origin, problem, good });
            }
            // Any other unknown key is passed on, and reported there.
            let effect = effect_of(&key).unwrap_or(Effect::Applies);
            match effect {
                _ if !is_set(&text) && key == "users_file" => environment.warnings.push(format!("{name} is empty: unless the configuration file sets users_file, this node has no users")),
                _ if !is_set(&text) => {}
                Effect::Applies => {}
                Effect::OverridesFile => errors.extend(environment.set(&name, &key, &text).err()),
                Effect::Refused { key, instead } => errors.push(ConfigError::BadValue {
                    key,
                    origin: format!("environment variable {name}"),
                    problem: "does not apply in KVS mode".into(),
                    good: instead,
                }),
                Effect::Ignored(reason) => {
                    environment.warnings.push(format!("{name} is ignored: {reason}"))
                }
                Effect::Unsuited(reason) => {
                    environment.warnings.push(format!("{name} is not meant for KVS mode: {reason}"))
                }
            }
            if protection::is_protective(&key) && is_set(&text) {
                environment.protective.insert(key, text.clone());
            }
            if matches!(effect, Effect::Applies | Effect::Unsuited(_)) {
                environment.applied.push((name, text));
            }
        }
        if errors.is_empty() { Ok(environment) } else { Err(ConfigErrors(errors)) }
    }

    fn set(&mut self, variable: &str, key: &str, text: &str) -> Result<(), ConfigError> {
        let raw = ValueKind::String(text.to_owned());
        let result = match key {
            "node_id" => node_id(&raw, "").map(|name| self.node_id = Some(name)),
            "seeds" => seeds(&raw).map(|seeds| self.seed_nodes = Some(seeds)),
            "data_dir" => paths::data_dir(&raw, &mut self.warnings)
                .map(|path| self.data_dir = Some(path.display().to_string())),
            _ => paths::file(text).map(|path| self.users_file = Some(path.display().to_string())),
        };
        let (key, good) = settings::find(key).map_or(super::USERS_FILE, |it| (it.key, it.expected));
        let origin = format!("environment variable {variable}");
        result.map_err(|problem| ConfigError::BadValue { key, origin, problem, good })
    }

    /// Returns the settings of the node that `file` describes.
    pub fn load(&self, file: &KvsConfig) -> Result<Config, ConfigErrors> {
        self.load_with_text(file, super::FILE, "")
    }

    /// Like [`Environment::load`], with the protective settings in the text of that file.
    pub fn load_with_text(
        &self,
        file: &KvsConfig,
        path: &str,
        text: &str,
    ) -> Result<Config, ConfigErrors> {
        let mode_defaults = [
            ("log_format", "json"),
            ("log_level", &file.log_level),
            // This port is never opened, but it must differ from the HTTP port.
            ("raft_addr", if file.port == 7001 { "127.0.0.1:7002" } else { "127.0.0.1:7001" }),
            ("etcd_addr", "none"),
            // `bind_address` says where the node listens, but not that it should do without TLS there.
            ("plain_http", "false"),
        ];
        let cli = Cli {
            node_id: Some(file.node_id.clone()),
            http_addr: Some(file.address()),
            data_dir: Some(file.node_dir().to_string_lossy().into_owned()),
            defaults: mode_defaults.map(|(key, text)| (key.into(), text.into())).into(),
            ..Cli::default()
        };
        let protective = protection::extract(text, &self.protective);
        let loaded = Config::load_layers(Some((path, &protective)), self.applied.clone(), &cli);
        let mut config = loaded.map_err(|errors| name_file_keys(errors, path))?;
        config.warnings.extend(self.warnings.iter().cloned());
        if config.serves_only_bare() {
            config.warnings.push(
                "CONURE_BARE_HTTP_ADDR takes over the node's port, so peers cannot reach it there"
                    .into(),
            );
        }
        Ok(config)
    }

    /// Returns the lines with which a generated file keeps the variables that protect the node.
    pub fn protective_yaml(&self) -> String {
        // A former secret, and whatever opens the node, must end with its variable. The advertised address protects only by selecting HTTPS.
        let is_kept = |(key, text): &(&String, &String)| match key.as_str() {
            "former_cluster_secret_file" | "open" | "plain_http" => false,
            "http_advertise_addr" => text.contains("https://"),
            _ => true,
        };
        let kept =
            self.protective.iter().filter(is_kept).map(|(key, text)| protection::line(key, text));
        let lines = String::from_iter(
            self.users_file.iter().map(|it| protection::line("users_file", it)).chain(kept),
        );
        if lines.is_empty() {
            return lines;
        }
        format!(
            "# The settings that protect this node, from the variables of its first start.\n{lines}"
        )
    }
}

/// Replaces the settings of the default mode in conflicts by those that a KVS node has.
fn name_file_keys(mut errors: ConfigErrors, path: &str) -> ConfigErrors {
    for error in &mut errors.0 {
        let ConfigError::Conflict { keys, .. } = error else { continue };
        for (key, origin) in keys {
            if *key == "http_addr" {
                (*key, *origin) = ("port", format!("file {path}"));
            } else if *key == "https_addr" && origin == "default" {
                *origin = "the default of CONURE_HTTPS_ADDR".into();
            }
        }
    }
    errors
}

/// Formats the settings of the default mode as YAML comments, without secrets.
pub fn describe(config: &Config) -> String {
    let line = |setting: &settings::Setting| {
        let origin = config.origins.get(setting.key)?;
        let value = (setting.show)(config).unwrap_or_else(|| "(set, not shown)".into());
        let is_from_file = origin == "mode" || origin.starts_with("flag ");
        (!is_from_file)
            .then(|| format!("# {}: {value}  ({})\n", setting.key, origin.escape_debug()))
    };
    settings::all().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_is_decided() {
        let undecided = Vec::from_iter(Config::keys().filter(|key| effect_of(key).is_none()));
        assert_eq!(undecided, [""; 0], "decide what these settings do on a KVS node");
    }
}
