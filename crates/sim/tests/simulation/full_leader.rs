//! Leadership moves to members that have disk space.

use std::time::Duration;

use conure_harness::incompressible;
use conure_node::actors::messages::RequestError;
use conure_simulation::client::{self as clients, wait_for};
use conure_simulation::world::World;
use tokio::time::sleep;

use super::{NAMES, put_eventually, start_three_nodes};

/// Fills the disks of `names`, and writes until each of those nodes has noticed.
pub async fn fill_disks(world: &World, names: &[&str]) {
    names.iter().for_each(|name| world.set_free_space(name, Some(0)));
    wait_for(world, "the disks to be full", async |world| {
        let _ = clients::put(world, "n1", "filler", &incompressible(0, 2_000), None).await;
        names.iter().all(|name| world.is_disk_full(name)).then_some(())
    })
    .await;
}

#[test]
fn full_leader_hands_over_to_the_voter_that_has_space() {
    for (seed, [full, spacious]) in [(1, ["n2", "n3"]), (2, ["n3", "n2"])] {
        World::run(seed, |world| async move {
            start_three_nodes(&world).await;
            fill_disks(&world, &["n1", full]).await;
            sleep(Duration::from_secs(2)).await;
            assert_eq!(clients::leader(&world, &NAMES).await, spacious);
            let refused = clients::transfer(&world, spacious, full).await;
            let is_about_disk = |detail: &str| detail.contains("is full");
            std::assert_matches!(&refused, Err(RequestError::Refused { detail }) if is_about_disk(detail));
        });
    }
}

#[test]
fn leadership_does_not_circulate_if_all_disks_are_full() {
    World::run(3, |world| async move {
        start_three_nodes(&world).await;
        fill_disks(&world, &NAMES).await;
        let mut terms = Vec::new();
        for _ in 0..2 {
            sleep(Duration::from_secs(5)).await;
            terms.push(clients::status(&world, "n1").await.expect("status request failed").term);
        }
        assert_eq!(terms[0], terms[1]);
    });
}

#[test]
fn takeover_prefers_the_voter_that_has_space() {
    for [full, spacious] in [["n2", "n3"], ["n3", "n2"]] {
        World::run(4, |world| async move {
            start_three_nodes(&world).await;
            fill_disks(&world, &[full]).await;
            sleep(Duration::from_secs(2)).await;
            world.kill("n1");
            let successor = wait_for(&world, "a successor", async |world| {
                [full, spacious].into_iter().find(|name| world.is_leader(name))
            });
            assert_eq!(successor.await, spacious);
        });
    }
}

#[test]
fn puts_are_refused_unless_a_quorum_that_responds_has_space() {
    for is_third_down in [false, true] {
        World::run(5, |world| async move {
            start_three_nodes(&world).await;
            fill_disks(&world, &["n2"]).await;
            clients::put(&world, "n1", "k", b"v", None).await.expect("a quorum has space");
            if is_third_down {
                world.kill("n3");
            } else {
                fill_disks(&world, &["n3"]).await;
            }
            sleep(Duration::from_secs(2)).await;
            let refused = clients::put(&world, "n1", "k", b"v", None).await;
            std::assert_matches!(&refused, Err(RequestError::StorageFull { detail }) if detail.contains("n2"));
            clients::delete(&world, "n1", "k").await.expect("deletes must work");
            wait_for(&world, "history to release deleted values", async |world| {
                (world.state("n1")?.retention().ok()?.bytes < 1 << 20).then_some(())
            })
            .await;
            world.set_free_space("n2", None);
            put_eventually(&world, "n1", "k", b"v").await;
        });
    }
}
