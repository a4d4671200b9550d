//! Features beyond etcd: the same keys over HTTP, users, members, and an etcd port that may be in use.

use std::fs::File;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use conure_harness::{DEFAULT_TIMEOUT, NodeProcess, free_port, node, until};
use conuredb::api::access::Role;
use conuredb::client::{Client as HttpClient, ClientOptions, ReadOptions};
use conuredb::etcd::proto::*;
use conuredb::types::Condition;
use tonic::Code;

use crate::etcd::client::{Client, code_and_message, delete, get, put, revision};
use crate::etcd::server;
use crate::etcd::test_users::Admin;
use crate::etcd::txn::{is_absent, read, txn_if, write};

pub fn http_client(node: &NodeProcess) -> HttpClient {
    let options = ClientOptions {
        timeout: DEFAULT_TIMEOUT,
        attempt_timeout: DEFAULT_TIMEOUT,
        ..ClientOptions::new(rand::random())
    };
    HttpClient::new(vec![node.url()], options).unwrap()
}

pub async fn start_node(name: &str, flags: &[&str]) -> NodeProcess {
    let mut node = server::node(name, flags);
    node.start().await.unwrap_or_else(|error| panic!("{error}"));
    node
}

pub async fn grpc_client(node: &NodeProcess) -> Client {
    Client::connect(&node.etcd_addr().unwrap()).await
}

#[tokio::test]
async fn both_apis_have_the_same_keys_at_the_same_revisions() {
    let node = start_node("node1", &[]).await;
    let (http, mut client) = (http_client(&node), grpc_client(&node).await);
    let written = http.put(b"a", "by HTTP", Condition::None).await.unwrap();
    let found = client.get("a").await.expect("the key exists");
    assert_eq!(found.mod_revision as u64, written.revision);
    assert_eq!(&found.value[..], b"by HTTP");

    let put = client.put(put("a", "by gRPC")).await;
    assert_eq!(revision(&put.header) as u64, written.revision + 1);
    let value = http.get(b"a", ReadOptions::default()).await.unwrap().unwrap();
    assert_eq!(value.mod_revision as i64, revision(&put.header));
    assert_eq!(&value.bytes[..], b"by gRPC");

    // Both APIs share the same leases.
    let lease = http.lease_grant(Duration::from_mins(10)).await.unwrap();
    let lease = lease.number() as i64;
    client.put(PutRequest { lease, ..crate::etcd::client::put("l", "1") }).await;
    client.put(PutRequest { ignore_lease: true, ..crate::etcd::client::put("l", "2") }).await;
    assert_eq!(client.get("l").await.expect("the key exists").lease, lease);
    client.put(PutRequest { ignore_value: true, ..crate::etcd::client::put("l", "") }).await;
    let detached = client.get("l").await.expect("the key exists");
    assert_eq!((detached.lease, &detached.value[..]), (0, &b"2"[..]));
}

#[tokio::test]
async fn concurrent_ignore_value_puts_lose_no_update() {
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    client.put(put("n", "0")).await;
    let writers = (0..8).map(async |_| {
        let mut client = grpc_client(&node).await;
        for _ in 0..10 {
            client.put(PutRequest { ignore_value: true, ..put("n", "") }).await;
        }
    });
    futures_util::future::join_all(writers).await;
    let last = client.get("n").await.expect("the key exists");
    assert_eq!((last.version, &last.value[..]), (81, &b"0"[..]));
}

#[tokio::test]
async fn follower_responds_like_leader() {
    let first = start_node("node1", &[]).await;
    let seeds = format!("--seeds={}", first.url());
    let second = start_node("node2", &["--bootstrap=false", &seeds]).await;
    let mut client = grpc_client(&second).await;
    until("node2 to join", DEFAULT_TIMEOUT, async || client.try_put(put("f", "1")).await.ok())
        .await
        .unwrap();
    for value in ["2", "3", "4"] {
        let written = client.put(PutRequest { prev_kv: true, ..put("f", value) }).await;
        let previous = written.prev_kv.unwrap();
        assert!(previous.mod_revision < revision(&written.header));
        assert_eq!(client.get("f").await.expect("the key exists").value, value);
    }
    // A transaction's reads use this node's local state, which must have caught up with the transaction.
    for value in ["5", "6", "7"] {
        let ops = vec![read(get("f")), write(put("f", value)), read(get("f"))];
        let response = client.txn(txn_if(vec![is_absent("f")], Vec::new(), ops)).await;
        let [before, _, after] = &response.responses[..] else { panic!("{response:?}") };
        let found = |op: &ResponseOp| op.response_range.as_ref().unwrap().kvs[0].clone();
        assert_eq!(found(after).value, value);
        assert_eq!(found(before).version + 1, found(after).version);
    }
    let deleted = client.delete(DeleteRangeRequest { prev_kv: true, ..delete("f") }).await;
    assert_eq!(deleted.prev_kvs[0].value, "7");
    let [a, b] = [client.get("f").await, grpc_client(&first).await.get("f").await];
    assert_eq!((a, b), (None, None));
}

#[tokio::test]
async fn grpc_accepts_http_credentials_and_enforces_roles() {
    let node = start_node("node1", &["--cluster-secret=open sesame"]).await;
    let ada = Admin::create(&node).await;
    let keys = vec!["app/".to_owned()];
    ada.set_role("app", Role { read: keys.clone(), write: keys, ..Role::default() }).await;
    let token = ada.add_user("bob", &["app"]).await;

    let mut client = grpc_client(&node).await;
    let no_user = (Code::InvalidArgument, "etcdserver: user name is empty".to_owned());
    assert_eq!(code_and_message(client.try_range(get("app/a")).await), no_user);
    client.metadata = vec![("token", "conure_wrong".to_owned())];
    let wrong = (Code::Unauthenticated, "etcdserver: invalid auth token".to_owned());
    assert_eq!(code_and_message(client.try_range(get("app/a")).await), wrong);

    let forbidden = (Code::PermissionDenied, "etcdserver: permission denied".to_owned());
    let basic = "Basic Ym9iOmNvcnJlY3QgaG9yc2U=".to_owned();
    for credential in [
        ("token", token.clone()),
        ("authorization", format!("Bearer {token}")),
        ("authorization", basic),
    ] {
        client.metadata = vec![credential];
        client.put(put("app/a", "1")).await;
        assert_eq!(client.get("app/a").await.expect("the key exists").value, "1");
        assert_eq!(code_and_message(client.try_put(put("other", "1")).await), forbidden);
        assert_eq!(code_and_message(client.try_range(get("other")).await), forbidden);
        // A permission for some keys does not cover a range that extends beyond them.
        let more = RangeRequest { range_end: "\0".into(), ..get("app/a") };
        assert_eq!(code_and_message(client.try_range(more).await), forbidden);
        // Each operation of a transaction is authorized separately, including those in the branch that is not taken.
        let permitted_put = || write(put("app/a", "1"));
        client
            .txn(txn_if(vec![is_absent("app/a")], vec![permitted_put()], vec![read(get("app/a"))]))
            .await;
        for request in [
            txn_if(vec![is_absent("other")], vec![permitted_put()], Vec::new()),
            txn_if(vec![is_absent("app/a")], vec![write(put("other", ""))], Vec::new()),
            txn_if(vec![is_absent("app/a")], vec![read(get("other"))], vec![permitted_put()]),
            txn_if(vec![is_absent("app/a")], vec![read(get("other"))], Vec::new()),
            txn_if(vec![is_absent("other")], Vec::new(), Vec::new()),
        ] {
            assert_eq!(code_and_message(client.try_txn(request).await), forbidden);
        }
        let status: Result<StatusResponse, _> =
            client.unary("/etcdserverpb.Maintenance/Status", StatusRequest {}).await;
        status.expect("any user may read the status");
    }
}

/// The first call arrives while the node is still bootstrapping its cluster. The node must serve it, instead of
/// responding as a learner would.
#[tokio::test]
async fn new_node_serves_first_call() {
    let node = start_node("node1", &[]).await;
    grpc_client(&node).await.put(put("first", "1")).await;
}

/// An empty store must report revision 1, because clients interpret revision 0 as an error or as "the current
/// revision".
#[tokio::test]
async fn new_node_reports_revision_1() {
    let node = start_node("node1", &[]).await;
    let serializable_read = RangeRequest { serializable: true, ..get("a") };
    assert_eq!(revision(&grpc_client(&node).await.range(serializable_read).await.header), 1);
}

#[tokio::test]
async fn calls_beyond_inflight_limit_wait_and_succeed() {
    let flags = ["--set=limits.max_inflight_writes=4", "--set=limits.max_inflight_reads=4"];
    let node = start_node("node1", &flags).await;
    let client = grpc_client(&node).await;
    let calls = (0..1_000).map(|_| {
        let mut client = client.clone();
        async move {
            let written = client.put(PutRequest { prev_kv: true, ..put("t", "v") }).await;
            let found = client.get("t").await.unwrap();
            assert!(found.mod_revision >= revision(&written.header));
            written.prev_kv.map_or(0, |previous| previous.version)
        }
    });
    let mut versions = futures_util::future::join_all(calls).await;
    versions.sort_unstable();
    assert!(versions.into_iter().eq(0..1_000), "each put must replace a different version");
}

#[tokio::test]
async fn range_of_large_values_is_complete() {
    const VALUE_BYTES: usize = 1 << 20;
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    for number in 0..24_u8 {
        let (key, value) = (vec![b'b', number].into(), vec![number; VALUE_BYTES].into());
        client.put(PutRequest { key, value, ..PutRequest::default() }).await;
    }
    let all = client.range(RangeRequest { range_end: "c".into(), ..get("b") }).await;
    assert_eq!((all.count, all.more), (24, false));
    for (number, kv) in all.kvs.iter().enumerate() {
        assert_eq!(kv.key, [b'b', number as u8][..]);
        assert!(kv.value.len() == VALUE_BYTES && kv.value.iter().all(|&b| b == number as u8));
    }
}

#[tokio::test]
async fn shutdown_closes_connections_gracefully() {
    let mut node = start_node("node1", &[]).await;
    let address = node.etcd_addr().unwrap();
    let (mut client, connection) = Client::connect_with_task(&address).await;
    client.put(put("a", "1")).await;
    let status = node.terminate().await.unwrap();
    assert!(status.success(), "{status}");
    connection.await.unwrap().unwrap();
}

#[tokio::test]
async fn configured_port_in_use_stops_the_node() {
    let occupied = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = occupied.local_addr().unwrap().to_string();
    let temp_dir = tempfile::tempdir().unwrap();
    let mut command = node::clean_command(Path::new(env!("CARGO_BIN_EXE_conure-db")));
    let port = || free_port().unwrap();
    command.current_dir(temp_dir.path()).args(["--etcd-addr", &address]).args([
        format!("--raft-addr=127.0.0.1:{}", port()),
        format!("--http-addr=127.0.0.1:{}", port()),
    ]);
    let output = tokio::task::spawn_blocking(move || command.output()).await;
    let output = output.unwrap().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success());
    assert!(stderr.contains(&format!("etcd_addr: cannot listen on {address}")), "{stderr}");
}

/// The default etcd port is optional: of two nodes that do not configure it, at most one binds it, and both serve.
#[tokio::test]
async fn default_port_in_use_does_not_stop_the_node() {
    let temp_dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut nodes = Vec::new();
    for temp_dir in &temp_dirs {
        let mut command = node::clean_command(Path::new(env!("CARGO_BIN_EXE_conure-db")));
        let port = || free_port().unwrap();
        let log = File::create(temp_dir.path().join("log")).unwrap();
        command.current_dir(temp_dir.path()).stderr(log).args([
            format!("--raft-addr=127.0.0.1:{}", port()),
            format!("--http-addr=127.0.0.1:{}", port()),
        ]);
        let mut node = tokio::process::Command::from(command).kill_on_drop(true).spawn().unwrap();
        let log = || std::fs::read_to_string(temp_dir.path().join("log")).expect("read failed");
        until("a node to serve", DEFAULT_TIMEOUT, async || {
            log().contains("serves HTTP on").then_some(())
        })
        .await
        .unwrap_or_else(|error| panic!("{error}: {:?}\n{}", node.try_wait(), log()));
        nodes.push((node, log()));
    }
    let expected = "is not serving the etcd API: etcd_addr: cannot listen on 127.0.0.1:2379";
    assert!(nodes.iter().any(|(_, log)| log.contains(expected)), "{nodes:?}");
}

/// This test runs only against a node. etcd accepts a compaction to revision 0 only as its first compaction, and an
/// external etcd has already been compacted by other tests.
#[tokio::test]
async fn uncompacted_store_accepts_compaction_to_revision_0() {
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let first = revision(&client.put(put("a", "1")).await.header);
    client.put(put("a", "2")).await;
    let request = CompactionRequest { revision: 0, physical: true };
    let compacted =
        client.unary::<_, CompactionResponse>("/etcdserverpb.KV/Compact", request).await;
    assert_eq!(revision(&compacted.unwrap().header), first + 1);
    assert_eq!(client.range(RangeRequest { revision: first, ..get("a") }).await.kvs[0].value, "1");
}

#[tokio::test]
async fn request_id_is_returned_on_error_or_when_supplied() {
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let response_id = async |client: &mut Client, key| {
        let response = client
            .unary_with_metadata::<_, PutResponse>("/etcdserverpb.KV/Put", put(key, "v"))
            .await;
        let metadata = response.as_ref().map_or_else(|error| error.metadata(), |op| op.metadata());
        metadata.get("x-request-id").map(|id| id.to_str().expect("visible ASCII").to_owned())
    };
    assert_eq!(response_id(&mut client, "a").await, None);
    assert!(response_id(&mut client, "").await.is_some());
    client.metadata.push(("x-request-id", "order-7".to_owned()));
    assert_eq!(response_id(&mut client, "a").await.as_deref(), Some("order-7"));
}
