//! Leases count only the time in which the cluster has a leader. Keys with a TTL count all time.

use std::time::Duration;

use bytes::Bytes;
use conure_node::actors::messages::Consistency;
use conure_simulation::client::{self as clients, key_of};
use conure_simulation::world::World;
use conuredb::types::{Condition, Lease, LeaseId, Lifetime, Operation, Outcome};
use tokio::time::sleep;

use super::{
    NAMES, isolate, other_nodes, put_eventually, set_hung, start_three_nodes,
    start_with_default_timeouts,
};

const TTL: Duration = Duration::from_secs(20);

/// The age of the lease when an outage begins.
const AGE: Duration = Duration::from_secs(8);

const OUTAGE: Duration = Duration::from_mins(1);

/// The amount by which an outage may change a lease's remaining time: the last `Tick` command, which advances the lease
/// clock, may be lost, or a leader may notice late that it has no quorum.
const TOLERANCE: Duration = Duration::from_millis(2_500);

/// The time within which a leader that has regained its quorum rewinds the lease clock.
const REWIND_TIME: Duration = Duration::from_millis(300);

async fn grant(world: &World, ttl: Duration) -> LeaseId {
    let ttl_ms = ttl.as_millis() as u64;
    let granted = clients::write(world, "n1", Operation::LeaseGrant { ttl_ms }, None).await;
    let Ok(Outcome::Lease(Lease { id, .. })) = granted else { panic!("{granted:?}") };
    id
}

/// Reads the remaining time of a lease as soon as a linearizable read succeeds.
async fn remaining(world: &World, id: LeaseId) -> Option<Duration> {
    let read =
        async |world: &World| clients::view(world, "n1", Consistency::Linearizable).await.ok();
    let state = clients::wait_for(world, "a leader", read).await;
    let lease = state.view.lease(id).expect("read failed")?;
    Some(Duration::from_millis(lease.expires_at_ms.saturating_sub(state.now_ms)))
}

async fn restart_all(world: &World, downtime: Duration) {
    NAMES.iter().for_each(|name| world.crash(name));
    sleep(downtime).await;
    for name in NAMES {
        world.start(name, &NAMES).await;
    }
}

/// Checks that a lease keeps its remaining time across `outage` and expires when that time is over, whereas a key with
/// the same TTL has expired before then.
async fn check_outage(world: &World, outage: impl Future<Output = ()>) {
    start_three_nodes(world).await;
    let id = grant(world, TTL).await;
    put_with_ttl(world, TTL.as_millis() as u64).await;
    sleep(AGE).await;
    outage.await;
    let left = remaining(world, id).await.expect("the lease expired during the outage");
    assert!(left.abs_diff(TTL - AGE) <= TOLERANCE, "{left:?} left");
    // If the leader keeps its term, a `Tick` from the start of the outage may commit only after the read above, and
    // the leader rewinds the lease clock a moment later.
    clients::put(world, "n1", "later", b"", None).await.expect("write failed");
    sleep(REWIND_TIME).await;
    let left = remaining(world, id).await.expect("the lease expired after the outage");
    assert!(left.abs_diff(TTL - AGE) <= TOLERANCE, "{left:?} left after a write");
    sleep(left - Duration::from_millis(300)).await;
    assert!(remaining(world, id).await.is_some(), "the lease expired early");
    assert_eq!(clients::get(world, "n1", "ttl").await.expect("read failed"), None);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(remaining(world, id).await, None, "the lease expired late");
}

#[test]
fn a_lease_keeps_its_remaining_time_while_all_nodes_are_down() {
    for seed in 0..conure_harness::test_size(1, 2) {
        World::run(seed, |world| async move {
            check_outage(&world, restart_all(&world, OUTAGE)).await;
        });
    }
}

#[test]
fn a_lease_keeps_its_remaining_time_while_the_quorum_is_lost() {
    for seed in 0..conure_harness::test_size(1, 2) {
        World::run(seed, |world| async move {
            let partition = async {
                NAMES.iter().for_each(|name| isolate(&world, name, &NAMES));
                sleep(OUTAGE).await;
                world.network.heal();
            };
            check_outage(&world, partition).await;
        });
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn frequent_elections_and_restarts_do_not_keep_an_abandoned_lease_alive() {
    for restarts in [false, true] {
        World::run(u64::from(restarts), |world| async move {
            start_three_nodes(&world).await;
            let id = grant(&world, Duration::from_secs(3)).await;
            // Each term is shorter than the grace period of a new leader.
            for _ in 0..12 {
                let leader = clients::leader(&world, &NAMES).await;
                if restarts {
                    restart_all(&world, Duration::from_secs(5)).await;
                } else {
                    let next = other_nodes(&leader)[0];
                    clients::transfer(&world, "n1", next)
                        .await
                        .expect("leadership transfer failed");
                }
                if remaining(&world, id).await.is_none() {
                    return;
                }
                sleep(Duration::from_secs(1)).await;
            }
            panic!("the lease is alive after 12 s with a leader (restarts: {restarts})");
        });
    }
}

/// The leader keeps its term, so the writes that it accepted before it noticed the outage commit afterwards.
#[test]
fn writes_during_an_outage_consume_no_lease() {
    for (outage_ms, is_of_disk) in [(1_500, false), (3_000, false), (3_000, true)] {
        let outage = Duration::from_millis(outage_ms);
        World::run(1, |world| async move {
            start_with_default_timeouts(&world, &NAMES).await;
            world.kill("n3");
            let (long, short) = (grant(&world, TTL).await, grant(&world, TTL / 40).await);
            sleep(Duration::from_millis(200)).await;
            let before = remaining(&world, long).await.expect("the lease has expired");
            if is_of_disk {
                world.stall_log("n2", tokio::time::Instant::now() + outage);
            } else {
                isolate(&world, "n1", &NAMES);
            }
            let write_at = async |tenth: u32| {
                sleep(outage * tenth / 10).await;
                clients::put(&world, "n1", "load", b"", None).await
            };
            let heal = async {
                sleep(outage).await;
                world.network.heal();
            };
            tokio::join!(futures_util::future::join_all((0..10).map(write_at)), heal);
            put_eventually(&world, "n1", "back", b"").await;
            sleep(REWIND_TIME).await;
            let after = remaining(&world, long).await.expect("the lease has expired");
            assert!(before.abs_diff(after) < 3 * REWIND_TIME, "{before:?}, then {after:?}");
            assert!(remaining(&world, short).await.is_some(), "its deadline was in the outage");
        });
    }
}

#[test]
fn abandoned_lease_does_not_end_the_grace_period_of_others() {
    World::run(1, |world| async move {
        start_three_nodes(&world).await;
        let ms = Duration::from_millis;
        let (abandoned, held) = (grant(&world, ms(500)).await, grant(&world, ms(2_000)).await);
        for next in ["n2", "n3", "n1"].into_iter().cycle() {
            clients::transfer(&world, "n1", next).await.expect("leadership transfer failed");
            sleep(ms(500)).await;
            if remaining(&world, abandoned).await.is_none() {
                break;
            }
        }
        assert_eq!(remaining(&world, held).await, Some(Duration::ZERO), "overdue, but spared");
    });
}

async fn put_with_ttl(world: &World, ms: u64) {
    let (value, lifetime) = (Bytes::new(), Lifetime::Ttl { ms });
    let put = Operation::Put { key: key_of("ttl"), value, condition: Condition::None, lifetime };
    clients::write(world, "n1", put, None).await.expect("write failed");
}

#[test]
fn expiry_progresses_while_the_followers_disks_are_slow() {
    for fsync in [900, 1_400, 2_000].map(Duration::from_millis) {
        World::run(1, |world| async move {
            start_with_default_timeouts(&world, &NAMES).await;
            grant(&world, Duration::from_secs(2)).await;
            put_with_ttl(&world, 2_000).await;
            // The TTL, the grace period after the first delay, and a few commits.
            let until = tokio::time::Instant::now() + Duration::from_secs(4) + 6 * fsync;
            let load = async {
                loop {
                    let _ = clients::put(&world, "n1", "load", b"", None).await;
                }
            };
            tokio::select! {
                () = world.slow_down_disks(&["n2", "n3"], fsync, until) => {}
                () = load => {}
            }
            assert_eq!(world.state("n1").unwrap().next_deadline_ms().unwrap(), None, "{fsync:?}");
        });
    }
}

#[test]
fn frequent_elections_do_not_keep_a_key_with_a_ttl_alive() {
    World::run(1, |world| async move {
        start_three_nodes(&world).await;
        put_with_ttl(&world, 1_000).await;
        for next in ["n2", "n3", "n1"].repeat(2) {
            clients::transfer(&world, "n1", next).await.expect("leadership transfer failed");
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(clients::get(&world, "n1", "ttl").await, Ok(None));
    });
}

#[test]
fn renewed_lease_survives_repeated_outages() {
    World::run(1, |world| async move {
        start_with_default_timeouts(&world, &NAMES).await;
        let id = grant(&world, Duration::from_secs(2)).await;
        for round in 0..4 {
            for _ in 0..4 {
                let renewed =
                    clients::write(&world, "n1", Operation::LeaseKeepAlive { id }, None).await;
                assert!(matches!(renewed, Ok(Outcome::Lease(_))), "round {round}: {renewed:?}");
                sleep(Duration::from_millis(800)).await;
            }
            for (is_hung, ms) in [(true, 4_000), (false, 1_000)] {
                ["n2", "n3"].iter().for_each(|name| set_hung(&world, name, is_hung));
                sleep(Duration::from_millis(ms)).await;
            }
        }
    });
}
