//! Clusters whose nodes advertise no HTTP address, and so find each other over the peer port.

use std::time::Duration;

use conure_simulation::client::{
    get, join_request, members, remove, send_join, status, wait_for_voters,
};
use conure_simulation::environment::{options, raft_addr};
use conure_simulation::world::World;
use conuredb::actors::messages::Join;
use conuredb::actors::node::NodeOptions;
use conuredb::types::AskedBy;
use tokio::time::sleep;

use super::reservations::{add, member_at};
use super::{NAMES, put_eventually};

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
