//! The checkpoint and the warm-up that bound the time of a replay.

use std::time::Duration;

use conure_harness::incompressible;
use conure_node::actors::node::NodeOptions;
use conure_simulation::client::{put, wait_for, wait_for_voters};
use conure_simulation::environment::options;
use conure_simulation::world::World;
use conure_storage::knobs::{self, Knobs};
use conure_storage::storage::disk::VolumeLimits;
use tokio::time::sleep;

use super::NAMES;

const KEYS: usize = 1_000;

/// A pause that is long enough for a checkpoint.
const CHECKPOINT_DELAY: Duration = Duration::from_secs(130);

/// Returns the options of a node that caches all records, and takes checkpoints only after a delay.
fn roomy_options(name: &str) -> NodeOptions {
    let mut options = options(name, if name == "n1" { &[] } else { &["n1"] });
    options.timing.checkpoint_entries = 100_000;
    (options.timing.checkpoint_bytes, options.store.cache_bytes) = (1 << 30, 64 << 20);
    options
}

/// Starts nodes on volumes, and waits until their store files have `KEYS` records.
async fn start_filled(world: &World, names: &[&str]) {
    world.use_volumes(VolumeLimits::default());
    for name in names {
        world.try_start(name, roomy_options(name)).await.unwrap();
    }
    wait_for_voters(world, names, names.len()).await;
    scatter_puts(world, KEYS).await;
    sleep(CHECKPOINT_DELAY).await;
}

/// Sends `KEYS` puts to this number of keys.
async fn scatter_puts(world: &World, keys: usize) {
    for number in 0..KEYS {
        put(world, "n1", &(number * 7 % keys).to_string(), &incompressible(7, 1_500), None)
            .await
            .unwrap();
    }
}

fn has_awaited_warm_up() -> bool {
    knobs::probes().contains_key("backlog_awaited_warm_up")
}

#[test]
fn log_that_a_slow_volume_cannot_read_in_time_causes_a_checkpoint() {
    for (bytes_per_second, expects_checkpoint) in [(50_000, true), (5_000_000, false)] {
        World::run(1, async |world| {
            let (mut limits, mut options) = (VolumeLimits::default(), options("n1", &[]));
            limits.bytes_per_second = bytes_per_second;
            (options.timing.checkpoint_entries, options.timing.checkpoint_bytes) = (100, 1 << 30);
            options.store.cache_bytes = 64 << 20;
            world.use_volumes(limits);
            world.try_start("n1", options).await.unwrap();
            wait_for_voters(&world, &["n1"], 1).await;
            let checkpoint_after = async |puts: usize| {
                for number in 0..puts {
                    put(&world, "n1", &number.to_string(), &incompressible(7, 30_000), None)
                        .await
                        .unwrap();
                }
                sleep(Duration::from_secs(2)).await;
                world.resource_usage("n1").unwrap().checkpoint_index
            };
            checkpoint_after(0).await;
            // This checkpoint measures the volume.
            let first = checkpoint_after(110).await;
            assert_eq!(checkpoint_after(30).await > first, expects_checkpoint);
        });
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn replay_waits_for_a_warm_up_that_is_short_or_saves_many_reads() {
    // With the shift, this store counts as a large one.
    for (checkpoint_shift, changed_keys, expects_wait) in
        [(6, KEYS, true), (6, 1, false), (0, 1, true)]
    {
        World::run(1, async |world| {
            start_filled(&world, &["n1"]).await;
            scatter_puts(&world, changed_keys).await;
            sleep(Duration::from_secs(2)).await;
            world.crash("n1");
            knobs::set(Knobs { checkpoint_shift, ..Knobs::default() });
            world.try_start("n1", roomy_options("n1")).await.unwrap();
            assert_eq!(has_awaited_warm_up(), expects_wait);
        });
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn backlog_from_the_leader_waits_for_the_warm_up() {
    World::run(1, async |world| {
        start_filled(&world, &NAMES).await;
        world.crash("n3");
        for _ in 0..3 {
            scatter_puts(&world, KEYS).await;
        }
        world.try_start("n3", roomy_options("n3")).await.unwrap();
        assert!(!has_awaited_warm_up(), "there is nothing to replay");
        // Let Raft start, and then hold the warm-up until the entries have arrived.
        sleep(Duration::from_millis(1)).await;
        world.stall_store("n3", tokio::time::Instant::now() + Duration::from_secs(3));
        wait_for(&world, "n3 to catch up", async |world| {
            (world.state("n3")?.applied() == world.state("n1")?.applied()).then_some(())
        })
        .await;
        assert!(has_awaited_warm_up());
    });
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn full_disk_ends_the_warm_up() {
    for free_bytes in [None, Some(0)] {
        World::run(1, async |world| {
            start_filled(&world, &["n1"]).await;
            world.set_free_space("n1", free_bytes);
            while free_bytes.is_some()
                && put(&world, "n1", "0", &incompressible(7, 1_500), None).await.is_ok()
            {
            }
            world.crash("n1");
            world.try_start("n1", roomy_options("n1")).await.unwrap();
            sleep(Duration::from_secs(1)).await;
            assert_eq!(world.is_disk_full("n1"), free_bytes.is_some());
            assert_eq!(knobs::probes().contains_key("warmed_up"), free_bytes.is_none());
        });
    }
}
