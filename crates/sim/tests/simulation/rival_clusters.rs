//! Nodes of one `cluster` list whose data directories belong to different clusters, as after a restore on each of them.

use std::time::Duration;

use conure_node::actors::messages::RequestError;
use conure_node::actors::node::NodeOptions;
use conure_simulation::client::{self as clients, wait_for};
use conure_simulation::environment::{options, raft_addr};
use conure_simulation::world::World;
use tokio::time::sleep;

use super::{NAMES, put_eventually, start_three_nodes};

/// Gives a stopped machine a cluster of its own, with data.
async fn create_own_cluster(world: &World, name: &str) {
    world.lose_disk(name);
    world.start(name, &[]).await;
    put_eventually(world, name, "k", name.as_bytes()).await;
    // Write enough for a checkpoint, since a restored store has one.
    for _ in 0..50 {
        put_eventually(world, name, "other", b"").await;
    }
    sleep(Duration::from_secs(1)).await;
    world.kill(name);
}

async fn start_with_list(world: &World, name: &str) {
    let options = NodeOptions { cluster: NAMES.map(raft_addr).to_vec(), ..options(name, &[]) };
    world.try_start(name, options).await.expect("node failed to start");
}

/// Asserts that `name` accepts no write from now on, and soon names the remedy.
async fn assert_refuses(world: &World, name: &str) {
    wait_for(world, "the remedy", async |world| {
        match clients::put(world, name, "k", b"split", None).await {
            Err(RequestError::NotReady { reason }) => {
                reason.contains("one node only").then_some(())
            }
            other => panic!("{name}: {other:?}"),
        }
    })
    .await;
}

#[test]
fn separately_restored_nodes_refuse_until_one_is_left_with_data() {
    World::run(1, |world| async move {
        for name in NAMES {
            create_own_cluster(&world, name).await;
        }
        for name in NAMES {
            start_with_list(&world, name).await;
        }
        for name in NAMES {
            assert_refuses(&world, name).await;
        }
        for name in ["n1", "n3"] {
            world.kill(name);
            world.lose_disk(name);
            start_with_list(&world, name).await;
        }
        clients::wait_for_voters(&world, &NAMES, 3).await;
        let read = clients::get(&world, "n1", "k").await.expect("read failed");
        assert_eq!(read.as_deref(), Some(&b"n2"[..]));
    });
}

#[test]
fn restored_node_serves_only_while_its_old_cluster_has_no_quorum() {
    World::run(2, |world| async move {
        start_three_nodes(&world).await;
        NAMES.iter().for_each(|name| world.kill(name));
        create_own_cluster(&world, "n3").await;
        for name in ["n1", "n3"] {
            start_with_list(&world, name).await;
        }
        sleep(Duration::from_secs(3)).await;
        clients::put(&world, "n3", "k", b"v", None).await.expect("write failed");
        start_with_list(&world, "n2").await;
        sleep(Duration::from_secs(2)).await;
        let refused = clients::put(&world, "n3", "k", b"split", None).await;
        std::assert_matches!(refused, Err(RequestError::NotReady { .. }));
        put_eventually(&world, "n1", "k", b"v").await;
    });
}

/// kubeadm gives each member only the earlier ones.
#[test]
fn separately_restored_nodes_yield_to_their_seeds() {
    for is_etcd_mode in [false, true] {
        World::run(3, |world| async move {
            for (number, name) in NAMES.into_iter().enumerate() {
                create_own_cluster(&world, name).await;
                let mut options = options(name, &NAMES[..number]);
                if is_etcd_mode {
                    options.http_advertise_addr.clear();
                    options.seeds.iter_mut().for_each(|seed| *seed = raft_addr(seed));
                }
                world.try_start(name, options).await.unwrap();
                if number > 0 {
                    assert_refuses(&world, name).await;
                    let problems = world.gateway(name).unwrap().health().await.problems;
                    assert_eq!(problems[0].code, "split_cluster");
                }
            }
            put_eventually(&world, "n1", "k", b"v").await;
        });
    }
}

#[test]
fn unrelated_cluster_at_the_address_of_a_removed_member_is_ignored() {
    World::run(4, |world| async move {
        for name in NAMES {
            start_with_list(&world, name).await;
        }
        clients::wait_for_voters(&world, &NAMES, 3).await;
        for name in ["n3", "n2"] {
            clients::remove(&world, "n1", name).await.unwrap();
            world.kill(name);
        }
        create_own_cluster(&world, "n3").await;
        world.start("n3", &[]).await;
        for _ in 0..2 {
            sleep(Duration::from_secs(5)).await;
            for name in ["n1", "n3"] {
                clients::put(&world, name, "k", b"v", None).await.unwrap();
            }
            world.kill("n1");
            start_with_list(&world, "n1").await;
        }
    });
}
