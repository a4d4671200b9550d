//! A leader whose disk is slower than its followers' bounds its backlog and keeps running.

use std::time::Duration;

use conure_harness::incompressible;
use conure_simulation::client as clients;
use conure_simulation::world::World;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::{NAMES, other_nodes, start_three_nodes};

/// Together, the values are three times the bytes that a simulated log may buffer for its disk.
const VALUES: usize = 300;
const VALUE_BYTES: usize = 40 << 10;

/// The length of each disk stall: too short to make the leader transfer leadership.
const PAUSE: Duration = Duration::from_millis(700);

#[test]
fn leader_with_slow_disk_keeps_running() {
    for seed in 0..conure_harness::test_size(1, 8) {
        World::run(seed, |world| async move {
            start_three_nodes(&world).await;
            let leader = clients::leader(&world, &NAMES).await;
            let follower = other_nodes(&leader)[0];
            let puts =
                join_all((0..VALUES).map(|number| {
                    let (world, value) = (&world, incompressible(number as u64, VALUE_BYTES));
                    async move {
                        clients::put(world, follower, &format!("k{number}"), &value, None).await
                    }
                }));
            let lagging = async {
                loop {
                    world.set_paused(&leader, true);
                    sleep(PAUSE).await;
                    world.set_paused(&leader, false);
                    sleep(PAUSE / 70).await;
                }
            };
            let outcomes = tokio::select! {
                outcomes = puts => outcomes,
                () = lagging => unreachable!("the loop never finishes"),
            };
            world.set_paused(&leader, false);
            assert_eq!(world.fatal_error(&leader), None, "seed {seed}");
            assert!(outcomes.iter().any(Result::is_ok), "seed {seed}: {:?}", outcomes[0]);
            for (number, outcome) in outcomes.iter().enumerate() {
                if outcome.is_ok() {
                    let read = clients::get(&world, &leader, &format!("k{number}")).await;
                    let exists = read.is_ok_and(|value| value.is_some());
                    assert!(exists, "seed {seed}: k{number} was acknowledged but is missing");
                }
            }
        });
    }
}
