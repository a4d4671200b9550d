//! A leader whose log or store stalls transfers leadership.

use std::time::Duration;

use conure_simulation::client as clients;
use conure_simulation::world::World;
use tokio::time::{Instant, sleep, timeout};

use super::{
    FIVE_NAMES, NAMES, isolate, other_nodes, put_eventually, set_hung, start_three_nodes,
    start_with_default_timeouts,
};

/// Twice the longest election timeout, plus an election and one or two check intervals.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(2_500);

#[test]
fn leader_with_stalled_disk_transfers_leadership() {
    for seed in 0..conure_harness::test_size(2, 8) {
        World::run(seed, |world| async move {
            start_three_nodes(&world).await;
            let old = clients::leader(&world, &NAMES).await;
            let others = other_nodes(&old);
            clients::put(&world, others[0], "k", b"before", None).await.expect("write failed");

            // A stalled disk is harmless while there is nothing to write.
            world.set_paused(&old, true);
            sleep(TRANSFER_TIMEOUT).await;
            assert_eq!(clients::status(&world, others[0]).await.unwrap().leader.unwrap().name, old);

            // The outcome of this write may be unknown.
            let started_at = Instant::now();
            let _ = timeout(
                TRANSFER_TIMEOUT / 5,
                clients::put(&world, others[0], "k", b"meanwhile", None),
            )
            .await;
            while clients::status(&world, others[0])
                .await
                .unwrap()
                .leader
                .map(|it| it.name)
                .as_ref()
                == Some(&old)
            {
                assert!(
                    started_at.elapsed() < TRANSFER_TIMEOUT,
                    "seed {seed}: {old} is still the leader"
                );
                sleep(Duration::from_millis(20)).await;
            }
            clients::leader(&world, &others).await;
            clients::put(&world, others[1], "k", b"after", None).await.expect("write failed");

            world.set_paused(&old, false);
            let value = clients::get(&world, &old, "k").await.expect("read failed");
            assert_eq!(value.as_deref(), Some(&b"after"[..]), "seed {seed}");
        });
    }
}

fn in_seconds(seconds: u64) -> Instant {
    Instant::now() + Duration::from_secs(seconds)
}

/// Stalls the store of the leader `n1` for a minute, and returns its successor.
async fn stall_the_leader(world: &World, names: &[&str]) -> String {
    start_with_default_timeouts(world, names).await;
    world.stall_store("n1", in_seconds(60));
    let _ = tokio::join!(clients::put(world, "n2", "k", b"v", None), sleep(Duration::from_secs(5)));
    let successor = clients::leader(world, names).await;
    assert_ne!(successor, "n1");
    successor
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn leader_with_stalled_store_hands_over_and_does_not_lead_again() {
    for seed in 0..conure_harness::test_size(4, 16) {
        World::run(seed, |world| async move {
            let mut leader = stall_the_leader(&world, &FIVE_NAMES).await;
            assert!(clients::status(&world, "n1").await.unwrap().not_ready[0].contains("stalled"));
            let refusal = clients::transfer(&world, &leader, "n1").await.unwrap_err();
            assert!(refusal.to_string().contains("has stalled"), "{refusal}");
            for _ in 0..4 {
                let term = clients::status(&world, "n1").await.unwrap().term;
                set_hung(&world, &leader, true);
                sleep(Duration::from_secs(3)).await;
                set_hung(&world, &leader, false);
                sleep(Duration::from_secs(2)).await;
                leader = clients::leader(&world, &FIVE_NAMES).await;
                assert_ne!(leader, "n1");
                assert_eq!(clients::status(&world, "n1").await.unwrap().term, term + 1);
            }
            sleep(Duration::from_secs(40)).await;
            clients::transfer(&world, &leader, "n1").await.unwrap();
            clients::put(&world, "n1", "k", b"v", None).await.unwrap();
        });
    }
}

#[test]
fn stalled_node_passes_on_entries_that_no_other_survivor_has() {
    World::run(1, |world| async move {
        let leader = stall_the_leader(&world, &NAMES).await;
        let third = other_nodes(&leader)[1];
        isolate(&world, third, &NAMES);
        clients::put(&world, &leader, "k", b"last", None).await.unwrap();
        world.kill(&leader);
        sleep(Duration::from_secs(3)).await;
        world.network.heal();
        put_eventually(&world, third, "other", b"").await;
        assert_eq!(clients::get(&world, third, "k").await.unwrap().unwrap(), "last");
        assert!(world.elapsed() < Duration::from_secs(30));
    });
}

#[test]
fn long_entry_on_all_members_is_no_stall() {
    World::run(1, |world| async move {
        start_with_default_timeouts(&world, &NAMES).await;
        let term = clients::status(&world, "n1").await.unwrap().term;
        for (name, seconds) in [("n1", 30), ("n2", 20), ("n3", 25)] {
            world.stall_store(name, in_seconds(seconds));
        }
        clients::put(&world, "n1", "k", b"v", None).await.unwrap_err();
        assert_eq!(world.gateway("n2").unwrap().health().await.problems[0].code, "members_busy");
        sleep(Duration::from_secs(40)).await;
        assert_eq!(clients::status(&world, "n1").await.unwrap().term, term);
    });
}

#[test]
fn follower_gets_no_leadership_soon_after_its_log_stalls() {
    World::run(1, |world| async move {
        start_with_default_timeouts(&world, &NAMES).await;
        world.stall_log("n2", in_seconds(60));
        clients::put(&world, "n1", "k", b"", None).await.unwrap();
        sleep(Duration::from_secs(2)).await;
        let refusal = clients::transfer(&world, "n1", "n2").await.unwrap_err();
        assert!(refusal.to_string().contains("leadership was not transferred"), "{refusal}");
    });
}

#[test]
fn leader_keeps_its_term_if_all_logs_stall_together() {
    World::run(1, |world| async move {
        start_with_default_timeouts(&world, &NAMES).await;
        let term = async || clients::status(&world, "n1").await.unwrap().term;
        let before = term().await;
        for name in NAMES {
            world.stall_log(name, in_seconds(5));
        }
        assert!(clients::put(&world, "n1", "k", b"", None).await.is_err());
        sleep(Duration::from_secs(10)).await;
        assert_eq!(term().await, before);
        clients::put(&world, "n1", "k", b"", None).await.unwrap();
    });
}
