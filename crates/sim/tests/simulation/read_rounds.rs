//! Read-index rounds, in which the leader contacts only as many voters as a quorum needs.

use std::time::Duration;

use conure_simulation::client::{get, leader, put, view};
use conure_simulation::world::World;
use conuredb::actors::messages::Consistency;
use tokio::time::{Instant, sleep};

use super::{NAMES, isolate, other_nodes, start_three_nodes};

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
