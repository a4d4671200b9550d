//! Lease reads: a partitioned leader serves them until its read lease expires, and no other leader is elected before
//! then.

use std::time::Duration;

use conure_node::actors::messages::{Consistency, RequestError, Role};
use conure_node::actors::node::NodeOptions;
use conure_node::actors::raft::context::RaftTiming;
use conure_simulation::client as clients;
use conure_simulation::environment::options;
use conure_simulation::world::World;
use conuredb::types::Key;
use tokio::time::{Instant, sleep};

use super::{
    NAMES, isolate, other_nodes, put_eventually, start_three_nodes, start_with_default_timeouts,
};

/// The shortest election timeout of a simulated node.
const MIN_ELECTION_TIMEOUT: Duration = Duration::from_millis(300);

async fn read(world: &World, node: &str) -> Result<Vec<u8>, RequestError> {
    let view = clients::view(world, node, Consistency::Lease).await?.view;
    let record = view.get(&Key::new(&b"k"[..]).expect("invalid key"))?;
    Ok(record.expect("the key is missing").value.to_vec())
}

#[test]
fn leader_reads_without_quorum_until_its_lease_expires() {
    for seed in 0..4 {
        World::run(seed, |world| async move {
            start_three_nodes(&world).await;
            let leader = clients::leader(&world, &NAMES).await;
            clients::put(&world, &leader, "k", b"v", None).await.expect("write failed");
            isolate(&world, &leader, &NAMES);
            let sent_at = Instant::now();
            assert_eq!(read(&world, &leader).await.expect("lease read failed"), b"v");
            assert!(
                sent_at.elapsed() < Duration::from_millis(50),
                "a lease read must not contact peers: seed {seed}"
            );
            // A heartbeat in flight may still have arrived.
            sleep(MIN_ELECTION_TIMEOUT + Duration::from_millis(10)).await;
            let refused =
                read(&world, &leader).await.expect_err("a read after the lease expired must fail");
            assert!(matches!(refused, RequestError::NoLeader { .. }), "seed {seed}: {refused}");
            let others = other_nodes(&leader);
            clients::leader(&world, &others).await;
            assert_eq!(read(&world, others[0]).await.expect("read on another node failed"), b"v");
        });
    }
}

#[test]
fn restarted_follower_withholds_its_vote_for_the_minimum_election_timeout() {
    for seed in 0..conure_harness::test_size(3, 12) {
        World::run(seed, |world| async move {
            start_three_nodes(&world).await;
            let old = clients::leader(&world, &NAMES).await;
            let others = other_nodes(&old);
            let (candidate, voter) = (others[0], others[1]);
            // One follower loses the leader and campaigns. The other keeps following and refuses its vote.
            isolate(&world, &old, &[candidate]);
            sleep(Duration::from_secs(3)).await;
            let status = clients::status(&world, voter).await.expect("status request failed");
            assert_eq!(status.leader.map(|leader| leader.name), Some(old.clone()), "seed {seed}");

            let restarted = Instant::now();
            world.crash(voter);
            isolate(&world, &old, &[voter]);
            world.try_start(voter, options(voter, &[])).await.expect("node failed to start");
            clients::wait_for(&world, "another leader", async |world| {
                for name in [candidate, voter] {
                    let role = clients::status(world, name).await?.role;
                    if role == Role::Leader {
                        return Some(());
                    }
                }
                None
            })
            .await;
            assert!(
                restarted.elapsed() >= MIN_ELECTION_TIMEOUT,
                "seed {seed}: {:?}",
                restarted.elapsed()
            );
        });
    }
}

async fn restart_with_short_timeouts(world: &World, name: &str) {
    let (defaults, ms) = (options(name, &[]), Duration::from_millis);
    let timing = RaftTiming {
        heartbeat_interval: ms(50),
        election_timeout_min: ms(200),
        election_timeout_max: ms(250),
        ..defaults.timing
    };
    world.kill(name);
    world.try_start(name, NodeOptions { timing, ..defaults }).await.expect("node failed to start");
}

async fn assert_old_leader_serves_no_stale_read(world: &World) {
    put_eventually(world, "n2", "k", b"new").await;
    let read = read(world, "n1").await;
    assert!(read.is_err(), "{read:?}");
}

#[test]
fn lease_rests_on_the_timeouts_of_the_voters() {
    World::run(1, |world| async move {
        start_with_default_timeouts(&world, &NAMES).await;
        for name in ["n2", "n3"] {
            restart_with_short_timeouts(&world, name).await;
            sleep(Duration::from_secs(2)).await;
        }
        clients::put(&world, "n1", "k", b"old", None).await.expect("write failed");
        assert!(world.is_leader("n1"));
        isolate(&world, "n1", &NAMES);
        assert_old_leader_serves_no_stale_read(&world).await;
    });
}

#[test]
fn voter_keeps_its_promise_when_it_restarts_with_a_shorter_timeout() {
    World::run(2, |world| async move {
        start_with_default_timeouts(&world, &NAMES).await;
        clients::put(&world, "n1", "k", b"old", None).await.expect("write failed");
        isolate(&world, "n1", &NAMES);
        for name in ["n2", "n3"] {
            restart_with_short_timeouts(&world, name).await;
        }
        assert_old_leader_serves_no_stale_read(&world).await;
    });
}
