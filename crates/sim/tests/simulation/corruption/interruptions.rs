//! Replacements whose leader fails before they are complete.

use super::*;
use crate::{set_round_trip, start_with_default_timeouts};

#[test]
fn voter_whose_demotion_is_interrupted_is_not_removed() {
    World::run(1, |world| async move {
        start_with_default_timeouts(&world, &NAMES).await;
        let marked = put_marked(&world, "n1", 8).await;
        wait_until_caught_up(&world, "n1", "n3").await;
        let previous_id = id_of(&world, "n1", "n3").await;
        world.kill("n3");
        assert!(corrupt_marks(&world.disk("n3").unwrap(), "log-") > 0, "the log was purged");
        set_round_trip(&world, &NAMES, Duration::from_millis(200));
        world.network.reset("n1", "n2");
        sleep(Duration::from_secs(5)).await;
        world.start("n3", &["n1"]).await;
        let is_joint = async {
            while clients::members(&world, "n2").await.unwrap().iter().all(|it| it.voter) {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(Duration::from_mins(1), is_joint).await.expect("n3 was never demoted");
        world.kill("n1");
        world.start("n1", &[]).await;
        check_replaced_and_restored(&world, "n3", previous_id, "n2", &marked).await;
    });
}

/// Once the node has discarded its data, the leader no longer recognizes it, and admits it in the role that it requests.
#[test]
fn voter_whose_replacement_is_interrupted_becomes_a_voter_again() {
    World::run(4, |world| async move {
        // n3 catches up from a snapshot that lists it as a learner, and takes no later checkpoint.
        start_two_nodes(&world).await;
        world.start("n3", &["n1"]).await;
        as_soon_as(|| stored_members(&world.state("n1").unwrap()).unwrap().len() == 3).await;
        world.kill("n3");
        for number in 0..200 {
            let key = format!("early-{number}");
            clients::put(&world, "n1", &key, &incompressible(7, 1_000), None)
                .await
                .expect("write failed");
        }
        world.start("n3", &["n1"]).await;
        clients::wait_for_voters(&world, &NAMES, 3).await;
        let marked = put_marked(&world, "n1", 8).await;
        wait_until_caught_up(&world, "n1", "n3").await;
        world.kill("n3");
        let disk = world.disk("n3").unwrap();
        assert!(corrupt_marks(&disk, "log-") > 0, "the log was purged");
        let previous_id = id_of(&world, "n1", "n3").await;
        world.start("n3", &[]).await;
        let disk: Arc<dyn Disk> = Arc::new(disk);
        as_soon_as(|| Identity::load(&disk).unwrap().unwrap().node_id != previous_id).await;
        world.crash("n1");
        world.start("n1", &[]).await;
        check_replaced_and_restored(&world, "n3", previous_id, "n2", &marked).await;
    });
}
