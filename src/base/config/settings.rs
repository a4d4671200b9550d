//! The table of settings: the parser, valid range and output format of each key.
//!
//! A key that is not in this table is unknown. The ranges are wide: they exclude values that cannot work (a zero
//! timeout) or that another component could not handle, but not values that are merely unusual.

use std::time::Duration;

use config::ValueKind;

use super::value::{self, Problem, Yaml};
use super::{Config, HttpAddr, paths};

/// One setting.
pub(crate) struct Setting {
    /// The dotted key.
    pub key: &'static str,
    /// A description of valid values, with an example.
    pub expected: &'static str,
    /// Parses a value into the configuration.
    pub set: fn(&mut Config, &ValueKind) -> Result<(), Problem>,
    /// Formats the effective value as YAML. Returns `None` if there is none or it must not be shown.
    pub show: fn(&Config) -> Option<String>,
}

/// Returns the setting with this key.
pub(crate) fn find(key: &str) -> Option<&'static Setting> {
    all().find(|setting| setting.key == key)
}

const MILLI: Duration = Duration::from_millis(1);
const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);
const SECOND: Duration = Duration::from_secs(1);
const CENTURY: Duration = Duration::from_hours(876000);

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// Declares a setting that is stored in one field and printed from it.
macro_rules! setting {
    ($key:literal, $($field:ident).+, $read:expr, $expected:literal) => {
        Setting {
            key: $key,
            expected: $expected,
            set: |config, raw| {
                config.$($field).+ = $read(raw)?;
                Ok(())
            },
            show: |config| Some(config.$($field).+.yaml()),
        }
    };
}

/// Declares a setting whose parser may add warnings.
macro_rules! setting_with_warnings {
    ($key:literal, $($field:ident).+, $read:expr, $expected:literal) => {
        Setting {
            key: $key,
            expected: $expected,
            set: |config, raw| {
                config.$($field).+ = $read(raw, &mut config.warnings)?;
                Ok(())
            },
            show: |config| Some(config.$($field).+.yaml()),
        }
    };
}

/// Declares an optional setting. `$show` formats the effective value, which may be derived from other settings.
macro_rules! optional {
    ($key:literal, $field:ident, $read:expr, $expected:literal, $show:expr) => {
        Setting {
            key: $key,
            expected: $expected,
            set: |config, raw| {
                config.$field = Some($read(raw)?);
                Ok(())
            },
            show: $show,
        }
    };
}

// Declared after the macros, which it uses.
mod sections;

/// Returns all settings, in display order.
pub(crate) fn all() -> impl Iterator<Item = &'static Setting> + Clone {
    TOP_LEVEL.iter().chain(sections::SETTINGS)
}

static TOP_LEVEL: &[Setting] = &[
    setting!(
        "node_id",
        node_id,
        value::node_name,
        "1 to 64 characters from A-Z a-z 0-9 . _ -, such as node1"
    ),
    setting_with_warnings!(
        "data_dir",
        data_dir,
        paths::data_dir,
        "a directory, such as ./data or /var/lib/conuredb"
    ),
    setting!(
        "raft_addr",
        raft_addr,
        value::listener,
        "a host and port to listen on for peers, such as 127.0.0.1:7001"
    ),
    optional!(
        "raft_advertise_addr",
        raft_advertise_addr,
        value::parsed,
        "the host and port at which peers reach this node, such as node1:7001",
        |config| Some(config.raft_advertise()).filter(|at| at.port != 0).map(|at| at.yaml())
    ),
    setting!(
        "http_addr",
        http_addr,
        value::listener,
        "a host and port to serve HTTP on, such as :8081 (all interfaces)"
    ),
    optional!(
        "https_addr",
        https_addr,
        value::listener,
        "a host and port to serve HTTPS on, such as :8443",
        |config| config.https_addr.as_ref().map(Yaml::yaml)
    ),
    optional!(
        "tls_dir",
        tls_dir,
        |raw| paths::directory(value::literal(raw)?),
        "a directory with ca.crt, tls.crt and tls.key, such as /etc/conuredb/tls",
        |config| config.tls_dir.as_ref().map(Yaml::yaml)
    ),
    setting!("tls_mixed", tls_mixed, value::boolean, "true or false"),
    setting!("plain_http", plain_http, value::boolean, "true or false"),
    setting!("open", open, value::boolean, "true or false"),
    setting!("trust_gateway", trust_gateway, value::boolean, "true or false"),
    setting!("local_status", local_status, value::boolean, "true or false"),
    setting!(
        "drop_protections",
        drop_protections,
        |raw| value::list(raw).map_err(|_| format!("is {raw}")),
        "any of login, client_cert_auth, cluster_secret, tls and encryption, separated by commas"
    ),
    setting!("client_cert_auth", client_cert_auth, value::boolean, "true or false"),
    setting!("console", console, value::boolean, "true or false"),
    optional!(
        "http_advertise_addr",
        http_advertise_addr,
        value::parsed,
        "the URL at which clients reach this node, such as http://node1:8081",
        |config| known_url(config.http_advertise())
    ),
    optional!(
        "bare_http_addr",
        bare_http_addr,
        value::listener,
        "a host and port to serve the bare-key API on, such as :9121",
        |config| config.bare_http_addr.as_ref().map(Yaml::yaml)
    ),
    Setting {
        key: "etcd_addr",
        expected: "a host and port to serve the etcd API on, such as :2379, or none",
        set: |config, raw| {
            config.etcd_addr = value::listener_or_none(raw)?;
            Ok(())
        },
        // Printing the default would make it an explicit, mandatory address when the output is read back.
        show: |config| config.requires_etcd().then(|| config.etcd_addr.yaml()),
    },
    optional!(
        "etcd_advertise_url",
        etcd_advertise_url,
        value::parsed,
        "the URL at which etcd clients reach this node, such as http://node1:2379",
        |config| config.etcd_advertise().and_then(known_url)
    ),
    setting!(
        "http_origins",
        http_origins,
        value::list,
        "the web origins that may send requests to this node, such as https://panel.example"
    ),
    setting!(
        "http_hosts",
        http_hosts,
        value::list,
        "the host names that clients on this machine use for this node, such as db.example, or * for any"
    ),
    // Printing "true" for the default would make it an explicit true when the output is read back.
    optional!("bootstrap", bootstrap, value::boolean, "true or false", |config| {
        config.bootstrap.map(|yes| yes.yaml())
    }),
    setting!(
        "seeds",
        seeds,
        value::list,
        "the HTTP addresses of nodes to join, such as http://node1:8081,http://node2:8081"
    ),
    setting!(
        "cluster",
        cluster,
        value::list,
        "the Raft addresses of all nodes, identical on every node, such as node1:7001,node2:7001,node3:7001"
    ),
    setting!("join", join, value::boolean, "true or false"),
    setting!("exit_when_removed", exit_when_removed, value::boolean, "true or false"),
    setting!("eventual", eventual, value::boolean, "true or false"),
    optional!("cluster_secret", cluster_secret, value::secret, "quoted text", |_| None),
    optional!(
        "cluster_secret_file",
        cluster_secret_file,
        |raw| paths::file(value::literal(raw)?),
        "the path of a file that contains the secret, such as /run/secrets/conure",
        |config| config.cluster_secret_file.as_ref().map(Yaml::yaml)
    ),
    setting!("cluster_secret_mixed", cluster_secret_mixed, value::boolean, "true or false"),
    optional!("former_cluster_secret", former_cluster_secret, value::secret, "quoted text", |_| {
        None
    }),
    optional!(
        "former_cluster_secret_file",
        former_cluster_secret_file,
        |raw| paths::file(value::literal(raw)?),
        "the path of a file that contains the previous secret",
        |config| config.former_cluster_secret_file.as_ref().map(Yaml::yaml)
    ),
    optional!(
        "admin_token_file",
        admin_token_file,
        |raw| paths::file(value::literal(raw)?),
        "the path of a file that contains a token of at least 16 characters",
        |config| config.admin_token_file.as_ref().map(Yaml::yaml)
    ),
    optional!(
        "root_password_file",
        root_password_file,
        |raw| paths::file(value::literal(raw)?),
        "the path of a file that contains a password",
        |config| config.root_password_file.as_ref().map(Yaml::yaml)
    ),
    optional!(
        "root_password_hash",
        root_password_hash,
        value::password_hash,
        "an Argon2 hash, as `conure-db init` writes it",
        |_| None
    ),
    setting!("follower_mode", follower_mode, value::follower_mode, "forward or redirect"),
    setting!(
        "barrier_timeout",
        barrier_timeout,
        |raw| value::duration(raw, MILLI..=HOUR),
        "a duration, such as 3s"
    ),
    setting_with_warnings!(
        "log_level",
        log_level,
        value::log_filter,
        "off, error, warn, info, debug or trace, optionally per target: info,conuredb::http=debug"
    ),
    setting!("log_format", log_format, value::log_format, "text or json"),
    setting!("audit", audit, value::audit, "none, changes or all"),
    setting!(
        "log_slow_request",
        log_slow_request,
        |raw| value::duration(raw, Duration::ZERO..=HOUR),
        "a duration, such as 500ms, or 0s to disable it"
    ),
    setting!(
        "workers",
        workers,
        |raw| value::size(raw, 0..=256),
        "a number from 1 to 256, such as 8, or 0 to follow the CPU quota"
    ),
    setting!(
        "memory_bytes",
        memory_bytes,
        |raw| value::size_or_zero(raw, 64 * MIB..=MIB * GIB),
        "a size of at least 64MiB, such as 2GiB, or 0 for the memory of the machine or container"
    ),
    setting!(
        "memory_request_bytes",
        memory_request_bytes,
        |raw| value::size_or_zero(raw, 1..=MIB * GIB),
        "a size, such as 512MiB, or 0 for no request"
    ),
    setting!(
        "quota_bytes",
        quota_bytes,
        |raw| value::size_or_zero(raw, MIB..=MIB * GIB),
        "a size of at least 1MiB, such as 8GiB, or 0 for no limit"
    ),
    optional!(
        "backup_to",
        backup_to,
        |raw| value::literal(raw)?.parse(),
        "an existing directory or a bucket, such as s3://acme/prod",
        |config| config.backup_to.as_ref().map(|location| location.to_string().yaml())
    ),
    optional!(
        "encryption_key",
        encryption_key,
        value::secret,
        "quoted text with one key per line",
        |_| None
    ),
    optional!(
        "encryption_key_file",
        encryption_key_file,
        |raw| paths::file(value::literal(raw)?),
        "the path of a file with one key per line, such as /etc/conuredb/key",
        |config| config.encryption_key_file.as_ref().map(Yaml::yaml)
    ),
    optional!(
        "encryption_key_command",
        encryption_key_command,
        value::command,
        "a program that prints one key per line, such as vault kv get -field=key secret/conuredb",
        |config| config.encryption_key_command.as_ref().map(Yaml::yaml)
    ),
];

/// Formats an advertised URL, unless its port is chosen only when the node starts.
fn known_url(url: HttpAddr) -> Option<String> {
    (url.at.port != 0).then(|| url.yaml())
}
