//! Corruption on a node whose checkpoint predates its peers.

use super::*;

/// The founder's checkpoint lists no other member. Only its log does, which it cannot apply.
#[test]
fn founder_with_checkpoint_from_before_the_joins_is_replaced() {
    World::run(13, |world| async move {
        world.start("n1", &[]).await;
        clients::wait_for_voters(&world, &["n1"], 1).await;
        // Enough writes for one checkpoint. The value is in the leaf that the replay has to change.
        for _ in 0..42 {
            clients::put(&world, "n1", "marked", MARK, None).await.expect("write failed");
        }
        sleep(Duration::from_secs(1)).await;
        world.kill("n1");
        let checkpoint = world.disk("n1").unwrap().contents().remove(kv::FILE).unwrap();
        let mut founder = options("n1", &[]);
        founder.timing.keep_entries = 1_000;
        world.try_start("n1", founder).await.unwrap();
        world.start("n2", &["n1"]).await;
        world.start("n3", &["n1"]).await;
        clients::wait_for_voters(&world, &NAMES, 3).await;
        let marked = put_marked(&world, "n1", 2).await;
        let previous_id = id_of(&world, "n2", "n1").await;
        world.kill("n1");
        // Releases before 0.7 took no checkpoint after a join.
        world.disk("n1").unwrap().open(kv::FILE).unwrap().write_at(0, &checkpoint).unwrap();
        assert!(corrupt_marks(&world.disk("n1").unwrap(), kv::FILE) > 0, "no checkpoint");
        world.start("n1", &[]).await;
        assert!(world.fatal_error("n1").is_some(), "the replay must fail");
        assert_eq!(stored_members(&world.state("n1").unwrap()).unwrap().len(), 1);
        world.kill("n1");
        world.start("n1", &[]).await;
        assert_eq!(world.fatal_error("n1"), None);
        check_replaced_and_restored(&world, "n1", previous_id, "n2", &marked).await;
    });
}

/// A corrupt meta page has this effect. The log no longer continues that checkpoint, so neither of them lists the other members.
#[test]
fn founder_whose_store_falls_back_to_its_first_checkpoint_is_replaced() {
    World::run(14, |world| async move {
        world.start("n1", &[]).await;
        clients::wait_for_voters(&world, &["n1"], 1).await;
        put_marked(&world, "n1", 42).await;
        sleep(Duration::from_secs(1)).await;
        let checkpoint = world.disk("n1").unwrap().contents().remove(kv::FILE).unwrap();
        world.start("n2", &["n1"]).await;
        world.start("n3", &["n1"]).await;
        clients::wait_for_voters(&world, &NAMES, 3).await;
        let marked = put_marked(&world, "n1", 200).await;
        sleep(Duration::from_secs(1)).await;
        let previous_id = id_of(&world, "n2", "n1").await;
        world.kill("n1");
        world.disk("n1").unwrap().open(kv::FILE).unwrap().write_at(0, &checkpoint).unwrap();
        world.start("n1", &["n2"]).await;
        check_replaced_and_restored(&world, "n1", previous_id, "n2", &marked).await;
    });
}
