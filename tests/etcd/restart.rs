//! Authenticated clients of a node that was killed and has not replayed its log yet.

use conure_harness::{DEFAULT_TIMEOUT, NodeProcess, RELAXED_TIMEOUTS, http, until};
use conuredb::etcd::proto::*;
use tonic::Code;

use crate::etcd::client::{Client, put};
use crate::etcd::node::{grpc_client, start_node};
use crate::etcd::test_users::Admin;
use crate::etcd::watch::{create, key_watch, try_watch};

/// Reads the file `commit` (docs/FORMAT.md).
fn saved_commit_index(node: &NodeProcess) -> Option<u64> {
    let file = std::fs::read(node.data_dir().join("commit")).ok()?;
    Some(u64::from_le_bytes(file.get(24..32)?.try_into().ok()?))
}

async fn client_with_token(token: &str, node: &NodeProcess) -> Client {
    let mut client = grpc_client(node).await;
    client.metadata.push(("token", token.to_owned()));
    client
}

#[tokio::test]
async fn restarted_node_does_not_authenticate_from_stale_checkpoint() {
    let secret = "--cluster-secret=a secret of sufficient length";
    let mut first = start_node("node1", &[secret]).await;
    let seeds = format!("--seeds={}", first.url());
    let mut second = start_node("node2", &[secret, "--bootstrap=false", &seeds]).await;
    let mut client = grpc_client(&second).await;
    until("node2 to become a voter", DEFAULT_TIMEOUT, async || {
        let path = "/etcdserverpb.Cluster/MemberList";
        let list: MemberListResponse =
            client.unary(path, MemberListRequest::default()).await.ok()?;
        (list.members.iter().filter(|member| !member.is_learner).count() == 2).then_some(())
    })
    .await
    .expect("two voters");
    let token = Admin::create(&first).await.add_user("bob", &["admin"]).await;

    // A node that is killed before it knows that the token is committed withholds stale reads too.
    let status = http().build().unwrap().get(format!("{}/status", first.url())).bearer_auth(&token);
    let status: serde_json::Value = status.send().await.unwrap().json().await.unwrap();
    let applied = status["applied_index"].as_u64().unwrap();
    until("node2 to save the commit index", DEFAULT_TIMEOUT, async || {
        (saved_commit_index(&second)? >= applied).then_some(())
    })
    .await
    .unwrap();

    // Without node1 there is no quorum, so node2 stays at a checkpoint that has no users.
    for node in [&mut first, &mut second] {
        node.kill().unwrap();
        node.set_flags(&[RELAXED_TIMEOUTS, &[secret, "--barrier-timeout=500ms"]].concat());
    }
    second.restart().await.unwrap();
    let mut bob = client_with_token(&token, &second).await;
    let refusal = try_watch(&mut bob, create(key_watch("a"))).await.err().unwrap();
    assert_eq!(refusal.code(), Code::Unavailable, "{refusal}");
    // The refusal must not use one of etcd's error texts, because Go clients do not retry those.
    let login = AuthenticateRequest { name: "bob".into(), password: "correct horse".into() };
    let login: Result<AuthenticateResponse, _> =
        grpc_client(&second).await.unary("/etcdserverpb.Auth/Authenticate", login).await;
    let refusal = login.expect_err("no token yet");
    assert_eq!(refusal.code(), Code::Unavailable, "{refusal}");
    assert!(refusal.message().ends_with("retry the login"), "{refusal}");
    let get = async |path: &str| {
        let request = http().build().unwrap().get(format!("{}{path}", second.url()));
        request.bearer_auth(&token).send().await.unwrap().status().as_u16()
    };
    assert_eq!(get("/watch?key=a").await, 503);
    assert_eq!(get("/kv/a?stale=true").await, 404, "stale reads need no quorum");

    first.restart().await.unwrap();
    let mut watch = until("a watch", DEFAULT_TIMEOUT, async || {
        try_watch(&mut bob, create(key_watch("a"))).await.ok()
    })
    .await
    .unwrap();
    assert!(watch.next().await.created);
    until("a put", DEFAULT_TIMEOUT, async || bob.try_put(put("a", "1")).await.ok()).await.unwrap();
    assert!(!watch.next().await.events.is_empty());
}
