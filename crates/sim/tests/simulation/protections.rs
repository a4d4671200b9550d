//! A store does not lose a protection through a restart or a new member.

use std::time::Duration;

use conure_base::protections::{ProtectionKind, Protections};
use conure_simulation::client as clients;
use conure_simulation::world::World;
use tokio::time::sleep;

use super::options;

fn configure(world: &World, name: &str, present: &[ProtectionKind], dropped: &[ProtectionKind]) {
    let [present, dropped] = [present, dropped].map(|kinds| kinds.iter().copied().collect());
    world.change_start_options(name, |start| start.protections = Protections { present, dropped });
}

#[test]
fn node_joins_and_restarts_only_with_the_protections_or_their_explicit_drop() {
    World::run(1, |world| async move {
        let login = [ProtectionKind::Login];
        configure(&world, "n1", &login, &[]);
        world.start("n1", &[]).await;
        world.start("n2", &["n1"]).await;
        sleep(Duration::from_secs(30)).await;
        assert_eq!(clients::members(&world, "n1").await.unwrap().len(), 1);
        let refusal = clients::join(&world, "n1", "n2").await.unwrap_err().to_string();
        assert!(refusal.contains("n2 lacks admin_token_file"), "{refusal}");

        world.kill("n2");
        configure(&world, "n2", &login, &[]);
        world.start("n2", &["n1"]).await;
        clients::wait_for_voters(&world, &["n1", "n2"], 2).await;

        world.crash("n2");
        configure(&world, "n2", &[], &[]);
        let refusal = world.try_start("n2", options("n2", &["n1"])).await.unwrap_err().to_string();
        assert!(refusal.contains("CONURE_DROP_PROTECTIONS=login"), "{refusal}");
        for dropped in [&login[..], &[]] {
            configure(&world, "n2", &[], dropped);
            world.start("n2", &["n1"]).await;
            clients::wait_for_voters(&world, &["n1", "n2"], 2).await;
            world.kill("n2");
        }
    });
}

#[test]
fn founder_that_lacks_a_protection_of_the_others_forms_no_cluster_with_them() {
    World::run(1, |world| async move {
        configure(&world, "n2", &[ProtectionKind::Login], &[]);
        world.start("n1", &[]).await;
        world.start("n2", &["n1"]).await;
        sleep(Duration::from_secs(30)).await;
        let refusal = clients::join(&world, "n1", "n2").await.unwrap_err().to_string();
        assert!(refusal.contains("n1 lacks admin_token_file"), "{refusal}");
    });
}
