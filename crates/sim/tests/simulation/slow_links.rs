//! Slow links and network stalls, with the default timeouts of a real node.

use std::time::Duration;

use conure_node::actors::membership::autopilot::Rules;
use conure_node::actors::messages::{Consistency, RequestError};
use conure_node::actors::node::NodeOptions;
use conure_node::actors::raft::context::RaftTiming;
use conure_simulation::client::{self as clients, get, put};
use conure_simulation::environment::{options, with_default_timeouts};
use conure_simulation::world::World;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::{NAMES, isolate, other_nodes};

/// The most that the simulated network adds to a round trip at random.
const JITTER: Duration = ms(16);

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Returns the options of a node with the default timeouts, no lease reads, and a log that is not purged.
fn default_options(name: &str) -> NodeOptions {
    let options = options(name, if name == "n1" { &[] } else { &["n1"] });
    let timing = RaftTiming {
        lease_clock_drift: None,
        checkpoint_entries: 100_000,
        ..with_default_timeouts(options.timing)
    };
    NodeOptions { timing, ..options }
}

/// Sets the round-trip time between each of `distant` and all of [`NAMES`], and reopens their connections.
fn move_apart(world: &World, distant: &[&str], round_trip: Duration) {
    for name in distant {
        for other in other_nodes(name) {
            world.network.set_round_trip(name, other, round_trip);
            world.network.reset(name, other);
        }
    }
}

/// Starts three voters, of which the first is the leader.
async fn start_with(world: &World, round_trip: Duration, options: impl Fn(&str) -> NodeOptions) {
    move_apart(world, &NAMES, round_trip);
    for name in NAMES {
        world.try_start(name, options(name)).await.expect("node failed to start");
    }
    clients::wait_for_voters(world, &NAMES, 3).await;
    put(world, "n1", "k", b"v", None).await.expect("write failed");
    sleep(ms(3_000)).await;
    assert_eq!(clients::leader(world, &NAMES).await, "n1");
}

async fn start(world: &World, round_trip: Duration) {
    start_with(world, round_trip, default_options).await;
}

async fn terms(world: &World) -> Vec<u64> {
    let term = async |name| clients::status(world, name).await.expect("no status").term;
    join_all(NAMES.map(term)).await
}

/// Waits until `n2` or `n3` leads, and returns its name.
async fn successor(world: &World) -> &'static str {
    let deadline = Instant::now() + ms(10_000);
    loop {
        if let Some(name) = ["n2", "n3"].into_iter().find(|name| world.is_leader(name)) {
            return name;
        }
        assert!(Instant::now() < deadline, "the leader was not replaced");
        sleep(ms(1)).await;
    }
}

#[test]
fn cluster_forms_keeps_its_leader_and_transfers_leadership() {
    for round_trip in [0, 100, 250, 300] {
        World::run(round_trip, |world| async move {
            start(&world, ms(round_trip)).await;
            sleep(ms(15_000)).await;
            assert_eq!(terms(&world).await, [1; 3], "{round_trip} ms");
            for name in NAMES {
                get(&world, name, "k").await.expect("read failed");
            }
            clients::transfer(&world, "n1", "n3").await.expect("leadership transfer failed");
            put(&world, "n2", "k", b"again", None).await.expect("write failed");
            assert_eq!(terms(&world).await, [2; 3], "{round_trip} ms");
        });
    }
}

#[test]
fn heartbeat_response_may_take_longer_than_the_heartbeat_interval() {
    World::run(1, |world| async move {
        let short_timeouts = |name: &str| options(name, if name == "n1" { &[] } else { &["n1"] });
        start_with(&world, ms(100), short_timeouts).await;
        sleep(ms(10_000)).await;
        assert_eq!(terms(&world).await, [1; 3]);
    });
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn distant_member_of_a_busy_cluster_is_promoted_and_not_removed_as_dead() {
    World::run(1, |world| async move {
        let rules = Rules { remove_dead_after: Some(ms(10_000)), ..Rules::default() };
        let options = |name: &str| NodeOptions { rules, ..default_options(name) };
        start_with(&world, Duration::ZERO, options).await;
        move_apart(&world, &["n4"], ms(300));
        // About 75 entries are committed in each round trip to the distant member.
        let writer = async |number: u64| {
            sleep(ms(4 * number)).await;
            let mut interval = tokio::time::interval(ms(40));
            loop {
                interval.tick().await;
                put(&world, "n1", "k", b"v", None).await.expect("write failed");
            }
        };
        let all = ["n1", "n2", "n3", "n4"];
        world.try_start("n4", options("n4")).await.expect("node failed to start");
        tokio::select! {
            biased;
            () = clients::wait_for_voters(&world, &all, 4) => {}
            _ = join_all((0..10).map(writer)) => {}
        }
        sleep(ms(15_000)).await;
        assert!(clients::are_healthy(&world, &all, 4).await);
    });
}

#[test]
fn stall_of_the_leaders_network_costs_no_election_and_no_request() {
    for round_trip in [0, 100, 300] {
        World::run(round_trip, |world| async move {
            start(&world, ms(round_trip)).await;
            for stall in [300, 500, 500] {
                isolate(&world, "n1", &NAMES);
                let requests = NAMES.map(async |name| {
                    let written = put(&world, name, name, b"v", None);
                    let (written, read) = tokio::join!(biased; written, get(&world, name, "k"));
                    written.and(read).map(drop)
                });
                let heal = async {
                    sleep(ms(stall)).await;
                    world.network.heal();
                };
                let (results, ()) = tokio::join!(biased; join_all(requests), heal);
                assert_eq!(results, [Ok(()), Ok(()), Ok(())], "{round_trip} ms, {stall} ms");
                sleep(ms(1_030)).await;
            }
            assert_eq!(terms(&world).await, [1; 3], "{round_trip} ms");
        });
    }
}

/// Kills the leader, and requires a successor within four round trips and its first write within six, plus 50 ms.
async fn assert_fast_failover(world: &World, round_trip: Duration) {
    let limit = |round_trips: u32| ms(50) + round_trips * (round_trip + JITTER);
    let killed = Instant::now();
    world.kill("n1");
    let leader = successor(world).await;
    assert!(killed.elapsed() <= limit(4), "elected after {:?} at {round_trip:?}", killed.elapsed());
    put(world, leader, "k", b"after", None).await.expect("write failed");
    assert!(killed.elapsed() <= limit(6), "written after {:?} at {round_trip:?}", killed.elapsed());
}

#[test]
fn killed_leader_is_replaced_within_a_few_round_trips() {
    for seed in 0..conure_harness::test_size(1, 5) {
        for round_trip in [0, 30, 150, 300].map(ms) {
            World::run(seed, |world| async move {
                start(&world, round_trip).await;
                // In every other run, wait for longer than the idle timeout of a connection.
                sleep(ms(70_000 * (seed % 2))).await;
                assert_fast_failover(&world, round_trip).await;
            });
        }
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn failover_time_does_not_grow_with_the_log() {
    World::run(1, |world| async move {
        start(&world, Duration::ZERO).await;
        for _ in 0..1_500 {
            put(&world, "n1", "k", b"v", None).await.expect("write failed");
        }
        move_apart(&world, &NAMES, ms(150));
        sleep(ms(8_000)).await;
        assert_fast_failover(&world, ms(150)).await;
    });
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn restarted_follower_takes_part_in_a_fast_failover() {
    for (round_trip, uptime) in [(0, 600), (150, 3_000)] {
        World::run(1, |world| async move {
            start(&world, ms(round_trip)).await;
            sleep(ms(35_000)).await;
            world.kill("n3");
            world.try_start("n3", default_options("n3")).await.expect("node failed to start");
            sleep(ms(uptime)).await;
            assert_fast_failover(&world, ms(round_trip)).await;
        });
    }
}

#[test]
fn silent_leader_is_replaced_just_after_the_minimum_election_timeout() {
    for seed in 0..conure_harness::test_size(1, 5) {
        for (configured, limit) in [(None, ms(1_200)), (Some(ms(300)), ms(350))] {
            World::run(seed, |world| async move {
                let options = |name: &str| {
                    let mut options = default_options(name);
                    if let Some(timeout) = configured {
                        options.timing.election_timeout_min = timeout;
                        options.timing.election_timeout_max = 2 * timeout;
                    }
                    options
                };
                start_with(&world, Duration::ZERO, options).await;
                isolate(&world, "n1", &NAMES);
                let silent_since = Instant::now();
                successor(&world).await;
                assert!(silent_since.elapsed() <= limit, "{:?}", silent_since.elapsed());
            });
        }
    }
}

/// The followers have shorter timeouts than the leader.
#[test]
fn read_lease_ends_before_followers_with_shorter_timeouts_vote() {
    World::run(1, |world| async move {
        let options = |name: &str| {
            let mut options = match name {
                "n1" => default_options(name),
                _ => options(name, &["n1"]),
            };
            options.timing.lease_clock_drift = Some(ms(50));
            options
        };
        start_with(&world, Duration::ZERO, options).await;
        isolate(&world, "n1", &NAMES);
        put(&world, successor(&world).await, "k", b"newer", None).await.expect("write failed");
        let stale = clients::view(&world, "n1", Consistency::Lease).await.map(drop);
        std::assert_matches!(stale, Err(RequestError::NoLeader { .. }));
    });
}

#[test]
fn transfer_to_a_node_that_failed_two_seconds_ago_is_refused() {
    World::run(1, |world| async move {
        start(&world, Duration::ZERO).await;
        isolate(&world, "n3", &NAMES);
        sleep(ms(2_000)).await;
        let refused = clients::transfer(&world, "n1", "n3").await;
        assert!(format!("{refused:?}").contains("n3 has not responded"), "{refused:?}");
        let started = Instant::now();
        put(&world, "n1", "k", b"v", None).await.expect("write failed");
        assert!(started.elapsed() < ms(100), "{:?}", started.elapsed());
    });
}
