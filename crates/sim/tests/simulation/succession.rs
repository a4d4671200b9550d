//! A recovered cluster replaces the old one, and a rehearsal does not.

mod rehearsals;

use std::sync::Arc;
use std::time::Duration;

use conure_node::actors::backup::BackupOptions;
use conure_node::actors::membership::confirm_recovery;
use conure_node::actors::messages::Join;
use conure_node::actors::node::{NodeOptions, Protection, Secret};
use conure_node::actors::raft::state_machine::stored_members;
use conure_simulation::backups::bucket::Bucket;
use conure_simulation::client::{self as clients, wait_for};
use conure_simulation::environment::raft_addr;
use conure_simulation::recovery::{is_superseded, recover, restore};
use conure_simulation::world::World;
use conure_storage::storage::disk::Disk;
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
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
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
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn node_that_crashed_while_joining_does_not_take_itself_for_the_recovered_one() {
    in_both_modes(async |site, world| {
        site.crash(&NAMES);
        recover(world, "n1", "n4").unwrap();
        site.start_copy("n4", "n4").await;
        put_eventually(world, "n4", "owner", b"new").await;
        // The snapshot arrives first, and has the recovered node as the only member, unless a checkpoint falls into the join.
        // The task that takes those also counts these bytes, so the join begins just after its turn.
        let counted = || world.metrics("n4").unwrap().log_appended_bytes.get();
        let before = counted();
        while counted() == before {
            sleep(Duration::from_millis(1)).await;
        }
        world.network.set_round_trip("n3", "n4", Duration::from_millis(20));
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
fn member_that_joins_confirms_a_provisional_recovery_and_outlives_the_founder() {
    in_both_modes(async |site, world| {
        world.network.add_proxies();
        site.crash(&NAMES);
        recover(world, "n1", "n4").unwrap();
        site.start_copy("n4", "n4").await;
        wait_for(world, "a read", async |it| clients::get(it, "n4", "owner").await.ok()).await;
        world.lose_disk("n3");
        world.start("n3", &["n4"]).await;
        wait_for(world, "a join", async |it| clients::get(it, "n3", "owner").await.ok()).await;
        site.crash(&["n4"]);
        site.start(&["n1", "n2"]).await;
        site.until_superseded(&["n1", "n2"]).await;
    });
}
