//! Joins over the peer port, with and without an advertised HTTP address.

use std::time::Duration;

use conure_node::actors::messages::Join;
use conure_node::actors::node::NodeOptions;
use conure_simulation::client::{
    get, join_request, members, remove, send_join, status, wait_for_voters, write,
};
use conure_simulation::environment::{options, raft_addr};
use conure_simulation::world::World;
use conuredb::types::{AskedBy, MemberAttribute, Operation, UpdatedPeerUrl};
use tokio::time::sleep;

use super::reservations::{add, member_at};
use super::{NAMES, listed_options, put_eventually};

/// Starts a node as `--initial-cluster-state=new` or `existing` does.
async fn start(world: &World, name: &str, is_new: bool) {
    let list = NAMES.map(raft_addr).to_vec();
    let (cluster, seeds) = if is_new { (list, Vec::new()) } else { (Vec::new(), list) };
    let http_advertise_addr = String::new();
    let options =
        NodeOptions { http_advertise_addr, cluster, seeds, founds: is_new, ..options(name, &[]) };
    world.try_start(name, options).await.unwrap();
}

async fn start_cluster(world: &World) {
    for name in NAMES {
        start(world, name, true).await;
    }
    wait_for_voters(world, &NAMES, 3).await;
}

#[test]
fn cluster_forms_and_readmits_a_wiped_first_member() {
    World::run(1, |world| async move {
        start_cluster(&world).await;
        put_eventually(&world, "n2", "a", b"1").await;
        world.kill("n1");
        world.lose_disk("n1");
        start(&world, "n1", true).await;
        wait_for_voters(&world, &NAMES, 3).await;
        assert_eq!(get(&world, "n1", "a").await.unwrap().unwrap(), "1");
    });
}

#[test]
fn only_an_added_member_joins_an_existing_cluster_and_in_its_role() {
    World::run(2, |world| async move {
        start_cluster(&world).await;
        remove(&world, "n1", "n3").await.unwrap();
        world.kill("n3");
        world.lose_disk("n3");
        start(&world, "n3", false).await;
        start(&world, "n4", true).await;
        sleep(Duration::from_secs(10)).await;
        assert_eq!(members(&world, "n1").await.unwrap().len(), 2);
        let reasons = status(&world, "n3").await.unwrap().not_ready.concat();
        assert!(reasons.contains("etcdctl member add"), "{reasons}");

        world.kill("n3");
        add(&world, "n2", "n3", false).await.unwrap();
        let id = member_at(&world, "n1", "n3").await.node_id;
        start(&world, "n3", false).await;
        sleep(Duration::from_secs(5)).await;
        let late = Join { http_addr: String::new(), ..join_request("n3", AskedBy::Node) };
        send_join(&world, "n1", late).await.unwrap();
        let member = member_at(&world, "n1", "n3").await;
        assert_eq!((member.node_id, &*member.name, member.voter), (id, "n3", false));
    });
}

#[test]
fn removed_member_stays_out_although_it_is_wiped_and_listed() {
    for (is_etcd_mode, rejoins) in [(false, false), (false, true), (true, false), (true, true)] {
        World::run(3, |world| async move {
            let start = async |name| {
                let mut options = listed_options(name, is_etcd_mode);
                options.rules.rejoins = rejoins;
                world.try_start(name, options).await.unwrap();
            };
            for name in NAMES {
                start(name).await;
            }
            wait_for_voters(&world, &NAMES, 3).await;
            world.kill("n3");
            remove(&world, "n1", "n3").await.unwrap();
            world.lose_disk("n3");
            start("n3").await;
            if !rejoins {
                sleep(Duration::from_secs(10)).await;
                let reasons = status(&world, "n3").await.unwrap().not_ready.concat();
                assert!(reasons.contains("n3 was removed"), "{reasons}");
                add(&world, "n2", "n3", true).await.unwrap();
            }
            wait_for_voters(&world, &NAMES, 3).await;
            // Once it is added, it may lose its disk like any member.
            world.kill("n3");
            world.lose_disk("n3");
            start("n3").await;
            wait_for_voters(&world, &NAMES, 3).await;
        });
    }
}

#[test]
fn learner_that_lost_its_disk_returns_as_a_learner() {
    for options in [listed_options("n2", false), listed_options("n2", true), options("n2", &["n1"])]
    {
        World::run(4, |world| async move {
            let first = listed_options("n1", options.http_advertise_addr.is_empty());
            world.try_start("n1", NodeOptions { cluster: Vec::new(), ..first }).await.unwrap();
            put_eventually(&world, "n1", "a", b"1").await;
            add(&world, "n1", "n2", false).await.unwrap();
            for _ in 0..2 {
                world.try_start("n2", options.clone()).await.unwrap();
                sleep(Duration::from_secs(5)).await;
                assert_eq!(get(&world, "n2", "a").await.unwrap().unwrap(), "1");
                let roles =
                    Vec::from_iter(members(&world, "n1").await.unwrap().iter().map(|it| it.voter));
                assert_eq!(roles, [true, false]);
                world.kill("n2");
                world.lose_disk("n2");
            }
        });
    }
}

#[test]
fn member_that_the_autopilot_removed_stays_out_although_it_is_wiped() {
    World::run(5, |world| async move {
        let names = ["n1", "n2", "n3", "n4"];
        let start = async |name| {
            let mut options = listed_options(name, false);
            options.rules.remove_dead_after = Some(Duration::from_secs(10));
            world.try_start(name, options).await.unwrap();
        };
        for name in names {
            start(name).await;
        }
        wait_for_voters(&world, &names, 4).await;
        world.kill("n4");
        wait_for_voters(&world, &NAMES, 3).await;
        world.lose_disk("n4");
        start("n4").await;
        sleep(Duration::from_secs(10)).await;
        assert_eq!(members(&world, "n1").await.unwrap().len(), 3);
    });
}

#[test]
fn updated_urls_cost_no_quorum_and_are_dialed_after_the_move() {
    World::run(9, |world| async move {
        start_cluster(&world).await;
        for member in members(&world, "n1").await.unwrap() {
            let url = UpdatedPeerUrl {
                is_https: false,
                address: raft_addr(&format!("new-{}", member.name)),
                replaces: member.raft_addr,
            };
            let attribute = MemberAttribute::PeerUrl(Some(url)).into();
            write(
                &world,
                "n1",
                Operation::SetMemberAttribute { node_id: member.node_id, attribute },
                None,
            )
            .await
            .unwrap();
        }
        for name in NAMES {
            world.kill(name);
            let machine = format!("new-{name}");
            world.set_up(&machine, world.disk(name).unwrap());
            let options = NodeOptions {
                raft_addr: raft_addr(&machine),
                raft_advertise_addr: Some(raft_addr(name)),
                ..listed_options(name, true)
            };
            world.try_start(&machine, options).await.unwrap();
            put_eventually(&world, &machine, "k", name.as_bytes()).await;
            assert_eq!(get(&world, &machine, "k").await.unwrap().unwrap(), name);
        }
    });
}
