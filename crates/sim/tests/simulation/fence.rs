//! A leader that is partitioned from its quorum stops acting as leader, and refuses requests promptly.

use std::time::Duration;

use conure_node::actors::messages::{Applied, RequestError, Role};
use conure_simulation::client as clients;
use conure_simulation::world::World;
use tokio::time::{Instant, sleep};

use super::{NAMES, isolate, other_nodes, start_three_nodes};

/// The time for which a simulated leader keeps acting as leader without contact with a quorum: its longest election
/// timeout.
const STEP_DOWN_TIMEOUT: Duration = Duration::from_millis(600);

/// A simulated request times out after 3 s. A request that no leader accepted must be refused well before that.
const MAX_REFUSAL_TIME: Duration = Duration::from_millis(2_600);

#[test]
fn partitioned_leader_steps_down_before_a_new_leader_accepts_writes() {
    for seed in 0..conure_harness::test_size(2, 8) {
        World::run(seed, |world| async move {
            start_three_nodes(&world).await;
            let old = clients::leader(&world, &NAMES).await;
            clients::put(&world, &old, "k", b"before", None).await.expect("write failed");

            isolate(&world, &old, &NAMES);
            // The last contact with the quorum may be one heartbeat old.
            sleep(STEP_DOWN_TIMEOUT + Duration::from_millis(10)).await;
            let status = clients::status(&world, &old).await.expect("status request failed");
            assert_ne!(status.role, Role::Leader, "seed {seed}");
            assert_eq!(status.leader, None, "seed {seed}");
            assert!(!status.not_ready.is_empty(), "seed {seed}");

            let sent_at = Instant::now();
            let write = clients::put(&world, &old, "k", b"cut off", None).await;
            let write = write.expect_err("a write without a quorum must fail");
            assert!(matches!(write, RequestError::NoLeader { .. }), "seed {seed}: {write}");
            assert_eq!(write.applied(), Applied::No, "seed {seed}");
            assert!(sent_at.elapsed() < MAX_REFUSAL_TIME, "seed {seed}: {:?}", sent_at.elapsed());
            let sent_at = Instant::now();
            let read = clients::get(&world, &old, "k")
                .await
                .expect_err("a read without a quorum must fail");
            assert!(matches!(read, RequestError::NoLeader { .. }), "seed {seed}: {read}");
            assert!(sent_at.elapsed() < MAX_REFUSAL_TIME, "seed {seed}: {:?}", sent_at.elapsed());

            let others = other_nodes(&old);
            let new = clients::leader(&world, &others).await;
            assert_ne!(new, old, "seed {seed}");
            let value = clients::get(&world, &new, "k").await.expect("read failed");
            assert_eq!(value.as_deref(), Some(&b"before"[..]), "seed {seed}");
            clients::put(&world, others[0], "k", b"after", None).await.expect("write failed");

            world.network.heal();
            clients::wait_for_voters(&world, &NAMES, 3).await;
            let value = clients::get(&world, &old, "k").await.expect("read failed");
            assert_eq!(value.as_deref(), Some(&b"after"[..]), "seed {seed}");
        });
    }
}
