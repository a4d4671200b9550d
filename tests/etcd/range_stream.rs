//! `RangeStream`: the response of `Range`, streamed in chunks.

use conuredb::api::access::Role;
use conuredb::etcd::proto::*;
use tonic::{Code, Status};

use crate::etcd::client::{BidiStream, Client, code_and_message, delete, get, put, revision};
use crate::etcd::node::{grpc_client, start_node};
use crate::etcd::test_users::Admin;

async fn open_range_stream(
    client: &mut Client,
    request: RangeRequest,
) -> Result<BidiStream<RangeRequest, RangeStreamResponse>, Status> {
    let mut stream = client.open_stream("/etcdserverpb.KV/RangeStream", request).await?;
    stream.half_close();
    Ok(stream)
}

/// Collects all chunks of a response.
pub async fn collect_chunks(
    client: &mut Client,
    request: RangeRequest,
) -> Result<Vec<RangeResponse>, Status> {
    let (mut stream, mut chunks) = (open_range_stream(client, request).await?, Vec::new());
    while let Some(chunk) = stream.next_or_end().await? {
        chunks.push(chunk.range_response.unwrap());
    }
    Ok(chunks)
}

/// Merges the chunks as clients do. Only the last chunk may have fields other than the keys.
pub fn merge_chunks(mut chunks: Vec<RangeResponse>) -> RangeResponse {
    let last = chunks.pop().unwrap();
    let has_only_keys =
        |chunk: &RangeResponse| chunk.header.is_none() && chunk.count == 0 && !chunk.more;
    assert!(chunks.iter().all(has_only_keys), "{chunks:?}");
    let kvs = chunks.into_iter().flat_map(|chunk| chunk.kvs).chain(last.kvs).collect();
    RangeResponse { kvs, ..last }
}

fn full_range() -> RangeRequest {
    RangeRequest { range_end: "t".into(), ..get("s") }
}

#[tokio::test]
async fn merged_chunks_equal_range_response() {
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let mut last = 0;
    for hundred in 0..6 {
        let puts = (0..100).map(|number| RequestOp {
            request_put: Some(PutRequest {
                key: format!("s{hundred}{number:02}").into(),
                value: vec![b'v'; 1_000].into(),
                ..PutRequest::default()
            }),
            ..RequestOp::default()
        });
        let txn = TxnRequest { success: puts.collect(), ..TxnRequest::default() };
        last = revision(&client.txn(txn).await.header);
    }
    client.delete(delete("s599")).await;
    for (request, count, is_chunked) in [
        (full_range(), 599, true),
        (RangeRequest { revision: last, ..full_range() }, 600, true),
        (RangeRequest { keys_only: true, serializable: true, ..full_range() }, 599, true),
        (RangeRequest { limit: 256, keys_only: true, ..full_range() }, 599, false),
        (RangeRequest { limit: 400, sort_order: 1, ..full_range() }, 599, true),
        (RangeRequest { limit: 599, ..full_range() }, 599, true),
        (RangeRequest { limit: 1, ..full_range() }, 599, false),
        (RangeRequest { limit: 1, count_only: true, ..full_range() }, 599, false),
        (RangeRequest { sort_target: 3, ..full_range() }, 599, false),
        (get("s000"), 1, false),
        (get("s"), 0, false),
        (RangeRequest { range_end: "s".into(), ..get("t") }, 0, false),
    ] {
        let expected = client.range(request.clone()).await;
        assert_eq!(expected.count, count, "{request:?}");
        let chunks = collect_chunks(&mut client, request.clone()).await.unwrap();
        assert_eq!(chunks.len() > 1, is_chunked, "{request:?}");
        assert_eq!(merge_chunks(chunks), expected, "{request:?}");
    }
}

#[tokio::test]
async fn all_chunks_come_from_one_revision() {
    const VALUE_BYTES: usize = 1 << 20;
    let node = start_node("node1", &[]).await;
    let (mut client, mut other) = (grpc_client(&node).await, grpc_client(&node).await);
    let mut last = 0;
    for number in 0..24_u8 {
        let (key, value) = (vec![b's', number].into(), vec![number; VALUE_BYTES].into());
        let written = client.put(PutRequest { key, value, ..PutRequest::default() }).await;
        last = revision(&written.header);
    }
    let mut stream = open_range_stream(&mut client, full_range()).await.unwrap();
    let mut chunks = Vec::from_iter(stream.next().await.range_response);
    let delete_all = DeleteRangeRequest { range_end: "t".into(), ..delete("s") };
    let now = revision(&other.delete(delete_all).await.header);
    let compact = CompactionRequest { revision: now, physical: false };
    let _: CompactionResponse = other.unary("/etcdserverpb.KV/Compact", compact).await.unwrap();
    while let Some(chunk) = stream.next_or_end().await.unwrap() {
        chunks.extend(chunk.range_response);
    }
    let merged = merge_chunks(chunks);
    assert_eq!((merged.kvs.len(), merged.count, revision(&merged.header)), (24, 24, last));
    for (number, kv) in merged.kvs.iter().enumerate() {
        assert!(kv.value.len() == VALUE_BYTES && kv.value.iter().all(|&b| b == number as u8));
    }
}

/// Clients that get `Unimplemented` fall back to `Range`.
#[tokio::test]
async fn other_orders_and_filters_are_not_implemented() {
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    client.put(put("s", "1")).await;
    for request in [
        RangeRequest { sort_order: 2, ..full_range() },
        RangeRequest { sort_target: 2, sort_order: 1, ..full_range() },
        RangeRequest { min_mod_revision: 1, ..full_range() },
        RangeRequest { max_create_revision: 9, ..full_range() },
    ] {
        let refused = code_and_message(collect_chunks(&mut client, request.clone()).await);
        assert_eq!(refused.0, Code::Unimplemented, "{request:?}");
    }
    for request in [
        RangeRequest { key: "".into(), ..full_range() },
        RangeRequest { sort_order: 7, ..full_range() },
        RangeRequest { revision: 99, ..full_range() },
    ] {
        let refused = code_and_message(client.try_range(request.clone()).await);
        assert_eq!(code_and_message(collect_chunks(&mut client, request).await), refused);
    }
}

#[tokio::test]
async fn stream_requires_read_permission_on_whole_range() {
    let node = start_node("node1", &["--cluster-secret=open sesame"]).await;
    let ada = Admin::create(&node).await;
    ada.set_role("app", Role { read: vec!["s/".to_owned()], ..Role::default() }).await;
    let mut client = grpc_client(&node).await;
    client.metadata = vec![("token", ada.add_user("bob", &["app"]).await)];
    let own = RangeRequest { range_end: "s0".into(), ..get("s/") };
    assert_eq!(collect_chunks(&mut client, own).await.unwrap().len(), 1);
    let forbidden = (Code::PermissionDenied, "etcdserver: permission denied".to_owned());
    assert_eq!(code_and_message(collect_chunks(&mut client, full_range()).await), forbidden);
}
