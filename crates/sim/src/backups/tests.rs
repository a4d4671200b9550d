//! Scripted runs. Times are simulated, so they do not depend on the machine.

use conuredb::actors::messages::archive::Target;
use conuredb::types::Operation;
use tokio::time::{Duration, sleep};

use super::{OK, Run};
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
    tokio::select! {
        violation = run.observe() => panic!("{violation}"),
        _ = async { (work.await, sleep(Duration::from_secs(5)).await) } => {}
    }
    let reported = run.reported.borrow();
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
fn idle_cluster_with_a_lease_sends_one_request_a_minute() {
    script(
        |_| {},
        async |run| {
            client::write(&run.world, "n1", Operation::LeaseGrant { ttl_ms: 3_600_000 }, None)
                .await
                .unwrap();
            sleep(Duration::from_secs(40)).await;
            run.bucket.state().requests = 0;
            sleep(Duration::from_secs(120)).await;
            assert_eq!(run.bucket.state().requests, 2);
        },
    );
}

#[test]
fn followers_keep_the_log_through_an_outage_and_a_failover() {
    script(
        |_| {},
        async |run| {
            run.write_for(1).await;
            run.bucket.state().is_down = true;
            run.write_for(15).await;
            assert!(run.puts.borrow().len() > 80, "the outage must not delay writes");
            run.world.kill("n1");
            run.bucket.state().is_down = false;
            run.write_for(15).await;
            run.restores().await.unwrap().check(Target::Revision(20), None).await.unwrap();
            for name in ["n2", "n3"] {
                assert!(client::status(&run.world, name).await.unwrap().first_log_index > 100);
            }
        },
    );
}
