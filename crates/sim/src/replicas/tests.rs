//! What nodes of an eventually consistent store do after a crash, about members that are silent for long, and about damage.

use std::sync::Arc;

use bytes::Bytes;
use conuredb::actors::messages::Write;
use conuredb::actors::messages::replica::{GetReplicas, ReplicaMember, Replicas};
use conuredb::eventual::step::{Knowledge, Step};
use conuredb::types::{Condition, Key, Lifetime, Operation};

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

async fn start(world: &World, name: &str, patience: Duration) {
    world.start_replica(name, options(name, &["n1".into(), "n2".into()], patience)).await;
}

/// Two nodes that have met.
async fn start_both(world: &World, patience: Duration) {
    join_all(["n1", "n2"].map(|name| start(world, name, patience))).await;
    sleep(EQUAL_WITHIN).await;
    assert_eq!(members(world, "n2").await.len(), 2);
}

fn replicas(world: &World, name: &str) -> Replicas {
    world.gateway(name).and_then(|gateway| gateway.replica).expect("it runs")
}

async fn members(world: &World, name: &str) -> Vec<ReplicaMember> {
    replicas(world, name).members.send(GetReplicas).await.expect("it runs")
}

async fn put(world: &World, name: &str, key: &str) {
    let operation = Operation::Put {
        key: Key::new(key.to_owned()).expect("a short key"),
        value: Bytes::from_static(b"v"),
        condition: Condition::None,
        lifetime: Lifetime::Unbounded,
    };
    write(world, name, operation).await;
}

async fn write(world: &World, name: &str, operation: Operation) {
    let write = Write { operation, request_id: None, timeout: MINUTE, forward: false, trace: None };
    let written = world.gateway(name).expect("it runs").write.send(write).await;
    assert!(matches!(written, Ok(Ok(_))));
}

fn has(world: &World, name: &str, key: &str) -> bool {
    let (state, key) = (world.state(name).expect("it runs"), Key::new(key.to_owned()));
    state.get(&key.expect("a short key")).expect("it is read").is_some()
}

fn known(world: &World, name: &str) -> Replica {
    world.state(name).and_then(|state| state.replica().ok()?).expect("it has begun")
}

#[test]
fn a_node_that_crashes_before_its_first_checkpoint_is_not_new_and_keeps_its_age() {
    World::run(1, |world| async move {
        start_both(&world, PATIENT).await;
        put(&world, "n2", "k").await;
        let joined_ms = members(&world, "n2").await[1].joined_ms;

        world.crash("n1");
        world.crash("n2");
        start(&world, "n2", PATIENT).await;
        sleep(Duration::from_secs(1)).await;
        assert!(!replicas(&world, "n2").mode.is_syncing());
        assert_eq!(members(&world, "n2").await[1].joined_ms, joined_ms);
    });
}

#[test]
fn a_member_that_is_silent_for_long_is_missing_and_still_a_member() {
    World::run(1, |world| async move {
        start_both(&world, PATIENT).await;
        world.crash("n2");
        for (minutes, is_missing) in [(9, false), (2, true)] {
            sleep(minutes * MINUTE).await;
            let missing = members(&world, "n1").await.into_iter().map(|it| it.is_missing);
            assert_eq!(missing.collect::<Vec<_>>(), [false, is_missing]);
        }
    });
}

#[test]
fn nodes_that_have_forgotten_each_other_meet_again_by_their_seeds() {
    World::run(1, |world| async move {
        start_both(&world, IMPATIENT).await;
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
fn a_walk_that_was_cut_short_is_not_taken_for_damage() {
    World::run(1, |world| async move {
        join_all(["n1", "n2", "n3"].map(|name| start(&world, name, PATIENT))).await;
        sleep(EQUAL_WITHIN).await;
        let cut = |name| [("n1", name), (name, "n1")].map(|(a, b)| world.network.cut(a, b));
        cut("n2");
        cut("n3");
        for number in 0..500 {
            put(&world, "n1", &format!("k{number:03}")).await;
        }
        // What a former life wrote comes by a walk alone.
        world.crash("n1");
        world.network.heal();
        cut("n3");
        start(&world, "n1", PATIENT).await;
        while !has(&world, "n2", "k000") {
            sleep(Duration::from_millis(1)).await;
        }
        world.crash("n1");
        sleep(2 * MINUTE).await;
        assert!(!has(&world, "n2", "k499"), "the walk has ended");
        assert_eq!(["n2", "n3"].map(|name| world.differences(name)), [0, 0]);
    });
}

#[test]
fn versions_that_are_missing_under_equal_vectors_are_reported_and_mended_beyond_the_first_piece() {
    World::run(1, |world| async move {
        start_both(&world, PATIENT).await;
        for number in 0..50 {
            put(&world, "n1", &format!("k{number:02}")).await;
        }
        sleep(EQUAL_WITHIN).await;
        world.network.cut("n1", "n2");
        world.network.cut("n2", "n1");
        put(&world, "n1", "k25a").await;
        put(&world, "n2", "z").await;
        // Each is told that it has the other's write, and what was on its way is lost with the crash.
        for (name, other) in [("n1", "n2"), ("n2", "n1")] {
            let Replica { standing: there, origin: anew, .. } = known(&world, other);
            let knows = Knowledge::Walk(there.vector.clone());
            let step = Step::Take { there, records: Vec::new(), knows, anew };
            write(&world, name, Operation::Replica(Arc::new(step))).await;
        }
        ["n1", "n2"].into_iter().for_each(|name| world.crash(name));
        world.network.heal();
        start_both(&world, PATIENT).await;
        let have = || [has(&world, "n2", "k25a"), has(&world, "n1", "z")];
        assert_eq!(have(), [false, false]);

        sleep(MINUTE).await;
        assert_eq!(have(), [true, true]);
        assert!(world.differences("n1") + world.differences("n2") >= 2, "both keys count");
    });
}

#[test]
fn what_a_former_life_wrote_is_fetched_without_waiting_for_a_stream() {
    World::run(1, |world| async move {
        start_both(&world, PATIENT).await;
        world.crash("n2");
        put(&world, "n1", "k").await;
        world.crash("n1");
        join_all(["n1", "n2"].map(|name| start(&world, name, PATIENT))).await;
        sleep(Duration::from_millis(1_500)).await;
        assert!(has(&world, "n2", "k"));
    });
}
