//! The options of a node and of its servers, derived from the settings and the machine's memory.

use std::collections::BTreeSet;
use std::sync::Arc;

use actix::ArbiterHandle;
use conure_base::config::{self, Config};
use conure_base::protections::{ProtectionKind, Protections};
use conure_node::actors::backup::BackupOptions;
use conure_node::actors::node::{
    LogOptions, NodeOptions, Protection, RaftTiming, Rules, Secret, StartOptions, StoreOptions,
    Threads, USUAL_CHECKPOINT_ENTRIES,
};
use conure_storage::codec::MAX_ENCODED_BYTES;
use conure_storage::storage::backup::etcd::EtcdImportOptions;
use conuredb::env::{Machine, Random};
use conuredb::frontend::hash_password;
use conuredb::frontend::options::AdminToken;
use conuredb::http;
use conuredb::logs::LogSwitch;
use conuredb::os::OsRandom;
use conuredb::os::machine::OsMachine;
use conuredb::types::{Compression, NEWEST_LEVEL, Retention, TokenHash, hash_of};

use crate::capacity::memory_plan;

/// Creates the options that the HTTP API and the etcd API share.
pub fn http_options(config: &Config, log: LogSwitch) -> http::HttpOptions {
    http::HttpOptions {
        node_name: config.node_id.clone(),
        mode: "cluster".into(),
        follower_mode: config.follower_mode,
        log,
        audit: config.audit,
        slow_request: config.log_slow_request,
        origins: config.http_origins.clone(),
        hosts: config.http_hosts.clone(),
        machine: machine(config),
        is_open: config.open,
        has_local_status: config.local_status,
        is_secret_mixed: config.cluster_secret_mixed,
        admin_token: AdminToken::new(config.admin_token.as_ref().map(admin_token_hash)),
        client_cert_auth: config.client_cert_auth,
        console: config.console,
        node_secrets: [&config.cluster_secret, &config.former_cluster_secret]
            .into_iter()
            .flatten()
            .map(|secret| secret.expose().to_vec().into())
            .collect(),
        request_id_base: OsRandom.next_u64(),
        lease_reads: !config.raft.lease_clock_drift.is_zero(),
        limits: config.limits.clone(),
        timeouts: config.timeouts.clone(),
        barrier_timeout: config.barrier_timeout,
        ..http::HttpOptions::default()
    }
}

pub fn machine(config: &Config) -> Arc<dyn Machine> {
    Arc::new(OsMachine::new(config.trust_gateway))
}

/// Returns the protections of the settings that all modes share.
pub fn protections(config: &Config) -> Protections {
    let select = |kinds: &[(ProtectionKind, bool)]| {
        BTreeSet::from_iter(kinds.iter().filter(|(_, is_set)| *is_set).map(|(kind, _)| *kind))
    };
    let present = select(&[
        (ProtectionKind::Login, config.admin_token.is_some()),
        (ProtectionKind::ClientCertAuth, config.client_cert_auth),
        (ProtectionKind::ClusterSecret, peer_secret(config).is_required()),
        (ProtectionKind::Tls, config.has_tls() && !config.tls_mixed),
    ]);
    // A cluster can pass through a mixed setting in either direction.
    let mut dropped = select(&[
        (ProtectionKind::ClusterSecret, config.cluster_secret_mixed),
        (ProtectionKind::Tls, config.tls_mixed),
    ]);
    dropped.extend(&config.drop_protections);
    Protections { present, dropped }
}

pub fn node_options(config: &Config, consensus: ArbiterHandle) -> NodeOptions {
    let memory = memory_plan(config);
    NodeOptions {
        name: config.node_id.clone(),
        raft_addr: config.raft_addr.to_string(),
        raft_advertise_addr: Some(config.raft_advertise().to_string()),
        http_advertise_addr: config.http_advertise().to_string(),
        // Set later, once the port is bound.
        etcd_url: None,
        founds: config.bootstrap.unwrap_or(!config.join && config.seeds.is_empty()),
        seeds: config.seeds.iter().map(ToString::to_string).collect(),
        is_eventual: false,
        cluster: config.cluster.iter().map(ToString::to_string).collect(),
        secret: peer_secret(config),
        newest_level: NEWEST_LEVEL,
        timing: RaftTiming {
            heartbeat_interval: config.raft.heartbeat_interval,
            election_timeout_min: config.raft.election_timeout_min,
            election_timeout_max: config.raft.election_timeout_max,
            checkpoint_entries: USUAL_CHECKPOINT_ENTRIES,
            checkpoint_bytes: config.raft.checkpoint_log_bytes,
            keep_entries: config.raft.keep_log_entries,
            snapshot_bytes_per_second: config.raft.snapshot_bytes_per_second,
            lease_clock_drift: Some(config.raft.lease_clock_drift).filter(|drift| !drift.is_zero()),
        },
        retention: Retention {
            changes: config.storage.history_max_changes,
            bytes: config.storage.history_max_bytes,
            age_ms: config.storage.history_age_ms(),
        },
        store: StoreOptions { cache_bytes: memory.cache_bytes() },
        log: LogOptions {
            segment_bytes: config.storage.log_segment_bytes,
            // This is not `limits.max_value_bytes`, because the log also holds entries from peers, which may be
            // configured to accept larger values.
            max_payload_bytes: MAX_ENCODED_BYTES,
            max_staged_bytes: memory.log_backlog_bytes(),
            nonce: rand::random(),
            ..LogOptions::default()
        },
        rules: Rules {
            remove_dead_after: Some(config.membership.remove_dead_after)
                .filter(|after| !after.is_zero()),
            odd_voters: config.membership.odd_voters,
            replace_damaged: config.membership.replace_damaged,
            rejoins: config.membership.rejoin,
        },
        threads: Threads::Dedicated { consensus },
    }
}

/// Returns the settings that apply to every store of a process.
pub fn start_options(config: &Config, protection: Protection) -> StartOptions {
    StartOptions {
        protection,
        compression: config.compression,
        quota_bytes: config.quota_bytes,
        has_fixed_history_changes: config.origins.contains_key("storage.history_max_changes"),
        has_fixed_history_bytes: config.origins.contains_key("storage.history_max_bytes"),
        scrub_bytes_per_second: config.storage.scrub_bytes_per_second,
        checks_health: true,
        listen_time: config.membership.listen_time,
        drain_timeout: config.timeouts.drain,
        admits_nodes_without_secret: config.admin_token.is_none() && !config.client_cert_auth,
        ..StartOptions::new(memory_plan(config))
    }
}

/// Returns the options for importing an etcd snapshot with its users.
pub fn import_options(compression: Compression) -> EtcdImportOptions {
    EtcdImportOptions { compression, with_accounts: true, ..EtcdImportOptions::default() }
}

pub fn root_password_hash(config: &Config) -> Result<Option<String>, String> {
    if let Some(hash) = &config.root_password_hash {
        return Ok(Some(String::from_utf8_lossy(hash.expose()).into_owned()));
    }
    let password =
        config.root_password.as_ref().map(|it| String::from_utf8_lossy(it.expose_literal()));
    password.map(|password| hash_password(&password, OsRandom.next_u128())).transpose()
}

pub fn admin_token_hash(token: &config::Secret) -> TokenHash {
    hash_of(&String::from_utf8_lossy(token.expose()))
}

pub fn peer_secret(config: &Config) -> Secret {
    match &config.former_cluster_secret {
        Some(previous) => secret(config.cluster_secret.as_ref()).after(secret(Some(previous))),
        None if config.cluster_secret_mixed => {
            secret(config.cluster_secret.as_ref()).after(Secret::default())
        }
        None => secret(config.cluster_secret.as_ref()),
    }
}

fn secret(configured_secret: Option<&config::Secret>) -> Secret {
    configured_secret.map_or_else(Secret::default, |configured_secret| {
        Secret::new(configured_secret.expose().to_vec())
    })
}

/// Returns the options for backing up to a folder of the location, if there is one.
pub fn backup_options(config: &Config, folder: &str) -> Result<Option<BackupOptions>, String> {
    let location =
        config.backup_to.as_ref().map(|location| conuredb::os::location::open(location, folder));
    Ok(location
        .transpose()?
        .map(|it| BackupOptions::new(it, config.backup.clone(), config.timeouts.shutdown)))
}
