//! Store IDs, seeds with several addresses, and nodes that change their address.

use conure_node::actors::messages::replica::{Leave, RemoveFormerMember};

use super::*;

/// Starts a node with a fixed address and these seeds.
async fn start_with_seeds(world: &World, name: &str, seeds: &[&str]) {
    let seeds: Vec<String> = seeds.iter().map(ToString::to_string).collect();
    world.start_replica(name, options(name, &seeds, LONG_EVICTION_TIMEOUT)).await;
    sleep(Duration::from_secs(1)).await;
}

async fn join(world: &World, at: &str, other: &str) {
    let added = replicas(world, at).join.send(join_request(other));
    assert_eq!(added.await.expect("the node is not running"), Ok(()));
}

/// Asserts that the nodes share a store ID, list each other, and replicate in all directions.
async fn assert_one_store(world: &World, names: &[&str]) {
    sleep(REDISCOVERY_TIMEOUT).await;
    let key = |name: &str| format!("{name}/{}", world.now_ms());
    let keys: Vec<String> = names.iter().map(|name| key(name)).collect();
    for (name, key) in names.iter().zip(&keys) {
        put(world, name, key).await;
    }
    sleep(CONVERGENCE_TIMEOUT).await;
    for name in names {
        assert_eq!(store_id(world, name), store_id(world, names[0]), "at {name}");
        assert_eq!(members(world, name).await.len(), names.len(), "at {name}");
        assert!(keys.iter().all(|key| has_key(world, name, key)), "at {name}");
    }
}

#[test]
fn concurrent_merges_include_members_that_were_offline() {
    World::run(1, |world| async move {
        for (first, member) in [("a1", "a2"), ("b1", "b2"), ("c1", "c2")] {
            start_with_seeds(&world, first, &[]).await;
            start_with_seeds(&world, member, &[]).await;
            join(&world, first, member).await;
        }
        let oldest = store_id(&world, "a1");
        ["b2", "c2"].into_iter().for_each(|name| world.crash(name));
        tokio::join!(join(&world, "a1", "b1"), join(&world, "c1", "b1"), join(&world, "b1", "a2"));
        for name in ["b2", "c2"] {
            start_with_seeds(&world, name, &[]).await;
        }
        assert_one_store(&world, &["a1", "a2", "b1", "b2", "c1", "c2"]).await;
        assert_eq!(store_id(&world, "c2"), oldest);
    });
}

#[test]
fn members_that_lose_their_disks_return_through_seeds() {
    World::run(1, |world| async move {
        let nodes: [(&str, &[&str]); 2] = [("n1", &[]), ("n2", &["n1"])];
        for (name, seeds) in nodes {
            start_with_seeds(&world, name, seeds).await;
        }
        put(&world, "n1", "k").await;
        sleep(CONVERGENCE_TIMEOUT).await;
        let id = store_id(&world, "n1");
        for (name, seeds) in nodes {
            world.crash(name);
            world.lose_disk(name);
            start_with_seeds(&world, name, seeds).await;
            assert_one_store(&world, &["n1", "n2"]).await;
            assert!(has_key(&world, name, "k"));
            assert_eq!(store_id(&world, name), id);
        }
    });
}

#[test]
fn node_that_has_left_does_not_merge_two_stores() {
    World::run(1, |world| async move {
        start_with_seeds(&world, "a1", &[]).await;
        start_with_seeds(&world, "b1", &[]).await;
        for name in ["a2", "x"] {
            start_with_seeds(&world, name, &[]).await;
            join(&world, "a1", name).await;
        }
        assert_one_store(&world, &["a1", "a2", "x"]).await;
        // a2 does not learn that x has left, and keeps contacting it.
        world.crash("a2");
        let left = replicas(&world, "x").leave.send(Leave { name: None }).await;
        assert_eq!(left.expect("the node is not running"), Ok(()));
        world.crash("a1");
        join(&world, "b1", "x").await;
        start_with_seeds(&world, "a2", &[]).await;
        assert_one_store(&world, &["b1", "x"]).await;
        assert_ne!(store_id(&world, "a2"), store_id(&world, "x"));
    });
}

#[test]
fn leave_request_does_not_evict_another_member_at_the_address() {
    World::run(1, |world| async move {
        let names = ["n1", "n2", "n3"].map(String::from);
        let ips = names.each_ref().map(|name| world.addresses.assign_new(name));
        world.addresses.publish(SEED_NAME, &names);
        for name in &names {
            world
                .start_replica(name, wildcard_options(name, &[SEED_NAME], LONG_EVICTION_TIMEOUT))
                .await;
        }
        assert_one_store(&world, &["n1", "n2", "n3"]).await;
        world.crash("n3");
        world.addresses.assign("n2", ips[2]);
        let left = replicas(&world, "n1").leave.send(Leave { name: Some("n3".into()) }).await;
        assert!(left.unwrap().is_err(), "n3 has not handed over its writes");
        let removal = RemoveFormerMember("n3".into());
        assert_eq!(
            replicas(&world, "n1").remove_former_member.send(removal).await.unwrap(),
            Ok(())
        );
        assert_one_store(&world, &["n1", "n2"]).await;
    });
}

#[test]
fn listed_addresses_follow_nodes_that_swap_them() {
    World::run(1, |world| async move {
        let names = ["n1", "n2"].map(String::from);
        let [first, second] = names.each_ref().map(|name| world.addresses.assign_new(name));
        world.addresses.publish(SEED_NAME, &names);
        for ips in [[first, second], [second, first]] {
            for (name, ip) in names.iter().zip(ips) {
                world.crash(name);
                world.addresses.assign(name, ip);
            }
            for name in &names {
                world
                    .start_replica(
                        name,
                        wildcard_options(name, &[SEED_NAME], LONG_EVICTION_TIMEOUT),
                    )
                    .await;
            }
            assert_one_store(&world, &["n1", "n2"]).await;
            let listed = members(&world, "n1").await.into_iter().map(|member| member.address);
            assert_eq!(listed.collect::<Vec<_>>(), ips.map(|ip| format!("{ip}:{PORT}")));
        }
    });
}

#[test]
fn idle_node_notices_that_it_has_moved() {
    World::run(1, |world| async move {
        let names = ["n1", "n2"].map(String::from);
        world.addresses.publish(SEED_NAME, &names);
        for name in &names {
            world.addresses.assign_new(name);
            world
                .start_replica(name, wildcard_options(name, &[SEED_NAME], LONG_EVICTION_TIMEOUT))
                .await;
        }
        for _ in 0..4 {
            sleep(REDISCOVERY_TIMEOUT).await;
            let ip = world.addresses.assign_new("n2");
            sleep(REDISCOVERY_TIMEOUT).await;
            assert_eq!(members(&world, "n1").await[1].address, format!("{ip}:{PORT}"));
        }
    });
}

#[test]
fn seed_name_is_resolved_again() {
    World::run(1, |world| async move {
        let names = ["n1", "n2"].map(String::from);
        world.addresses.publish(SEED_NAME, &names[..1]);
        for (name, seeds) in [("n1", &[SEED_NAME][..]), ("n2", &[][..])] {
            world.addresses.assign_new(name);
            world.start_replica(name, wildcard_options(name, seeds, LONG_EVICTION_TIMEOUT)).await;
        }
        sleep(Duration::from_secs(1)).await;
        assert!(
            !replicas(&world, "n1").local.is_syncing(),
            "a node whose only seed is itself must not wait to sync"
        );
        sleep(MINUTE).await;
        world.addresses.publish(SEED_NAME, &names);
        assert_one_store(&world, &["n1", "n2"]).await;
    });
}

/// Its port is open, because another member has got its address. That is no sign of its death.
#[test]
fn member_that_has_moved_is_not_removed_as_dead() {
    World::run(1, |world| async move {
        let names = ["n1", "n2", "n3"].map(String::from);
        let start = async |name| {
            let options = wildcard_options(name, &[SEED_NAME], LONG_EVICTION_TIMEOUT);
            world.start_replica(name, options).await;
        };
        let addresses = names.each_ref().map(|name| world.addresses.assign_new(name));
        world.addresses.publish(SEED_NAME, &names);
        join_all(["n1", "n2", "n3"].map(start)).await;
        assert_one_store(&world, &["n1", "n2", "n3"]).await;

        let cut_off_n2 = |from: &[&str]| {
            for name in from {
                world.network.cut(name, "n2");
                world.network.cut("n2", name);
            }
        };
        world.crash("n1");
        cut_off_n2(&["n1", "n3"]);
        world.addresses.assign_new("n2");
        world.addresses.assign("n3", addresses[1]);
        start("n1").await;
        sleep(CONVERGENCE_TIMEOUT).await;
        // One call of n2 arrives, but not the response from which it would learn its new address.
        let last_seen_ms = members(&world, "n1").await[1].last_seen_ms;
        world.network.heal();
        cut_off_n2(&["n3"]);
        while members(&world, "n1").await[1].last_seen_ms == last_seen_ms {
            sleep(Duration::from_millis(1)).await;
        }
        cut_off_n2(&["n1"]);
        put(&world, "n2", "only on n2").await;
        let removal = RemoveFormerMember("n2".into());
        let removed = replicas(&world, "n1").remove_former_member.send(removal).await.unwrap();
        let error = removed.unwrap_err().to_string();
        assert!(error.contains("n3") && error.contains("may still run"), "{error}");
    });
}
