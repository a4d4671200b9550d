//! Unusual keys, and values at their size limits, through the leader and through a follower.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use conuredb::client::ReadOptions;
use conuredb::types::Condition;

use crate::harness::cluster::{Cluster, client};
use crate::harness::process::{DEFAULT_TIMEOUT, Node, until};

const MIB: usize = 1024 * 1024;

/// The memory growth allowed while a node refuses a body: socket buffers, and memory that the allocator retains.
const MAX_MEMORY_GROWTH_BYTES: u64 = 16 * MIB as u64;

/// Returns pseudo-random bytes, so that a misplaced page or frame cannot go unnoticed.
fn pseudo_random_bytes(len: usize) -> Vec<u8> {
    (0..len as u64).map(|n| (n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8).collect()
}

/// Sends exactly these bytes and reads until the other side closes.
fn exchange(address: &str, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
    stream.write_all(bytes).expect("the request is sent");
    let mut reply = Vec::new();
    stream.read_to_end(&mut reply).unwrap();
    String::from_utf8_lossy(&reply).into_owned()
}

#[tokio::test]
async fn any_bytes_can_be_a_key() {
    let cluster = Cluster::start(3, &[]).await;
    let follower = cluster.follower().await;
    let all_bytes: Vec<u8> = (0..=255).collect();
    let keys = [
        &b"a/b/c"[..],
        b"/",
        b" two  words ",
        b"\x00",
        b"nul\x00inside",
        b"\xff\xfe\x80",
        b"..",
        b"a//b/../c",
        b"?key=x&value=y",
        b"100%",
        "ключ-鍵-🗝".as_bytes(),
        &all_bytes,
        &[b'k'; 4096],
    ];
    // The client starts at a follower and discovers the other nodes.
    let client = cluster.client(follower);
    for key in keys {
        client.put(key, key.to_vec(), Condition::None).await.unwrap();
    }
    for node in &cluster.nodes {
        let records = node.records("").await;
        assert_eq!(records.len(), keys.len());
        for key in keys {
            assert_eq!(records[key].value, key, "{}: {key:?}", node.name);
        }
    }
    for key in keys {
        let value = client.get(key, ReadOptions::default()).await.unwrap();
        assert_eq!(value.unwrap().bytes, key);
        assert!(client.delete(key, Condition::None).await.unwrap().existed);
    }
    assert_eq!(cluster.nodes[follower].records("").await.len(), 0);
}

#[tokio::test]
async fn path_and_query_keys_match_without_normalization() {
    let node = Node::start("node1", &[]).await;
    let line = |line: &str| format!("{line} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n");
    // Write the request manually: an HTTP library would normalize the path.
    let put = line("PUT /kv/a/../b//c%2fd%00%ff%20e") + "Content-Length: 2\r\n\r\nhi";
    let reply = exchange(&node.http_addr(), put.as_bytes());
    assert!(reply.starts_with("HTTP/1.1 200 "), "{reply}");
    let get = line("GET /kv?key=a%2F..%2Fb%2F%2Fc%2Fd%00%FF%20e") + "\r\n";
    let reply = exchange(&node.http_addr(), get.as_bytes());
    assert!(reply.starts_with("HTTP/1.1 200 ") && reply.ends_with("\r\n\r\nhi"), "{reply}");
    let records = node.records("").await;
    assert_eq!(records.keys().collect::<Vec<_>>(), [&b"a/../b//c/d\x00\xff e"[..]]);
}

#[tokio::test]
async fn empty_and_oversized_keys_are_refused() {
    let node = Node::start("node1", &[]).await;
    node.put("/kv", "v").await.assert_problem(400, "missing_key", "");
    node.put("/kv?key=", "v").await.assert_problem(400, "missing_key", "");
    let long = format!("/kv?key={}", "k".repeat(4097));
    node.put(&long, "v").await.assert_problem(400, "key_too_long", "4096");
}

#[tokio::test]
async fn values_up_to_the_limit_round_trip_on_every_node() {
    let cluster = Cluster::start(3, &[]).await;
    let follower = &cluster.nodes[cluster.follower().await];
    for len in [0, 1, 4095, 4096, 4097, 65_536, MIB + 1, 8 * MIB] {
        let value = pseudo_random_bytes(len);
        follower.put(&format!("/kv/value-{len}"), value.clone()).await.assert_ok();
        for node in &cluster.nodes {
            let reply = node.get(&format!("/kv/value-{len}")).await;
            assert_eq!(reply.status, 200, "{}: {len}", node.name);
            assert!(reply.body == value, "{}: the {len}-byte value changed", node.name);
        }
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn oversized_body_is_refused_without_memory_growth() {
    let cluster = Cluster::start(3, &[]).await;
    let leader = cluster.leader().await;
    for (node, len) in [(leader, 8 * MIB + 1), ((leader + 1) % 3, 64 * MIB)] {
        let node = &cluster.nodes[node];
        // Warm up, so that one-time allocations are not counted.
        send_oversized_body(node, len).await;
        let before = node.resident_bytes();
        for _ in 0..8 {
            send_oversized_body(node, len).await;
            let now = node.resident_bytes();
            assert!(
                now < before + MAX_MEMORY_GROWTH_BYTES,
                "{}: resident memory grew from {before} to {now} bytes",
                node.name
            );
        }
    }
    for node in &cluster.nodes {
        node.get("/kv?key=big").await.assert_problem(404, "key_not_found", "");
    }
}

/// Sends an oversized body of `len` bytes and reads the refusal.
async fn send_oversized_body(node: &Node, len: usize) {
    let address = node.http_addr();
    let reply = tokio::task::spawn_blocking(move || {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let headers =
            format!("PUT /kv?key=big HTTP/1.1\r\nHost: a\r\nContent-Length: {len}\r\n\r\n");
        stream.write_all(headers.as_bytes()).expect("the headers are sent");
        // The node may close the connection before the body is complete, but it responds first.
        let chunk = vec![b'x'; MIB];
        let mut remaining = len;
        while remaining > 0 && stream.write_all(&chunk[..remaining.min(MIB)]).is_ok() {
            remaining -= remaining.min(MIB);
        }
        let mut reply = [0; 4096];
        let read = stream.read(&mut reply).unwrap_or(0);
        String::from_utf8_lossy(&reply[..read]).into_owned()
    })
    .await
    .unwrap();
    // A client that is still sending when the connection is reset may miss the response, but never sees a success.
    assert!(reply.is_empty() || reply.starts_with("HTTP/1.1 413 "), "{reply}");
}

#[tokio::test]
async fn oversized_value_gets_413_from_leader_and_follower() {
    let cluster = Cluster::start(3, &[]).await;
    for node in &cluster.nodes {
        let reply = node.put("/kv?key=big", vec![0; 8 * MIB + 1]).await;
        reply.assert_problem(413, "value_too_large", "");
        // The next request is served normally.
        let client = client(vec![node.url()]);
        client.put(b"small", "v", Condition::None).await.unwrap();
    }
}

#[tokio::test]
async fn invalid_join_body_is_refused_and_changes_nothing() {
    let node = Node::start("node1", &[]).await;
    for (body, expected) in [
        ("", ""),
        ("{", ""),
        ("[]", ""),
        ("{\"ID\":\"node2\"}", "RaftAddr"),
        ("{\"ID\":\"node2\",\"RaftAddr\":\"nowhere\"}", "RaftAddr"),
        ("{\"ID\":\"\",\"RaftAddr\":\"127.0.0.1:1\"}", "ID"),
        ("{\"ID\":\"node2\",\"RaftAddr\":\"127.0.0.1:1\",\"Extra\":1}", "Extra"),
        ("{\"ID\":5,\"RaftAddr\":\"127.0.0.1:1\"}", ""),
    ] {
        node.post("/join", body).await.assert_problem(400, "bad_body", expected);
    }
    let unreachable = "{\"ID\":\"node2\",\"RaftAddr\":\"127.0.0.1:1\"}";
    node.post("/join", unreachable).await.assert_problem(503, "not_ready", "127.0.0.1:1");
    let members = until("the members", async || node.members().await).await;
    assert_eq!(members.servers.len(), 1);
}
