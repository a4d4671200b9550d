//! Long uploads and verifications, which must continue after a change of leader, a restart, or an outage of the location.

use conuredb::metrics::Metrics;
use tokio::time::{Duration, sleep};

use super::{OK, Run};
use crate::client;
use crate::world::World;

/// The store has about this many parts, each of one chunk.
const PARTS: u64 = 40;
const PART_BYTES: u64 = 256 << 10;

#[derive(Clone, Copy, Debug)]
enum Interruption {
    NewLeader,
    Restart,
    Outage,
}

/// Runs `body` when a cluster with data has just begun to upload its first snapshot. A part takes a second to upload or to verify.
fn with_large_store(retention: Duration, body: impl AsyncFnOnce(&Run)) {
    World::run(1, async |world| {
        let mut run = Run::new(world);
        run.key.set(1);
        run.options.object_bytes = 100_000;
        run.options.settings.verify_bytes_per_second = PART_BYTES;
        run.options.settings.retention = retention;
        run.options.settings.snapshot_interval = Duration::from_secs(30);
        run.start_all().await.unwrap();
        run.bucket.state().is_down = true;
        run.bucket.state().objects.clear();
        for number in 0..PARTS * PART_BYTES / 8_192 {
            let words = (0..1_024).flat_map(|_| run.world.random.next_u64().to_le_bytes());
            let (key, value) = (format!("k{number}"), Vec::from_iter(words));
            client::put(&run.world, "n1", &key, &value, None).await.unwrap();
        }
        // The last entry is then the blank one of a new leader, which the log in the location does not include.
        interrupt(&run, Interruption::NewLeader).await;
        run.bucket.heal();
        run.bucket.state().is_slow = true;
        body(&run).await;
    });
}

async fn until(condition: impl Fn() -> bool) {
    for _ in 0..100_000 {
        if condition() {
            return;
        }
        sleep(Duration::from_millis(100)).await;
    }
    panic!("the condition never held");
}

fn stored(run: &Run, pattern: &str) -> u64 {
    run.bucket.state().objects.keys().filter(|name| name.contains(pattern)).count() as u64
}

fn sum(run: &Run, value: impl Fn(&Metrics) -> u64) -> u64 {
    run.names.iter().filter_map(|name| run.world.metrics(name)).map(|it| value(&it)).sum()
}

fn verified_parts(run: &Run) -> u64 {
    sum(run, |it| it.backup_verified_bytes.get()) / PART_BYTES
}

/// Interrupts the leader's work. Returns the number of verified parts that the metrics no longer count.
async fn interrupt(run: &Run, interruption: Interruption) -> u64 {
    let (leader, counted) = (client::leader(&run.world, &run.names).await, verified_parts(run));
    match interruption {
        Interruption::NewLeader => {
            let other = run.names.iter().find(|name| **name != leader).unwrap();
            client::transfer(&run.world, &leader, other).await.unwrap();
        }
        Interruption::Restart => {
            run.names.iter().for_each(|name| run.world.kill(name));
            run.start_all().await.unwrap();
            return counted;
        }
        Interruption::Outage => {
            run.bucket.state().is_down = true;
            sleep(Duration::from_secs(45)).await;
            run.bucket.state().is_down = false;
        }
    }
    0
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn upload_starts_again_only_if_its_source_has_restarted() {
    for interruption in [Interruption::NewLeader, Interruption::Outage, Interruption::Restart] {
        with_large_store(Duration::ZERO, async |run| {
            until(|| stored(run, "/snapshot/") > PARTS / 2).await;
            interrupt(run, interruption).await;
            run.settle(&run.names, OK).await.unwrap();
            let is_repeated = stored(run, "/snapshot/") > PARTS * 11 / 10;
            assert_eq!(
                is_repeated,
                matches!(interruption, Interruption::Restart),
                "{interruption:?}"
            );
            assert_eq!(stored(run, "/end-"), 1);
            run.restores().await.unwrap().check(super::Target::Newest, None).await.unwrap();
        });
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn verification_continues_and_is_not_repeated_by_the_next_leader() {
    for interruption in [Interruption::NewLeader, Interruption::Outage, Interruption::Restart] {
        with_large_store(Duration::ZERO, async |run| {
            until(|| verified_parts(run) > PARTS / 2).await;
            let uncounted = interrupt(run, interruption).await;
            run.settle(&run.names, OK).await.unwrap();
            let parts = verified_parts(run);
            assert!(
                (PARTS - 1..PARTS * 12 / 10).contains(&(uncounted + parts)),
                "{interruption:?}: {parts}"
            );
            let verified_at = sum(run, |it| it.backup_verified_timestamp.get());
            sleep(Duration::from_secs(5)).await;
            interrupt(run, Interruption::NewLeader).await;
            sleep(Duration::from_mins(1)).await;
            assert_eq!(verified_parts(run), parts);
            assert_eq!(sum(run, |it| it.backup_verified_timestamp.get()), verified_at);
        });
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn resumed_verification_finds_damage_and_ignores_a_corrupt_position() {
    for damaged in ["/0000035", "/position/"] {
        with_large_store(Duration::ZERO, async |run| {
            until(|| verified_parts(run) > PARTS / 2).await;
            run.names.iter().for_each(|name| run.world.kill(name));
            sleep(Duration::from_secs(5)).await;
            for (_, object) in
                run.bucket.state().objects.iter_mut().filter(|it| it.0.contains(damaged))
            {
                object.truncate(object.len() - 1);
            }
            run.start_all().await.unwrap();
            run.settle(&run.names, OK).await.unwrap();
            assert_eq!(stored(run, "/end-"), if damaged == "/position/" { 1 } else { 2 });
            assert!(verified_parts(run) >= PARTS - 1);
        });
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn retention_deletes_although_no_leader_lasts_for_a_whole_read() {
    with_large_store(Duration::from_secs(20), async |run| {
        until(|| stored(run, "/end-") > 0).await;
        run.bucket.state().is_slow = false;
        client::put(&run.world, "n1", "later", b"1", None).await.unwrap();
        until(|| stored(run, "/end-") > 1).await;
        // More timelines would be followed by a new snapshot.
        for _ in 0..7 {
            sleep(Duration::from_secs(25)).await;
            interrupt(run, Interruption::NewLeader).await;
        }
        assert_eq!(stored(run, "/end-"), 1);
        assert!(stored(run, "/position/") <= stored(run, "/begin") * 2);
    });
}
