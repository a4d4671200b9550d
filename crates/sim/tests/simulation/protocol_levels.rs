//! Mixed-version clusters, which use the highest protocol level that all members support.

use std::time::Duration;

use conure_node::actors::node::NodeOptions;
use conure_simulation::client::{
    self as clients, get, join, put, remove, status, wait_for, wait_for_voters,
};
use conure_simulation::environment::options;
use conure_simulation::world::World;
use conuredb::types::{Level, NEWEST_LEVEL, OLDEST_LIVE_LEVEL};
use tokio::time::{Instant, sleep};

use super::NAMES;

/// Longer than the interval at which the leader checks its members' protocol levels, plus an election.
const LEVEL_CHECK_WAIT: Duration = Duration::from_secs(5);

/// Starts a node that supports only the level of the previous release.
async fn start_old(world: &World, name: &str, seeds: &[&str]) {
    let old = NodeOptions { newest_level: OLDEST_LIVE_LEVEL, ..options(name, seeds) };
    world.try_start(name, old).await.expect("node failed to start");
}

async fn wait_for_level(world: &World, names: &[&str], level: Level) {
    for name in names {
        wait_for(world, &format!("level {level} on {name}"), async |world| {
            let status = status(world, name).await?;
            (status.level == level).then_some(())
        })
        .await;
    }
}

async fn levels(world: &World) -> Vec<Level> {
    let mut levels = Vec::new();
    for name in NAMES {
        levels.push(status(world, name).await.expect("status request failed").level);
    }
    levels
}

#[test]
fn level_rises_only_when_the_last_member_is_upgraded() {
    World::run(1, |world| async move {
        start_old(&world, "n1", &[]).await;
        start_old(&world, "n2", &["n1"]).await;
        start_old(&world, "n3", &["n1", "n2"]).await;
        wait_for_voters(&world, &NAMES, 3).await;
        for (number, name) in NAMES.into_iter().enumerate() {
            assert_eq!(levels(&world).await, [OLDEST_LIVE_LEVEL; 3], "before {name} is upgraded");
            put(&world, name, name, b"old", None).await.expect("write failed");
            world.kill(name);
            // A stopped member may restart with its old version, so the level must not rise.
            sleep(LEVEL_CHECK_WAIT).await;
            world.start(name, &[]).await;
            wait_for_voters(&world, &NAMES, 3).await;
            if number == 1 {
                // Downgrade while another member is still old, then upgrade again.
                world.kill(name);
                start_old(&world, name, &[]).await;
                wait_for_voters(&world, &NAMES, 3).await;
                put(&world, name, "back", b"old", None).await.expect("write failed");
                world.kill(name);
                world.start(name, &[]).await;
                wait_for_voters(&world, &NAMES, 3).await;
            }
        }
        wait_for_level(&world, &NAMES, NEWEST_LEVEL).await;
        put(&world, "n2", "all", b"new", None).await.expect("write failed");
        for (key, value) in [("n1", "old"), ("back", "old"), ("all", "new")] {
            let read = get(&world, "n3", key).await.expect("read failed");
            assert_eq!(read.as_deref(), Some(value.as_bytes()), "{key}");
        }
    });
}

#[test]
fn level_rises_when_the_last_old_member_is_removed() {
    World::run(2, |world| async move {
        start_old(&world, "n1", &[]).await;
        start_old(&world, "n2", &["n1"]).await;
        start_old(&world, "n3", &["n1", "n2"]).await;
        wait_for_voters(&world, &NAMES, 3).await;
        for name in ["n1", "n2"] {
            world.kill(name);
            world.start(name, &[]).await;
            wait_for_voters(&world, &NAMES, 3).await;
        }
        sleep(LEVEL_CHECK_WAIT).await;
        assert_eq!(levels(&world).await, [OLDEST_LIVE_LEVEL; 3]);
        remove(&world, "n1", "n3").await.expect("removal failed");
        wait_for_level(&world, &["n1", "n2"], NEWEST_LEVEL).await;
        // The removed node is now too old to rejoin until it is upgraded.
        let refused = join(&world, "n1", "n3")
            .await
            .expect_err("an outdated node must be refused")
            .to_string();
        assert!(
            refused.contains("install the same release there as on the other members"),
            "{refused}"
        );
        world.kill("n3");
        world.start("n3", &["n1"]).await;
        join(&world, "n1", "n3").await.expect("join failed");
        wait_for_voters(&world, &NAMES, 3).await;
        wait_for_level(&world, &NAMES, NEWEST_LEVEL).await;
    });
}

#[test]
fn bootstrapped_new_version_node_joins_old_version_cluster() {
    World::run(3, |world| async move {
        start_old(&world, "n1", &[]).await;
        world.start("n2", &[]).await;
        wait_for_level(&world, &["n2"], NEWEST_LEVEL).await;
        join(&world, "n1", "n2").await.expect("join failed");
        wait_for_voters(&world, &["n1", "n2"], 2).await;
        sleep(LEVEL_CHECK_WAIT).await;
        assert_eq!(
            status(&world, "n2").await.expect("status request failed").level,
            OLDEST_LIVE_LEVEL
        );
        put(&world, "n2", "k", b"v", None).await.expect("write failed");
        assert_eq!(get(&world, "n1", "k").await.expect("read failed").as_deref(), Some(&b"v"[..]));
        clients::transfer(&world, "n1", "n2").await.expect("transfer to the upgraded node failed");
        put(&world, "n1", "k", b"w", None).await.expect("write failed");
    });
}

#[test]
fn replacement_of_the_last_older_member_keeps_the_level() {
    World::run(1, |world| async move {
        start_old(&world, "n1", &[]).await;
        world.start("n2", &["n1"]).await;
        world.start("n3", &["n1"]).await;
        wait_for_voters(&world, &NAMES, 3).await;
        let level = world.state("n2").unwrap().level();
        clients::transfer(&world, "n1", "n2").await.expect("transfer failed");
        world.kill("n1");
        world.lose_disk("n1");
        start_old(&world, "n1", &["n2"]).await;
        // With a slow log, the leader gets heartbeat responses and checks the versions before the removal commits.
        for _ in 0..50 {
            world.stall_log("n3", Instant::now() + Duration::from_millis(399));
            sleep(Duration::from_millis(400)).await;
        }
        assert_eq!(world.state("n2").unwrap().level(), level);
        wait_for_voters(&world, &NAMES, 3).await;
    });
}
