//! Linearizable reads, for which a leader asks as few voters as make a quorum.

use std::time::Duration;

use conure_simulation::client::{get, leader, put, view};
use conure_simulation::world::World;
use conuredb::actors::messages::Consistency;
use tokio::time::{Instant, sleep};

use super::{NAMES, cut_off, found, others_than};

#[test]
fn reads_go_on_at_once_whichever_follower_falls_silent() {
    World::run(1, |world| async move {
        found(&world).await;
        let leads = leader(&world, &NAMES).await;
        put(&world, &leads, "k", b"v", None).await.expect("a write");
        for silent in others_than(&leads) {
            cut_off(&world, silent, &NAMES);
            let asked = Instant::now();
            assert_eq!(get(&world, &leads, "k").await.expect("a read").as_deref(), Some(&b"v"[..]));
            assert!(asked.elapsed() < Duration::from_millis(50), "{:?}", asked.elapsed());
            world.network.heal();
        }
    });
}

/// Its followers take it for dead, and replace it before it misses them. Then it reaches them again.
#[test]
fn a_leader_that_was_replaced_unawares_shows_nothing_old() {
    let unaware = (0..8).filter(|seed| {
        World::run(*seed, |world| async move {
            found(&world).await;
            let old = leader(&world, &NAMES).await;
            put(&world, &old, "k", b"old", None).await.expect("a write");
            let rest = others_than(&old);
            rest.iter().for_each(|other| world.network.refuse(&old, other));
            while put(&world, rest[0], "k", b"new", None).await.is_err() {
                sleep(Duration::from_millis(1)).await;
            }
            let is_unaware = world.leads(&old);
            world.network.heal();
            assert_eq!(get(&world, &old, "k").await.expect("a read").as_deref(), Some(&b"new"[..]));
            is_unaware
        })
        .0
    });
    assert!(unaware.count() > 0, "each leader knew of its end before it was asked");
}

#[test]
fn a_round_counts_for_the_reads_that_had_arrived_when_it_began_and_for_no_others() {
    World::run(2, |world| async move {
        found(&world).await;
        let leads = leader(&world, &NAMES).await;
        let read =
            async |arrived| view(&world, &leads, Consistency::AsOf { arrived }).await.is_ok();
        let before = Instant::now();
        sleep(Duration::from_millis(1)).await;
        let begun = Instant::now();
        assert!(read(begun).await);
        cut_off(&world, &leads, &NAMES);
        assert!(read(before).await, "it needs no round of its own");
        assert!(!read(begun).await, "it may have arrived when the round had begun");
    });
}
