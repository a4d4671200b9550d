//! Prints the latency of sequential durable writes to a single node.
//!
//! Timings of a debug build on a shared machine mean little, so only the responses are checked. For better numbers, run
//! `CONUREDB_TEST_SIZE=full cargo test --release --test integration cluster::latency -- --nocapture`.

use std::time::{Duration, Instant};

use crate::harness::process::Node;

#[tokio::test]
async fn sequential_durable_puts_are_all_stored() {
    let writes = conure_harness::test_size(100, 1_000);
    let node = Node::start("node1", &[]).await;
    let http = conure_harness::http().tcp_nodelay(true).build().unwrap();
    let start = Instant::now();
    let mut latencies: Vec<Duration> = Vec::with_capacity(writes);
    for number in 0..writes {
        let request_start = Instant::now();
        let put = http.put(format!("{}/kv/key-{number:04}", node.url())).body(number.to_string());
        let reply = put.send().await.unwrap();
        assert_eq!(reply.status(), 200);
        // Read the whole body, so that the connection is reused.
        assert_eq!(reply.text().await.unwrap(), "OK\n");
        latencies.push(request_start.elapsed());
    }
    let total = start.elapsed();
    latencies.sort_unstable();
    println!(
        "{writes} sequential durable writes: {total:?}; median {:?}, p99 {:?}, max {:?}",
        latencies[writes / 2],
        latencies[writes * 99 / 100],
        latencies[writes - 1]
    );
    let records = node.records("key-").await;
    assert_eq!(records.len(), writes);
    for (number, (key, stored)) in records.iter().enumerate() {
        assert_eq!(key, format!("key-{number:04}").as_bytes());
        assert_eq!((&stored.value[..], stored.version), (number.to_string().as_bytes(), 1));
    }
}
