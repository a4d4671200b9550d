//! The disk space of snapshot transfers that do not complete.

use std::time::Duration;

use conure_harness::incompressible;
use conure_node::actors::node::NodeOptions;
use conure_node::actors::raft::context::RaftTiming;
use conure_simulation::client::{self as clients, wait_for};
use conure_simulation::environment::options;
use conure_simulation::world::World;
use conure_storage::storage::disk::Disk;
use tokio::time::sleep;

use super::put_eventually;

/// Starts `n1` with a store of 2 MiB, whose snapshot takes two seconds.
async fn start_leader(world: &World) {
    let defaults = options("n1", &[]);
    let timing = RaftTiming { snapshot_bytes_per_second: 1 << 20, ..defaults.timing };
    world.try_start("n1", NodeOptions { timing, ..defaults }).await.expect("node failed to start");
    for number in 0..128 {
        put_eventually(world, "n1", &format!("key-{number}"), &incompressible(number, 16 << 10))
            .await;
    }
    sleep(Duration::from_secs(2)).await;
}

fn has_incoming_file(world: &World) -> bool {
    let files = world.disk("n2").expect("unknown machine").list().expect("listing failed");
    files.iter().any(|file| file.starts_with("incoming"))
}

#[test]
fn transfer_of_a_dead_sender_is_deleted() {
    World::run(1, |world| async move {
        start_leader(&world).await;
        world.start("n2", &["n1"]).await;
        wait_for(&world, "a transfer", async |world| has_incoming_file(world).then_some(())).await;
        world.kill("n1");
        wait_for(&world, "its deletion", async |world| (!has_incoming_file(world)).then_some(()))
            .await;
    });
}

#[test]
fn snapshot_is_not_resent_to_a_small_disk_until_it_grows() {
    World::run(2, |world| async move {
        start_leader(&world).await;
        world.start("n2", &["n1"]).await;
        world.set_free_space("n2", Some(1 << 20));
        sleep(Duration::from_secs(10)).await;
        for _ in 0..200 {
            sleep(Duration::from_millis(100)).await;
            assert!(!has_incoming_file(&world) && world.is_disk_full("n2"));
        }
        let reasons = clients::status(&world, "n2").await.expect("status request failed").not_ready;
        assert!(reasons.iter().any(|reason| reason.contains("disk is full")), "{reasons:?}");
        world.set_free_space("n2", None);
        clients::wait_for_voters(&world, &["n1", "n2"], 2).await;
    });
}
