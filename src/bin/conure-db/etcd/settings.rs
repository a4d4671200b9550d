//! The translation of etcd's flags into a node's settings, and etcd's defaults for them.

use std::time::Duration;

use conure_base::config::{Cli, Config, ConfigError};
use conure_node::actors::membership::node_name;
use conure_storage::storage::engine::IS_ROCKSDB;
use conuredb::etcd::Policy;
use conuredb::types::MAX_TTL_MS;

use super::flags::Treatment;
use super::tokens;
use super::values::{Value, Values};

const DEFAULTS: [(&str, &str); 6] = [
    ("quota_bytes", if IS_ROCKSDB { "0" } else { "2GiB" }),
    ("limits.max_value_bytes", "1536KiB"),
    // etcd keeps history until it is compacted. These are the highest values, so only the quota and the disk limit it.
    ("storage.history_max_changes", "1073741824"),
    ("storage.history_max_bytes", "1024GiB"),
    ("exit_when_removed", "true"),
    ("log_format", "json"),
];

/// The listen addresses that etcd's URLs replace. Their variables are ignored, because the container image sets them.
const REPLACED: &str = "raft_addr http_addr etcd_addr";

/// The settings that would contradict etcd's flags, or need an advertised HTTP address.
const UNAVAILABLE: &str = "raft_advertise_addr http_advertise_addr etcd_advertise_url https_addr bare_http_addr tls_dir \
    tls.certificate cluster seeds bootstrap join eventual follower_mode";

const MIB: u64 = 1 << 20;

/// Four times the longest host name.
const MAX_NAME_BYTES: usize = 1_024;

/// The range of `limits.max_value_bytes`.
const MIN_REQUEST_BYTES: u64 = 1 << 10;
const MAX_REQUEST_BYTES: u64 = 64 * MIB;

/// etcd raises a shorter interval to this one.
const MIN_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the node's settings, except for its addresses.
pub fn config(values: &Values) -> Result<Config, String> {
    let mut cli =
        Cli { set: values.settings.clone(), defaults: defaults(values)?, ..Cli::default() };
    for value in values.iter() {
        if let Treatment::Setting(key) = value.flag.treatment {
            cli.set.extend(convert(value, values)?.map(|text| (key.to_owned(), text)));
        }
    }
    let mut config = Config::load(&cli).map_err(|mut errors| {
        errors.0.iter_mut().for_each(|error| name_etcd_flags(error, values));
        errors.to_string()
    })?;
    let replaced = REPLACED.split(' ').filter(|key| cli.set.iter().any(|(set, _)| set == key));
    let mut conflicts = UNAVAILABLE.split(' ').chain(replaced);
    if let Some((key, origin)) = conflicts.find_map(|key| config.origins.get_key_value(key)) {
        return Err(format!("{origin}: {key} cannot be set in etcd mode; use etcd's flags"));
    }
    config.warnings.extend(values.warnings.clone());
    match &values.root_password {
        Some(_) if config.has_root_password() => config
            .warnings
            .push("ETCD_ROOT_PASSWORD is ignored, because a file gives the password".into()),
        Some(text) => config
            .set_root_password(text)
            .map_err(|problem| format!("ETCD_ROOT_PASSWORD {problem}; give one line of text"))?,
        None => {}
    }
    config.quota_bytes =
        values.get("quota-backend-bytes").and_then(small_quota).unwrap_or(config.quota_bytes);
    if let Some(value) = values.get("auto-compaction-retention")
        && compacts_by_revision(values)?
        && value.number().is_err()
    {
        config.warnings.push(format!("{} is a duration, so as in etcd nothing is compacted by revision; give a number, or use the periodic mode", value.origin));
    }
    if values
        .get("max-request-bytes")
        .is_some_and(|it| it.number().is_ok_and(|it| it > MAX_REQUEST_BYTES))
    {
        config.warnings.push("--max-request-bytes is lowered to the maximum of 64 MiB".into());
    }
    Ok(config)
}

/// Returns the options of the etcd API.
pub fn policy(values: &Values, config: &mut Config) -> Result<Policy, String> {
    let mut policy = Policy {
        max_write_bytes: config.limits.max_value_bytes,
        has_open_metrics: true,
        is_etcd_mode: true,
        member_name: Some(values.text("name").unwrap_or(&config.node_id).to_owned()),
        has_json_gateway: values.text("enable-grpc-gateway") != Some("false"),
        certificates_name_users: values.is_on("client-cert-auth"),
        ..Policy::default()
    };
    if let Some(value) = values.get("max-txn-ops") {
        policy.max_txn_ops = value.number()? as usize;
    }
    let longest = Duration::from_millis(MAX_TTL_MS);
    policy.token_ttl =
        tokens::ttl(values, &mut config.warnings)?.unwrap_or(policy.token_ttl).min(longest);
    policy.extends_tokens = tokens::are_simple(values);
    let interval = values.get("watch-progress-notify-interval").map(Value::duration).transpose()?;
    if let Some(interval) = interval.filter(|interval| !interval.is_zero()) {
        policy.progress_interval = interval.clamp(MIN_PROGRESS_INTERVAL, longest);
    }
    Ok(policy)
}

/// Returns the number of revisions that automatic compaction keeps, if it is by revision.
pub fn kept_revisions(values: &Values) -> Result<Option<u64>, String> {
    let is_by_revision = compacts_by_revision(values)?;
    let retention = values.get("auto-compaction-retention").filter(|_| is_by_revision);
    // etcd takes the nanoseconds of a duration as the number.
    let count =
        |value: &Value| value.duration().map(|it| it.as_nanos() as u64).or_else(|_| value.number());
    Ok(retention.map(count).transpose()?.filter(|count| *count > 0))
}

/// Returns a quota that is below the minimum of `quota_bytes`.
fn small_quota(value: &Value) -> Option<u64> {
    value.number().ok().filter(|bytes| (1..MIB).contains(bytes))
}

fn compacts_by_revision(values: &Values) -> Result<bool, String> {
    match values.get("auto-compaction-mode") {
        Some(mode) if mode.text == "revision" => Ok(true),
        Some(mode) if mode.text != "periodic" => Err(mode.invalid("periodic or revision")),
        _ => Ok(false),
    }
}

fn defaults(values: &Values) -> Result<Vec<(String, String)>, String> {
    let name = values.text("name").unwrap_or("default");
    let mut defaults = DEFAULTS.map(|(key, text)| (key, text.to_owned())).to_vec();
    defaults.extend([("node_id", "default".into()), ("data_dir", format!("{name}.etcd"))]);
    defaults.extend(values.is_on("debug").then(|| ("log_level", "debug".into())));
    defaults.extend(values.text("host-whitelist").map(|any| ("http_hosts", any.into())));
    if let Some(value) = values.get("max-request-bytes") {
        // A log segment must hold the largest entry.
        let needed_bytes = (request_bytes(value)? + MIB).next_multiple_of(MIB);
        let bytes = needed_bytes.max(Config::default().storage.log_segment_bytes);
        defaults.push(("storage.log_segment_bytes", bytes.to_string()));
    }
    Ok(defaults.into_iter().map(|(key, text)| (key.to_owned(), text)).collect())
}

fn request_bytes(value: &Value) -> Result<u64, String> {
    Ok(value.number()?.clamp(MIN_REQUEST_BYTES, MAX_REQUEST_BYTES))
}

/// Returns a flag's value in the syntax of its setting, or `None` if the default applies.
fn convert(value: &Value, values: &Values) -> Result<Option<String>, String> {
    let text = &*value.text;
    Ok(Some(match (value.flag.name, text) {
        ("name", _) if text.len() > MAX_NAME_BYTES || text.contains(char::is_control) => {
            return Err(value.invalid(format_args!(
                "at most {MAX_NAME_BYTES} bytes, without control characters"
            )));
        }
        ("name", _) => node_name(text),
        ("quota-backend-bytes", _) if small_quota(value).is_some() => return Ok(None),
        ("heartbeat-interval" | "election-timeout", _) => format!("{}ms", value.number()?),
        ("quota-backend-bytes" | "max-request-bytes", "0") => return Ok(None),
        ("quota-backend-bytes", _) if text.parse::<i64>().is_ok_and(i64::is_negative) => "0".into(),
        ("max-request-bytes", _) => request_bytes(value)?.to_string(),
        ("auto-compaction-retention", _) if compacts_by_revision(values)? => return Ok(None),
        ("auto-compaction-retention", _) if value.number().is_ok() => format!("{text}h"),
        ("auto-compaction-retention" | "warning-unary-request-duration", _) => {
            format!("{}ms", value.duration()?.as_millis())
        }
        ("log-level", "dpanic" | "panic" | "fatal") => "error".into(),
        ("log-format", "console") => "text".into(),
        _ => text.into(),
    }))
}

/// Makes an error name the flags of etcd that its settings came from.
fn name_etcd_flags(error: &mut ConfigError, values: &Values) {
    let rename = |key: &'static str, origin: &mut String| {
        if let Some(value) = values.iter().find(|it| it.flag.treatment == Treatment::Setting(key)) {
            origin.clone_from(&value.origin);
        }
    };
    match error {
        ConfigError::BadValue { key, origin, .. } | ConfigError::Duplicate { key, origin } => {
            rename(key, origin)
        }
        ConfigError::Unreadable { origin, .. } | ConfigError::NotText { origin, .. }
            if origin.starts_with("root_password_file") =>
        {
            rename("root_password_file", origin)
        }
        ConfigError::Conflict { keys, .. } => {
            keys.iter_mut().for_each(|(key, origin)| rename(key, origin))
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::super::values::tests::read;
    use super::*;

    fn configured(line: &str) -> Config {
        config(&read(line).unwrap()).unwrap()
    }

    #[test]
    fn values_have_etcd_units() {
        let age = |line| configured(line).storage.history_max_age.as_secs();
        assert_eq!(age("--auto-compaction-retention=2"), 7_200);
        assert_eq!(age("--auto-compaction-retention=1h30m"), 5_400);
        assert_eq!(age("--auto-compaction-retention=0"), 0);
        let by_revision = "--auto-compaction-retention=9 --auto-compaction-mode=revision";
        assert_eq!(age(by_revision), 0);
        assert_eq!(kept_revisions(&read(by_revision).unwrap()), Ok(Some(9)));
        assert_eq!(configured("--quota-backend-bytes=0").quota_bytes, configured("").quota_bytes);
        assert_eq!(configured("--quota-backend-bytes -1").quota_bytes, 0);
        assert_eq!(configured("--election-timeout=5000").raft.election_timeout_max.as_secs(), 10);
        assert_eq!(configured("--max-request-bytes=104857600").limits.max_value_bytes, 64 << 20);
        assert!(configured("--name=a").data_dir.ends_with("a.etcd"));
    }
}
