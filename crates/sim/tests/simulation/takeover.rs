//! A leader that is gone is replaced at once, and one that lives is not.

use std::time::Duration;

use conure_simulation::client as clients;
use conure_simulation::environment::options;
use conure_simulation::world::World;
use conuredb::actors::messages::RequestError;
use conuredb::actors::node::NodeOptions;
use conuredb::actors::raft::context::RaftTiming;
use conuredb::types::RequestId;
use tokio::time::{Instant, sleep};

use super::{NAMES, cut_off, others_than};

/// Three voters, of which the first leads. With `drift` they answer reads by their leases.
async fn start(world: &World, drift: Option<Duration>) {
    for (number, name) in NAMES.into_iter().enumerate() {
        let usual = options(name, &NAMES[..number.min(1)]);
        let timing = RaftTiming { lease_clock_drift: drift, ..usual.timing };
        world.try_start(name, NodeOptions { timing, ..usual }).await.expect("a start");
    }
    clients::wait_for_voters(world, &NAMES, 3).await;
    clients::put(world, "n1", "k", b"v", None).await.expect("a write");
    // The others ask a leader how it reads.
    sleep(Duration::from_secs(5)).await;
    assert_eq!(leader(world, "n2").await.as_deref(), Some("n1"));
}

async fn leader(world: &World, node: &str) -> Option<String> {
    Some(clients::status(world, node).await?.leader?.name)
}

/// How long it takes until one of the others leads.
async fn replaced_after(world: &World) -> Duration {
    let killed = Instant::now();
    world.kill("n1");
    while !["n2", "n3"].contains(&leader(world, "n2").await.as_deref().unwrap_or_default()) {
        sleep(Duration::from_millis(1)).await;
    }
    killed.elapsed()
}

#[test]
fn a_leader_that_is_killed_is_replaced_before_a_silence_would_tell() {
    for seed in 0..10 {
        World::run(seed, |world| async move {
            start(&world, None).await;
            let took = replaced_after(&world).await;
            assert!(took < Duration::from_millis(200), "{took:?} with seed {seed}");
        });
    }
}

#[test]
fn one_that_may_have_answered_reads_by_its_lease_is_replaced_when_that_is_over() {
    for seed in 0..10 {
        World::run(seed, |world| async move {
            start(&world, Some(Duration::from_millis(50))).await;
            let (took, ms) = (replaced_after(&world).await, Duration::from_millis);
            assert!((ms(200)..ms(600)).contains(&took), "{took:?} with seed {seed}");
        });
    }
}

#[test]
fn a_leader_that_one_follower_takes_for_dead_goes_on() {
    for seed in 0..10 {
        World::run(seed, |world| async move {
            start(&world, None).await;
            let term = clients::status(&world, "n1").await.expect("a status").term;
            world.network.refuse("n1", "n2");
            sleep(Duration::from_secs(3)).await;
            world.network.heal();
            clients::put(&world, "n1", "k", b"again", None).await.expect("a write");
            sleep(Duration::from_secs(1)).await;
            let status = clients::status(&world, "n1").await.expect("a status");
            assert_eq!(status.term, term, "seed {seed}");
        });
    }
}

/// Cuts the leader off while `n2` has a connection to it, and puts through `n2`.
async fn put_into_silence(world: &World, id: Option<RequestId>) -> Result<(), RequestError> {
    clients::put(world, "n2", "k", b"connects", None).await.expect("a write");
    cut_off(world, "n1", &NAMES);
    let asked = Instant::now();
    let written = clients::put(world, "n2", "k", b"later", id).await;
    let (took, ms) = (asked.elapsed(), Duration::from_millis);
    assert!((ms(280)..ms(480)).contains(&took), "{took:?}: {written:?}");
    written.map(drop)
}

#[test]
fn a_write_to_a_silent_leader_goes_to_the_next_after_the_shortest_election_timeout() {
    for seed in 0..10 {
        World::run(seed, |world| async move {
            start(&world, (seed % 2 == 0).then_some(Duration::from_millis(50))).await;
            let id = RequestId { client: "c".into(), sequence: 1 };
            assert_eq!(put_into_silence(&world, Some(id)).await, Ok(()), "seed {seed}");
        });
    }
}

#[test]
fn one_that_cannot_be_repeated_learns_as_soon_that_its_outcome_is_unknown() {
    World::run(1, |world| async move {
        start(&world, None).await;
        let written = put_into_silence(&world, None).await;
        assert!(matches!(written, Err(RequestError::OutcomeUnknown { .. })), "{written:?}");
    });
}

#[test]
fn a_leader_that_is_silent_for_one_follower_at_a_time_goes_on() {
    for seed in 0..5 {
        World::run(seed, |world| async move {
            start(&world, None).await;
            let term = clients::status(&world, "n1").await.expect("a status").term;
            for follower in ["n3", "n2"] {
                cut_off(&world, "n1", &["n1", follower]);
                sleep(Duration::from_millis(600)).await;
                world.network.heal();
                sleep(Duration::from_secs(1)).await;
            }
            let status = clients::status(&world, "n1").await.expect("a status");
            assert_eq!(status.term, term, "seed {seed}");
        });
    }
}

/// Its address refuses no connection: packets to it vanish, as to a pod or a virtual machine that was deleted.
#[test]
fn a_write_does_not_wait_for_a_connection_to_a_leader_that_is_gone() {
    for seed in 0..10 {
        World::run(seed, |world| async move {
            start(&world, None).await;
            world.kill("n1");
            cut_off(&world, "n1", &NAMES);
            let asked = Instant::now();
            clients::put(&world, "n2", "k", b"later", None).await.expect("a write");
            let took = asked.elapsed();
            assert!(took < Duration::from_millis(1_500), "{took:?} with seed {seed}");
        });
    }
}

#[test]
fn a_write_that_was_passed_on_ends_with_its_node_and_nobody_knows_its_outcome() {
    World::run(9, |world| async move {
        super::found(&world).await;
        let follower = others_than(&clients::leader(&world, &NAMES).await)[0];
        clients::put(&world, follower, "k", b"connects", None).await.expect("a write");
        cut_off(&world, follower, &NAMES);
        let (id, begun) = (RequestId { client: "c".into(), sequence: 1 }, Instant::now());
        let end = async {
            sleep(Duration::from_millis(5)).await;
            world.kill(follower);
        };
        let (written, ()) = tokio::join!(clients::put(&world, follower, "k", b"v", Some(id)), end);
        assert!(matches!(written, Err(RequestError::OutcomeUnknown { .. })), "{written:?}");
        assert!(begun.elapsed() < Duration::from_millis(50), "it was tried again");
    });
}
