//! A node whose log lists it as a member, but which has not seen that entry committed.

use std::time::Duration;

use conure_simulation::client::{members, remove, status, wait_for, wait_for_voters};
use conure_simulation::world::World;
use tokio::time::{sleep, timeout};

use super::{NAMES, isolate, set_round_trip, start_with_default_timeouts};

async fn lists_n4(world: &World, node: &str) -> bool {
    members(world, node).await.unwrap_or_default().iter().any(|member| member.name == "n4")
}

/// Lets n4 join, and returns while only n4 and the leader, n1, have stored its admission.
async fn begin_admission(world: &World) {
    start_with_default_timeouts(world, &NAMES).await;
    set_round_trip(world, &NAMES, Duration::from_millis(200));
    world.network.reset("n1", "n2");
    world.network.reset("n1", "n3");
    sleep(Duration::from_secs(5)).await;
    world.start("n4", &NAMES).await;
    let is_logged = async {
        while !lists_n4(world, "n4").await {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(30), is_logged).await.unwrap();
    assert!(!lists_n4(world, "n2").await);
}

#[test]
fn node_joins_again_if_its_admission_was_never_committed() {
    World::run(1, |world| async move {
        begin_admission(&world).await;
        let first_id = status(&world, "n4").await.unwrap().node_id;
        for name in NAMES {
            world.crash(name);
        }
        set_round_trip(&world, &NAMES, Duration::from_millis(2));
        world.start("n2", &[]).await;
        world.start("n3", &[]).await;
        wait_for_voters(&world, &["n2", "n3", "n4"], 4).await;
        assert_ne!(status(&world, "n4").await.unwrap().node_id, first_id);
    });
}

#[test]
fn node_stays_out_if_it_was_removed_before_it_saw_its_admission_committed() {
    World::run(1, |world| async move {
        begin_admission(&world).await;
        isolate(&world, "n4", &NAMES);
        sleep(Duration::from_secs(10)).await;
        remove(&world, "n1", "n4").await.unwrap();
        sleep(Duration::from_secs(30)).await;
        world.network.heal();
        wait_for(&world, "n4 to learn of its removal", async |world| {
            let reasons = status(world, "n4").await?.not_ready;
            reasons.iter().any(|reason| reason.contains("removed")).then_some(())
        })
        .await;
        assert!(!lists_n4(&world, "n1").await);
    });
}
