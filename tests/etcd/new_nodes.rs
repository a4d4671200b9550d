//! Nodes that have just joined a cluster: once a node has served one request, it must serve every kind of request.

use std::time::Duration;

use conure_harness::{DEFAULT_TIMEOUT, NodeProcess, until};
use conuredb::client::{Keys, ReadOptions, Scan, Watch};
use conuredb::etcd::proto::*;
use conuredb::types::Condition;
use futures_util::future::{join, join_all};

use crate::etcd::client::{Client, get, put};
use crate::etcd::lease::{grant, revoke};
use crate::etcd::node::{grpc_client, http_client, start_node};
use crate::etcd::server;
use crate::etcd::txn::{read, txn_if, write};
use crate::etcd::watch::{key_watch, watch};

/// Sends one request of each kind over gRPC.
async fn exercise_grpc(client: &mut Client) {
    let lease = grant(client).await;
    client.put(PutRequest { lease, ..put("young/grpc", "1") }).await;
    let found = client.get("young/grpc").await.expect("the key exists");
    let mut stream = watch(client, key_watch("young/grpc")).await;
    let both = vec![read(get("young/grpc")), write(put("young/grpc", "2"))];
    client.txn(txn_if(Vec::new(), both, Vec::new())).await;
    let event = stream.next().await.events.remove(0).kv.unwrap();
    assert!(event.mod_revision > found.mod_revision);
    let members: Result<MemberListResponse, _> = client
        .unary("/etcdserverpb.Cluster/MemberList", MemberListRequest { linearizable: true })
        .await;
    assert!(!members.unwrap().members.is_empty());
    let hash: Result<HashKvResponse, _> =
        client.unary("/etcdserverpb.Maintenance/HashKV", HashKvRequest { revision: 0 }).await;
    assert_ne!(hash.unwrap().hash, 0);
    revoke(client, lease).await.expect("the lease is revoked");
}

/// Sends one request of each kind over HTTP.
async fn exercise_http(node: &NodeProcess) {
    let client = http_client(node);
    let written = client.put(b"young/http", "1", Condition::None).await.unwrap();
    for stale in [false, true] {
        let read = ReadOptions { stale, ..ReadOptions::default() };
        client.get(b"young/http", read).await.unwrap();
    }
    let mut watcher = client.watch(Watch::new(Keys::Prefix("young/http".into())));
    watcher.begin().await.unwrap();
    client.put(b"young/http", "2", Condition::None).await.unwrap();
    let event = watcher.next().await.unwrap().unwrap();
    assert!(event.item.mod_revision > written.revision);
    client.scan(&Scan::default()).await.unwrap();
    let lease = client.lease_grant(Duration::from_mins(10)).await.unwrap();
    client.lease_revoke(lease).await.expect("the lease is revoked");
    assert!(!client.members().await.unwrap().servers.is_empty());
}

/// Waits for the node's first successful put. Then sends every kind of request in rounds, until a round starts with
/// `count` voters in the node's member list.
async fn exercise_until_voters(node: &NodeProcess, count: usize) {
    let mut client = grpc_client(node).await;
    until("the first response", DEFAULT_TIMEOUT, async || {
        client.try_put(put("young/first", "")).await.ok()
    })
    .await
    .unwrap_or_else(|error| panic!("{}: {error}\n{}", node.name, node.log_tail()));
    let mut has_all_voters = false;
    while !has_all_voters {
        let members: Result<MemberListResponse, _> =
            client.unary("/etcdserverpb.Cluster/MemberList", MemberListRequest::default()).await;
        let members = members.unwrap().members;
        has_all_voters = members.iter().filter(|member| !member.is_learner).count() == count;
        join(exercise_grpc(&mut client), exercise_http(node)).await;
    }
}

#[tokio::test]
async fn seeded_nodes_serve_all_requests_after_first_response() {
    let first = start_node("node1", &[]).await;
    let seeds = format!("--seeds={}", first.url());
    let flags = ["--bootstrap=false", &*seeds];
    let (second, third) = join(start_node("node2", &flags), start_node("node3", &flags)).await;
    join_all([&first, &second, &third].map(|node| exercise_until_voters(node, 3))).await;
}

#[tokio::test]
async fn bootstrapped_nodes_serve_all_requests_after_first_response() {
    let mut nodes = ["node1", "node2", "node3"].map(|name| server::node(name, &[]));
    let cluster = nodes.each_ref().map(NodeProcess::raft_addr).join(",");
    for node in &mut nodes {
        node.set_flags(&[format!("--cluster={cluster}")]);
        node.spawn().unwrap();
    }
    for node in &mut nodes {
        node.wait_until_up().await.unwrap_or_else(|error| panic!("{error}"));
    }
    join_all(nodes.each_ref().map(|node| exercise_until_voters(node, 3))).await;
}

/// A learner that is never promoted serves every kind of request too, with the help of the leader.
#[tokio::test]
async fn learner_serves_all_requests() {
    let first = start_node("node1", &[]).await;
    let second = start_node("node2", &["--bootstrap=false"]).await;
    let peer_urls = vec![format!("http://{}", second.raft_addr())];
    let request = MemberAddRequest { peer_urls, is_learner: true };
    let added: Result<MemberAddResponse, _> =
        grpc_client(&first).await.unary("/etcdserverpb.Cluster/MemberAdd", request).await;
    added.unwrap();
    let mut client = grpc_client(&second).await;
    until("node2 to report that it is a learner", DEFAULT_TIMEOUT, async || {
        let status: Result<StatusResponse, _> =
            client.unary("/etcdserverpb.Maintenance/Status", StatusRequest {}).await;
        status.is_ok_and(|status| status.is_learner && status.leader != 0).then_some(())
    })
    .await
    .unwrap();
    join(exercise_grpc(&mut client), exercise_http(&second)).await;
}
