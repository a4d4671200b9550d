//! Snapshot compatibility: a real etcd that is restored from a node's snapshot must have the same keys and leases, and
//! must give its next write the next revision.

use std::iter::zip;

use bytes::Bytes;
use conuredb::etcd::proto::*;

use super::etcd::{Etcd, memory_dir};
use crate::etcd::client::{Client, put, revision};
use crate::etcd::etcdctl::{Etcdctl, text};
use crate::etcd::lease::{grant, lease_ids, time_to_live};
use crate::etcd::node::grpc_client;

/// Enough keys for more than one level of branch pages.
const MANY_KEYS: usize = 200_000;

/// The number of puts per transaction.
const PUTS_PER_TXN: usize = 128;

/// The number of keys per range request.
const PAGE_KEYS: i64 = 5_000;

/// Reads one page of records, starting at `key`.
async fn page(client: &mut Client, key: Bytes) -> RangeResponse {
    let range_end = Bytes::from_static(b"\0");
    client.range(RangeRequest { key, range_end, limit: PAGE_KEYS, ..Default::default() }).await
}

/// Restores the node's snapshot into an etcd and compares the two.
async fn compare(node: &mut Client, endpoint: &str, keys: i64) {
    let temp_dir = memory_dir();
    let file = temp_dir.path().join("snapshot");
    let ctl = Etcdctl { endpoint: endpoint.to_owned() };
    let output = ctl.run(&format!("snapshot save {}", file.display())).await;
    assert!(output.status.success(), "{}", text(&output.stderr));
    let etcd = Etcd::from_snapshot(&file).await;
    let mut etcd = Client::connect(&etcd.address).await;

    let (mut next, mut count) = (Bytes::from_static(b"\0"), 0);
    loop {
        let (expected, actual) = (page(node, next.clone()).await, page(&mut etcd, next).await);
        assert_eq!(revision(&expected.header), revision(&actual.header));
        assert_eq!(expected.count, actual.count);
        for (expected, actual) in zip(&expected.kvs, &actual.kvs) {
            assert!(expected == actual, "{:?} differs", expected.key);
        }
        count += actual.kvs.len() as i64;
        let Some(last) = actual.kvs.last().filter(|_| actual.more) else { break };
        next = [&last.key[..], b"\0"].concat().into();
    }
    assert_eq!(count, keys);
    let mut leases = [lease_ids(node).await, lease_ids(&mut etcd).await];
    leases.iter_mut().for_each(|ids| ids.sort_unstable());
    assert_eq!(leases[0], leases[1]);
    for id in &leases[0] {
        let [expected, actual] =
            [time_to_live(node, *id).await, time_to_live(&mut etcd, *id).await];
        assert_eq!((expected.granted_ttl, expected.keys), (actual.granted_ttl, actual.keys));
    }
    let before = revision(&page(node, Bytes::from_static(b"\0")).await.header);
    assert_eq!(revision(&etcd.put(put("one more", "")).await.header), before + 1);
}

async fn fill(client: &mut Client) {
    let keys: Vec<usize> = (0..MANY_KEYS).collect();
    for keys in keys.chunks(PUTS_PER_TXN) {
        let put = |n: &usize| {
            // Insert the keys out of order.
            let key = format!("{:06}", n * 7_919 % MANY_KEYS).into();
            let put = PutRequest { key, value: vec![b'v'; n % 50].into(), ..Default::default() };
            RequestOp { request_put: Some(put), ..Default::default() }
        };
        let success = keys.iter().map(put).collect();
        client.txn(TxnRequest { success, ..Default::default() }).await;
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn etcd_restores_node_snapshot_with_same_data() {
    let memory = memory_dir();
    // A debug build cannot delete `MANY_KEYS` keys within the write timeout, so the gate sets
    // `CONURE_COMPARE_PROGRAM` to a release build.
    let node = super::start_node(memory.path()).await;
    let (mut client, endpoint) = (grpc_client(&node).await, node.etcd_addr().unwrap());
    compare(&mut client, &endpoint, 0).await;
    client.put(put("one", "1")).await;
    compare(&mut client, &endpoint, 1).await;

    fill(&mut client).await;
    let lease = grant(&mut client).await;
    client.put(PutRequest { lease, ..put("leased", "1") }).await;
    for (key, value_bytes) in [(vec![b'k'; 4_096], 0), (b"long".into(), 7 << 20)] {
        let (key, value) = (key.into(), vec![b'v'; value_bytes].into());
        client.put(PutRequest { key, value, ..Default::default() }).await;
    }
    compare(&mut client, &endpoint, MANY_KEYS as i64 + 4).await;

    // Delete all keys except `one`, so that no remaining key has the store's current revision.
    let (key, range_end) = (Bytes::from_static(b"\0"), Bytes::from_static(b"one"));
    client.delete(DeleteRangeRequest { key, range_end, ..Default::default() }).await;
    compare(&mut client, &endpoint, 1).await;
}
