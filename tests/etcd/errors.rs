//! Error codes and texts, which clients compare byte for byte.

use conuredb::etcd::proto::*;
use tonic::Code;

use crate::etcd::client::{code_and_message, delete, get, put, revision};
use crate::etcd::server::Server;

#[tokio::test]
async fn errors_have_same_code_and_text_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let current_revision = revision(&client.put(put("e/a", "1")).await.header);
    let etcd_error = |code, text: &str| (code, format!("etcdserver: {text}"));

    for (request, code, text) in [
        (get(""), Code::InvalidArgument, "key is not provided"),
        (
            RangeRequest { range_end: "\0".into(), ..get("") },
            Code::InvalidArgument,
            "key is not provided",
        ),
        (
            RangeRequest { revision: current_revision + 1_000, ..get("e/a") },
            Code::OutOfRange,
            "mvcc: required revision is a future revision",
        ),
    ] {
        assert_eq!(code_and_message(client.try_range(request).await), etcd_error(code, text));
    }
    for (request, code, text) in [
        (put("", "v"), Code::InvalidArgument, "key is not provided"),
        (
            PutRequest { ignore_value: true, ..put("e/a", "v") },
            Code::InvalidArgument,
            "value is provided",
        ),
        (
            PutRequest { ignore_lease: true, lease: 7, ..put("e/a", "v") },
            Code::InvalidArgument,
            "lease is provided",
        ),
        (
            PutRequest { ignore_value: true, ..put("e/none", "") },
            Code::InvalidArgument,
            "key not found",
        ),
        (
            PutRequest { ignore_lease: true, ..put("e/none", "v") },
            Code::InvalidArgument,
            "key not found",
        ),
        (
            PutRequest { lease: 0x1234, ..put("e/b", "v") },
            Code::NotFound,
            "requested lease not found",
        ),
    ] {
        assert_eq!(code_and_message(client.try_put(request).await), etcd_error(code, text));
    }
    let empty = code_and_message(client.try_delete(delete("")).await);
    assert_eq!(empty, etcd_error(Code::InvalidArgument, "key is not provided"));

    // None of the failed requests wrote anything.
    assert_eq!(client.get("e/b").await, None);
    assert_eq!(client.get("e/a").await.expect("the key exists").mod_revision, current_revision);
}

/// etcd 3.5 refuses an invalid sort order or target too. etcd 3.4 treats it as no sort order.
#[tokio::test]
async fn invalid_sort_option_is_refused() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for request in [
        RangeRequest { sort_order: 3, ..get("a") },
        RangeRequest { sort_target: 5, ..get("a") },
        RangeRequest { sort_target: -1, ..get("a") },
    ] {
        let etcd_error = (Code::InvalidArgument, "etcdserver: invalid sort option".to_owned());
        assert_eq!(code_and_message(client.try_range(request).await), etcd_error);
    }
}

#[tokio::test]
async fn unknown_method_and_oversized_request_are_refused() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let result = client.unary::<_, AlarmResponse>("/etcdserverpb.KV/Nothing", get("a")).await;
    let (code, text) = code_and_message(result);
    assert_eq!(code, Code::Unimplemented);
    assert!(text.contains("/etcdserverpb.KV/Nothing") && text.contains("docs/ETCD.md"), "{text}");

    let too_large = (Code::InvalidArgument, "etcdserver: request is too large".to_owned());
    let long = PutRequest { key: vec![b'k'; 5_000].into(), ..put("", "v") };
    assert_eq!(code_and_message(client.try_put(long).await), too_large);
    let large = PutRequest { value: vec![0; (8 << 20) + 1].into(), ..put("k", "") };
    assert_eq!(code_and_message(client.try_put(large).await), too_large);
    let largest = PutRequest { value: vec![7; 8 << 20].into(), ..put("k", "") };
    client.put(largest).await;
    assert_eq!(client.get("k").await.expect("the key exists").value.len(), 8 << 20);
}
