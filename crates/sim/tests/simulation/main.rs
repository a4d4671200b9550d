//! Scripted scenarios on simulated clusters. Randomized runs use `conure-sim`, and are tested in
//! `crates/sim/tests/conure_sim.rs`.

mod abandoned_snapshots;
mod addresses;
mod autopilot;
mod bad_links;
mod batches;
mod bootstrap;
mod bounded_replay;
mod busy_store;
mod catch_up;
mod clocks;
mod corruption;
mod etcd_calls;
mod fast_failover;
mod fence;
mod forks;
mod forwarding;
mod full_disk;
mod full_leader;
mod health;
mod hung_members;
mod invalid_messages;
mod lease_clock;
mod lease_reads;
mod lost_admission;
mod lost_files;
mod membership;
mod peer_seeds;
mod protections;
mod protocol_levels;
mod quorum_check;
mod read_rounds;
mod relay;
mod removal;
mod reservations;
mod restarts;
mod restored_members;
mod rival_clusters;
mod rollback;
mod skipped_snapshot;
mod slow_disk;
mod slow_follower;
mod slow_links;
mod snapshot_space;
mod snapshot_transfer;
mod stale_reads;
mod stall;
mod succession;

use conure_node::actors::messages::{RequestError, Role};
use conure_node::actors::node::NodeOptions;
use conure_simulation::client as clients;
use conure_simulation::environment::{options, raft_addr, with_default_timeouts};
use conure_simulation::world::World;
use conuredb::types::{ADMIN, AccessChange, Operation, Outcome};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const FIVE_NAMES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];

/// Starts a cluster of two nodes: one bootstraps it, and the other joins through its seed.
async fn start_two_nodes(world: &World) {
    world.start("n1", &[]).await;
    world.start("n2", &["n1"]).await;
    clients::wait_for_voters(world, &["n1", "n2"], 2).await;
}

/// Starts a cluster of three nodes: one bootstraps it, and the others join through their seeds.
async fn start_three_nodes(world: &World) {
    world.start("n1", &[]).await;
    world.start("n2", &["n1"]).await;
    world.start("n3", &["n1", "n2"]).await;
    clients::wait_for_voters(world, &NAMES, 3).await;
    world.trace("three voters");
}

/// Starts a cluster with the default timeouts of a real node. `n1` leads it.
async fn start_with_default_timeouts(world: &World, names: &[&str]) {
    start_customized(world, names, options).await;
}

/// Works like [`start_with_default_timeouts`]. `options` gets the name and the seeds of each node.
async fn start_customized(
    world: &World,
    names: &[&str],
    options: impl Fn(&str, &[&str]) -> NodeOptions,
) {
    for (number, name) in names.iter().enumerate() {
        let defaults = options(name, &names[..number.min(1)]);
        let options = NodeOptions { timing: with_default_timeouts(defaults.timing), ..defaults };
        world.try_start(name, options).await.expect("node failed to start");
    }
    clients::wait_for_voters(world, names, names.len()).await;
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    assert_eq!(clients::leader(world, names).await, "n1");
}

/// Returns the settings of a node that has all of [`NAMES`] as its `cluster` list.
fn listed_options(name: &str, is_etcd_mode: bool) -> NodeOptions {
    let mut options = NodeOptions { cluster: NAMES.map(raft_addr).to_vec(), ..options(name, &[]) };
    if is_etcd_mode {
        options.http_advertise_addr.clear();
    }
    options
}

/// Enables authentication.
async fn add_first_user(world: &World, node: &str) -> Result<Outcome, RequestError> {
    let (name, roles) = (clients::ADMIN_USER.to_owned(), Some(vec![ADMIN.to_owned()]));
    let change = AccessChange::SetUser { name, roles, password: None };
    clients::write(world, node, Operation::Access(Box::new(change)), None).await
}

/// Suspends or resumes a node's process. Its machine still accepts connections.
fn set_hung(world: &World, name: &str, is_hung: bool) {
    match is_hung {
        true => world.network.hang(name),
        false => world.network.set_paused(name, false),
    }
    world.set_paused(name, is_hung);
}

/// Retries a put through `node` until it succeeds.
async fn put_eventually(world: &World, node: &str, key: &str, value: &[u8]) {
    let put = async |world: &World| clients::put(world, node, key, value, None).await.ok();
    clients::wait_for(world, "a write to succeed", put).await;
}

/// Returns the names of the other nodes.
fn other_nodes(name: &str) -> Vec<&'static str> {
    NAMES.into_iter().filter(|other| *other != name).collect()
}

/// Gives the connections that `names` open to each other from now on exactly this round-trip time.
fn set_round_trip(world: &World, names: &[&str], round_trip: std::time::Duration) {
    world.network.remove_jitter();
    for (number, one) in names.iter().enumerate() {
        for other in &names[..number] {
            world.network.set_round_trip(one, other, round_trip);
        }
    }
}

/// Cuts the links between `name` and the other machines in `from`, in both directions.
fn isolate(world: &World, name: &str, from: &[&str]) {
    world.trace(format_args!("cut {name} off from {from:?}"));
    for peer in from.iter().filter(|peer| **peer != name) {
        world.network.cut(name, peer);
        world.network.cut(peer, name);
    }
}

#[test]
fn cluster_bootstraps_serves_and_transfers_leadership() {
    World::run(1, |world| async move {
        start_three_nodes(&world).await;
        for round in 0..3u64 {
            let leader = clients::leader(&world, &NAMES).await;
            let key = format!("round-{round}");
            clients::put(&world, "n2", &key, b"value", None).await.expect("write failed");
            for name in NAMES {
                let read = clients::get(&world, name, &key).await.expect("read failed");
                assert_eq!(read.as_deref(), Some(&b"value"[..]), "from {name}");
            }
            let next = other_nodes(&leader)[0];
            clients::transfer(&world, "n1", next).await.expect("leadership transfer failed");
            assert_eq!(clients::leader(&world, &NAMES).await, next);
        }
        let status = clients::status(&world, "n3").await.expect("status request failed");
        assert!(status.not_ready.is_empty(), "{:?}", status.not_ready);
        assert_ne!(status.role, Role::Learner);
    });
}
