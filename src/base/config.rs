//! The settings of a node, and how they are loaded.
//!
//! A setting has one key, such as `limits.max_value_bytes`, and four sources. Each overrides the previous ones:
//!
//! ```text
//! defaults  <  YAML file (--config PATH)  <  environment  <  flags
//!              limits:                       CONURE_LIMITS__    --set limits.max_value_bytes=1MiB
//!                max_value_bytes: 1MiB       MAX_VALUE_BYTES    (top-level keys have their
//!                                                               own flags: --node-id)
//! ```
//!
//! A misspelt or out-of-range setting stops the node instead of silently falling back to a default. All errors are
//! reported together, each with the key, its source and the remedy. The source of every value is recorded in
//! [`Config::origins`] and shown by `conure-db --check-config`.
//!
//! Suggested reading order: this file (settings and defaults), `settings` (how each key is parsed, bounded and
//! printed), `layers` (merging the sources with the `config` crate), `yaml` and `variables` (two of the sources),
//! `paths` (paths), `addresses` (advertised addresses), `elections` (derived timeouts), `check` (constraints between
//! settings), [`cli`] (flags), `print`.
//!
//! Only two modules do I/O: `files` reads the disk and the environment, and `paths` checks whether a path with quotes
//! or shell syntax exists under that literal name. Settings cannot be reloaded at run time; use a rolling restart.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

pub use self::value::parse_size;
pub use conure_client::addr::{AddrError, HostPort, HttpAddr, mask_credentials};

pub use crate::logs::{Audit, LogFormat};
use crate::protections::ProtectionKind;
use crate::types::{Compression, Retention};
pub use yaml::parse_yaml;

mod addresses;
mod backup;
mod check;
pub mod cli;
mod elections;
mod error;
mod files;
mod host;
pub mod kvs;
mod layers;
mod limits;
mod origin;
pub mod password_file;
mod paths;
mod print;
mod root_password;
mod secret;
mod settings;
mod tls;
mod value;
mod variables;
mod yaml;

#[cfg(test)]
mod tests;

pub use backup::Place;
pub use backup::{BackupLocation, BackupSettings};
pub use cli::Cli;
pub use error::{ConfigError, ConfigErrors};
pub use files::{compression, data_dir, node_id};
pub use host::HostName;
pub use limits::{Limits, Timeouts};
pub use origin::WebOrigin;
pub use secret::Secret;
pub use tls::read_tls_section;

/// The settings of one node. [`Config::default`] applies when there is no file, variable or flag.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// The node's name, unique in its cluster: 1 to 64 of `A-Z a-z 0-9 . _ -`.
    pub node_id: String,
    pub data_dir: PathBuf,
    /// The listen address for peer connections.
    pub raft_addr: HostPort,
    /// The address advertised to peers; see [`Config::raft_advertise`].
    pub raft_advertise_addr: Option<HostPort>,
    /// The HTTP listen address. With `tls_dir` it defaults to loopback.
    pub http_addr: HostPort,
    /// The HTTPS listen address; always set if the node [has TLS](Config::has_tls).
    pub https_addr: Option<HostPort>,
    /// The directory of this node's certificates.
    pub tls_dir: Option<PathBuf>,
    /// Whether plaintext peer connections are allowed in addition to TLS.
    pub tls_mixed: bool,
    /// Whether a port without TLS serves other machines although the node has TLS.
    pub plain_http: bool,
    /// Whether other machines are served without credentials, and admitted as peers without a secret.
    pub open: bool,
    /// Whether the gateway of the node's container counts as this machine.
    pub trust_gateway: bool,
    /// Whether loopback clients may read the node's status without credentials.
    pub local_status: bool,
    /// The protections that the node may lack although it, or its store, has had them.
    pub drop_protections: Vec<ProtectionKind>,
    /// Whether every client port requires a certificate signed by the CA.
    pub client_cert_auth: bool,
    /// Whether the web console is served at `/ui/`.
    pub console: bool,
    /// The HTTP address advertised to clients; see [`Config::http_advertise`].
    pub http_advertise_addr: Option<HttpAddr>,
    /// The listen address of the bare-key API, where every path is a key; see [`Config::serves_only_bare`].
    pub bare_http_addr: Option<HostPort>,
    /// The listen address of the etcd API, if enabled; see [`Config::requires_etcd`].
    pub etcd_addr: Option<HostPort>,
    /// The URL advertised to etcd clients; see [`Config::etcd_advertise`].
    pub etcd_advertise_url: Option<HttpAddr>,
    /// The origins of web pages that may send requests to this node.
    pub http_origins: Vec<WebOrigin>,
    /// Host names that loopback clients may send in the `Host` header. Unlisted names that an attacker could control
    /// are refused, to prevent DNS rebinding.
    pub http_hosts: Vec<HostName>,
    /// `None` unless set explicitly; see [`Config::bootstraps`].
    pub bootstrap: Option<bool>,
    /// Existing members to send join requests to.
    pub seeds: Vec<HttpAddr>,
    /// The Raft addresses of all nodes, identical on each. The first node bootstraps the cluster.
    pub cluster: Vec<HostPort>,
    /// Whether this node only joins a cluster and never bootstraps one.
    pub join: bool,
    /// Whether the process exits when its node is removed from the cluster.
    pub exit_when_removed: bool,
    /// Whether an eventually consistent store is also served, under `/eventual`.
    pub eventual: bool,
    /// The shared secret that authenticates peers.
    pub cluster_secret: Option<Secret>,
    /// The file with the secret; [`Config::load`] reads it into `cluster_secret` and leaves `None`.
    pub cluster_secret_file: Option<PathBuf>,
    /// Whether peers without a secret are accepted too, while a cluster gets its first.
    pub cluster_secret_mixed: bool,
    /// The previous secret during a rotation. It is accepted for as long as it is set.
    pub former_cluster_secret: Option<Secret>,
    /// The file with the previous secret; read like `cluster_secret_file`.
    pub former_cluster_secret_file: Option<PathBuf>,
    /// The file with a token that grants all permissions; [`Config::load`] reads it into `admin_token`.
    pub admin_token_file: Option<PathBuf>,
    pub admin_token: Option<Secret>,
    /// The file with the password of `root` in a store without users; [`Config::load`] reads it into `root_password`.
    pub root_password_file: Option<PathBuf>,
    pub root_password: Option<Secret>,
    /// The hash of that password, as an alternative to the file.
    pub root_password_hash: Option<Secret>,
    pub follower_mode: FollowerMode,
    /// The timeout of a linearizable read, which waits for the read index (the "barrier").
    pub barrier_timeout: Duration,
    /// The log filter, in `env_logger` syntax.
    pub log_level: String,
    pub log_format: LogFormat,
    /// The requests that are logged with their caller, regardless of `log_level`.
    pub audit: Audit,
    /// The threshold for logging slow requests; zero disables it.
    pub log_slow_request: Duration,
    /// The number of threads that serve clients, for each of HTTP and the etcd API; 0 follows the CPU quota.
    pub workers: usize,
    /// The memory that the node divides into its budgets; 0 for that of the machine or of the process's cgroup.
    pub memory_bytes: u64,
    /// The memory that the node can count on without a limit, such as a pod's request; 0 if there is none.
    pub memory_request_bytes: u64,
    /// The size of the store from which writes that grow it are refused; 0 for no limit.
    pub quota_bytes: u64,
    /// The setting `storage.compression`.
    pub compression: Compression,
    /// The keys that encrypt data files and backups, one per line.
    pub encryption_key: Option<Secret>,
    /// The file with those keys.
    pub encryption_key_file: Option<PathBuf>,
    /// The program that prints those keys, with its arguments.
    pub encryption_key_command: Option<String>,
    /// The location of the continuous backup.
    pub backup_to: Option<BackupLocation>,
    pub backup: BackupSettings,
    pub limits: Limits,
    pub timeouts: Timeouts,
    pub raft: RaftSettings,
    pub storage: StorageSettings,
    pub membership: MembershipSettings,
    /// The source of each explicitly set value, by key.
    pub origins: BTreeMap<&'static str, String>,
    /// Warnings to log about settings that are valid but probably unintended, one sentence each.
    pub warnings: Vec<String>,
}

/// A follower's handling of requests that only the leader can serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerMode {
    /// Forwards the request to the leader and relays the response.
    Forward,
    /// Responds with 307 and the leader's address.
    Redirect,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftSettings {
    pub heartbeat_interval: Duration,
    /// The bounds of the election timeout. A leader that cannot be connected to is replaced after the minimum. A leader
    /// that hangs is replaced after the maximum plus a random timeout.
    pub election_timeout_min: Duration,
    pub election_timeout_max: Duration,
    /// The number of bytes appended to the log after which the next checkpoint is taken; 0 adapts it to the load.
    pub checkpoint_log_bytes: u64,
    /// The number of checkpointed entries that are kept in the log, so that a follower that lags by fewer needs no
    /// snapshot.
    pub keep_log_entries: u64,
    /// The rate limit for sending a snapshot to a follower; 0 for unlimited.
    pub snapshot_bytes_per_second: u64,
    /// The clock drift between two nodes that lease reads tolerate within one `election_timeout_min`; 0 disables lease
    /// reads.
    pub lease_clock_drift: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageSettings {
    /// The size of the page cache; 0 for a quarter of the memory available to the process.
    pub cache_bytes: usize,
    /// The size of a preallocated log segment.
    pub log_segment_bytes: u64,
    /// The directory of the log, if it is outside `data_dir`.
    pub log_dir: Option<PathBuf>,
    /// The rate at which the scrub verifies pages and records in the background; 0 disables it.
    pub scrub_bytes_per_second: u64,
    /// The maximum number of changes in the history. The default is a soft limit, which recent changes may exceed; a
    /// value that is set explicitly is a hard limit.
    pub history_max_changes: u64,
    /// The maximum size of the history. Like `history_max_changes`, it is a hard limit only if it is set explicitly.
    pub history_max_bytes: u64,
    /// The maximum age of the history; zero for unlimited.
    pub history_max_age: Duration,
}

impl StorageSettings {
    /// Returns `history_max_age` in milliseconds, or `None` if it is unlimited.
    pub fn history_age_ms(&self) -> Option<u64> {
        let age_ms = u64::try_from(self.history_max_age.as_millis()).unwrap_or(u64::MAX);
        (age_ms > 0).then_some(age_ms)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipSettings {
    /// The time after which the leader removes an unreachable member, if enough live voters remain; zero for never.
    pub remove_dead_after: Duration,
    /// Whether the leader keeps the number of voters odd.
    pub odd_voters: bool,
    /// Whether a node with corrupt data requests that its peers replace it.
    pub replace_damaged: bool,
    /// Whether a removed node requests to rejoin when it is restarted.
    pub rejoin: bool,
    /// The time for which an empty node listens for the call of an existing store before it creates one.
    pub listen_time: Duration,
}

/// The default of [`MembershipSettings::listen_time`]. A running member calls each of its peers more often.
pub const LISTEN_TIME: Duration = Duration::from_secs(2);

impl Default for Config {
    fn default() -> Config {
        let local = |host: &str, port| HostPort { host: host.to_owned(), port };
        Config {
            node_id: "node1".to_owned(),
            data_dir: PathBuf::from("./data"),
            raft_addr: local("127.0.0.1", 7001),
            raft_advertise_addr: None,
            http_addr: local("", 8081),
            https_addr: None,
            tls_dir: None,
            tls_mixed: false,
            plain_http: true,
            open: false,
            trust_gateway: false,
            local_status: false,
            drop_protections: Vec::new(),
            client_cert_auth: false,
            console: true,
            http_advertise_addr: None,
            bare_http_addr: None,
            etcd_addr: Some(local("127.0.0.1", 2379)),
            etcd_advertise_url: None,
            http_origins: Vec::new(),
            http_hosts: Vec::new(),
            bootstrap: None,
            seeds: Vec::new(),
            cluster: Vec::new(),
            join: false,
            exit_when_removed: false,
            eventual: false,
            cluster_secret: None,
            cluster_secret_file: None,
            cluster_secret_mixed: false,
            former_cluster_secret: None,
            former_cluster_secret_file: None,
            admin_token_file: None,
            admin_token: None,
            root_password_file: None,
            root_password: None,
            root_password_hash: None,
            follower_mode: FollowerMode::Forward,
            barrier_timeout: Duration::from_secs(3),
            log_level: "info".to_owned(),
            log_format: LogFormat::Text,
            audit: Audit::default(),
            log_slow_request: Duration::from_secs(1),
            workers: 0,
            memory_bytes: 0,
            memory_request_bytes: 0,
            quota_bytes: 0,
            compression: Compression::default(),
            encryption_key: None,
            encryption_key_file: None,
            encryption_key_command: None,
            backup_to: None,
            backup: BackupSettings::default(),
            limits: Limits::default(),
            timeouts: Timeouts::default(),
            raft: RaftSettings {
                heartbeat_interval: Duration::from_millis(100),
                election_timeout_min: elections::DEFAULT_MIN,
                election_timeout_max: elections::DEFAULT_MAX,
                checkpoint_log_bytes: 0,
                keep_log_entries: 10_000,
                snapshot_bytes_per_second: 0,
                lease_clock_drift: Duration::ZERO,
            },
            storage: StorageSettings {
                cache_bytes: 0,
                log_segment_bytes: 16 * 1024 * 1024,
                log_dir: None,
                scrub_bytes_per_second: 4 * 1024 * 1024,
                history_max_changes: Retention::default().changes,
                history_max_bytes: Retention::default().bytes,
                history_max_age: Duration::ZERO,
            },
            membership: MembershipSettings {
                remove_dead_after: Duration::ZERO,
                odd_voters: false,
                replace_damaged: true,
                rejoin: false,
                listen_time: LISTEN_TIME,
            },
            origins: BTreeMap::new(),
            warnings: Vec::new(),
        }
    }
}

impl Config {
    /// Returns whether a node without data bootstraps a new cluster. By default, a node with seeds joins their cluster
    /// instead. With `cluster`, the node's position in the list decides.
    pub fn bootstraps(&self) -> bool {
        self.bootstrap.unwrap_or(!self.join && self.seeds.is_empty() && self.cluster.is_empty())
    }

    /// Returns whether `http_addr` equals `bare_http_addr`, in which case it serves only the bare-key API.
    pub fn serves_only_bare(&self) -> bool {
        self.bare_http_addr.as_ref() == Some(&self.http_addr)
    }

    /// Returns the keys of all settings, in display order.
    pub fn keys() -> impl Iterator<Item = &'static str> {
        settings::all().map(|setting| setting.key)
    }

    /// Returns the source of `key`'s value, for messages.
    fn origin(&self, key: &str) -> String {
        self.origins.get(key).cloned().unwrap_or_else(|| "default".to_owned())
    }
}
