//! A node that restarts without a quorum does not go back in time.

use std::io::ErrorKind;
use std::time::Duration;

use conure_simulation::client::{self as clients, wait_for};
use conure_simulation::world::World;
use conure_storage::storage::disk::Disk;
use conure_storage::storage::disk::{Calls, Fault};
use tokio::time::sleep;

use super::{
    NAMES, add_first_user, options, start_three_nodes, start_with_default_timeouts,
    with_default_timeouts,
};

/// Returns whether a node lets anyone in, or `None` if it applies no rules yet.
fn is_open(world: &World, name: &str) -> Option<bool> {
    let gateway = world.gateway(name)?;
    gateway.has_access_rules().then(|| gateway.security.access().is_open())
}

async fn kill_all_when_idle(world: &World) {
    sleep(Duration::from_secs(1)).await;
    NAMES.iter().for_each(|name| world.kill(name));
}

#[test]
fn committed_entries_are_replayed_before_the_node_serves() {
    World::run(1, |world| async move {
        start_three_nodes(&world).await;
        add_first_user(&world, "n1").await.unwrap();
        clients::put(&world, "n1", "k", b"v", None).await.unwrap();
        let revision = world.state("n1").unwrap().revision();
        kill_all_when_idle(&world).await;
        for name in NAMES {
            world.start(name, &[]).await;
            assert_eq!(
                (world.state(name).unwrap().revision(), is_open(&world, name)),
                (revision, Some(false))
            );
            world.kill(name);
        }
    });
}

#[test]
fn without_the_commit_index_only_a_change_of_access_withholds_the_rules() {
    for has_user in [false, true] {
        World::run(2, |world| async move {
            start_three_nodes(&world).await;
            if has_user {
                // The checkpoint that follows the join must not include the user.
                sleep(Duration::from_secs(1)).await;
                add_first_user(&world, "n1").await.unwrap();
            }
            kill_all_when_idle(&world).await;
            world.disk("n2").unwrap().remove("commit").unwrap();
            world.start("n2", &[]).await;
            sleep(Duration::from_secs(5)).await;
            assert_eq!(is_open(&world, "n2"), (!has_user).then_some(true));
            world.start("n1", &[]).await;
            assert_eq!(
                wait_for(&world, "the rules", async |world| is_open(world, "n2")).await,
                !has_user
            );
        });
    }
}

#[test]
fn new_member_is_never_open_while_it_catches_up() {
    World::run(3, |world| async move {
        start_three_nodes(&world).await;
        add_first_user(&world, "n1").await.unwrap();
        world.start("n4", &["n1"]).await;
        let gateway = world.gateway("n4").unwrap();
        while !(gateway.state)().cluster_id.is_some() {
            sleep(Duration::from_millis(1)).await;
        }
        assert!(!wait_for(&world, "the rules", async |world| is_open(world, "n4")).await);
    });
}

/// The other voters commit the change, so the old rules are void, but a crash would lose the new ones.
#[test]
fn change_of_access_is_applied_only_once_it_is_in_the_local_log() {
    for name in ["n2", "n1"] {
        World::run(4, |world| async move {
            start_three_nodes(&world).await;
            sleep(Duration::from_secs(1)).await;
            let disk = world.disk(name).unwrap();
            (0..1_000)
                .for_each(|nth| disk.fail(Calls::Write, nth, Fault::Error(ErrorKind::StorageFull)));
            let _ = add_first_user(&world, "n3").await;
            sleep(Duration::from_millis(200)).await;
            assert_eq!(
                (is_open(&world, name), is_open(&world, "n3")),
                (None, Some(false)),
                "{name}"
            );
            disk.clear_faults();
            wait_for(&world, "the user", async |world| is_open(world, name).filter(|it| !it)).await;
        });
    }
}

#[test]
fn restarted_cluster_has_a_leader_after_one_election_timeout() {
    World::run(1, |world| async move {
        start_with_default_timeouts(&world, &NAMES).await;
        kill_all_when_idle(&world).await;
        let started = world.elapsed();
        for name in ["n2", "n3"] {
            restart(&world, name).await;
        }
        clients::leader(&world, &["n2", "n3"]).await;
        assert!(world.elapsed() - started < Duration::from_millis(2_500));
    });
}

pub(super) async fn restart(world: &World, name: &str) {
    let mut options = options(name, &NAMES);
    options.timing = with_default_timeouts(options.timing);
    world.try_start(name, options).await.unwrap();
}

#[test]
fn last_leader_is_elected_again_without_any_timeout() {
    World::run(1, |world| async move {
        start_with_default_timeouts(&world, &NAMES).await;
        for order in [["n1", "n2", "n3"], ["n3", "n2", "n1"]] {
            kill_all_when_idle(&world).await;
            let started = world.elapsed();
            for name in order {
                restart(&world, name).await;
                sleep(Duration::from_millis(50)).await;
            }
            clients::put(&world, "n2", "k", b"v", None).await.expect("write failed");
            assert!(world.elapsed() - started < Duration::from_millis(600), "{order:?}");
        }
    });
}

#[test]
fn restarted_leader_does_not_disturb_its_successor() {
    World::run(1, |world| async move {
        start_with_default_timeouts(&world, &NAMES).await;
        world.crash("n1");
        sleep(Duration::from_secs(5)).await;
        let term = async || clients::status(&world, "n2").await.map(|status| status.term);
        let before = term().await;
        restart(&world, "n1").await;
        sleep(Duration::from_secs(5)).await;
        assert!(before > Some(1) && term().await == before && !world.is_leader("n1"));
    });
}

/// While a deadline is pending, each restart lets the log clock fall behind by its margin.
#[test]
fn time_before_a_series_of_restarts_finds_its_write() {
    World::run(1, |world| async move {
        let pause = |ms| tokio::time::sleep(std::time::Duration::from_millis(ms));
        world.start("n1", &[]).await;
        super::put_eventually(&world, "n1", "key", b"first").await;
        let grant = conuredb::types::Operation::LeaseGrant { ttl_ms: 60_000 };
        conure_simulation::client::write(&world, "n1", grant, None).await.unwrap();
        pause(300).await;
        let time_ms = conuredb::env::Clock::unix_ms(&*world.clock("n1").unwrap());
        for _ in 0..6 {
            world.kill("n1");
            pause(1_200).await;
            world.start("n1", &[]).await;
            super::put_eventually(&world, "n1", "other", b"").await;
        }
        pause(2_000).await;
        let state = world.state("n1").unwrap();
        let ahead_ms = state.clock_ahead_ms().unwrap();
        assert!(ahead_ms < -2_000, "{ahead_ms}");
        let (_, last) = state.revisions_at(time_ms, &Default::default()).unwrap();
        assert!(last >= 2, "{last}");
    });
}
