//! The size quota.

use conure_harness::incompressible;
use conure_harness::{DEFAULT_TIMEOUT, until};
use conuredb::etcd::proto::*;
use conuredb::types::Condition;
use tonic::Code;

use crate::etcd::client::{Client, delete, put};
use crate::etcd::members::start_three_nodes_with;
use crate::etcd::node::{grpc_client, http_client, start_node};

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
