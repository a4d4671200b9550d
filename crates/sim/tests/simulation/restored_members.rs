//! Members that have each restored an etcd snapshot.

use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;

use conure_node::actors::membership::rendezvous::{Mismatch, Outcome, Rendezvous};
use conure_node::actors::peer::net::Network;
use conure_node::actors::raft::members::bootstrap::membership_of;
use conure_simulation::client::get_record;
use conure_simulation::client::{get, key_of, wait_for_voters, write};
use conure_simulation::environment::raft_addr;
use conure_simulation::world::World;
use conure_storage::storage::backup::Export;
use conure_storage::storage::backup::etcd::{EtcdImportOptions, import_etcd};
use conure_storage::storage::backup::restore::NewNode;
use conure_storage::storage::bolt::write::File;
use conure_storage::storage::disk::{Disk, MemDisk};
use conure_storage::storage::identity::{Identity, Standing};
use conuredb::env::Clock;
use conuredb::types::{Condition, Lifetime, Operation};
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{NAMES, isolate, listed_options, put_eventually};

const TTL: Duration = Duration::from_mins(1);

/// Returns a snapshot with the keys `k` and `expiring`.
async fn save(world: &World) -> Vec<u8> {
    world.start("source", &[]).await;
    put_eventually(world, "source", "k", b"saved").await;
    let lifetime = Lifetime::Ttl { ms: TTL.as_millis() as u64 };
    let put = Operation::Put {
        key: key_of("expiring"),
        value: "v".into(),
        condition: Condition::default(),
        lifetime,
    };
    write(world, "source", put, None).await.unwrap();
    let mut file = File::sorted_in_rounds(&world.state("source").unwrap(), &|_, _| {}).unwrap();
    let bytes = std::iter::from_fn(|| file.next_chunk().unwrap()).flatten().collect();
    world.kill("source");
    bytes
}

/// Starts a member on a new disk with the restored snapshot.
async fn start(
    world: &World,
    own: usize,
    snapshot: &[u8],
    fingerprint: u64,
) -> Result<(), Mismatch> {
    let (name, node_id, disk) = (NAMES[own], world.random.next_u64(), MemDisk::new());
    world.kill(name);
    let (clock, options) = (world.set_up(name, disk.clone()), listed_options(name, true));
    let (network, disk): (_, Arc<dyn Disk>) = (world.network.host(name), Arc::new(disk));
    let listener = network.listen(&raft_addr(name)).await.unwrap();
    let members = NAMES.map(|name| (name.to_owned(), raft_addr(name))).to_vec();
    let (secret, random, progress) =
        (options.secret.clone(), world.random.clone(), watch::Sender::default());
    let store = async |outcome| match outcome {
        Outcome::Adopt(cluster_id) => Identity {
            name: name.into(),
            node_id,
            cluster_id,
            standing: Standing::Resetting,
            is_eventual: false,
        }
        .store(&disk)
        .unwrap(),
        Outcome::Import { cluster_id, voters, now_ms } => {
            sleep(Duration::from_millis(world.random.below(10_000))).await;
            let (membership, ids) = (
                membership_of(&voters).unwrap(),
                Vec::from_iter(voters.iter().map(|it| it.node_id)),
            );
            let node = NewNode { name: name.into(), node_id, cluster_id, membership, now_ms };
            import_etcd(
                &disk,
                EtcdImportOptions {
                    store: options.store.clone(),
                    members: ids.to_vec(),
                    with_accounts: true,
                    ..Default::default()
                },
                &node,
                Cursor::new(snapshot),
            )
            .unwrap();
        }
    };
    Rendezvous { members, own, node_id, fingerprint, network, secret, random, clock, progress }
        .run(listener, store)
        .await?;
    world.network.kill(name);
    world.try_start(name, options).await.unwrap();
    Ok(())
}

async fn start_each(world: &World, members: &[usize], snapshot: &[u8], max_delay_ms: u64) {
    let start = async |own: &usize| {
        sleep(Duration::from_millis(world.random.below(max_delay_ms))).await;
        start(world, *own, snapshot, 1).await.unwrap();
    };
    timeout(TTL, join_all(members.iter().map(start))).await.unwrap();
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn one_cluster_forms_in_any_start_order_and_deadlines_hold() {
    for seed in 0..12 {
        World::run(seed, |world| async move {
            start_each(&world, &[0, 1, 2], &save(&world).await, 15_000).await;
            wait_for_voters(&world, &NAMES, 3).await;
            for name in NAMES {
                assert_eq!(get(&world, name, "expiring").await.unwrap().unwrap(), "v");
            }
            if seed == 0 {
                // The log clock pauses during the import, which takes up to 10 s, and the first election.
                sleep(TTL + Duration::from_secs(14) - world.elapsed()).await;
                assert_eq!(get(&world, "n1", "expiring").await.unwrap(), None);
            }
        });
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn second_restore_of_a_snapshot_never_mixes_with_the_first() {
    World::run(1, |world| async move {
        let snapshot = save(&world).await;
        start_each(&world, &[0, 1, 2], &snapshot, 1).await;
        put_eventually(&world, "n1", "k", b"later").await;
        wait_for_voters(&world, &NAMES, 3).await;
        assert!(timeout(TTL / 3, start(&world, 1, &snapshot, 1)).await.is_err());

        start_each(&world, &[1, 2], &snapshot, 1).await;
        put_eventually(&world, "n2", "other", b"v").await;
        assert_eq!(get(&world, "n3", "k").await.unwrap().unwrap(), "saved");
        assert!(get(&world, "n1", "k").await.is_err());
        assert!(start(&world, 0, &snapshot, 2).await.is_err());
        start_each(&world, &[0], &snapshot, 1).await;
        wait_for_voters(&world, &NAMES, 3).await;
    });
}

#[test]
fn only_one_of_two_importers_serves() {
    World::run(2, |world| async move {
        isolate(&world, "n1", &["n2"]);
        start_each(&world, &[0, 1, 2], &save(&world).await, 1).await;
        put_eventually(&world, "n3", "k", b"later").await;
        let values = [get(&world, "n1", "k").await, get(&world, "n2", "k").await];
        assert_eq!(Vec::from_iter(values.into_iter().flatten().flatten()), ["later"]);
    });
}

#[test]
fn members_import_the_same_store_and_outlive_the_first() {
    World::run(3, |world| async move {
        let snapshot = save(&world).await;
        let import = async |own| {
            start(&world, own, &snapshot, 1).await.unwrap();
            let mut export = Export::new(world.state(NAMES[own]).unwrap());
            let chunks = Vec::from_iter(std::iter::from_fn(|| export.next_chunk().unwrap()));
            if own == 0 {
                sleep(Duration::from_millis(500)).await;
                world.kill("n1");
            }
            chunks
        };
        let stores = timeout(TTL, join_all([0, 1, 2].map(import))).await.unwrap();
        assert!(stores[0] == stores[1] && stores[0] == stores[2]);
        put_eventually(&world, "n2", "other", b"v").await;
    });
}

#[test]
fn first_response_after_an_import_has_a_wall_clock_deadline() {
    World::run(1, |world| async move {
        start_each(&world, &[0, 1, 2], &save(&world).await, 1).await;
        for _ in 0..300 {
            if let Ok(record) = get_record(&world, "n1", "expiring").await {
                let left_ms =
                    record.unwrap().expires_at_ms().unwrap() - world.clock("n1").unwrap().unix_ms();
                assert!(left_ms <= TTL.as_millis() as u64, "{left_ms}");
            }
            sleep(Duration::from_millis(10)).await;
        }
        assert!(get(&world, "n1", "expiring").await.unwrap().is_some());
    });
}
