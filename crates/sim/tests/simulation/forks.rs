//! Machines that go back to disk snapshots, or are cloned.

use std::time::Duration;

use conure_node::actors::messages::Consistency;
use conure_simulation::client::{self as clients, key_of, wait_for};
use conure_simulation::environment::{options, raft_addr};
use conure_simulation::grpc::Caller;
use conure_simulation::http::Request;
use conure_simulation::world::World;
use conure_storage::storage::disk::{Disk, MemDisk};
use conuredb::api::health::Verdict;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::{NAMES, isolate, put_eventually, set_hung, set_round_trip, start_three_nodes};

const REVERTED: [&str; 2] = ["n1", "n2"];

/// Takes snapshots of two members, restarts all, and writes the key `newer`. Returns the snapshots.
async fn snapshot_and_write(world: &World) -> [Vec<MemDisk>; 2] {
    start_three_nodes(world).await;
    NAMES.iter().for_each(|name| world.kill(name));
    let snapshots = REVERTED.map(|name| world.snapshot_disks(name));
    for name in REVERTED {
        world.start(name, &[]).await;
    }
    put_eventually(world, "n1", "newer", b"v").await;
    world.start("n3", &[]).await;
    let read = async |world: &World| clients::get(world, "n3", "newer").await.ok()?;
    wait_for(world, "the write at n3", read).await;
    sleep(Duration::from_secs(1)).await;
    snapshots
}

/// Takes snapshots of two running members, and writes the key `newer`. The third has a long election timeout, so it takes `n1` for
/// its leader throughout a revert.
async fn snapshot_beside_patient_member(world: &World) -> [Vec<MemDisk>; 2] {
    world.start("n1", &[]).await;
    world.start("n2", &["n1"]).await;
    let mut patient = options("n3", &["n1"]);
    patient.timing.election_timeout_min = Duration::from_secs(20);
    patient.timing.election_timeout_max = Duration::from_secs(30);
    world.try_start("n3", patient).await.unwrap();
    clients::wait_for_voters(world, &NAMES, 3).await;
    put_eventually(world, "n1", "older", b"v").await;
    let snapshots = REVERTED.map(|name| world.snapshot_disks(name));
    put_eventually(world, "n1", "newer", b"v").await;
    assert!(clients::get(world, "n3", "newer").await.unwrap().is_some());
    snapshots
}

async fn revert(world: &World, snapshots: [Vec<MemDisk>; 2]) {
    REVERTED.iter().for_each(|name| world.kill(name));
    for (name, disks) in REVERTED.into_iter().zip(snapshots) {
        world.revert_disks(name, disks);
        world.start(name, &[]).await;
    }
}

#[test]
fn member_with_another_history_stops_and_keeps_its_files() {
    // With further restarts, the others have moved on to a later term, and with further writes they would send a snapshot.
    for (seed, restarts, writes) in [(1, 0, 1), (2, 0, 100), (3, 2, 1), (4, 3, 100)] {
        World::run(seed, |world| async move {
            let snapshots = snapshot_and_write(&world).await;
            world.kill("n3");
            revert(&world, snapshots).await;
            for number in 0..writes.max(restarts) {
                put_eventually(&world, "n1", "other", b"v").await;
                for name in REVERTED.into_iter().filter(|_| number < restarts) {
                    world.kill(name);
                    world.start(name, &[]).await;
                }
            }
            for _ in 0..2 {
                world.start("n3", &[]).await;
                wait_for(&world, "n3 to stop", async |world| {
                    let error = clients::get(world, "n3", "newer").await.unwrap_err();
                    error.to_string().contains("another history").then_some(())
                })
                .await;
                let stale = clients::view(&world, "n3", Consistency::Stale { max_stale: None });
                assert!(stale.await.is_err());
                put_eventually(&world, "n1", "later", b"v").await;
                for name in NAMES {
                    let health = world.gateway(name).unwrap().health().await;
                    let is_named = health.problems.iter().any(|it| it.code == "history_diverged");
                    assert!(health.verdict != Verdict::Healthy && is_named, "{name}: {health:?}");
                }
                world.kill("n3");
            }
            world.start("n3", &[]).await;
            clients::remove(&world, "n1", "n3").await.unwrap();
            clients::join(&world, "n1", "n3").await.unwrap_err();
            assert!(world.state("n3").unwrap().get(&key_of("newer")).unwrap().is_some());
        });
    }
}

#[test]
fn reverted_majority_elects_the_running_member_that_is_ahead() {
    for seed in 0..conure_harness::test_size(3, 20) {
        World::run(seed, |world| async move {
            let snapshots = snapshot_and_write(&world).await;
            assert!(!world.is_leader("n3"));
            revert(&world, snapshots).await;
            for name in NAMES {
                let read = async |world: &World| clients::get(world, name, "newer").await.ok();
                assert!(wait_for(&world, "a read", read).await.is_some(), "seed {seed}, {name}");
            }
        });
    }
}

#[test]
fn refused_clone_stays_out_while_its_original_restarts() {
    World::run(1, |world| async move {
        start_three_nodes(&world).await;
        world.set_up("copy", MemDisk::new());
        world.revert_disks("copy", world.snapshot_disks("n3"));
        world.start_as("copy", "n3", &["n1"]).await;
        sleep(Duration::from_secs(3)).await;
        world.kill("n3");
        sleep(Duration::from_secs(20)).await;
        let members = clients::members(&world, "n1").await.unwrap();
        assert!(members.iter().any(|it| it.raft_addr == raft_addr("n3")), "{members:?}");
        world.start("n3", &["n1"]).await;
        clients::wait_for_voters(&world, &NAMES, 3).await;
    });
}

#[test]
fn founder_that_goes_back_to_its_time_alone_stops() {
    for seed in 0..conure_harness::test_size(8, 60) {
        World::run(seed, |world| async move {
            world.start("n1", &[]).await;
            put_eventually(&world, "n1", "older", b"v").await;
            let snapshot = world.snapshot_disks("n1");
            world.start("n2", &["n1"]).await;
            world.start("n3", &["n1"]).await;
            clients::wait_for_voters(&world, &NAMES, 3).await;
            put_eventually(&world, "n1", "newer", b"v").await;
            world.kill("n1");
            sleep(Duration::from_millis(seed % 4 * 300)).await;
            world.revert_disks("n1", snapshot);
            world.start("n1", &[]).await;
            sleep(Duration::from_secs(15)).await;
            for name in NAMES {
                let read = clients::get(&world, name, "newer").await;
                let has_stopped = name == "n1" && read.is_err();
                assert!(
                    has_stopped || matches!(read, Ok(Some(_))),
                    "seed {seed}, {name}: {read:?}"
                );
            }
        });
    }
}

#[test]
fn member_that_was_replaced_after_the_snapshots_prevents_the_fork() {
    World::run(1, |world| async move {
        let snapshots = snapshot_and_write(&world).await;
        world.kill("n3");
        world.lose_disk("n3");
        world.start("n3", &["n1"]).await;
        let read = async |world: &World| clients::get(world, "n3", "newer").await.ok()?;
        wait_for(&world, "the write at n3", read).await;
        clients::wait_for_voters(&world, &NAMES, 3).await;
        revert(&world, snapshots).await;
        let read = async |world: &World| clients::get(world, "n1", "newer").await.ok();
        assert!(wait_for(&world, "a read", read).await.is_some());
    });
}

/// The new leader's first entry has the index of the last entry that the third member has applied.
#[test]
fn member_with_another_history_gets_no_read_index() {
    for seed in 0..conure_harness::test_size(6, 30) {
        World::run(seed, |world| async move {
            let snapshots = snapshot_beside_patient_member(&world).await;
            isolate(&world, "n3", &NAMES);
            revert(&world, snapshots).await;
            clients::leader(&world, &REVERTED).await;
            world.network.heal();
            let read = async |delay_ms| {
                sleep(Duration::from_millis(delay_ms)).await;
                clients::get(&world, "n3", "newer").await
            };
            assert!(join_all((0..500).map(read)).await.iter().all(Result::is_err), "seed {seed}");
        });
    }
}

/// Without its vote, it seems to know of commits that a member with an older term must have.
#[test]
fn member_that_has_lost_its_log_is_not_taken_for_diverged() {
    World::run(1, |world| async move {
        start_three_nodes(&world).await;
        world.kill("n1");
        for _ in 0..100 {
            put_eventually(&world, "n2", "newer", b"v").await;
        }
        sleep(Duration::from_secs(1)).await;
        NAMES[1..].iter().for_each(|name| world.kill(name));
        let disk = world.disk("n3").unwrap();
        for segment in disk.list().unwrap().iter().filter(|name| name.ends_with(".seg")) {
            disk.remove(segment).unwrap();
        }
        world.start("n3", &["n2"]).await;
        world.start("n1", &[]).await;
        sleep(Duration::from_secs(5)).await;
        let problems = world.gateway("n1").unwrap().health().await.problems;
        assert!(problems.iter().all(|it| it.code != "history_diverged"), "{problems:?}");
        world.start("n2", &[]).await;
        let read = async |world: &World| clients::get(world, "n3", "newer").await.ok()?;
        wait_for(&world, "the write at n3", read).await;
    });
}

/// The terms that the leader sends with each request do not reach back far enough, so the member asks for all of them.
#[test]
fn member_that_has_missed_several_terms_catches_up_under_load() {
    for seed in 0..conure_harness::test_size(6, 30) {
        World::run(seed, |world| async move {
            set_round_trip(&world, &NAMES, Duration::from_millis(4));
            start_three_nodes(&world).await;
            set_hung(&world, "n3", true);
            for leader in ["n2", "n1", "n2"] {
                clients::transfer(&world, "n1", leader).await.unwrap();
                put_eventually(&world, leader, "key", b"v").await;
            }
            let write = async |client| {
                sleep(Duration::from_millis(client)).await;
                for number in 0..50 {
                    put_eventually(&world, "n2", "key", b"v").await;
                    if (client, number) == (0, seed) {
                        set_hung(&world, "n3", false);
                    }
                }
            };
            join_all((0..8).map(write)).await;
            put_eventually(&world, "n2", "last", b"v").await;
            let read = async |world: &World| clients::get(world, "n3", "last").await.ok()?;
            wait_for(&world, "the write at n3", read).await;
            assert_eq!(world.all_fatal_errors(), [""; 0]);
        });
    }
}

#[test]
fn watch_on_a_member_with_another_history_is_told_when_it_resumes() {
    World::run(1, |world| async move {
        let snapshots = snapshot_beside_patient_member(&world).await;
        let caller = Caller { authorization: String::new(), host: 0 };
        let watch = || Request::get("/watch?prefix=&initial=true");
        let mut events = watch().open(&world, "n3", &caller).await.unwrap();
        while events.next_event().await.unwrap().name != "synced" {}
        isolate(&world, "n3", &NAMES);
        revert(&world, snapshots).await;
        for _ in 0..3 {
            put_eventually(&world, "n1", "other", b"v").await;
        }
        world.network.heal();
        let mut last = None;
        while let Some(event) = events.next_event().await {
            last = event.id.or(last);
        }
        let resumed = watch().header("last-event-id", last.unwrap().text);
        let mut events = resumed.open(&world, "n1", &caller).await.unwrap();
        events.next_event().await.unwrap();
        assert_eq!(events.next_event().await.unwrap().name, "reset");
    });
}
