//! A recovered cluster replaces the old one, and a rehearsal does not.

use std::sync::Arc;
use std::time::Duration;

use conure_simulation::backups::bucket::Bucket;
use conure_simulation::client::{self as clients, wait_for};
use conure_simulation::environment::raft_addr;
use conure_simulation::recovery::{is_superseded, recover, restore};
use conure_simulation::world::World;
use conuredb::actors::backup::BackupOptions;
use conuredb::actors::membership::confirm_recovery;
use conuredb::actors::messages::Join;
use conuredb::actors::node::{NodeOptions, Protection, Secret};
use conuredb::actors::raft::state_machine::stored_members;
use conuredb::storage::disk::Disk;
use conuredb::types::AskedBy;
use tokio::time::sleep;

use super::{NAMES, isolate, listed_options, put_eventually};

const LOST: [&str; 2] = ["n2", "n3"];

/// Longer than every check and its retries.
const SETTLE_TIME: Duration = Duration::from_secs(12);

/// A cluster of three in which `owner` is `old`.
struct Site {
    world: World,
    is_etcd_mode: bool,
}

fn in_both_modes(script: impl AsyncFn(&Site, &World)) {
    for is_etcd_mode in [false, true] {
        World::run(u64::from(is_etcd_mode), async |world| {
            let site = Site { world, is_etcd_mode };
            site.start(&NAMES).await;
            clients::wait_for_voters(&site.world, &NAMES, 3).await;
            put_eventually(&site.world, "n1", "owner", b"old").await;
            sleep(Duration::from_secs(1)).await;
            script(&site, &site.world).await;
        });
    }
}

impl Site {
    fn options(&self, name: &str) -> NodeOptions {
        listed_options(name, self.is_etcd_mode)
    }

    async fn start(&self, names: &[&str]) {
        for name in names {
            self.world.try_start(name, self.options(name)).await.unwrap();
        }
    }

    /// Recovers `n1` in place, and sets `owner` to `new` there.
    async fn recover(&self) {
        self.world.kill("n1");
        recover(&self.world, "n1", "n1").unwrap();
        self.start(&["n1"]).await;
        put_eventually(&self.world, "n1", "owner", b"new").await;
    }

    /// Starts a copy of `n1` on another machine.
    async fn start_copy(&self, machine: &str, advertised: &str) {
        let (raft_addr, raft_advertise_addr) = (raft_addr(machine), Some(raft_addr(advertised)));
        let options = NodeOptions { raft_addr, raft_advertise_addr, ..self.options("n1") };
        self.world.try_start(machine, options).await.unwrap();
    }

    fn crash(&self, names: &[&str]) {
        names.iter().for_each(|name| self.world.crash(name));
    }

    async fn until_superseded(&self, names: &[&str]) {
        for name in names {
            wait_for(&self.world, "the stop", async |it| is_superseded(it, name).then_some(()))
                .await;
            self.world.crash(name);
        }
    }

    async fn assert_serves(&self, names: &[&str], owner: &str) {
        sleep(SETTLE_TIME).await;
        assert_eq!(self.world.all_fatal_errors(), [""; 0]);
        for name in names {
            assert_eq!(clients::get(&self.world, name, "owner").await.unwrap().unwrap(), owner);
        }
    }

    async fn assert_refuses(&self, name: &str, reason: &str) {
        let error = clients::get(&self.world, name, "owner").await.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn returning_members_stop_for_good_and_rejoin_empty() {
    in_both_modes(async |site, world| {
        site.crash(&LOST);
        site.recover().await;
        site.start(&LOST).await;
        for name in LOST {
            site.assert_refuses(name, "was superseded").await;
        }
        site.until_superseded(&LOST).await;
        site.assert_serves(&["n1"], "new").await;

        site.crash(&["n1"]);
        for name in LOST {
            let files = world.disk(name).unwrap().contents();
            let error = world.try_start(name, site.options(name)).await.unwrap_err();
            assert!(error.to_string().contains("To rejoin"), "{error}");
            assert!(world.disk(name).unwrap().contents() == files);
            world.lose_disk(name);
        }
        site.start(&NAMES).await;
        site.assert_serves(&NAMES, "new").await;
    });
}

#[test]
fn node_that_crashed_while_joining_does_not_take_itself_for_the_recovered_one() {
    in_both_modes(async |site, world| {
        site.crash(&NAMES);
        recover(world, "n1", "n4").unwrap();
        site.start_copy("n4", "n4").await;
        put_eventually(world, "n4", "owner", b"new").await;
        // The snapshot arrives first, and has the recovered node as the only member.
        world.network.set_round_trip("n3", "n4", Duration::from_millis(50));
        world.lose_disk("n3");
        world.start("n3", &["n4"]).await;
        let members = || stored_members(&world.state("n3").unwrap()).unwrap();
        while members().is_empty() {
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(members().len(), 1);
        site.crash(&["n3", "n4"]);

        site.start(&["n1", "n2"]).await;
        put_eventually(world, "n2", "owner", b"later").await;
        world.start("n3", &["n4"]).await;
        sleep(SETTLE_TIME).await;
        site.start_copy("n4", "n4").await;
        sleep(SETTLE_TIME).await;
        assert_eq!(clients::get(world, "n3", "owner").await.unwrap().unwrap(), "new");
    });
}

#[test]
fn quorum_that_is_back_before_the_first_start_is_not_replaced() {
    in_both_modes(async |site, world| {
        site.crash(&NAMES);
        recover(world, "n1", "n1").unwrap();
        site.start(&LOST).await;
        put_eventually(world, "n2", "owner", b"later").await;
        site.start(&["n1"]).await;
        site.assert_serves(&LOST, "later").await;
        site.assert_refuses("n1", "that still runs").await;
    });
}

#[test]
fn confirmation_lasts_although_a_stranger_has_an_old_address() {
    in_both_modes(async |site, world| {
        site.crash(&LOST);
        let disk = world.disk("n3").unwrap();
        world.lose_disk("n3");
        world
            .try_start("n3", NodeOptions { secret: Secret::new("other"), ..site.options("n3") })
            .await
            .unwrap();
        site.recover().await;
        site.crash(&NAMES);
        world.roll_back_disk("n3", disk);
        site.start(&["n2", "n3", "n1"]).await;
        site.until_superseded(&LOST).await;
        site.assert_serves(&["n1"], "new").await;
    });
}

#[test]
fn old_members_elect_no_leader_before_a_distant_successor_answers() {
    in_both_modes(async |site, world| {
        site.crash(&LOST);
        site.recover().await;
        for name in LOST {
            world.network.set_round_trip("n1", name, Duration::from_millis(250));
            let mut options = site.options(name);
            options.timing.election_timeout_max = Duration::from_secs(1);
            world.try_start(name, options).await.unwrap();
        }
        site.assert_refuses("n2", "was superseded").await;
    });
}

#[test]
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
fn partitioned_majority_stops_and_the_decision_can_be_reversed() {
    in_both_modes(async |site, world| {
        isolate(world, "n1", &LOST);
        let original = world.disk("n1").unwrap().fork();
        site.recover().await;
        put_eventually(world, "n2", "owner", b"later").await;
        site.crash(&["n1"]);
        world.network.heal();
        site.start(&["n1"]).await;
        site.until_superseded(&LOST).await;
        site.assert_serves(&["n1"], "new").await;

        site.crash(&["n1"]);
        world.roll_back_disk("n1", original);
        LOST.iter().for_each(|name| world.disk(name).unwrap().remove("superseded").unwrap());
        site.start(&NAMES).await;
        site.assert_serves(&NAMES, "later").await;
    });
}

#[test]
fn any_member_of_any_later_successor_is_evidence() {
    in_both_modes(async |site, world| {
        site.crash(&LOST);
        site.recover().await;
        site.recover().await;
        world.lose_disk("n2");
        site.start(&["n2"]).await;
        site.assert_serves(&["n2"], "new").await;
        site.crash(&["n1"]);
        site.start(&["n3"]).await;
        site.until_superseded(&["n3"]).await;
    });
}

#[test]
fn sole_voter_serves_nothing_after_its_learner_was_recovered() {
    World::run(1, async |world| {
        world.start("n1", &[]).await;
        world.start("n2", &[]).await;
        let join = Join { voter: false, ..clients::join_request("n2", AskedBy::Operator) };
        wait_for(&world, "a join", async |it| {
            clients::send_join(it, "n1", join.clone()).await.ok()
        })
        .await;
        sleep(Duration::from_secs(2)).await;
        ["n1", "n2"].iter().for_each(|name| world.kill(name));
        recover(&world, "n2", "n2").unwrap();
        world.start("n2", &[]).await;
        put_eventually(&world, "n2", "owner", b"new").await;
        world.network.set_round_trip("n1", "n2", Duration::from_millis(80));
        world.start("n1", &[]).await;
        wait_for(&world, "the stop", async |world| {
            clients::get(world, "n1", "owner").await.unwrap_err();
            is_superseded(world, "n1").then_some(())
        })
        .await;
    });
}

#[test]
fn recovery_at_another_address_serves_and_reports_the_old_cluster() {
    in_both_modes(async |site, world| {
        site.crash(&NAMES);
        recover(world, "n1", "copy").unwrap();
        site.start_copy("copy", "copy").await;
        put_eventually(world, "copy", "owner", b"new").await;
        site.start(&LOST).await;
        site.assert_serves(&["copy"], "new").await;
        let problems = async || world.gateway("copy").unwrap().health().await.problems;
        assert_eq!(problems().await[0].code, "old_cluster_running");
        site.crash(&LOST);
        sleep(SETTLE_TIME).await;
        assert_eq!(problems().await, []);
    });
}

#[test]
fn successor_without_the_secret_is_no_evidence() {
    in_both_modes(async |site, world| {
        site.crash(&["n1"]);
        recover(world, "n1", "n1").unwrap();
        let options = NodeOptions { secret: Secret::new("other"), ..site.options("n1") };
        world.try_start("n1", options).await.unwrap();
        site.assert_serves(&LOST, "old").await;
        site.assert_refuses("n1", "cluster secrets differ").await;
        site.crash(&["n1"]);
        site.start(&["n1"]).await;
        site.assert_serves(&LOST, "old").await;
    });
}

#[test]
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
        // It boots first after a power cut, the second time with a damaged record of its role.
        for _ in 0..2 {
            site.crash(&NAMES);
            site.start(&["n1"]).await;
            sleep(SETTLE_TIME).await;
            site.assert_refuses("n1", "confirm-recovery").await;
            site.start(&LOST).await;
            site.assert_serves(&LOST, "old").await;
            let marker = world.disk("n1").unwrap().open("recovered").unwrap();
            marker.set_len(0).and_then(|()| marker.sync_data()).unwrap();
        }
        site.crash(&["n1"]);
        confirm_recovery(&(Arc::new(world.disk("n1").unwrap()) as _)).unwrap();
        site.start(&["n1"]).await;
        site.until_superseded(&LOST).await;
        site.assert_serves(&["n1"], "new").await;
    });
}

#[test]
fn recovered_node_yields_to_no_later_copy_at_a_listed_address() {
    in_both_modes(async |site, world| {
        site.crash(&LOST);
        site.recover().await;
        sleep(Duration::from_secs(1)).await;
        recover(world, "n2", "n2").unwrap();
        site.start(&["n2"]).await;
        recover(world, "n1", "n3").unwrap();
        site.start_copy("n3", "n3").await;
        site.assert_serves(&["n1"], "new").await;
        site.assert_refuses("n2", "one node only").await;
    });
}

#[test]
fn copy_that_was_cut_off_and_has_no_writes_stops_nothing() {
    in_both_modes(async |site, world| {
        isolate(world, "n1", &LOST);
        site.crash(&["n1"]);
        recover(world, "n1", "n1").unwrap();
        site.start(&["n1"]).await;
        site.assert_serves(&NAMES, "old").await;
        world.network.heal();
        site.assert_serves(&LOST, "old").await;
        site.assert_refuses("n1", "that still runs").await;
    });
}

#[test]
fn node_that_joins_a_rehearsal_stops_nothing() {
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
    });
}

#[test]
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
