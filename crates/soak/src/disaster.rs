//! The end of a soak test: all nodes are killed under load, and the cluster is restored from its continuous backup.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use conure_harness::{DEFAULT_TIMEOUT, until};
use reqwest::Method;
use serde_json::Value;

use crate::Failure;
use crate::findings::Findings;
use crate::fleet::Fleet;
use crate::verify::scan;

const PREFIX: &str = "disaster/";
const LOAD: Duration = Duration::from_secs(3);

/// Returns the flags with which nodes back up to a folder in `directory`.
pub fn flags(directory: &Path, is_encrypted: bool) -> Result<Vec<String>, Failure> {
    let (bucket, key) = (directory.join("bucket"), directory.join("key"));
    std::fs::create_dir(&bucket)?;
    std::fs::write(&key, format!("{:064x}", rand::random::<u128>()))?;
    let key = is_encrypted.then(|| format!("--encryption-key-file={}", key.display()));
    Ok([format!("--backup-to={}", bucket.display())].into_iter().chain(key).collect())
}

pub async fn kill_and_restore(
    fleet: &mut Fleet,
    flags: &[String],
    findings: &Findings,
) -> Result<(), Failure> {
    let backed_up = async || {
        let url = fleet.nodes[fleet.leader().await.ok()?].url();
        let status: Value = fleet.http.get_json(format!("{url}/status")).await?;
        Some((
            url,
            status["backup"]["revision"].as_u64().filter(|_| status["backup"]["state"] == "ok")?,
        ))
    };
    let (url, _) = until("a current backup", DEFAULT_TIMEOUT, backed_up).await?;
    let (started, mut writes) = (Instant::now(), Vec::new());
    while started.elapsed() < LOAD {
        let key = format!("{PREFIX}{}", writes.len());
        let reply =
            fleet.http.send(Method::PUT, format!("{url}/kv/{key}"), &[], Bytes::new()).await;
        let revision = reply
            .ok()
            .filter(|it| it.status == 200)
            .and_then(|it| it.numeric_header("x-conure-revision"));
        writes.extend(revision.map(|revision| (key, revision, Instant::now())));
    }
    let (_, reported) = until("a current backup", DEFAULT_TIMEOUT, backed_up).await?;
    let killed_at = Instant::now();
    fleet.nodes.iter_mut().try_for_each(|node| node.kill())?;
    fleet.nodes.iter().try_for_each(|node| node.wipe())?;
    let flags =
        [flags, &fleet.security_flags(0), &["--set=backup.restore_if_empty=true".into()]].concat();
    fleet.nodes[0].set_flags(&flags);
    fleet.start(0).await?;
    fleet.leader().await?;
    let restored = BTreeSet::from_iter(scan(fleet, 0, PREFIX).await?.items.into_keys());
    let lost = Vec::from_iter(writes.iter().filter(|(key, ..)| !restored.contains(key.as_bytes())));
    for (key, ..) in lost.iter().filter(|(_, revision, _)| *revision <= reported) {
        findings.lost(format_args!("{key}, which was reported as backed up"));
    }
    let age = lost.first().map_or(Duration::ZERO, |(.., at)| killed_at - *at);
    findings.log(format_args!(
        "killed all nodes and restored the backup: {} of the last {} writes are missing, the oldest by {age:.0?}",
        lost.len(),
        writes.len()
    ));
    Ok(())
}
