//! Scripted runs. Times are simulated, so they do not depend on the machine.

mod outages;
mod repairs;
mod resumption;
mod sharing;

use std::collections::BTreeMap;

use conure_node::actors::backup::Archive;
use conure_node::actors::messages::archive::Target;
use conuredb::types::Operation;
use tokio::time::{Duration, sleep};

use super::fixture::Run;
use super::{OK, REFUSED, SHARED};
use crate::client;
use crate::world::World;

fn script(configure: fn(&mut Run), body: impl AsyncFnOnce(&Run)) {
    World::run(1, async |world| {
        let mut run = Run::new(world);
        configure(&mut run);
        run.start_all().await.unwrap();
        run.settle(&run.names, OK).await.unwrap();
        body(&run).await;
    });
}

/// Returns the longest time from an acknowledgement to its report as backed up.
async fn longest_lag_ms(run: &Run, work: impl Future) -> u64 {
    let mut reported = BTreeMap::new();
    let observe = async {
        loop {
            for metrics in run.names.iter().filter_map(|name| run.world.metrics(name)) {
                reported.entry(metrics.backup_revision.get()).or_insert(run.wall_ms());
                assert_ne!(metrics.backup_state.get(), SHARED);
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        () = observe => {}
        _ = async { (work.await, sleep(Duration::from_secs(5)).await) } => {}
    }
    let lag = |(revision, (_, acknowledged))| {
        reported.range(revision..).next().unwrap().1.saturating_sub(acknowledged)
    };
    run.puts.take().into_iter().map(lag).max().unwrap()
}

#[test]
fn lag_is_a_second_and_three_across_a_failover() {
    script(
        |run| run.bucket.state().delay_ms = 200,
        async |run| {
            let steady = longest_lag_ms(run, run.write_for(10)).await;
            let failover = async {
                run.write_for(2).await;
                run.world.kill("n1");
                run.write_for(4).await;
            };
            let failover = longest_lag_ms(run, failover).await;
            assert!(steady <= 1_000 && failover <= 3_000, "{steady} ms, {failover} ms");
        },
    );
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn idle_cluster_with_a_lease_sends_five_requests_per_audit_and_two_per_follower() {
    script(
        |_| {},
        async |run| {
            client::write(&run.world, "n1", Operation::LeaseGrant { ttl_ms: 3_600_000 }, None)
                .await
                .unwrap();
            sleep(Duration::from_mins(1)).await;
            run.bucket.state().requests = 0;
            sleep(Duration::from_secs(90)).await;
            assert_eq!(run.bucket.state().requests, 2 * (5 + 2 + 2));
        },
    );
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn deposed_leader_does_not_date_its_old_state() {
    script(
        |run| {
            run.options.settings.snapshot_interval = Duration::from_secs(20);
            run.options.settings.max_log_bytes = 0;
        },
        async |run| {
            let (old_revision, _) = run.mark().await;
            run.world.set_paused("n1", true);
            run.isolate("n1");
            // The next leader's writes fall into a gap.
            run.bucket.state().is_down = true;
            sleep(Duration::from_secs(3)).await;
            let leader = client::leader(&run.world, &run.names[1..]).await;
            for _ in 0..300 {
                client::put(&run.world, &leader, "k", b"", None).await.unwrap();
                sleep(Duration::from_millis(100)).await;
            }
            let target = Target::Time(run.wall_ms() - 5_000);
            run.bucket.state().is_down = false;
            run.world.set_paused("n1", false);
            sleep(Duration::from_secs(30)).await;
            let error = run.restore(target).await.unwrap_err();
            assert!(error.contains(&format!("restored is revision {old_revision} ")), "{error}");
        },
    );
}

const HOUR_MS: i64 = 3_600_000;

fn one_node(run: &mut Run) {
    run.names.truncate(1);
}

impl Run {
    fn set_clock_error(&self, error_ms: i64) {
        let step_ms = error_ms - self.clock_error_ms.replace(Some(error_ms)).unwrap_or(0);
        self.world.trace(format_args!("step the clocks by {step_ms} ms"));
        self.names
            .iter()
            .filter_map(|name| self.world.clock(name))
            .for_each(|clock| clock.jump(step_ms));
    }

    /// Writes a key, and returns its revision and a time at which that was current.
    async fn mark(&self) -> (u64, Target) {
        client::leader(&self.world, &self.names).await;
        sleep(Duration::from_secs(2)).await;
        client::put(&self.world, "n1", "k", self.wall_ms().to_string().as_bytes(), None)
            .await
            .unwrap();
        sleep(Duration::from_secs(4)).await;
        (self.world.state("n1").unwrap().revision(), Target::Time(self.wall_ms() - 2_000))
    }

    async fn restore(&self, target: Target) -> Result<u64, String> {
        self.restores().await?.check(target, None).await
    }

    async fn restart_with_clock_error(&self, error_ms: i64) {
        self.world.kill("n1");
        sleep(Duration::from_secs(20)).await;
        self.set_clock_error(error_ms);
        self.start_all().await.unwrap();
    }
}

#[test]
fn any_lost_object_is_repaired_within_a_minute() {
    for part in ["/", "/begin", "/log/", "/0000000", "/end-"] {
        script(one_node, async |run| {
            let (revision, _) = run.mark().await;
            run.bucket.state().objects.retain(|name, _| !name.contains(part));
            sleep(Duration::from_secs(50)).await;
            assert_eq!(run.world.metrics("n1").unwrap().backup_gaps.get(), 1, "{part}");
            assert_eq!(run.restore(Target::Newest).await, Ok(revision), "{part}");
        });
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn idle_cluster_repairs_corrupt_and_unreadable_objects() {
    for (part, is_corrupt) in
        [("/log/", true), ("/log/", false), ("/snapshot/", true), ("/snapshot/", false)]
    {
        script(
            |run| run.options.settings.verify_interval = Duration::from_secs(10),
            async |run| {
                let (revision, _) = run.mark().await;
                let name = run
                    .bucket
                    .state()
                    .objects
                    .keys()
                    .rfind(|it| it.contains(part) && !it.contains("end-"))
                    .unwrap()
                    .clone();
                if is_corrupt {
                    run.bucket.state().objects.insert(name, "other".into());
                } else {
                    run.bucket.state().unreadable.insert(name);
                }
                assert!(run.restore(Target::Newest).await.is_err());
                sleep(Duration::from_secs(12)).await;
                assert_eq!(
                    run.verified_leader(&run.names, OK).unwrap().backup_verified_revision.get(),
                    revision
                );
                assert_eq!(run.restore(Target::Newest).await, Ok(revision));
            },
        );
    }
}

#[test]
fn verification_keeps_its_rate() {
    script(
        |run| {
            one_node(run);
            (run.options.settings.verify_interval, run.options.settings.verify_bytes_per_second) =
                (Duration::from_secs(1), 64 << 10)
        },
        async |run| {
            run.write_for(25).await;
            run.bucket.state().requests = 0;
            sleep(Duration::from_secs(10)).await;
            let requests = run.bucket.state().requests;
            assert!((8..25).contains(&requests), "{requests}");
        },
    );
}

#[test]
fn leader_with_none_of_the_keys_is_refused_even_if_begin_is_lost() {
    script(
        |run| {
            one_node(run);
            run.key.set(1);
        },
        async |run| {
            run.lead_with_stray_key().await.unwrap();
            run.mark().await;
            run.bucket.state().objects.retain(|name, _| !name.ends_with("/begin"));
            run.lead_with_stray_key().await.unwrap();
        },
    );
}

#[test]
fn empty_store_gives_way_to_a_backup_that_appears_later() {
    for (old_restarts, new_restarts, is_merged) in
        [(2, 0, true), (0, 2, true), (2, 0, false), (0, 0, false)]
    {
        script(one_node, async |run| {
            let live = async |restarts| {
                for _ in 0..restarts {
                    run.mark().await;
                    run.restart_with_clock_error(0).await;
                }
                run.mark().await
            };
            live(old_restarts).await;
            let old = std::mem::take(&mut run.bucket.state().objects);
            run.world.crash("n1");
            run.world.lose_disk("n1");
            run.start_all().await.unwrap();
            live(new_restarts).await;
            run.bucket.state().objects.retain(|_, _| is_merged);
            run.bucket.state().objects.extend(old);
            run.mark().await;
            run.until_state(REFUSED).await.unwrap();
            // The comparison is with the new store.
            assert!(run.restore(Target::Newest).await.is_err());
            run.bucket.state().objects.clear();
            sleep(Duration::from_secs(15)).await;
            assert!(
                run.bucket.state().objects.is_empty(),
                "the owner must be able to repair its backup"
            );
        });
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn time_is_exact_around_a_clock_that_was_wrong_for_a_while() {
    for error_ms in [2 * HOUR_MS, -2 * HOUR_MS] {
        script(
            |_| {},
            async |run| {
                let mut marks = Vec::new();
                for error_ms in [0, error_ms, error_ms, 0, 0] {
                    run.set_clock_error(error_ms);
                    marks.push(run.mark().await);
                }
                for (revision, time) in marks {
                    assert_eq!(run.restore(time).await, Ok(revision));
                }
            },
        );
    }
}

#[test]
fn time_is_exact_or_ambiguous_if_a_restart_changed_the_clock() {
    for (error_ms, is_corrected_by_restart) in
        [2 * HOUR_MS, -2 * HOUR_MS].into_iter().flat_map(|ms| [(ms, true), (ms, false)])
    {
        script(one_node, async |run| {
            let mut marks = vec![run.mark().await];
            run.restart_with_clock_error(error_ms).await;
            marks.extend([run.mark().await, run.mark().await]);
            if is_corrected_by_restart {
                run.restart_with_clock_error(0).await
            } else {
                run.set_clock_error(0)
            }
            marks.extend([run.mark().await, run.mark().await]);
            for (revision, time) in marks {
                match run.restore(time).await {
                    Ok(restored) => {
                        assert_eq!(restored, revision, "{error_ms}, {is_corrected_by_restart}")
                    }
                    Err(error) => assert!(
                        error.contains("ambiguous") && error.contains("mean revision"),
                        "{error}"
                    ),
                }
            }
        });
    }
}

#[test]
fn restart_with_a_clock_far_ahead_expires_nothing() {
    let configure = |run: &mut Run| {
        one_node(run);
        (run.options.settings.retention, run.options.settings.snapshot_interval) =
            (Duration::from_secs(200), Duration::from_secs(2));
    };
    script(configure, async |run| {
        let [(first, _), ..] = [run.mark().await, run.mark().await, run.mark().await];
        run.restart_with_clock_error(9_000 * HOUR_MS).await;
        run.write_for(25).await;
        assert_eq!(run.restore(Target::Revision(first)).await, Ok(first));
        sleep(Duration::from_secs(200)).await;
        assert!(run.restore(Target::Revision(first)).await.is_err());
    });
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn start_and_restore_cost_the_same_in_an_old_bucket() {
    let configure = |run: &mut Run| {
        one_node(run);
        (run.options.settings.retention, run.options.settings.snapshot_interval) =
            (Duration::ZERO, Duration::from_secs(10));
        run.options.settings.interval = Duration::from_millis(10);
        run.bucket.state().page_names = 20;
    };
    script(configure, async |run| {
        let (archive, mut costs) =
            (Archive { location: run.options.location.clone(), keys: run.keys() }, Vec::new());
        for seconds in [15, 100] {
            run.write_for(seconds).await;
            sleep(Duration::from_secs(15)).await;
            run.bucket.state().requests = 0;
            archive.catalog_for(Target::Newest, None).await.unwrap();
            run.restart_with_clock_error(0).await;
            run.until_state(OK).await.unwrap();
            costs.push(run.bucket.state().requests);
        }
        assert!(costs[1] <= costs[0] + 10, "{costs:?}");
    });
}

#[test]
fn listing_outlasts_slow_pages_and_throttling() {
    script(one_node, async |run| {
        run.write_for(30).await;
        run.world.kill("n1");
        {
            let state = &mut *run.bucket.state();
            (state.page_names, state.delay_ms, state.throttled) = (1, 5_000, 8);
        }
        let archive = Archive { location: run.options.location.clone(), keys: run.keys() };
        assert!(archive.catalog().await.unwrap().inventory(&archive).objects > 50);
    });
}

#[test]
fn empty_store_with_an_earlier_claim_is_not_restored_unasked() {
    script(one_node, async |run| {
        let old = std::mem::take(&mut run.bucket.state().objects);
        run.world.crash("n1");
        run.world.lose_disk("n1");
        run.set_clock_error(-HOUR_MS);
        run.start_all().await.unwrap();
        run.mark().await;
        run.restart_with_clock_error(-HOUR_MS).await;
        run.mark().await;
        run.bucket.state().objects.extend(old);
        assert!(run.restore(Target::Newest).await.unwrap_err().contains("--timeline"));
        run.until_state(SHARED).await.unwrap();
    });
}

#[test]
fn new_leader_waits_while_it_cannot_read_which_key_is_in_use() {
    script(one_node, async |run| {
        let objects = run.bucket.state().objects.clone();
        run.bucket.state().unreadable = objects.keys().cloned().collect();
        run.restart_with_clock_error(0).await;
        run.mark().await;
        assert!(run.bucket.state().objects == objects);
        run.bucket.state().unreadable.clear();
        run.until_state(OK).await.unwrap();
    });
}

#[test]
fn step_counts_although_the_newest_cluster_was_restored_to_before_it() {
    let configure = |run: &mut Run| {
        one_node(run);
        run.options.settings.restore_if_empty = true;
    };
    script(configure, async |run| {
        run.mark().await;
        let early = run.bucket.state().objects.clone();
        let [_, (_, time)] = [run.mark().await, run.mark().await];
        run.set_clock_error(6_000);
        run.mark().await;
        run.world.crash("n1");
        run.world.lose_disk("n1");
        let all = std::mem::replace(&mut run.bucket.state().objects, early);
        run.start_all().await.unwrap();
        run.mark().await;
        run.bucket.state().objects.extend(all);
        assert!(run.restore(time).await.unwrap_err().contains("ambiguous"));
    });
}
