//! The flags of `conure-db`.
//!
//! Flags are kept as raw text and parsed by the table in `settings`, so that an invalid value produces the same error
//! from every source. Each top-level key has its own flag, except for the secrets that `conure-db init` writes into a file. Nested keys
//! use `--set`.

use clap::Parser;

/// Run a node of ConureDB, a distributed key-value store.
///
/// Settings come from four sources, each overriding the previous ones: the defaults, the configuration file,
/// environment variables (such as CONURE_NODE_ID or CONURE_LIMITS__MAX_VALUE_BYTES), and flags.
#[derive(Parser, Clone, Debug, Default)]
#[command(name = "conure-db", version)]
pub struct Cli {
    /// YAML configuration file
    #[arg(long, value_name = "PATH", env = "CONURE_CONFIG")]
    pub config: Option<String>,

    /// Print the effective settings and their sources, then exit
    #[arg(long)]
    pub check_config: bool,

    /// Name of this node, unique in its cluster [default: node1]
    #[arg(long, value_name = "NAME")]
    pub node_id: Option<String>,

    /// Directory for all of this node's data [default: ./data]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,

    /// Listen address for Raft traffic from other nodes [default: 127.0.0.1:7001]
    #[arg(long, value_name = "HOST:PORT")]
    pub raft_addr: Option<String>,

    /// Raft address advertised to other nodes [default: --raft-addr]
    #[arg(long, value_name = "HOST:PORT")]
    pub raft_advertise_addr: Option<String>,

    /// Listen address of the HTTP API; omit the host to listen on all interfaces [default: :8081, or 127.0.0.1:8081 with --tls-dir]
    #[arg(long, value_name = "HOST:PORT")]
    pub http_addr: Option<String>,

    /// Listen address for HTTPS [default: with --tls-dir, port 8443 on the host of --http-addr]
    #[arg(long, value_name = "HOST:PORT")]
    pub https_addr: Option<String>,

    /// Directory with ca.crt, tls.crt and tls.key, as created by `conure-db cert`; enables TLS for clients and between
    /// nodes
    #[arg(long, value_name = "DIR")]
    pub tls_dir: Option<String>,

    /// Also allow unencrypted connections between nodes, while a cluster migrates to TLS
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub tls_mixed: Option<String>,

    /// With TLS, let the ports without it serve other machines if they listen for them [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub plain_http: Option<String>,

    /// Give other machines full access while the store has no users, and admit them as nodes without a cluster secret
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub open: Option<String>,

    /// In a container on a bridge, serve its gateway like this machine; the image sets this
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub trust_gateway: Option<String>,

    /// Let loopback clients read /status, /raft/config and /raft/stats without credentials
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub local_status: Option<String>,

    /// Start or join without these protections, which the node or its store has had: login, client_cert_auth, cluster_secret, tls,
    /// encryption
    #[arg(long, value_name = "NAMES")]
    pub drop_protections: Option<String>,

    /// Require a client certificate signed by the CA on every client port, loopback included
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub client_cert_auth: Option<String>,

    /// Serve the web console at /ui/ [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub console: Option<String>,

    /// HTTP URL advertised to clients [default: derived from --http-addr]
    #[arg(long, value_name = "URL")]
    pub http_advertise_addr: Option<String>,

    /// Listen address of the bare-key API, where every URL path is a key [default: disabled]
    #[arg(long, value_name = "HOST:PORT")]
    pub bare_http_addr: Option<String>,

    /// Listen address of the etcd API, or `none` to disable it [default: 127.0.0.1:2379, if that is free]
    #[arg(long, value_name = "HOST:PORT")]
    pub etcd_addr: Option<String>,

    /// URL advertised to etcd clients [default: derived from --etcd-addr]
    #[arg(long, value_name = "URL")]
    pub etcd_advertise_url: Option<String>,

    /// Comma-separated web origins that may send requests to this node from a browser [default: none]
    #[arg(long, value_name = "ORIGINS")]
    pub http_origins: Option<String>,

    /// Comma-separated additional host names that clients on this machine may use in the Host header, which is checked
    /// to prevent DNS rebinding; IP addresses and local names are always allowed, and * allows any [default: none]
    #[arg(long, value_name = "NAMES")]
    pub http_hosts: Option<String>,

    /// Bootstrap a new cluster if the data directory is empty [default: true, false with --seeds, --cluster or --join]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub bootstrap: Option<String>,

    /// Comma-separated HTTP addresses of existing members to join through
    #[arg(long, value_name = "URLS")]
    pub seeds: Option<String>,

    /// Comma-separated Raft addresses of all nodes, identical on every node; the first one bootstraps the cluster
    #[arg(long, value_name = "HOST:PORT,...")]
    pub cluster: Option<String>,

    /// Only join an existing cluster; never bootstrap a new one
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub join: Option<String>,

    /// Exit when this node is removed from its cluster
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub exit_when_removed: Option<String>,

    /// Also serve an eventually consistent store under /eventual
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub eventual: Option<String>,

    /// Shared secret that authenticates nodes to each other; prefer --cluster-secret-file, because other local users
    /// can see flags
    #[arg(long, value_name = "TEXT")]
    pub cluster_secret: Option<String>,

    /// File that contains the cluster secret
    #[arg(long, value_name = "PATH")]
    pub cluster_secret_file: Option<String>,

    /// Also accept nodes without a secret, while a cluster gets its first one
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub cluster_secret_mixed: Option<String>,

    /// Previous cluster secret during a rotation; accepted for as long as it is set
    #[arg(long, value_name = "TEXT")]
    pub former_cluster_secret: Option<String>,

    /// File that contains the previous cluster secret
    #[arg(long, value_name = "PATH")]
    pub former_cluster_secret_file: Option<String>,

    /// File that contains a token with full access, for the first login or for recovery when no admin is left
    #[arg(long, value_name = "PATH")]
    pub admin_token_file: Option<String>,

    /// File that contains the password of the admin root, whom a store without users gets before it serves any client
    #[arg(long, value_name = "PATH")]
    pub root_password_file: Option<String>,

    /// Handling of writes at a follower: forward them to the leader, or redirect the client [default: forward]
    #[arg(long, value_name = "MODE")]
    pub follower_mode: Option<String>,

    /// Timeout of a linearizable read [default: 3s]
    #[arg(long, value_name = "DURATION")]
    pub barrier_timeout: Option<String>,

    /// Log filter: a level, optionally with levels per target (info,conuredb::http=debug) [default: info]
    #[arg(long, value_name = "FILTER")]
    pub log_level: Option<String>,

    /// Log format: text or json [default: text]
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<String>,

    /// Which requests the audit log records, with their caller: none, changes (of the cluster, users or roles, plus
    /// backups and denied requests) or all [default: changes]
    #[arg(long, value_name = "LEVEL")]
    pub audit: Option<String>,

    /// Log requests that take longer than this; 0s disables it [default: 1s]
    #[arg(long, value_name = "DURATION")]
    pub log_slow_request: Option<String>,

    /// Threads that serve clients, for each of HTTP and the etcd API [default: 0, one per available CPU, from 2 to 16]
    #[arg(long, value_name = "COUNT")]
    pub workers: Option<String>,

    /// Memory that the node divides into its budgets [default: 0, that of the machine or container]
    #[arg(long, value_name = "SIZE")]
    pub memory_bytes: Option<String>,

    /// Memory that the node can count on without a limit, such as a pod's request [default: 0, none]
    #[arg(long, value_name = "SIZE")]
    pub memory_request_bytes: Option<String>,

    /// Size of the store from which writes that grow it are refused [default: 0, no limit]
    #[arg(long, value_name = "SIZE")]
    pub quota_bytes: Option<String>,

    /// Back up continuously to an existing directory, or to s3://, gs:// or az://BUCKET/PATH [default: none]
    #[arg(long, value_name = "LOCATION")]
    pub backup_to: Option<String>,

    /// File with the keys that encrypt data files and backups, one per line; the first is in use [default: none]
    #[arg(long, value_name = "PATH")]
    pub encryption_key_file: Option<String>,

    /// Program that prints the encryption keys, with its arguments; run once at startup, without a shell
    #[arg(long, value_name = "COMMAND")]
    pub encryption_key_command: Option<String>,

    /// Set any setting by its key, such as limits.max_value_bytes=1MiB; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_and_value)]
    pub set: Vec<(String, String)>,

    /// The defaults of a mode such as `kvs` or `metastore`. Every other source overrides them.
    #[arg(skip)]
    pub defaults: Vec<(String, String)>,
}

impl Cli {
    /// Returns whether any flag was given. `--config` does not count, because it may come from the environment.
    pub fn has_flags(&self) -> bool {
        self.check_config || !self.settings().is_empty()
    }

    /// Returns the key, flag and text of each setting that was given.
    pub(super) fn settings(&self) -> Vec<(String, String, String)> {
        let top_level = [
            ("node_id", &self.node_id),
            ("data_dir", &self.data_dir),
            ("raft_addr", &self.raft_addr),
            ("raft_advertise_addr", &self.raft_advertise_addr),
            ("http_addr", &self.http_addr),
            ("https_addr", &self.https_addr),
            ("tls_dir", &self.tls_dir),
            ("tls_mixed", &self.tls_mixed),
            ("plain_http", &self.plain_http),
            ("open", &self.open),
            ("trust_gateway", &self.trust_gateway),
            ("local_status", &self.local_status),
            ("drop_protections", &self.drop_protections),
            ("client_cert_auth", &self.client_cert_auth),
            ("console", &self.console),
            ("http_advertise_addr", &self.http_advertise_addr),
            ("bare_http_addr", &self.bare_http_addr),
            ("etcd_addr", &self.etcd_addr),
            ("etcd_advertise_url", &self.etcd_advertise_url),
            ("http_origins", &self.http_origins),
            ("http_hosts", &self.http_hosts),
            ("bootstrap", &self.bootstrap),
            ("seeds", &self.seeds),
            ("cluster", &self.cluster),
            ("join", &self.join),
            ("exit_when_removed", &self.exit_when_removed),
            ("eventual", &self.eventual),
            ("cluster_secret", &self.cluster_secret),
            ("cluster_secret_file", &self.cluster_secret_file),
            ("cluster_secret_mixed", &self.cluster_secret_mixed),
            ("former_cluster_secret", &self.former_cluster_secret),
            ("former_cluster_secret_file", &self.former_cluster_secret_file),
            ("admin_token_file", &self.admin_token_file),
            ("root_password_file", &self.root_password_file),
            ("follower_mode", &self.follower_mode),
            ("barrier_timeout", &self.barrier_timeout),
            ("log_level", &self.log_level),
            ("log_format", &self.log_format),
            ("audit", &self.audit),
            ("log_slow_request", &self.log_slow_request),
            ("workers", &self.workers),
            ("memory_bytes", &self.memory_bytes),
            ("memory_request_bytes", &self.memory_request_bytes),
            ("quota_bytes", &self.quota_bytes),
            ("backup_to", &self.backup_to),
            ("encryption_key_file", &self.encryption_key_file),
            ("encryption_key_command", &self.encryption_key_command),
        ];
        let top_level = top_level.into_iter().filter_map(|(key, text)| {
            let flag = format!("--{}", key.replace('_', "-"));
            text.clone().map(|text| (key.to_owned(), flag, text))
        });
        let set =
            self.set.iter().map(|(key, text)| (key.clone(), "--set".to_owned(), text.clone()));
        top_level.chain(set).collect()
    }
}

/// Parses the `KEY=VALUE` argument of `--set`.
pub fn key_and_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) => Ok((key.trim().to_owned(), value.to_owned())),
        // The error of a flag would repeat the value, which may be a secret. That of an unknown setting does not.
        None if text.contains([':', ' ']) => Ok((text.to_owned(), String::new())),
        None => Err("expected KEY=VALUE, such as limits.max_value_bytes=1MiB".to_owned()),
    }
}
