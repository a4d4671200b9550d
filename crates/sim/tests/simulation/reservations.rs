//! Members that are added before they start.

use std::time::Duration;

use conure_node::actors::messages::{Join, Member, RequestError};
use conure_node::actors::node::NodeOptions;
use conure_simulation::client::{
    join_request, leader, members, remove, send_join, status, transfer, wait_for, wait_for_voters,
};
use conure_simulation::environment::options;
use conure_simulation::world::World;
use conuredb::types::AskedBy;
use tokio::time::sleep;

use super::{FIVE_NAMES, NAMES, put_eventually, start_three_nodes};

pub async fn add(world: &World, via: &str, machine: &str, voter: bool) -> Result<(), RequestError> {
    let join = Join {
        name: String::new(),
        http_addr: String::new(),
        voter,
        ..join_request(machine, AskedBy::Operator)
    };
    send_join(world, via, join).await
}

pub async fn member_at(world: &World, via: &str, machine: &str) -> Member {
    let members = members(world, via).await.unwrap();
    members.into_iter().find(|member| member.raft_addr.starts_with(machine)).unwrap()
}

async fn start_waiting(world: &World, name: &str) {
    world.try_start(name, NodeOptions { founds: false, ..options(name, &[]) }).await.unwrap();
}

/// Adds `n4` to three nodes and starts it. Returns its id as soon as the leader `n1` has proposed the claim.
async fn run_until_claimed(world: &World) -> u64 {
    start_three_nodes(world).await;
    add(world, "n2", "n4", true).await.unwrap();
    let reserved = member_at(world, "n1", "n4").await;
    start_waiting(world, "n4").await;
    while member_at(world, "n1", "n4").await == reserved {
        assert!(world.elapsed() < Duration::from_mins(1), "the id was not claimed");
        sleep(Duration::from_millis(1)).await;
    }
    reserved.node_id
}

#[test]
fn absent_voters_do_not_cost_the_quorum_and_are_limited() {
    World::run(1, |world| async move {
        world.start("n1", &[]).await;
        put_eventually(&world, "n1", "a", b"1").await;
        for number in 0..16 {
            add(&world, "n1", &format!("absent{number}"), true).await.unwrap();
        }
        let refused = add(&world, "n1", "n2", true).await.unwrap_err();
        assert!(refused.to_string().contains("16 members have not started"), "{refused}");
        world.crash("n1");
        world.start("n1", &[]).await;
        for _ in 0..200 {
            put_eventually(&world, "n1", "a", b"2").await;
        }
        sleep(Duration::from_secs(10)).await;
        assert!(status(&world, "n1").await.unwrap().first_log_index > 100, "the log is purged");
    });
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn id_survives_a_crash_at_any_step() {
    for seed in 0..40 {
        World::run(seed, |world| async move {
            let id = run_until_claimed(&world).await;
            sleep(Duration::from_millis(seed / 2 * 2)).await;
            let victim = if seed % 2 == 0 { "n1" } else { "n4" };
            world.crash(victim);
            sleep(Duration::from_secs(2)).await;
            start_waiting(&world, victim).await;
            wait_for_voters(&world, &FIVE_NAMES[..4], 4).await;
            let member = member_at(&world, "n2", "n4").await;
            assert_eq!((member.node_id, &*member.name), (id, "n4"), "seed {seed}");
            assert_eq!(status(&world, "n4").await.unwrap().node_id, id);
        });
    }
}

#[test]
fn claimed_id_is_not_given_to_a_second_disk() {
    World::run(2, |world| async move {
        let id = run_until_claimed(&world).await;
        world.crash("n4");
        world.lose_disk("n4");
        start_waiting(&world, "n4").await;
        wait_for_voters(&world, &FIVE_NAMES[..4], 4).await;
        assert_ne!(member_at(&world, "n1", "n4").await.node_id, id);
    });
}

#[test]
fn node_with_data_is_left_alone_and_does_not_use_up_the_id() {
    World::run(3, |world| async move {
        world.start("n4", &[]).await;
        put_eventually(&world, "n4", "own", b"1").await;
        let own_id = status(&world, "n4").await.unwrap().node_id;
        world.kill("n4");
        start_three_nodes(&world).await;
        add(&world, "n1", "n4", true).await.unwrap();
        let reserved = member_at(&world, "n1", "n4").await;
        world.start("n4", &[]).await;
        sleep(Duration::from_secs(5)).await;
        assert_eq!(status(&world, "n4").await.unwrap().node_id, own_id);
        world.kill("n4");
        world.lose_disk("n4");
        world.start("n4", &["n1"]).await;
        wait_for_voters(&world, &FIVE_NAMES[..4], 4).await;
        assert_eq!(status(&world, "n4").await.unwrap().node_id, reserved.node_id);
    });
}

#[test]
fn removal_that_would_cost_the_quorum_is_refused() {
    World::run(5, |world| async move {
        start_three_nodes(&world).await;
        assert_eq!(leader(&world, &NAMES).await, "n1");
        world.kill("n3");
        sleep(Duration::from_secs(3)).await;
        for name in ["n1", "n2"] {
            let refused = remove(&world, "n1", name).await.unwrap_err();
            assert!(refused.to_string().contains("cannot store entries (n3)"), "{refused}");
        }
        remove(&world, "n1", "n3").await.unwrap();
    });
}

#[test]
fn member_that_has_missed_a_claim_follows_the_claimant() {
    World::run(4, |world| async move {
        start_three_nodes(&world).await;
        add(&world, "n1", "n4", true).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        world.kill("n3");
        start_waiting(&world, "n4").await;
        wait_for(&world, "the promotion of n4", async |world| {
            member_at(world, "n1", "n4").await.voter.then_some(())
        })
        .await;
        wait_for(&world, "n4 to lead", async |world| transfer(world, "n1", "n4").await.ok()).await;
        world.start("n3", &[]).await;
        wait_for_voters(&world, &FIVE_NAMES[..4], 4).await;
        assert_eq!(leader(&world, &["n3"]).await, "n4");
    });
}
