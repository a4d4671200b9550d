//! Disk corruption: a node never serves corrupted data, and its peers replace it if they have a quorum without it.

mod early_checkpoint;
mod interruptions;

use std::sync::Arc;
use std::time::Duration;

use conure_harness::incompressible;
use conure_node::actors::membership::autopilot::Rules;
use conure_node::actors::messages::{Consistency, RequestError, Watch};
use conure_node::actors::node::NodeOptions;
use conure_node::actors::raft::state_machine::stored_members;
use conure_simulation::client::{self as clients, wait_for};
use conure_simulation::environment::options;
use conure_simulation::world::World;
use conure_storage::storage::disk::{Disk, MemDisk};
use conure_storage::storage::identity::{Identity, Standing};
use conure_storage::storage::kv;
use conuredb::types::{AskedBy, KeyRange, NodeId};
use tokio::time::{sleep, timeout};

use super::membership::id_of;
use super::{NAMES, other_nodes, start_three_nodes, start_two_nodes};

/// A marker that occurs only in the value to be corrupted.
const MARK: &[u8] = b"this is where the disk forgets";

/// Flips a bit in every copy of [`MARK`] in the files whose names start with `prefix`, and returns the number of
/// copies.
pub fn corrupt_marks(disk: &MemDisk, prefix: &str) -> usize {
    let mut flipped = 0;
    for (name, file) in disk.contents().iter().filter(|(name, _)| name.starts_with(prefix)) {
        let at = file.windows(MARK.len()).enumerate().filter(|(_, bytes)| *bytes == MARK);
        for (offset, _) in at {
            disk.flip_bit(name, offset as u64, 3);
            flipped += 1;
        }
    }
    flipped
}

/// Puts a record that contains [`MARK`], followed by `others` more records. The marked value is large enough for an
/// overflow page, which is read only for that value.
pub async fn put_marked(world: &World, node: &str, others: usize) -> Vec<u8> {
    let marked = [MARK, &incompressible(0, 2_000)].concat();
    clients::put(world, node, "marked", &marked, None).await.expect("write failed");
    for number in 0..others {
        let key = format!("key-{number}");
        clients::put(world, node, &key, &incompressible(7, 1_000), None)
            .await
            .expect("write failed");
    }
    marked
}

/// Flips a bit in both meta pages, which makes the tree and the membership unreadable.
fn corrupt_meta_pages(world: &World, machine: &str) {
    for meta in [0, 4096] {
        world.disk(machine).unwrap().flip_bit(kv::FILE, meta + 100, 1);
    }
}

/// Bootstraps three nodes, and returns the leader and the followers.
async fn start_with_roles(world: &World) -> (String, [&'static str; 2]) {
    start_three_nodes(world).await;
    let leader = clients::leader(world, &NAMES).await;
    let others = other_nodes(&leader);
    (leader, others.try_into().expect("expected exactly two followers"))
}

async fn wait_until_caught_up(world: &World, leader: &str, follower: &str) {
    wait_for(world, "the follower to catch up", async |world| {
        let (leader_status, follower_status) =
            (clients::status(world, leader).await?, clients::status(world, follower).await?);
        (follower_status.applied_index >= leader_status.commit_index).then_some(())
    })
    .await;
}

/// Returns within a millisecond of `condition` becoming true, which is less than a membership change takes.
async fn as_soon_as(condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_mins(1), waiting).await.expect("the condition never held");
}

async fn wait_until_replaced(world: &World, corrupted: &str, previous_id: NodeId, at: &str) {
    wait_for(world, "the corrupted node to be replaced", async |world| {
        let is_healthy = clients::are_healthy(world, &NAMES, 3).await;
        (is_healthy && id_of(world, at, corrupted).await != previous_id).then_some(())
    })
    .await;
}

/// Waits until a node has been replaced, and checks that it serves the marked record again.
async fn check_replaced_and_restored(
    world: &World,
    corrupted: &str,
    previous_id: NodeId,
    at: &str,
    marked: &[u8],
) {
    wait_until_replaced(world, corrupted, previous_id, at).await;
    let read = clients::get(world, corrupted, "marked").await.expect("read failed");
    assert_eq!(read.as_deref(), Some(marked));
}

/// A leader that cannot read its own snapshot must not keep leading and retry indefinitely, or a follower that needs
/// the snapshot never catches up.
#[test]
fn leader_with_unreadable_snapshot_stops() {
    World::run(1, |world| async move {
        let (leader, [offline, corrupted]) = start_with_roles(&world).await;
        world.crash(offline);
        let marked = put_marked(&world, &leader, 200).await;
        // Restart the node to drop its cache, so that it must read from disk.
        world.kill(corrupted);
        let flipped = corrupt_marks(&world.disk(corrupted).unwrap(), kv::FILE);
        assert!(flipped > 0, "the node never took a checkpoint");
        world.start(corrupted, &[&leader]).await;
        wait_for(&world, "the corrupted node to become the leader", async |world| {
            let _ = clients::transfer(world, &leader, corrupted).await;
            let leader_name = clients::status(world, &leader).await?.leader?.name;
            (leader_name == corrupted).then_some(())
        })
        .await;
        assert_eq!(
            world.fatal_error(corrupted),
            None,
            "the corrupted page must not have been read yet"
        );
        world.start(offline, &[&leader]).await;
        let reason =
            wait_for(&world, "the leader to stop", async |world| world.fatal_error(corrupted))
                .await;
        assert!(reason.contains("damaged at byte"), "{reason}");

        let previous_id = id_of(&world, &leader, corrupted).await;
        world.crash(corrupted);
        wait_for(&world, "the other nodes to accept writes", async |world| {
            clients::put(world, &leader, "after", b"v", None).await.ok()
        })
        .await;
        // The node has recorded its corruption, and does not participate until it is replaced.
        world.start(corrupted, &[]).await;
        check_replaced_and_restored(&world, corrupted, previous_id, offline, &marked).await;
    });
}

#[test]
fn corrupt_page_is_never_served_and_is_restored_from_peers() {
    World::run(2, |world| async move {
        let (leader, [corrupted, _]) = start_with_roles(&world).await;
        let marked = put_marked(&world, &leader, 200).await;
        clients::wait_for_voters(&world, &NAMES, 3).await;
        world.kill(corrupted);
        assert!(corrupt_marks(&world.disk(corrupted).unwrap(), kv::FILE) > 0, "no checkpoint");
        let previous_id = id_of(&world, &leader, corrupted).await;
        world.start(corrupted, &[]).await;
        let reason =
            wait_for(
                &world,
                "the node to detect the corruption",
                async |world| match clients::get(world, corrupted, "marked").await {
                    Ok(read) => panic!("the corrupted node served {read:?}"),
                    Err(RequestError::Storage { detail }) => Some(detail),
                    Err(_) => world.fatal_error(corrupted),
                },
            )
            .await;
        assert!(reason.contains("damaged at byte"), "{reason}");
        if world.fatal_error(corrupted).is_some() {
            world.crash(corrupted);
            world.start(corrupted, &[]).await;
        }
        check_replaced_and_restored(&world, corrupted, previous_id, &leader, &marked).await;
    });
}

#[test]
fn corrupt_log_record_is_restored_from_peers() {
    World::run(3, |world| async move {
        let (leader, [corrupted, _]) = start_with_roles(&world).await;
        // Too few writes for a checkpoint to purge the record, but enough that later log records mark it as synced.
        let marked = put_marked(&world, &leader, 8).await;
        wait_until_caught_up(&world, &leader, corrupted).await;
        world.kill(corrupted);
        assert!(corrupt_marks(&world.disk(corrupted).unwrap(), "log-") > 0, "the log was purged");
        let previous_id = id_of(&world, &leader, corrupted).await;
        // Without a checkpoint, the node knows no peers except its seeds.
        world.start(corrupted, &[&leader]).await;
        let refused = clients::get(&world, corrupted, "marked")
            .await
            .expect_err("a read from a corrupted node must fail");
        assert!(refused.to_string().contains("corrupt"), "{refused}");
        check_replaced_and_restored(&world, corrupted, previous_id, &leader, &marked).await;
    });
}

#[test]
fn unopenable_store_is_restored_from_peers() {
    World::run(6, |world| async move {
        let (leader, [corrupted, _]) = start_with_roles(&world).await;
        let marked = put_marked(&world, &leader, 200).await;
        clients::wait_for_voters(&world, &NAMES, 3).await;
        world.kill(corrupted);
        corrupt_meta_pages(&world, corrupted);
        let previous_id = id_of(&world, &leader, corrupted).await;
        let refused = world.try_start(corrupted, options(corrupted, &[])).await;
        let reason = refused.expect_err("a start without seeds must fail").to_string();
        assert!(reason.contains("both meta pages are damaged"), "{reason}");
        world.start(corrupted, &[&leader]).await;
        check_replaced_and_restored(&world, corrupted, previous_id, &leader, &marked).await;
    });
}

/// The corrupted copy may be the only one, so it is not discarded until a quorum of the others responds.
#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn corrupt_node_needed_for_quorum_keeps_its_data() {
    World::run(7, |world| async move {
        let (leader, [offline, corrupted]) = start_with_roles(&world).await;
        let marked = put_marked(&world, &leader, 200).await;
        clients::wait_for_voters(&world, &NAMES, 3).await;
        world.crash(offline);
        world.kill(corrupted);
        assert!(corrupt_marks(&world.disk(corrupted).unwrap(), kv::FILE) > 0, "no checkpoint");
        let previous_id = id_of(&world, &leader, corrupted).await;
        world.start(corrupted, &[]).await;
        wait_for(&world, "the node to detect the corruption", async |world| {
            let read = clients::get(world, corrupted, "marked").await;
            matches!(read, Err(RequestError::Storage { .. })).then_some(())
        })
        .await;
        sleep(Duration::from_secs(20)).await;
        clients::put(&world, corrupted, "after", b"v", None)
            .await
            .expect("two of three voters must accept a write");
        assert_eq!(id_of(&world, &leader, corrupted).await, previous_id);
        assert!(clients::get(&world, corrupted, "key-7").await.expect("read failed").is_some());

        world.start(offline, &[]).await;
        check_replaced_and_restored(&world, corrupted, previous_id, &leader, &marked).await;
    });
}

/// A replacement request for an intact node is refused, whether it is delayed or forged.
#[test]
fn intact_node_is_not_replaced() {
    World::run(8, |world| async move {
        let (leader, [intact, _]) = start_with_roles(&world).await;
        let marked = put_marked(&world, &leader, 20).await;
        let previous_id = id_of(&world, &leader, intact).await;
        let join = clients::join_request(intact, AskedBy::Damaged);
        let refused = clients::send_join(&world, &leader, join)
            .await
            .expect_err("an intact node must not be replaced");
        assert!(refused.to_string().contains("has a log of this cluster"), "{refused}");
        clients::wait_for_voters(&world, &NAMES, 3).await;
        assert_eq!(id_of(&world, &leader, intact).await, previous_id);
        let read = clients::get(&world, intact, "marked").await.expect("read failed");
        assert_eq!(read, Some(marked.into()));
    });
}

/// A join request from another cluster must not reset the node: it may hold the only copy of its own cluster's data.
#[test]
fn corrupt_node_refuses_to_join_another_cluster() {
    World::run(9, |world| async move {
        let (leader, [corrupted, other]) = start_with_roles(&world).await;
        put_marked(&world, &leader, 8).await;
        wait_until_caught_up(&world, &leader, corrupted).await;
        let previous_id = id_of(&world, &leader, corrupted).await;
        for name in NAMES {
            world.kill(name);
        }
        assert!(corrupt_marks(&world.disk(corrupted).unwrap(), "log-") > 0, "the log was purged");
        world.start(corrupted, &["nobody"]).await;
        world.start("stranger", &[]).await;
        clients::wait_for_voters(&world, &["stranger"], 1).await;
        let refused = clients::join(&world, "stranger", corrupted).await;
        refused.expect_err("a node of another cluster must be refused");
        let status = clients::status(&world, corrupted).await.expect("the node is not running");
        assert!(status.not_ready.iter().any(|reason| reason.contains("corrupt")), "{status:?}");
        // Its own cluster replaces it once that is running again.
        for name in [leader.as_str(), other] {
            world.start(name, &[]).await;
        }
        world.crash(corrupted);
        world.start(corrupted, &[&leader]).await;
        wait_until_replaced(&world, corrupted, previous_id, &leader).await;
    });
}

/// If a node cannot open its store, it uses an empty placeholder instead. Reading from the placeholder would wrongly
/// report that no keys exist.
#[test]
fn unopenable_store_refuses_reads_and_watches() {
    World::run(10, |world| async move {
        let (leader, [removed, _]) = start_with_roles(&world).await;
        put_marked(&world, &leader, 200).await;
        clients::remove(&world, &leader, removed).await.expect("removal failed");
        let stale = Consistency::Stale { max_stale: None };
        let read = clients::view(&world, removed, stale).await.expect("stale read failed");
        assert!(read.view.revision() > 0, "a removed node must serve stale reads of its data");
        world.kill(removed);
        corrupt_meta_pages(&world, removed);
        world.start(removed, &["nobody"]).await;
        let Err(refused) = clients::view(&world, removed, stale).await else {
            panic!("the read must be refused")
        };
        assert!(refused.to_string().contains("corrupt"), "{refused}");
        let watch = Watch {
            range: KeyRange::default(),
            from: Some(1),
            previous: false,
            progress_every: Some(Duration::from_secs(1)),
        };
        let watched = world.gateway(removed).unwrap().watch.send(watch).await.unwrap();
        let Err(refused) = watched else { panic!("the watch must be refused") };
        assert!(refused.to_string().contains("corrupt"), "{refused}");
        // An operator joins it again, like any removed node.
        clients::join(&world, &leader, removed).await.expect("rejoin failed");
        clients::wait_for_voters(&world, &NAMES, 3).await;
    });
}

#[test]
fn node_keeps_its_data_if_replacement_is_disabled() {
    World::run(11, |world| async move {
        let (leader, [flagged, _]) = start_with_roles(&world).await;
        let previous_id = id_of(&world, &leader, flagged).await;
        world.kill(flagged);
        let disk: Arc<dyn Disk> = Arc::new(world.disk(flagged).unwrap());
        let identity = Identity::load(&disk).unwrap().expect("the identity file is missing");
        let corrupted = Identity { standing: Standing::Damaged, ..identity };
        corrupted.store(&disk).expect("in-memory storage failed");
        let rules = Rules { replace_damaged: false, ..Rules::default() };
        let options = NodeOptions { rules, ..options(flagged, &[&leader]) };
        world.try_start(flagged, options).await.expect("node failed to start");
        clients::wait_for_voters(&world, &NAMES, 3).await;
        assert_eq!(id_of(&world, &leader, flagged).await, previous_id);
    });
}

/// The node's new disk is corrupted before the node is admitted to the cluster.
#[test]
fn node_corrupted_before_joining_is_admitted() {
    World::run(12, |world| async move {
        start_two_nodes(&world).await;
        world.start("n3", &["nobody"]).await;
        world.kill("n3");
        corrupt_meta_pages(&world, "n3");
        world.start("n3", &["n1"]).await;
        clients::wait_for_voters(&world, &NAMES, 3).await;
    });
}

/// With no peer to recover from, the node reports the corruption and serves the intact data.
#[test]
fn single_node_reports_corruption_and_serves_intact_data() {
    World::run(4, |world| async move {
        world.start("n1", &[]).await;
        clients::wait_for_voters(&world, &["n1"], 1).await;
        put_marked(&world, "n1", 200).await;
        world.kill("n1");
        assert!(corrupt_marks(&world.disk("n1").unwrap(), kv::FILE) > 0, "no checkpoint");
        world.start("n1", &[]).await;
        clients::wait_for_voters(&world, &["n1"], 1).await;
        let refused = clients::get(&world, "n1", "marked").await;
        let Err(RequestError::Storage { detail }) = refused else { panic!("{refused:?}") };
        assert!(detail.contains("damaged at byte"), "{detail}");
        let read = clients::get(&world, "n1", "key-7").await.expect("read failed");
        assert_eq!(read.as_deref(), Some(&incompressible(7, 1_000)[..]));
    });
}

#[test]
fn single_node_with_corrupt_log_fails_to_start() {
    World::run(5, |world| async move {
        world.start("n1", &[]).await;
        clients::wait_for_voters(&world, &["n1"], 1).await;
        put_marked(&world, "n1", 8).await;
        world.kill("n1");
        assert!(corrupt_marks(&world.disk("n1").unwrap(), "log-") > 0, "the log was purged");
        let refused = world.try_start("n1", options("n1", &[])).await;
        let reason = refused.expect_err("a start with a corrupted log must fail").to_string();
        assert!(reason.contains("damaged") && reason.contains("log-"), "{reason}");
    });
}
