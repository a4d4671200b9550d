//! Read-index rounds, in which the leader contacts only as many voters as a quorum needs.

use std::time::Duration;

use conure_node::actors::messages::{Consistency, Join};
use conure_node::actors::node::NodeOptions;
use conure_node::actors::raft::context::RaftTiming;
use conure_simulation::client::{get, join_request, leader, put, send_join, view, wait_for_voters};
use conure_simulation::environment::options;
use conure_simulation::world::World;
use conuredb::types::AskedBy;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::{FIVE_NAMES, NAMES, isolate, other_nodes, set_round_trip, start_three_nodes};

const ROUND_TRIP: Duration = Duration::from_millis(30);

/// The time that a read may take beyond its round trips: the interval between rounds, and the timer's resolution.
const MARGIN: Duration = Duration::from_millis(5);

#[test]
fn reads_stay_fast_when_any_follower_is_unreachable() {
    World::run(1, |world| async move {
        start_three_nodes(&world).await;
        let leader_name = leader(&world, &NAMES).await;
        put(&world, &leader_name, "k", b"v", None).await.expect("write failed");
        for follower in other_nodes(&leader_name) {
            isolate(&world, follower, &NAMES);
            let sent_at = Instant::now();
            assert_eq!(
                get(&world, &leader_name, "k").await.expect("read failed").as_deref(),
                Some(&b"v"[..])
            );
            assert!(sent_at.elapsed() < Duration::from_millis(50), "{:?}", sent_at.elapsed());
            world.network.heal();
        }
    });
}

/// The followers consider the leader dead and replace it before it notices. Then the links heal.
#[test]
fn deposed_leader_serves_no_stale_read() {
    let unaware = (0..8).filter(|seed| {
        World::run(*seed, |world| async move {
            start_three_nodes(&world).await;
            let old = leader(&world, &NAMES).await;
            put(&world, &old, "k", b"old", None).await.expect("write failed");
            let others = other_nodes(&old);
            others.iter().for_each(|other| world.network.refuse(&old, other));
            while put(&world, others[0], "k", b"new", None).await.is_err() {
                sleep(Duration::from_millis(1)).await;
            }
            let is_unaware = world.is_leader(&old);
            world.network.heal();
            assert_eq!(
                get(&world, &old, "k").await.expect("read failed").as_deref(),
                Some(&b"new"[..])
            );
            is_unaware
        })
        .0
    });
    assert!(unaware.count() > 0, "every old leader had stepped down before the read");
}

#[test]
fn round_serves_only_reads_that_arrived_before_it() {
    World::run(2, |world| async move {
        start_three_nodes(&world).await;
        let leader_name = leader(&world, &NAMES).await;
        let read =
            async |arrived| view(&world, &leader_name, Consistency::AsOf { arrived }).await.is_ok();
        let before = Instant::now();
        sleep(Duration::from_millis(1)).await;
        let started_at = Instant::now();
        assert!(read(started_at).await);
        isolate(&world, &leader_name, &NAMES);
        assert!(read(before).await, "an earlier read must reuse the completed round");
        assert!(
            !read(started_at).await,
            "a read that may have arrived after the round began must not reuse it"
        );
    });
}

async fn start_with_slow_links(world: &World, names: &[&str], voters: usize) {
    set_round_trip(world, names, ROUND_TRIP);
    start_without_lease_reads(world, names, voters).await;
}

/// Starts `names`. The first `voters` of them vote, and the first is the leader.
async fn start_without_lease_reads(world: &World, names: &[&str], voters: usize) {
    for (number, name) in names.iter().enumerate() {
        let seeds = if number < voters { &names[..number.min(1)] } else { &[] };
        let defaults = options(name, seeds);
        let timing = RaftTiming { lease_clock_drift: None, ..defaults.timing };
        let options = NodeOptions { timing, founds: number == 0, ..defaults };
        world.try_start(name, options).await.expect("node failed to start");
    }
    wait_for_voters(world, &names[..voters], voters).await;
    for name in &names[voters..] {
        let join = Join { voter: false, ..join_request(name, AskedBy::Operator) };
        send_join(world, "n1", join).await.expect("join failed");
    }
    put(world, "n1", "k", b"old", None).await.expect("write failed");
    sleep(Duration::from_secs(5)).await;
    assert_eq!(leader(world, names).await, "n1");
    for name in names {
        get(world, name, "k").await.expect("read failed");
    }
}

/// Returns the lowest and the highest latency of 64 clients that start a millisecond apart and read in a loop.
async fn latencies(world: &World, node: &str) -> (Duration, Duration) {
    let clients = (0..64).map(|number| async move {
        sleep(Duration::from_millis(number)).await;
        let mut latencies = Vec::new();
        for _ in 0..5 {
            let sent_at = Instant::now();
            get(world, node, "k").await.expect("read failed");
            latencies.push(sent_at.elapsed());
        }
        latencies
    });
    let mut all = join_all(clients).await.concat();
    all.sort();
    (all[0], all[all.len() - 1])
}

async fn assert_round_trips(world: &World, node: &str, count: u32) {
    let (lowest, highest) = latencies(world, node).await;
    let is_expected = count * ROUND_TRIP <= lowest && highest <= count * (ROUND_TRIP + MARGIN);
    assert!(is_expected, "reads at {node} took {lowest:?} to {highest:?}");
}

#[test]
fn reads_take_one_round_trip_at_each_of_three_voters_and_two_at_a_learner() {
    World::run(1, |world| async move {
        start_with_slow_links(&world, &FIVE_NAMES[..4], 3).await;
        for (node, round_trips) in [("n1", 1), ("n2", 1), ("n3", 1), ("n4", 2)] {
            assert_round_trips(&world, node, round_trips).await;
        }
    });
}

#[test]
fn follower_reads_take_one_round_trip_during_writes() {
    World::run(1, |world| async move {
        start_with_slow_links(&world, &NAMES, 3).await;
        let writes = async {
            for _ in 0..10 {
                put(&world, "n1", "k", b"v", None).await.expect("write failed");
            }
        };
        let ((_, highest), ()) = tokio::join!(latencies(&world, "n2"), writes);
        assert!(highest <= ROUND_TRIP + MARGIN, "{highest:?}");
    });
}

#[test]
fn follower_of_five_voters_needs_one_more_confirmation() {
    World::run(1, |world| async move {
        start_with_slow_links(&world, &FIVE_NAMES, 5).await;
        assert_round_trips(&world, "n1", 1).await;
        assert_round_trips(&world, "n2", 2).await;
    });
    World::run(1, |world| async move {
        set_round_trip(&world, &FIVE_NAMES, ROUND_TRIP);
        set_round_trip(&world, &["n1", "n5"], Duration::from_millis(2));
        start_without_lease_reads(&world, &FIVE_NAMES, 5).await;
        let (lowest, _) = latencies(&world, "n2").await;
        assert!(lowest <= ROUND_TRIP + MARGIN, "the nearest voter must suffice: {lowest:?}");
    });
}

/// The old leader and one more node are cut off from a majority, which has replaced the leader before they notice.
#[test]
fn node_partitioned_with_deposed_leader_serves_no_stale_read() {
    for (names, voters) in [(&FIVE_NAMES[..], 5), (&FIVE_NAMES[..4], 3)] {
        World::run(1, |world| async move {
            start_with_slow_links(&world, names, voters).await;
            let (reader, majority) = names[1..].split_last().expect("there are several nodes");
            for other in majority {
                world.network.refuse("n1", other);
                world.network.refuse(reader, other);
            }
            while put(&world, "n2", "k", b"new", None).await.is_err() {
                sleep(Duration::from_millis(1)).await;
            }
            assert!(world.is_leader("n1"), "the old leader has stepped down too early");
            let read = get(&world, reader, "k").await;
            assert!(read.is_err(), "{read:?} with {voters} voters");
        });
    }
}
