//! Transactions: comparisons, operations, responses and errors.

use bytes::Bytes;
use conure_harness::{DEFAULT_TIMEOUT, until};
use conuredb::etcd::proto::*;
use tonic::Code;

use crate::etcd::client::{Client, code_and_message, delete, get, put, revision};
use crate::etcd::node::start_node;
use crate::etcd::server::Server;

const EQUAL: i32 = 0;
const GREATER: i32 = 1;
const LESS: i32 = 2;
const NOT_EQUAL: i32 = 3;
const VERSION: i32 = 0;
const CREATE: i32 = 1;
const MOD: i32 = 2;
const VALUE: i32 = 3;
const LEASE: i32 = 4;

pub fn read(request: RangeRequest) -> RequestOp {
    RequestOp { request_range: Some(request), ..RequestOp::default() }
}

pub fn write(request: PutRequest) -> RequestOp {
    RequestOp { request_put: Some(request), ..RequestOp::default() }
}

pub fn remove(request: DeleteRangeRequest) -> RequestOp {
    RequestOp { request_delete_range: Some(request), ..RequestOp::default() }
}

pub fn nested_txn(request: TxnRequest) -> RequestOp {
    RequestOp { request_txn: Some(request), ..RequestOp::default() }
}

pub fn txn_if(
    compare: Vec<Compare>,
    success: Vec<RequestOp>,
    failure: Vec<RequestOp>,
) -> TxnRequest {
    TxnRequest { compare, success, failure }
}

pub fn txn_of(success: Vec<RequestOp>) -> TxnRequest {
    txn_if(Vec::new(), success, Vec::new())
}

/// Builds a comparison of the field `target` with the number `operand`. If the target is `VALUE`, the number is
/// compared as decimal text.
fn compare(key: &'static str, target: i32, result: i32, operand: i64) -> Compare {
    let number = |field_target| (field_target == target).then_some(operand);
    Compare {
        result,
        target,
        key: key.into(),
        version: number(VERSION),
        create_revision: number(CREATE),
        mod_revision: number(MOD),
        value: (target == VALUE).then(|| operand.to_string().into()),
        lease: number(LEASE),
        range_end: Bytes::new(),
    }
}

pub fn is_absent(key: &'static str) -> Compare {
    compare(key, CREATE, EQUAL, 0)
}

fn range_between(prefix: &'static str, end: &'static str) -> RangeRequest {
    RangeRequest { range_end: end.into(), ..get(prefix) }
}

/// Formats the keys and values of a range response.
fn format_range(response: &ResponseOp) -> String {
    let range = response.response_range.as_ref().unwrap();
    assert_eq!(range.count, range.kvs.len() as i64);
    let format_kv = |kv: &KeyValue| {
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).expect("valid UTF-8");
        format!("{}={}", text(&kv.key), text(&kv.value))
    };
    range.kvs.iter().map(format_kv).collect::<Vec<_>>().join(" ")
}

fn invalid_argument(text: &str) -> (Code, String) {
    (Code::InvalidArgument, format!("etcdserver: {text}"))
}

#[tokio::test]
async fn ops_see_earlier_writes_of_their_txn_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for (key, value) in [("t/a", "1"), ("t/b", "2"), ("t/c", "3")] {
        client.put(put(key, value)).await;
    }
    let before = client.range(range_between("t/", "t0")).await;
    let current_revision = revision(&before.header);
    let everything = || read(range_between("t/", "t0"));
    let response = client
        .txn(txn_of(vec![
            everything(),
            write(PutRequest { prev_kv: true, ..put("t/b", "new") }),
            everything(),
            remove(DeleteRangeRequest { range_end: "t/b".into(), prev_kv: true, ..delete("t/") }),
            nested_txn(txn_of(vec![everything(), write(put("t/d", "4"))])),
            read(RangeRequest { revision: current_revision, ..range_between("t/", "t0") }),
            write(PutRequest { ignore_value: true, prev_kv: true, ..put("t/c", "") }),
            everything(),
        ]))
        .await;
    assert!(response.succeeded);
    let results = &response.responses;
    assert_eq!(results.len(), 8);
    assert_eq!(format_range(&results[0]), "t/a=1 t/b=2 t/c=3");
    let replaced = results[1].response_put.as_ref().unwrap();
    assert_eq!(replaced.prev_kv.as_ref(), Some(&before.kvs[1]));
    assert_eq!(format_range(&results[2]), "t/a=1 t/b=new t/c=3");
    let deleted = results[3].response_delete_range.as_ref().unwrap();
    assert_eq!((deleted.deleted, &deleted.prev_kvs[..]), (1, &before.kvs[..1]));
    let nested = results[4].response_txn.as_ref().unwrap();
    assert_eq!((nested.succeeded, nested.responses.len()), (true, 2));
    assert_eq!(format_range(&nested.responses[0]), "t/b=new t/c=3");
    assert_eq!(format_range(&results[5]), "t/a=1 t/b=2 t/c=3");
    assert_eq!(results[6].response_put.as_ref().unwrap().prev_kv.as_ref(), Some(&before.kvs[2]));
    assert_eq!(format_range(&results[7]), "t/b=new t/c=3 t/d=4");

    // All writes share one revision, which every response reports from the first write on.
    let written = revision(&response.header);
    assert!(written > current_revision);
    let header_revision = |response: &ResponseOp| match response {
        ResponseOp { response_range: Some(range), .. } => revision(&range.header),
        ResponseOp { response_put: Some(put), .. } => revision(&put.header),
        ResponseOp { response_delete_range: Some(delete), .. } => revision(&delete.header),
        ResponseOp { response_txn, .. } => revision(
            &response_txn.as_ref().unwrap().responses[0].response_range.as_ref().unwrap().header,
        ),
    };
    assert!(header_revision(&results[0]) < written);
    assert!(results[1..].iter().all(|response| header_revision(response) == written));
    let after = client.range(range_between("t/", "t0")).await;
    assert!(after.kvs.iter().all(|kv| kv.mod_revision == written));
    assert_eq!(after.kvs.iter().map(|kv| kv.version).collect::<Vec<_>>(), [2, 2, 1]);
}

#[tokio::test]
async fn comparisons_use_state_before_txn_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    client.delete(DeleteRangeRequest { range_end: "c0".into(), ..delete("c/") }).await;
    let created = revision(&client.put(put("c/a", "5")).await.header);
    let changed = revision(&client.put(put("c/a", "5")).await.header);
    client.put(put("c/b", "7")).await;

    let with_range_end = |end: &'static str, compare| Compare { range_end: end.into(), ..compare };
    for (compare, holds) in [
        (compare("c/a", VERSION, EQUAL, 2), true),
        (compare("c/a", VERSION, GREATER, 2), false),
        (compare("c/a", VERSION, LESS, 3), true),
        (compare("c/a", VERSION, NOT_EQUAL, 2), false),
        (compare("c/a", CREATE, EQUAL, created), true),
        (compare("c/a", MOD, EQUAL, changed), true),
        (compare("c/a", MOD, GREATER, created), true),
        (compare("c/a", VALUE, EQUAL, 5), true),
        (compare("c/a", VALUE, LESS, 6), true),
        (compare("c/a", LEASE, EQUAL, 0), true),
        (compare("c/a", LEASE, GREATER, -1), true),
        // An absent key has 0 in all numeric fields, and no value at all.
        (compare("c/none", VERSION, EQUAL, 0), true),
        (compare("c/none", LEASE, LESS, 1), true),
        (compare("c/none", VALUE, NOT_EQUAL, 1), false),
        // A comparison over a range must hold for every key.
        (with_range_end("c0", compare("c/", VALUE, GREATER, 4)), true),
        (with_range_end("c0", compare("c/", VALUE, LESS, 6)), false),
        (with_range_end("c0", compare("c/", VERSION, GREATER, 0)), true),
        (with_range_end("c0", compare("c/", VERSION, EQUAL, 2)), false),
        (with_range_end("c/d", compare("c/c", CREATE, EQUAL, 0)), true),
        (with_range_end("\0", compare("c/", MOD, GREATER, 0)), true),
    ] {
        // Test once through the Raft log and once as a read-only transaction.
        for op in [write(put("c/z", "")), read(get("c/a"))] {
            let request = txn_if(vec![compare.clone()], vec![op.clone()], vec![op]);
            assert_eq!(client.txn(request).await.succeeded, holds, "{compare:?}");
            client.delete(delete("c/z")).await;
        }
    }

    // One failed comparison selects the failure branch. Nested comparisons do not see earlier writes of the transaction
    // either.
    let both = vec![compare("c/a", VERSION, EQUAL, 2), compare("c/b", VERSION, EQUAL, 2)];
    let request = txn_if(both, vec![write(put("c/a", ""))], vec![read(get("c/b"))]);
    let response = client.txn(request).await;
    assert!(!response.succeeded);
    assert_eq!(format_range(&response.responses[0]), "c/b=7");
    let inner_txn = txn_if(vec![is_absent("c/n")], vec![read(get("c/n"))], Vec::new());
    let response = client.txn(txn_of(vec![write(put("c/n", "1")), nested_txn(inner_txn)])).await;
    let nested = response.responses[1].response_txn.as_ref().unwrap();
    assert!(nested.succeeded);
    assert_eq!(format_range(&nested.responses[0]), "c/n=1");
}

#[tokio::test]
async fn failed_op_rolls_back_txn_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    client.delete(delete("u/new")).await;
    let current_revision = revision(&client.put(put("u/a", "1")).await.header);
    let future = "mvcc: required revision is a future revision";
    for (op, code, text) in [
        (
            write(PutRequest { lease: 0x1234, ..put("u/b", "") }),
            Code::NotFound,
            "requested lease not found",
        ),
        (
            write(PutRequest { ignore_value: true, ..put("u/none", "") }),
            Code::InvalidArgument,
            "key not found",
        ),
        (
            write(PutRequest { ignore_lease: true, ..put("u/none", "") }),
            Code::InvalidArgument,
            "key not found",
        ),
        (
            read(RangeRequest { revision: current_revision + 1_000, ..get("u/a") }),
            Code::OutOfRange,
            future,
        ),
    ] {
        let bad = vec![write(put("u/new", "1")), nested_txn(txn_of(vec![op.clone()]))];
        let expected = (code, format!("etcdserver: {text}"));
        assert_eq!(code_and_message(client.try_txn(txn_of(bad.clone())).await), expected);
        assert_eq!(client.get("u/new").await, None);
        // The bad operation is harmless in the branch that is not taken.
        let request = txn_if(vec![is_absent("u/a")], bad, vec![read(get("u/a"))]);
        let response = client.txn(request).await;
        assert_eq!(format_range(&response.responses[0]), "u/a=1");
    }
    let request =
        txn_of(vec![read(RangeRequest { revision: current_revision + 1_000, ..get("u/a") })]);
    assert_eq!(code_and_message(client.try_txn(request).await).0, Code::OutOfRange);
}

#[tokio::test]
async fn invalid_txn_is_refused_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let reads = |count| vec![read(get("v/a")); count];
    let nested = |outer: usize, count| {
        let mut ops = reads(outer - 1);
        ops.push(nested_txn(txn_of(reads(count))));
        txn_of(ops)
    };
    let compares = |count| txn_if(vec![is_absent("v/a"); count], Vec::new(), Vec::new());
    let nested_in_failure =
        |compare, count| txn_if(compare, Vec::new(), vec![nested_txn(txn_of(reads(count)))]);
    for request in [
        txn_of(reads(128)),
        nested(28, 100),
        compares(128),
        nested_in_failure(vec![is_absent("v/a"); 100], 28),
    ] {
        client.txn(request).await;
    }
    let too_many = invalid_argument("too many operations in txn request");
    for request in [
        txn_of(reads(129)),
        nested(28, 101),
        compares(129),
        nested_in_failure(vec![is_absent("v/a"); 100], 29),
    ] {
        assert_eq!(code_and_message(client.try_txn(request).await), too_many);
    }

    let duplicate_key = invalid_argument("duplicate key given in txn request");
    let put_a = || write(put("v/a", "1"));
    let delete_range = || remove(DeleteRangeRequest { range_end: "v0".into(), ..delete("v/") });
    let branches = |success, failure| nested_txn(txn_if(Vec::new(), success, failure));
    for ops in [
        vec![put_a(), put_a()],
        vec![put_a(), remove(delete("v/a"))],
        vec![delete_range(), put_a()],
        vec![put_a(), branches(vec![put_a()], Vec::new())],
        vec![put_a(), branches(Vec::new(), vec![put_a()])],
        vec![branches(vec![put_a()], Vec::new()), branches(vec![put_a()], Vec::new())],
        vec![delete_range(), branches(vec![put_a()], Vec::new())],
    ] {
        let failure = txn_if(Vec::new(), Vec::new(), ops.clone());
        assert_eq!(code_and_message(client.try_txn(txn_of(ops)).await), duplicate_key);
        assert_eq!(code_and_message(client.try_txn(failure).await), duplicate_key);
    }
    client.txn(txn_of(vec![branches(vec![put_a()], vec![put_a()])])).await;
    client
        .txn(txn_of(vec![delete_range(), delete_range(), remove(delete("v/a")), read(get("v/a"))]))
        .await;
    client.txn(txn_if(Vec::new(), vec![put_a()], vec![put_a()])).await;

    for (op, text) in [
        (RequestOp::default(), "key not found"),
        (read(get("")), "key is not provided"),
        (write(put("", "")), "key is not provided"),
        (remove(delete("")), "key is not provided"),
        (nested_txn(txn_if(vec![is_absent("")], Vec::new(), Vec::new())), "key is not provided"),
        (write(PutRequest { ignore_value: true, ..put("v/a", "1") }), "value is provided"),
        (write(PutRequest { ignore_lease: true, lease: 1, ..put("v/a", "") }), "lease is provided"),
    ] {
        assert_eq!(
            code_and_message(client.try_txn(txn_of(vec![op])).await),
            invalid_argument(text)
        );
    }
}

#[tokio::test]
async fn put_and_delete_in_sibling_txns_are_both_watched_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let ops = [write(put("w/a", "1")), remove(delete("w/a"))];
    let ops = ops.map(|op| nested_txn(txn_of(vec![op])));
    let start_revision = revision(&client.txn(txn_of(ops.to_vec())).await.header);
    let create = WatchCreateRequest { key: "w/a".into(), start_revision, ..Default::default() };
    let request = WatchRequest { create_request: Some(create), ..Default::default() };
    let watch = client.open_stream::<_, WatchResponse>("/etcdserverpb.Watch/Watch", request);
    let mut watch = watch.await.unwrap();
    assert!(watch.next().await.created);
    let events = watch.next().await.events.into_iter().map(|it| (it.r#type, it.kv.unwrap().value));
    assert_eq!(Vec::from_iter(events), [(0, "1".into()), (1, "".into())]);
}

async fn raft_index(client: &mut Client) -> u64 {
    let status = client.unary("/etcdserverpb.Maintenance/Status", StatusRequest {}).await;
    status.map(|status: StatusResponse| status.raft_index).unwrap()
}

#[tokio::test]
async fn read_only_txn_writes_no_log_entry_as_etcd() {
    const REQUESTS: u64 = 50;
    let server = Server::start().await;
    let mut client = server.client().await;
    let now = revision(&client.put(put("x/a", "1")).await.header);
    for serializable in [false, true] {
        let before = raft_index(&mut client).await;
        for _ in 0..REQUESTS {
            let range = || read(RangeRequest { serializable, ..get("x/a") });
            let request = txn_if(vec![is_absent("x/a")], Vec::new(), vec![range(), range()]);
            let response = client.txn(request).await;
            assert!(!response.succeeded && revision(&response.header) >= now);
            assert_eq!([0, 1].map(|nth| format_range(&response.responses[nth])), ["x/a=1"; 2]);
        }
        // Other tests may write concurrently.
        assert!(raft_index(&mut client).await < before + REQUESTS);
    }
}

#[tokio::test]
async fn write_larger_than_retention_returns_prev_kvs() {
    let node = start_node("node1", &["--set=storage.history_max_changes=100"]).await;
    let mut client = Client::connect(&node.etcd_addr().unwrap()).await;
    for first in [0, 100] {
        let put = |nth| PutRequest { key: format!("y/{nth:03}").into(), ..put("", "v") };
        client.txn(txn_of((first..first + 100).map(|nth| write(put(nth))).collect())).await;
    }
    // The retention limit takes effect only after the leader has replicated it.
    let is_trimmed = async || {
        let first = client.clone().try_range(RangeRequest { revision: 1, ..get("y/") }).await;
        first.is_err().then_some(())
    };
    until("the history to be trimmed", DEFAULT_TIMEOUT, is_trimmed)
        .await
        .expect("the history is trimmed");
    let request = DeleteRangeRequest { range_end: "y0".into(), ..delete("y/") };
    let delete_all = remove(DeleteRangeRequest { prev_kv: true, ..request });
    let response = client
        .txn(txn_of(vec![read(range_between("y/", "y0")), delete_all, write(put("other", "1"))]))
        .await;
    assert_eq!(response.responses[0].response_range.as_ref().unwrap().count, 200);
    let deleted = response.responses[1].response_delete_range.as_ref().unwrap();
    assert_eq!((deleted.deleted, deleted.prev_kvs.len()), (200, 200));
    assert_eq!(
        client.get("other").await.expect("the key exists").mod_revision,
        revision(&response.header)
    );
}
