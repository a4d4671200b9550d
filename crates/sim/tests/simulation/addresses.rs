//! Nodes with wrong advertised addresses, nodes that have moved, and duplicate nodes.

use std::time::Duration;

use conure_node::actors::messages::Member;
use conure_node::actors::node::NodeOptions;
use conure_simulation::client as clients;
use conure_simulation::environment::{options, raft_addr};
use conure_simulation::world::World;
use tokio::time::sleep;

use super::membership::members;
use super::{NAMES, other_nodes, start_three_nodes, start_two_nodes};

/// Long enough for many join attempts by a node that is refused.
const RETRY_PERIOD: Duration = Duration::from_secs(30);

/// Returns the reasons why a node is not ready.
async fn not_ready_reasons(world: &World, node: &str) -> String {
    clients::status(world, node).await.map_or_else(String::new, |it| it.not_ready.join("; "))
}

/// Returns a node's view of the members, and its last log index.
async fn members_and_last_index(world: &World, at: &str) -> (Vec<Member>, u64) {
    let status = clients::status(world, at).await.expect("status request failed");
    (members(world, at).await, status.last_log_index)
}

#[test]
fn node_that_cannot_reach_the_leader_is_neither_voter_nor_ready() {
    World::run(1, |world| async move {
        let advertised = Some("elsewhere:7001".to_owned());
        let misconfigured = NodeOptions { raft_advertise_addr: advertised, ..options("n1", &[]) };
        world.try_start("n1", misconfigured).await.expect("node failed to start");
        clients::wait_for_voters(&world, &["n1"], 1).await;
        world.start("n2", &["n1"]).await;
        clients::wait_for(&world, "n2 to report the wrong address", async |world| {
            not_ready_reasons(world, "n2").await.contains("raft_advertise_addr on n1").then_some(())
        })
        .await;
        sleep(Duration::from_secs(5)).await;
        let (members, last) = members_and_last_index(&world, "n1").await;
        assert_eq!(members.iter().map(|member| member.voter).collect::<Vec<_>>(), [true, false]);
        for _ in 0..100 {
            assert_ne!(not_ready_reasons(&world, "n2").await, "");
            sleep(RETRY_PERIOD / 100).await;
        }
        assert_eq!(
            members_and_last_index(&world, "n1").await,
            (members, last),
            "retries must not append to the log"
        );

        world.kill("n1");
        world.start("n1", &[]).await;
        clients::wait_for_voters(&world, &["n1", "n2"], 2).await;
        clients::put(&world, "n2", "k", b"v", None).await.expect("write failed");
    });
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn duplicate_name_and_address_leave_membership_unchanged() {
    for (seed, duplicates_leader) in [(1, true), (2, false)] {
        World::run(seed, |world| async move {
            start_three_nodes(&world).await;
            let leader = clients::leader(&world, &NAMES).await;
            let name =
                if duplicates_leader { leader.clone() } else { other_nodes(&leader)[0].to_owned() };
            sleep(Duration::from_secs(2)).await;
            let before = members_and_last_index(&world, &leader).await;
            let duplicate = NodeOptions {
                name: name.clone(),
                raft_advertise_addr: Some(raft_addr(&name)),
                ..options("x", &[&leader])
            };
            world.try_start("x", duplicate).await.expect("node failed to start");
            clients::wait_for(
                &world,
                "the duplicate node to report the name conflict",
                async |world| {
                    not_ready_reasons(world, "x")
                        .await
                        .contains("set node_id to a unique name")
                        .then_some(())
                },
            )
            .await;
            sleep(RETRY_PERIOD).await;
            assert_eq!(members_and_last_index(&world, &leader).await, before, "{name}");
            assert_eq!(not_ready_reasons(&world, &name).await, "");
        });
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn a_copy_of_a_member_at_another_address_is_refused_and_changes_nothing() {
    World::run(3, |world| async move {
        start_three_nodes(&world).await;
        let leader = clients::leader(&world, &NAMES).await;
        let copied = other_nodes(&leader)[0];
        sleep(Duration::from_secs(2)).await;
        let before = members_and_last_index(&world, &leader).await;
        world.start("x", &["nobody"]).await;
        world.kill("x");
        world.roll_back_disk("x", world.disk(copied).expect("unknown machine").fork());
        world.start_as("x", copied, &[&leader]).await;
        sleep(RETRY_PERIOD).await;
        assert_eq!(members_and_last_index(&world, &leader).await.0, before.0);
    });
}

#[test]
fn members_that_all_moved_find_each_other_by_seeds() {
    for seed in 0..conure_harness::test_size(1, 4) {
        World::run(seed, |world| async move {
            start_three_nodes(&world).await;
            clients::put(&world, "n1", "k", b"kept", None).await.expect("write failed");
            for name in NAMES {
                world.kill(name);
            }
            for name in NAMES {
                let moved =
                    NodeOptions { raft_addr: format!("{name}:7002"), ..options(name, &NAMES) };
                world.try_start(name, moved).await.expect("node failed to start");
            }
            clients::wait_for_voters(&world, &NAMES, 3).await;
            let read = clients::get(&world, "n2", "k").await.expect("read failed");
            assert_eq!(read.as_deref(), Some(&b"kept"[..]));
            clients::wait_for(&world, "the membership to list the new addresses", async |world| {
                let members = members(world, "n3").await;
                members.iter().all(|member| member.raft_addr.ends_with(":7002")).then_some(())
            })
            .await;
        });
    }
}

#[test]
fn transfer_to_dead_node_is_refused() {
    World::run(5, |world| async move {
        start_two_nodes(&world).await;
        world.start("n3", &["n1"]).await;
        clients::wait_for_voters(&world, &NAMES, 3).await;
        let leader = clients::leader(&world, &NAMES).await;
        let dead = other_nodes(&leader)[0];
        world.kill(dead);
        sleep(Duration::from_secs(3)).await;
        let (term, sent_at) =
            (clients::status(&world, &leader).await.unwrap().term, world.elapsed());
        let refused = clients::transfer(&world, &leader, dead)
            .await
            .expect_err("a transfer to a dead node must fail");
        assert!(refused.to_string().contains("has not responded"), "{refused}");
        clients::put(&world, &leader, "k", b"v", None).await.expect("write failed");
        assert!(world.elapsed() - sent_at < Duration::from_millis(100), "{:?}", world.elapsed());
        assert_eq!(clients::status(&world, &leader).await.unwrap().term, term);
    });
}
