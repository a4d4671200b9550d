//! Members that hang instead of crashing, with the default timeouts.

use std::time::Duration;

use conure_simulation::client as clients;
use conure_simulation::world::World;
use tokio::time::{Instant, sleep};

use super::{FIVE_NAMES, NAMES, isolate, put_eventually, set_hung, start_with_default_timeouts};

async fn term(world: &World, node: &str) -> u64 {
    clients::status(world, node).await.expect("status request failed").term
}

#[test]
fn hung_leader_is_replaced_within_two_seconds_and_reads_wait_for_its_successor() {
    for seed in 0..conure_harness::test_size(2, 10) {
        World::run(seed, |world| async move {
            start_with_default_timeouts(&world, &NAMES).await;
            set_hung(&world, "n1", true);
            let hung_at = Instant::now();
            let (written, read) = tokio::join!(
                clients::put(&world, "n2", "k", b"v", None),
                clients::get(&world, "n3", "other")
            );
            assert!(written.is_ok() && read.is_ok(), "seed {seed}: {written:?}, {read:?}");
            assert!(hung_at.elapsed() < Duration::from_secs(2), "{:?}", hung_at.elapsed());
        });
    }
}

#[test]
fn short_pauses_of_the_leader_cause_no_election() {
    World::run(1, |world| async move {
        start_with_default_timeouts(&world, &NAMES).await;
        let before = term(&world, "n1").await;
        for round in 0..8 {
            set_hung(&world, "n1", true);
            sleep(Duration::from_millis(500)).await;
            set_hung(&world, "n1", false);
            sleep(Duration::from_millis(700 + 13 * round)).await;
        }
        assert_eq!(term(&world, "n2").await, before);
    });
}

#[test]
fn writes_resume_as_soon_as_the_quorum_returns() {
    World::run(2, |world| async move {
        start_with_default_timeouts(&world, &NAMES).await;
        world.kill("n3");
        for pause_ms in [2_200, 3_200, 5_000] {
            set_hung(&world, "n2", true);
            sleep(Duration::from_millis(pause_ms)).await;
            set_hung(&world, "n2", false);
            let resumed_at = Instant::now();
            put_eventually(&world, "n2", "k", b"v").await;
            let elapsed = resumed_at.elapsed();
            assert!(elapsed < Duration::from_millis(700), "{elapsed:?} after {pause_ms} ms");
            sleep(Duration::from_secs(1)).await;
        }
    });
}

/// The only quorum includes a follower that the old leader still reaches. That follower votes only if the old leader
/// stops sending heartbeats.
#[test]
fn leader_without_quorum_does_not_keep_its_last_follower_from_voting() {
    World::run(3, |world| async move {
        start_with_default_timeouts(&world, &FIVE_NAMES).await;
        world.kill("n5");
        isolate(&world, "n1", &["n3", "n4"]);
        put_eventually(&world, "n3", "k", b"v").await;
    });
}
