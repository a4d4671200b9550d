//! Leases and TTLs under wall clocks that are wrong by several days: only elapsed time counts.

use std::time::Duration;

use conure_simulation::client::{self as clients, key_of};
use conure_simulation::net::LinkQuality;
use conure_simulation::world::World;
use conuredb::env::Clock;
use conuredb::types::{Condition, Lease, LeaseId, Lifetime, Operation, Outcome};
use tokio::time::{Instant, sleep};

use super::restarts::restart;
use super::{
    FIVE_NAMES, NAMES, other_nodes, set_hung, start_three_nodes, start_with_default_timeouts,
};

const DAY_MS: i64 = 86_400_000;

/// The allowed delay of an expiry: the leader's check interval, a write, and the grace period in which a new leader
/// expires nothing.
const MAX_EXPIRY_DELAY: Duration = Duration::from_millis(3_500);

/// The longest part of an outage of the whole cluster that may go uncounted toward a TTL.
const MAX_UNCOUNTED_TIME: Duration = Duration::from_secs(1);

async fn grant(world: &World, ttl: Duration) -> LeaseId {
    let ttl_ms = ttl.as_millis() as u64;
    let granted = clients::write(world, "n1", Operation::LeaseGrant { ttl_ms }, None).await;
    let Ok(Outcome::Lease(Lease { id, .. })) = granted else { panic!("{granted:?}") };
    id
}

/// Repeats a leadership transfer until this node is the leader, because another node may win the election when a link
/// is slow.
async fn make_leader(world: &World, name: &str) {
    clients::wait_for(world, "the new leader", async |world| {
        let _ = clients::transfer(world, "n1", name).await;
        (clients::leader(world, &NAMES).await == name).then_some(())
    })
    .await;
}

async fn lease_exists(world: &World, id: LeaseId) -> bool {
    let leader = clients::leader(world, &NAMES).await;
    world.state(&leader).expect("the node is not running").lease(id).expect("read failed").is_some()
}

/// Shifts the wall clock of each machine by its own number of days.
fn set_clocks(world: &World, days: [i64; 3]) {
    for (name, days) in NAMES.iter().zip(days) {
        world.clock(name).expect("unknown machine").jump(days * DAY_MS);
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn lease_expires_on_time_despite_clock_jumps_and_leader_change() {
    let offsets = [[9, 9, 9], [-9, -9, -9], [9, 0, -9], [-1, 20, 20]];
    for (seed, days) in offsets.into_iter().enumerate().skip(conure_harness::test_size(2, 0)) {
        World::run(seed as u64, |world| async move {
            start_three_nodes(&world).await;
            // Longer than an election takes.
            let ttl = Duration::from_secs(20);
            let lease = grant(&world, ttl).await;
            let started_at = world.elapsed();
            set_clocks(&world, days);
            sleep(Duration::from_secs(3)).await;
            let leader = clients::leader(&world, &NAMES).await;
            clients::transfer(&world, "n1", other_nodes(&leader)[0])
                .await
                .expect("leadership transfer failed");
            sleep(started_at + ttl - Duration::from_millis(200) - world.elapsed()).await;
            assert!(lease_exists(&world, lease).await, "expired early with {days:?}");
            sleep(MAX_EXPIRY_DELAY).await;
            assert!(!lease_exists(&world, lease).await, "expired late with {days:?}");
        });
    }
}

/// Slow responses leave a follower with an imprecise estimate of its leader's clock. If that follower becomes the
/// leader and grants a lease, the lease must still last its full TTL under the next leader.
#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn lease_from_leader_with_lagging_clock_does_not_expire_early() {
    for seed in 0..conure_harness::test_size(3, 24) {
        World::run(seed, |world| async move {
            start_three_nodes(&world).await;
            let first = clients::leader(&world, &NAMES).await;
            let second = other_nodes(&first)[0];
            let delay = Duration::from_millis(250);
            world.network.degrade(&first, second, LinkQuality { delay, ..LinkQuality::default() });
            world.crash(second);
            world.start(second, &[]).await;
            // Let the restarted follower query the leader's clock.
            sleep(Duration::from_secs(1)).await;
            make_leader(&world, second).await;
            let ttl = Duration::from_secs(4);
            let started_at = world.elapsed();
            let lease = grant(&world, ttl).await;
            world.network.heal();
            sleep(Duration::from_millis(500)).await;
            make_leader(&world, &first).await;
            sleep(started_at + ttl - Duration::from_millis(2) - world.elapsed()).await;
            assert!(lease_exists(&world, lease).await, "expired early with seed {seed}");
            sleep(MAX_EXPIRY_DELAY).await;
            assert!(!lease_exists(&world, lease).await, "expired late with seed {seed}");
        });
    }
}

#[test]
fn ttl_counts_cluster_downtime_despite_wall_clock_offsets() {
    let offsets = [[9, 9, 9], [-9, -9, -9], [0, 0, 9], [-9, 0, 0]];
    for (seed, days) in offsets.into_iter().enumerate().step_by(conure_harness::test_size(3, 1)) {
        World::run(seed as u64, |world| async move {
            start_three_nodes(&world).await;
            let ttl = Duration::from_secs(45);
            let (key, lifetime) = (key_of("k"), Lifetime::Ttl { ms: ttl.as_millis() as u64 });
            let put =
                Operation::Put { key, value: "v".into(), condition: Condition::None, lifetime };
            clients::write(&world, "n1", put, None).await.expect("write failed");
            let key_exists =
                async || clients::get(&world, "n1", "k").await.expect("read failed").is_some();
            let started_at = world.elapsed();
            set_clocks(&world, days);
            // Let the leader log the new wall-clock readings.
            sleep(Duration::from_secs(3)).await;
            NAMES.iter().for_each(|name| world.crash(name));
            sleep(Duration::from_secs(30)).await;
            for name in NAMES {
                world.start(name, &["n1", "n2", "n3"]).await;
            }
            sleep(started_at + ttl - Duration::from_millis(200) - world.elapsed()).await;
            assert!(key_exists().await, "expired early with {days:?}");
            sleep(MAX_EXPIRY_DELAY + MAX_UNCOUNTED_TIME).await;
            assert!(!key_exists().await, "expired late with {days:?}");
        });
    }
}

/// The hung voter makes each comparison of the clocks last until its timeout.
#[test]
fn step_of_the_leaders_clock_during_a_comparison_does_not_change_the_offset() {
    World::run(1, |world| async move {
        start_with_default_timeouts(&world, &FIVE_NAMES).await;
        set_hung(&world, "n3", true);
        for step in 0..30 {
            set_clocks(&world, [step, 0, 0]);
            sleep(Duration::from_millis(100)).await;
            let offset_ms = world.state("n1").unwrap().clock_ahead_ms().unwrap();
            assert!(offset_ms.abs() < 1_000, "{offset_ms} ms");
        }
    });
}

/// After the first restart, a slow wall clock adds to the margin, and the missing voter prevents a measurement.
#[test]
fn second_full_restart_does_not_shorten_a_ttl() {
    World::run(0, |world| async move {
        start_three_nodes(&world).await;
        let ttl = Duration::from_secs(20);
        let put = async || {
            let (key, lifetime) = (key_of("k"), Lifetime::Ttl { ms: ttl.as_millis() as u64 });
            let put =
                Operation::Put { key, value: "v".into(), condition: Condition::None, lifetime };
            clients::write(&world, "n1", put, None).await.expect("write failed");
        };
        let restart = async |names: &[&str]| {
            NAMES.iter().filter(|name| world.is_running(name)).for_each(|name| world.crash(name));
            sleep(Duration::from_secs(3)).await;
            for name in names {
                world.start(name, &NAMES).await;
            }
            sleep(Duration::from_secs(4)).await;
        };
        put().await;
        world.clock("n2").expect("unknown machine").jump(-400);
        restart(&NAMES[..2]).await;
        let started_at = world.elapsed();
        put().await;
        restart(&NAMES).await;
        sleep(started_at + ttl - Duration::from_millis(50) - world.elapsed()).await;
        let key_exists =
            async || clients::get(&world, "n1", "k").await.expect("read failed").is_some();
        assert!(key_exists().await, "expired early");
        sleep(MAX_UNCOUNTED_TIME).await;
        assert!(!key_exists().await, "expired late");
    });
}

#[test]
fn outage_is_counted_if_the_voter_that_outvotes_a_wrong_clock_starts_a_little_later() {
    World::run(0, |world| async move {
        start_with_default_timeouts(&world, &NAMES).await;
        world.clock("n2").expect("unknown machine").jump(-DAY_MS);
        let ttl = Duration::from_secs(30);
        let (key, lifetime) = (key_of("k"), Lifetime::Ttl { ms: ttl.as_millis() as u64 });
        let put = Operation::Put { key, value: "v".into(), condition: Condition::None, lifetime };
        clients::write(&world, "n1", put, None).await.expect("write failed");
        NAMES.iter().for_each(|name| world.crash(name));
        sleep(2 * ttl).await;
        for (name, pause_ms) in [("n2", 0), ("n1", 700), ("n3", 0)] {
            restart(&world, name).await;
            sleep(Duration::from_millis(pause_ms)).await;
        }
        sleep(MAX_EXPIRY_DELAY).await;
        assert_eq!(clients::get(&world, "n1", "k").await.expect("read failed"), None);
    });
}

/// Starts a cluster whose log clock is nine days behind the wall clocks. Returns the wall-clock deadline of its key `k`.
async fn start_with_clock_offset(world: &World) -> u64 {
    start_three_nodes(world).await;
    set_clocks(world, [9, 9, 9]);
    sleep(Duration::from_secs(3)).await;
    let lifetime = Lifetime::Ttl { ms: DAY_MS as u64 };
    let put = Operation::Put {
        key: key_of("k"),
        value: "v".into(),
        condition: Condition::None,
        lifetime,
    };
    clients::write(world, "n1", put, None).await.expect("write failed");
    world.clock("n1").expect("unknown machine").unix_ms() + DAY_MS as u64
}

/// Repeats a request without delay, and checks the deadline in its first response.
async fn assert_first_deadline(expected_ms: u64, request: impl AsyncFn() -> Option<u64>) {
    for _ in 0..10_000 {
        if let Some(ms) = request().await {
            return assert!(ms.abs_diff(expected_ms) < 60_000, "{ms} instead of {expected_ms}");
        }
        sleep(Duration::from_millis(1)).await;
    }
    panic!("no request succeeded");
}

#[test]
fn first_write_at_a_joining_node_reports_a_wall_clock_deadline() {
    for seed in 0..4 {
        World::run(seed, |world| async move {
            let expected_ms = start_with_clock_offset(&world).await;
            world.start("n4", &["n1"]).await;
            assert_first_deadline(expected_ms, async || deadline_of_new_lease(&world, "n4").await)
                .await;
        });
    }
}

/// A power cut may lose the commit index, and with it the offset that the node had applied.
#[test]
fn first_write_after_a_power_cut_reports_a_wall_clock_deadline() {
    for seed in 0..12 {
        World::run(seed, |world| async move {
            let expected_ms = start_with_clock_offset(&world).await;
            world.crash("n3");
            world.start("n3", &[]).await;
            // Raft needs the store to start.
            sleep(Duration::from_millis(2)).await;
            world.stall_store("n3", Instant::now() + Duration::from_millis(520));
            assert_first_deadline(expected_ms, async || deadline_of_new_lease(&world, "n3").await)
                .await;
        });
    }
}

async fn deadline_of_new_lease(world: &World, name: &str) -> Option<u64> {
    match clients::write(world, name, Operation::LeaseGrant { ttl_ms: DAY_MS as u64 }, None).await {
        Ok(Outcome::Lease(lease)) => Some(lease.expires_at_ms),
        _ => None,
    }
}

/// The stall lets the node synchronize its log clock before it has the offset.
#[test]
fn first_read_at_a_joining_node_reports_a_wall_clock_deadline() {
    for seed in 0..4 {
        World::run(seed, |world| async move {
            let expected_ms = start_with_clock_offset(&world).await;
            world.start("n4", &["n1"]).await;
            while clients::status(&world, "n4").await.is_none_or(|status| status.term == 0) {
                sleep(Duration::from_millis(1)).await;
            }
            world.stall_store("n4", Instant::now() + Duration::from_millis(520));
            let request =
                async || clients::get_record(&world, "n4", "k").await.ok()??.expires_at_ms();
            assert_first_deadline(expected_ms, request).await;
        });
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn restarts_beside_a_wrong_clock_shorten_no_ttl() {
    for error_ms in [-60_000, -10_000, DAY_MS] {
        World::run(1, async |world| {
            let restart = async |names: &[&str], downtime_s| {
                NAMES.iter().for_each(|name| world.crash(name));
                sleep(Duration::from_secs(downtime_s)).await;
                for name in names {
                    world.start(name, &[]).await;
                }
                super::put_eventually(&world, "n1", "other", b"").await;
            };
            start_three_nodes(&world).await;
            world.clock("n2").unwrap().jump(error_ms);
            let problems = world.gateway("n2").unwrap().health().await.problems;
            let skewed =
                problems.iter().filter(|it| it.code == "clock_skew").map(|it| it.member.as_deref());
            assert_eq!(Vec::from_iter(skewed), [Some("n2")]);
            super::put_eventually(&world, "n1", "other", b"").await;

            restart(&["n1", "n2"], 18).await;
            let (key, lifetime, deadline) = (
                key_of("k"),
                Lifetime::Ttl { ms: 20_000 },
                Instant::now() + Duration::from_secs(20),
            );
            let put =
                Operation::Put { key, value: "v".into(), condition: Condition::None, lifetime };
            clients::write(&world, "n1", put, None).await.unwrap();
            let record = async || clients::get_record(&world, "n1", "k").await.unwrap();
            let expected_ms = world.clock("n1").unwrap().unix_ms() + 20_000;
            assert_first_deadline(expected_ms, async || record().await?.expires_at_ms()).await;

            restart(&NAMES, 0).await;
            tokio::time::sleep_until(deadline - Duration::from_millis(100)).await;
            assert!(record().await.is_some(), "expired early with {error_ms}");
            sleep(MAX_EXPIRY_DELAY).await;
            assert!(record().await.is_none(), "expired late with {error_ms}");
            assert_eq!(world.state("n1").unwrap().clock_bound_ms().unwrap(), None);
        });
    }
}
