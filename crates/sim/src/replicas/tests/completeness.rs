//! A node neither leaves with writes that only it has, nor passes for complete without the writes of the others.

use conure_node::actors::messages::replica::Leave;

use super::*;
use crate::grpc::Caller;
use crate::http::{Method, Request};

async fn leave(world: &World, via: &str, name: &str) -> Result<(), String> {
    let result = replicas(world, via).leave.send(Leave { name: Some(name.into()) }).await;
    result.unwrap().map_err(|error| error.to_string())
}

async fn problems(world: &World, name: &str) -> Vec<String> {
    let problems = world.gateway(name).unwrap().health().await.problems;
    problems
        .into_iter()
        .map(|it| format!("{} {}", it.code, it.member.unwrap_or_default()))
        .collect()
}

/// Starts `n1` with more keys than one message carries, and slows its link to `n2`.
async fn start_with_keys(world: &World) {
    let alone = || options("n1", &[], LONG_EVICTION_TIMEOUT);
    world.start_replica("n1", alone()).await;
    sleep(Duration::from_secs(1)).await;
    for number in 0..100 {
        put(world, "n1", &format!("{number:0200}")).await;
    }
    world.crash("n1");
    world.start_replica("n1", alone()).await;
    sleep(Duration::from_secs(1)).await;
    put(world, "n1", "streamed").await;
    world.network.set_round_trip("n1", "n2", Duration::from_millis(300));
}

#[test]
fn cut_off_node_stays_a_member_until_its_writes_have_arrived() {
    World::run(1, async |world| {
        start_both(&world, LONG_EVICTION_TIMEOUT).await;
        world.network.cut("n2", "n1");
        put(&world, "n2", "k").await;
        for via in ["n1", "n2"] {
            assert!(leave(&world, via, "n2").await.unwrap_err().contains("stays a member"));
        }
        put(&world, "n2", "later").await;
        world.network.heal();
        for _repeated in 0..2 {
            leave(&world, "n2", "n2").await.unwrap();
        }
        assert!(has_key(&world, "n1", "k") && has_key(&world, "n1", "later"));
        put(&world, "n2", "standalone").await;
        assert!(leave(&world, "n2", "n2").await.unwrap_err().contains("already left"));
    });
}

#[test]
fn two_nodes_do_not_hand_over_to_each_other() {
    World::run(1, async |world| {
        start_both(&world, LONG_EVICTION_TIMEOUT).await;
        put(&world, "n1", "k").await;
        world.network.set_round_trip("n1", "n2", Duration::from_millis(100));
        sleep(CONVERGENCE_TIMEOUT).await;
        let results = join_all(["n1", "n2"].map(|name| leave(&world, name, name))).await;
        assert_eq!(results.iter().flatten().count(), 1, "{results:?}");
    });
}

#[test]
fn restart_does_not_end_the_initial_sync() {
    World::run(1, async |world| {
        start_with_keys(&world).await;
        for _ in 0..2 {
            world.crash("n2");
            start(&world, "n2", LONG_EVICTION_TIMEOUT).await;
            sleep(Duration::from_secs(4)).await;
            assert!(replicas(&world, "n2").local.is_syncing());
        }
        sleep(MINUTE).await;
        assert!(!replicas(&world, "n2").local.is_syncing() && has_key(&world, "n2", "streamed"));
    });
}

#[test]
fn health_shows_another_member_that_lacks_keys_or_has_a_wrong_clock() {
    World::run(1, async |world| {
        start_with_keys(&world).await;
        world.start_replica("n2", options("n2", &[], LONG_EVICTION_TIMEOUT)).await;
        sleep(Duration::from_secs(1)).await;
        replicas(&world, "n1").join.send(join_request("n2")).await.unwrap().unwrap();
        put(&world, "n2", "own").await;
        sleep(Duration::from_secs(3)).await;
        world.crash("n2");
        world.start_replica("n2", options("n2", &[], LONG_EVICTION_TIMEOUT)).await;
        sleep(Duration::from_secs(2)).await;
        assert_eq!(problems(&world, "n1").await, ["member_not_ready n2"]);
        world.clock("n2").unwrap().jump(5_000);
        sleep(MINUTE).await;
        assert_eq!(problems(&world, "n1").await, ["clock_skew n1", "clock_skew n2"]);
    });
}

#[test]
fn leaving_node_does_not_report_the_leave_of_the_last_member() {
    for seed in 0..12 {
        World::run(seed, async |world| {
            start_both(&world, LONG_EVICTION_TIMEOUT).await;
            put(&world, "n1", "k").await;
            sleep(CONVERGENCE_TIMEOUT).await;
            let results = join_all(["n2", "n1"].map(|name| leave(&world, "n2", name))).await;
            assert!(results.iter().any(Result::is_err), "seed {seed}");
        });
    }
}

#[test]
fn earlier_handover_does_not_count_after_a_rejoin() {
    World::run(1, async |world| {
        start_both(&world, LONG_EVICTION_TIMEOUT).await;
        put(&world, "n1", "k").await;
        leave(&world, "n1", "n1").await.unwrap();
        replicas(&world, "n2").join.send(join_request("n1")).await.unwrap().unwrap();
        sleep(CONVERGENCE_TIMEOUT).await;
        leave(&world, "n2", "n2").await.unwrap();
        assert!(leave(&world, "n1", "n1").await.unwrap_err().contains("only member"));
    });
}

/// Returns the statuses of `/readyz` and of the get of a missing key.
async fn service(world: &World, name: &str) -> Vec<u16> {
    let caller = Caller { authorization: String::new(), host: 1 };
    let status =
        async |target| Request::get(target).send(world, name, &caller).await.unwrap().status;
    join_all(["/readyz", "/kv/missing"].map(status)).await
}

async fn start_with_seeds(world: &World, name: &str, seeds: &[&str]) {
    let seeds = seeds.iter().map(|seed| format!("{seed}:{PORT}")).collect();
    world.crash(name);
    world
        .start_replica(name, ReplicaOptions { seeds, ..options(name, &[], LONG_EVICTION_TIMEOUT) })
        .await;
}

#[test]
fn only_a_seed_founds_a_store_when_no_other_responds() {
    World::run(1, async |world| {
        start_with_seeds(&world, "n1", &["n1", "n9"]).await;
        for _restart in 0..2 {
            start_with_seeds(&world, "n2", &["n9"]).await;
            sleep(MINUTE).await;
            put(&world, "n2", "k").await;
            assert_eq!(
                [service(&world, "n1").await, service(&world, "n2").await],
                [[200, 404], [503, 503]]
            );
        }
        start_with_seeds(&world, "n2", &[]).await;
        sleep(CONVERGENCE_TIMEOUT).await;
        assert_eq!(service(&world, "n2").await, [200, 404]);
    });
}

#[test]
fn fetching_nodes_do_not_complete_each_other() {
    World::run(1, async |world| {
        start_with_keys(&world).await;
        start_with_seeds(&world, "n2", &["n1"]).await;
        sleep(Duration::from_secs(2)).await;
        world.crash("n1");
        start_with_seeds(&world, "n3", &["n2"]).await;
        sleep(2 * MINUTE).await;
        assert_eq!([service(&world, "n2").await, service(&world, "n3").await], [[503; 2]; 2]);
        start_with_seeds(&world, "n1", &[]).await;
        sleep(MINUTE).await;
        assert_eq!([service(&world, "n2").await, service(&world, "n3").await], [[200, 404]; 2]);
    });
}

#[test]
fn cut_off_member_serves_everything_and_admits_a_new_node() {
    World::run(1, async |world| {
        start_both(&world, LONG_EVICTION_TIMEOUT).await;
        world.crash("n1");
        start_with_seeds(&world, "n2", &["n1"]).await;
        start_with_seeds(&world, "n3", &["n1", "n2"]).await;
        sleep(CONVERGENCE_TIMEOUT).await;
        assert_eq!([service(&world, "n2").await, service(&world, "n3").await], [[200, 404]; 2]);
    });
}

async fn put_if_absent(world: &World, name: &str, requires_member: bool) -> u16 {
    let put = Request::new(Method::PUT, "/kv/k").body("1").header("if-none-match", "*");
    let put = if requires_member { put.header("x-conure-require", "member") } else { put };
    put.send(world, name, &Caller { authorization: String::new(), host: 1 }).await.unwrap().status
}

#[test]
fn new_node_without_seeds_gives_its_store_time_to_call() {
    World::run(1, async |world| {
        world.start_replica("n1", options("n1", &[], LONG_EVICTION_TIMEOUT)).await;
        sleep(Duration::from_millis(500)).await;
        assert_eq!(put_if_absent(&world, "n1", true).await, 200);
        assert!(world.elapsed() >= Duration::from_secs(2), "{:?}", world.elapsed());
    });
}

#[test]
fn shared_write_does_not_replace_a_silent_seed() {
    World::run(1, async |world| {
        join_all(["n1", "n2"].map(|name| start_with_seeds(&world, name, &["n1", "n2", "n3"])))
            .await;
        sleep(CONVERGENCE_TIMEOUT).await;
        put(&world, "n1", "other").await;
        sleep(MINUTE).await;
        assert_eq!(put_if_absent(&world, "n1", false).await, 503);
        start_with_seeds(&world, "n3", &["n1"]).await;
        sleep(CONVERGENCE_TIMEOUT).await;
        assert_eq!(put_if_absent(&world, "n1", false).await, 200);
    });
}

#[test]
fn wiped_pair_notices_the_call_of_its_real_store() {
    World::run(1, async |world| {
        start_both(&world, LONG_EVICTION_TIMEOUT).await;
        start_with_seeds(&world, "n3", &["n1"]).await;
        put(&world, "n1", "k").await;
        sleep(CONVERGENCE_TIMEOUT).await;
        ["n1", "n2", "n3"].into_iter().for_each(|name| world.crash(name));
        ["n1", "n2"].into_iter().for_each(|name| world.lose_disk(name));
        start_both(&world, LONG_EVICTION_TIMEOUT).await;
        start_with_seeds(&world, "n3", &[]).await;
        sleep(CONVERGENCE_TIMEOUT).await;
        assert_eq!(
            (service(&world, "n2").await[0], put_if_absent(&world, "n2", false).await),
            (503, 503)
        );
        start_with_seeds(&world, "n3", &["n1"]).await;
        sleep(CONVERGENCE_TIMEOUT).await;
        assert_eq!(
            (service(&world, "n2").await[0], put_if_absent(&world, "n2", false).await),
            (200, 412)
        );
    });
}

#[test]
fn merged_keys_are_fetched_during_the_backoff_after_a_scan() {
    World::run(1, async |world| {
        let options = |name, seeds: &[String]| ReplicaOptions {
            walk_pause: 2 * MINUTE,
            ..options(name, seeds, LONG_EVICTION_TIMEOUT)
        };
        world.start_replica("older", options("older", &[])).await;
        sleep(Duration::from_secs(1)).await;
        put(&world, "older", "merged").await;
        world.crash("older");

        start_with_keys(&world).await;
        world.start_replica("n2", options("n2", &["n1".into()])).await;
        sleep(MINUTE).await;
        assert!(has_key(&world, "n2", "streamed"));

        world.network.set_round_trip("n1", "n2", Duration::from_millis(1));
        world.start_replica("older", options("older", &["n1".into()])).await;
        sleep(Duration::from_secs(10)).await;
        assert!(has_key(&world, "n2", "merged"));
    });
}
