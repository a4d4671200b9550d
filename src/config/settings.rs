//! The table of settings: the parser, valid range and output format of each key.
//!
//! A key that is not in this table is unknown. The ranges are wide: they exclude values that cannot work (a zero
//! timeout) or that another component could not handle, but not values that are merely unusual.

use std::time::Duration;

use config::ValueKind;

use super::value::{self, Problem, Yaml};
use super::{Config, paths};
use crate::types::MAX_TXN_OPS;

/// One setting.
pub struct Setting {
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
pub fn find(key: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.key == key)
}

const MILLI: Duration = Duration::from_millis(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
const SECOND: Duration = Duration::from_secs(1);
const CENTURY: Duration = Duration::from_secs(100 * 365 * 24 * 3_600);

/// The hard limit of the HTTP server (actix-http) on the request line plus headers, regardless of the setting.
const MAX_HEADER_BYTES: usize = 128 << 10;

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

/// All settings, in display order.
pub static SETTINGS: &[Setting] = &[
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
        value::parsed,
        "a host and port to listen on for peers, such as 127.0.0.1:7001"
    ),
    optional!(
        "raft_advertise_addr",
        raft_advertise_addr,
        value::parsed,
        "the host and port at which peers reach this node, such as node1:7001",
        |config| Some(config.raft_advertise().yaml())
    ),
    setting!(
        "http_addr",
        http_addr,
        value::parsed,
        "a host and port to serve HTTP on, such as :8081 (all interfaces)"
    ),
    optional!(
        "https_addr",
        https_addr,
        value::parsed,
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
    setting!("client_cert_auth", client_cert_auth, value::boolean, "true or false"),
    setting!("console", console, value::boolean, "true or false"),
    optional!(
        "http_advertise_addr",
        http_advertise_addr,
        value::parsed,
        "the URL at which clients reach this node, such as http://node1:8081",
        |config| Some(config.http_advertise().yaml())
    ),
    optional!(
        "bare_http_addr",
        bare_http_addr,
        value::parsed,
        "a host and port to serve the bare-key API on, such as :9121",
        |config| config.bare_http_addr.as_ref().map(Yaml::yaml)
    ),
    Setting {
        key: "etcd_addr",
        expected: "a host and port to serve the etcd API on, such as :2379, or none",
        set: |config, raw| {
            config.etcd_addr = value::parsed_or_none(raw)?;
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
        |config| config.etcd_advertise().map(|url| url.yaml())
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
        "quota_bytes",
        quota_bytes,
        |raw| value::size_or_zero(raw, MIB..=MIB * GIB),
        "a size of at least 1MiB, such as 8GiB, or 0 for no limit"
    ),
    setting!(
        "limits.max_value_bytes",
        limits.max_value_bytes,
        |raw| value::size(raw, KIB..=64 * MIB),
        "a size from 1KiB to 64MiB, such as 8MiB"
    ),
    setting!(
        "limits.max_inflight_writes",
        limits.max_inflight_writes,
        |raw| value::size(raw, 1..=MIB),
        "a positive integer, such as 1024"
    ),
    setting!(
        "limits.max_inflight_reads",
        limits.max_inflight_reads,
        |raw| value::size(raw, 1..=MIB),
        "a positive integer, such as 4096"
    ),
    setting!(
        "limits.max_connections",
        limits.max_connections,
        |raw| value::size(raw, 1..=MIB),
        "a positive integer, such as 10000"
    ),
    // The longest key, percent-encoded, makes a request line of 12 KiB.
    setting_with_warnings!(
        "limits.max_header_bytes",
        limits.max_header_bytes,
        |raw, warnings| value::clamped_size(raw, 16 * KIB..=MIB, MAX_HEADER_BYTES, warnings),
        "a size from 16KiB to 128KiB, such as 32KiB"
    ),
    setting!(
        "limits.max_scan_results",
        limits.max_scan_results,
        |raw| value::size(raw, 1..=MIB),
        "a positive integer, such as 10000"
    ),
    setting!(
        "limits.max_pinned_scans",
        limits.max_pinned_scans,
        |raw| value::size(raw, 1..=MIB),
        "a positive integer, such as 64"
    ),
    setting!(
        "limits.max_txn_ops",
        limits.max_txn_ops,
        |raw| value::size(raw, 1..=MAX_TXN_OPS as u64),
        "a number from 1 to 1024, such as 128"
    ),
    setting!(
        "limits.max_txn_bytes",
        limits.max_txn_bytes,
        |raw| value::size(raw, KIB..=64 * MIB),
        "a size from 1KiB to 64MiB, such as 4MiB"
    ),
    setting!(
        "limits.max_watchers",
        limits.max_watchers,
        |raw| value::size(raw, 1..=MIB),
        "a positive integer, such as 4096"
    ),
    setting!(
        "timeouts.write",
        timeouts.write,
        |raw| value::duration(raw, MILLI..=HOUR),
        "a duration, such as 5s"
    ),
    setting!(
        "timeouts.request",
        timeouts.request,
        |raw| value::duration(raw, MILLI..=HOUR),
        "a duration, such as 30s"
    ),
    setting!(
        "timeouts.shutdown",
        timeouts.shutdown,
        |raw| value::duration(raw, Duration::ZERO..=HOUR),
        "a duration, such as 10s"
    ),
    setting!(
        "raft.heartbeat_interval",
        raft.heartbeat_interval,
        |raw| value::duration(raw, MILLI..=MINUTE),
        "a duration, such as 100ms"
    ),
    setting!(
        "raft.election_timeout_min",
        raft.election_timeout_min,
        |raw| value::duration(raw, MILLI..=super::elections::LONGEST),
        "a duration, such as 1s"
    ),
    setting!(
        "raft.election_timeout_max",
        raft.election_timeout_max,
        |raw| value::duration(raw, MILLI..=super::elections::LONGEST),
        "a duration, such as 2s"
    ),
    setting!(
        "raft.checkpoint_log_bytes",
        raft.checkpoint_log_bytes,
        |raw| value::size_or_zero(raw, MIB..=64 * GIB),
        "a size of at least 1MiB, such as 64MiB, or 0 to adapt to the load"
    ),
    setting!(
        "raft.keep_log_entries",
        raft.keep_log_entries,
        |raw| value::size(raw, 0..=GIB),
        "a number, such as 10000"
    ),
    setting!(
        "raft.snapshot_bytes_per_second",
        raft.snapshot_bytes_per_second,
        |raw| value::size(raw, 0..=64 * GIB),
        "a size, such as 64MiB, or 0 for no limit"
    ),
    setting!(
        "raft.lease_clock_drift",
        raft.lease_clock_drift,
        |raw| value::duration(raw, Duration::ZERO..=MINUTE),
        "a duration, such as 50ms, or 0s to disable lease reads"
    ),
    setting!(
        "storage.cache_bytes",
        storage.cache_bytes,
        |raw| value::size_or_zero(raw, MIB..=1024 * GIB),
        "a size of at least 1MiB, such as 256MiB, or 0 for a quarter of the memory"
    ),
    setting!(
        "storage.log_segment_bytes",
        storage.log_segment_bytes,
        |raw| value::size(raw, MIB..=GIB),
        "a size from 1MiB to 1GiB, such as 16MiB"
    ),
    Setting {
        key: "storage.log_dir",
        expected: "a directory, such as /mnt/log/conuredb",
        set: |config, raw| {
            config.storage.log_dir = Some(paths::directory(value::literal(raw)?)?);
            Ok(())
        },
        show: |config| config.storage.log_dir.as_ref().map(Yaml::yaml),
    },
    setting!(
        "storage.scrub_bytes_per_second",
        storage.scrub_bytes_per_second,
        |raw| value::size(raw, 0..=GIB),
        "a size up to 1GiB, such as 4MiB, or 0 to disable the scrub"
    ),
    setting!(
        "storage.history_max_changes",
        storage.history_max_changes,
        |raw| value::size(raw, 1..=GIB),
        "a positive integer, such as 65536"
    ),
    setting!(
        "storage.history_max_bytes",
        storage.history_max_bytes,
        |raw| value::size(raw, KIB..=1024 * GIB),
        "a size of at least 1KiB, such as 64MiB"
    ),
    setting_with_warnings!(
        "storage.history_max_age",
        storage.history_max_age,
        |raw, warnings| value::age(raw, SECOND..=CENTURY, warnings),
        "a duration of at least 1s, such as 24h, or 0s for no limit"
    ),
    setting!(
        "membership.remove_dead_after",
        membership.remove_dead_after,
        |raw| value::duration(raw, Duration::ZERO..=720 * HOUR),
        "a duration of at least 10s, such as 24h, or 0s to disable removal"
    ),
    setting!("membership.odd_voters", membership.odd_voters, value::boolean, "true or false"),
    setting!(
        "membership.replace_damaged",
        membership.replace_damaged,
        value::boolean,
        "true or false"
    ),
    setting!("membership.rejoin", membership.rejoin, value::boolean, "true or false"),
];
