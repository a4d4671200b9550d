//! Fast failover: a dead leader is replaced immediately, and a live one is not.

use std::time::Duration;

use conure_node::actors::messages::RequestError;
use conure_node::actors::node::NodeOptions;
use conure_node::actors::raft::context::RaftTiming;
use conure_simulation::client as clients;
use conure_simulation::environment::options;
use conure_simulation::world::World;
use conuredb::types::RequestId;
use tokio::time::{Instant, sleep};

use super::{NAMES, isolate, other_nodes};

/// Starts three voters, of which the first is the leader. `drift` enables lease reads.
async fn start(world: &World, drift: Option<Duration>) {
    for (number, name) in NAMES.into_iter().enumerate() {
        let defaults = options(name, &NAMES[..number.min(1)]);
        let timing = RaftTiming { lease_clock_drift: drift, ..defaults.timing };
        world
            .try_start(name, NodeOptions { timing, ..defaults })
            .await
            .expect("node failed to start");
    }
    clients::wait_for_voters(world, &NAMES, 3).await;
    clients::put(world, "n1", "k", b"v", None).await.expect("write failed");
    // Let the followers learn whether the leader serves lease reads.
    sleep(Duration::from_secs(5)).await;
    assert_eq!(leader(world, "n2").await.as_deref(), Some("n1"));
}

async fn leader(world: &World, node: &str) -> Option<String> {
    Some(clients::status(world, node).await?.leader?.name)
}

/// Kills the leader, and returns the time until another node leads.
async fn measure_failover(world: &World) -> Duration {
    let killed = Instant::now();
    world.kill("n1");
    while !["n2", "n3"].contains(&leader(world, "n2").await.as_deref().unwrap_or_default()) {
        sleep(Duration::from_millis(1)).await;
    }
    killed.elapsed()
}

#[test]
fn killed_leader_is_replaced_before_the_election_timeout() {
    for seed in 0..conure_harness::test_size(2, 10) {
        World::run(seed, |world| async move {
            start(&world, None).await;
            let elapsed = measure_failover(&world).await;
            assert!(elapsed < Duration::from_millis(200), "{elapsed:?} with seed {seed}");
        });
    }
}

#[test]
fn leader_with_read_lease_is_replaced_after_the_lease_expires() {
    for seed in 0..conure_harness::test_size(2, 10) {
        World::run(seed, |world| async move {
            start(&world, Some(Duration::from_millis(50))).await;
            let (elapsed, ms) = (measure_failover(&world).await, Duration::from_millis);
            assert!((ms(200)..ms(600)).contains(&elapsed), "{elapsed:?} with seed {seed}");
        });
    }
}

#[test]
fn leader_survives_when_one_follower_considers_it_dead() {
    for seed in 0..conure_harness::test_size(2, 10) {
        World::run(seed, |world| async move {
            start(&world, None).await;
            let term = clients::status(&world, "n1").await.expect("status request failed").term;
            world.network.refuse("n1", "n2");
            sleep(Duration::from_secs(3)).await;
            world.network.heal();
            clients::put(&world, "n1", "k", b"again", None).await.expect("write failed");
            sleep(Duration::from_secs(1)).await;
            let status = clients::status(&world, "n1").await.expect("status request failed");
            assert_eq!(status.term, term, "seed {seed}");
        });
    }
}

/// Cuts the leader off while `n2` has a connection to it, and puts through `n2`.
async fn put_with_unreachable_leader(
    world: &World,
    id: Option<RequestId>,
) -> Result<(), RequestError> {
    clients::put(world, "n2", "k", b"connects", None).await.expect("write failed");
    isolate(world, "n1", &NAMES);
    let sent_at = Instant::now();
    let written = clients::put(world, "n2", "k", b"later", id).await;
    let (elapsed, ms) = (sent_at.elapsed(), Duration::from_millis);
    assert!((ms(280)..ms(480)).contains(&elapsed), "{elapsed:?}: {written:?}");
    written.map(drop)
}

#[test]
fn write_is_retried_on_the_new_leader_after_the_minimum_election_timeout() {
    for seed in 0..conure_harness::test_size(2, 10) {
        World::run(seed, |world| async move {
            start(&world, (seed % 2 == 0).then_some(Duration::from_millis(50))).await;
            let id = RequestId { client: "c".into(), sequence: 1 };
            assert_eq!(put_with_unreachable_leader(&world, Some(id)).await, Ok(()), "seed {seed}");
        });
    }
}

#[test]
fn write_without_idempotency_key_is_retried_on_the_new_leader_too() {
    World::run(1, |world| async move {
        start(&world, None).await;
        assert_eq!(put_with_unreachable_leader(&world, None).await, Ok(()));
    });
}

#[test]
fn leader_survives_partition_from_one_follower_at_a_time() {
    for seed in 0..conure_harness::test_size(2, 5) {
        World::run(seed, |world| async move {
            start(&world, None).await;
            let term = clients::status(&world, "n1").await.expect("status request failed").term;
            for follower in ["n3", "n2"] {
                isolate(&world, "n1", &["n1", follower]);
                sleep(Duration::from_millis(600)).await;
                world.network.heal();
                sleep(Duration::from_secs(1)).await;
            }
            let status = clients::status(&world, "n1").await.expect("status request failed");
            assert_eq!(status.term, term, "seed {seed}");
        });
    }
}

/// The leader's address does not refuse connections. Its packets are dropped, as for a deleted pod or virtual machine.
#[test]
fn write_does_not_wait_for_connection_to_unreachable_leader() {
    for seed in 0..conure_harness::test_size(2, 10) {
        World::run(seed, |world| async move {
            start(&world, None).await;
            world.kill("n1");
            isolate(&world, "n1", &NAMES);
            let sent_at = Instant::now();
            clients::put(&world, "n2", "k", b"later", None).await.expect("write failed");
            let elapsed = sent_at.elapsed();
            assert!(elapsed < Duration::from_millis(1_500), "{elapsed:?} with seed {seed}");
        });
    }
}

#[test]
fn forwarded_write_has_unknown_outcome_when_its_node_dies() {
    World::run(9, |world| async move {
        super::start_three_nodes(&world).await;
        let follower = other_nodes(&clients::leader(&world, &NAMES).await)[0];
        clients::put(&world, follower, "k", b"connects", None).await.expect("write failed");
        isolate(&world, follower, &NAMES);
        let (id, started_at) = (RequestId { client: "c".into(), sequence: 1 }, Instant::now());
        let kill_follower = async {
            sleep(Duration::from_millis(5)).await;
            world.kill(follower);
        };
        let (written, ()) =
            tokio::join!(clients::put(&world, follower, "k", b"v", Some(id)), kill_follower);
        std::assert_matches!(written, Err(RequestError::OutcomeUnknown { .. }));
        assert!(started_at.elapsed() < Duration::from_millis(50), "the write was retried");
    });
}
