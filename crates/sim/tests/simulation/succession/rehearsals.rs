//! Copies that must not stop the cluster from which they were made.

use super::*;

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn rehearsal_keeps_out_of_the_backup_of_the_running_cluster() {
    in_both_modes(async |site, world| {
        let bucket = Bucket::new(world.random.clone());
        let backup =
            BackupOptions::new(Arc::new(bucket.clone()), Default::default(), Duration::ZERO);
        for name in ["n1", "n2", "n3", "copy"] {
            world.protect(
                name,
                Protection { backup: Some(backup.clone()), ..Protection::default() },
            );
        }
        site.crash(&NAMES);
        site.start(&NAMES).await;
        site.assert_serves(&NAMES, "old").await;
        let objects = bucket.state().objects.clone();
        recover(world, "n1", "copy").unwrap();
        site.start_copy("copy", "copy").await;
        site.assert_serves(&["copy"], "old").await;
        assert!(!objects.is_empty() && bucket.state().objects == objects);
    });
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn successor_without_the_secret_is_no_evidence() {
    in_both_modes(async |site, world| {
        site.crash(&["n1"]);
        recover(world, "n1", "n1").unwrap();
        let options = NodeOptions { secret: Secret::new("other"), ..site.options("n1") };
        world.try_start("n1", options).await.unwrap();
        site.assert_serves(&LOST, "old").await;
        site.assert_refuses("n1", "cluster secrets differ").await;
        site.crash(&NAMES);
        site.start(&["n1"]).await;
        sleep(SETTLE_TIME).await;
        site.start(&LOST).await;
        site.assert_serves(&LOST, "old").await;
    });
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn rehearsal_on_another_machine_stops_nothing() {
    for (advertised, is_isolated) in [("copy", false), ("n1", false), ("n1", true)] {
        in_both_modes(async |site, world| {
            isolate(world, "copy", if is_isolated { &NAMES } else { &[] });
            recover(world, "n1", "copy").unwrap();
            site.start_copy("copy", advertised).await;
            put_eventually(world, "copy", "owner", b"rehearsal").await;
            world.network.heal();
            site.assert_serves(&NAMES, "old").await;
            site.crash(&NAMES);
            site.start(&LOST).await;
            site.assert_serves(&LOST, "old").await;
            site.assert_serves(&["copy"], "rehearsal").await;
        });
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn rehearsal_in_place_of_a_stopped_member_refuses_until_the_operator_confirms() {
    in_both_modes(async |site, world| {
        recover(world, "n1", "copy").unwrap();
        isolate(world, "copy", &NAMES);
        site.start_copy("copy", "copy").await;
        put_eventually(world, "copy", "owner", b"new").await;
        site.crash(&["n1", "copy"]);
        world.roll_back_disk("n1", world.disk("copy").unwrap());
        for restarted in [&["n1"][..], &LOST, &["n1"], &["n1", "n2"]] {
            site.crash(restarted);
            for name in restarted {
                site.start(&[name]).await;
                sleep(Duration::from_secs(4)).await;
            }
            site.assert_serves(&LOST, "old").await;
            site.assert_refuses("n1", "that still runs").await;
        }
        // It boots first after a power cut, then with an empty record of its role, and then without one.
        for round in 0..3 {
            site.crash(&NAMES);
            site.start(&["n1"]).await;
            sleep(SETTLE_TIME).await;
            site.assert_refuses("n1", "confirm-recovery").await;
            site.start(&LOST).await;
            site.assert_serves(&LOST, "old").await;
            let marker = world.disk("n1").unwrap().open("recovered").unwrap();
            marker.set_len(0).and_then(|()| marker.sync_data()).unwrap();
            if round == 1 {
                let disk = world.disk("n1").unwrap();
                disk.remove("recovered").and_then(|()| disk.sync_dir()).unwrap();
            }
        }
        site.crash(&["n1"]);
        confirm_recovery(&(Arc::new(world.disk("n1").unwrap()) as _)).unwrap();
        site.start(&["n1"]).await;
        site.until_superseded(&LOST).await;
        site.assert_serves(&["n1"], "new").await;
    });
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn copy_that_was_cut_off_and_has_no_writes_stops_nothing() {
    in_both_modes(async |site, world| {
        isolate(world, "n1", &LOST);
        site.crash(&["n1"]);
        recover(world, "n1", "n1").unwrap();
        site.start(&["n1"]).await;
        site.assert_serves(&NAMES, "old").await;
        clients::delete(world, "n1", "missing").await.unwrap();
        assert_eq!(
            world.gateway("n1").unwrap().health().await.problems[0].code,
            "recovery_provisional"
        );
        world.network.heal();
        site.assert_serves(&LOST, "old").await;
        site.assert_refuses("n1", "that still runs").await;
    });
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn node_that_joins_a_rehearsal_stops_nothing_until_an_operator_confirms() {
    in_both_modes(async |site, world| {
        recover(world, "n1", "copy").unwrap();
        site.start_copy("copy", "copy").await;
        put_eventually(world, "copy", "owner", b"rehearsal").await;
        site.crash(&NAMES);
        world.lose_disk("n3");
        world.start("n3", &["copy"]).await;
        site.assert_serves(&["n3"], "rehearsal").await;
        site.start(&["n1", "n2"]).await;
        site.assert_serves(&["n1", "n2"], "old").await;

        // An operator's confirmation on any member is that of its cluster.
        site.crash(&["copy"]);
        confirm_recovery(&(Arc::new(world.disk("copy").unwrap()) as _)).unwrap();
        site.start_copy("copy", "copy").await;
        site.until_superseded(&["n1", "n2"]).await;
    });
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn restored_node_stops_nothing_and_yields_only_until_its_first_write() {
    for has_write in [false, true] {
        in_both_modes(async |site, world| {
            site.crash(&NAMES);
            restore(world, "n1").unwrap();
            site.start(&["n1"]).await;
            site.assert_serves(&["n1"], "old").await;
            if has_write {
                put_eventually(world, "n1", "owner", b"new").await;
            }
            for restarted in [&LOST[..], &["n1"]] {
                site.crash(restarted);
                site.start(restarted).await;
                site.assert_serves(&LOST, "old").await;
                let read = clients::get(world, "n1", "owner").await.ok().flatten();
                assert_eq!(read, has_write.then(|| "new".into()));
                let problems = world.gateway("n1").unwrap().health().await.problems;
                assert_eq!(
                    problems[0].code,
                    if has_write { "old_cluster_running" } else { "split_cluster" }
                );
            }
        });
    }
}

#[test]
fn copy_from_before_the_joins_learns_of_the_other_members() {
    World::run(1, async |world| {
        world.start("n1", &[]).await;
        put_eventually(&world, "n1", "owner", b"old").await;
        recover(&world, "n1", "copy").unwrap();
        world.kill("n1");
        crate::start_three_nodes(&world).await;
        world.kill("n1");
        put_eventually(&world, "n2", "owner", b"later").await;
        world.roll_back_disk("n1", world.disk("copy").unwrap());
        world.start("n1", &[]).await;
        let site = Site { world, is_etcd_mode: false };
        site.assert_serves(&LOST, "later").await;
        site.assert_refuses("n1", "that still runs").await;
    });
}
