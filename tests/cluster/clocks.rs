//! The effect of wall clock jumps on leases and TTLs.

use std::time::{Duration, Instant};

use conure_harness::{WallClock, clock};
use conuredb::client::ReadOptions;
use conuredb::types::Condition;

use crate::harness::cluster::client;
use crate::harness::process::{Node, until};

/// Longer than a test takes, and shorter than the smallest clock jump.
const LONG_TTL: Duration = Duration::from_mins(30);

const SHORT_TTL: Duration = Duration::from_secs(1);

const HOUR_SECONDS: i64 = 3_600;

/// Restarts a node with a wall clock that the test can set.
async fn restart_with_fake_clock(node: &mut Node) -> WallClock {
    let library =
        clock::find_libfaketime().expect("this test needs libfaketime (Debian package faketime)");
    let clock = WallClock::attach(node, &library).unwrap();
    // Disable libfaketime's cache, so that a clock jump takes effect the next time that the node reads its clock.
    node.set_environment("FAKETIME_NO_CACHE", "1");
    node.kill();
    node.restart().await;
    node.wait_until_ready().await;
    clock
}

#[tokio::test]
#[ignore = "needs faketime"]
async fn wall_clock_jumps_do_not_affect_expiry() {
    let mut node = Node::start("lone", &[]).await;
    let clock = restart_with_fake_clock(&mut node).await;
    let client = client(vec![node.url()]);
    let long_lease = client.lease_grant(LONG_TTL).await.unwrap();
    client.put_with_ttl(b"kept", "v", LONG_TTL, Condition::None).await.unwrap();
    for offset_seconds in
        [HOUR_SECONDS, 30 * 24 * HOUR_SECONDS, 0, -HOUR_SECONDS, -30 * 24 * HOUR_SECONDS, 0]
    {
        clock.set(offset_seconds).unwrap();
        let start = Instant::now();
        let short_lease = client.lease_grant(SHORT_TTL).await.unwrap();
        client.put_with_ttl(b"short", "v", SHORT_TTL, Condition::None).await.unwrap();
        let read = client.get(b"short", ReadOptions::default()).await.unwrap();
        assert!(
            read.is_none_or(|item| item.ttl.expect("the key has a TTL") <= SHORT_TTL),
            "{offset_seconds}"
        );
        until("the short-lived key and lease to expire", async || {
            let key_exists = client.get(b"short", ReadOptions::default()).await.ok()?.is_some();
            let lease_exists = client.lease(short_lease, None).await.ok()?.is_some();
            (!key_exists && !lease_exists).then_some(())
        })
        .await;
        assert!(
            start.elapsed() >= SHORT_TTL,
            "expired early with the clock {offset_seconds} s ahead"
        );

        let lease =
            client.lease(long_lease, None).await.unwrap().expect("the lease has not expired");
        assert!(lease.lease.left <= LONG_TTL, "{lease:?} with the clock {offset_seconds} s ahead");
        assert!(client.get(b"kept", ReadOptions::default()).await.unwrap().is_some());
    }
}
