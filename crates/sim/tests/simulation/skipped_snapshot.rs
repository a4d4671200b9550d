//! A snapshot that its receiver skips, because its log already has the entries.

use conure_simulation::client as clients;
use conure_simulation::environment::options;
use conure_simulation::world::World;
use tokio::time::{Duration, Instant, sleep};

use super::{NAMES, other_nodes, start_three_nodes};

/// The follower has the snapshot's entries only in memory, so it must not acknowledge the snapshot.
#[test]
fn follower_with_a_stalled_log_catches_up_after_a_crash() {
    World::run(1, |world| async move {
        start_three_nodes(&world).await;
        let leader = clients::leader(&world, &NAMES).await;
        let follower = other_nodes(&leader)[0];
        // A checkpoint of the follower would make the entries durable.
        let mut options = options(follower, &[&leader]);
        options.timing.checkpoint_entries = 1_000;
        world.crash(follower);
        world.try_start(follower, options).await.unwrap();
        let status = async || clients::status(&world, &leader).await.unwrap();
        // The follower must miss so much that the leader does not keep the log for it.
        let value = [7; 10_000];
        let put_until = async |index| {
            while status().await.applied_index < index {
                clients::put(&world, &leader, "key", &value, None).await.unwrap();
            }
        };
        // The leader takes a checkpoint after 40 entries, and then keeps the last ten.
        sleep(Duration::from_secs(1)).await;
        let checkpoint = status().await.snapshot_index;
        put_until(checkpoint + 26).await;
        sleep(Duration::from_secs(2)).await;
        world.stall_log(follower, Instant::now() + Duration::from_hours(1));
        put_until(checkpoint + 41).await;
        sleep(Duration::from_secs(12)).await;
        let status = status().await;
        let acknowledged = status.peers[follower].match_index;
        assert!(acknowledged + 1 < status.first_log_index, "{status:?}");
        world.crash(follower);
        world.start(follower, &[&leader]).await;
        clients::wait_for_voters(&world, &NAMES, 3).await;
    });
}
