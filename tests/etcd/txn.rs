//! Transactions: what they compare, do, tell and refuse.

use bytes::Bytes;
use conure_harness::{PATIENCE, until};
use conuredb::etcd::proto::*;
use tonic::Code;

use crate::client::{Client, delete, get, put, revision, told};
use crate::node::started;
use crate::server::Server;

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

pub fn inner(request: TxnRequest) -> RequestOp {
    RequestOp { request_txn: Some(request), ..RequestOp::default() }
}

pub fn when(compare: Vec<Compare>, success: Vec<RequestOp>, failure: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { compare, success, failure }
}

pub fn all(success: Vec<RequestOp>) -> TxnRequest {
    when(Vec::new(), success, Vec::new())
}

/// Of a number, or of the value where the target is that.
fn compare(key: &'static str, target: i32, result: i32, to: i64) -> Compare {
    let number = |its| (its == target).then_some(to);
    Compare {
        result,
        target,
        key: key.into(),
        version: number(VERSION),
        create_revision: number(CREATE),
        mod_revision: number(MOD),
        value: (target == VALUE).then(|| to.to_string().into()),
        lease: number(LEASE),
        range_end: Bytes::new(),
    }
}

pub fn is_absent(key: &'static str) -> Compare {
    compare(key, CREATE, EQUAL, 0)
}

fn under(prefix: &'static str, end: &'static str) -> RangeRequest {
    RangeRequest { range_end: end.into(), ..get(prefix) }
}

/// The keys and values that a range found.
fn found(response: &ResponseOp) -> String {
    let range = response.response_range.as_ref().expect("an answer to a range");
    assert_eq!(range.count, range.kvs.len() as i64);
    let shown = |kv: &KeyValue| {
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).expect("text");
        format!("{}={}", text(&kv.key), text(&kv.value))
    };
    range.kvs.iter().map(shown).collect::<Vec<_>>().join(" ")
}

fn refused(text: &str) -> (Code, String) {
    (Code::InvalidArgument, format!("etcdserver: {text}"))
}

#[tokio::test]
async fn each_part_finds_what_those_before_it_made_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for (key, value) in [("t/a", "1"), ("t/b", "2"), ("t/c", "3")] {
        client.put(put(key, value)).await;
    }
    let before = client.range(under("t/", "t0")).await;
    let now = revision(&before.header);
    let everything = || read(under("t/", "t0"));
    let answer = client
        .txn(all(vec![
            everything(),
            write(PutRequest { prev_kv: true, ..put("t/b", "new") }),
            everything(),
            remove(DeleteRangeRequest { range_end: "t/b".into(), prev_kv: true, ..delete("t/") }),
            inner(all(vec![everything(), write(put("t/d", "4"))])),
            read(RangeRequest { revision: now, ..under("t/", "t0") }),
            write(PutRequest { ignore_value: true, prev_kv: true, ..put("t/c", "") }),
            everything(),
        ]))
        .await;
    assert!(answer.succeeded);
    let said = &answer.responses;
    assert_eq!(said.len(), 8);
    assert_eq!(found(&said[0]), "t/a=1 t/b=2 t/c=3");
    let replaced = said[1].response_put.as_ref().expect("a put");
    assert_eq!(replaced.prev_kv.as_ref(), Some(&before.kvs[1]));
    assert_eq!(found(&said[2]), "t/a=1 t/b=new t/c=3");
    let deleted = said[3].response_delete_range.as_ref().expect("a delete");
    assert_eq!((deleted.deleted, &deleted.prev_kvs[..]), (1, &before.kvs[..1]));
    let nested = said[4].response_txn.as_ref().expect("a transaction");
    assert_eq!((nested.succeeded, nested.responses.len()), (true, 2));
    assert_eq!(found(&nested.responses[0]), "t/b=new t/c=3");
    assert_eq!(found(&said[5]), "t/a=1 t/b=2 t/c=3");
    assert_eq!(
        said[6].response_put.as_ref().expect("a put").prev_kv.as_ref(),
        Some(&before.kvs[2])
    );
    assert_eq!(found(&said[7]), "t/b=new t/c=3 t/d=4");

    // One revision for all, which each answer tells from the first change on.
    let written = revision(&answer.header);
    assert!(written > now);
    let told = |response: &ResponseOp| match response {
        ResponseOp { response_range: Some(range), .. } => revision(&range.header),
        ResponseOp { response_put: Some(put), .. } => revision(&put.header),
        ResponseOp { response_delete_range: Some(delete), .. } => revision(&delete.header),
        ResponseOp { response_txn, .. } => revision(
            &response_txn.as_ref().expect("one is set").responses[0]
                .response_range
                .as_ref()
                .expect("a range")
                .header,
        ),
    };
    assert!(told(&said[0]) < written);
    assert!(said[1..].iter().all(|response| told(response) == written));
    let after = client.range(under("t/", "t0")).await;
    assert!(after.kvs.iter().all(|kv| kv.mod_revision == written));
    assert_eq!(after.kvs.iter().map(|kv| kv.version).collect::<Vec<_>>(), [2, 2, 1]);
}

#[tokio::test]
async fn comparisons_are_judged_on_the_state_before_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    client.delete(DeleteRangeRequest { range_end: "c0".into(), ..delete("c/") }).await;
    let created = revision(&client.put(put("c/a", "5")).await.header);
    let changed = revision(&client.put(put("c/a", "5")).await.header);
    client.put(put("c/b", "7")).await;

    let over = |end: &'static str, compare| Compare { range_end: end.into(), ..compare };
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
        // An absent key has numbers of 0, and no value at all.
        (compare("c/none", VERSION, EQUAL, 0), true),
        (compare("c/none", LEASE, LESS, 1), true),
        (compare("c/none", VALUE, NOT_EQUAL, 1), false),
        // Of a range it has to hold everywhere.
        (over("c0", compare("c/", VALUE, GREATER, 4)), true),
        (over("c0", compare("c/", VALUE, LESS, 6)), false),
        (over("c0", compare("c/", VERSION, GREATER, 0)), true),
        (over("c0", compare("c/", VERSION, EQUAL, 2)), false),
        (over("c/d", compare("c/c", CREATE, EQUAL, 0)), true),
        (over("\0", compare("c/", MOD, GREATER, 0)), true),
    ] {
        // Once by the log, and once without.
        for part in [write(put("c/z", "")), read(get("c/a"))] {
            let request = when(vec![compare.clone()], vec![part.clone()], vec![part]);
            assert_eq!(client.txn(request).await.succeeded, holds, "{compare:?}");
            client.delete(delete("c/z")).await;
        }
    }

    // One that does not hold is enough, and inner ones do not see what comes before them either.
    let both = vec![compare("c/a", VERSION, EQUAL, 2), compare("c/b", VERSION, EQUAL, 2)];
    let request = when(both, vec![write(put("c/a", ""))], vec![read(get("c/b"))]);
    let answer = client.txn(request).await;
    assert!(!answer.succeeded);
    assert_eq!(found(&answer.responses[0]), "c/b=7");
    let inside = when(vec![is_absent("c/n")], vec![read(get("c/n"))], Vec::new());
    let answer = client.txn(all(vec![write(put("c/n", "1")), inner(inside)])).await;
    let nested = answer.responses[1].response_txn.as_ref().expect("a transaction");
    assert!(nested.succeeded);
    assert_eq!(found(&nested.responses[0]), "c/n=1");
}

#[tokio::test]
async fn one_part_that_cannot_be_done_leaves_everything_as_it_was_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    client.delete(delete("u/new")).await;
    let now = revision(&client.put(put("u/a", "1")).await.header);
    let future = "mvcc: required revision is a future revision";
    for (part, code, text) in [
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
        (read(RangeRequest { revision: now + 1_000, ..get("u/a") }), Code::OutOfRange, future),
    ] {
        let bad = vec![write(put("u/new", "1")), inner(all(vec![part.clone()]))];
        let expected = (code, format!("etcdserver: {text}"));
        assert_eq!(told(client.try_txn(all(bad.clone())).await), expected);
        assert_eq!(client.get("u/new").await, None);
        // On the way that is not taken it does no harm.
        let request = when(vec![is_absent("u/a")], bad, vec![read(get("u/a"))]);
        let answer = client.txn(request).await;
        assert_eq!(found(&answer.responses[0]), "u/a=1");
    }
    let request = all(vec![read(RangeRequest { revision: now + 1_000, ..get("u/a") })]);
    assert_eq!(told(client.try_txn(request).await).0, Code::OutOfRange);
}

#[tokio::test]
async fn a_request_that_is_no_transaction_is_refused_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let reads = |count| vec![read(get("v/a")); count];
    let nested = |outer: usize, count| {
        let mut parts = reads(outer - 1);
        parts.push(inner(all(reads(count))));
        all(parts)
    };
    let compares = |count| when(vec![is_absent("v/a"); count], Vec::new(), Vec::new());
    let last = |compare, count| when(compare, Vec::new(), vec![inner(all(reads(count)))]);
    for request in
        [all(reads(128)), nested(28, 100), compares(128), last(vec![is_absent("v/a"); 100], 28)]
    {
        client.txn(request).await;
    }
    let too_many = refused("too many operations in txn request");
    for request in
        [all(reads(129)), nested(28, 101), compares(129), last(vec![is_absent("v/a"); 100], 29)]
    {
        assert_eq!(told(client.try_txn(request).await), too_many);
    }

    let twice = refused("duplicate key given in txn request");
    let a = || write(put("v/a", "1"));
    let cut = || remove(DeleteRangeRequest { range_end: "v0".into(), ..delete("v/") });
    let either = |success, failure| inner(when(Vec::new(), success, failure));
    for parts in [
        vec![a(), a()],
        vec![a(), remove(delete("v/a"))],
        vec![cut(), a()],
        vec![a(), either(vec![a()], Vec::new())],
        vec![a(), either(Vec::new(), vec![a()])],
        vec![either(vec![a()], Vec::new()), either(vec![a()], Vec::new())],
        vec![cut(), either(vec![a()], Vec::new())],
    ] {
        let failure = when(Vec::new(), Vec::new(), parts.clone());
        assert_eq!(told(client.try_txn(all(parts)).await), twice);
        assert_eq!(told(client.try_txn(failure).await), twice);
    }
    client.txn(all(vec![either(vec![a()], vec![a()])])).await;
    client.txn(all(vec![cut(), cut(), remove(delete("v/a")), read(get("v/a"))])).await;
    client.txn(when(Vec::new(), vec![a()], vec![a()])).await;

    for (part, text) in [
        (RequestOp::default(), "key not found"),
        (read(get("")), "key is not provided"),
        (write(put("", "")), "key is not provided"),
        (remove(delete("")), "key is not provided"),
        (inner(when(vec![is_absent("")], Vec::new(), Vec::new())), "key is not provided"),
        (write(PutRequest { ignore_value: true, ..put("v/a", "1") }), "value is provided"),
        (write(PutRequest { ignore_lease: true, lease: 1, ..put("v/a", "") }), "lease is provided"),
    ] {
        assert_eq!(told(client.try_txn(all(vec![part])).await), refused(text));
    }
}

/// A revision does one thing to a key; etcd lets this pass.
#[tokio::test]
async fn what_an_inner_transaction_puts_another_one_may_not_delete() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let parts = [write(put("w/a", "1")), remove(delete("w/a"))];
    let parts = parts.map(|part| inner(all(vec![part])));
    let twice = refused("duplicate key given in txn request");
    assert_eq!(told(client.try_txn(all(parts.to_vec())).await), twice);
}

async fn raft_index(client: &mut Client) -> u64 {
    let status = client.ask("/etcdserverpb.Maintenance/Status", StatusRequest {}).await;
    status.map(|status: StatusResponse| status.raft_index).expect("a status")
}

#[tokio::test]
async fn a_transaction_of_ranges_alone_takes_no_entry_of_the_log_as_etcd() {
    const ASKED: u64 = 50;
    let server = Server::start().await;
    let mut client = server.client().await;
    let now = revision(&client.put(put("x/a", "1")).await.header);
    for serializable in [false, true] {
        let before = raft_index(&mut client).await;
        for _ in 0..ASKED {
            let range = || read(RangeRequest { serializable, ..get("x/a") });
            let request = when(vec![is_absent("x/a")], Vec::new(), vec![range(), range()]);
            let answer = client.txn(request).await;
            assert!(!answer.succeeded && revision(&answer.header) >= now);
            assert_eq!([0, 1].map(|nth| found(&answer.responses[nth])), ["x/a=1"; 2]);
        }
        // Others may write meanwhile.
        assert!(raft_index(&mut client).await < before + ASKED);
    }
}

#[tokio::test]
async fn what_is_read_beside_a_write_has_to_fit_into_the_past() {
    let node = started("node1", &["--set=storage.history_max_changes=100"]).await;
    let mut client = Client::connect(&node.etcd_addr().expect("it serves etcd's API")).await;
    for first in [0, 100] {
        let put = |nth| PutRequest { key: format!("y/{nth:03}").into(), ..put("", "v") };
        client.txn(all((first..first + 100).map(|nth| write(put(nth))).collect())).await;
    }
    // The leader sets how much is kept.
    let is_short = async || {
        let first = client.clone().try_range(RangeRequest { revision: 1, ..get("y/") }).await;
        first.is_err().then_some(())
    };
    until("the past to be short", PATIENCE, is_short).await.expect("it ends");
    let request = DeleteRangeRequest { range_end: "y0".into(), ..delete("y/") };
    let whole = remove(request.clone());
    let too_large = refused("request is too large");
    let with_previous = DeleteRangeRequest { prev_kv: true, ..request.clone() };
    assert_eq!(told(client.try_delete(with_previous).await), too_large);
    let read_beside = all(vec![read(get("other")), whole.clone()]);
    assert_eq!(told(client.try_txn(read_beside).await), too_large);
    assert_eq!(client.range(under("y/", "y0")).await.count, 200);

    let half = DeleteRangeRequest { range_end: "y/100".into(), prev_kv: true, ..request };
    assert_eq!(client.delete(half).await.prev_kvs.len(), 100);
    let answer = client.txn(all(vec![whole, write(put("other", "1"))])).await;
    assert_eq!(answer.responses[0].response_delete_range.as_ref().expect("a delete").deleted, 100);
    assert_eq!(
        client.get("other").await.expect("it is there").mod_revision,
        revision(&answer.header)
    );
}
