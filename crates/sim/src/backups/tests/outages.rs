//! A location that is down or slow while the leader changes or purges its log. The backup must continue without a gap.

use conure_node::actors::messages::archive::Target;
use conuredb::types::{Condition, Lifetime, Operation};
use tokio::time::{Duration, sleep};

use super::{OK, Run, script};
use crate::backups::progress::while_catching_up;
use crate::client;
use crate::world::World;

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn followers_keep_the_log_through_an_outage_and_a_failover() {
    script(
        |_| {},
        async |run| {
            run.write_for(1).await;
            run.bucket.state().is_down = true;
            run.write_for(15).await;
            let puts = run.puts.borrow().len();
            // About half of the 160 operations are puts.
            assert!(puts > 55, "the outage must not delay writes, but only {puts} succeeded");
            run.world.kill("n1");
            run.bucket.state().is_down = false;
            run.write_for(15).await;
            run.restores().await.unwrap().check(Target::Revision(20), None).await.unwrap();
            for name in ["n2", "n3"] {
                assert!(client::status(&run.world, name).await.unwrap().first_log_index > 100);
            }
        },
    );
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn leader_that_joined_during_an_outage_reads_the_log_of_another_member() {
    for (is_idle, is_leader_lost) in [(false, false), (false, true), (true, false)] {
        script(
            |run| run.options.object_bytes = 4_000,
            async |run| {
                let world = &run.world;
                // The log is purged, so that the new member needs a snapshot.
                run.write_for(15).await;
                run.settle(&run.names, OK).await.unwrap();
                run.bucket.state().is_down = true;
                run.write_for(15).await;
                run.start("n4").await.unwrap();
                client::wait_for_voters(world, &["n1", "n2", "n3", "n4"], 4).await;
                client::transfer(world, "n1", "n4").await.unwrap();
                if is_leader_lost {
                    world.network.hang("n1");
                }
                run.write_for(if is_idle { 0 } else { 2 }).await;
                run.bucket.state().is_down = false;
                run.settle(&["n4"], OK).await.unwrap();
                let restores = run.restores().await.unwrap();
                let inventory = restores.catalog.inventory(&restores.archive);
                assert_eq!(inventory.ranges.len(), 1, "{inventory:?}");
                let newest = world.state("n4").unwrap().revision();
                for revision in (newest / 2..newest).step_by(10).chain([newest]) {
                    restores.check(Target::Revision(revision), None).await.unwrap();
                }
            },
        );
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn entries_of_other_members_end_at_the_revision_that_their_object_names() {
    World::run(1, async |world| Run::new(world).purge_during_uploads().await.unwrap());
}

#[test]
fn late_timeline_of_a_deposed_leader_sorts_below_that_of_its_successor() {
    World::run(1, async |world| {
        let mut run = Run::new(world);
        run.late_timeline().await.unwrap();
        let mut timelines =
            Vec::from_iter(run.bucket.state().objects.keys().filter_map(|name| {
                name.split_once("/log/").map(|(timeline, _)| timeline.to_owned())
            }));
        timelines.dedup();
        let has_tie = timelines.windows(2).any(|pair| pair[0][..8] == pair[1][..8]);
        assert!(has_tie, "no two timelines with data have the same number: {timelines:?}");
    });
}

#[test]
fn long_log_on_a_slow_link_is_reported_until_it_is_uploaded() {
    script(
        |run| run.options.object_bytes = 4_000,
        async |run| {
            let world = &run.world;
            run.bucket.state().delay_ms = 400;
            // These writes fill the log, but create no revision.
            for _ in 0..60 {
                let operation = Operation::Put {
                    key: client::key_of("missing"),
                    value: vec![0; 5_000].into(),
                    condition: Condition::ModRevision(1),
                    lifetime: Lifetime::Unbounded,
                };
                client::write(world, "n1", operation, None).await.unwrap();
            }
            client::put(world, "n1", "last", b"1", None).await.unwrap();
            let (metrics, gateway) = (world.metrics("n1").unwrap(), world.gateway("n1").unwrap());
            let wait = async || {
                sleep(Duration::from_secs(15)).await;
                if metrics.backup_revision.get() == metrics.revision.get() {
                    return Ok(());
                }
                let problems = gateway.health().await.problems;
                assert!(problems.iter().any(|it| it.code == "backup_failing"), "{problems:?}");
                Err("the backup is behind".to_owned())
            };
            let started = world.elapsed();
            while_catching_up(world, &run.bucket, &run.names, &wait).await.unwrap();
            assert!(world.elapsed() - started >= Duration::from_secs(30), "one wait was enough");

            run.bucket.state().is_down = true;
            client::put(world, "n1", "last", b"2", None).await.unwrap();
            let started = world.elapsed();
            while_catching_up(world, &run.bucket, &run.names, &wait).await.unwrap_err();
            assert!(world.elapsed() - started < Duration::from_secs(30), "nothing was uploaded");
        },
    );
}
