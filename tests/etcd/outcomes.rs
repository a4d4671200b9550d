//! The outcomes that a member reports: it sees its own writes, never reports an applied change as refused, and stops
//! serving when it is removed.

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use conure_harness::node::clean_command;
use conure_harness::{DEFAULT_TIMEOUT, NodeProcess, until};
use conure_node::actors::messages::{Consistency, Gateway, Read, RequestError, Service};
use conuredb::api::access::Role;
use conuredb::etcd::proto::*;
use conuredb::etcd::{Etcd, EtcdOptions, Server};
use conuredb::frontend::Frontend;
use conuredb::frontend::options::Options;
use conuredb::metrics::Metrics;
use conuredb::types::Outcome;
use serde_json::Value;
use tonic::{Code, Status};

use crate::etcd::client::{Client, code_and_message, get, put, revision};
use crate::etcd::members::start_three_nodes;
use crate::etcd::node::{grpc_client, start_node};
use crate::etcd::test_users::Admin;
use crate::etcd::watch::{key_watch, watch};
use crate::harness::fake::Fake;

pub async fn status(client: &mut Client) -> StatusResponse {
    client.unary("/etcdserverpb.Maintenance/Status", StatusRequest {}).await.unwrap()
}

/// Reorders `nodes` so that the leader is first.
pub async fn leader_first(mut nodes: Vec<NodeProcess>) -> Vec<NodeProcess> {
    let find = async || {
        for (position, node) in nodes.iter().enumerate() {
            let status = status(&mut grpc_client(node).await).await;
            if status.leader == status.header?.member_id {
                return Some(position);
            }
        }
        None
    };
    let position = until("a leader", DEFAULT_TIMEOUT, find).await.unwrap();
    nodes.swap(0, position);
    nodes
}

/// Serves the etcd API in this process.
pub async fn serve(gateway: Gateway) -> (Server, Client) {
    let frontend = Frontend::new(gateway, Arc::new(Metrics::new("test")), Options::default());
    let options = EtcdOptions {
        policy: Default::default(),
        url: String::new(),
        max_connections: 8,
        peers_have_tls: false,
        election_timeout: Duration::from_secs(1),
    };
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    let server = Server::start(
        Etcd::new(Arc::new(frontend), options, None),
        vec![(socket, Default::default())],
        1,
    );
    (server.unwrap(), Client::connect(&address).await)
}

async fn set_no_space_alarm(client: &mut Client, is_on: bool) {
    let request = AlarmRequest { action: if is_on { 1 } else { 2 }, member_id: 1, alarm: 1 };
    let _: AlarmResponse = client.unary("/etcdserverpb.Maintenance/Alarm", request).await.unwrap();
}

/// Sends `PUT /kv/app/k` with an idempotency key. Returns the status and the JSON response.
async fn put_once(node: &NodeProcess, token: &str, key: &str, value: &str) -> (u16, Value) {
    let client = conure_harness::http().build().unwrap();
    let request = client.put(format!("{}/kv/app/k", node.url())).body(value.to_owned());
    let request = request.header("idempotency-key", key).header("accept", "application/json");
    let request = if token.is_empty() { request } else { request.bearer_auth(token) };
    let response = request.send().await.unwrap();
    let status = response.status().as_u16();
    (status, serde_json::from_slice(&response.bytes().await.unwrap()).expect("JSON"))
}

#[tokio::test]
async fn follower_reads_and_watches_its_own_writes() {
    let nodes = leader_first(start_three_nodes().await).await;
    let mut client = grpc_client(&nodes[1]).await;
    for round in 0..40 {
        let written = revision(&client.put(put("k", "v")).await.header);
        if round % 2 == 0 {
            let read = client.range(RangeRequest { serializable: true, ..get("k") }).await;
            assert_eq!(read.kvs.first().map(|kv| kv.mod_revision), Some(written));
        } else {
            let mut stream = watch(&mut client, key_watch("k")).await;
            let next = revision(&client.put(put("k", "next")).await.header);
            let event = stream.next().await.events.remove(0);
            assert_eq!(event.kv.unwrap().mod_revision, next);
        }
    }
    for is_on in [true, false, true, false] {
        set_no_space_alarm(&mut client, is_on).await;
        assert_eq!(status(&mut client).await.errors.len(), usize::from(is_on));
    }
}

#[actix_web::test]
async fn change_is_not_reported_refused_after_leader_loss() {
    let fake = Fake::new();
    let gateway = fake.gateway();
    let local = gateway.read.clone();
    let read = Service::new(move |read: Read| match read.consistency {
        Consistency::Stale { .. } => local.send(read),
        _ => Box::pin(async { Ok(Err(RequestError::NoLeader { reason: "lost".into() })) }),
    });
    let (_server, mut client) = serve(Gateway { read, ..gateway }).await;

    fake.respond_with(Outcome::Compacted { revision: 9 });
    *fake.oldest.lock().unwrap() = 5;
    let request = CompactionRequest { revision: 5, physical: true };
    let _: CompactionResponse = client.unary("/etcdserverpb.KV/Compact", request).await.unwrap();

    // The fake accepts both membership changes below, but its member list never shows them.
    let request = MemberAddRequest { peer_urls: vec!["http://n4:7004".into()], is_learner: true };
    let added: Result<MemberAddResponse, Status> =
        client.unary("/etcdserverpb.Cluster/MemberAdd", request).await;
    let unknown = "etcdserver: request timed out";
    assert_eq!(code_and_message(added), (Code::Unavailable, unknown.to_owned()));
    let promoted: Result<MembersResponse, Status> = client
        .unary("/etcdserverpb.Cluster/MemberPromote", MemberPromoteRequest { id: 7003 })
        .await;
    let (code, message) = code_and_message(promoted);
    assert!(code == Code::Unavailable && message.contains("promotion is pending"), "{message}");
}

#[tokio::test]
async fn retried_put_returns_first_result_under_nospace_alarm() {
    let node = start_node("node1", &[]).await;
    let first = put_once(&node, "", "c:1", "v").await;
    assert_eq!(first.0, 200, "{first:?}");
    set_no_space_alarm(&mut grpc_client(&node).await, true).await;
    assert_eq!(put_once(&node, "", "c:1", "v").await, first);
    assert_eq!(put_once(&node, "", "c:1", "another value").await.1["code"], "key_reused");
    let (status, problem) = put_once(&node, "", "c:2", "v").await;
    assert_eq!((status, &problem["applied"]), (507, &"no".into()));
}

#[tokio::test]
async fn retried_put_is_recognized_despite_rate_limit_or_lost_permission() {
    let node = start_node("node1", &["--cluster-secret=open sesame"]).await;
    let ada = Admin::create(&node).await;
    ada.set_role("app", Role { write: vec!["app/".to_owned()], ..Role::default() }).await;
    let token = ada.add_user("bob", &["app"]).await;
    let first = put_once(&node, &token, "c:1", "v").await;
    assert_eq!(first.0, 200, "{first:?}");

    ada.set_rate("bob", 1).await;
    let mut sequence = 0;
    let over_limit = async || {
        sequence += 1;
        let (status, problem) = put_once(&node, &token, &format!("other:{sequence}"), "v").await;
        (status == 429).then_some(problem)
    };
    let refused = until("the rate limit", DEFAULT_TIMEOUT, over_limit).await.unwrap();
    assert_eq!(refused["applied"], "no");
    for _ in 0..5 {
        assert_eq!(put_once(&node, &token, "c:1", "v").await, first);
    }

    ada.set_rate("bob", 0).await;
    ada.set_role("app", Role::default()).await;
    for (key, applied) in [("c:1", "unknown"), ("c:2", "no")] {
        let (status, problem) = put_once(&node, &token, key, "v").await;
        assert_eq!((status, &problem["applied"]), (403, &applied.into()), "{key}");
    }
}

#[tokio::test]
async fn retry_is_not_denied_after_authentication_is_enabled() {
    let node = start_node("node1", &["--cluster-secret=open sesame"]).await;
    assert_eq!(put_once(&node, "", "c:1", "v").await.0, 200);
    Admin::create(&node).await;
    for (key, applied) in [("c:1", "unknown"), ("c:2", "no")] {
        let (status, problem) = put_once(&node, "", key, "v").await;
        assert_eq!((status, &problem["applied"]), (401, &applied.into()), "{key}");
    }
}

#[tokio::test]
async fn a_removed_member_closes_its_port_until_it_rejoins() {
    let nodes = leader_first(start_three_nodes().await).await;
    let address = nodes[2].etcd_addr().unwrap();
    let (mut removed_client, connection) = Client::connect_with_task(&address).await;
    removed_client.put(put("k", "before")).await;
    let id = status(&mut removed_client).await.header.unwrap().member_id;
    let remove = MemberRemoveRequest { id };
    let response: MembersResponse = removed_client
        .unary("/etcdserverpb.Cluster/MemberRemove", remove)
        .await
        .expect("a member can remove itself");
    assert_eq!(response.members.len(), 2);
    let closed = async || Client::try_connect(&address).await.is_none().then_some(());
    until("the port to close", DEFAULT_TIMEOUT / 4, closed).await.unwrap();
    connection.await.unwrap().unwrap();

    let mut leader = grpc_client(&nodes[0]).await;
    leader.put(put("k", "after")).await;
    let peer_urls = vec![format!("http://{}", nodes[2].raft_addr())];
    let add = MemberAddRequest { peer_urls, is_learner: false };
    let _: MemberAddResponse = leader.unary("/etcdserverpb.Cluster/MemberAdd", add).await.unwrap();
    let read = async || Client::try_connect(&address).await?.try_range(get("k")).await.ok();
    let found = until("the port to reopen", DEFAULT_TIMEOUT, read).await.unwrap();
    assert_eq!(found.kvs[0].value, "after");
}

#[test]
fn loopback_url_for_public_port_causes_warning() {
    let warns = |flags: &[&str]| {
        let mut command = clean_command(Path::new(env!("CARGO_BIN_EXE_conure-db")));
        let output = command.arg("--check-config").args(flags).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).contains("set etcd_advertise_url")
    };
    assert!(warns(&["--etcd-addr=:2379"]));
    assert!(!warns(&["--etcd-addr=127.0.0.1:2379"]));
    assert!(!warns(&["--etcd-addr=:2379", "--etcd-advertise-url=http://127.0.0.1:12379"]));
    assert!(!warns(&["--etcd-addr=:2379", "--raft-advertise-addr=node1:7001"]));
}
