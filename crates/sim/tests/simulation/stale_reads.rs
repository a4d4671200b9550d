//! The guarantees of `max_stale` and readiness: a lagging node reports its lag even while it is in contact with the
//! leader.

use std::time::Duration;

use conure_harness::incompressible;
use conure_node::actors::messages::{Consistency, RequestError};
use conure_node::actors::node::NodeOptions;
use conure_node::actors::raft::context::RaftTiming;
use conure_simulation::client as clients;
use conure_simulation::environment::options;
use conure_simulation::world::World;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::{FIVE_NAMES, NAMES, isolate, put_eventually, set_hung, start_with_default_timeouts};

const MAX_STALE: Duration = Duration::from_millis(500);

/// Reads `k` with a staleness of at most [`MAX_STALE`]. Returns `None` if the node's state is too old.
async fn read(world: &World, node: &str) -> Option<Option<Vec<u8>>> {
    let consistency = Consistency::Stale { max_stale: Some(MAX_STALE) };
    match clients::view(world, node, consistency).await {
        Ok(read) => {
            let record = read.view.get(&clients::key_of("k")).expect("read failed");
            Some(record.map(|record| record.value.to_vec()))
        }
        Err(RequestError::TooStale { .. } | RequestError::NotReady { .. }) => None,
        Err(error) => panic!("a stale read failed unexpectedly: {error}"),
    }
}

async fn is_ready(world: &World, node: &str) -> bool {
    clients::status(world, node).await.is_some_and(|status| status.not_ready.is_empty())
}

/// Starts a node that sends snapshots so slowly that one takes seconds.
async fn start(world: &World, name: &str, seeds: &[&str]) {
    let defaults = options(name, seeds);
    let timing = RaftTiming { snapshot_bytes_per_second: 64 << 10, ..defaults.timing };
    world.try_start(name, NodeOptions { timing, ..defaults }).await.expect("node failed to start");
}

#[test]
fn follower_receiving_snapshot_is_not_ready_and_honors_max_stale() {
    World::run(3, |world| async move {
        start(&world, "n1", &[]).await;
        start(&world, "n2", &["n1"]).await;
        start(&world, "n3", &["n1"]).await;
        clients::wait_for_voters(&world, &NAMES, 3).await;
        clients::put(&world, "n1", "k", b"old", None).await.expect("write failed");
        clients::wait_for(&world, "n3 to apply the write", async |world| {
            (read(world, "n3").await? == Some(b"old".to_vec())).then_some(())
        })
        .await;
        world.kill("n3");
        for number in 0..60 {
            let (key, value) = (format!("other-{number}"), incompressible(number, 8 << 10));
            clients::put(&world, "n1", &key, &value, None).await.expect("write failed");
        }
        clients::put(&world, "n1", "k", b"new", None).await.expect("write failed");
        let acknowledged = Instant::now();
        sleep(2 * MAX_STALE).await;
        start(&world, "n3", &["n1"]).await;

        let (mut refused, mut in_contact) = (0, 0);
        let value = loop {
            let is_ready = is_ready(&world, "n3").await;
            match read(&world, "n3").await {
                Some(value) => break value,
                None => refused += 1,
            }
            assert!(
                !is_ready,
                "the node is ready, but is missing a write acknowledged {:?} ago",
                acknowledged.elapsed()
            );
            let status = clients::status(&world, "n3").await.expect("status request failed");
            in_contact +=
                usize::from(status.last_contact.is_some_and(|elapsed| elapsed < MAX_STALE));
            sleep(Duration::from_millis(20)).await;
        };
        assert_eq!(value.as_deref(), Some(&b"new"[..]), "{:?}", acknowledged.elapsed());
        assert!(
            refused > 50 && in_contact > 50,
            "the snapshot finished too quickly: {refused} refused reads, {in_contact} polls with leader contact"
        );
        clients::wait_for(&world, "n3 to be ready", async |world| {
            is_ready(world, "n3").await.then_some(())
        })
        .await;
    });
}

#[test]
fn node_replaying_its_log_is_not_ready_and_serves_no_old_state() {
    for seed in 0..4 {
        World::run(seed, |world| async move {
            world.start("n1", &[]).await;
            clients::wait_for_voters(&world, &["n1"], 1).await;
            for number in 0..30 {
                let value = format!("{number}");
                clients::put(&world, "n1", "k", value.as_bytes(), None)
                    .await
                    .expect("write failed");
            }
            world.kill("n1");
            world.start("n1", &[]).await;
            let deadline = Instant::now() + Duration::from_secs(10);
            // Replay takes no simulated time, so query the node at every scheduler step.
            let value = loop {
                let is_ready = is_ready(&world, "n1").await;
                if let Some(value) = read(&world, "n1").await {
                    break value;
                }
                assert!(!is_ready, "the node is ready but refuses reads: seed {seed}");
                assert!(Instant::now() < deadline, "timed out waiting for a read to succeed");
                for _ in 0..20 {
                    yield_now().await;
                    if let Some(value) = read(&world, "n1").await {
                        assert_eq!(value.as_deref(), Some(&b"29"[..]), "seed {seed}");
                    }
                }
                sleep(Duration::from_millis(1)).await;
            };
            assert_eq!(value.as_deref(), Some(&b"29"[..]), "seed {seed}");
        });
    }
}

/// The heartbeats that waited in a socket arrive before the entry that replaced the value.
#[test]
fn follower_honors_max_stale_after_a_pause() {
    World::run(1, |world| async move {
        start_with_default_timeouts(&world, &NAMES).await;
        clients::put(&world, "n1", "k", b"old", None).await.expect("write failed");
        sleep(MAX_STALE).await;
        assert_eq!(read(&world, "n3").await, Some(Some(b"old".to_vec())));
        set_hung(&world, "n3", true);
        sleep(MAX_STALE / 2).await;
        clients::put(&world, "n1", "k", b"new", None).await.expect("write failed");
        sleep(MAX_STALE + Duration::from_millis(100)).await;
        // Keep the storage actor suspended a little longer, as a busy machine may.
        world.network.set_paused("n3", false);
        sleep(Duration::from_millis(20)).await;
        assert_eq!(read(&world, "n3").await, None);
        world.set_paused("n3", false);
        let value = clients::wait_for(&world, "a read", async |world| read(world, "n3").await);
        assert_eq!(value.await.as_deref(), Some(&b"new"[..]));
    });
}

#[test]
fn heartbeats_of_a_leader_without_quorum_do_not_make_a_follower_fresh() {
    World::run(2, |world| async move {
        start_with_default_timeouts(&world, &FIVE_NAMES).await;
        for name in ["n1", "n2"] {
            isolate(&world, name, &["n3", "n4", "n5"]);
        }
        put_eventually(&world, "n3", "k", b"new").await;
        sleep(MAX_STALE + Duration::from_millis(10)).await;
        assert_eq!(read(&world, "n2").await, None);
    });
}

#[test]
fn leader_with_a_stalled_store_honors_max_stale() {
    World::run(1, |world| async move {
        start_with_default_timeouts(&world, &NAMES).await;
        clients::put(&world, "n1", "k", b"old", None).await.expect("write failed");
        world.stall_store("n1", Instant::now() + 5 * MAX_STALE);
        let check = async {
            sleep(2 * MAX_STALE).await;
            assert_eq!(read(&world, "n2").await, Some(Some(b"new".to_vec())));
            assert!(world.is_leader("n1"));
            assert_eq!(read(&world, "n1").await, None);
        };
        tokio::join!(clients::put(&world, "n1", "k", b"new", None), check).0.expect("write failed");
        assert_eq!(read(&world, "n1").await, Some(Some(b"new".to_vec())));
    });
}

/// The monotonic clock of a simulation cannot stand still, so the wall clock runs ahead instead.
#[test]
fn max_stale_counts_a_pause_of_the_machine() {
    for node in ["n1", "n2"] {
        World::run(1, async |world| {
            start_with_default_timeouts(&world, &NAMES).await;
            assert_eq!(read(&world, node).await, Some(None));
            isolate(&world, node, &NAMES);
            world.clock(node).unwrap().jump(15_000);
            assert_eq!(read(&world, node).await, None);
            world.network.heal();
            sleep(MAX_STALE).await;
            assert_eq!(read(&world, node).await, Some(None));
        });
    }
}
