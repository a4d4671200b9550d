//! A member catches up by the cheapest way, and an interrupted snapshot is not sent again.

use std::time::Duration;

use conure_harness::incompressible;
use conure_node::actors::node::NodeOptions;
use conure_node::actors::raft::context::RaftTiming;
use conure_simulation::client::{get, leader, status, transfer, wait_for, wait_for_voters};
use conure_simulation::environment::options;
use conure_simulation::world::World;
use tokio::time::sleep;

use super::{other_nodes, put_eventually};

pub const FOUNDERS: [&str; 3] = ["n1", "n2", "n3"];
const VALUES: u64 = 256;
const VALUE_BYTES: usize = 32 << 10;
const STORE_BYTES: u64 = VALUES * VALUE_BYTES as u64;

/// The snapshot is the last checkpoint, which lacks a few values.
const MIN_SENT_BYTES: u64 = STORE_BYTES * 4 / 5;

/// A whole transfer takes 21 s.
const RATE: u64 = 384 << 10;

pub async fn start(world: &World, name: &str) {
    let defaults = options(name, if name == "n1" { &[] } else { &FOUNDERS });
    let timing = RaftTiming { snapshot_bytes_per_second: RATE, ..defaults.timing };
    world.try_start(name, NodeOptions { timing, ..defaults }).await.expect("node failed to start");
}

/// Starts three nodes with a store whose log is purged.
pub async fn start_cluster(world: &World) {
    for name in FOUNDERS {
        start(world, name).await;
    }
    wait_for_voters(world, &FOUNDERS, 3).await;
    for number in 0..VALUES {
        put_eventually(world, "n1", &format!("k{number}"), &incompressible(number, VALUE_BYTES))
            .await;
    }
    sleep(Duration::from_secs(2)).await;
}

/// Writes enough small values through `via` for two checkpoints, and waits for the purge.
pub async fn write_past_checkpoints(world: &World, via: &str) {
    for number in 0..100_u8 {
        put_eventually(world, via, "counter", &[number]).await;
    }
    sleep(Duration::from_secs(1)).await;
}

fn sent_bytes(world: &World) -> u64 {
    FOUNDERS
        .iter()
        .filter_map(|name| world.metrics(name))
        .map(|it| it.snapshot_sent_bytes.get())
        .sum()
}

/// Has `n4` join, and interrupts it after each few seconds. Returns the bytes that the running founders have sent.
fn join_despite(interrupt: impl AsyncFn(&World, u32) + 'static) -> u64 {
    let (sent, _trace) = World::run(1, move |world| async move {
        start_cluster(&world).await;
        start(&world, "n4").await;
        for round in 0..3 {
            sleep(Duration::from_secs(3)).await;
            assert!(
                world.state("n4").is_some_and(|state| state.revision() == 0),
                "the transfer has ended before round {round}, at {:?}",
                world.elapsed()
            );
            interrupt(&world, round).await;
            let via =
                FOUNDERS.into_iter().find(|name| world.is_running(name)).expect("a founder runs");
            write_past_checkpoints(&world, via).await;
        }
        wait_for(&world, "the snapshot", async |world| {
            get(world, "n4", "counter").await.ok()?.filter(|it| it[..] == [99])
        })
        .await;
        for number in 0..VALUES {
            let read = get(&world, "n4", &format!("k{number}")).await.expect("read failed");
            assert!(
                read.is_some_and(|read| read == incompressible(number, VALUE_BYTES)),
                "k{number}"
            );
        }
        wait_for(&world, "the removal of its file", async |world| {
            world
                .disk("n4")?
                .file_names()
                .iter()
                .all(|name| !name.starts_with("incoming"))
                .then_some(())
        })
        .await;
        sent_bytes(&world)
    });
    sent
}

#[test]
fn snapshot_continues_after_a_change_of_leader() {
    let sent = join_despite(async |world, _| {
        let old = leader(world, &FOUNDERS).await;
        transfer(world, &old, other_nodes(&old)[0])
            .await
            .expect("the transfer of leadership failed");
    });
    assert!((MIN_SENT_BYTES..STORE_BYTES * 21 / 20).contains(&sent), "{sent}");
}

#[test]
fn snapshot_continues_after_a_crash_or_a_power_cut_of_the_receiver() {
    let sent = join_despite(async |world, round| {
        if round == 1 {
            world.kill("n4")
        } else {
            world.crash("n4")
        }
        sleep(Duration::from_secs(5)).await;
        start(world, "n4").await;
    });
    assert!((MIN_SENT_BYTES..STORE_BYTES + 3 * RATE + STORE_BYTES / 20).contains(&sent), "{sent}");
}

#[test]
fn snapshot_continues_after_a_long_outage_of_the_network() {
    let sent = join_despite(async |world, _| {
        super::isolate(world, "n4", &FOUNDERS);
        FOUNDERS.iter().for_each(|name| world.network.reset(name, "n4"));
        sleep(Duration::from_secs(15)).await;
        world.network.heal();
    });
    assert!((MIN_SENT_BYTES..STORE_BYTES * 21 / 20).contains(&sent), "{sent}");
}

#[test]
fn snapshot_continues_after_a_change_of_leader_and_then_an_outage() {
    let sent = join_despite(async |world, round| {
        if round == 0 {
            let old = leader(world, &FOUNDERS).await;
            transfer(world, &old, other_nodes(&old)[0]).await.expect("the transfer failed");
            sleep(Duration::from_secs(1)).await;
            super::isolate(world, "n4", &FOUNDERS);
            FOUNDERS.iter().for_each(|name| world.network.reset(name, "n4"));
            sleep(Duration::from_secs(15)).await;
            // The new leader reaches the member before the source does.
            world.network.heal();
            super::isolate(world, "n4", &[&old]);
            sleep(Duration::from_secs(3)).await;
            world.network.heal();
        }
    });
    assert!((MIN_SENT_BYTES..STORE_BYTES * 21 / 20).contains(&sent), "{sent}");
}

#[test]
fn snapshot_starts_again_if_its_source_is_gone() {
    let sent = join_despite(async |world, round| {
        if round == 0 {
            world.kill(&leader(world, &FOUNDERS).await);
        }
    });
    assert!(sent >= MIN_SENT_BYTES, "{sent}");
}

#[test]
fn every_node_keeps_the_log_for_an_absent_member_while_that_is_cheaper_than_a_snapshot() {
    for (missed_values, needs_snapshot) in [(VALUES / 4, false), (3 * VALUES, true)] {
        World::run(2, move |world| async move {
            start_cluster(&world).await;
            let old_leader = leader(&world, &FOUNDERS).await;
            let [absent, successor] = other_nodes(&old_leader)[..] else {
                panic!("there are three nodes")
            };
            let applied = status(&world, absent).await.expect("it runs").applied_index;
            world.kill(absent);
            for number in 0..missed_values {
                put_eventually(
                    &world,
                    successor,
                    &format!("k{}", number % VALUES),
                    &incompressible(number + 1, VALUE_BYTES),
                )
                .await;
            }
            write_past_checkpoints(&world, successor).await;
            for name in [&*old_leader, successor] {
                let first_index = status(&world, name).await.expect("it runs").first_log_index;
                assert_eq!(
                    first_index > applied + 1,
                    needs_snapshot,
                    "{name} begins at {first_index}"
                );
            }
            if needs_snapshot {
                return;
            }
            world.kill(&old_leader);
            // The survivor has no quorum, and after its restart no leader tells it what the others need.
            world.kill(successor);
            start(&world, successor).await;
            sleep(Duration::from_mins(1)).await;
            start(&world, absent).await;
            put_eventually(&world, absent, "back", b"").await;
            assert_eq!(sent_bytes(&world), 0);
        });
    }
}

#[test]
fn followers_keep_the_log_after_the_checkpoint_that_the_leader_would_send() {
    World::run(1, |world| async move {
        let defaults = options("n1", &[]);
        let timing = RaftTiming { checkpoint_entries: 10_000, ..defaults.timing };
        world
            .try_start("n1", NodeOptions { timing, ..defaults })
            .await
            .expect("node failed to start");
        start(&world, "n2").await;
        wait_for_voters(&world, &["n1", "n2"], 2).await;
        for number in 0..VALUES {
            let value = incompressible(number, VALUE_BYTES);
            put_eventually(&world, "n1", &format!("k{number}"), &value).await;
        }
        sleep(Duration::from_secs(2)).await;
        write_past_checkpoints(&world, "n1").await;
        // A purge removes only a few segments at a time.
        sleep(Duration::from_secs(30)).await;
        let checkpoint = |name| world.metrics(name).expect("it runs").snapshot_index.get();
        assert!(checkpoint("n2") > checkpoint("n1") + 20);
        let first_index = status(&world, "n2").await.expect("it runs").first_log_index;
        assert_eq!(first_index, checkpoint("n1") + 1);
    });
}
