//! Notices that a KVS node is more open than it was, or than its file suggests.
//!
//! The users and the secrets of such a node are not in its store, so a forgotten variable would open it silently. A marker
//! file therefore lists the protections with which it has ever run.

use conuredb::actors::messages::replica::SettingsProblem;
use conuredb::config::Config;
use conuredb::health_code::HealthCode;
use conuredb::storage::disk::Disk;
use conuredb::storage::marker::Marker;

/// Records the protections of a node that has started, and returns the problems of its settings.
pub fn review(config: &Config, has_users: bool, disk: &dyn Disk) -> Vec<SettingsProblem> {
    let has_login = has_users || config.admin_token.is_some();
    [lost_protections(config, has_users, disk), exposed_port(config, has_login)]
        .into_iter()
        .flatten()
        .collect()
}

fn lost_protections(config: &Config, has_users: bool, disk: &dyn Disk) -> Option<SettingsProblem> {
    let protections = [
        ("users_file", has_users),
        // Users take the place of the token.
        ("admin_token_file", config.admin_token.is_some() && !has_users),
        ("client_cert_auth", config.client_cert_auth),
        ("cluster_secret", config.cluster_secret.is_some()),
        ("tls_dir", config.tls_dir.is_some()),
    ];
    let (name, marker) = (&config.node_id, Marker::PROTECTIONS);
    let problem = |detail| {
        let remedy = format!(
            "Restart it with its earlier settings. If the change is intended, delete {} and restart it.",
            disk.locate(marker.name())
        );
        SettingsProblem::new(HealthCode::ProtectionLost.as_str(), detail, remedy)
    };
    let earlier = match marker.read(disk) {
        Ok(text) => text.unwrap_or_default(),
        Err(error) => {
            return Some(problem(format!("{name} cannot read which protections it had: {error}")));
        }
    };
    let is_lost = |key: &str, is_set: bool| {
        !is_set && earlier.contains(key) && !(key == "admin_token_file" && has_users)
    };
    let recorded = protections.iter().filter(|(key, is_set)| *is_set || is_lost(key, *is_set));
    let text = Vec::from_iter(recorded.map(|(key, _)| *key)).join(" ");
    if text != earlier
        && let Err(error) = marker.write(disk, &text)
    {
        log::warn!("failed to record the protections of this node: {error}");
    }
    let lost = Vec::from_iter(
        protections.iter().filter(|(key, is_set)| is_lost(key, *is_set)).map(|(key, _)| *key),
    );
    let is_open = !has_users && config.admin_token.is_none() && !config.client_cert_auth;
    let effect = if is_open { "; every client has full access" } else { "" };
    (!lost.is_empty()).then(|| {
        problem(format!(
            "{name} has started without {}, which it had before{effect}",
            lost.join(" and ")
        ))
    })
}

fn exposed_port(config: &Config, has_login: bool) -> Option<SettingsProblem> {
    let address = config.https_addr.as_ref().filter(|it| !it.is_loopback())?;
    (config.http_addr.is_loopback() && !has_login && !config.client_cert_auth).then(|| {
        let (name, port) = (&config.node_id, address.port);
        SettingsProblem::new(
            HealthCode::OpenAccess.as_str(),
            format!("{name} has a loopback bind_address, but anyone on the network has full access through HTTPS port {port}"),
            format!("Set `users_file`, `CONURE_CLIENT_CERT_AUTH=true` or `CONURE_HTTPS_ADDR=127.0.0.1:{port}`."),
        )
    })
}
