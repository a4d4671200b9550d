//! Watches and history: large writes, the default retention, and compaction.

use conure_harness::{DEFAULT_TIMEOUT, NodeProcess, until};
use conuredb::client::{Keys, Watch};

use super::*;
use crate::etcd::node::{grpc_client, http_client, start_node};
use crate::etcd::txn::{txn_if, write};

/// Overwrites one key until history exceeds its default limit of 64 MiB. Returns the first revision.
async fn overflow_default_history(node: &NodeProcess) -> i64 {
    let mut client = grpc_client(node).await;
    let first = revision(&client.put(put("h", "first")).await.header);
    for _ in 0..18 {
        client.put(PutRequest { value: vec![0; 4 << 20].into(), ..put("h", "") }).await;
    }
    first
}

#[tokio::test]
async fn recent_history_is_kept_by_default() {
    let node = start_node("node1", &[]).await;
    let revision = overflow_default_history(&node).await;
    let historical = grpc_client(&node).await.range(RangeRequest { revision, ..get("h") }).await;
    assert_eq!(historical.kvs[0].value, "first");
}

/// Recent changes may exceed `storage.history_max_bytes` only if it is not set. Once set, it is a hard limit, even if
/// its value equals the default.
#[tokio::test]
async fn explicit_default_limit_is_enforced_strictly() {
    let node = start_node("node1", &["--set=storage.history_max_bytes=64MiB"]).await;
    let revision = overflow_default_history(&node).await;
    let mut client = grpc_client(&node).await;
    let is_trimmed = async || client.try_range(RangeRequest { revision, ..get("h") }).await.err();
    until("history to be trimmed", DEFAULT_TIMEOUT, is_trimmed)
        .await
        .expect("the history is trimmed");
}

#[tokio::test]
async fn delete_larger_than_retention_cancels_no_watch() {
    const KEYS: usize = 500;
    let node = start_node("node1", &["--set=storage.history_max_changes=5"]).await;
    let mut client = grpc_client(&node).await;
    for first in (0..KEYS).step_by(100) {
        let put = |n| write(PutRequest { key: format!("job/{n:03}").into(), ..put("", "v") });
        client.txn(txn_if(Vec::new(), (first..first + 100).map(put).collect(), Vec::new())).await;
    }
    let is_trimmed =
        async || client.try_range(RangeRequest { revision: 2, ..get("x") }).await.err();
    until("the limit to apply", DEFAULT_TIMEOUT, is_trimmed).await.expect("the history is trimmed");

    let mut jobs = watch(&mut client, prefix_watch("job/")).await;
    let mut other = watch(&mut client, key_watch("other")).await;
    let mut over_http = http_client(&node).watch(Watch::new(Keys::Prefix("job/".into())));
    over_http.begin().await.unwrap();
    client.delete(DeleteRangeRequest { range_end: "job0".into(), ..delete("job/") }).await;
    for _ in 0..10 {
        client.put(put("other", "v")).await;
    }
    next_events(&mut other, 0, 10).await;
    assert_eq!(jobs.next().await.events.len(), KEYS);
    for _ in 0..KEYS {
        over_http.next().await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn a_put_at_the_compacted_revision_has_no_previous_value() {
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    client.put(put("c", "1")).await;
    let compacted = revision(&client.put(put("c", "2")).await.header);
    client.put(put("c", "3")).await;
    let request = CompactionRequest { revision: compacted, physical: false };
    let _: CompactionResponse = client.unary("/etcdserverpb.KV/Compact", request).await.unwrap();
    let request = WatchCreateRequest { start_revision: compacted, prev_kv: true, ..key_watch("c") };
    let events = next_events(&mut watch(&mut client, request).await, 0, 2).await;
    let previous: Vec<_> =
        events.into_iter().map(|event| event.prev_kv.map(|kv| kv.value)).collect();
    assert_eq!(previous, [None, Some("2".into())]);
}

/// Its client would otherwise resume from the start of the watch, which has been compacted.
#[tokio::test]
async fn idle_watch_learns_its_position_before_a_shutdown() {
    let mut node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let mut quiet = watch(&mut client, key_watch("quiet")).await;
    let mut busy = watch(&mut client, key_watch("busy")).await;
    let over_http = conure_harness::http().build().unwrap();
    let over_http = over_http.get(format!("{}/watch?key=quiet", node.url())).send().await.unwrap();
    let mut newest = 0;
    for _ in 0..4 {
        newest = revision(&client.put(put("busy", "v")).await.header);
        // The event shows that the watches have been served up to this revision.
        busy.next().await;
    }
    let request = CompactionRequest { revision: newest - 1, physical: false };
    let _: CompactionResponse = client.unary("/etcdserverpb.KV/Compact", request).await.unwrap();
    let (_, progress, events) = tokio::join!(node.terminate(), quiet.next(), over_http.text());
    assert!(progress.events.is_empty() && revision(&progress.header) >= newest - 1, "{progress:?}");
    assert!(busy.try_next().await.is_err(), "a watch that can resume gets no notification");
    let events = events.unwrap();
    let last_id = events.lines().filter_map(|line| line.strip_prefix("id: ")).next_back();
    assert!(last_id.unwrap().parse::<i64>().unwrap() >= newest - 1, "{events}");
}
