//! The calls that `top` counts although they write nothing, or continue after their response has begun.

use conuredb::etcd::proto::*;
use serde_json::Value;

use crate::etcd::client::{get, put};
use crate::etcd::node::{grpc_client, start_node};
use crate::harness::process::until;

const VALUE_BYTES: usize = 50_000;

#[tokio::test]
async fn streams_and_read_only_transactions_are_counted() {
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let large = |key| PutRequest { value: vec![b'v'; VALUE_BYTES].into(), ..put(key, "") };
    for key in ["streamed/k", "exported/k"] {
        client.put(large(key)).await;
    }
    let create_request = Some(WatchCreateRequest { key: "watched/k".into(), ..Default::default() });
    let create = WatchRequest { create_request, ..Default::default() };
    let watch = client.open_stream::<_, WatchResponse>("/etcdserverpb.Watch/Watch", create);
    let mut watch = watch.await.unwrap();
    assert!(watch.next().await.created);
    let keep_alive = "/etcdserverpb.Lease/LeaseKeepAlive";
    let renewal = || LeaseKeepAliveRequest { id: 1 };
    let renewals = client.open_stream::<_, LeaseKeepAliveResponse>(keep_alive, renewal());
    let mut renewals = renewals.await.unwrap();

    let http = conure_harness::http().build().unwrap();
    let load = async {
        loop {
            let read = RequestOp { request_range: Some(get("read/k")), ..Default::default() };
            client.txn(TxnRequest { success: vec![read], ..Default::default() }).await;
            let path = "/etcdserverpb.KV/RangeStream";
            let range = client.open_stream::<_, RangeStreamResponse>(path, get("streamed/k"));
            range.await.unwrap().next().await;
            client.put(large("watched/k")).await;
            watch.next().await;
            renewals.send(renewal());
            renewals.next().await;
            let export = http.get(format!("{}/kv?prefix=exported/", node.url()));
            export
                .header("accept", "application/x-ndjson")
                .send()
                .await
                .unwrap()
                .bytes()
                .await
                .unwrap();
        }
    };
    let counted = until("a sample with all calls", async || {
        let top = http.get(format!("{}/cluster/top?by=prefix&duration=500ms", node.url()));
        let top: Value =
            serde_json::from_slice(&top.send().await.ok()?.bytes().await.ok()?).ok()?;
        let number = |name: &str, field: &str| {
            let entries = top["entries"].as_array()?;
            entries.iter().find(|entry| entry["name"] == name)?[field].as_u64()
        };
        let has_value = |name| number(name, "bytes") >= Some(VALUE_BYTES as u64);
        // The puts alone have a little more than one value each.
        let event_bytes = number("watched/", "requests")? * VALUE_BYTES as u64 * 3 / 2;
        let is_complete = has_value("streamed/")
            && has_value("exported/")
            && number("watched/", "bytes")? > event_bytes
            && number("read/", "requests")? > 0
            && number("-", "requests")? > 0;
        is_complete.then_some(())
    });
    tokio::select! {
        () = counted => {}
        () = load => unreachable!(),
    }
}
