//! A store that is busy for a long time, as with the delete of millions of keys, costs no client its lease.

use conure_node::actors::messages::{Consistency, Write};
use conure_simulation::client as clients;
use conure_simulation::world::World;
use conuredb::types::{Lease, LeaseId, Operation, Outcome};
use tokio::time::{Duration, Instant, sleep};

async fn grant(world: &World, ttl_ms: u64) -> LeaseId {
    let granted = clients::write(world, "n1", Operation::LeaseGrant { ttl_ms }, None).await;
    let Ok(Outcome::Lease(Lease { id, .. })) = granted else { panic!("{granted:?}") };
    id
}

async fn exists(world: &World, id: LeaseId) -> bool {
    let state = clients::view(world, "n1", Consistency::Linearizable).await.expect("read failed");
    state.view.lease(id).expect("read failed").is_some()
}

/// The client waits for each response, so it sends nothing while the store is busy. Another client keeps writing.
#[test]
fn lease_outlasts_a_busy_store_if_its_renewal_has_reached_the_leader() {
    check_lease(3_000, 500, 20_000);
    // The renewal may precede the pause of the proposer, and the stall may be too short to cause one.
    for (first_renewal_ms, stall_ms) in [(10, 5_000), (300, 5_000), (10, 900)] {
        check_lease(1_000, first_renewal_ms, stall_ms);
    }
}

fn check_lease(ttl_ms: u64, first_renewal_ms: u64, stall_ms: u64) {
    World::run(2, |world| async move {
        world.start("n1", &[]).await;
        clients::wait_for_voters(&world, &["n1"], 1).await;
        sleep(Duration::from_secs(3)).await;
        let (id, abandoned) = (grant(&world, ttl_ms).await, grant(&world, ttl_ms).await);
        world.stall_store("n1", Instant::now() + Duration::from_millis(stall_ms));
        let renewals = async {
            for delay_ms in [first_renewal_ms].into_iter().chain([ttl_ms / 3; 12]) {
                sleep(Duration::from_millis(delay_ms)).await;
                let (operation, timeout) =
                    (Operation::LeaseKeepAlive { id }, Duration::from_mins(1));
                let write =
                    Write { operation, request_id: None, timeout, forward: true, trace: None };
                let renewed = world.gateway("n1").unwrap().write.send(write).await.unwrap();
                std::assert_matches!(renewed, Ok(Outcome::Lease(_)));
            }
        };
        let puts = futures_util::future::join_all((0..stall_ms / 400).map(async |number| {
            sleep(Duration::from_millis(400 * number)).await;
            let _ = clients::put(&world, "n1", "other", b"", None).await;
        }));
        tokio::join!(renewals, puts);
        assert!(exists(&world, id).await && !exists(&world, abandoned).await);
    });
}
