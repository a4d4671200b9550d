//! Nodes with a memory limit of 256 MiB, under the heaviest loads that the manual allows, through both APIs.
//!
//! In the gate the limit is a setting, the loads are short, and a test fails if a node's allocations and sockets exceed it. With
//! `CONUREDB_TEST_CGROUP`, the path of a memory cgroup, each node runs in a cgroup of its own below that one, the loads have their
//! full size, and the kernel enforces the limit. `.ci/run memory` does that.
#![cfg(target_os = "linux")]

mod limit;
mod loads;
mod slow_links;
mod sockets;
mod unusual_loads;

use std::time::Duration;

use bytes::Bytes;
use conure_harness::incompressible;
use conuredb::etcd::proto::*;
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::json;
use tokio::join;
use tokio::net::TcpStream;
use tokio::time::timeout;

use self::limit::{Limit, LimitedCluster, MIB, size};
use self::loads::*;
use self::unusual_loads::*;
use crate::etcd::client::{code_and_message, delete, put};
use crate::etcd::txn::{read, txn_of, write};
use crate::harness::kvs::KvsNodes;
use crate::harness::process::until;

#[tokio::test(flavor = "multi_thread")]
async fn large_puts_wait_for_memory() {
    let cluster = LimitedCluster::start(3).await;
    let [leader, follower, _] = &cluster.nodes[..] else { unreachable!() };
    let (clients, rounds) = size((16, 1), (48, 4));
    for value in size(
        vec![random(4 * MIB)],
        vec![random(4 * MIB), random(8 * MIB), zeros(2 * MIB), random(100_000)],
    ) {
        let load = async {
            join!(
                http_puts(leader, "a/", &value, clients, rounds),
                http_puts(follower, "b/", &value, clients, rounds),
                grpc_puts(leader, "c/", &value, clients, rounds),
                grpc_puts(follower, "d/", &value, clients, rounds),
            )
        };
        let (first, second, ..) = cluster.beside_quiet_client(load).await;
        assert!(first + second > 0, "no put succeeded");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_writers_and_the_largest_transactions_fit() {
    let cluster = LimitedCluster::start(size(1, 3)).await;
    let (first, last) = (&cluster.nodes[0], cluster.nodes.last().unwrap());
    largest_transaction(&mut grpc(last).await).await.expect("an idle node serves it");
    let (small, large) = (random(10_000), random(MIB));
    let load = async {
        join!(
            http_puts(first, "a/", &large, size(200, 1_000), 1),
            http_puts(last, "b/", &small, size(200, 1_000), size(1, 20)),
            grpc_puts(first, "c/", &small, size(1_000, 5_000), size(1, 10)),
            transactions(last, size(4, 16)),
        )
    };
    cluster.beside_quiet_client(load).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn range_larger_than_the_memory_is_served() {
    let cluster = LimitedCluster::start(1).await;
    let (node, count) = (&cluster.nodes[0], size(300, 1_024));
    let value = size(zeros(MIB), random(MIB));
    fill(node, "doc/", &value, count).await;
    let load = async {
        drop(stalled_ranges(node, "doc/", size(50, 500)).await);
        let found = grpc(node).await.range(prefix("doc/")).await;
        assert_eq!((found.kvs.len(), found.count), (count, count as i64));
        assert!(found.kvs.iter().all(|record| record.value == value));
        assert!(json_range_bytes(node, "doc/").await > count * MIB / 3 * 4);
    };
    cluster.beside_quiet_client(load).await;
    let by_value = |limit| RangeRequest { sort_target: 4, sort_order: 2, limit, ..prefix("doc/") };
    let mut client = grpc(node).await;
    assert_eq!(client.range(by_value(12)).await.kvs.len(), 12);
    let (_, refusal) = code_and_message(client.try_range(by_value(0)).await.map(drop));
    assert!(refusal.contains("sorts at most 128 MiB; set a limit"), "{refusal}");
    cluster.assert_within_limit();
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_of_compressible_values_reaches_its_client_and_watchers() {
    let cluster = LimitedCluster::start(size(1, 3)).await;
    let (node, count) = (cluster.nodes.last().unwrap(), size(150, 500));
    fill(node, "doc/", &zeros(MIB), count).await;
    let watches =
        [previous_values(node, "doc/", count).await, previous_values(node, "doc/", count).await];
    let _stalled = stalled_watchers(node, "doc/", size(6, 20)).await;
    let load = async {
        let range_end = prefix("doc/").range_end;
        let deleted = grpc(node)
            .await
            .delete(DeleteRangeRequest { range_end, prev_kv: true, ..delete("doc/") })
            .await;
        assert_eq!(deleted.prev_kvs.iter().filter(|it| it.value.len() == MIB).count(), count);
        for watch in watches {
            watch.await.unwrap();
        }
    };
    cluster.beside_quiet_client(load).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn range_delete_larger_than_the_cache_is_one_write() {
    let mut cluster = LimitedCluster::start(1).await;
    let count = size(50_000, 600_000);
    fill(&cluster.nodes[0], "row/", &random(1_000), count).await;
    let request = DeleteRangeRequest { range_end: prefix("row/").range_end, ..delete("row/") };
    // The response may come after the timeout of a write.
    let _ = grpc(&cluster.nodes[0]).await.try_delete(request).await;
    wait_for_count(&cluster.nodes[0], "row/", 0).await;
    cluster.assert_within_limit();
    cluster.crash_and_restart(0).await;
    wait_for_count(&cluster.nodes[0], "row/", 0).await;
    cluster.assert_within_limit();
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_slow_watchers_and_readers_fit() {
    let cluster = LimitedCluster::start(size(1, 3)).await;
    let node = &cluster.nodes[0];
    let load = async {
        let _stalled = stalled_watchers(node, "w/", size(400, 3_000)).await;
        for (value, count) in [
            (random(1_000), size(200, 5_000)),
            (random(100_000), size(50, 500)),
            (zeros(MIB), size(5, 100)),
        ] {
            http_puts(node, "w/", &value, 1, count).await;
        }
        fill(node, "big/", &random(4 * MIB), 4).await;
        http_gets(node, "/kv/big/0000000", size(100, 300)).await
    };
    cluster.beside_quiet_client(load).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn join_backup_compaction_and_crash_fit_beside_puts() {
    let mut cluster = LimitedCluster::start(size(1, 2)).await;
    let (value, count) = (random(500_000), size(200, 2_000));
    fill(&cluster.nodes[0], "doc/", &value, count).await;
    fill(&cluster.nodes[0], "row/", &random(200), size(10_000, 500_000)).await;
    cluster.add_node().await;
    let (leader, joined) = (&cluster.nodes[0], cluster.nodes.last().unwrap());
    let maintenance = async {
        wait_for_count(joined, "doc/", count).await;
        let (backup, snapshot) = join!(
            download(leader, Method::GET, leader.url() + "/backup", String::new()),
            etcd_snapshot_bytes(leader)
        );
        assert!(backup.min(snapshot) > count * value.len());
        assert_eq!(leader.post("/compact", "").await.status, 202);
    };
    let large = random(4 * MIB);
    cluster
        .beside_quiet_client(async {
            join!(maintenance, http_puts(leader, "a/", &large, 8, size(2, 20)))
        })
        .await;
    cluster.crash_and_restart(0).await;
    wait_for_count(&cluster.nodes[0], "doc/", count).await;
    cluster.assert_within_limit();
}

#[tokio::test(flavor = "multi_thread")]
async fn results_of_small_entries_fit_when_they_are_applied_and_replayed() {
    let mut cluster = LimitedCluster::start(size(1, 3)).await;
    let (first, last) = (&cluster.nodes[0], cluster.nodes.last().unwrap());
    fill(first, "doc/", &vec![b'a'; MIB - 100].into(), 1).await;
    let load = [first, last]
        .map(|node| reading_transactions(node, "doc/0000000", size(150, 500), size(1, 3)));
    cluster.beside_quiet_client(join_all(load)).await;
    cluster.crash_and_restart(0).await;
    cluster.assert_within_limit();
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_requests_large_headers_and_long_watch_keys_fit() {
    let cluster = LimitedCluster::start(1).await;
    let node = &cluster.nodes[0];
    fill(node, "doc/", &random(15_000), 1).await;
    let get = "GET /kv/doc/0000000 HTTP/1.1\r\nHost: localhost\r\n";
    let load = async {
        let pipelined = format!("{get}\r\n").repeat(1_000);
        let connections = unread_requests(node, &pipelined, 300).await;
        assert_eq!(count_responses(connections.into_iter().next().unwrap(), 1_000).await, 1_000);
        let unfinished = format!("{get}Cookie: {}", "a".repeat(60_000));
        let _connections = unread_requests(node, &unfinished, size(600, 1_200)).await;
        assert_eq!(node.get("/livez").await.status, 200);
    };
    cluster.beside_quiet_client(load).await;
    let accepted = cluster.beside_quiet_client(watches_of_long_keys(node, 6_000)).await;
    assert!(accepted < 6_000, "their keys alone take more than the budget");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_wait_for_memory_that_they_need_only_after_their_arrival() {
    let cluster = LimitedCluster::start(1).await;
    let node = &cluster.nodes[0];
    fill(node, "doc/", &vec![b'a'; 500_000].into(), 64).await;
    let txn = json!({ "success": [{ "op": "get", "key": "doc/0000000" }, { "op": "delete", "key": "none" }] });
    let results = async {
        for _ in 0..5 {
            let reply = node.post("/txn", &txn.to_string()).await.json();
            assert_eq!(reply["results"][0]["forgotten"], json!(null), "{}", reply["results"][0]);
        }
    };
    let touch = async |number| node.post(&format!("/kv/doc/{number:07}?ttl=1h"), "").await.status;
    let large = random(4 * MIB);
    let ((), statuses, _) =
        join!(results, join_all((1..64).map(touch)), http_puts(node, "a/", &large, 8, 3));
    assert_eq!(statuses, [200; 63]);
    assert_eq!(compressed_puts(node, &zeros(4 * MIB), 16).await, 16);
    assert_eq!(grpc_puts(node, "b/", &random(100_000), 400, 1).await, 400);
    assert_eq!(grpc_puts(node, "c/", &random(100), 3_000, 1).await, 3_000);
    cluster.assert_within_limit();
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_read_nothing_do_not_shut_out_others() {
    let cluster = LimitedCluster::start(1).await;
    let node = &cluster.nodes[0];
    fill(node, "doc/", &random(4 * MIB), 3).await;
    fill(node, "one/", &random(100_000), 1).await;
    let _stalled = stalled_ranges(node, "doc/", 5_000).await;
    let mut quiet = grpc(node).await;
    quiet.put(put("quiet", "1")).await;
    assert_eq!(quiet.get("one/0000000").await.unwrap().value.len(), 100_000);
    cluster.assert_within_limit();
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_count_until_their_responses_have_memory() {
    let cluster = LimitedCluster::start(1).await;
    let node = &cluster.nodes[0];
    fill(node, "doc/", &random(4 * MIB), 3).await;
    let _stalled = stalled_ranges(node, "doc/", 50).await;
    // Each transaction is applied, and then waits behind those ranges.
    let txn = txn_of(vec![
        write(PutRequest { value: zeros(7 * MIB), ..put("t", "") }),
        read(prefix("doc/")),
    ]);
    let mut clients = join_all([node; 40].map(grpc)).await;
    let calls = clients.iter_mut().map(|client| client.try_txn(txn.clone()));
    // The load ends before the stalled ranges do.
    let _ = timeout(Duration::from_secs(4), join_all(calls)).await;
    cluster.assert_within_limit();
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_candidates_keep_neither_their_values_nor_the_padding_of_their_requests() {
    let cluster = LimitedCluster::start(1).await;
    let node = &cluster.nodes[0];
    let _candidates = candidates(node, "value/", &zeros(6 * MIB), 0, 45).await;
    let _candidates = candidates(node, "padding/", &Bytes::new(), 6 * MIB, 45).await;
    cluster.assert_within_limit();
}

#[tokio::test(flavor = "multi_thread")]
async fn observers_of_an_election_with_long_names_and_large_values_fit() {
    let cluster = LimitedCluster::start(1).await;
    let node = &cluster.nodes[0];
    fill(node, "election/", &zeros(6 * MIB), 1).await;
    let _observers = observers(node, "election".into(), 60).await;
    let _observers = observers(node, zeros(4 * MIB), 40).await;
    grpc(node).await.put(put("quiet", "1")).await;
    cluster.assert_within_limit();
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_of_one_api_leave_room_for_the_other() {
    let cluster = LimitedCluster::start(1).await;
    let (node, mut idle) = (&cluster.nodes[0], Vec::new());
    for _ in 0..1_500 {
        idle.push(TcpStream::connect(node.etcd_addr().unwrap()).await.unwrap());
    }
    until("the limit", async || {
        node.log_lines("on memory for connections")
            .pop()
            .or_else(|| node.log_lines("on idle connections").pop())
    })
    .await;
    let probes = unread_requests(node, "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n", 10).await;
    for probe in probes {
        assert_eq!(count_responses(probe, 1).await, 1);
    }
    cluster.assert_within_limit();
}

#[tokio::test(flavor = "multi_thread")]
async fn lowered_limit_is_reported() {
    let cluster = LimitedCluster::start(1).await;
    if !cluster.set_limit(200 * MIB) {
        return println!("skipped: the node has no cgroup");
    }
    let node = &cluster.nodes[0];
    until("the warning", async || node.log_lines("Restart the node").pop()).await;
    assert!(node.get("/cluster/health").await.text().contains("was lowered"));
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_of_a_lease_are_sent_piece_by_piece() {
    let cluster = LimitedCluster::start(1).await;
    let (node, count) = (&cluster.nodes[0], size(500, 20_000));
    let keys = Vec::from_iter((0..count).map(|number| Bytes::from(format!("{number:04000}"))));
    assert_eq!(keys_of_new_lease(node, &keys).await, [keys.clone(), keys]);
    cluster.assert_within_limit();
}

#[tokio::test(flavor = "multi_thread")]
async fn all_loads_fit_at_once() {
    let cluster = LimitedCluster::start(size(1, 3)).await;
    let (first, last) = (&cluster.nodes[0], cluster.nodes.last().unwrap());
    let count = size(20, 300);
    fill(first, "doc/", &random(MIB), count).await;
    fill(first, "row/", &random(200), size(5_000, 300_000)).await;
    let _stalled = stalled_watchers(first, "w/", size(100, 3_000)).await;
    let (small, large, clients) = (random(10_000), random(8 * MIB), size(2, 16));
    let load = async {
        join!(
            http_puts(first, "w/large", &large, clients, size(1, 6)),
            grpc_puts(first, "a/", &large, clients, size(1, 6)),
            http_puts(last, "b/", &large, clients, size(1, 6)),
            grpc_puts(first, "w/small", &small, size(50, 500), size(2, 40)),
            transactions(first, size(1, 4)),
            http_gets(first, "/kv/doc/0000000", size(10, 100)),
            json_range_bytes(first, "doc/"),
            async {
                grpc(first)
                    .await
                    .range(RangeRequest { sort_target: 3, ..prefix("row/") })
                    .await
                    .count
            },
            download(first, Method::GET, first.url() + "/backup", String::new()),
            etcd_snapshot_bytes(first),
            hash_passwords(first, size(1, 100)),
        )
    };
    cluster.beside_quiet_client(Box::pin(load)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn kvs_nodes_replicate_within_the_limit() {
    let (mut limit, mut nodes) = (Limit::new("kvs").await, KvsNodes::new(3));
    nodes.set_program(limit.program());
    let mut start = |nodes: &mut KvsNodes, id| {
        nodes.configure(id, id - 1, "");
        nodes.start(id);
        limit.observe(format!("node{id}"), nodes.processes[id - 1].as_ref().unwrap().id());
    };
    for id in [1, 2] {
        start(&mut nodes, id);
        nodes.put(id, &format!("ready{id}"), &json!(1)).await;
    }
    let value = json!(conure_harness::random_text(1, 4 * MIB));
    for round in 0..size(1, 4) {
        let keys = Vec::from_iter(
            (0..size(12, 48)).map(|number| (number % 2 + 1, format!("{round}-{number}"))),
        );
        join_all(keys.iter().map(|(id, key)| nodes.put(*id, key, &value))).await;
    }
    start(&mut nodes, 3);
    nodes.wait_until_equal(&[1, 2, 3]).await;
    limit.assert_kept();
}

fn random(len_bytes: usize) -> Bytes {
    incompressible(1, len_bytes).into()
}

/// Returns a value that compresses a thousandfold, and takes six times its size in JSON.
fn zeros(len_bytes: usize) -> Bytes {
    vec![0; len_bytes].into()
}
