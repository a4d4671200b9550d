//! Constraints between settings that are each valid on their own.

use std::time::Duration;

use super::error::{ConfigError, ConfigErrors};
use super::{Config, HostPort, Place, paths, tls};

/// The space that a log record may need in addition to its value: the key, the entry's other fields, and headers.
const RECORD_OVERHEAD_BYTES: u64 = 1024 * 1024;

/// The minimum of `membership.remove_dead_after`. A shorter outage may be just a restart.
const MIN_REMOVE_DEAD_AFTER: Duration = Duration::from_secs(10);

/// The block size in which log segments are written.
const SEGMENT_UNIT_BYTES: u64 = 4_096;

impl Config {
    /// Checks that the settings are consistent with each other. [`Config::load`] already does this.
    pub fn check(&self) -> Result<(), ConfigErrors> {
        let mut errors = Vec::new();
        check(self, &mut errors);
        match errors.is_empty() {
            true => Ok(()),
            false => Err(ConfigErrors(errors)),
        }
    }
}

/// Adds warnings about settings that work together, but probably not as intended.
pub(crate) fn warn(config: &mut Config) {
    let derived = config.etcd_advertise().filter(|_| config.etcd_advertise_url.is_none());
    if let Some((addr, url)) = config.reachable_etcd().zip(derived)
        && url.at.is_loopback()
    {
        config.warnings.push(format!(
            "the etcd API listens on {addr} but advertises the loopback URL {url}, so remote clients that take their \
             endpoints from the member list cannot connect; set etcd_advertise_url to a URL that they can reach"
        ));
    }
}

pub(crate) fn check(config: &Config, errors: &mut Vec<ConfigError>) {
    tls::check(config, errors);
    let mut conflict = |keys: &[&'static str], problem: String, remedy| {
        let keys = keys.iter().map(|&key| (key, config.origin(key))).collect();
        errors.push(ConfigError::Conflict { keys, problem, mend: remedy });
    };

    let is_standalone = config.bootstraps() && config.seeds.is_empty();
    match &config.raft_advertise_addr {
        None if config.raft_addr.is_wildcard() && !is_standalone => conflict(
            &["raft_addr"],
            format!("peers cannot connect to {}, which is a wildcard address", config.raft_addr),
            "set raft_advertise_addr to the host and port at which peers reach this node, such as node1:7001",
        ),
        Some(addr) if addr.is_wildcard() => conflict(
            &["raft_advertise_addr"],
            format!("peers cannot connect to {addr}, which is a wildcard address"),
            "set it to the host and port at which peers reach this node, such as node1:7001",
        ),
        _ => {}
    }
    for (key, is_set) in [
        ("raft_advertise_addr", config.raft_advertise_addr.is_some()),
        ("cluster", !config.cluster.is_empty()),
    ] {
        if is_set && config.raft_addr.port == 0 {
            conflict(
                &["raft_addr", key],
                "peers would be given a fixed port, but port 0 lets the system choose one"
                    .to_owned(),
                "give raft_addr a fixed port, or remove the other setting and join with seeds",
            );
        }
    }
    if let Some(addr) = config.http_advertise_addr.as_ref().filter(|addr| addr.at.is_wildcard()) {
        conflict(
            &["http_advertise_addr"],
            format!("clients cannot connect to {addr}, which is a wildcard address"),
            "set it to the URL at which clients reach this node, such as http://node1:8081",
        );
    }
    if let Some(url) = config.etcd_advertise_url.as_ref().filter(|url| url.at.is_wildcard()) {
        conflict(
            &["etcd_advertise_url"],
            format!("clients cannot connect to {url}, which is a wildcard address"),
            "set it to the URL at which clients reach this node, such as http://node1:2379",
        );
    }
    if config.seeds.iter().any(|seed| seed.at.is_wildcard()) {
        conflict(
            &["seeds"],
            "one of the seeds is a wildcard address, which cannot be connected to".to_owned(),
            "give the host of each seed, such as http://node1:8081",
        );
    }
    let has_secret = config.cluster_secret.is_some() || config.cluster_secret_file.is_some();
    let root_password = ["root_password_file", "root_password_hash"];
    let root_password = root_password.into_iter().find(|key| config.origins.contains_key(key));
    if let Some(key) = root_password
        && !has_secret
        && (config.cluster.len() > 1 || !config.seeds.is_empty())
    {
        conflict(
            &[key],
            "nodes cannot join a cluster with users unless they have a cluster secret".to_owned(),
            "set the same cluster_secret_file on all nodes",
        );
    }
    let has_former_secret =
        config.former_cluster_secret.is_some() || config.former_cluster_secret_file.is_some();
    if config.cluster_secret_mixed && (!has_secret || has_former_secret) {
        conflict(
            &["cluster_secret_mixed"],
            "this setting is only for the first cluster secret".to_owned(),
            "set cluster_secret_file and no former secret, or remove it",
        );
    }
    if let Some(url) = config.http_advertise_addr.as_ref().filter(|_| config.has_tls()) {
        let (key, listener) = match &config.https_addr {
            Some(https) if url.is_https => ("https_addr", https),
            _ => ("http_addr", &config.http_addr),
        };
        if !config.origins.contains_key(key)
            && listener.is_loopback()
            && listener.port == url.at.port
            && !url.at.is_loopback()
        {
            conflict(
                &["http_advertise_addr", key],
                format!(
                    "the node advertises {url}, but with TLS that port listens only on {listener}"
                ),
                "advertise the HTTPS port, and set the listen address of each port that other machines should reach",
            );
        }
    }
    let dead_after = config.membership.remove_dead_after;
    if !dead_after.is_zero() && dead_after < MIN_REMOVE_DEAD_AFTER {
        conflict(
            &["membership.remove_dead_after"],
            "the time is so short that a restarting node would be removed".to_owned(),
            "set it to at least 10s, or to 0s to disable removal",
        );
    }
    // The default etcd address is no conflict: the node runs without it if the port is in use.
    let etcd = config.etcd_addr.as_ref().filter(|_| config.requires_etcd());
    let listeners: Vec<(&str, &HostPort)> =
        config.listeners().chain(etcd.map(|addr| ("etcd_addr", addr))).collect();
    for (number, &(other_key, other_addr)) in listeners.iter().enumerate() {
        for &(key, addr) in &listeners[..number] {
            let may_share = (key, other_key) == ("http_addr", "bare_http_addr");
            if !overlap(addr, other_addr) || may_share && config.serves_only_bare() {
                continue;
            }
            let remedy = match may_share {
                true => {
                    "use different ports, or set both to the same address to serve only the bare-key API"
                }
                false => "use different ports",
            };
            conflict(&[key, other_key], format!("both listen on port {}", addr.port), remedy);
        }
    }
    for (key, is_set) in [
        ("https_addr", config.https_addr.is_some()),
        ("tls_mixed", config.tls_mixed),
        ("client_cert_auth", config.client_cert_auth),
    ] {
        if is_set && !config.has_tls() {
            conflict(
                &[key],
                "this setting requires a TLS certificate".to_owned(),
                "set tls_dir to a directory with ca.crt, tls.crt and tls.key; generate them with `conure-db cert`",
            );
        }
    }
    if config.join && config.bootstrap == Some(true) {
        conflict(
            &["join", "bootstrap"],
            "join forbids bootstrapping a cluster, but bootstrap requires it".to_owned(),
            "remove one of them",
        );
    }
    if config.exit_when_removed && config.membership.rejoin {
        conflict(
            &["exit_when_removed", "membership.rejoin"],
            "a removed node cannot both exit and request to rejoin".to_owned(),
            "remove one of them",
        );
    }
    if config.cluster.iter().any(HostPort::is_wildcard) {
        conflict(
            &["cluster"],
            "one of the addresses is a wildcard address, which cannot be connected to".to_owned(),
            "give the host of each node, such as node1:7001,node2:7001,node3:7001",
        );
    }
    for (key, is_set) in
        [("bootstrap", config.bootstrap.is_some()), ("seeds", !config.seeds.is_empty())]
    {
        if is_set && !config.cluster.is_empty() {
            conflict(
                &["cluster", key],
                "the cluster list already determines which node bootstraps and which nodes join"
                    .to_owned(),
                "remove one of them; use cluster when all nodes form the cluster together",
            );
        }
    }
    let given_twice = [
        (
            ["encryption_key_file", "encryption_key_command"],
            config.encryption_key_file.is_some() && config.encryption_key_command.is_some(),
        ),
        (
            [
                "encryption_key",
                if config.encryption_key_file.is_some() {
                    "encryption_key_file"
                } else {
                    "encryption_key_command"
                },
            ],
            config.encryption_key.is_some()
                && (config.encryption_key_file.is_some()
                    || config.encryption_key_command.is_some()),
        ),
        (
            ["root_password_hash", "root_password_file"],
            config.root_password_hash.is_some() && config.root_password_file.is_some(),
        ),
        (
            ["cluster_secret", "cluster_secret_file"],
            config.cluster_secret.is_some() && config.cluster_secret_file.is_some(),
        ),
        (
            ["former_cluster_secret", "former_cluster_secret_file"],
            config.former_cluster_secret.is_some() && config.former_cluster_secret_file.is_some(),
        ),
    ];
    for (keys, _) in given_twice.iter().filter(|(_, is_twice)| *is_twice) {
        conflict(keys, "the secret is given twice".to_owned(), "remove one of them");
    }

    if config
        .encryption_key_file
        .as_ref()
        .is_some_and(|file| paths::is_inside(file, &config.data_dir))
    {
        conflict(
            &["encryption_key_file", "data_dir"],
            "the key is inside the data directory, so every copy of the data would contain it"
                .to_owned(),
            "keep the key elsewhere, preferably on another device",
        );
    }

    match config.backup_to.as_ref().map(|location| &location.0) {
        Some(Place::Directory(path)) if paths::is_inside(path, &config.data_dir) => conflict(
            &["backup_to", "data_dir"],
            "the backup is inside the data directory, and would be lost with it".to_owned(),
            "choose a directory on another device, or a bucket",
        ),
        None if config.backup.restore_if_empty => conflict(
            &["backup.restore_if_empty"],
            "there is no backup to restore".to_owned(),
            "set backup_to to its location",
        ),
        _ => {}
    }

    let segment_bytes = config.storage.log_segment_bytes;
    for (limit, bytes, remedy) in [
        (
            "limits.max_value_bytes",
            config.limits.max_value_bytes,
            "set storage.log_segment_bytes to at least 1MiB more than limits.max_value_bytes",
        ),
        (
            "limits.max_txn_bytes",
            config.limits.max_txn_bytes,
            "set storage.log_segment_bytes to at least 1MiB more than limits.max_txn_bytes",
        ),
    ] {
        if segment_bytes < bytes as u64 + RECORD_OVERHEAD_BYTES {
            conflict(
                &[limit, "storage.log_segment_bytes"],
                "a log entry must fit in one segment, because only two segments are reserved for a full disk"
                    .to_owned(),
                remedy,
            );
        }
    }
    if !segment_bytes.is_multiple_of(SEGMENT_UNIT_BYTES) {
        conflict(
            &["storage.log_segment_bytes"],
            format!("{segment_bytes} is not a multiple of {SEGMENT_UNIT_BYTES}"),
            "use a whole number of MiB, such as 16MiB",
        );
    }

    let raft = &config.raft;
    if raft.election_timeout_min >= raft.election_timeout_max {
        conflict(
            &["raft.election_timeout_min", "raft.election_timeout_max"],
            "the minimum must be less than the maximum, because equal timeouts split votes repeatedly"
                .to_owned(),
            "set the maximum to twice the minimum",
        );
    }
    if raft.lease_clock_drift >= raft.election_timeout_min {
        conflict(
            &["raft.lease_clock_drift", "raft.election_timeout_min"],
            "the drift must be less than the timeout, or a read lease would never be valid"
                .to_owned(),
            "set the drift well below the timeout, such as 50ms for 1s, or to 0s to disable lease reads",
        );
    }
    if raft.heartbeat_interval * 2 > raft.election_timeout_min {
        conflict(
            &["raft.heartbeat_interval", "raft.election_timeout_min"],
            "one late heartbeat would start an election".to_owned(),
            "set the election timeout to at least three heartbeat intervals",
        );
    }
}

/// Returns whether two listen addresses conflict. Two names for the same host are not detected: the second bind then
/// fails with an error.
pub(crate) fn overlap(a: &HostPort, b: &HostPort) -> bool {
    a.port != 0 && a.port == b.port && (a.host == b.host || a.is_wildcard() || b.is_wildcard())
}
