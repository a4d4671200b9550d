//! The checks at the end of a round, after all faults are repaired: all nodes must agree with each other and with the
//! acknowledged writes.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use conure_harness::{DEFAULT_TIMEOUT, POLL_INTERVAL, until};
use conure_simulation::recorder::Recorder;
use conuredb::client::{Item, Page};
use reqwest::Method;

use crate::Failure;
use crate::findings::Findings;
use crate::fleet::Fleet;
use crate::watchers::Watchers;
use crate::workload::Workload;

/// One node's records of a round, with the revision of the scan.
pub struct Scan {
    revision: u64,
    pub items: BTreeMap<Bytes, Item>,
}

/// Checks the cluster against the client histories of a round. All writers must have stopped.
pub async fn verify_round(
    fleet: &Fleet,
    workload: &Workload,
    watchers: &Watchers,
    findings: &Findings,
) -> Result<(), Failure> {
    for node in 0..fleet.count() {
        workload.read_all(&fleet.http, node).await?;
    }
    let scans = scan_at_same_revision(fleet, &workload.prefix, findings).await?;
    for (node, scan) in scans.iter().enumerate() {
        compare_scans(fleet, node, scan, &scans[0], findings);
        check_write_once(fleet.name(node), scan, workload, findings);
    }
    watchers.verify(workload, findings).await;
    for group in &workload.history().groups {
        workload.check_linearizable(
            &group.keys.prefix,
            &group.calls,
            &group.observations.revisions,
        );
    }
    findings.checked(workload.operations());
    findings.acknowledged(workload.acknowledged());
    let summary = format!(
        "{} operations, {} writes acknowledged",
        workload.operations(),
        workload.acknowledged()
    );
    findings.log(format_args!("checked {} key groups: {summary}", workload.history().groups.len()));
    delete_keys(fleet, &workload.prefix).await
}

/// Repeats stale scans of all nodes until they have the same revision.
async fn scan_at_same_revision(
    fleet: &Fleet,
    prefix: &str,
    findings: &Findings,
) -> Result<Vec<Scan>, Failure> {
    let deadline = Instant::now() + DEFAULT_TIMEOUT;
    loop {
        let mut scans = Vec::new();
        for node in 0..fleet.count() {
            scans.push(scan(fleet, node, prefix).await?);
        }
        if scans.iter().all(|scan| scan.revision == scans[0].revision) {
            return Ok(scans);
        }
        if Instant::now() > deadline {
            let revisions: Vec<u64> = scans.iter().map(|scan| scan.revision).collect();
            findings
                .violation(format_args!("nodes did not converge on one revision: {revisions:?}"));
            return Ok(scans);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub async fn scan(fleet: &Fleet, node: usize, prefix: &str) -> Result<Scan, Failure> {
    let (name, url) = (fleet.name(node), fleet.nodes[node].url());
    let mut items = BTreeMap::new();
    let mut target = format!("/kv?prefix={prefix}&stale=true&limit=1000");
    loop {
        let description = format!("{name} to respond to {target}");
        let page = until(&description, DEFAULT_TIMEOUT, async || {
            fleet.http.get_json::<Page>(format!("{url}{target}")).await
        });
        let page = page.await?;
        items.extend(page.items.into_iter().map(|item| (item.key.clone(), item)));
        match page.next {
            Some(next) => target = format!("/kv?cursor={next}"),
            None => return Ok(Scan { revision: page.revision, items }),
        }
    }
}

/// Checks that two scans with equal revisions have equal records.
fn compare_scans(fleet: &Fleet, node: usize, scan: &Scan, first: &Scan, findings: &Findings) {
    if scan.revision != first.revision || scan.items == first.items {
        return;
    }
    let keys = scan.items.keys().chain(first.items.keys());
    let differing = keys.filter(|key| scan.items.get(*key) != first.items.get(*key));
    let examples: Vec<String> =
        differing.take(3).map(|key| String::from_utf8_lossy(key).into_owned()).collect();
    let (one, other) = (fleet.name(0), fleet.name(node));
    findings.violation(format_args!(
        "{one} and {other} differ at revision {}: {examples:?}",
        scan.revision
    ));
}

/// Checks the write-once keys: each acknowledged one must exist, at version 1 and with the value that was written.
fn check_write_once(name: &str, scan: &Scan, workload: &Workload, findings: &Findings) {
    let history = workload.history();
    for key in history.write_once.keys().filter(|key| !scan.items.contains_key(key.as_bytes())) {
        findings.lost(format_args!("{key}, at {name}"));
    }
    let prefix = format!("{}once/", workload.prefix);
    for (key, item) in scan.items.range(Bytes::from(prefix.clone())..) {
        let key = String::from_utf8_lossy(key);
        if !key.starts_with(&prefix) {
            break;
        }
        let Some(value) = history.write_once.get(&*key).or_else(|| history.in_doubt.get(&*key))
        else {
            findings
                .violation(format_args!("{key} exists at {name}, although its write was refused"));
            continue;
        };
        let Some(bytes) = &item.value else {
            findings.violation(format_args!("{key} at {name} has no value"));
            continue;
        };
        workload.check_write_once(&key, *value, name, item.version, bytes);
    }
}

/// Deletes the keys of a round, so that the store does not grow from round to round.
async fn delete_keys(fleet: &Fleet, prefix: &str) -> Result<(), Failure> {
    let node = fleet.leader().await?;
    let url = format!("{}/kv?prefix={prefix}", fleet.nodes[node].url());
    until(&format!("{prefix} to be removed"), DEFAULT_TIMEOUT, async || {
        let sent = fleet.http.send(Method::DELETE, url.clone(), &[], Bytes::new()).await;
        sent.ok().filter(|reply| reply.status == 200).map(drop)
    })
    .await?;
    Ok(())
}
