//! Tests of KVS nodes: crash recovery, long-unreachable members, and repair of diverged data.

use std::sync::Arc;

use bytes::Bytes;
use conure_harness::incompressible;
use conure_node::actors::messages::Write;
use conure_node::actors::messages::replica::{GetReplicas, ReplicaMember, Replicas};
use conure_storage::eventual::step::{Coverage, Step};
use conure_storage::storage::kv::replica::Replica;
use conuredb::types::{Condition, Key, Lifetime, Operation};

use super::*;

mod completeness;
mod identity;

const MINUTE: Duration = Duration::from_mins(1);

async fn start(world: &World, name: &str, eviction_timeout: Duration) {
    world.start_replica(name, options(name, &["n1".into(), "n2".into()], eviction_timeout)).await;
}

/// Starts two nodes and waits until each lists the other as a member.
async fn start_both(world: &World, eviction_timeout: Duration) {
    join_all(["n1", "n2"].map(|name| start(world, name, eviction_timeout))).await;
    sleep(CONVERGENCE_TIMEOUT).await;
    assert_eq!(members(world, "n2").await.len(), 2);
}

fn replicas(world: &World, name: &str) -> Replicas {
    world.gateway(name).and_then(|gateway| gateway.replica).expect("the node is not running")
}

async fn members(world: &World, name: &str) -> Vec<ReplicaMember> {
    replicas(world, name).members.send(GetReplicas).await.expect("the node is not running")
}

async fn put(world: &World, name: &str, key: &str) {
    let operation = Operation::Put {
        key: Key::new(key.to_owned()).expect("invalid key"),
        value: Bytes::from_static(b"v"),
        condition: Condition::None,
        lifetime: Lifetime::Unbounded,
    };
    write(world, name, operation).await;
}

async fn write(world: &World, name: &str, operation: Operation) {
    let write = Write { operation, request_id: None, timeout: MINUTE, forward: false, trace: None };
    let written = world.gateway(name).expect("the node is not running").write.send(write).await;
    std::assert_matches!(written, Ok(Ok(_)));
}

fn has_key(world: &World, name: &str, key: &str) -> bool {
    let (state, key) =
        (world.state(name).expect("the node is not running"), Key::new(key.to_owned()));
    state.get(&key.expect("invalid key")).expect("read failed").is_some()
}

fn replica_state(world: &World, name: &str) -> Replica {
    super::replica_state(world, name).expect("the node has no replica state")
}

#[test]
fn crash_before_first_checkpoint_keeps_membership_and_join_time() {
    World::run(1, |world| async move {
        start_both(&world, LONG_EVICTION_TIMEOUT).await;
        put(&world, "n2", "k").await;
        let joined_ms = members(&world, "n2").await[1].joined_ms;

        world.crash("n1");
        world.crash("n2");
        start(&world, "n2", LONG_EVICTION_TIMEOUT).await;
        sleep(Duration::from_secs(1)).await;
        assert!(!replicas(&world, "n2").local.is_syncing());
        assert_eq!(members(&world, "n2").await[1].joined_ms, joined_ms);
    });
}

/// Its version vector is that of its last checkpoint, from which the others would conclude that it has lost its disk.
#[test]
fn node_calls_no_member_while_it_replays_its_log() {
    World::run(1, |world| async move {
        start_both(&world, LONG_EVICTION_TIMEOUT).await;
        put(&world, "n2", "k").await;
        world.kill("n2");
        sleep(CONVERGENCE_TIMEOUT).await;
        let last_seen_ms = members(&world, "n1").await[1].last_seen_ms;

        start(&world, "n2", LONG_EVICTION_TIMEOUT).await;
        world.stall_store("n2", Instant::now() + MINUTE);
        let _ = tokio::time::timeout(MINUTE / 4, world.gateway("n2").unwrap().health()).await;
        assert!(replicas(&world, "n2").local.is_syncing(), "the node has started already");
        assert_eq!(members(&world, "n1").await[1].last_seen_ms, last_seen_ms);
    });
}

#[test]
fn unreachable_member_is_reported_missing_but_not_evicted() {
    World::run(1, |world| async move {
        start_both(&world, LONG_EVICTION_TIMEOUT).await;
        world.crash("n2");
        for (minutes, is_missing) in [(9, false), (2, true)] {
            sleep(minutes * MINUTE).await;
            let missing = members(&world, "n1").await.into_iter().map(|it| it.is_missing);
            assert_eq!(missing.collect::<Vec<_>>(), [false, is_missing]);
        }
    });
}

#[test]
fn mutually_evicted_nodes_rejoin_through_seeds() {
    World::run(1, |world| async move {
        start_both(&world, SHORT_EVICTION_TIMEOUT).await;
        world.network.cut("n1", "n2");
        world.network.cut("n2", "n1");
        sleep(MINUTE).await;
        for name in ["n1", "n2"] {
            assert_eq!(members(&world, name).await.len(), 1, "at {name}");
        }
        world.network.heal();
        sleep(MINUTE).await;
        for name in ["n1", "n2"] {
            assert_eq!(members(&world, name).await.len(), 2, "at {name}");
        }
    });
}

#[test]
fn interrupted_scan_is_not_reported_as_divergence() {
    World::run(1, |world| async move {
        join_all(["n1", "n2", "n3"].map(|name| start(&world, name, LONG_EVICTION_TIMEOUT))).await;
        sleep(CONVERGENCE_TIMEOUT).await;
        let cut = |name| [("n1", name), (name, "n1")].map(|(a, b)| world.network.cut(a, b));
        cut("n2");
        cut("n3");
        for number in 0..500 {
            put(&world, "n1", &format!("k{number:03}")).await;
        }
        // After a restart, the writes of the previous origin spread only by anti-entropy.
        world.crash("n1");
        world.network.heal();
        cut("n3");
        start(&world, "n1", LONG_EVICTION_TIMEOUT).await;
        while !has_key(&world, "n2", "k000") {
            sleep(Duration::from_millis(1)).await;
        }
        world.crash("n1");
        sleep(2 * MINUTE).await;
        assert!(!has_key(&world, "n2", "k499"), "the anti-entropy scan finished before the crash");
        assert_eq!(["n2", "n3"].map(|name| world.divergences(name)), [0, 0]);
    });
}

#[test]
fn divergence_beyond_the_first_chunk_is_reported_and_repaired() {
    World::run(1, |world| async move {
        start_both(&world, LONG_EVICTION_TIMEOUT).await;
        for number in 0..50 {
            put(&world, "n1", &format!("k{number:02}")).await;
        }
        sleep(CONVERGENCE_TIMEOUT).await;
        world.network.cut("n1", "n2");
        world.network.cut("n2", "n1");
        put(&world, "n1", "k25a").await;
        put(&world, "n2", "z").await;
        // Make each node's version vector falsely cover the other's write. The crash drops the messages in flight.
        for (name, other) in [("n1", "n2"), ("n2", "n1")] {
            let Replica { standing: peer_state, origin: reissue_origin, .. } =
                replica_state(&world, other);
            let coverage = Coverage::Walk(peer_state.vector.clone());
            let step = Step::Take {
                there: peer_state,
                records: Vec::new(),
                knows: coverage,
                anew: reissue_origin,
            };
            write(&world, name, Operation::Replica(Arc::new(step))).await;
        }
        ["n1", "n2"].into_iter().for_each(|name| world.crash(name));
        world.network.heal();
        start_both(&world, LONG_EVICTION_TIMEOUT).await;
        let present = || [has_key(&world, "n2", "k25a"), has_key(&world, "n1", "z")];
        assert_eq!(present(), [false, false]);

        sleep(MINUTE).await;
        assert_eq!(present(), [true, true]);
        assert!(
            world.divergences("n1") + world.divergences("n2") >= 2,
            "both keys must be reported as differences"
        );
    });
}

#[test]
fn writes_of_a_previous_origin_are_fetched_promptly() {
    World::run(1, |world| async move {
        start_both(&world, LONG_EVICTION_TIMEOUT).await;
        world.crash("n2");
        put(&world, "n1", "k").await;
        world.crash("n1");
        join_all(["n1", "n2"].map(|name| start(&world, name, LONG_EVICTION_TIMEOUT))).await;
        sleep(Duration::from_millis(1_500)).await;
        assert!(has_key(&world, "n2", "k"));
    });
}

/// The values that the node cannot store come before the deletes, both in the stream and in key order.
#[test]
fn full_node_takes_deletes_and_then_catches_up() {
    World::run(7, |world| async move {
        start_both(&world, LONG_EVICTION_TIMEOUT).await;
        world.set_free_space("n2", Some(3 << 20));
        let key = |name: &String| Key::new(name.clone()).expect("invalid key");
        let [deleted, kept] = [("z", 300), ("a", 20)].map(|(prefix, count)| {
            Vec::from_iter((0..count).map(|number| format!("{prefix}{number}")))
        });
        let (condition, lifetime) = (Condition::None, Lifetime::Unbounded);
        for name in deleted.iter().chain(&kept) {
            let value = Bytes::from(incompressible(0, 16_000));
            write(&world, "n1", Operation::Put { key: key(name), value, condition, lifetime })
                .await;
            sleep(Duration::from_millis(30)).await;
        }
        sleep(CONVERGENCE_TIMEOUT).await;
        let is_held = |name: &String| has_key(&world, "n2", name);
        assert!(!kept.iter().all(is_held), "the disk should be full");
        for name in &deleted {
            write(&world, "n1", Operation::Delete { key: key(name), condition }).await;
        }
        sleep(MINUTE).await;
        assert!(!deleted.iter().any(is_held) && kept.iter().all(is_held));
        put(&world, "n2", "own").await;
    });
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn periodic_checks_are_paced_and_continue_after_a_restart() {
    World::run(1, |world| async move {
        let options =
            || ReplicaOptions { piece_bytes: 1 << 20, ..options("n1", &[], LONG_EVICTION_TIMEOUT) };
        world.start_replica("n1", options()).await;
        // The search reads these 40 MB in about ten seconds.
        let value = Bytes::from(incompressible(1, 4_000));
        let puts = (0..10_000).map(|number| Operation::Put {
            key: Key::new(format!("k{number}")).unwrap(),
            value: value.clone(),
            condition: Condition::None,
            lifetime: Lifetime::Unbounded,
        });
        for put in puts {
            write(&world, "n1", put).await;
        }
        let until_file = async |exists: bool| {
            let started = tokio::time::Instant::now();
            while world.disk("n1").unwrap().file_names().contains(&"replica-checks".into())
                != exists
            {
                assert!(started.elapsed() < 60 * MINUTE);
                sleep(POLL_INTERVAL).await;
            }
            started.elapsed()
        };
        until_file(false).await;
        until_file(true).await;
        let whole = until_file(false).await;
        assert!(whole > Duration::from_secs(6), "{whole:?}");
        until_file(true).await;
        sleep(whole * 3 / 4).await;
        world.crash("n1");
        world.start_replica("n1", options()).await;
        let rest = until_file(false).await;
        assert!(rest < options().proof_pause + whole * 2 / 3, "{rest:?} of {whole:?}");
    });
}
