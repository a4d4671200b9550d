//! Exactly-once retries of writes without an idempotency key, by the node that received them.

use std::collections::BTreeSet;
use std::time::Duration;

use conure_node::actors::messages::RequestError;
use conure_node::actors::node::NodeOptions;
use conure_node::actors::raft::context::RaftTiming;
use conure_simulation::client::{
    get_record, key_of, leader, put, send, transfer, wait_for, wait_for_voters, write,
};
use conure_simulation::environment::options;
use conure_simulation::grpc::{Caller, unary};
use conure_simulation::world::World;
use conuredb::etcd::proto::{PutRequest, PutResponse};
use conuredb::types::{KeyRange, Lifetime, Operation, Outcome, RequestId};
use conuredb::types::{Txn, TxnOp, TxnResult};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::{FIVE_NAMES, NAMES};

/// The round-trip time of the tests that depend on the position of a message.
const ROUND_TRIP: Duration = Duration::from_millis(30);

/// Starts voters that keep `keep_entries` log entries. The first is the leader, and `n2` has forwarded a write to it.
async fn start_with(world: &World, names: &[&str], keep_entries: u64) {
    super::set_round_trip(world, names, ROUND_TRIP);
    for (number, name) in names.iter().enumerate() {
        let defaults = options(name, &names[..number.min(1)]);
        let timing = RaftTiming { lease_clock_drift: None, keep_entries, ..defaults.timing };
        let options = NodeOptions { timing, ..defaults };
        world.try_start(name, options).await.expect("node failed to start");
    }
    wait_for_voters(world, names, names.len()).await;
    put(world, "n2", "k", b"first", None).await.expect("write failed");
    // Let the followers learn that the leader serves no lease reads.
    sleep(Duration::from_secs(5)).await;
    assert_eq!(leader(world, names).await, "n1");
}

async fn start(world: &World, names: &[&str]) {
    start_with(world, names, 10_000).await;
}

/// Returns how often `key` was written.
async fn version(world: &World, node: &str, key: &str) -> u64 {
    get_record(world, node, key).await.expect("read failed").map_or(0, |record| record.version)
}

/// Runs `request` and kills `n1` after `delay`.
async fn while_leader_dies<T>(
    world: &World,
    delay: Duration,
    request: impl Future<Output = T>,
) -> T {
    let kill = async {
        sleep(delay).await;
        world.kill("n1");
    };
    tokio::join!(request, kill).0
}

/// The writes start 2 ms apart, so the leader dies at every stage of one: sent, logged, replicated and committed.
#[test]
fn concurrent_writes_are_applied_once_when_the_leader_dies() {
    for seed in 0..conure_harness::test_size(2, 10) {
        World::run(seed, |world| async move {
            let world = &world;
            start(world, &NAMES).await;
            let (started, kill_after) = (Instant::now(), 3 * ROUND_TRIP);
            let writes = (0..48).map(|number| async move {
                sleep(Duration::from_millis(2 * number)).await;
                put(world, NAMES[1 + number as usize % 2], "counter", b"v", None).await
            });
            let outcomes = while_leader_dies(world, kill_after, join_all(writes)).await;
            let elapsed = started.elapsed() - kill_after;
            assert!(elapsed < 20 * ROUND_TRIP, "{elapsed:?} with seed {seed}");
            let versions = outcomes.into_iter().map(|outcome| match outcome {
                Ok(Outcome::Put { version, .. }) => version,
                other => panic!("{other:?} with seed {seed}"),
            });
            assert_eq!(versions.collect::<BTreeSet<_>>(), (1..=48).collect(), "seed {seed}");
            assert_eq!(version(world, "n2", "counter").await, 48, "seed {seed}");
        });
    }
}

/// The leader dies before the writes reach it, or after it has replicated them but before it responds.
#[test]
fn every_kind_of_outcome_is_reported_in_full() {
    for delay in [ROUND_TRIP / 4, ROUND_TRIP * 4 / 3] {
        World::run(1, |world| async move {
            let world = &world;
            start(world, &NAMES).await;
            let large = vec![7; 8 * 1024];
            put(world, "n2", "large", &large, None).await.expect("write failed");
            put(world, "n2", "doomed", b"v", None).await.expect("write failed");
            let lifetime = Lifetime::Unbounded;
            let operations = vec![
                TxnOp::Get { key: key_of("large") },
                TxnOp::Put { key: key_of("txn"), value: "v".into(), lifetime },
            ];
            let txn = Txn::new(Vec::new(), operations, Vec::new()).expect("the keys differ");
            let range = KeyRange::only(&key_of("doomed"));
            let caller = Caller { authorization: String::new(), host: 1 };
            let request = PutRequest {
                key: "k".into(),
                value: "second".into(),
                prev_kv: true,
                ..Default::default()
            };
            let path = "/etcdserverpb.KV/Put";
            let requests = async {
                tokio::join!(
                    write(world, "n2", Operation::Txn(txn), None),
                    write(world, "n2", Operation::DeleteRange { range }, None),
                    write(world, "n2", Operation::LeaseGrant { ttl_ms: 60_000 }, None),
                    unary::<PutResponse>(world, "n2", &caller, path, &request, Duration::ZERO),
                )
            };
            let (txn, deleted, granted, etcd_put) = while_leader_dies(world, delay, requests).await;

            let Ok(Outcome::Txn { results, .. }) = txn else { panic!("{txn:?}") };
            let [TxnResult::Found { items, .. }, TxnResult::Put { version: 1, .. }] = &results[..]
            else {
                panic!("{results:?}")
            };
            assert_eq!(items[0].1.value, large);
            std::assert_matches!(deleted, Ok(Outcome::Deleted { count: 1, .. }));
            std::assert_matches!(granted, Ok(Outcome::Lease(_)));
            let previous = etcd_put.expect("etcd put failed").prev_kv.expect("no previous value");
            assert_eq!(previous.value, "first");
            assert_eq!(version(world, "n2", "k").await, 2);
            assert_eq!(world.state("n2").expect("n2 is running").lease_count(), 1);
        });
    }
}

/// The request is held up in the network until its retry has been applied and its leader leads again.
#[test]
fn delayed_request_is_not_applied_after_its_retry() {
    World::run(1, |world| async move {
        start(&world, &NAMES).await;
        world.network.cut("n2", "n1");
        let transfer_to = async |to| {
            transfer(&world, "n3", to).await.expect("transfer failed");
        };
        let (written, ()) = tokio::join!(put(&world, "n2", "once", b"v", None), transfer_to("n3"));
        written.expect("write failed");
        transfer_to("n1").await;
        sleep(10 * ROUND_TRIP).await;
        world.network.heal();
        sleep(10 * ROUND_TRIP).await;
        assert_eq!(leader(&world, &NAMES).await, "n1");
        assert_eq!(version(&world, "n2", "once").await, 1);
    });
}

async fn wait_for_leader_among(world: &World, names: &[&'static str]) -> &'static str {
    let find = async |world: &World| names.iter().copied().find(|name| world.is_leader(name));
    wait_for(world, "a new leader", find).await
}

#[test]
fn deposed_leader_retries_the_write_that_it_proposed() {
    World::run(1, |world| async move {
        start(&world, &NAMES).await;
        ["n2", "n3"].iter().for_each(|other| world.network.refuse("n1", other));
        let heal = async {
            wait_for_leader_among(&world, &["n2", "n3"]).await;
            world.network.heal();
        };
        let (written, ()) = tokio::join!(put(&world, "n1", "once", b"v", None), heal);
        std::assert_matches!(written, Ok(Outcome::Put { version: 1, .. }));
        assert_eq!(version(&world, "n1", "once").await, 1);
    });
}

/// A follower applies the write, but the response is lost with the connection. The leader stays.
#[test]
fn reset_connection_does_not_hide_an_applied_write() {
    World::run(1, |world| async move {
        start(&world, &NAMES).await;
        let reset_after = async |delay| {
            let reset = async {
                sleep(delay).await;
                world.network.reset("n1", "n2");
                world.network.heal();
            };
            tokio::join!(put(&world, "n2", "once", b"v", None), reset).0
        };
        let written = reset_after(ROUND_TRIP).await;
        std::assert_matches!(written, Ok(Outcome::Put { version: 1, .. }));

        // A request that is lost on its way stays unresolved, because the term goes on.
        put(&world, "n2", "k", b"reconnects", None).await.expect("write failed");
        world.network.cut("n2", "n1");
        let written = reset_after(ROUND_TRIP / 4).await;
        std::assert_matches!(written, Err(RequestError::OutcomeUnknown { .. }));
        assert_eq!(version(&world, "n2", "once").await, 1);
    });
}

/// `n2` never receives the entry of its write, only a snapshot of the next term that contains it.
#[test]
fn write_hidden_in_a_snapshot_is_not_repeated() {
    World::run(1, |world| async move {
        start_with(&world, &FIVE_NAMES, 0).await;
        let others = ["n3", "n4", "n5"];
        world.network.cut("n1", "n2");
        others.iter().for_each(|other| world.network.refuse("n2", other));
        let fail_over = async {
            sleep(2 * ROUND_TRIP).await;
            world.kill("n1");
            let new_leader = wait_for_leader_among(&world, &others).await;
            let world = &world;
            let fillers = (0..100).map(|number| async move {
                sleep(Duration::from_millis(5 * number)).await;
                put(world, new_leader, "filler", b"v", None).await.expect("write failed");
            });
            join_all(fillers).await;
            while conure_simulation::client::status(world, new_leader)
                .await
                .unwrap()
                .first_log_index
                < 40
            {
                put(world, new_leader, "filler", b"v", None).await.expect("write failed");
            }
            world.network.heal();
        };
        let (written, ()) = tokio::join!(put(&world, "n2", "once", b"v", None), fail_over);
        std::assert_matches!(written, Err(RequestError::OutcomeUnknown { .. }));
        assert_eq!(version(&world, "n2", "once").await, 1);
    });
}

#[test]
fn retry_under_new_access_rules_does_not_deny_the_first_attempt() {
    World::run(1, |world| async move {
        start(&world, &NAMES).await;
        let operation = Operation::DeleteRange { range: KeyRange::default() };
        let id = RequestId { client: "c".into(), sequence: 1 };
        world.network.cut("n1", "n2");
        let lose_response = async {
            sleep(3 * ROUND_TRIP).await;
            super::add_first_user(&world, "n1").await.expect("write failed");
            world.network.reset("n1", "n2");
            world.network.heal();
        };
        let (result, ()) = tokio::join!(send(&world, "n2", operation, Some(id)), lose_response);
        assert_eq!(version(&world, "n1", "k").await, 0);
        std::assert_matches!(result, Err(RequestError::OutcomeUnknown { .. }));
    });
}
