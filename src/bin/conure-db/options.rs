//! Options that depend on both the settings and the machine's memory.

use conuredb::config::Config;
use conuredb::env::Random;
use conuredb::http;
use conuredb::logs::LogSwitch;
use conuredb::os::{OsRandom, process};
use conuredb::types::hash_of;

/// Returns the size of the page cache: `configured`, or a quarter of the memory if that is 0. Unused cache takes no memory.
pub fn cache_bytes(configured: usize) -> usize {
    const FALLBACK_MEMORY_BYTES: u64 = 512 << 20;
    let quarter_of_memory = process::memory_bytes().unwrap_or(FALLBACK_MEMORY_BYTES) / 4;
    if configured == 0 { quarter_of_memory as usize } else { configured }
}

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
        is_reachable: config.reachable_http().or(config.reachable_etcd()).is_some(),
        admin_token: config
            .admin_token
            .as_ref()
            .map(|token| hash_of(&String::from_utf8_lossy(token.expose()))),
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
    .fitted_to_memory(process::memory_bytes())
}
