//! Autopilot: the leader removes dead members and keeps the number of voters odd.

use std::time::Duration;

use conure_node::actors::membership::autopilot::Rules;
use conure_node::actors::messages::Member;
use conure_node::actors::node::NodeOptions;
use conure_simulation::client::{
    self as clients, get, join, leader, put, status, wait_for, wait_for_voters,
};
use conure_simulation::environment::options;
use conure_simulation::world::World;
use tokio::time::{Instant, sleep, timeout};

use super::{isolate, put_eventually, set_round_trip};

const NODES: [&str; 4] = ["n1", "n2", "n3", "n4"];
const DEAD_AFTER: Duration = Duration::from_secs(20);
const REMOVE_DEAD: Rules = Rules {
    remove_dead_after: Some(DEAD_AFTER),
    odd_voters: false,
    replace_damaged: true,
    rejoins: false,
};

async fn start(world: &World, name: &str, seeds: &[&str], rules: Rules) {
    let options = NodeOptions { rules, ..options(name, seeds) };
    world.try_start(name, options).await.unwrap_or_else(|error| panic!("{name}: {error}"));
}

/// Starts four nodes with these rules, and joins them one after another.
async fn start_cluster(world: &World, rules: Rules) {
    start(world, NODES[0], &[], rules).await;
    wait_for_voters(world, &NODES[..1], 1).await;
    for name in &NODES[1..] {
        start(world, name, &[NODES[0]], rules).await;
        wait_for(world, "the node to be a member", async |world| {
            let members = clients::members(world, NODES[0]).await?;
            members.iter().any(|member| member.name == *name).then_some(())
        })
        .await;
    }
}

async fn members(world: &World, at: &str) -> Vec<Member> {
    clients::members(world, at).await.expect("member list request failed")
}

fn names(members: &[Member], voters_only: bool) -> Vec<&str> {
    let selected = members.iter().filter(|member| member.voter || !voters_only);
    selected.map(|member| member.name.as_str()).collect()
}

fn others<'a>(all: &[&'a str], without: &[&str]) -> Vec<&'a str> {
    all.iter().copied().filter(|name| !without.contains(name)).collect()
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn dead_members_are_removed_down_to_three_voters() {
    World::run(21, |world| async move {
        start_cluster(&world, REMOVE_DEAD).await;
        wait_for_voters(&world, &NODES, 4).await;
        put(&world, "n1", "k", b"v", None).await.expect("write failed");
        let leader_name = leader(&world, &NODES).await;
        let dead = others(&NODES, &[&leader_name])[0];
        world.crash(dead);
        sleep(DEAD_AFTER / 2).await;
        assert_eq!(
            members(&world, &leader_name).await.len(),
            4,
            "the member was removed too early"
        );
        let remaining = others(&NODES, &[dead]);
        wait_for_voters(&world, &remaining, 3).await;
        assert_eq!(names(&members(&world, &leader_name).await, false), remaining);

        let leader_name = leader(&world, &remaining).await;
        let second = others(&remaining, &[&leader_name])[0];
        world.crash(second);
        sleep(DEAD_AFTER * 4).await;
        assert_eq!(
            members(&world, &leader_name).await.len(),
            3,
            "a removal must not leave only two voters"
        );
        put(&world, &leader_name, "k", b"by two", None)
            .await
            .expect("two of three voters must accept a write");

        // A removed node learns of its removal when it restarts, and can be joined again.
        start(&world, dead, &[&leader_name], REMOVE_DEAD).await;
        wait_for(&world, "the removed node to learn of its removal", async |world| {
            let status = status(world, dead).await?;
            status.not_ready.iter().any(|reason| reason.contains("removed")).then_some(())
        })
        .await;
        join(&world, &leader_name, dead).await.expect("rejoin failed");
        wait_for(&world, "the second dead node to be removed", async |world| {
            let members = clients::members(world, &leader_name).await?;
            (names(&members, true) == others(&NODES, &[second])).then_some(())
        })
        .await;
        let read = get(&world, dead, "k").await.expect("read failed");
        assert_eq!(read.as_deref(), Some(&b"by two"[..]));
    });
}

#[test]
fn partitioned_leader_removes_no_member_and_is_removed() {
    World::run(22, |world| async move {
        start_cluster(&world, REMOVE_DEAD).await;
        wait_for_voters(&world, &NODES, 4).await;
        let old = leader(&world, &NODES).await;
        let remaining = others(&NODES, &[&old]);
        super::isolate(&world, &old, &remaining);
        wait_for_voters(&world, &remaining, 3).await;
        world.network.heal();
        wait_for(&world, "the previous leader to learn of its removal", async |world| {
            let status = status(world, &old).await?;
            status.not_ready.iter().any(|reason| reason.contains("removed")).then_some(())
        })
        .await;
        assert_eq!(names(&members(&world, remaining[0]).await, false), remaining);
    });
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn voter_count_stays_odd_and_learner_replaces_dead_voter() {
    World::run(23, |world| async move {
        start_cluster(&world, Rules { odd_voters: true, ..REMOVE_DEAD }).await;
        let voters = wait_for(&world, "three voters", async |world| {
            let members = clients::members(world, "n1").await?;
            let voters: Vec<String> =
                names(&members, true).into_iter().map(str::to_owned).collect();
            (members.len() == 4 && voters.len() == 3).then_some(voters)
        })
        .await;
        sleep(DEAD_AFTER).await;
        assert_eq!(
            names(&members(&world, "n1").await, true),
            voters,
            "the fourth node must stay a learner"
        );

        let leader_name = leader(&world, &NODES).await;
        let dead = voters.iter().find(|name| **name != leader_name).unwrap();
        world.crash(dead);
        let remaining = others(&NODES, &[dead]);
        wait_for_voters(&world, &remaining, 3).await;
        wait_for(&world, "the dead node to be removed", async |world| {
            let members = clients::members(world, remaining[0]).await?;
            (names(&members, false) == remaining).then_some(())
        })
        .await;
    });
}

#[test]
fn learner_is_promoted_only_once_it_has_applied_its_log() {
    World::run(1, async |world| {
        world.start("n1", &[]).await;
        wait_for_voters(&world, &NODES[..1], 1).await;
        join_with_stalled_store(&world, "n2", Duration::from_secs(1)).await;
        sleep(Duration::from_millis(900)).await;
        assert_eq!(names(&members(&world, "n1").await, true), ["n1"]);
        wait_for_voters(&world, &NODES[..2], 2).await;
    });
}

#[test]
fn learner_that_gives_no_report_is_not_promoted() {
    World::run(1, async |world| {
        for name in &NODES[..3] {
            // The leader takes a member for responsive for longer than it waits for a report.
            let mut options = options(name, if *name == "n1" { &[] } else { &["n1"] });
            options.timing.election_timeout_max = Duration::from_secs(5);
            world.try_start(name, options).await.unwrap();
        }
        wait_for_voters(&world, &NODES[..3], 3).await;
        join_with_stalled_store(&world, "n4", Duration::from_secs(1)).await;
        sleep(Duration::from_millis(500)).await;
        world.network.hang("n4");
        sleep(Duration::from_secs(10)).await;
        assert_eq!(names(&members(&world, "n1").await, true), NODES[..3]);
        world.network.set_paused("n4", false);
        wait_for_voters(&world, &NODES, 4).await;
    });
}

/// Starts a node whose log catches up, but which applies nothing for a while.
async fn join_with_stalled_store(world: &World, name: &str, duration: Duration) {
    world.start(name, &["n1"]).await;
    while status(world, name).await.is_none_or(|status| status.term == 0) {
        sleep(Duration::from_millis(1)).await;
    }
    world.stall_store(name, tokio::time::Instant::now() + duration);
}

#[test]
fn voter_that_is_elected_during_its_demotion_keeps_its_vote() {
    const ALL: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];
    World::run(1, |world| async move {
        let rules = Rules { odd_voters: true, remove_dead_after: None, ..REMOVE_DEAD };
        set_round_trip(&world, &ALL, Duration::from_millis(20));
        start_cluster(&world, rules).await;
        start(&world, "n5", &["n1"], rules).await;
        wait_for_voters(&world, &ALL, 5).await;
        let demotion = async {
            loop {
                let members = members(&world, "n1").await;
                match members.into_iter().find(|it| !it.voter && it.name != "n5") {
                    Some(member) => return member.name,
                    None => sleep(Duration::from_millis(1)).await,
                }
            }
        };
        let interruption = async {
            let demoted = timeout(Duration::from_secs(30), demotion).await.unwrap();
            // Only the demoted voter keeps the entry, so no other can be elected.
            let rest = others(&NODES[1..], &[&demoted]);
            for name in &rest {
                world.stall_log(name, Instant::now() + Duration::from_secs(1));
            }
            sleep(Duration::from_millis(100)).await;
            world.crash("n1");
            for name in rest {
                world.crash(name);
                start(&world, name, &["n1"], rules).await;
            }
            demoted
        };
        let (_, demoted) = tokio::join!(clients::remove(&world, "n1", "n5"), interruption);
        sleep(Duration::from_secs(30)).await;
        assert_eq!(leader(&world, &NODES[1..]).await, demoted);
        assert_eq!(names(&members(&world, &demoted).await, true), NODES[1..], "{demoted} leads");
    });
}

/// It would take its removal for the decision to keep both clusters, and serve again.
#[test]
fn member_that_has_founded_another_cluster_is_not_removed() {
    World::run(1, |world| async move {
        start_cluster(&world, REMOVE_DEAD).await;
        wait_for_voters(&world, &NODES, 4).await;
        world.crash("n1");
        world.lose_disk("n1");
        isolate(&world, "n1", &NODES);
        start(&world, "n1", &[], REMOVE_DEAD).await;
        put_eventually(&world, "n1", "k", b"of the new cluster").await;
        world.network.heal();
        sleep(DEAD_AFTER * 3).await;
        assert_eq!(names(&members(&world, "n2").await, false), NODES);
        get(&world, "n1", "k").await.unwrap_err();
    });
}
