//! The checks of a healthy cluster whose clients have stopped.

use std::collections::BTreeSet;

use conure_node::actors::messages::Consistency;
use conure_storage::storage::kv::model::State;
use memchr::memmem;
use tokio::time::{Duration, Instant, sleep};

use crate::client::{status, view};
use crate::environment::etcd_url;
use crate::features::Feature;
use crate::operator::Operator;
use crate::operator::convergence::{CONVERGENCE_TIMEOUT, POLL_INTERVAL, are_caught_up, converge};
use crate::reference::Reference;
use crate::slow_links::adjust_deadline;
use crate::timeline::Timeline;
use crate::workload::{MAX_TTL, Workload};

/// The time by which a record or lease may outlive its TTL in a healthy cluster: one expiry check by the leader, and
/// one write.
const MAX_EXPIRY_DELAY: Duration = Duration::from_secs(1);

/// The number of attempts at the final reads. An attempt can fail because it is the first to find corruption, or
/// because records are still expiring.
const VERIFY_ATTEMPTS: u32 = 6;

/// Parts of keys that clients write.
const PLAINTEXT: [&str; 2] = ["once/0/", "lease/1/"];

/// Waits until all TTLs have expired and the history matches the leader's retention. Writes have stopped, so everything
/// with a TTL must be gone after the longest one.
pub async fn wait_for_expiry_and_trimming(operator: &Operator) -> bool {
    let started_at = Instant::now();
    let max_delay = adjust_deadline(&operator.world, MAX_EXPIRY_DELAY);
    while started_at.elapsed() < adjust_deadline(&operator.world, CONVERGENCE_TIMEOUT) {
        let has_all_expired = has_all_expired(operator).await;
        if has_all_expired == Some(false) && started_at.elapsed() > MAX_TTL + max_delay {
            return false;
        }
        if has_all_expired == Some(true) && is_within_retention(operator).await == Some(true) {
            return true;
        }
        operator.supervise().await;
        sleep(POLL_INTERVAL).await;
    }
    false
}

/// Returns whether no record or lease is still due to expire.
async fn has_all_expired(operator: &Operator) -> Option<bool> {
    let world = &operator.world;
    let leader = status(world, &operator.names()[0]).await?.leader?.name;
    Some(world.state(&leader)?.next_deadline_ms().ok()?.is_none())
}

/// Returns whether the leader's retention settings are in effect and the history is within them.
async fn is_within_retention(operator: &Operator) -> Option<bool> {
    let world = &operator.world;
    let leader = status(world, &operator.names()[0]).await?.leader?.name;
    let state = world.state(&leader)?;
    let effective = state.retention().ok()?;
    let exceeds_retention = state.needs_trimming(state.clock_ms()).ok()?;
    let settings = operator.settings(&leader);
    // A quota and a small disk lower the limit on bytes.
    let may_be_lower =
        world.metrics(&leader)?.quota_bytes.get() > 0 || settings.disk_bytes.is_some();
    let is_in_effect = effective == settings.retention
        || may_be_lower && effective.bytes < settings.retention.bytes;
    Some(is_in_effect && !exceeds_retention)
}

/// Requires that every node learns the current etcd URL of every member, and keeps no other.
pub async fn check_etcd_urls(operator: &Operator) {
    let (world, started_at) = (&operator.world, Instant::now());
    loop {
        let names = operator.names();
        let expected: BTreeSet<_> =
            names.iter().map(|it| etcd_url(it, world.start_count(it))).collect();
        let has_all_urls = |name: &String| {
            let state = world.gateway(name).map(|gateway| gateway.etcd.borrow().clone());
            state.is_some_and(|state| expected == state.urls.values().cloned().collect())
        };
        let Some(name) = names.iter().find(|name| !has_all_urls(name)) else { return };
        if started_at.elapsed() > CONVERGENCE_TIMEOUT {
            let problem = format!("{name} does not list the members' etcd URLs {expected:?}");
            return operator.findings.violation(world, problem);
        }
        operator.supervise().await;
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the current revision of the cluster.
pub async fn newest_revision(operator: &Operator) -> Option<u64> {
    for name in operator.names() {
        if let Ok(read) = view(&operator.world, &name, Consistency::Linearizable).await {
            return Some(read.view.revision());
        }
    }
    None
}

/// Reads all data from every node, compares their states, and returns their common timeline. If corruption only
/// surfaces now, the machine is replaced and the reads are repeated.
pub async fn read_timeline(
    operator: &Operator,
    workload: &Workload,
    reference: &Reference,
) -> Result<Timeline, String> {
    let Operator { world, findings, .. } = operator;
    for _ in 0..VERIFY_ATTEMPTS {
        let mut all_read = true;
        for name in operator.names() {
            all_read &= workload.read_all(&name).await;
        }
        if all_read && let Some(hashes) = state_hashes(operator) {
            world.trace(format_args!("states: {hashes:?}"));
            if hashes.iter().any(|(_, hash)| *hash != hashes[0].1) {
                return Err(format!("nodes differ in state: {hashes:?}"));
            }
            let name = &hashes[0].0;
            let state = world.state(name).expect("its state was just hashed");
            match Timeline::read(&state, &reference.changes()) {
                Ok(timeline) => return Ok(timeline),
                Err(error) if error.is_storage_error() => {
                    world.trace(format_args!("failed to read the history of {name}: {error}"));
                    findings.record_storage_error(name, world.start_count(name));
                }
                Err(error) => return Err(format!("invalid history on {name}: {error}")),
            }
        }
        converge(operator, CONVERGENCE_TIMEOUT, "the final reads").await?;
    }
    Err("failed to read the final states of the nodes".into())
}

/// Checks that no file and no object of an encrypted cluster shows a key, or the end of the largest value of `state`.
pub fn check_no_plaintext(operator: &Operator, state: &State) -> Result<(), String> {
    if !operator.features.has(Feature::Encryption) {
        return Ok(());
    }
    let largest = state.values().map(|record| &record.value).max_by_key(|value| value.len());
    let value_end = largest.and_then(|value| value.last_chunk::<32>()).map(|end| &end[..]);
    let texts = Vec::from_iter(PLAINTEXT.map(str::as_bytes).into_iter().chain(value_end));
    let objects = operator.backup.bucket.state().objects.clone();
    let disks = operator.machines().into_iter().flat_map(|name| operator.world.disks(&name));
    let mut files = disks
        .flat_map(|disk| disk.contents())
        .chain(objects.into_iter().map(|(name, bytes)| (name, bytes.into())));
    let leak =
        files.find(|(_, bytes)| texts.iter().any(|text| memmem::find(bytes, text).is_some()));
    leak.map_or(Ok(()), |(name, _)| Err(format!("{name} contains plaintext")))
}

/// Hashes the whole state of each node. Returns `None` if one is unreadable or their applied indexes differ.
fn state_hashes(operator: &Operator) -> Option<Vec<(String, String)>> {
    if !are_caught_up(operator) {
        return None;
    }
    let mut hashes = Vec::new();
    for name in operator.names() {
        let digest = match operator.world.state(&name)?.plain_digest() {
            Ok(digest) => digest,
            Err(error) => {
                operator.world.trace(format_args!("failed to read the state of {name}: {error}"));
                operator.findings.record_storage_error(&name, operator.world.start_count(&name));
                return None;
            }
        };
        let hash = digest.iter().take(6).map(|byte| format!("{byte:02x}")).collect();
        hashes.push((name, hash));
    }
    Some(hashes)
}
