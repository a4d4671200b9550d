//! Disk rollback: a node restored from an older copy has lost entries that it acknowledged.

use conure_simulation::client::{self as clients, wait_for};
use conure_simulation::world::World;

use super::{NAMES, other_nodes, start_three_nodes};

/// The not-ready reason of such a node.
const REASON: &str = "has lost entries that it had acknowledged";

/// Copies a follower's disk, lets it acknowledge more writes, and restores the copy. Returns the leader and that
/// follower.
async fn roll_back_follower(world: &World) -> (String, &'static str) {
    start_three_nodes(world).await;
    let leader = clients::leader(world, &NAMES).await;
    let victim = other_nodes(&leader)[0];
    clients::put(world, &leader, "before", b"v", None).await.expect("write failed");
    world.kill(victim);
    let copy = world.disk(victim).unwrap().fork();
    world.start(victim, &[&leader]).await;
    clients::wait_for_voters(world, &NAMES, 3).await;
    for number in 0..20 {
        clients::put(world, &leader, &format!("since/{number}"), b"v", None)
            .await
            .expect("write failed");
    }
    // The follower has applied all of them, and has therefore acknowledged them.
    assert!(clients::get(world, victim, "since/19").await.expect("read failed").is_some());
    world.kill(victim);
    world.roll_back_disk(victim, copy);
    world.start(victim, &[&leader]).await;
    (leader, victim)
}

async fn wait_for_rollback_report(world: &World, victim: &str) {
    wait_for(world, "the node to report the rollback", async |world| {
        let reasons = clients::status(world, victim).await?.not_ready;
        reasons.iter().any(|reason| reason.contains(REASON)).then_some(())
    })
    .await;
}

#[test]
fn rolled_back_node_stops_participating_until_wiped() {
    World::run(1, |world| async move {
        let (leader, victim) = roll_back_follower(&world).await;
        wait_for_rollback_report(&world, victim).await;
        assert_eq!(world.fatal_error(&leader), None, "the leader must keep running");
        clients::put(&world, &leader, "after", b"v", None)
            .await
            .expect("the other nodes must accept writes");

        // The node remembers the rollback after a restart, without a leader to report it.
        world.kill(victim);
        let other = NAMES.into_iter().find(|name| *name != leader && *name != victim).unwrap();
        world.kill(other);
        world.start(victim, &[&leader]).await;
        wait_for_rollback_report(&world, victim).await;
        let refused = clients::put(&world, victim, "k", b"v", None).await;
        assert!(refused.is_err_and(|error| error.to_string().contains(REASON)));
        world.start(other, &[]).await;

        world.kill(victim);
        world.lose_disk(victim);
        world.start(victim, &[&leader]).await;
        clients::wait_for_voters(&world, &NAMES, 3).await;
        assert!(clients::get(&world, victim, "after").await.expect("read failed").is_some());
    });
}

#[test]
fn rolled_back_node_can_be_removed_and_rejoined() {
    World::run(2, |world| async move {
        let (leader, victim) = roll_back_follower(&world).await;
        wait_for_rollback_report(&world, victim).await;
        clients::remove(&world, &leader, victim).await.expect("removal failed");
        clients::join(&world, &leader, victim).await.expect("join failed");
        clients::wait_for_voters(&world, &NAMES, 3).await;
        assert!(clients::get(&world, victim, "since/19").await.expect("read failed").is_some());
    });
}
