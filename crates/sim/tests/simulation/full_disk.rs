//! Full disks: a leader refuses puts and recovers automatically; a follower waits and catches up.

use conure_harness::incompressible;
use conure_node::actors::messages::RequestError;
use conure_simulation::client::{self as clients, wait_for};
use conure_simulation::world::World;
use conure_storage::storage::disk::{Calls, Fault};
use conure_storage::storage::reserve;
use conuredb::types::Outcome;

use super::{NAMES, other_nodes, start_three_nodes};

fn value(number: usize) -> Vec<u8> {
    incompressible(number as u64, 8_000)
}

/// Puts `key-0`, `key-1`, … until the disk is full, and returns the number of acknowledged puts.
async fn fill(world: &World, node: &str) -> usize {
    for number in 0..1_000 {
        match clients::put(world, node, &format!("key-{number}"), &value(number), None).await {
            Ok(_) => {}
            Err(RequestError::StorageFull { .. }) => return number,
            Err(error) => panic!("put {number}: {error}"),
        }
    }
    panic!("the disk of {node} did not fill up");
}

async fn check_all_present(world: &World, node: &str, numbers: impl Iterator<Item = usize>) {
    for number in numbers {
        let read = clients::get(world, node, &format!("key-{number}")).await.expect("read failed");
        assert!(read.as_deref() == Some(&value(number)[..]), "{node} lost key-{number}");
    }
}

async fn wait_until_puts_work(world: &World, node: &str) {
    wait_for(world, "puts to be accepted again", async |world| {
        clients::put(world, node, "after", b"v", None).await.ok()
    })
    .await;
}

#[test]
fn full_leader_refuses_only_puts_and_recovers() {
    World::run(1, |world| async move {
        world.start("n1", &[]).await;
        clients::wait_for_voters(&world, &["n1"], 1).await;
        world.set_free_space("n1", Some(400 << 10));
        let acknowledged = fill(&world, "n1").await;
        assert!(acknowledged > 5, "only {acknowledged} puts fit on the disk");
        check_all_present(&world, "n1", 0..acknowledged).await;
        for number in 0..5 {
            let deleted = clients::delete(&world, "n1", &format!("key-{number}")).await;
            std::assert_matches!(deleted, Ok(Outcome::Deleted { count: 1, .. }));
        }
        let refused = clients::put(&world, "n1", "key-0", b"v", None).await;
        std::assert_matches!(refused, Err(RequestError::StorageFull { .. }));

        world.set_free_space("n1", None);
        wait_until_puts_work(&world, "n1").await;
        check_all_present(&world, "n1", 5..acknowledged).await;
        for number in 0..5 {
            let read = clients::get(&world, "n1", &format!("key-{number}")).await;
            assert_eq!(read, Ok(None), "an acknowledged delete must be permanent");
        }
        world.crash("n1");
        world.start("n1", &[]).await;
        clients::wait_for_voters(&world, &["n1"], 1).await;
        check_all_present(&world, "n1", 5..acknowledged).await;
        assert_eq!(world.all_fatal_errors(), Vec::<String>::new());
    });
}

#[test]
fn deletes_free_space_for_puts() {
    World::run(2, |world| async move {
        world.start("n1", &[]).await;
        clients::wait_for_voters(&world, &["n1"], 1).await;
        world.set_free_space("n1", Some(1 << 20));
        let acknowledged = fill(&world, "n1").await;
        for number in 0..acknowledged {
            clients::delete(&world, "n1", &format!("key-{number}")).await.expect("delete failed");
        }
        wait_until_puts_work(&world, "n1").await;
        assert_eq!(world.all_fatal_errors(), Vec::<String>::new());
    });
}

#[test]
fn full_follower_does_not_block_writes_and_catches_up() {
    World::run(3, |world| async move {
        start_three_nodes(&world).await;
        let leader = clients::leader(&world, &NAMES).await;
        let follower = other_nodes(&leader)[0];
        world.set_free_space(follower, Some(0));
        // Several times the size of the reserve.
        for number in 0..100 {
            let key = format!("key-{number}");
            clients::put(&world, &leader, &key, &value(number), None).await.expect("put failed");
        }
        world.set_free_space(follower, None);
        wait_for(&world, "the follower to catch up", async |world| {
            let (leader_status, follower_status) =
                (clients::status(world, &leader).await?, clients::status(world, follower).await?);
            (follower_status.applied_index >= leader_status.commit_index).then_some(())
        })
        .await;
        check_all_present(&world, follower, 0..100).await;
        assert_eq!(world.all_fatal_errors(), Vec::<String>::new());
    });
}

/// A node's replacement disk has barely more free space than a new node uses. The snapshot must fit into the reserve,
/// or the node never recovers.
#[test]
fn snapshot_uses_the_reserve_on_a_full_disk() {
    World::run(4, |world| async move {
        start_three_nodes(&world).await;
        world.start("alone", &[]).await;
        clients::wait_for_voters(&world, &["alone"], 1).await;
        let files = world.disk("alone").expect("unknown machine").contents();
        assert!(files.contains_key(reserve::FILE), "{:?}", files.keys());
        let used_bytes: usize = files.values().map(|file| file.len()).sum();
        let leader = clients::leader(&world, &NAMES).await;
        let replaced = other_nodes(&leader)[0];
        world.crash(replaced);
        // Enough data to purge the log: more than the free space, but less than the reserve.
        let small = |number: usize| incompressible(number as u64, 1_000);
        for number in 0..60 {
            let key = format!("key-{number}");
            clients::put(&world, &leader, &key, &small(number), None).await.expect("put failed");
        }
        world.lose_disk(replaced);
        world.set_free_space(replaced, Some(used_bytes as u64 + (16 << 10)));
        world.start(replaced, &[&leader]).await;
        clients::wait_for_voters(&world, &NAMES, 3).await;
        let files = world.disk(replaced).expect("unknown machine").contents();
        assert!(!files.contains_key(reserve::FILE), "the snapshot fit without using the reserve");
        for number in 0..60 {
            let read = clients::get(&world, replaced, &format!("key-{number}"))
                .await
                .expect("read failed");
            assert_eq!(read.as_deref(), Some(&small(number)[..]), "key-{number} at {replaced}");
        }
        assert_eq!(world.all_fatal_errors(), Vec::<String>::new());
    });
}

/// Startup rewrites the tail of the log. If a copy-on-write file system has no space for that, the reserve provides it.
#[test]
fn startup_uses_the_reserve_on_a_full_disk() {
    World::run(5, |world| async move {
        world.start("n1", &[]).await;
        clients::wait_for_voters(&world, &["n1"], 1).await;
        clients::put(&world, "n1", "before", b"v", None).await.expect("put failed");
        world.crash("n1");
        let disk = world.disk("n1").expect("unknown machine");
        assert!(disk.contents().contains_key(reserve::FILE));
        disk.fail(Calls::Write, 0, Fault::Error(std::io::ErrorKind::StorageFull));
        world.start("n1", &[]).await;
        assert_eq!(disk.faults_left(), 0);
        clients::wait_for_voters(&world, &["n1"], 1).await;
        let read = clients::get(&world, "n1", "before").await;
        assert_eq!(read.expect("read failed").as_deref(), Some(&b"v"[..]));
    });
}

/// Deleted values remain in the history. Their space is freed only after the history is trimmed and the log is purged.
#[test]
fn space_of_deleted_keys_is_reusable_on_a_full_disk() {
    for (seed, step) in [(6, 1), (7, 2), (8, 3)] {
        World::run(seed, move |world| async move {
            world.start("n1", &[]).await;
            clients::wait_for_voters(&world, &["n1"], 1).await;
            world.set_free_space("n1", Some(3 << 20));
            let acknowledged = fill(&world, "n1").await;
            let deleted: Vec<usize> = (0..acknowledged).step_by(step).collect();
            for number in &deleted {
                clients::delete(&world, "n1", &format!("key-{number}"))
                    .await
                    .expect("delete failed");
            }
            // Put only half of them again, because the disk was completely full.
            for number in &deleted[..deleted.len() / 2] {
                wait_for(&world, "a put to be accepted", async |world| {
                    let key = format!("key-{number}");
                    clients::put(world, "n1", &key, &value(*number), None).await.ok()
                })
                .await;
            }
            check_all_present(&world, "n1", deleted[..deleted.len() / 2].iter().copied()).await;
            check_all_present(&world, "n1", (0..acknowledged).filter(|nth| nth % step != 0)).await;
            assert_eq!(world.all_fatal_errors(), Vec::<String>::new());
        });
    }
}

/// On a full copy-on-write disk, even the log's existing segments cannot be written.
#[test]
fn full_copy_on_write_disk_refuses_puts_and_recovers() {
    World::run(9, |world| async move {
        world.start("n1", &[]).await;
        clients::wait_for_voters(&world, &["n1"], 1).await;
        world.disk("n1").expect("unknown machine").copy_on_write();
        world.set_free_space("n1", Some(400 << 10));
        let acknowledged = fill(&world, "n1").await;
        assert!(acknowledged > 5, "only {acknowledged} puts fit on the disk");
        check_all_present(&world, "n1", 0..acknowledged).await;
        for number in 0..acknowledged {
            clients::delete(&world, "n1", &format!("key-{number}")).await.expect("delete failed");
        }
        wait_until_puts_work(&world, "n1").await;
        assert_eq!(world.all_fatal_errors(), Vec::<String>::new());
    });
}

#[test]
fn node_starts_on_full_copy_on_write_disk_and_accepts_deletes() {
    World::run(10, |world| async move {
        world.start("n1", &[]).await;
        clients::wait_for_voters(&world, &["n1"], 1).await;
        clients::put(&world, "n1", "before", b"v", None).await.expect("put failed");
        world.disk("n1").expect("unknown machine").copy_on_write();
        world.set_free_space("n1", Some(0));
        world.crash("n1");
        world.start("n1", &[]).await;
        clients::wait_for_voters(&world, &["n1"], 1).await;
        let acknowledged = fill(&world, "n1").await;
        check_all_present(&world, "n1", 0..acknowledged).await;
        let deleted = clients::delete(&world, "n1", "before").await;
        std::assert_matches!(deleted, Ok(Outcome::Deleted { count: 1, .. }));
        world.set_free_space("n1", None);
        wait_until_puts_work(&world, "n1").await;
        assert_eq!(world.all_fatal_errors(), Vec::<String>::new());
    });
}
