//! The old-backup fault: a node's data directory is replaced with an earlier copy.
//!
//! The node has lost entries that it acknowledged, so as a voter it could cause committed writes to be lost. The leader
//! detects the regression. The node must then stop participating, and log the cause and the remedy.

use std::time::Instant;

use conure_harness::{DEFAULT_TIMEOUT, POLL_INTERVAL, until};
use conuredb::client::Stats;

use crate::Failure;
use crate::disks::copy;
use crate::faults::Faults;

/// The text that the node logs when the regression is detected.
const ROLLBACK_LOG_MESSAGE: &str = "is missing entries that this node acknowledged";

/// The number of operations between taking the copy and restoring it, so that the log has advanced.
const OPS_AFTER_COPY: u64 = 200;

pub async fn inject(faults: &mut Faults<'_>) -> Result<String, Failure> {
    let victim = faults.follower().await?;
    let name = faults.fleet.name(victim).to_owned();
    let data = faults.fleet.nodes[victim].data_dir().to_owned();
    let backup = faults.fleet.nodes[victim].home().join("old-backup");
    faults.fleet.nodes[victim].terminate().await?;
    copy(&data, &backup)?;
    faults.fleet.start(victim).await?;
    faults.fleet.wait_until_healthy().await?;
    let term = term(faults).await?;
    // The log may have grown since the copy, so this is an upper bound on the copy's last index.
    let copied_index = stats(faults, victim).await?.last_log_index;
    let goal = faults.workload.operations() + OPS_AFTER_COPY;
    let deadline = Instant::now() + DEFAULT_TIMEOUT;
    while faults.workload.operations() < goal && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    faults.fleet.wait_until_healthy().await?;
    // A ready node may still lag. Only the leader's match index shows what it has acknowledged.
    until(
        &format!("{name} to acknowledge more than entry {copied_index}"),
        DEFAULT_TIMEOUT,
        async || {
            let leader = faults.fleet.leader().await.ok()?;
            let peers = stats(faults, leader).await.ok()?.peers;
            // The victim may have become the leader, and then has no match index.
            (leader == victim || peers.get(&name)?.match_index? > copied_index).then_some(())
        },
    )
    .await?;
    faults.fleet.nodes[victim].kill()?;
    faults.fleet.nodes[victim].wipe()?;
    if std::fs::rename(&backup, &data).is_err() {
        // The rename fails across file systems. Remove the source, so that the next copy does not find its files.
        copy(&backup, &data)?;
        std::fs::remove_dir_all(&backup)?;
    }
    let before = faults.fleet.nodes[victim].log_lines(ROLLBACK_LOG_MESSAGE).len();
    faults.fleet.start(victim).await?;
    let deadline = Instant::now() + DEFAULT_TIMEOUT;
    while faults.fleet.nodes[victim].log_lines(ROLLBACK_LOG_MESSAGE).len() == before {
        // Only the leader that received the acknowledgements can detect the regression; a new leader cannot.
        if self::term(faults).await? != term {
            faults.fleet.nodes[victim].kill()?;
            faults.replace_disk(victim).await?;
            return Ok(format!("{name}, undetectable because the leader changed"));
        }
        if Instant::now() > deadline {
            faults.findings.violation(format_args!(
                "{name} participates in the cluster with an old copy of its disk"
            ));
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    // The node must remember the regression across a restart.
    faults.fleet.nodes[victim].kill()?;
    faults.fleet.start(victim).await?;
    let reply = faults.fleet.http.get(format!("{}/readyz", faults.fleet.nodes[victim].url())).await;
    if reply.is_ok_and(|reply| reply.status == 200) {
        faults.findings.violation(format_args!(
            "{name} became ready after a restart, although its disk was rolled back"
        ));
    }
    faults.fleet.nodes[victim].kill()?;
    faults.replace_disk(victim).await?;
    Ok(name)
}

/// Returns a node's Raft statistics.
async fn stats(faults: &Faults<'_>, node: usize) -> Result<Stats, Failure> {
    let url = format!("{}/raft/stats", faults.fleet.nodes[node].url());
    let description = format!("{} to report its Raft statistics", faults.fleet.name(node));
    Ok(until(&description, DEFAULT_TIMEOUT, async || faults.fleet.http.get_json(url.clone()).await)
        .await?)
}

/// Returns the leader's term.
async fn term(faults: &Faults<'_>) -> Result<u64, Failure> {
    let leader = faults.fleet.leader().await?;
    let status = faults.fleet.status(leader).await.ok_or("the leader did not respond")?;
    Ok(status.term)
}
