//! Member removal: a removed node learns of it, and does not rejoin automatically.

use std::sync::atomic::Ordering;
use std::time::Duration;

use conure_node::actors::membership::autopilot::Rules;
use conure_node::actors::messages::RequestError;
use conure_node::actors::node::NodeOptions;
use conure_simulation::client::{
    get, join, join_request, leader, put, remove, send_join, status, transfer, wait_for,
    wait_for_voters,
};
use conure_simulation::environment::options;
use conure_simulation::world::World;
use conuredb::types::AskedBy;
use tokio::time::{Instant, sleep, timeout};

use super::membership::{id_of, members, names};
use super::{
    NAMES, isolate, other_nodes, put_eventually, set_round_trip, start_three_nodes,
    start_two_nodes, start_with_default_timeouts,
};

#[test]
fn removed_node_stops_serving_reports_why_and_can_rejoin() {
    World::run(4, |world| async move {
        start_three_nodes(&world).await;
        put(&world, "n1", "k", b"before", None).await.expect("write failed");
        let leader_name = leader(&world, &["n1", "n2", "n3"]).await;
        let target = ["n1", "n2", "n3"].into_iter().find(|name| *name != leader_name).unwrap();
        let previous_id = id_of(&world, &leader_name, target).await;
        remove(&world, target, target).await.expect("a follower must forward its own removal");
        wait_for(&world, "the removed node to learn of its removal", async |world| {
            let status = status(world, target).await?;
            status.not_ready.iter().any(|reason| reason.contains("removed")).then_some(())
        })
        .await;
        let refused = put(&world, target, "k", b"after", None)
            .await
            .expect_err("a removed node must refuse writes");
        assert!(refused.to_string().contains("removed"), "{refused}");
        let refused = get(&world, target, "k").await.expect_err("a removed node must refuse reads");
        assert!(refused.to_string().contains("removed"), "{refused}");

        // The node remembers its removal after a restart.
        world.crash(target);
        world.start(target, &[&leader_name]).await;
        assert!(put(&world, target, "k", b"after", None).await.is_err());

        join(&world, &leader_name, target).await.expect("rejoin failed");
        wait_for_voters(&world, &["n1", "n2", "n3"], 3).await;
        assert_ne!(id_of(&world, &leader_name, target).await, previous_id, "an id was used twice");
        assert_eq!(
            get(&world, target, "k").await.expect("read failed").as_deref(),
            Some(&b"before"[..])
        );
    });
}

#[test]
fn node_whose_join_was_lost_can_join_after_all_members_that_it_knew_have_left() {
    World::run(4, |world| async move {
        start_three_nodes(&world).await;
        transfer(&world, "n1", "n1").await.expect("transfer failed");
        put(&world, "n1", "k", b"before", None).await.expect("write failed");
        for name in ["n2", "n3"] {
            world.stall_log(name, Instant::now() + Duration::from_secs(1));
        }
        world.start("n4", &["n1"]).await;
        let has_log =
            async |world: &World| (status(world, "n4").await?.member_count == 4).then_some(());
        timeout(Duration::from_millis(500), wait_for(&world, "a log", has_log)).await.unwrap();
        sleep(Duration::from_millis(200)).await;
        ["n1", "n2", "n3", "n4"].into_iter().for_each(|name| world.crash(name));

        for name in ["n2", "n3"] {
            world.start(name, &["n1"]).await;
        }
        let via = leader(&world, &["n2", "n3"]).await;
        assert_eq!(names(&world, &via).await, NAMES, "the join must be lost");
        remove(&world, &via, "n1").await.expect("removal failed");
        world.start("n5", &[&via]).await;
        wait_for_voters(&world, &["n2", "n3", "n5"], 3).await;
        transfer(&world, "n5", "n5").await.expect("transfer failed");
        for name in ["n2", "n3"] {
            remove(&world, "n5", name).await.expect("removal failed");
            world.crash(name);
        }

        world.start("n4", &["n1"]).await;
        join(&world, "n5", "n4").await.expect("join failed");
        wait_for_voters(&world, &["n4", "n5"], 2).await;
        assert_eq!(get(&world, "n4", "k").await.unwrap().as_deref(), Some(&b"before"[..]));
    });
}

#[test]
fn leader_removes_itself_after_transferring_leadership() {
    World::run(5, |world| async move {
        start_three_nodes(&world).await;
        let leader_name = leader(&world, &["n1", "n2", "n3"]).await;
        remove(&world, &leader_name, &leader_name)
            .await
            .expect("the leader failed to remove itself");
        let others: Vec<&str> =
            ["n1", "n2", "n3"].into_iter().filter(|name| *name != leader_name).collect();
        wait_for_voters(&world, &others, 2).await;
        put(&world, others[0], "k", b"v", None)
            .await
            .expect("the remaining voters must accept a write");
    });
}

#[test]
fn the_last_voter_cannot_be_removed() {
    World::run(6, |world| async move {
        world.start("n1", &[]).await;
        wait_for_voters(&world, &["n1"], 1).await;
        let refused =
            remove(&world, "n1", "n1").await.expect_err("removing the last voter must fail");
        std::assert_matches!(refused, RequestError::Refused { .. });
    });
}

#[test]
fn removed_node_does_not_rejoin_through_seeds() {
    World::run(8, |world| async move {
        start_three_nodes(&world).await;
        remove(&world, "n1", "n3").await.expect("removal failed");
        sleep(Duration::from_secs(30)).await;
        assert_eq!(names(&world, "n1").await, ["n1", "n2"]);
    });
}

/// The response to the node's join request was lost, so it would retry.
#[test]
fn removed_node_with_pending_join_does_not_rejoin() {
    World::run(10, |world| async move {
        start_two_nodes(&world).await;
        world.delivers_join_responses.store(false, Ordering::Relaxed);
        world.start("n3", &["n1"]).await;
        wait_for_voters(&world, &NAMES, 3).await;
        remove(&world, "n1", "n3").await.expect("removal failed");
        sleep(Duration::from_secs(30)).await;
        assert_eq!(names(&world, "n1").await, ["n1", "n2"]);
    });
}

/// The node is admitted and removed before any log entry reaches it, so it knows of neither.
#[test]
fn node_removed_before_learning_of_its_join_does_not_rejoin() {
    World::run(11, |world| async move {
        start_two_nodes(&world).await;
        world.start("n3", &["n1"]).await;
        while names(&world, "n1").await.len() < 3 {
            sleep(Duration::from_micros(100)).await;
        }
        isolate(&world, "n3", &["n1", "n2"]);
        let removed = id_of(&world, "n1", "n3").await;
        remove(&world, "n1", "n3").await.expect("removal failed");
        assert!(
            !names(&world, "n3").await.contains(&"n3".to_owned()),
            "n3 learned of its membership before the partition"
        );
        // Restart the members, so that the leader loses its volatile knowledge of the removal.
        for name in ["n1", "n2"] {
            world.crash(name);
            world.start(name, &[]).await;
        }
        wait_for_voters(&world, &["n1", "n2"], 2).await;
        world.network.heal();
        wait_for(&world, "the removed node to learn of its removal", async |world| {
            let status = status(world, "n3").await?;
            status.not_ready.iter().any(|reason| reason.contains("removed")).then_some(())
        })
        .await;
        sleep(Duration::from_secs(30)).await;
        assert_eq!(names(&world, "n1").await, ["n1", "n2"]);

        join(&world, "n1", "n3").await.expect("rejoin by an operator failed");
        wait_for_voters(&world, &NAMES, 3).await;
        assert_ne!(id_of(&world, "n1", "n3").await, removed);
    });
}

/// A join request that a node sent before its removal may be processed after it.
#[test]
fn delayed_join_request_does_not_readmit_removed_node() {
    World::run(12, |world| async move {
        start_three_nodes(&world).await;
        let leader_name = leader(&world, &NAMES).await;
        let target = other_nodes(&leader_name)[0];
        remove(&world, &leader_name, target).await.expect("removal failed");
        let late = join_request(target, AskedBy::Node);
        let refused = send_join(&world, &leader_name, late)
            .await
            .expect_err("the join of a removed node must be refused");
        std::assert_matches!(refused, RequestError::Refused { .. });
        assert!(refused.to_string().contains("cannot rejoin automatically"), "{refused}");
        assert_eq!(members(&world, &leader_name).await.len(), 2);
    });
}

/// While the removed node was down, a new member that it does not know became the leader. The removed node can
/// therefore contact only followers.
#[test]
fn node_removed_while_down_learns_of_removal_from_followers() {
    World::run(7, |world| async move {
        start_three_nodes(&world).await;
        transfer(&world, "n1", "n3").await.expect("leadership transfer failed");
        world.kill("n1");
        remove(&world, "n2", "n1").await.expect("removal failed");
        transfer(&world, "n2", "n2").await.expect("leadership transfer failed");
        remove(&world, "n2", "n3").await.expect("removal failed");
        world.kill("n3");
        world.lose_disk("n3");
        world.start("n3", &["n2"]).await;
        wait_for_voters(&world, &["n2", "n3"], 2).await;
        transfer(&world, "n2", "n3").await.expect("leadership transfer failed");
        assert_eq!(leader(&world, &["n2", "n3"]).await, "n3");

        world.start("n1", &[]).await;
        wait_for(&world, "n1 to learn of its removal", async |world| {
            let reasons = status(world, "n1").await?.not_ready;
            reasons.iter().any(|reason| reason.contains("removed")).then_some(())
        })
        .await;
        join(&world, "n2", "n1").await.expect("join failed");
        wait_for_voters(&world, &NAMES, 3).await;
    });
}

/// The next leader finishes the removal, and may be the removed node itself.
#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn node_learns_of_removal_interrupted_by_leader_crash() {
    let removals = (0..40).step_by(conure_harness::test_size(9, 1)).filter(|&seed| {
        World::run(seed, |world| async move {
            start_three_nodes(&world).await;
            let leader_name = leader(&world, &NAMES).await;
            let target = other_nodes(&leader_name)[0];
            let kill_leader = async {
                sleep(Duration::from_millis(2 * seed)).await;
                world.kill(&leader_name);
            };
            let _ = tokio::join!(remove(&world, &leader_name, target), kill_leader);
            world.start(&leader_name, &[]).await;
            sleep(Duration::from_secs(20)).await;
            let is_removed = names(&world, &leader_name).await.len() == 2;
            let reasons = status(&world, target).await.expect("the node is not running").not_ready;
            let knows = reasons.iter().any(|reason| reason.contains("removed"));
            assert_eq!(knows, is_removed, "seed {seed}: {reasons:?}");
            is_removed
        })
        .0
    });
    assert!(removals.count() > 0, "every leader died before starting the removal");
}

async fn start_with_rejoin(world: &World, name: &str, seeds: &[&str]) {
    let rules = Rules { rejoins: true, ..Rules::default() };
    let options = NodeOptions { rules, ..options(name, seeds) };
    world.try_start(name, options).await.expect("node failed to start");
}

#[test]
fn rejoin_setting_applies_only_at_the_next_start() {
    World::run(13, |world| async move {
        start_two_nodes(&world).await;
        start_with_rejoin(&world, "n3", &["n1"]).await;
        wait_for_voters(&world, &NAMES, 3).await;
        let previous_id = id_of(&world, "n1", "n3").await;
        remove(&world, "n1", "n3").await.expect("removal failed");
        sleep(Duration::from_secs(30)).await;
        assert_eq!(names(&world, "n1").await, ["n1", "n2"]);

        world.kill("n3");
        start_with_rejoin(&world, "n3", &["n1"]).await;
        wait_for_voters(&world, &NAMES, 3).await;
        assert_ne!(id_of(&world, "n1", "n3").await, previous_id);

        // The rejoin happens once per start, so it does not undo a second removal.
        remove(&world, "n1", "n3").await.expect("removal failed");
        sleep(Duration::from_secs(30)).await;
        assert_eq!(names(&world, "n1").await, ["n1", "n2"]);
    });
}

/// The node starts as a member, and learns of its removal from the others.
#[test]
fn node_removed_while_down_rejoins_if_configured() {
    World::run(14, |world| async move {
        start_three_nodes(&world).await;
        let leader_name = leader(&world, &NAMES).await;
        let target = other_nodes(&leader_name)[0];
        world.kill(target);
        remove(&world, &leader_name, target).await.expect("removal failed");
        start_with_rejoin(&world, target, &[&leader_name]).await;
        wait_for_voters(&world, &NAMES, 3).await;
    });
}

/// Three seconds after its start, the node queries one member about its membership in vain, and then the other. A join in
/// between makes it a new incarnation, to which the second member's "not a member" does not apply.
#[test]
fn reply_about_the_previous_incarnation_does_not_remove_the_new_one() {
    for (unreachable, leader) in [("n1", "n2"), ("n2", "n1")] {
        World::run(1, |world| async move {
            start_three_nodes(&world).await;
            if leader != "n1" {
                transfer(&world, "n1", leader).await.expect("leadership transfer failed");
            }
            world.kill("n3");
            remove(&world, leader, "n3").await.expect("removal failed");
            sleep(Duration::from_secs(5)).await;
            isolate(&world, "n3", &[unreachable]);
            world.start("n3", &[leader]).await;
            sleep(Duration::from_millis(3_500)).await;
            let joined = join(&world, leader, "n3").await;
            sleep(Duration::from_secs(5)).await;
            world.network.heal();
            assert_eq!(joined, Ok(()));
            wait_for_voters(&world, &NAMES, 3).await;
            put(&world, "n3", "k", b"v", None).await.expect("the new incarnation must serve");
        });
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn leader_that_inherits_its_own_removal_makes_no_other_change() {
    for seed in 0..8 {
        World::run(seed, |world| async move {
            let all = ["n1", "n2", "n3", "n4"];
            start_with_default_timeouts(&world, &all).await;
            // n2 receives the first phase of its removal long before that is committed.
            set_round_trip(&world, &all, Duration::from_millis(80));
            world.network.set_round_trip("n1", "n2", Duration::from_millis(2));
            for (one, other) in [("n1", "n3"), ("n1", "n4"), ("n2", "n3"), ("n2", "n4")] {
                world.network.reset(one, other);
            }
            sleep(Duration::from_secs(2)).await;
            let last_index = async || status(&world, "n2").await.unwrap().last_log_index;
            // One entry that retires the name comes first.
            let first_phase = last_index().await + 2;
            let is_logged = async {
                while last_index().await < first_phase {
                    sleep(Duration::from_millis(1)).await;
                }
            };
            tokio::select! {
                biased;
                () = is_logged => {}
                result = remove(&world, "n1", "n2") => panic!("not interrupted: {result:?}"),
            }
            // Only n2 can win the election.
            isolate(&world, "n3", &["n4"]);
            world.crash("n1");
            let deadline = Instant::now() + Duration::from_secs(30);
            while status(&world, "n2").await.unwrap().leader.is_none_or(|it| it.name != "n2") {
                assert!(Instant::now() < deadline, "seed {seed}: {:?}", status(&world, "n3").await);
                sleep(Duration::from_millis(1)).await;
            }
            world.network.heal();
            remove(&world, "n2", "n1").await.expect_err("n2 must leave this to its successor");

            wait_for_voters(&world, &["n3", "n4"], 3).await;
            put_eventually(&world, "n3", "k", b"v").await;
            remove(&world, "n3", "n1").await.unwrap();
            wait_for_voters(&world, &["n3", "n4"], 2).await;
        });
    }
}

#[test]
fn removed_node_rejoins_although_all_members_that_it_knew_have_left() {
    World::run(4, |world| async move {
        start_three_nodes(&world).await;
        world.crash("n3");
        remove(&world, "n1", "n3").await.expect("removal failed");
        world.start("n4", &["n1"]).await;
        wait_for_voters(&world, &["n1", "n2", "n4"], 3).await;
        for name in ["n2", "n1"] {
            remove(&world, "n4", name).await.expect("removal failed");
            world.crash(name);
        }
        let rules = Rules { rejoins: true, ..Rules::default() };
        world.try_start("n3", NodeOptions { rules, ..options("n3", &["n4"]) }).await.unwrap();
        wait_for_voters(&world, &["n3", "n4"], 2).await;
    });
}
