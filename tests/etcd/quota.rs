//! The size quota, and the quotas by prefix.

use conure_harness::incompressible;
use conure_harness::{DEFAULT_TIMEOUT, until};
use conuredb::client::{Credentials, ReadOptions};
use conuredb::etcd::proto::*;
use conuredb::types::Condition;
use tonic::Code;

use crate::etcd::client::{Client, code_and_message, delete, put};
use crate::etcd::members::start_three_nodes_with;
use crate::etcd::node::{grpc_client, http_client, start_node};
use crate::etcd::test_users::Admin;
use crate::etcd::txn::write;

fn large_put(number: usize) -> PutRequest {
    let (key, value) = (format!("k{number:03}").into(), incompressible(7, 64 << 10).into());
    PutRequest { key, value, ..PutRequest::default() }
}

async fn alarms(client: &mut Client) -> usize {
    let response = client.unary("/etcdserverpb.Maintenance/Alarm", AlarmRequest::default()).await;
    response.map(|response: AlarmResponse| response.alarms.len()).unwrap()
}

#[tokio::test]
async fn quota_refuses_growth_until_keys_are_deleted() {
    let nodes = start_three_nodes_with(&["--quota-bytes=4MiB"]).await;
    let mut client = grpc_client(&nodes[1]).await;
    let mut stored = 0;
    let refusal = loop {
        match client.try_put(large_put(stored)).await {
            Ok(_) => stored += 1,
            Err(refusal) => break refusal,
        }
        assert!(stored <= 64, "the quota was exceeded");
    };
    assert!(stored >= 50, "only {stored} values fit");
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    assert_eq!(refusal.message(), "etcdserver: mvcc: database space exceeded");
    let by_http = http_client(&nodes[2]).put(b"a", "1", Condition::None).await.unwrap_err();
    assert!(by_http.to_string().contains("size quota"), "{by_http}");
    assert!(client.get("k000").await.is_some());
    let mut leader = grpc_client(&nodes[0]).await;
    assert_eq!(alarms(&mut leader).await, 1);

    let few = DeleteRangeRequest { range_end: "k005".into(), ..delete("k") };
    assert_eq!(client.delete(few).await.deleted, 5);
    let resumed = async || client.try_put(put("a", "1")).await.ok();
    until("puts to resume", DEFAULT_TIMEOUT, resumed).await.unwrap();
    assert_eq!(alarms(&mut leader).await, 0);
}

#[tokio::test]
async fn history_alone_does_not_exhaust_the_quota() {
    let node = start_node("node1", &["--quota-bytes=4MiB"]).await;
    let mut client = grpc_client(&node).await;
    let is_limited = async || node.log().contains("applying this leader's history").then_some(());
    until("the history limit", DEFAULT_TIMEOUT, is_limited).await.unwrap();
    for _ in 0..200 {
        client.put(large_put(0)).await;
    }
}

#[tokio::test]
async fn quota_of_a_prefix_is_a_final_error_without_an_alarm() {
    let node = start_node("node1", &[]).await;
    let token = Admin::create(&node).await.add_user("bob", &["admin"]).await;
    let http = http_client(&node).with_credentials(&Credentials::Token(token.clone()));
    http.set_quota(b"a", None, Some(1)).await.unwrap();
    let mut client = grpc_client(&node).await;
    client.metadata.push(("token", token));
    client.put(put("a1", "1")).await;
    let grow = TxnRequest { success: vec![write(put("a2", "1"))], ..TxnRequest::default() };
    for (code, message) in [
        code_and_message(client.try_put(put("a2", "1")).await),
        code_and_message(client.try_txn(grow.clone()).await),
    ] {
        assert!(code == Code::FailedPrecondition && message.contains("1 of 1 keys"), "{message}");
    }
    assert_eq!(alarms(&mut client).await, 0);
    let remove = RequestOp { request_delete_range: Some(delete("a1")), ..RequestOp::default() };
    client.txn(TxnRequest { success: [grow.success, vec![remove]].concat(), ..grow }).await;
    let item = http.get_item(b"a2", ReadOptions::default()).await.unwrap().unwrap();
    assert_eq!(item.user.as_deref(), Some("bob"));
}
