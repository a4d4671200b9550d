//! Nodes that join, return with an empty disk, or belong to another cluster. Removals are tested in `super::removal`.

use std::time::Duration;

use conure_harness::incompressible;
use conure_node::actors::messages::{Join, Member, RequestError};
use conure_node::actors::node::NodeOptions;
use conure_node::actors::raft::context::RaftTiming;
use conure_simulation::client::{
    self as clients, are_healthy, get, join, join_request, leader, put, remove, send_join, status,
    wait_for, wait_for_voters,
};
use conure_simulation::environment::options;
use conure_simulation::world::World;
use conure_storage::storage::disk::Disk;
use conuredb::types::AskedBy;
use tokio::time::sleep;

pub(super) async fn members(world: &World, at: &str) -> Vec<Member> {
    clients::members(world, at).await.expect("member list request failed")
}

pub(super) async fn names(world: &World, at: &str) -> Vec<String> {
    members(world, at).await.into_iter().map(|member| member.name).collect()
}

pub(super) async fn id_of(world: &World, at: &str, name: &str) -> u64 {
    let members = members(world, at).await;
    members.into_iter().find(|member| member.name == name).expect("member not found").node_id
}

/// The setup sequence of the original ConureDB: three nodes each bootstrap a cluster, then two are joined to the first.
#[test]
fn default_nodes_discard_their_empty_clusters_when_joined() {
    World::run(1, |world| async move {
        for name in ["n1", "n2", "n3"] {
            world.start(name, &[]).await;
        }
        for name in ["n1", "n2", "n3"] {
            wait_for_voters(&world, &[name], 1).await;
        }
        join(&world, "n1", "n2").await.expect("n2 failed to join");
        join(&world, "n1", "n3").await.expect("n3 failed to join");
        join(&world, "n1", "n3").await.expect("a repeated join must succeed");
        wait_for_voters(&world, &["n1", "n2", "n3"], 3).await;
        put(&world, "n3", "k", b"v", None).await.expect("write failed");
        assert_eq!(get(&world, "n2", "k").await.expect("read failed").as_deref(), Some(&b"v"[..]));
    });
}

#[test]
fn a_node_that_holds_data_of_another_cluster_refuses_to_join() {
    World::run(2, |world| async move {
        world.start("n1", &[]).await;
        world.start("n2", &[]).await;
        wait_for_voters(&world, &["n1"], 1).await;
        wait_for_voters(&world, &["n2"], 1).await;
        put(&world, "n2", "precious", b"data", None).await.expect("write failed");
        let refused =
            join(&world, "n1", "n2").await.expect_err("a node with data must refuse to join");
        std::assert_matches!(refused, RequestError::NodeConflict { .. });
        assert!(refused.to_string().contains("data up to revision 2"), "{refused}");
        let value = get(&world, "n2", "precious").await.expect("read failed");
        assert_eq!(value.as_deref(), Some(&b"data"[..]));
        assert_eq!(members(&world, "n1").await.len(), 1);
    });
}

#[test]
fn requests_for_misnamed_unknown_or_unreachable_nodes_fail() {
    World::run(3, |world| async move {
        super::start_three_nodes(&world).await;
        let wrong = Join { name: "n9".into(), ..join_request("n2", AskedBy::Operator) };
        let refused = send_join(&world, "n1", wrong).await;
        std::assert_matches!(refused, Err(RequestError::NodeConflict { .. }));
        let unknown = remove(&world, "n1", "n9").await;
        std::assert_matches!(unknown, Err(RequestError::UnknownNode { .. }));
        let unreachable = join(&world, "n1", "n8").await;
        std::assert_matches!(unreachable, Err(RequestError::NotReady { .. }));
    });
}

#[test]
fn node_that_lost_its_disk_rejoins_as_new_incarnation_from_snapshot() {
    World::run(7, |world| async move {
        super::start_three_nodes(&world).await;
        let leader_name = leader(&world, &["n1", "n2", "n3"]).await;
        let lost = ["n1", "n2", "n3"].into_iter().find(|name| *name != leader_name).unwrap();
        let previous_id = id_of(&world, &leader_name, lost).await;
        world.crash(lost);
        // Enough writes to purge the log, so that the new node needs a snapshot.
        for number in 0..200u32 {
            put(&world, &leader_name, &format!("k{number}"), &incompressible(7, 1_000), None)
                .await
                .expect("write failed");
        }
        let snapshot_index = status(&world, &leader_name).await.unwrap().snapshot_index;
        assert!(snapshot_index > 50, "no checkpoint was taken: {snapshot_index}");
        world.lose_disk(lost);
        world.start(lost, &[&leader_name]).await;
        wait_for_voters(&world, &["n1", "n2", "n3"], 3).await;
        assert_ne!(id_of(&world, &leader_name, lost).await, previous_id, "an id was used twice");
        for number in [0, 57, 199] {
            let read = get(&world, lost, &format!("k{number}")).await.expect("read failed");
            assert_eq!(read.as_deref(), Some(&incompressible(7, 1_000)[..]), "k{number}");
        }
        // The installed snapshot survives a crash of the new node.
        world.crash(lost);
        world.start(lost, &[&leader_name]).await;
        wait_for_voters(&world, &["n1", "n2", "n3"], 3).await;
        assert!(clients::get(&world, lost, "k0").await.expect("read failed").is_some());
    });
}

/// Returns the files of incoming snapshot transfers on a machine's disk.
fn incoming_snapshot_files(world: &World, name: &str) -> Vec<String> {
    let names =
        world.disk(name).expect("unknown machine").list().expect("failed to list the files");
    names.into_iter().filter(|name| name.starts_with("incoming-")).collect()
}

#[test]
fn snapshot_transfer_resumes_after_disconnect() {
    World::run(10, |world| async move {
        let throttled = |name: &str, seeds: &[&str]| {
            let options = options(name, seeds);
            let timing = RaftTiming { snapshot_bytes_per_second: 256 << 10, ..options.timing };
            NodeOptions { timing, ..options }
        };
        for (name, seeds) in [("n1", &[][..]), ("n2", &["n1"]), ("n3", &["n1"])] {
            world.try_start(name, throttled(name, seeds)).await.expect("node failed to start");
        }
        wait_for_voters(&world, &["n1", "n2", "n3"], 3).await;
        let leader_name = leader(&world, &["n1", "n2", "n3"]).await;
        let lost = ["n1", "n2", "n3"].into_iter().find(|name| *name != leader_name).unwrap();
        world.crash(lost);
        world.lose_disk(lost);
        // The snapshot has several chunks that take one second each to send, so the transfer outlasts the link cuts
        // below.
        for number in 0..200u32 {
            put(&world, &leader_name, &format!("k{number}"), &incompressible(7, 16_000), None)
                .await
                .expect("write failed");
        }
        world
            .try_start(lost, throttled(lost, &[&leader_name]))
            .await
            .expect("node failed to start");
        let first = wait_for(&world, "a snapshot transfer to start", async |world| {
            Some(incoming_snapshot_files(world, lost)).filter(|files| !files.is_empty())
        })
        .await;
        // The leader keeps its quorum through the third node.
        for _ in 0..3 {
            sleep(Duration::from_secs(1)).await;
            world.network.cut(&leader_name, lost);
            world.network.cut(lost, &leader_name);
            world.network.reset(&leader_name, lost);
            // Longer than it takes to detect that the peer is unreachable.
            sleep(Duration::from_secs(4)).await;
            assert_eq!(
                incoming_snapshot_files(&world, lost),
                first,
                "the transfer finished too early"
            );
            world.network.heal();
        }
        wait_for(&world, "the snapshot to be installed", async |world| {
            let current = incoming_snapshot_files(world, lost);
            assert!(current.is_empty() || current == first, "the transfer restarted: {current:?}");
            are_healthy(world, &["n1", "n2", "n3"], 3).await.then_some(())
        })
        .await;
        for number in [0, 57, 99] {
            let read = get(&world, lost, &format!("k{number}")).await.expect("read failed");
            assert_eq!(read.as_deref(), Some(&incompressible(7, 16_000)[..]), "k{number}");
        }
    });
}

#[test]
fn duplicate_name_is_refused_and_replaces_no_member() {
    World::run(9, |world| async move {
        super::start_three_nodes(&world).await;
        let ids = [id_of(&world, "n1", "n1").await, id_of(&world, "n1", "n2").await];
        for (machine, name) in [("x1", "n1"), ("x2", "n2")] {
            world.start_as(machine, name, &["n1"]).await;
            let second = Join { name: name.into(), ..join_request(machine, AskedBy::Operator) };
            let refused = send_join(&world, "n1", second).await;
            std::assert_matches!(refused, Err(RequestError::NodeConflict { .. }));
        }
        sleep(Duration::from_secs(20)).await;
        assert_eq!(ids, [id_of(&world, "n1", "n1").await, id_of(&world, "n1", "n2").await]);
        assert_eq!(members(&world, "n3").await.len(), 3);
    });
}

/// A request to join a cluster that arrives during startup must wait until startup is complete: two Raft instances on
/// one store would acknowledge writes that are on no disk.
#[test]
fn node_joined_during_startup_keeps_acknowledged_writes() {
    for seed in 0..5 {
        World::run(100 + seed, |world| async move {
            world.start("n1", &[]).await;
            wait_for_voters(&world, &["n1"], 1).await;
            for name in ["n2", "n3"] {
                world.start(name, &[]).await;
                wait_for(&world, "the join of a node that just started", async |world| {
                    join(world, "n1", name).await.ok()
                })
                .await;
            }
            wait_for_voters(&world, &["n1", "n2", "n3"], 3).await;
            for number in 0..20 {
                put(&world, "n2", &format!("k{number}"), b"v", None).await.expect("write failed");
            }
            for name in ["n1", "n2", "n3"] {
                world.crash(name);
            }
            for name in ["n1", "n2", "n3"] {
                world.start(name, &[]).await;
            }
            wait_for_voters(&world, &["n1", "n2", "n3"], 3).await;
            for number in 0..20 {
                let read = get(&world, "n3", &format!("k{number}")).await.expect("read failed");
                assert_eq!(read.as_deref(), Some(&b"v"[..]), "k{number}");
            }
        });
    }
}

/// A restarted node whose data is only in its log, not yet applied, must not count as empty.
#[test]
fn node_with_data_refuses_to_join_even_during_log_replay() {
    World::run(10, |world| async move {
        world.start("n1", &[]).await;
        world.start("n2", &[]).await;
        wait_for_voters(&world, &["n1"], 1).await;
        wait_for_voters(&world, &["n2"], 1).await;
        put(&world, "n2", "precious", b"data", None).await.expect("write failed");
        world.crash("n2");
        world.start("n2", &[]).await;
        for _ in 0..50 {
            join(&world, "n1", "n2").await.expect_err("a node with data must refuse to join");
        }
        wait_for_voters(&world, &["n2"], 1).await;
        let value = get(&world, "n2", "precious").await.expect("read failed");
        assert_eq!(value.as_deref(), Some(&b"data"[..]));
    });
}

/// A new node with a snapshot from before its join must not mistake its previous incarnation for itself and report
/// ready. An operator who then stopped another node would lose the quorum.
#[test]
fn new_node_is_not_ready_until_it_is_in_its_own_membership() {
    let run = |seed| {
        World::run(seed, |world| async move {
            super::start_three_nodes(&world).await;
            let leader_name = leader(&world, &["n1", "n2", "n3"]).await;
            let lost = ["n1", "n2", "n3"].into_iter().find(|name| *name != leader_name).unwrap();
            world.crash(lost);
            // Cause a checkpoint, and thus a snapshot, that lists the previous incarnation as a voter.
            for number in 0..60u32 {
                put(&world, &leader_name, &format!("k{number}"), b"v", None)
                    .await
                    .expect("write failed");
            }
            world.lose_disk(lost);
            world.start(lost, &[&leader_name]).await;
            let mut has_seen_old_membership = false;
            loop {
                let status = status(&world, lost).await.expect("status request failed");
                let members = members(&world, lost).await;
                let is_member = members.iter().any(|member| member.node_id == status.node_id);
                has_seen_old_membership |= !is_member && !members.is_empty();
                let is_ready = status.not_ready.is_empty();
                assert!(
                    is_member || !is_ready,
                    "the node is ready but not among its members {members:?}"
                );
                if is_ready && are_healthy(&world, &["n1", "n2", "n3"], 3).await {
                    break;
                }
                sleep(Duration::from_micros(100)).await;
                assert!(world.elapsed() < Duration::from_mins(1), "{:?}", status.not_ready);
            }
            has_seen_old_membership
        })
    };
    assert!((11..31).any(|seed| run(seed).0), "the node never had a state from before its join");
}
