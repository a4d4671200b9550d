//! What a node has beside etcd: the same keys over HTTP, users, members, and a port that may be taken.

use std::fs::File;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use conure_harness::{NodeProcess, PATIENCE, free_port, node, until};
use conuredb::api::access::Role;
use conuredb::client::{Client as HttpClient, ClientOptions, ReadOptions};
use conuredb::etcd::proto::*;
use conuredb::types::Condition;
use tonic::Code;

use crate::client::{Client, delete, get, put, revision, told};
use crate::people::Ada;
use crate::server;
use crate::txn::{is_absent, read, when, write};

pub fn http(node: &NodeProcess) -> HttpClient {
    let client = HttpClient::new(vec![node.url()], ClientOptions::new(rand::random()));
    client.expect("a good address")
}

pub async fn started(name: &str, flags: &[&str]) -> NodeProcess {
    let mut node = server::node(name, flags);
    node.start().await.unwrap_or_else(|error| panic!("{error}"));
    node
}

pub async fn client_of(node: &NodeProcess) -> Client {
    Client::connect(&node.etcd_addr().expect("it serves etcd's API")).await
}

#[tokio::test]
async fn both_apis_have_the_same_keys_at_the_same_revisions() {
    let node = started("node1", &[]).await;
    let (http, mut client) = (http(&node), client_of(&node).await);
    let written = http.put(b"a", "by HTTP", Condition::None).await.expect("a put");
    let found = client.get("a").await.expect("it is there");
    assert_eq!(found.mod_revision as u64, written.revision);
    assert_eq!(&found.value[..], b"by HTTP");

    let put = client.put(put("a", "by gRPC")).await;
    assert_eq!(revision(&put.header) as u64, written.revision + 1);
    let value = http.get(b"a", ReadOptions::default()).await.expect("a read").expect("a value");
    assert_eq!(value.mod_revision as i64, revision(&put.header));
    assert_eq!(&value.bytes[..], b"by gRPC");

    // A lease of one is a lease of the other.
    let lease = http.lease_grant(Duration::from_secs(600)).await.expect("a lease");
    let lease = lease.number() as i64;
    client.put(PutRequest { lease, ..crate::client::put("l", "1") }).await;
    client.put(PutRequest { ignore_lease: true, ..crate::client::put("l", "2") }).await;
    assert_eq!(client.get("l").await.expect("it is there").lease, lease);
    client.put(PutRequest { ignore_value: true, ..crate::client::put("l", "") }).await;
    let detached = client.get("l").await.expect("it is there");
    assert_eq!((detached.lease, &detached.value[..]), (0, &b"2"[..]));
}

#[tokio::test]
async fn writes_that_keep_a_part_of_a_key_do_not_undo_each_other() {
    let node = started("node1", &[]).await;
    let mut client = client_of(&node).await;
    client.put(put("n", "0")).await;
    let writers = (0..8).map(async |_| {
        let mut client = client_of(&node).await;
        for _ in 0..10 {
            client.put(PutRequest { ignore_value: true, ..put("n", "") }).await;
        }
    });
    futures_util::future::join_all(writers).await;
    let last = client.get("n").await.expect("it is there");
    assert_eq!((last.version, &last.value[..]), (81, &b"0"[..]));
}

#[tokio::test]
async fn a_follower_answers_as_the_leader_does() {
    let first = started("node1", &[]).await;
    let seeds = format!("--seeds={}", first.url());
    let second = started("node2", &["--bootstrap=false", &seeds]).await;
    let mut client = client_of(&second).await;
    until("node2 to be let in", PATIENCE, async || client.try_put(put("f", "1")).await.ok())
        .await
        .expect("a put");
    for value in ["2", "3", "4"] {
        let written = client.put(PutRequest { prev_kv: true, ..put("f", value) }).await;
        let previous = written.prev_kv.expect("it was there");
        assert!(previous.mod_revision < revision(&written.header));
        assert_eq!(client.get("f").await.expect("it is there").value, value);
    }
    // What a transaction reads is this node's own, which has to have come as far.
    for value in ["5", "6", "7"] {
        let parts = vec![read(get("f")), write(put("f", value)), read(get("f"))];
        let answer = client.txn(when(vec![is_absent("f")], Vec::new(), parts)).await;
        let [before, _, after] = &answer.responses[..] else { panic!("{answer:?}") };
        let found = |it: &ResponseOp| it.response_range.as_ref().expect("a range").kvs[0].clone();
        assert_eq!(found(after).value, value);
        assert_eq!(found(before).version + 1, found(after).version);
    }
    let deleted = client.delete(DeleteRangeRequest { prev_kv: true, ..delete("f") }).await;
    assert_eq!(deleted.prev_kvs[0].value, "7");
    let [a, b] = [client.get("f").await, client_of(&first).await.get("f").await];
    assert_eq!((a, b), (None, None));
}

#[tokio::test]
async fn with_users_one_signs_in_as_over_http() {
    let node = started("node1", &["--cluster-secret=open sesame"]).await;
    let ada = Ada::on(&node).await;
    let keys = vec!["app/".to_owned()];
    ada.set_role("app", Role { read: keys.clone(), write: keys, ..Role::default() }).await;
    let token = ada.add("bob", &["app"]).await;

    let mut client = client_of(&node).await;
    let nobody = (Code::InvalidArgument, "etcdserver: user name is empty".to_owned());
    assert_eq!(told(client.try_range(get("app/a")).await), nobody);
    client.metadata = vec![("token", "conure_wrong".to_owned())];
    let wrong = (Code::Unauthenticated, "etcdserver: invalid auth token".to_owned());
    assert_eq!(told(client.try_range(get("app/a")).await), wrong);

    let forbidden = (Code::PermissionDenied, "etcdserver: permission denied".to_owned());
    let basic = "Basic Ym9iOmNvcnJlY3QgaG9yc2U=".to_owned();
    for shown in [
        ("token", token.clone()),
        ("authorization", format!("Bearer {token}")),
        ("authorization", basic),
    ] {
        client.metadata = vec![shown];
        client.put(put("app/a", "1")).await;
        assert_eq!(client.get("app/a").await.expect("it is there").value, "1");
        assert_eq!(told(client.try_put(put("other", "1")).await), forbidden);
        assert_eq!(told(client.try_range(get("other")).await), forbidden);
        // A right to some keys is none to a range that goes on behind them.
        let more = RangeRequest { range_end: "\0".into(), ..get("app/a") };
        assert_eq!(told(client.try_range(more).await), forbidden);
        // Each part of a transaction is judged as if it came alone, also what will not be done.
        let own = || write(put("app/a", "1"));
        client.txn(when(vec![is_absent("app/a")], vec![own()], vec![read(get("app/a"))])).await;
        for request in [
            when(vec![is_absent("other")], vec![own()], Vec::new()),
            when(vec![is_absent("app/a")], vec![write(put("other", ""))], Vec::new()),
            when(vec![is_absent("app/a")], vec![read(get("other"))], vec![own()]),
            when(vec![is_absent("app/a")], vec![read(get("other"))], Vec::new()),
            when(vec![is_absent("other")], Vec::new(), Vec::new()),
        ] {
            assert_eq!(told(client.try_txn(request).await), forbidden);
        }
        let status: Result<StatusResponse, _> =
            client.ask("/etcdserverpb.Maintenance/Status", StatusRequest {}).await;
        assert_eq!(told(status), forbidden);
    }
}

/// It founds its cluster meanwhile, and is no learner for that.
#[tokio::test]
async fn a_node_that_has_just_started_answers_the_first_call() {
    let node = started("node1", &[]).await;
    client_of(&node).await.put(put("first", "1")).await;
}

/// Clients take a revision of 0 for an error, or for "now".
#[tokio::test]
async fn a_node_that_has_just_started_has_a_revision_for_whoever_asks() {
    let node = started("node1", &[]).await;
    let from_itself = RangeRequest { serializable: true, ..get("a") };
    assert_eq!(revision(&client_of(&node).await.range(from_itself).await.header), 1);
}

#[tokio::test]
async fn a_thousand_calls_at_once_wait_for_their_turn_and_are_answered() {
    let flags = ["--set=limits.max_inflight_writes=4", "--set=limits.max_inflight_reads=4"];
    let node = started("node1", &flags).await;
    let client = client_of(&node).await;
    let calls = (0..1_000).map(|_| {
        let mut client = client.clone();
        async move {
            let written = client.put(PutRequest { prev_kv: true, ..put("t", "v") }).await;
            let found = client.get("t").await.expect("a key");
            assert!(found.mod_revision >= revision(&written.header));
            written.prev_kv.map_or(0, |previous| previous.version)
        }
    });
    let mut versions = futures_util::future::join_all(calls).await;
    versions.sort_unstable();
    assert!(versions.into_iter().eq(0..1_000), "each replaced another one");
}

#[tokio::test]
async fn a_range_of_many_large_values_comes_whole() {
    const VALUE_BYTES: usize = 1 << 20;
    let node = started("node1", &[]).await;
    let mut client = client_of(&node).await;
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
async fn a_node_that_ends_says_so_to_its_clients() {
    let mut node = started("node1", &[]).await;
    let address = node.etcd_addr().expect("it serves etcd's API");
    let (mut client, connection) = Client::connected(&address).await;
    client.put(put("a", "1")).await;
    let status = node.terminate().await.expect("an end");
    assert!(status.success(), "{status}");
    connection.await.expect("a task").expect("an end that was told, and no broken connection");
}

#[tokio::test]
async fn a_port_that_was_asked_for_and_is_taken_stops_the_node() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let on = taken.local_addr().expect("an address").to_string();
    let home = tempfile::tempdir().expect("a directory");
    let mut command = node::program(Path::new(env!("CARGO_BIN_EXE_conure-db")));
    let port = || free_port().expect("a free port");
    command.current_dir(home.path()).args(["--etcd-addr", &on]).args([
        format!("--raft-addr=127.0.0.1:{}", port()),
        format!("--http-addr=127.0.0.1:{}", port()),
    ]);
    let done = tokio::task::spawn_blocking(move || command.output()).await;
    let done = done.expect("a thread").expect("a program");
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(!done.status.success());
    assert!(said.contains(&format!("etcd_addr: cannot listen on {on}")), "{said}");
}

/// Nobody has to know that there is such a port: of two nodes that were not told of it, one at most has it, and both serve.
#[tokio::test]
async fn nodes_that_were_told_no_port_do_not_need_it() {
    let homes = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let mut nodes = Vec::new();
    for home in &homes {
        let mut command = node::program(Path::new(env!("CARGO_BIN_EXE_conure-db")));
        let port = || free_port().expect("a free port");
        let log = File::create(home.path().join("log")).expect("a file");
        command.current_dir(home.path()).stderr(log).args([
            format!("--raft-addr=127.0.0.1:{}", port()),
            format!("--http-addr=127.0.0.1:{}", port()),
        ]);
        let mut node = command.spawn().expect("a program");
        let log = || std::fs::read_to_string(home.path().join("log")).expect("text");
        until("a node to serve", PATIENCE, async || log().contains("serves HTTP on").then_some(()))
            .await
            .unwrap_or_else(|error| panic!("{error}: {:?}\n{}", node.try_wait(), log()));
        nodes.push((node, log()));
    }
    let told = "does not serve etcd's API: etcd_addr: cannot listen on 127.0.0.1:2379";
    assert!(nodes.iter().any(|(_, log)| log.contains(told)), "{nodes:?}");
    for (node, _) in &mut nodes {
        node.kill().and_then(|()| node.wait()).expect("an end");
    }
}

/// etcd answers so once. An etcd that other tests share has compacted already.
#[tokio::test]
async fn a_store_that_has_all_its_past_may_be_compacted_to_revision_0() {
    let node = started("node1", &[]).await;
    let mut client = client_of(&node).await;
    let first = revision(&client.put(put("a", "1")).await.header);
    client.put(put("a", "2")).await;
    let request = CompactionRequest { revision: 0, physical: true };
    let compacted = client.ask::<_, CompactionResponse>("/etcdserverpb.KV/Compact", request).await;
    assert_eq!(revision(&compacted.expect("a compaction").header), first + 1);
    assert_eq!(client.range(RangeRequest { revision: first, ..get("a") }).await.kvs[0].value, "1");
}

#[tokio::test]
async fn a_call_is_told_its_id_with_an_error_and_when_it_brought_one() {
    let node = started("node1", &[]).await;
    let mut client = client_of(&node).await;
    let id_told = async |client: &mut Client, key| {
        let answer = client.call::<_, PutResponse>("/etcdserverpb.KV/Put", put(key, "v")).await;
        let metadata = answer.as_ref().map_or_else(|error| error.metadata(), |it| it.metadata());
        metadata.get("x-request-id").map(|id| id.to_str().expect("visible ASCII").to_owned())
    };
    assert_eq!(id_told(&mut client, "a").await, None);
    assert!(id_told(&mut client, "").await.is_some());
    client.metadata.push(("x-request-id", "order-7".to_owned()));
    assert_eq!(id_told(&mut client, "a").await.as_deref(), Some("order-7"));
}
