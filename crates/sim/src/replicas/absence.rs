//! A phase with a store of its own: a node stays away until the others have purged their tombstones, and returns.
//!
//! No deleted key may come back, and no write of that node may be lost, unless an operator has decided so.

use tokio::time::{Duration, Instant, sleep};

use super::{POLL_INTERVAL, REPAIR_TIMEOUT, SHORT_EVICTION_TIMEOUT, TOMBSTONE_GC_TIMEOUT};
use super::{has_tombstones, is_outdated, join_request, options};
use crate::client::{self, key_of};
use crate::features::Choose;
use crate::grpc::Caller;
use crate::http::{Method, Request};
use crate::report::Findings;
use crate::world::World;

const NAMES: [&str; 3] = ["a1", "a2", "a3"];
const ABSENT: &str = "a3";

/// The keys that the others delete, and the one that only the absent node writes.
const DELETED_KEYS: [&str; 3] = ["deleted/1", "deleted/2", "deleted/3"];
const OWN_KEY: &str = "own";

pub(super) async fn run(world: &World, findings: &Findings) {
    if let Err(message) = stay_away_and_return(world, findings).await {
        findings.violation(world, message);
    }
    NAMES.iter().for_each(|name| world.crash(name));
}

async fn stay_away_and_return(world: &World, findings: &Findings) -> Result<(), String> {
    let names = NAMES.map(String::from);
    let start = async |name: &str| {
        world.start_replica(name, options(name, &names, SHORT_EVICTION_TIMEOUT)).await;
    };
    let put = async |node: &str, key: &str| {
        let request = Request::new(Method::PUT, format!("/kv/{key}")).body("1");
        let caller = Caller { authorization: String::new(), host: 1 };
        request.send(world, node, &caller).await.is_ok_and(|reply| reply.status == 200)
    };
    let has = |node: &str, key: &str| {
        world.state(node).is_some_and(|state| matches!(state.get(&key_of(key)), Ok(Some(_))))
    };
    for name in NAMES {
        start(name).await;
    }
    for key in DELETED_KEYS {
        until("a write", REPAIR_TIMEOUT, async || put("a1", key).await).await?;
        until("its copies", REPAIR_TIMEOUT, async || NAMES.iter().all(|it| has(it, key))).await?;
    }
    sleep(Duration::from_secs(2)).await;

    for name in &NAMES[..2] {
        world.network.cut(name, ABSENT);
        world.network.cut(ABSENT, name);
    }
    findings.record_fault("stayed away");
    let has_own_key = world.random.one_in(2) && put(ABSENT, OWN_KEY).await;
    let overwritten = world.random.pick(&DELETED_KEYS);
    let has_overwritten = world.random.one_in(2) && put(ABSENT, overwritten).await;
    if world.random.one_in(2) {
        world.crash(ABSENT);
    }
    sleep(Duration::from_secs(1)).await;
    for key in DELETED_KEYS {
        let node = world.random.pick(&NAMES[..2]);
        client::delete(world, node, key).await.map_err(|error| error.to_string())?;
    }
    let are_purged = async || !NAMES[..2].iter().any(|name| has_tombstones(world, name));
    until("the purge of the tombstones", TOMBSTONE_GC_TIMEOUT, are_purged).await?;

    world.network.heal();
    if !world.is_running(ABSENT) {
        start(ABSENT).await;
    }
    let lacks_deleted = |node: &str| !DELETED_KEYS.iter().any(|key| has(node, key));
    let is_settled =
        async || is_outdated(world, ABSENT) || lacks_deleted(ABSENT) || !lacks_deleted("a1");
    until("the return", 2 * REPAIR_TIMEOUT, is_settled).await?;
    sleep(Duration::from_secs(5)).await;
    if let Some(name) = NAMES[..2].iter().find(|name| !lacks_deleted(name)) {
        return Err(format!("a deleted key has returned to {name}"));
    }
    if is_outdated(world, ABSENT) {
        if !has_own_key && !has_overwritten || put(ABSENT, "late").await {
            return Err("a node is outdated without writes, or takes writes although it is".into());
        }
        findings.record_coverage("outdated_node_joined");
        let replicas = world.gateway("a1").and_then(|it| it.replica).ok_or("a1 has stopped")?;
        let joined = replicas.join.send(join_request(ABSENT)).await;
        world.trace(format_args!("join of {ABSENT}: {joined:?}"));
    }
    let is_expected = |name: &&str| {
        has(name, OWN_KEY) == has_own_key
            && DELETED_KEYS
                .iter()
                .all(|key| !has(name, key) || has_overwritten && *key == overwritten)
    };
    findings.checked(1);
    until("the same keys on all nodes", REPAIR_TIMEOUT, async || NAMES.iter().all(is_expected))
        .await
}

async fn until(goal: &str, limit: Duration, holds: impl AsyncFn() -> bool) -> Result<(), String> {
    let started_at = Instant::now();
    while !holds().await {
        if started_at.elapsed() > limit {
            return Err(format!("waited {limit:?} for {goal}"));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
