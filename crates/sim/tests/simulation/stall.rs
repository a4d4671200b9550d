//! A leader whose disk stalls transfers leadership.

use std::time::Duration;

use conure_simulation::client as clients;
use conure_simulation::world::World;
use tokio::time::{Instant, sleep, timeout};

use super::{NAMES, other_nodes, start_three_nodes};

/// Twice the longest election timeout, plus an election and one or two check intervals.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(2_500);

#[test]
fn leader_with_stalled_disk_transfers_leadership() {
    for seed in 0..conure_harness::test_size(2, 8) {
        World::run(seed, |world| async move {
            start_three_nodes(&world).await;
            let old = clients::leader(&world, &NAMES).await;
            let others = other_nodes(&old);
            clients::put(&world, others[0], "k", b"before", None).await.expect("write failed");

            // A stalled disk is harmless while there is nothing to write.
            world.set_paused(&old, true);
            sleep(TRANSFER_TIMEOUT).await;
            assert_eq!(clients::status(&world, others[0]).await.unwrap().leader.unwrap().name, old);

            // The outcome of this write may be unknown.
            let started_at = Instant::now();
            let _ = timeout(
                TRANSFER_TIMEOUT / 5,
                clients::put(&world, others[0], "k", b"meanwhile", None),
            )
            .await;
            while clients::status(&world, others[0])
                .await
                .unwrap()
                .leader
                .map(|it| it.name)
                .as_ref()
                == Some(&old)
            {
                assert!(
                    started_at.elapsed() < TRANSFER_TIMEOUT,
                    "seed {seed}: {old} is still the leader"
                );
                sleep(Duration::from_millis(20)).await;
            }
            clients::leader(&world, &others).await;
            clients::put(&world, others[1], "k", b"after", None).await.expect("write failed");

            world.set_paused(&old, false);
            let value = clients::get(&world, &old, "k").await.expect("read failed");
            assert_eq!(value.as_deref(), Some(&b"after"[..]), "seed {seed}");
        });
    }
}
