//! The checkpoint and the warm-up that bound the time of a replay.

use std::time::Duration;

use conure_simulation::client::{put, wait_for_voters};
use conure_simulation::environment::options;
use conure_simulation::world::World;
use conuredb::knobs::{self, Knobs};
use conuredb::storage::disk::VolumeLimits;
use tokio::time::sleep;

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
                    put(&world, "n1", &number.to_string(), &[7; 30_000], None).await.unwrap();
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
fn replay_waits_for_a_warm_up_that_is_short_or_saves_many_reads() {
    const KEYS: usize = 1_000;
    // With the shift, this store counts as a large one.
    for (checkpoint_shift, changed_keys, expects_wait) in
        [(6, KEYS, true), (6, 1, false), (0, 1, true)]
    {
        World::run(1, async |world| {
            let mut options = options("n1", &[]);
            options.timing.checkpoint_entries = 100_000;
            (options.timing.checkpoint_bytes, options.store.cache_bytes) = (1 << 30, 64 << 20);
            world.use_volumes(VolumeLimits::default());
            world.try_start("n1", options.clone()).await.unwrap();
            wait_for_voters(&world, &["n1"], 1).await;
            // The first pause is long enough for a checkpoint.
            for (keys, pause_seconds) in [(KEYS, 130), (changed_keys, 2)] {
                for number in 0..KEYS {
                    let key = (number * 7 % keys).to_string();
                    put(&world, "n1", &key, &[7; 1_500], None).await.unwrap();
                }
                sleep(Duration::from_secs(pause_seconds)).await;
            }
            world.crash("n1");
            knobs::set(Knobs { checkpoint_shift, ..Knobs::default() });
            world.try_start("n1", options).await.unwrap();
            assert_eq!(knobs::probes().contains_key("backlog_awaited_warm_up"), expects_wait);
        });
    }
}
