//! Requests about one node that another member relays.

use std::time::Duration;

use conure_node::actors::messages::relay::{NodeRequest, RelayError};
use conure_node::actors::messages::{RequestError, Service};
use conure_simulation::client::{wait_for, wait_for_voters};
use conure_simulation::world::World;
use tokio::time::{Instant, sleep};

use super::{FIVE_NAMES, NAMES, set_hung, start_with_default_timeouts};

fn start_handler(world: &World, name: &'static str) {
    let echo = Service::new(move |request: NodeRequest| {
        Box::pin(async move { Ok(Ok(format!("{request:?} of {name}"))) })
    });
    world.relay(name).unwrap().set_handler(echo);
}

async fn status(world: &World, through: &str, of: &str) -> Result<String, RelayError> {
    world.relay(through).unwrap().send(of, NodeRequest::Status).await
}

#[test]
fn followers_query_each_other_without_a_quorum() {
    World::run(1, |world| async move {
        start_with_default_timeouts(&world, &FIVE_NAMES).await;
        start_handler(&world, "n5");
        for name in NAMES {
            world.kill(name);
        }
        sleep(Duration::from_secs(10)).await;
        assert_eq!(status(&world, "n4", "n5").await.unwrap(), "Status of n5");
        let dead = status(&world, "n4", "n1").await;
        std::assert_matches!(dead, Err(RelayError::Unreachable { was_sent: false, .. }));
        let unknown = status(&world, "n4", "n6").await;
        std::assert_matches!(unknown, Err(RelayError::Failed(RequestError::UnknownNode { .. })));
    });
}

#[test]
fn hung_member_times_out_and_responds_again() {
    World::run(2, |world| async move {
        start_with_default_timeouts(&world, &NAMES).await;
        start_handler(&world, "n3");
        status(&world, "n2", "n3").await.unwrap();
        set_hung(&world, "n3", true);
        let started = Instant::now();
        let hung = status(&world, "n2", "n3").await;
        std::assert_matches!(hung, Err(RelayError::Unreachable { was_sent: true, .. }));
        assert!(started.elapsed() < Duration::from_millis(2_100));
        set_hung(&world, "n3", false);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(status(&world, "n2", "n3").await.unwrap(), "Status of n3");
    });
}

#[test]
fn sample_may_outlast_the_timeout() {
    World::run(3, |world| async move {
        let start_sampler = || {
            let sampler = Service::new(|_| {
                Box::pin(async {
                    sleep(Duration::from_secs(5)).await;
                    Ok(Ok("[]".to_owned()))
                })
            });
            world.relay("n1").unwrap().set_handler(sampler);
        };
        let request = NodeRequest::Top { by: Default::default(), duration: Duration::from_secs(5) };
        let sample = async || world.relay("n2").unwrap().send("n1", request.clone()).await;
        world.start("n1", &[]).await;
        world.start("n2", &["n1"]).await;
        wait_for_voters(&world, &["n1", "n2"], 2).await;
        start_sampler();
        wait_for(&world, "a sample", async |_| sample().await.ok()).await;
    });
}
