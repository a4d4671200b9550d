//! Links that stay narrow, or drop large packets.

use std::time::Duration;

use conure_harness::incompressible;
use conure_node::actors::node::NodeOptions;
use conure_simulation::client::{self as clients, wait_for};
use conure_simulation::environment::options;
use conure_simulation::world::World;
use conuredb::api::health::{ClusterHealth, Verdict};
use tokio::time::sleep;

use super::{NAMES, put_eventually, start_customized};

const PAIRS: [(&str, &str); 3] = [("n1", "n2"), ("n1", "n3"), ("n2", "n3")];

fn large_log(name: &str, seeds: &[&str]) -> NodeOptions {
    let mut options = options(name, seeds);
    (options.log.max_payload_bytes, options.log.segment_bytes) = (1 << 20, 2 << 20);
    options
}

fn with_cluster(script: impl AsyncFn(&World)) {
    World::run(1, async |world| {
        start_customized(&world, &NAMES, large_log).await;
        script(&world).await;
    });
}

async fn health(world: &World, node: &str) -> ClusterHealth {
    world.gateway(node).unwrap().health().await
}

async fn term(world: &World) -> u64 {
    clients::status(world, "n1").await.unwrap().term
}

fn has_problem(health: &ClusterHealth, code: &str, text: &str) -> bool {
    health.problems.iter().any(|it| it.code == code && it.detail.contains(text))
}

#[test]
fn leader_with_a_wrong_mtu_is_reported_and_hands_over() {
    with_cluster(async |world| {
        PAIRS[..2].iter().for_each(|(one, other)| world.network.drop_large_packets(one, other));
        let idle = health(world, "n2").await;
        assert!(has_problem(&idle, "link_down", "small packets arrive"), "{idle:?}");

        clients::put(world, "n1", "lost", &[0; 4_000], None).await.unwrap_err();
        wait_for(world, "another leader", async |it| (!it.is_leader("n1")).then_some(())).await;
        put_eventually(world, "n2", "large", &[0; 4_000]).await;
        sleep(Duration::from_secs(6)).await;
        let refusal = clients::transfer(world, "n2", "n1").await.unwrap_err().to_string();
        assert!(refusal.contains("is not storing"), "{refusal}");
        let health = health(world, "n2").await;
        assert_eq!((health.verdict, health.failures_tolerated), (Verdict::Degraded, Some(0)));
        assert!(health.members.iter().all(|it| it.in_service == Some(it.id != "n1")), "{health:?}");
    });
}

#[test]
fn leader_stays_if_all_links_drop_large_packets_and_writes_resume_afterwards() {
    with_cluster(async |world| {
        let first_term = term(world).await;
        PAIRS.iter().for_each(|(one, other)| world.network.drop_large_packets(one, other));
        clients::put(world, "n1", "large", &[0; 4_000], None).await.unwrap_err();
        sleep(Duration::from_secs(30)).await;
        assert_eq!(health(world, "n1").await.verdict, Verdict::Unavailable);
        let reasons = clients::status(world, "n1").await.unwrap().not_ready;
        assert_eq!(reasons, ["this node leads, but its entries reach no quorum"]);
        world.network.heal();
        put_eventually(world, "n2", "small", b"1").await;
        assert_eq!(term(world).await, first_term);
    });
}

#[test]
fn large_entry_crosses_narrow_links_once_while_the_verdict_says_that_writes_wait() {
    with_cluster(async |world| {
        let first_term = term(world).await;
        PAIRS.iter().for_each(|(one, other)| world.network.narrow(one, other, 50_000));
        clients::put(world, "n1", "large", &vec![1; 1_000_000], None).await.unwrap_err();
        sleep(Duration::from_secs(4)).await;
        let waiting = health(world, "n1").await;
        assert!(waiting.summary.starts_with("Writes wait"), "{waiting:?}");
        assert!(has_problem(&waiting, "member_not_storing", "entries have waited"), "{waiting:?}");
        sleep(Duration::from_secs(20)).await;
        assert!(clients::get(world, "n2", "large").await.unwrap().is_some());
        assert_eq!(health(world, "n1").await.verdict, Verdict::Healthy);
        assert_eq!(term(world).await, first_term);
    });
}

#[test]
fn leader_whose_links_alone_are_narrow_hands_over() {
    with_cluster(async |world| {
        PAIRS[..2].iter().for_each(|(one, other)| world.network.narrow(one, other, 20_000));
        clients::put(world, "n1", "large", &vec![1; 1_000_000], None).await.unwrap_err();
        sleep(Duration::from_secs(8)).await;
        clients::put(world, "n2", "small", b"1", None).await.unwrap();
        assert!(!world.is_leader("n1"));
    });
}

#[test]
fn member_that_is_few_entries_but_many_seconds_behind_is_no_part_of_a_quorum() {
    with_cluster(async |world| {
        world.network.narrow("n1", "n3", 30_000);
        for number in 0..40 {
            clients::put(world, "n1", &format!("k{number}"), &[1; 30_000], None).await.unwrap();
            sleep(Duration::from_millis(100)).await;
        }
        world.kill("n2");
        clients::put(world, "n1", "small", b"1", None).await.unwrap_err();
        sleep(Duration::from_secs(4)).await;
        for _ in 0..8 {
            assert_eq!(health(world, "n1").await.verdict, Verdict::Unavailable);
            sleep(Duration::from_secs(1)).await;
        }
    });
}

#[test]
fn snapshot_chunk_may_take_longer_than_its_receiver_waits_in_silence() {
    with_cluster(async |world| {
        world.kill("n3");
        clients::put(world, "n1", "large", &incompressible(1, 1_000_000), None).await.unwrap();
        for number in 0..200 {
            clients::put(world, "n1", &format!("k{number}"), b"v", None).await.unwrap();
        }
        sleep(Duration::from_secs(10)).await;
        world.network.narrow("n1", "n3", 20_000);
        let timing =
            conure_simulation::environment::with_default_timeouts(options("n3", &[]).timing);
        world.try_start("n3", NodeOptions { timing, ..large_log("n3", &["n1"]) }).await.unwrap();
        sleep(Duration::from_secs(30)).await;
        let receiving = health(world, "n1").await;
        assert!(has_problem(&receiving, "member_lagging", "snapshot"), "{receiving:?}");
        sleep(Duration::from_secs(50)).await;
        assert!(clients::get(world, "n3", "large").await.unwrap().is_some());
    });
}
