//! An overloaded leader pauses expensive writes for a slow follower, but only while that helps its reads.

use std::cell::Cell;

use conure_node::actors::messages::Consistency;
use conure_simulation::client as clients;
use conure_simulation::world::World;
use conuredb::types::{KeyRange, Operation, Txn, TxnOp};
use futures_util::future::join_all;
use tokio::time::{Duration, Instant, sleep};

const LOAD_TIME: Duration = Duration::from_secs(2);
const SLOW: Duration = Duration::from_millis(400);

#[test]
fn delayed_reads_pause_expensive_writes() {
    check_pause(SLOW, Consistency::Linearizable, true);
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn stale_reads_and_a_hung_store_cause_no_pause() {
    check_pause(SLOW, Consistency::Stale { max_stale: None }, false);
    check_pause(2 * LOAD_TIME, Consistency::Linearizable, false);
}

/// Overloads the leader, while a follower serves reads and applies one batch per `batch_time`.
fn check_pause(batch_time: Duration, consistency: Consistency, expects_pause: bool) {
    World::run(2, move |world| async move {
        super::start_three_nodes(&world).await;
        for number in 0..200 {
            clients::put(&world, "n1", &format!("k{number}"), b"", None).await.unwrap();
        }
        // The branch that is not taken makes the estimate high, but not the test slow.
        let deletes = vec![TxnOp::Delete { range: KeyRange::prefix("k") }; 32];
        let expensive = Operation::Txn(Txn::new(Vec::new(), Vec::new(), deletes).unwrap());
        let end = Instant::now() + LOAD_TIME;
        let (last_write, longest_gap) = (Cell::new(Instant::now()), Cell::new(Duration::ZERO));
        // Only forwarded writes pass the leader's queue without a front end.
        let writes = join_all((0..32).map(async |_| {
            while Instant::now() < end {
                clients::write(&world, "n2", expensive.clone(), None).await.unwrap();
                longest_gap.update(|gap| gap.max(last_write.replace(Instant::now()).elapsed()));
            }
        }));
        let stalls = async {
            while Instant::now() < end {
                // The next stall is queued before this one ends.
                world.stall_store("n3", Instant::now() + batch_time + Duration::from_millis(5));
                sleep(batch_time).await;
            }
        };
        let reads = async {
            while Instant::now() < end {
                sleep(Duration::from_millis(100)).await;
                let _ = clients::view(&world, "n3", consistency).await;
            }
        };
        tokio::join!(writes, stalls, reads);
        let has_paused = longest_gap.get() > Duration::from_millis(70);
        assert_eq!(has_paused, expects_pause, "{longest_gap:?}");
    });
}
