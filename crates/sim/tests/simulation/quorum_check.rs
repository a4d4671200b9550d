//! A change of the voters is proposed only if it can commit, and its outcome is reported correctly.

use std::time::Duration;

use conure_node::actors::messages::{Remove, RequestError};
use conure_simulation::client::{members, put, remove, transfer};
use conure_simulation::world::World;
use conuredb::api::health::Verdict;
use tokio::time::{Instant, sleep};

use super::full_leader::fill_disks;
use super::{
    FIVE_NAMES, NAMES, isolate, set_hung, set_round_trip, start_three_nodes,
    start_with_default_timeouts,
};

const FAILURES: [fn(&World); 4] = [
    |world| world.kill("n3"),
    |world| set_hung(world, "n3", true),
    |world| isolate(world, "n3", &NAMES),
    // A stalled disk.
    |world| world.set_paused("n3", true),
];

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn right_after_a_failure_only_the_failed_voter_can_be_removed() {
    for (fail, leader) in FAILURES.into_iter().flat_map(|fail| [(fail, "n1"), (fail, "n2")]) {
        World::run(1, |world| async move {
            start_with_default_timeouts(&world, &NAMES).await;
            fail(&world);
            transfer(&world, "n1", leader).await.unwrap();
            for healthy in ["n2", "n1"] {
                let refused = remove(&world, "n1", healthy).await;
                std::assert_matches!(&refused, Err(RequestError::Refused { detail }) if detail.contains("(n3)"));
            }
            remove(&world, "n1", "n3").await.unwrap();
            put(&world, "n1", "k", b"v", None).await.unwrap();
        });
    }
}

#[test]
fn hung_voter_that_is_not_needed_does_not_delay_a_removal() {
    World::run(2, |world| async move {
        start_with_default_timeouts(&world, &FIVE_NAMES).await;
        set_hung(&world, "n3", true);
        let started = Instant::now();
        remove(&world, "n1", "n5").await.unwrap();
        assert!(started.elapsed() < Duration::from_secs(1));
    });
}

#[test]
fn removal_of_a_leader_that_exits_before_it_responds_succeeds() {
    World::run(3, |world| async move {
        start_with_default_timeouts(&world, &NAMES).await;
        let exit = async {
            while members(&world, "n2").await.unwrap().len() == 3 {
                sleep(Duration::from_millis(1)).await;
            }
            world.kill("n1");
        };
        assert_eq!(tokio::join!(remove(&world, "n2", "n1"), exit).0, Ok(()));
    });
}

#[test]
fn removal_is_refused_if_it_would_stop_puts() {
    World::run(4, |world| async move {
        start_three_nodes(&world).await;
        fill_disks(&world, &["n3"]).await;
        let refused = remove(&world, "n1", "n2").await.unwrap_err();
        assert!(refused.to_string().contains("(n3)"), "{refused}");
        fill_disks(&world, &["n2"]).await;
        remove(&world, "n1", "n2").await.expect("puts had stopped already");
    });
}

/// Two of the three old voters run, but only two of the four new ones.
#[test]
fn verdict_needs_both_majorities_during_joint_consensus() {
    World::run(1, async |world| {
        let all = ["n1", "n2", "n3", "n4"];
        start_with_default_timeouts(&world, &all).await;
        set_round_trip(&world, &all, Duration::from_millis(100));
        for name in &all[1..] {
            world.network.reset("n1", name);
        }
        sleep(Duration::from_secs(5)).await;
        let removal = Remove { name: "n4".into(), timeout: Duration::from_secs(10), trace: None };
        world.gateway("n1").unwrap().remove.do_send(removal);
        // The old voters include n4, and the new ones do not.
        while members(&world, "n1").await.unwrap().iter().all(|member| member.voter) {
            assert!(world.elapsed() < Duration::from_mins(1), "the removal did not begin");
            sleep(Duration::from_millis(1)).await;
        }
        world.kill("n3");
        world.kill("n4");
        // The leader has just heard from both, so it need not be sure yet.
        let health = world.gateway("n1").unwrap().health().await;
        std::assert_matches!(health.verdict, Verdict::Unknown | Verdict::Unavailable);
        put(&world, "n1", "k", b"v", None).await.unwrap_err();
        sleep(Duration::from_secs(10)).await;
        for name in ["n1", "n2"] {
            let health = world.gateway(name).unwrap().health().await;
            assert_eq!(health.verdict, Verdict::Unavailable, "{name}: {health:?}");
        }
    });
}
