//! Large results, which are sent piece by piece, equal those that a model computes.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use conure_harness::{NodeProcess, incompressible};
use conuredb::etcd::proto::*;
use serde_json::{Value, json};

use crate::etcd::client::{Client, delete, get, put, revision};
use crate::etcd::json::Gateway;
use crate::etcd::node::{grpc_client, start_node};
use crate::etcd::txn::{nested_txn, read, remove, txn_of, write};

const KEYS: usize = 120;

fn all() -> RangeRequest {
    RangeRequest { range_end: "l".into(), ..get("k") }
}

/// Starts a node that sorts 2.6 MiB at a time, with 10 MB of values that are empty, small, large, equal or compressible. Returns
/// its records in key order.
async fn filled() -> (NodeProcess, Client, Vec<KeyValue>) {
    let node = start_node("node1", &["--set=memory_bytes=64MiB"]).await;
    let mut client = grpc_client(&node).await;
    let lease = LeaseGrantRequest { ttl: 600, id: 7 };
    client.unary::<_, LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", lease).await.unwrap();
    let key = |number: usize| Bytes::from(format!("k{number:03}"));
    for number in (0..KEYS + 20).map(|step| step * 7 % KEYS) {
        let value = match number % 6 {
            0 => Vec::new(),
            1 => incompressible(number as u64, 127 + number),
            2 => vec![0; 100_000],
            _ => incompressible(number as u64, 130_000 + number),
        };
        let lease = if number % 5 == 0 { 7 } else { 0 };
        client
            .put(PutRequest {
                key: key(number),
                value: value.into(),
                lease,
                ..PutRequest::default()
            })
            .await;
    }
    let mut records = Vec::new();
    for number in 0..KEYS {
        records.extend(
            client.range(RangeRequest { key: key(number), ..RangeRequest::default() }).await.kvs,
        );
    }
    (node, client, records)
}

fn expected(records: &[KeyValue], request: &RangeRequest) -> (Vec<KeyValue>, bool) {
    let mut kvs = records.to_vec();
    kvs.retain(|record| record.mod_revision >= request.min_mod_revision);
    kvs.sort_by(|a, b| {
        let order = match request.sort_target {
            0 => a.key.cmp(&b.key),
            1 => a.version.cmp(&b.version),
            3 => a.mod_revision.cmp(&b.mod_revision),
            _ => a.value.cmp(&b.value),
        };
        if request.sort_order == 2 { order.reverse() } else { order }
    });
    let has_more = request.limit > 0 && kvs.len() > request.limit as usize;
    kvs.truncate(if has_more { request.limit as usize } else { usize::MAX });
    kvs.iter_mut().filter(|_| request.keys_only).for_each(|record| record.value = Bytes::new());
    (kvs, has_more)
}

#[tokio::test]
async fn every_order_filter_and_limit_gives_the_records_of_the_model() {
    let (_node, mut client, records) = filled().await;
    let revision = revision(&client.put(put("other", "")).await.header);
    client.delete(DeleteRangeRequest { range_end: "k060".into(), ..delete("k") }).await;
    for (sort_target, sort_order) in [(0, 0), (0, 2), (1, 1), (3, 2), (4, 1), (4, 2)] {
        for (limit, min_mod_revision, keys_only) in [
            (0, 0, false),
            (70, 0, false),
            (120, 0, false),
            (0, 40, false),
            (50, 40, false),
            (90, 0, true),
        ] {
            let request = RangeRequest {
                sort_target,
                sort_order,
                limit,
                min_mod_revision,
                keys_only,
                revision,
                ..all()
            };
            let found = client.range(request.clone()).await;
            assert!((found.kvs, found.more) == expected(&records, &request), "{request:?}");
            assert_eq!(found.count, KEYS as i64, "{request:?}");
        }
    }
}

#[tokio::test]
async fn pages_and_sorted_streams_are_complete() {
    let (_node, mut client, records) = filled().await;
    let (mut listed, mut page) = (Vec::new(), RangeRequest { limit: 50, ..all() });
    while listed.len() < KEYS {
        let found = client.range(page.clone()).await;
        assert_eq!((found.count as usize, found.more), (KEYS - listed.len(), listed.len() < 100));
        listed.extend(found.kvs);
        page.key = [&listed[listed.len() - 1].key[..], &[0]].concat().into();
    }
    assert!(listed == records);

    let request = RangeRequest { sort_target: 4, ..all() };
    let stream = client
        .open_stream::<_, RangeStreamResponse>("/etcdserverpb.KV/RangeStream", request.clone());
    let (mut stream, mut streamed) = (stream.await.unwrap(), Vec::new());
    while let Some(chunk) = stream.next_or_end().await.unwrap() {
        streamed.extend(chunk.range_response.unwrap().kvs);
    }
    assert!(streamed == expected(&records, &request).0);
}

#[tokio::test]
async fn each_operation_of_a_transaction_lists_the_state_that_it_saw() {
    let (_node, mut client, records) = filled().await;
    let first_half = DeleteRangeRequest { range_end: "k060".into(), prev_kv: true, ..delete("k") };
    let inner = txn_of(vec![remove(first_half), read(all())]);
    let replace = PutRequest { prev_kv: true, ..put("k119", "new") };
    let txn = txn_of(vec![
        read(get("k001")),
        read(all()),
        nested_txn(inner),
        write(replace),
        read(get("k119")),
    ]);
    let responses = client.txn(txn).await.responses;
    let range = |op: &ResponseOp| op.response_range.clone().unwrap().kvs;
    let inner = &responses[2].response_txn.as_ref().unwrap().responses;
    let deleted = inner[0].response_delete_range.as_ref().unwrap();
    assert!(range(&responses[0]) == records[1..2] && range(&responses[1]) == records);
    assert!(
        deleted.deleted == 60
            && deleted.prev_kvs == records[..60]
            && range(&inner[1]) == records[60..]
    );
    assert!(responses[3].response_put.as_ref().unwrap().prev_kv.as_ref() == records.last());
    assert_eq!(range(&responses[4])[0].value, "new");
}

#[tokio::test]
async fn gateway_sends_the_same_records() {
    let (node, _, records) = filled().await;
    let gateway = Gateway::new(&node.etcd_addr().unwrap());
    let range = json!({ "key": "aw==", "range_end": "bA==", "prev_kv": true });
    let txn = json!({ "success": [{ "request_range": range }, { "request_delete_range": range }] });
    let response = gateway.post_json("/v3/kv/txn", txn).await;
    let bytes = |text: &Value| STANDARD.decode(text.as_str().unwrap_or_default()).unwrap().into();
    let number = |text: &Value| text.as_str().map_or(0, |text| text.parse().unwrap());
    let record = |it: &Value| KeyValue {
        key: bytes(&it["key"]),
        create_revision: number(&it["create_revision"]),
        mod_revision: number(&it["mod_revision"]),
        version: number(&it["version"]),
        value: bytes(&it["value"]),
        lease: number(&it["lease"]),
    };
    let [listed, deleted] = [
        &response["responses"][0]["response_range"],
        &response["responses"][1]["response_delete_range"],
    ];
    assert_eq!([&listed["count"], &deleted["deleted"]], ["120", "120"]);
    for kvs in [&listed["kvs"], &deleted["prev_kvs"]] {
        assert!(kvs.as_array().unwrap().iter().map(record).eq(records.iter().cloned()));
    }
}
