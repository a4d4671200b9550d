//! The problems that the table of verdicts does not show: notices, and those that need other members or disks.

use std::io::ErrorKind;
use std::time::Duration;

use conure_simulation::client as clients;
use conure_simulation::world::World;
use conure_storage::storage::disk::{Calls, Fault, MemDisk};
use conuredb::api::health::Severity::{self, Notice, Warning};
use tokio::time::sleep;

use super::conditions::{Condition, Site};
use crate::{NAMES, reservations, start_three_nodes, start_two_nodes};

/// Returns the severity and the member of each problem with this code, as `n1` sees them.
async fn problems(world: &World, code: &str) -> Vec<(Severity, String)> {
    let health = world.gateway("n1").unwrap().health().await;
    let matching = health.problems.into_iter().filter(|problem| problem.code == code);
    matching.map(|problem| (problem.severity, problem.member.unwrap_or_default())).collect()
}

#[test]
fn disk_with_less_than_a_gibibyte_is_low() {
    World::run(1, async |world| {
        start_three_nodes(&world).await;
        for (name, free_bytes) in NAMES.into_iter().zip([2 << 30, 2 << 30, 900 << 20]) {
            world.set_free_space(name, Some(free_bytes));
        }
        sleep(Duration::from_secs(2)).await;
        assert_eq!(problems(&world, "disk_low").await, [(Notice, "n3".to_owned())]);
    });
}

#[test]
fn disk_whose_fsyncs_take_over_100_ms_is_slow() {
    for (ms, slow_members) in [(40, &[][..]), (250, &["n2", "n3"])] {
        World::run(1, async |world| {
            Site::create(world.clone(), Condition::SlowDisks { ms }, false).await;
            NAMES.into_iter().for_each(|name| world.set_paused(name, false));
            let expected =
                Vec::from_iter(slow_members.iter().map(|name| (Notice, name.to_string())));
            assert_eq!(problems(&world, "disk_slow").await, expected, "{ms} ms");
        });
    }
}

#[test]
fn two_voters_are_even() {
    World::run(1, async |world| {
        start_two_nodes(&world).await;
        assert_eq!(problems(&world, "even_voters").await, [(Notice, String::new())]);
        world.start("n3", &["n1"]).await;
        clients::wait_for_voters(&world, &NAMES, 3).await;
        assert_eq!(problems(&world, "even_voters").await, []);
    });
}

#[test]
fn member_that_was_added_before_its_node_runs_is_unstarted() {
    World::run(1, async |world| {
        start_three_nodes(&world).await;
        reservations::add(&world, "n1", "n4", true).await.unwrap();
        let name = reservations::member_at(&world, "n1", "n4").await.name;
        assert_eq!(problems(&world, "member_unstarted").await, [(Warning, name)]);
    });
}

#[test]
fn store_disk_is_probed_apart_from_the_disk_of_the_log() {
    World::run(1, async |world| {
        let store_disk = MemDisk::new();
        world.set_up("n1", store_disk.clone());
        world.add_log_disk("n1");
        start_three_nodes(&world).await;
        sleep(Duration::from_secs(3)).await;
        assert_eq!(problems(&world, "store_disk_failing").await, []);
        store_disk.fail(Calls::Sync, 0, Fault::Error(ErrorKind::Other));
        assert_eq!(problems(&world, "store_disk_failing").await, [(Warning, "n1".to_owned())]);
        clients::put(&world, "n1", "k", b"v", None).await.unwrap();
    });
}
