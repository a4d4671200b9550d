//! Cluster bootstrap, which must never create a second cluster.

use std::time::Duration;

use conure_node::actors::messages::{Consistency, RequestError};
use conure_node::actors::node::NodeOptions;
use conure_simulation::client::{self as clients, wait_for};
use conure_simulation::environment::{options, raft_addr};
use conure_simulation::world::World;
use conure_storage::storage::disk::MemDisk;
use conuredb::types::{NEWEST_LEVEL, Outcome};
use futures_util::future::join_all;
use tokio::time::sleep;

use super::{FIVE_NAMES, NAMES, isolate, start_customized, start_three_nodes};

/// Starts a node with the initial member list that all nodes share.
async fn start_with_member_list(world: &World, name: &str) {
    let cluster = NAMES.map(raft_addr).to_vec();
    let options = NodeOptions { cluster, ..options(name, &[]) };
    world.try_start(name, options).await.expect("node failed to start");
}

async fn wait_until_not_ready(world: &World, name: &str, reason: &str) {
    wait_for(world, reason, async |world| {
        let reasons = clients::status(world, name).await?.not_ready;
        reasons.iter().any(|text| text.contains(reason)).then_some(())
    })
    .await;
}

#[test]
fn shared_member_list_forms_one_cluster_in_any_start_order() {
    for (seed, order) in [[0, 1, 2], [2, 1, 0], [1, 2, 0], [2, 0, 1]].into_iter().enumerate() {
        World::run(seed as u64, |world| async move {
            for number in order {
                start_with_member_list(&world, NAMES[number]).await;
                sleep(Duration::from_secs(2)).await;
            }
            clients::wait_for_voters(&world, &NAMES, 3).await;
        });
    }
}

/// Retries a write until the node accepts it, and returns its revision.
async fn put_first(world: &World, name: &str) -> u64 {
    wait_for(world, "the first write", async |world| {
        match clients::put(world, name, name, b"early", None).await.ok()? {
            Outcome::Put { create_revision, .. } => Some(create_revision),
            other => panic!("{other:?}"),
        }
    })
    .await
}

#[test]
fn write_sent_during_bootstrap_gets_revision_2() {
    for seed in 0..conure_harness::test_size(4, 16) {
        World::run(seed, |world| async move {
            for name in NAMES {
                start_with_member_list(&world, name).await;
            }
            let mut revisions = join_all(NAMES.map(|name| put_first(&world, name))).await;
            revisions.sort();
            assert_eq!(revisions[0], 2, "seed {seed}: {revisions:?}");
            let status = clients::status(&world, "n1").await.expect("status request failed");
            assert_eq!(status.level, NEWEST_LEVEL, "seed {seed}");
        });
    }
}

#[test]
fn first_write_gets_revision_2_after_power_cut_during_bootstrap() {
    let (calls, _) = World::run(0, |world| async move {
        world.start("n1", &[]).await;
        wait_for(&world, "a leader", async |world| clients::status(world, "n1").await?.leader)
            .await;
        world.disk("n1").expect("unknown machine").calls()
    });
    for cut in 0..calls {
        World::run(cut, |world| async move {
            let disk = MemDisk::new();
            disk.cut_power_after(cut);
            world.set_up("n1", disk);
            // The start may fail if the power is already cut.
            let _ = world.try_start("n1", options("n1", &[])).await;
            sleep(Duration::from_secs(1)).await;
            world.crash("n1");
            world.start("n1", &[]).await;
            assert_eq!(put_first(&world, "n1").await, 2, "after {cut} calls");
        });
    }
}

#[test]
fn bootstrap_waits_for_all_listed_nodes() {
    World::run(1, |world| async move {
        isolate(&world, "n3", &NAMES);
        for name in NAMES {
            start_with_member_list(&world, name).await;
        }
        wait_until_not_ready(&world, "n1", "n3:7001").await;
        sleep(Duration::from_secs(20)).await;
        for name in NAMES {
            let status = clients::status(&world, name).await.expect("status request failed");
            assert!(!status.cluster_id.is_some(), "{name} belongs to a cluster");
        }
        world.network.heal();
        clients::wait_for_voters(&world, &NAMES, 3).await;
    });
}

#[test]
fn first_listed_node_rejoins_after_losing_its_disk() {
    World::run(1, |world| async move {
        for name in NAMES {
            start_with_member_list(&world, name).await;
        }
        clients::wait_for_voters(&world, &NAMES, 3).await;
        clients::put(&world, "n2", "key", b"kept", None).await.expect("write failed");
        world.crash("n1");
        world.lose_disk("n1");
        isolate(&world, "n1", &NAMES);
        start_with_member_list(&world, "n1").await;
        wait_until_not_ready(&world, "n1", "n2:7001").await;
        world.network.heal();
        clients::wait_for_voters(&world, &NAMES, 3).await;
        let read = clients::get(&world, "n1", "key").await.expect("read failed");
        assert_eq!(read.as_deref(), Some(&b"kept"[..]));
    });
}

#[test]
fn bootstrap_node_joins_the_existing_cluster_of_its_seeds() {
    World::run(1, |world| async move {
        let bootstrap_options =
            |name: &str, seeds: &[&str]| NodeOptions { founds: true, ..options(name, seeds) };
        world.start("n2", &["n1"]).await;
        world
            .try_start("n1", bootstrap_options("n1", &["n2", "n3"]))
            .await
            .expect("node failed to start");
        wait_until_not_ready(&world, "n1", "n3").await;
        world.start("n3", &["n1"]).await;
        clients::wait_for_voters(&world, &NAMES, 3).await;
        clients::put(&world, "n2", "key", b"kept", None).await.expect("write failed");

        world.crash("n1");
        world.lose_disk("n1");
        world
            .try_start("n1", bootstrap_options("n1", &["n2", "n3"]))
            .await
            .expect("node failed to start");
        clients::wait_for_voters(&world, &NAMES, 3).await;
        let read = clients::get(&world, "n1", "key").await.expect("read failed");
        assert_eq!(read.as_deref(), Some(&b"kept"[..]));
    });
}

#[test]
fn new_nodes_report_that_no_node_bootstraps() {
    World::run(1, |world| async move {
        for name in NAMES {
            world.start(name, &NAMES).await;
        }
        for name in NAMES {
            wait_until_not_ready(&world, name, "no node is bootstrapping one").await;
        }
        let refused = clients::put(&world, "n1", "key", b"value", None).await.unwrap_err();
        assert!(refused.to_string().contains("--cluster"), "{refused}");
    });
}

#[test]
fn bootstrap_node_rejoins_its_cluster_after_losing_its_disk() {
    World::run(1, |world| async move {
        start_three_nodes(&world).await;
        clients::put(&world, "n2", "key", b"kept", None).await.expect("write failed");
        world.crash("n1");
        world.lose_disk("n1");
        world.start("n1", &[]).await;
        clients::wait_for_voters(&world, &NAMES, 3).await;
        let read = clients::get(&world, "n1", "key").await.expect("read failed");
        assert_eq!(read.as_deref(), Some(&b"kept"[..]));
    });
}

#[test]
fn bootstrap_node_with_new_data_stops_serving_until_old_cluster_removes_it() {
    World::run(1, |world| async move {
        start_three_nodes(&world).await;
        world.crash("n1");
        world.lose_disk("n1");
        isolate(&world, "n1", &NAMES);
        world.start("n1", &[]).await;
        wait_for(&world, "n1 to bootstrap its own cluster", async |world| {
            clients::put(world, "n1", "key", b"own", None).await.ok()
        })
        .await;

        world.network.heal();
        wait_until_not_ready(&world, "n1", "has data of its own").await;
        let refused = clients::put(&world, "n1", "key", b"more", None).await.unwrap_err();
        std::assert_matches!(refused, RequestError::NotReady { .. });
        clients::get(&world, "n1", "key").await.expect_err("reads must be refused too");

        wait_for(&world, "n1 to be removed from the other cluster", async |world| {
            clients::remove(world, "n2", "n1").await.ok()
        })
        .await;
        let read = wait_for(&world, "n1 to serve again", async |world| {
            clients::get(world, "n1", "key").await.ok()
        })
        .await;
        assert_eq!(read.as_deref(), Some(&b"own"[..]));
    });
}

#[test]
fn minority_of_previous_cluster_does_not_block_a_new_one() {
    World::run(1, |world| async move {
        start_three_nodes(&world).await;
        for name in ["n1", "n2"] {
            world.crash(name);
            world.lose_disk(name);
        }
        isolate(&world, "n3", &NAMES);
        world.start("n1", &[]).await;
        wait_for(&world, "a new cluster", async |world| {
            clients::put(world, "n1", "key", b"new", None).await.ok()
        })
        .await;
        world.network.heal();
        sleep(Duration::from_secs(20)).await;
        clients::put(&world, "n1", "key", b"newer", None).await.expect("write failed");
        let problems = world.gateway("n1").unwrap().health().await.problems;
        assert!(problems.iter().any(|it| it.code == "old_cluster_running"), "{problems:?}");
    });
}

#[test]
fn lists_in_different_orders_form_one_cluster() {
    for seed in 0..conure_harness::test_size(3, 16) {
        World::run(seed, |world| async move {
            for (number, name) in NAMES.into_iter().enumerate() {
                let mut cluster = NAMES.map(raft_addr).to_vec();
                cluster.rotate_left(number);
                world.try_start(name, NodeOptions { cluster, ..options(name, &[]) }).await.unwrap();
            }
            let mut revisions = join_all(NAMES.map(|name| put_first(&world, name))).await;
            revisions.sort();
            assert!(revisions.is_sorted_by(|one, other| one < other), "{revisions:?}");
            clients::wait_for_voters(&world, &NAMES, 3).await;
        });
    }
}

#[test]
fn seeds_that_all_may_bootstrap_form_one_cluster() {
    for seed in 0..conure_harness::test_size(6, 30) {
        World::run(seed, |world| async move {
            for name in NAMES {
                // With odd seeds, nobody but the last node knows of it.
                let seeds = if seed % 2 == 0 || name == "n3" { &NAMES[..] } else { &NAMES[..2] };
                let options = NodeOptions { founds: true, ..options(name, seeds) };
                world.try_start(name, options).await.unwrap();
            }
            let mut revisions = join_all(NAMES.map(|name| put_first(&world, name))).await;
            revisions.sort();
            assert!(revisions.is_sorted_by(|one, other| one < other), "{seed}: {revisions:?}");
            clients::wait_for_voters(&world, &NAMES, 3).await;
        });
    }
}

#[test]
fn wiped_founders_serve_nothing_while_another_member_runs() {
    World::run(1, |world| async move {
        start_three_nodes(&world).await;
        for name in ["n1", "n2"] {
            world.crash(name);
            world.lose_disk(name);
        }
        world.start("n2", &["n1"]).await;
        world.start("n1", &[]).await;
        for _ in 0..20 {
            for name in ["n1", "n2"] {
                clients::put(&world, name, "key", b"new", None).await.unwrap_err();
                let stale = Consistency::Stale { max_stale: None };
                assert!(clients::view(&world, name, stale).await.is_err(), "{name}");
            }
            sleep(Duration::from_millis(500)).await;
        }
    });
}

#[test]
fn cluster_of_wiped_members_stops_when_their_old_cluster_calls() {
    World::run(1, |world| async move {
        start_customized(&world, &FIVE_NAMES, options).await;
        for name in ["n1", "n2"] {
            world.crash(name);
            world.lose_disk(name);
            isolate(&world, name, &FIVE_NAMES[2..]);
        }
        world.start("n1", &[]).await;
        world.start("n2", &["n1"]).await;
        clients::wait_for_voters(&world, &["n1", "n2"], 2).await;
        put_first(&world, "n1").await;
        put_first(&world, "n3").await;
        world.network.heal();
        for name in ["n1", "n2"] {
            wait_until_not_ready(&world, name, "an operator must choose").await;
        }
    });
}

#[test]
fn members_that_are_wiped_in_turn_bootstrap_after_the_last() {
    World::run(1, |world| async move {
        for name in NAMES {
            start_with_member_list(&world, name).await;
        }
        clients::wait_for_voters(&world, &NAMES, 3).await;
        for names in [&NAMES[..2], &NAMES[2..]] {
            names.iter().for_each(|name| world.kill(name));
            for name in names {
                world.lose_disk(name);
                start_with_member_list(&world, name).await;
            }
            sleep(Duration::from_secs(5)).await;
        }
        assert_eq!(put_first(&world, "n1").await, 2);
    });
}
