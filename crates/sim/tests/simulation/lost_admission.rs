//! A node whose log lists it as a member, but which has not seen that entry committed.

use std::time::Duration;

use conure_node::actors::messages::Join;
use conure_node::actors::node::{NodeOptions, Secret};
use conure_simulation::client::{join_request, members, remove, status, wait_for, wait_for_voters};
use conure_simulation::environment::options;
use conure_simulation::world::World;
use conuredb::types::AskedBy;
use tokio::time::{sleep, timeout};

use super::{NAMES, isolate, set_round_trip, start_customized};

async fn lists_n4(world: &World, node: &str) -> bool {
    members(world, node).await.unwrap_or_default().iter().any(|member| member.name == "n4")
}

/// The party that requests the admission of n4.
#[derive(Clone, Copy)]
enum Applicant {
    /// The node itself, through its seeds.
    Node,
    /// An operator, who adds it as a learner. It has no seeds.
    Operator,
    /// The same, in a cluster that has no secret, and whose HTTP API is closed to the node.
    OperatorWithLogin,
}

impl Applicant {
    fn options(self, name: &str, seeds: &[&str]) -> NodeOptions {
        let mut options = options(name, seeds);
        if matches!(self, Applicant::OperatorWithLogin) {
            options.secret = Secret::default();
            if name != "n4" {
                options.http_advertise_addr = format!("closed-{name}:8081");
            }
        }
        options
    }
}

async fn start_n4(world: &World, applicant: Applicant) {
    let seeds: &[&str] = match applicant {
        Applicant::Node => &NAMES,
        Applicant::Operator | Applicant::OperatorWithLogin => &[],
    };
    world
        .try_start("n4", NodeOptions { founds: false, ..applicant.options("n4", seeds) })
        .await
        .unwrap();
    if seeds.is_empty() {
        let join = Join { voter: false, ..join_request("n4", AskedBy::Operator) };
        world.gateway("n1").unwrap().join.do_send(join);
    }
}

/// Lets n4 join, and returns while only n4 and the leader, n1, have stored its admission.
async fn begin_admission(world: &World, applicant: Applicant) {
    start_customized(world, &NAMES, |name, seeds| applicant.options(name, seeds)).await;
    set_round_trip(world, &NAMES, Duration::from_millis(200));
    world.network.reset("n1", "n2");
    world.network.reset("n1", "n3");
    sleep(Duration::from_secs(5)).await;
    start_n4(world, applicant).await;
    let is_logged = async {
        while !lists_n4(world, "n4").await {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(30), is_logged).await.unwrap();
    assert!(!lists_n4(world, "n2").await);
}

/// Makes the cluster continue without n1, and so without the entry that admits n4.
async fn lose_admission(world: &World) {
    for name in NAMES {
        world.crash(name);
    }
    set_round_trip(world, &NAMES, Duration::from_millis(2));
    world.start("n2", &[]).await;
    world.start("n3", &[]).await;
}

#[test]
fn node_joins_again_if_its_admission_was_never_committed() {
    World::run(1, |world| async move {
        begin_admission(&world, Applicant::Node).await;
        let first_id = status(&world, "n4").await.unwrap().node_id;
        lose_admission(&world).await;
        wait_for_voters(&world, &["n2", "n3", "n4"], 4).await;
        assert_ne!(status(&world, "n4").await.unwrap().node_id, first_id);
    });
}

#[test]
fn learner_without_seeds_does_not_take_a_lost_admission_for_a_removal() {
    World::run(1, |world| async move {
        begin_admission(&world, Applicant::Operator).await;
        lose_admission(&world).await;
        wait_for(&world, "n4 to become ready", async |world| {
            let reasons = status(world, "n4").await?.not_ready;
            assert!(!reasons.iter().any(|reason| reason.contains("removed")), "{reasons:?}");
            (reasons.is_empty() && lists_n4(world, "n2").await).then_some(())
        })
        .await;
        sleep(Duration::from_secs(10)).await;
        let members = members(&world, "n2").await.unwrap();
        assert!(members.iter().any(|member| member.name == "n4" && !member.voter));
    });
}

#[test]
fn node_stays_out_if_it_was_removed_before_it_saw_its_admission_committed() {
    [Applicant::Node, Applicant::Operator].into_iter().for_each(assert_removal_is_final);
}

#[test]
fn node_that_may_not_join_by_itself_learns_of_such_a_removal_too() {
    assert_removal_is_final(Applicant::OperatorWithLogin);
}

fn assert_removal_is_final(applicant: Applicant) {
    World::run(1, |world| async move {
        begin_admission(&world, applicant).await;
        isolate(&world, "n4", &NAMES);
        sleep(Duration::from_secs(10)).await;
        remove(&world, "n1", "n4").await.unwrap();
        sleep(Duration::from_secs(30)).await;
        // Otherwise the leader's notification would still arrive.
        for name in NAMES {
            world.network.reset(name, "n4");
        }
        world.network.heal();
        wait_for(&world, "n4 to learn of its removal", async |world| {
            let reasons = status(world, "n4").await?.not_ready;
            reasons.iter().any(|reason| reason.contains("removed")).then_some(())
        })
        .await;
        assert!(!lists_n4(&world, "n1").await);
    });
}
